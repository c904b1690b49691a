//! Stick tables and the rules that use them.

use sample::Expression;

use super::When;

/// `stick-table`
#[derive(Clone, Debug)]
pub struct StickTable {
    /// The table's type, size, expiry and stored data.
    pub settings: proxy_select::stick::Settings,
    /// `peers`
    pub peers: Option<String>,
    /// `write-to`, with its location: the table that also gets the servers and tags that peers send for this one.
    pub write_to: Option<(String, findings::source::Span)>,
}

/// `stick …`
#[derive(Clone, Debug)]
pub struct StickRule {
    pub kind: StickKind,
    pub key: Expression,
    /// The proxy that owns the table; `None`: the rule's own proxy.
    pub table: Option<String>,
    pub when: When,
}

/// The type of a `stick` rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StickKind {
    /// `on`: `match` and `store-request`.
    On,
    /// `match`
    Match,
    /// `store-request`
    StoreRequest,
    /// `store-response`
    StoreResponse,
}
