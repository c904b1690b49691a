//! Encodes spans as OTLP messages, with the attributes of the stable semantic conventions for HTTP servers.

use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use haproxy_cfg::model::url::Url;
use http::Version;
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::{Event, SpanKind};
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{
    self as proto, ResourceSpans, ScopeSpans, SpanFlags, Status,
};
use prost::Message as _;
use proxy_core::state::spans::{Span, SpanRequest};
use proxy_core::state::tail::sanitize;
use sample::termination::{Cause, Phase, Termination};

const NAME: &str = "standfast";
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Other methods are reported as `_OTHER`, so that clients cannot invent span names.
const KNOWN_METHODS: [&str; 10] =
    ["GET", "POST", "HEAD", "PUT", "DELETE", "OPTIONS", "PATCH", "CONNECT", "TRACE", "QUERY"];

/// The body of an export request. `node` names this machine.
pub(super) fn request(
    service: Option<&str>,
    node: &str,
    spans: impl Iterator<Item = Box<Span>>,
) -> Vec<u8> {
    let mut resource = Attributes::default();
    resource.text("service.name", service.unwrap_or(NAME));
    resource.text("service.version", VERSION);
    resource.text("host.name", node);
    let scope =
        InstrumentationScope { name: NAME.into(), version: VERSION.into(), ..Default::default() };
    let spans = spans.map(|span| convert(&span)).collect();
    let resource_spans = vec![ResourceSpans {
        resource: Some(Resource { attributes: resource.0, ..Default::default() }),
        scope_spans: vec![ScopeSpans { scope: Some(scope), spans, ..Default::default() }],
        ..Default::default()
    }];
    ExportTraceServiceRequest { resource_spans }.encode_to_vec()
}

/// The number of spans that a successful response rejects. Some collectors send an empty or a JSON body.
pub(super) fn rejected_spans(body: &[u8]) -> u64 {
    let partial = ExportTraceServiceResponse::decode(body).ok().and_then(|it| it.partial_success);
    partial.map_or(0, |partial| partial.rejected_spans.max(0).unsigned_abs())
}

fn convert(span: &Span) -> proto::Span {
    let request = &span.request;
    let method = KNOWN_METHODS.into_iter().find(|known| known.as_bytes() == request.method);
    let mut attributes = Attributes(Vec::with_capacity(24));
    attributes.request(request, method);
    attributes.outcome(span);
    let error = error_type(span.status, span.termination);
    attributes.text("error.type", error.as_deref().unwrap_or_default());
    let events = span.failed_attempts.iter().map(|attempt| {
        let mut attributes = Attributes::default();
        attributes.text("standfast.server.name", attempt.server.as_deref().unwrap_or_default());
        Event {
            time_unix_nano: nanoseconds(request.start + attempt.after),
            name: "retry".into(),
            attributes: attributes.0,
            ..Default::default()
        }
    });
    let is_remote = request.parent_id.map_or(0, |_| SpanFlags::ContextIsRemoteMask as u32);
    proto::Span {
        trace_id: request.context.trace_id().into(),
        span_id: request.context.span_id().into(),
        trace_state: String::from_utf8_lossy(&request.state).into_owned(),
        parent_span_id: request.parent_id.map(Vec::from).unwrap_or_default(),
        flags: u32::from(request.context.flags())
            | SpanFlags::ContextHasIsRemoteMask as u32
            | is_remote,
        name: method.unwrap_or("HTTP").into(),
        kind: SpanKind::Server.into(),
        start_time_unix_nano: nanoseconds(request.start),
        end_time_unix_nano: nanoseconds(request.start + span.duration),
        attributes: attributes.0,
        events: events.collect(),
        dropped_events_count: span.retries.saturating_sub(span.failed_attempts.len() as u32),
        status: error.map(|_| Status { code: StatusCode::Error.into(), ..Default::default() }),
        ..Default::default()
    }
}

/// `error.type`: a 5xx status, or the termination state of an exchange that was not completed. A server span with a 4xx
/// status is no error, also if the proxy has denied the request.
fn error_type(status: u16, termination: Termination) -> Option<String> {
    match termination.cause {
        _ if status >= 500 => Some(status.to_string()),
        Cause::Normal | Cause::LocalResponse => None,
        Cause::ProxyAbort if status != 0 && termination.phase != Phase::Data => None,
        _ => Some(termination.to_string()),
    }
}

