//! Orders against a mock CA.

use super::*;
use crate::key::{Curve, KeyKind};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};

fn plan(names: &[&str]) -> Plan {
    let key = || Arc::new(Key::generate(KeyKind::Ecdsa(Curve::P256)).unwrap());
    Plan {
        directory: "https://ca/dir".into(),
        contact: Some("ops@example.com".into()),
        external: None,
        challenge: ChallengeKind::Http,
        profile: None,
        subjects: names.iter().map(|name| Subject::Host((*name).into())).collect(),
        replaces: None,
        account: key(),
        key: key(),
    }
}

/// A CA that issues a certificate when all names are validated.
#[derive(Default)]
struct MockCa {
    requests: Vec<String>,
    nonces: u32,
    /// Responses that replace the usual one, each for the first request to its path.
    overrides: Vec<(&'static str, Response)>,
    polls: u32,
    /// The `replaces` of each order request.
    replaces: Vec<Value>,
}

fn response(status: u16, body: &Value) -> Response {
    Response { status, body: body.to_string().into_bytes(), ..Response::default() }
}

fn problem(status: u16, name: &str) -> Response {
    response(status, &json!({ "type": format!("urn:ietf:params:acme:error:{name}") }))
}

fn download(pem: &str) -> Response {
    Response { status: 200, body: pem.into(), ..Response::default() }
}

/// A certificate with its chain, then its key.
const STORED: &str = include_str!("../../../../../tests/fixtures/format-1/acme/site.pem");

fn chain() -> &'static str {
    let offset = |label| STORED.find(label).unwrap();
    &STORED[offset("-----BEGIN CERTIFICATE")..offset("-----BEGIN PRIVATE KEY")]
}

impl MockCa {
    fn respond(&mut self, request: &Request) -> Response {
        let path = request.url.strip_prefix("https://ca/").unwrap();
        self.requests.push(path.to_owned());
        if path == "order" {
            let signed: Value = serde_json::from_slice(&request.body).unwrap();
            let payload = BASE64_URL_SAFE_NO_PAD.decode(signed["payload"].as_str().unwrap());
            let payload: Value = serde_json::from_slice(&payload.unwrap()).unwrap();
            self.replaces.push(payload["replaces"].clone());
        }
        self.nonces += 1;
        let nonce = Some(format!("n{}", self.nonces));
        if let Some(at) = self.overrides.iter().position(|(of, _)| *of == path) {
            return Response { nonce, ..self.overrides.remove(at).1 };
        }
        let order = json!({ "status": "ready", "finalize": "https://ca/finalize",
            "authorizations": ["https://ca/authz/a", "https://ca/authz/b"] });
        let mut usual = match path {
            "dir" => response(
                200,
                &json!({ "newNonce": "https://ca/nonce", "renewalInfo": "https://ca/ari",
                "newAccount": "https://ca/account", "newOrder": "https://ca/order" }),
            ),
            "nonce" => Response { status: 200, ..Response::default() },
            "account" => response(201, &json!({ "status": "valid" })),
            "order" | "order/1" => response(201, &order),
            "finalize" => {
                response(200, &json!({ "status": "valid", "certificate": "https://ca/crt" }))
            }
            "crt" => download(chain()),
            _ if path.starts_with("challenge/") => {
                response(200, &json!({ "status": "processing" }))
            }
            _ => {
                let name = path.strip_prefix("authz/").unwrap();
                self.polls +=
                    u32::from(self.requests.iter().any(|it| it.starts_with("challenge/")));
                let status = if self.polls > 1 { "valid" } else { "pending" };
                let url = format!("https://ca/challenge/{name}");
                response(
                    200,
                    &json!({ "status": status,
                    "identifier": { "type": "dns", "value": format!("{name}.example") },
                    "challenges": [{ "type": "http-01", "url": url, "token": format!("t-{name}") }] }),
                )
            }
        };
        usual.location = match path {
            "account" => Some("https://ca/account/1".into()),
            "order" => Some("https://ca/order/1".into()),
            _ => None,
        };
        Response { nonce, ..usual }
    }
}

