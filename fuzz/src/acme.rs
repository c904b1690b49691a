//! Arbitrary responses of an ACME CA: nothing panics, and the order ends with a certificate or a failure.
//!
//! The input is a list of responses. Each has a status, header flags (bit 0: a nonce, 1: `Location`, 2: `Retry-After`),
//! the length of its body, and the body. The list repeats.

use std::sync::Arc;
use std::time::Duration;

use acme::key::Curve;
use acme::{Action, ChallengeKind, Key, KeyKind, Order, Plan, RenewalInfo, Response, Subject};

thread_local! {
    static KEY: Arc<Key> = Arc::new(Key::generate(KeyKind::Ecdsa(Curve::P256)).expect("a key"));
}

/// The most steps that an order can take.
const MAX_STEPS: usize = 3000;

pub fn run(data: &[u8]) {
    let responses = responses(data);
    if responses.is_empty() {
        return;
    }
    for response in &responses {
        let _ = (RenewalInfo::request(response, "key.serial"), RenewalInfo::parse(response));
    }
    let key = KEY.with(Arc::clone);
    let mut order = Order::new(Plan {
        directory: "https://ca/".to_owned(),
        contact: None,
        external: None,
        challenge: ChallengeKind::Http,
        profile: None,
        subjects: vec![Subject::Host("a.example".to_owned())],
        replaces: Some("key.serial".to_owned()),
        account: Arc::clone(&key),
        key,
    });
    let mut next = responses.iter().cycle();
    for _ in 0..MAX_STEPS {
        assert!(!order.activity().is_empty());
        match order.action().expect("signing succeeds") {
            Action::Send(_) => {
                let response = next.next().expect("the list repeats");
                if let Err(failure) = order.handle_response(response) {
                    return assert!(!failure.to_string().contains('\n'));
                }
            }
            Action::Wait(pause) => assert!(pause <= Duration::from_secs(60)),
            Action::Provision { challenges, .. } => {
                for challenge in challenges {
                    let _ = (challenge.record(), challenge.text());
                }
                order.provisioned();
            }
            Action::Done(pem) => return assert!(pem.contains("PRIVATE KEY")),
        }
    }
    panic!("the order does not finish: {}", order.activity());
}

fn responses(mut data: &[u8]) -> Vec<Response> {
    let mut responses = Vec::new();
    while let Some((&[status, has, high, low], rest)) = data.split_first_chunk() {
        let length = usize::from(u16::from_be_bytes([high, low]));
        let (body, rest) = rest.split_at(rest.len().min(length));
        let given = |bit: u8, text: &str| (has >> bit & 1 != 0).then(|| text.to_owned());
        responses.push(Response {
            status: u16::from(status) * 4,
            nonce: given(0, "n"),
            location: given(1, "https://ca/1"),
            retry_after: given(2, "").map(|_| Duration::from_secs(u64::from(has))),
            body: body.to_vec(),
        });
        data = rest;
    }
    responses
}
