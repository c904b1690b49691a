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
pub(crate) fn assert_round_trips(model: &Model) {
    let decoded = decode(&encoded(model, Share::Whole)).unwrap();
    assert_eq!(decoded, *model);
    assert_eq!(without_spans(&format!("{decoded:?}")), without_spans(&format!("{model:?}")));
}

fn without_spans(text: &str) -> String {
    const SPAN: &str = "Span { file";
    let mut parts = text.split(SPAN);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (_, rest) = part.split_once('}').unwrap();
        out.push_str("Span");
        out.push_str(rest);
    }
    out
}