fn run(order: &mut Order, ca: &mut MockCa) -> Result<(String, Vec<Challenge>), Failure> {
    let mut provisioned = Vec::new();
    for _ in 0..1000 {
        match order.action()? {
            Action::Send(request) => order.handle_response(&ca.respond(&request))?,
            Action::Provision { challenges, .. } => {
                provisioned = challenges;
                order.provisioned();
            }
            Action::Wait(time) => assert!(time <= Duration::from_secs(60)),
            Action::Done(pem) => return Ok((pem, provisioned)),
        }
    }
    panic!("the order does not finish: {}", order.activity())
}

#[test]
fn an_order_goes_from_the_directory_to_the_chain() {
    let plan = plan(&["a.example", "b.example"]);
    let (thumbprint, key) = (plan.account.thumbprint(), plan.key.to_pem().unwrap());
    let mut ca = MockCa::default();
    let (pem, provisioned) = run(&mut Order::new(plan), &mut ca).unwrap();
    assert_eq!(pem, format!("{}{key}", chain()));
    assert_eq!(provisioned.len(), 2);
    assert_eq!(
        (&*provisioned[0].token, provisioned[0].key_authorization.clone()),
        ("t-a", format!("t-a.{thumbprint}"))
    );
    assert_eq!(
        ca.requests,
        [
            "dir",
            "account",
            "order",
            "authz/a",
            "authz/b",
            "challenge/a",
            "challenge/b",
            "authz/a",
            "authz/a",
            "authz/b",
            "order/1",
            "finalize",
            "crt"
        ]
    );
}

#[test]
fn a_bad_nonce_costs_one_request() {
    let problem = json!({ "type": "urn:ietf:params:acme:error:badNonce", "detail": "old" });
    let mut ca = MockCa::default();
    ca.overrides.push(("order", response(400, &problem)));
    assert!(run(&mut Order::new(plan(&["a.example"])), &mut ca).is_ok());
    assert_eq!(ca.requests.iter().filter(|it| *it == "order").count(), 2);
    // The retries are limited.
    ca.overrides = (0..10).map(|_| ("order", response(400, &problem))).collect();
    assert!(run(&mut Order::new(plan(&["a.example"])), &mut ca).is_err());
}

#[test]
fn status_503_is_retried_and_temporary() {
    let problem = json!({ "type": "urn:ietf:params:acme:error:rateLimited", "detail": "busy" });
    let attempt = |paths: &[&'static str], seconds: u64| {
        let retry_after = Some(Duration::from_secs(seconds));
        let busy = Response { retry_after, ..response(503, &problem) };
        let overrides = paths.iter().map(|path| (*path, busy.clone())).collect();
        run(&mut Order::new(plan(&["a.example"])), &mut MockCa { overrides, ..MockCa::default() })
    };
    let paths = ["dir", "account", "order", "authz/a", "challenge/b", "order/1", "crt"];
    assert!(attempt(&paths, 3).is_ok());
    assert!(attempt(&["order"; 6], 3).unwrap_err().is_temporary());
    assert!(attempt(&["order"], 61).unwrap_err().is_temporary());
    assert!(attempt(&["finalize"], 3).unwrap_err().is_temporary());
}

#[test]
fn polling_lasts_minutes_even_with_a_zero_retry_after() {
    let mut order = Order::new(plan(&["a.example"]));
    order.step = Step::PollIssued;
    let processing = response(200, &json!({ "status": "processing" }));
    let processing = Response { retry_after: Some(Duration::ZERO), ..processing };
    let mut waited = Duration::ZERO;
    while order.handle_response(&processing).is_ok() {
        let Ok(Action::Wait(time)) = order.action() else { panic!("no pause") };
        waited += time;
    }
    assert!(waited > Duration::from_secs(300), "{waited:?}");
}

#[test]
fn failure_reports_its_step_and_reason() {
    let mut ca = MockCa::default();
    let limited = json!({ "type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many" });
    let retry_after = Some(Duration::from_secs(3600));
    ca.overrides.push(("order", Response { retry_after, ..response(429, &limited) }));
    let failure = run(&mut Order::new(plan(&["a.example"])), &mut ca).unwrap_err();
    assert_eq!(failure.to_string(), "placing the order: rateLimited: too many");
    assert_eq!((failure.retry_after, failure.is_temporary()), (retry_after, false));

    ca.overrides.push(("account", response(503, &json!(null))));
    assert!(run(&mut Order::new(plan(&["a.example"])), &mut ca).unwrap_err().is_temporary());

    let mut wrong = plan(&["a.example"]);
    wrong.challenge = ChallengeKind::Dns;
    let failure = run(&mut Order::new(wrong), &mut MockCa::default()).unwrap_err();
    assert_eq!(failure.reason, "the CA offers http-01 for a.example, not dns-01");
}