fn nanoseconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
}

#[derive(Default)]
struct Attributes(Vec<KeyValue>);

impl Attributes {
    fn request(&mut self, request: &SpanRequest, known_method: Option<&str>) {
        self.text("http.request.method", known_method.unwrap_or("_OTHER"));
        if known_method.is_none() {
            self.text("http.request.method_original", String::from_utf8_lossy(&request.method));
        }
        self.text("url.scheme", if request.is_tls { "https" } else { "http" });
        self.text("url.path", sanitize(&request.path, false));
        let authority = String::from_utf8_lossy(&request.host);
        let (host, port) = Url::split_authority(&authority);
        let default_port = if request.is_tls { 443 } else { 80 };
        if !host.is_empty() {
            self.text("server.address", host);
            self.number(
                "server.port",
                port.map_or(Some(default_port), |it| it.parse::<u16>().ok()),
            );
        }
        let version = match request.version {
            _ if request.method.is_empty() => "",
            Version::Http10 => "1.0",
            Version::Http11 => "1.1",
            Version::Http2 => "2",
            Version::Http3 => "3",
        };
        self.text("network.protocol.version", version);
        self.ip("network.peer.address", request.peer);
        self.number("network.peer.port", request.peer.map(|peer| peer.port()));
    }

    fn outcome(&mut self, span: &Span) {
        self.ip("client.address", span.client);
        self.number("http.response.status_code", Some(span.status).filter(|it| *it != 0));
        self.text("standfast.frontend.name", &*span.frontend);
        self.text("standfast.backend.name", span.backend.as_deref().unwrap_or_default());
        self.text("standfast.server.name", span.server.as_deref().unwrap_or_default());
        self.ip("standfast.server.address", span.server_address);
        self.number("standfast.server.port", span.server_address.map(|it| it.port()));
        self.text("standfast.termination_state", span.termination.to_string());
        self.number("standfast.retries", Some(span.retries));
        for (key, time) in [
            ("standfast.time.request_ms", span.spent.client),
            ("standfast.time.queue_ms", span.spent.queue),
            ("standfast.time.connect_ms", span.spent.connect),
            ("standfast.time.response_ms", span.spent.server),
            ("standfast.time.transfer_ms", span.spent.transfer),
        ] {
            self.number(key, i64::try_from(time).ok());
        }
    }

    /// Adds a text, unless it is empty.
    fn text(&mut self, key: &str, text: impl Into<String>) {
        self.add(key, Some(text.into()).filter(|it| !it.is_empty()).map(Value::StringValue));
    }

    fn ip(&mut self, key: &str, address: Option<SocketAddr>) {
        self.add(key, address.map(|it| Value::StringValue(it.ip().to_canonical().to_string())));
    }

    fn number(&mut self, key: &str, number: Option<impl Into<i64>>) {
        self.add(key, number.map(|number| Value::IntValue(number.into())));
    }

    fn add(&mut self, key: &str, value: Option<Value>) {
        if value.is_some() {
            let value = Some(AnyValue { value });
            self.0.push(KeyValue { key: key.to_owned(), value, ..Default::default() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_5xx_responses_and_incomplete_exchanges() {
        for (status, cause, phase, expected) in [
            (200, Cause::Normal, Phase::None, None),
            (404, Cause::Normal, Phase::None, None),
            (302, Cause::LocalResponse, Phase::Request, None),
            (403, Cause::ProxyAbort, Phase::Request, None),
            (500, Cause::Normal, Phase::None, Some("500")),
            (503, Cause::ServerAbort, Phase::Connect, Some("503")),
            (200, Cause::ServerAbort, Phase::Data, Some("SD")),
            (200, Cause::ProxyAbort, Phase::Data, Some("PD")),
            (408, Cause::ClientTimeout, Phase::Request, Some("cR")),
            (0, Cause::ProxyAbort, Phase::Request, Some("PR")),
        ] {
            assert_eq!(error_type(status, Termination { cause, phase }).as_deref(), expected);
        }
    }
}
