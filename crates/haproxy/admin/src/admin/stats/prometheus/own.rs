//! The metrics that HAProxy lacks. Their names start with `standfast_`.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Write as _};
use std::io;

use proxy_core::state::Generation;
use proxy_core::state::latencies::{Buckets, Latencies};
use proxy_io::lock::lock;
use tokio::task::coop::consume_budget;

use super::{CERTIFICATES, GAUGE, PEERS, Query, escape, write_header};
use crate::admin::stats::column::{B, S};
use crate::admin::stats::object::{Object, Selection, objects};
use crate::admin::stats::report::ReportWriter;
use crate::{certificates, peers};

/// Writes the metrics that a scrape requests.
pub(super) async fn write(
    out: &mut ReportWriter,
    generation: &Generation,
    query: &Query,
) -> io::Result<()> {
    let family = |scope: u16, name, kind, description| {
        let is_wanted = query.scopes & scope != 0 && query.wants(name);
        is_wanted.then_some(Family { name, header: Some((kind, description)) })
    };
    let response = family(
        B.into(),
        "standfast_backend_response_time_seconds",
        "histogram",
        "Time until the response began or the request failed, including queue and connect time",
    );
    histogram(out, generation, query, response, Latencies::response_times).await?;
    let queue = family(
        B.into(),
        "standfast_backend_queue_time_seconds",
        "histogram",
        "Time that requests waited for a server",
    );
    histogram(out, generation, query, queue, Latencies::queue_times).await?;
    let about = "1 for each server that is set to drain, even while it is down";
    if let Some(family) = family(S.into(), "standfast_server_drained", GAUGE, about) {
        drained(out, generation, query, family).await?;
    }
    let expiry = family(
        CERTIFICATES,
        "standfast_certificate_expiry_time_seconds",
        GAUGE,
        "When the certificate expires, in Unix time; 0 until ACME has issued it",
    );
    let overdue = family(
        CERTIFICATES,
        "standfast_certificate_overdue_time_seconds",
        GAUGE,
        "When the renewal of the certificate becomes overdue, in Unix time",
    );
    if expiry.is_some() || overdue.is_some() {
        certificate_times(out, generation, [overdue, expiry]).await?;
    }
    let about = "1 if the link to a member of a peers section is up";
    if let Some(mut family) = family(PEERS, "standfast_proxy_peer_up", GAUGE, about) {
        for link in peers::stats::links(&generation.process) {
            let (section, name) = (escape(&link.section), escape(&link.name));
            let labels = format_args!("peers=\"{section}\",peer=\"{name}\"");
            family.line(&mut out.text, "", labels, u8::from(link.down_for.is_none()));
        }
    }
    Ok(())
}

/// The lines of one metric.
struct Family {
    name: &'static str,
    /// The type and the help text, until the first line is written.
    header: Option<(&'static str, &'static str)>,
}

impl Family {
    fn line(&mut self, out: &mut String, suffix: &str, labels: impl Display, value: impl Display) {
        if let Some((kind, description)) = self.header.take() {
            write_header(out, self.name, kind, description);
        }
        // Writing to a string cannot fail.
        let _ = writeln!(out, "{}{suffix}{{{labels}}} {value}", self.name);
    }
}

/// Displays milliseconds as seconds, without trailing zeros.
struct Seconds(u64);

impl Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (self.0 as f64 / 1000.0).fmt(f)
    }
}

fn labels_of(object: &Object<'_>, query: &Query) -> String {
    let mut labels = String::new();
    super::write_labels(&mut labels, object, query.descriptions);
    labels
}

/// One histogram for each backend that has had a request.
async fn histogram(
    out: &mut ReportWriter,
    generation: &Generation,
    query: &Query,
    family: Option<Family>,
    read: fn(&Latencies) -> Option<Buckets>,
) -> io::Result<()> {
    let Some(mut family) = family else { return Ok(()) };
    for backend in objects(generation, &Selection { kinds: B, ..Selection::default() }) {
        let Some(Buckets { cumulative, count, sum }) = read(&backend.counters.latency) else {
            continue;
        };
        let (text, labels) = (&mut out.text, labels_of(&backend, query));
        for (bound, count) in cumulative {
            family.line(text, "_bucket", format_args!("{labels},le=\"{}\"", Seconds(bound)), count);
        }
        family.line(text, "_bucket", format_args!("{labels},le=\"+Inf\""), count);
        family.line(text, "_sum", &labels, Seconds(sum));
        family.line(text, "_count", &labels, count);
        out.flush_if_full().await?;
    }
    Ok(())
}

/// `haproxy_server_status` shows a drained server as `DOWN` once it is stopped. This tells it from one that failed.
async fn drained(
    out: &mut ReportWriter,
    generation: &Generation,
    query: &Query,
    mut family: Family,
) -> io::Result<()> {
    let servers =
        Selection { kinds: S, no_maintenance: query.no_maintenance, ..Selection::default() };
    for object in objects(generation, &servers) {
        if object.server.is_some_and(|server| lock(&server.health).is_drained()) {
            family.line(&mut out.text, "", labels_of(&object, query), 1);
            out.flush_if_full().await?;
        }
    }
    Ok(())
}

/// The start and the end of each certificate's overdue period.
async fn certificate_times(
    out: &mut ReportWriter,
    generation: &Generation,
    families: [Option<Family>; 2],
) -> io::Result<()> {
    let (config, mut all) = (&generation.config, BTreeMap::new());
    for certificate in certificates::all_in_use(config) {
        all.entry(certificate.path.to_string_lossy()).or_insert_with(|| {
            let period = certificate.overdue_period(config).unwrap_or_default();
            [period.start, period.end]
        });
        // Parsing thousands of certificates must not hold up this thread's clients.
        consume_budget().await;
    }
    for (index, family) in families.into_iter().enumerate() {
        let Some(mut family) = family else { continue };
        for (path, times) in &all {
            let label = format!("certificate=\"{}\"", escape(path));
            family.line(&mut out.text, "", label, times[index]);
            out.flush_if_full().await?;
        }
    }
    Ok(())
}
