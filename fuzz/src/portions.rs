//! Splits input into chunks, as a network does.

/// Splits the input into chunks whose lengths alternate between these two values plus one.
pub fn portions(mut input: &[u8], lengths: [u8; 2]) -> impl Iterator<Item = &[u8]> {
    let mut lengths = lengths.into_iter().cycle();
    std::iter::from_fn(move || {
        let length = usize::from(lengths.next()?) + 1;
        let (portion, rest) = input.split_at(input.len().min(length));
        input = rest;
        (!portion.is_empty()).then_some(portion)
    })
}