#[test]
fn a_failed_validation_reports_the_reason_of_the_ca() {
    let mut ca = MockCa::default();
    let mut order = Order::new(plan(&["a.example"]));
    let failed = json!({ "status": "invalid", "challenges": [{ "type": "http-01",
        "error": { "detail": "a.example: connection\nrefused" } }] });
    let failure = loop {
        match order.action().unwrap() {
            Action::Send(request) => {
                if matches!(order.step, Step::PollAuthorization(_)) {
                    ca.overrides.push(("authz/a", response(200, &failed)));
                }
                if let Err(failure) = order.handle_response(&ca.respond(&request)) {
                    break failure;
                }
            }
            Action::Provision { .. } => order.provisioned(),
            _ => {}
        }
    };
    assert_eq!(
        failure.to_string(),
        "validating a.example with http-01: a.example: connection refused"
    );
}

#[test]
fn a_certificate_that_may_exist_is_not_ordered_again() {
    let issued = response(200, &json!({ "status": "valid", "certificate": "https://ca/crt" }));
    let processing = ("finalize", response(200, &json!({ "status": "processing" })));
    let status = |status| response(status, &json!(null));
    // The order is polled once before it is finalized.
    let ready = ("order/1", response(200, &json!({ "status": "ready" })));
    let at_last_poll = |response| vec![ready.clone(), processing.clone(), ("order/1", response)];
    for (overrides, is_resumed) in [
        (vec![("crt", status(503))], true),
        (vec![("crt", status(404))], true),
        (vec![("finalize", status(504))], true),
        (at_last_poll(status(429)), true),
        (at_last_poll(status(404)), false),
        (at_last_poll(response(200, &json!({ "status": "invalid" }))), false),
        (vec![("finalize", status(400))], false),
        (vec![("order/1", status(503))], false),
    ] {
        let mut ca = MockCa { overrides: overrides.clone(), ..MockCa::default() };
        let plan = plan(&["a.example"]);
        let key = plan.key.to_pem().unwrap();
        let mut order = Order::new(plan);
        run(&mut order, &mut ca).unwrap_err();
        let resumed = order.resumed();
        assert_eq!(resumed.is_some(), is_resumed, "{overrides:?}");
        let Some(mut order) = resumed else { continue };
        let mut ca = MockCa { overrides: vec![("order/1", issued.clone())], ..MockCa::default() };
        assert!(run(&mut order, &mut ca).unwrap().0.ends_with(&key));
        assert_eq!(ca.requests, ["nonce", "order/1", "crt"]);
    }
}

#[test]
fn an_order_that_another_client_finalized_is_placed_again() {
    let attempt = |overrides: Vec<(&'static str, Response)>| {
        let mut ca = MockCa { overrides, ..MockCa::default() };
        let is_issued = run(&mut Order::new(plan(&["a.example"])), &mut ca).is_ok();
        (is_issued, ca.requests.iter().filter(|it| *it == "order").count())
    };
    for status in ["processing", "valid"] {
        let taken = response(200, &json!({ "status": status, "certificate": "https://ca/crt" }));
        assert_eq!(attempt(vec![("order/1", taken)]), (true, 2), "{status}");
    }
    let problem = json!({ "type": "urn:ietf:params:acme:error:orderNotReady" });
    let late = ("finalize", response(403, &problem));
    assert_eq!(attempt(vec![late.clone()]), (true, 2));
    assert_eq!(attempt(vec![late; 10]), (false, 4));
}

#[test]
fn the_record_for_a_wildcard_is_in_the_base_domain() {
    let challenge = Challenge {
        subject: Subject::Host("*.example.com".into()),
        kind: ChallengeKind::Dns,
        token: "t".into(),
        key_authorization: "t.x".into(),
    };
    assert_eq!(challenge.record(), "_acme-challenge.example.com");
    assert_eq!(challenge.text().len(), 43);
}

