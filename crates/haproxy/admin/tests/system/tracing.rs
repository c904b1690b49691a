//! Traces, from the client's `traceparent` to what a collector decodes with the official message types.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use haproxy_cfg::model::Config;
use haproxy_cfg::{Memory, Options};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use prost::Message as _;
use standfast_proxy_admin::listen::{self, Listeners};
use standfast_proxy_admin::run::{self, Cause, Proxy};
use standfast_proxy_admin::state::spans::{BATCH_SIZE, QUEUE_CAPACITY};

const TIMEOUT: Duration = Duration::from_secs(40);
const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const CALLER: &str = "00f067aa0ba902b7";

/// A collector whose responses the test controls.
struct Collector {
    port: u16,
    requests: Receiver<Export>,
}

/// A request to the collector.
struct Export {
    head: String,
    message: ExportTraceServiceRequest,
    connection: TcpStream,
}

/// A proxy in front of a server that responds with the trace headers that it got. The server is a frontend too.
struct Site {
    proxy: Proxy,
    listeners: Listeners,
    /// The ports of the frontend, of the server, and one that is closed.
    ports: [u16; 3],
}

impl Collector {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let (sender, requests) = channel();
        std::thread::spawn(move || {
            for connection in listener.incoming().flatten() {
                let (head, body) = read_message(&mut BufReader::new(&connection));
                let message = ExportTraceServiceRequest::decode(&*body).expect("OTLP");
                let _ = sender.send(Export { head, message, connection });
            }
        });
        Self { port, requests }
    }

    fn line(&self) -> String {
        format!("tracing-collector http://127.0.0.1:{}", self.port)
    }

    fn next(&self) -> Export {
        self.requests.recv_timeout(TIMEOUT).expect("an export")
    }

    /// Accepts requests until they have brought this many spans.
    fn spans<const N: usize>(&self) -> [Span; N] {
        let mut spans = Vec::new();
        while spans.len() < N {
            spans.extend(self.next().respond(200, &[]));
        }
        spans.try_into().expect("no further spans")
    }
}

impl Export {
    fn respond(mut self, status: u16, body: &[u8]) -> Vec<Span> {
        let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n", body.len());
        self.connection.write_all(&[head.as_bytes(), body].concat()).expect("the exporter waits");
        self.message.resource_spans.remove(0).scope_spans.remove(0).spans
    }
}

impl Site {
    fn start(global: &str, frontend: &str) -> Self {
        let ports = [(); 3].map(|()| testkit::reserve_port());
        let config = config(ports, global, frontend);
        let listeners = listen::bind(&config).expect("the ports are free");
        let options = run::Options { maxconn: 100, quiet: true, ..run::Options::default() };
        let proxy = Proxy::start(config, options, listeners.clone()).expect("a proxy");
        Self { proxy, listeners, ports }
    }

    fn reload(&self, global: &str, frontend: &str) {
        let config = config(self.ports, global, frontend);
        self.proxy.reload(config, self.listeners.clone(), None, Cause::Reload).expect("a reload");
    }

    /// Sends a request for `path` with these header lines, and returns the body of the response.
    fn get(&self, path: &str, headers: &str) -> String {
        let request = format!("GET {path} HTTP/1.1\r\nhost: shop.example\r\n{headers}\r\n");
        String::from_utf8(read_message(&mut send(self.ports[0], &request)).1).expect("text")
    }

    /// The exported spans, those that found the queue full, and those whose export failed.
    fn counters(&self) -> Vec<u64> {
        let request = "GET /metrics?scope=global HTTP/1.0\r\n\r\n";
        let lines = send(self.ports[1], request).lines().map_while(Result::ok);
        let lines = lines.filter(|line| line.starts_with("standfast_spans_"));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect()
    }

