//! The trace context of an HTTP/3 request.

use super::{CLOSED_PORT, CONFIG, GET, OpenRequest, endpoint, fields, run, run_steps, start_with};
use crate::http2::case::Case;

pub(crate) const CASES: &[Case] = &[case!(a_request_continues_its_trace).standfast_only()];

fn a_request_continues_its_trace() {
    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let global = format!("global\n  tracing-collector http://127.0.0.1:{CLOSED_PORT}");
    let rules = format!(
        "frontend fe
  tracing-sample 100%
  acl is_ours req.hdr(traceparent) -m reg ^00-{trace}-(?!00f067aa0ba902b7)[0-9a-f]{{16}}-01$
  http-request deny deny_status 400 if {{ req.hdr(x-test) -m found }} !is_ours"
    );
    let subject =
        start_with("tracing", &(global + &CONFIG.replace("frontend fe", &rules)), CLOSED_PORT);
    let requests = ["00", "ff"].map(|version| {
        let parent = format!("{version}-{trace}-00f067aa0ba902b7-00");
        OpenRequest(
            fields(&[&GET[..], &[("traceparent", &*parent), ("x-test", "1")]].concat()),
            true,
        )
    });
    assert_eq!(
        run(async { run_steps(&endpoint(), subject.port, &requests).await }),
        "200 400 alive"
    );
}
