//! OpenTelemetry: which requests are traced, and where their spans go.

use std::net::IpAddr;
use std::sync::Arc;

use findings::source::Span;

use super::When;
use super::url::Url;

/// The tracing lines of `global`.
#[derive(Clone, Debug, Default)]
pub struct Tracing {
    /// `tracing-collector`
    pub collector: Option<Arc<Collector>>,
    /// `tracing-service`
    pub service: Option<(String, Span)>,
    /// `tracing-header`
    pub headers: Vec<Header>,
}

/// The receiver of spans, by OTLP over HTTP.
#[derive(Debug)]
pub struct Collector {
    /// The URL to which spans are posted.
    pub url: Url,
    /// The address of its host in `/etc/hosts`.
    pub address: Option<IpAddr>,
    pub span: Span,
}

/// A header of the requests to the collector.
#[derive(Clone, Debug)]
pub struct Header {
    /// The name, in lower case.
    pub name: String,
    /// The value, which is a secret.
    pub value: String,
    pub span: Span,
}

/// `tracing-sample`: which requests of a frontend get a span.
#[derive(Clone, Debug)]
pub struct Sampling {
    /// How many of [`Self::ALL`] requests are sampled.
    pub rate: u32,
    /// `follow-parent`: the requests for which a valid `traceparent` decides instead.
    pub follow_parent: Option<When>,
    pub span: Span,
}

impl Sampling {
    /// The rate of 100%.
    pub const ALL: u32 = 1_000_000;
}
