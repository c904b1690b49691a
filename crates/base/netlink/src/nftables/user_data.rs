//! The user data of sets and rules. The kernel only stores it; `nft` reads it to print them.
//!
//! A set whose keys or values are plain numbers has no type name. `nft` prints it so that it loads again only if the
//! user data has the expressions for a `typeof`.

/// The type of a field that only an expression describes.
pub(super) const TYPE_INTEGER: u32 = 4;

const KEY_BYTE_ORDER: u8 = 0;
const VALUE_BYTE_ORDER: u8 = 1;
const KEY_TYPEOF: u8 = 3;
const VALUE_TYPEOF: u8 = 4;
const HOST_ORDER: u32 = 1;
const EXPR_CONCAT: u32 = 13;

/// An expression of `nft`: its numbers for the kind of expression, and for the header and field or the `meta` key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Selector(u32, &'static [u32]);

impl Selector {
    pub(super) const IP_ID: Self = Self(7, &[12, 6]);
    pub(super) const IP_SADDR: Self = Self(7, &[12, 11]);
    pub(super) const IP_DADDR: Self = Self(7, &[12, 12]);
    pub(super) const IP6_SADDR: Self = Self(7, &[13, 8]);
    pub(super) const IP6_DADDR: Self = Self(7, &[13, 9]);
    pub(super) const FRAG_ID: Self = Self(8, &[6, 6]);
    pub(super) const OIF: Self = Self(9, &[5]);
    /// A 32-bit number in host order.
    const META_LENGTH: Self = Self(9, &[0]);

    fn encode(self) -> Vec<u8> {
        let fields = (0..).zip(self.1).flat_map(|(kind, value)| number(kind, *value));
        expression(self.0, &fields.collect::<Vec<_>>())
    }
}

/// For a set whose keys are in host order.
pub(super) fn host_order_keys() -> Vec<u8> {
    number(KEY_BYTE_ORDER, HOST_ORDER)
}

/// For a map whose values are in host order.
pub(super) fn host_order_values() -> Vec<u8> {
    number(VALUE_BYTE_ORDER, HOST_ORDER)
}

/// For a set whose keys consist of these fields.
pub(super) fn concatenation(fields: &[Selector]) -> Vec<u8> {
    let fields = (0..).zip(fields).flat_map(|(at, field)| attribute(at, &field.encode()));
    attribute(KEY_TYPEOF, &expression(EXPR_CONCAT, &fields.collect::<Vec<_>>()))
}

/// For a map whose values are printed as numbers.
pub(super) fn map_to_number(key: Selector) -> Vec<u8> {
    let value = attribute(VALUE_TYPEOF, &Selector::META_LENGTH.encode());
    [host_order_values(), attribute(KEY_TYPEOF, &key.encode()), value].concat()
}

/// For a rule. `nft` loads at most 128 bytes.
pub(super) fn comment(text: &str) -> Vec<u8> {
    attribute(0, &[text.as_bytes(), &[0]].concat())
}

fn expression(kind: u32, fields: &[u8]) -> Vec<u8> {
    [number(0, kind), attribute(1, fields)].concat()
}

fn number(kind: u8, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_ne_bytes())
}

fn attribute(kind: u8, value: &[u8]) -> Vec<u8> {
    [&[kind, value.len() as u8], value].concat()
}