    fn wait_for_counters(&self, is_final: impl Fn(&[u64]) -> bool) {
        let started = Instant::now();
        while !is_final(&self.counters()) {
            assert!(started.elapsed() < TIMEOUT, "{:?}", self.counters());
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

fn config([front, server, closed]: [u16; 3], global: &str, frontend: &str) -> Config {
    let text = format!(
        r#"global
 nbthread 1
 node lb1
 {global}
defaults
 mode http
 timeout client 1m
 timeout connect 1m
 timeout server 1m
frontend web
 bind 127.0.0.1:{front}
 {frontend}
 http-request deny if {{ path /denied }}
 http-request return content-type text/plain lf-string "%[trace_id] %[span_id] %[trace_sampled]" if {{ path /ids }}
 use_backend flaky if {{ path /retry }}
 default_backend app
backend app
 server web1 127.0.0.1:{server}
backend flaky
 balance first
 option redispatch 1
 server dead 127.0.0.1:{closed} maxconn 9
 server alive 127.0.0.1:{server} maxconn 9
frontend server
 bind 127.0.0.1:{server}
 http-request use-service prometheus-exporter if {{ path /metrics }}
 http-request return status 500 if {{ path /fail }}
 http-request pause 60ms if {{ path_beg /slow }}
 http-request pause 1m if {{ path /hang }}
 http-request return content-type text/plain lf-string "%[req.fhdr(traceparent)] %[req.fhdr_cnt(traceparent)] %[req.fhdr(tracestate)]"
"#
    );
    let files = Memory::new().with("/cfg", text);
    let loaded = haproxy_cfg::load(&["/cfg".into()], &Options::default(), &files);
    loaded.config.unwrap_or_else(|| panic!("{:?}", loaded.findings))
}

fn send(port: u16, request: &str) -> BufReader<TcpStream> {
    let mut client = TcpStream::connect(("127.0.0.1", port)).expect("the socket is reachable");
    client.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    client.write_all(request.as_bytes()).expect("the write succeeds");
    BufReader::new(client)
}

/// Reads the head of a message in lower case, and a body with a length.
fn read_message(reader: &mut impl BufRead) -> (String, Vec<u8>) {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(reader.read_line(&mut head).expect("a head"), 0, "{head}");
    }
    head.make_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.expect("a length")];
    reader.read_exact(&mut body).expect("a body");
    (head, body)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn attributes(list: &[KeyValue]) -> BTreeMap<&str, String> {
    let text = |it: &KeyValue| match it.value.clone().and_then(|any| any.value) {
        Some(Value::StringValue(text)) => format!("'{text}'"),
        Some(Value::IntValue(number)) => number.to_string(),
        other => panic!("{other:?}"),
    };
    list.iter().map(|it| (it.key.as_str(), text(it))).collect()
}

/// The values of these attributes, with `-` for a missing one.
fn values(list: &[KeyValue], keys: &str) -> String {
    let all = attributes(list);
    keys.split(' ').map(|key| all.get(key).map_or("-", |it| it)).collect::<Vec<_>>().join(" ")
}

fn caller(flags: &str) -> String {
    format!("traceparent: 00-{TRACE}-{CALLER}-{flags}\r\n")
}

#[test]
fn a_span_continues_the_trace_and_describes_the_request() {
    let collector = Collector::start();
    let global =
        format!("{}\n tracing-service edge\n tracing-header Api-Key 'a b'", collector.line());
    let site = Site::start(&global, "tracing-sample 100%\n http-request set-src str(192.0.2.9)");
    let headers = format!("{}TraceState: a=1,b=2\r\nuser-agent: hunter2\r\n", caller("00"));
    let at_server = site.get("/slow;id=hunter2?key=hunter2", &headers);

    let export = collector.next();
    assert!(export.head.starts_with("post /v1/traces http/1.1\r\n"), "{}", export.head);
    assert!(export.head.contains("content-type: application/x-protobuf\r\n"));
    assert!(export.head.contains("api-key: a b\r\n"));
    assert!(!format!("{:?}", export.message).contains("hunter2"));
    let resource = export.message.resource_spans[0].resource.clone().expect("a resource");
    assert_eq!(values(&resource.attributes, "service.name host.name"), "'edge' 'lb1'");
    let [span] = &export.respond(200, &[])[..] else { panic!("one span") };

    assert_eq!(at_server, format!("00-{TRACE}-{}-01 1 a=1,b=2", hex(&span.span_id)));
    assert_eq!([hex(&span.trace_id), hex(&span.parent_span_id)], [TRACE, CALLER]);
    assert_ne!(hex(&span.span_id), CALLER);
    assert_eq!(
        (&*span.name, span.kind(), &*span.trace_state),
        ("GET", SpanKind::Server, "a=1,b=2")
    );
    assert_eq!((span.flags, &span.status), (0x301, &None));
    let mut all = attributes(&span.attributes);
    let phases = ["request", "queue", "connect", "response", "transfer"].map(|phase| {
        let time = all.remove(&*format!("standfast.time.{phase}_ms")).expect("each phase");
        time.parse::<u64>().expect("a number")
    });
    // The server pauses for 60 ms. Only lower bounds hold on a busy machine.
    assert!(phases[2] + phases[3] >= 50, "{phases:?}");
    assert!(span.end_time_unix_nano - span.start_time_unix_nano >= 50_000_000);
    assert!(all.remove("network.peer.port").is_some());
    let expected = [
        ("client.address", "'192.0.2.9'"),
        ("http.request.method", "'GET'"),
        ("http.response.status_code", "200"),
        ("network.peer.address", "'127.0.0.1'"),
        ("network.protocol.version", "'1.1'"),
        ("server.address", "'shop.example'"),
        ("server.port", "80"),
        ("standfast.backend.name", "'app'"),
        ("standfast.frontend.name", "'web'"),
        ("standfast.retries", "0"),
        ("standfast.server.address", "'127.0.0.1'"),
        ("standfast.server.name", "'web1'"),
        ("standfast.server.port", &site.ports[1].to_string()),
        ("standfast.termination_state", "'--'"),
        ("url.path", "'/slow;id=…'"),
        ("url.scheme", "'http'"),
    ];
    assert_eq!(all, expected.map(|(key, value)| (key, value.to_owned())).into());
    site.wait_for_counters(|counters| counters == [1, 0, 0]);
}

#[test]
fn a_missing_invalid_or_repeated_traceparent_starts_a_trace() {
    let collector = Collector::start();
    let site = Site::start(&collector.line(), "tracing-sample 100%");
    let at_server = [String::new(), caller("0x"), caller("01").repeat(2)]
        .map(|headers| site.get("/", &format!("{headers}tracestate: a=1\r\n")));
    let spans = collector.spans::<3>();
    for (span, at_server) in spans.iter().zip(at_server) {
        assert_eq!(at_server, format!("00-{}-{}-01 1 ", hex(&span.trace_id), hex(&span.span_id)));
        assert_ne!(hex(&span.trace_id), TRACE);
        assert_eq!((span.parent_span_id.len(), &*span.trace_state), (0, ""));
    }
    assert_ne!(spans[0].trace_id, spans[1].trace_id);

    let at_server = site.get("/", &format!("{}tracestate: Invalid\r\n", caller("01")));
    assert!(at_server.starts_with(&format!("00-{TRACE}-")) && at_server.ends_with("-01 1 "));
}

#[test]
fn only_a_trusted_caller_decides_on_sampling() {
    let collector = Collector::start();
    let line = |rate| format!("tracing-sample {rate}% follow-parent if {{ path /trusted }}");
    let site = Site::start(&collector.line(), &line(0));
    let flags = |path, headers: &str| site.get(path, headers)[53..55].to_owned();
    assert_eq!(flags("/", &caller("01")), "00");
    assert_eq!(flags("/trusted", ""), "00");
    assert_eq!(flags("/trusted", &caller("01")), "01");
    let ids = site.get("/ids", &caller("01"));
    assert!(ids.starts_with(TRACE) && ids.ends_with(" 0") && !ids.contains(CALLER), "{ids}");
    site.reload(&collector.line(), &line(100));
    assert_eq!(flags("/trusted", &caller("00")), "00");
    let ids = site.get("/ids", &caller("00"));

    let [trusted, last] = collector.spans();
    assert_eq!(values(&trusted.attributes, "url.path"), "'/trusted'");
    assert_eq!(ids, format!("{TRACE} {} 1", hex(&last.span_id)));
}

#[test]
fn the_rate_is_the_share_of_sampled_requests() {
    let collector = Collector::start();
    let site = Site::start(&collector.line(), "tracing-sample 25%");
    let sampled = (0..1000).filter(|_| site.get("/ids", &caller("01")).ends_with('1')).count();
    // More than eight standard deviations in each direction.
    assert!((135..=365).contains(&sampled), "{sampled}");
}

#[test]
fn retries_local_responses_and_aborts_have_spans() {
    let collector = Collector::start();
    let site = Site::start(&collector.line(), "tracing-sample 100%");
    for path in ["/retry", "/denied", "/fail"] {
        site.get(path, "");
    }
    // A connection without a request has no span.
    drop(send(site.ports[0], ""));
    read_message(&mut send(site.ports[0], "BREW /ids HTTP/1.1\r\nhost: a\r\n\r\n"));
    read_message(&mut send(site.ports[0], "GET / / /\r\n\r\n"));
    drop(send(site.ports[0], "GET /hang HTTP/1.1\r\nhost: a\r\n\r\n"));

    let spans = collector.spans::<6>();
    let keys = "url.path http.request.method_original standfast.server.name standfast.retries \
                http.response.status_code standfast.termination_state error.type";
    let mut found = spans.each_ref().map(|span| {
        let is_error = span.status.as_ref().is_some_and(|it| it.code() == StatusCode::Error);
        format!("{} {} {is_error}", span.name, values(&span.attributes, keys))
    });
    found.sort();
    let [denied, failed, aborted, retried, unknown, malformed] = &found;
    assert_eq!(denied, "GET '/denied' - - 0 403 'PR' - false");
    assert_eq!(failed, "GET '/fail' - 'web1' 0 500 '--' '500' true");
    // The client leaves before or after the connection to the server is established.
    assert!(aborted.starts_with("GET '/hang'") && aborted.contains(" 'C"), "{aborted}");
    assert!(aborted.ends_with("true"), "{aborted}");
    assert_eq!(retried, "GET '/retry' - 'alive' 1 200 '--' - false");
    assert_eq!(unknown, "HTTP '/ids' 'BREW' - 0 200 'LR' - false");
    assert_eq!(malformed, "HTTP - - - 0 400 'PR' - false");
    let events: Vec<_> = spans.iter().flat_map(|span| &span.events).collect();
    let [retry] = events[..] else { panic!("{events:?}") };
    assert_eq!(
        [&retry.name, &values(&retry.attributes, "standfast.server.name")],
        ["retry", "'dead'"]
    );
}

#[test]
fn an_http2_request_has_a_span() {
    let collector = Collector::start();
    let site = Site::start(&collector.line(), "tracing-sample 100%");
    let output = Command::new("curl")
        .args(["-q", "--noproxy", "*", "-s", "-m", "40", "--http2-prior-knowledge", "-H"])
        .args([caller("01").trim_end(), &format!("http://127.0.0.1:{}/a?b", site.ports[0])])
        .output()
        .expect("curl");
    let [span] = collector.spans();
    let at_server = String::from_utf8_lossy(&output.stdout);
    assert_eq!(at_server, format!("00-{TRACE}-{}-01 1 ", hex(&span.span_id)));
    let found = values(&span.attributes, "network.protocol.version url.path server.port");
    assert_eq!(found, format!("'2' '/a' {}", site.ports[0]));
}

#[test]
fn a_collector_that_hangs_costs_spans_and_no_requests() {
    let collector = Collector::start();
    let site = Site::start(&collector.line(), "tracing-sample 100%");
    let mut client = send(site.ports[0], "");
    let mut requests = 0;
    while site.counters()[1] == 0 {
        assert!(requests < 10 * QUEUE_CAPACITY, "the queue has no limit");
        for _ in 0..BATCH_SIZE {
            client
                .get_mut()
                .write_all(b"GET /ids HTTP/1.1\r\nhost: a\r\n\r\n")
                .expect("the write succeeds");
            assert!(read_message(&mut client).0.starts_with("http/1.1 200 "));
        }
        requests += BATCH_SIZE;
    }

    std::thread::spawn(move || {
        for export in collector.requests {
            // The first attempt may have timed out by now.
            let _ = (&export.connection).write_all(b"HTTP/1.1 204 No Content\r\n\r\n");
        }
    });
    site.wait_for_counters(|counters| counters.iter().sum::<u64>() == requests as u64);
    assert!(site.counters()[0] >= QUEUE_CAPACITY as u64);
}

#[test]
fn only_temporary_failures_are_retried() {
    let collector = Collector::start();
    let site = Site::start(&collector.line(), "tracing-sample 100%");
    site.get("/", "");
    let refused = collector.next().respond(503, &[]);
    assert_eq!(collector.next().respond(400, &[]), refused);
    site.wait_for_counters(|counters| counters == [0, 0, 1]);

    site.get("/", "");
    let partial = ExportTracePartialSuccess { rejected_spans: 1, ..Default::default() };
    let response = ExportTraceServiceResponse { partial_success: Some(partial) };
    assert_ne!(collector.next().respond(200, &response.encode_to_vec()), refused);
    site.wait_for_counters(|counters| counters == [0, 0, 2]);
}

#[test]
fn reloads_start_redirect_and_end_tracing() {
    let (first, second) = (Collector::start(), Collector::start());
    let site = Site::start("", "");
    let untouched = format!("00-{TRACE}-{CALLER}-01 1 ");
    assert_eq!(site.get("/", &caller("01")), untouched);
    assert!(site.counters().is_empty());
    for collector in [&first, &second] {
        site.reload(&collector.line(), "tracing-sample 100%");
        site.get("/", "");
        collector.spans::<1>();
    }
    site.reload("", "");
    assert_eq!(site.get("/", &caller("01")), untouched);
    site.wait_for_counters(|counters| counters == [2, 0, 0]);
}

#[test]
fn a_stop_sends_the_last_spans_but_does_not_wait_for_a_collector_that_hangs() {
    let collector = Collector::start();
    let site = Site::start(&collector.line(), "tracing-sample 100%");
    site.get("/", "");
    // One thread serves both, so the span is queued by the time of this response.
    site.counters();
    site.proxy.flush();
    assert_eq!(collector.next().respond(503, &[]).len(), 1);
    site.wait_for_counters(|counters| counters == [0, 0, 1]);
    assert!(collector.requests.try_recv().is_err(), "a stop does not retry");
}
