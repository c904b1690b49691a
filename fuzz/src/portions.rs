//! Splits input into chunks, as a network does.

/// The input in portions of one more than these lengths in turn.
pub fn portions(mut input: &[u8], lengths: [u8; 2]) -> impl Iterator<Item = &[u8]> {
    let mut lengths = lengths.into_iter().cycle();
    std::iter::from_fn(move || {
        let length = usize::from(lengths.next()?) + 1;
        let (portion, rest) = input.split_at(input.len().min(length));
        input = rest;
        (!portion.is_empty()).then_some(portion)
    })
}
