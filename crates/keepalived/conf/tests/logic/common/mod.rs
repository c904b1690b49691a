//! Shared helpers that check that a model survives serialisation.

use keepalived_conf::model::Model;
use keepalived_conf::passing::{Share, decode, encode};

pub(crate) fn encoded(model: &Model, share: Share) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(model, share, &mut bytes).unwrap();
    bytes
}

/// Asserts that a model is unchanged after encoding and decoding. Equality ignores some fields, so the debug output is
/// compared too, without the spans, which are not serialised.
pub(crate) fn assert_passes(model: &Model) {
    let passed = decode(&encoded(model, Share::Whole)).unwrap();
    assert_eq!(passed, *model);
    assert_eq!(placeless(&format!("{passed:?}")), placeless(&format!("{model:?}")));
}

fn placeless(text: &str) -> String {
    const PLACE: &str = "Span { file";
    let mut parts = text.split(PLACE);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (_, rest) = part.split_once('}').unwrap();
        out.push_str("Span");
        out.push_str(rest);
    }
    out
}