/// Runs an order for one name, with these unusual responses.
fn outcome(overrides: Vec<(&'static str, Response)>) -> Result<(), Failure> {
    run(&mut Order::new(plan(&["a.example"])), &mut MockCa { overrides, ..MockCa::default() })
        .map(drop)
}

#[test]
fn replaces_is_sent_until_the_ca_rejects_it() {
    let sent = |overrides| {
        let mut ca = MockCa { overrides, ..MockCa::default() };
        let plan = Plan { replaces: Some("a.b".into()), ..plan(&["a.example"]) };
        (run(&mut Order::new(plan), &mut ca).is_ok(), json!(ca.replaces))
    };
    let after = |status, name| sent(vec![("order", problem(status, name))]);
    assert_eq!(sent(vec![]), (true, json!(["a.b"])));
    assert_eq!(after(409, "alreadyReplaced"), (true, json!(["a.b", null])));
    assert_eq!(after(403, "unauthorized"), (true, json!(["a.b", null])));
    assert_eq!(after(400, "badNonce"), (true, json!(["a.b", "a.b"])));
    assert_eq!(after(429, "rateLimited"), (false, json!(["a.b"])));
    assert_eq!(sent(vec![("order", problem(400, "malformed")); 3]), (false, json!(["a.b", null])));
    let without_info = json!({ "newNonce": "https://ca/nonce",
        "newAccount": "https://ca/account", "newOrder": "https://ca/order" });
    assert_eq!(sent(vec![("dir", response(200, &without_info))]), (true, json!([null])));
}

#[test]
fn a_conflict_for_a_challenge_leads_to_polling() {
    for path in ["challenge/a", "challenge/b"] {
        assert_eq!(outcome(vec![(path, problem(409, "conflict"))]), Ok(()));
    }
    let failure = outcome(vec![("order", problem(409, "conflict"))]).unwrap_err();
    assert_eq!(failure, Failure::refused("placing the order", "conflict"));
}

#[test]
fn internal_errors_and_expired_authorizations_are_temporary() {
    let internal = problem(500, "serverInternal");
    let challenge = json!({ "status": "invalid", "challenges": [{ "error": internal.json() }] });
    let order = json!({ "status": "invalid", "error": internal.json() });
    let expired = json!({ "status": "expired", "identifier": { "value": "a.example" } });
    for (path, unusual, reason) in [
        ("order", internal, "serverInternal"),
        ("authz/a", response(200, &challenge), "serverInternal"),
        ("finalize", response(200, &order), "serverInternal"),
        ("authz/a", response(200, &expired), "the authorization for a.example is 'expired'"),
    ] {
        let failure = outcome(vec![(path, unusual)]).unwrap_err();
        assert_eq!((failure.is_temporary(), &*failure.reason), (true, reason));
    }
}

#[test]
fn a_chain_with_a_private_key_is_rejected() {
    assert_eq!(
        outcome(vec![("crt", download(STORED))]).unwrap_err().to_string(),
        "downloading the certificate: the chain contains a block that is not a valid certificate"
    );
}

#[test]
fn a_rejected_account_key_names_the_remedy() {
    assert_eq!(
        outcome(vec![("account", problem(400, "badPublicKey"))]).unwrap_err().reason,
        "badPublicKey; replace or delete the 'account-key' file, then reload"
    );
}

#[test]
fn challenges_expire_with_the_order_or_its_first_authorization() {
    let expires = |dates: &[(&str, &str)]| {
        let (mut order, mut ca) = (Order::new(plan(&["a.example"])), MockCa::default());
        for _ in 0..10 {
            match order.action().unwrap() {
                Action::Send(request) => {
                    let mut usual = ca.respond(&request);
                    if let Some((_, date)) = dates.iter().find(|it| request.url.ends_with(it.0)) {
                        let mut body = usual.json();
                        body["expires"] = (*date).into();
                        usual.body = body.to_string().into_bytes();
                    }
                    order.handle_response(&usual).unwrap();
                }
                Action::Provision { expires, .. } => return expires,
                _ => {}
            }
        }
        panic!("no challenges: {}", order.activity())
    };
    let (early, late) = ("1970-01-01T01:00:00Z", "1970-01-08T00:00:00Z");
    assert_eq!(expires(&[]), None);
    assert_eq!(expires(&[("authz/b", late)]), Some(604_800));
    assert_eq!(expires(&[("order", late), ("authz/a", early), ("authz/b", late)]), Some(3600));
    assert_eq!(expires(&[("order", early), ("authz/a", late)]), Some(3600));
}
