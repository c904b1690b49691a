//! `tracing-sample`: gives a request its trace context, and collects the span of a sampled one. A request that is not
//! sampled takes no allocation, lock or clock call here.

use std::num::{NonZeroU64, NonZeroU128};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use haproxy_cfg::model::tracing::Sampling;
use http::Head;
use sample::trace_context::{TraceContext, is_valid_tracestate};

use super::Transaction;
use super::conditions::{self, Received};
use crate::state::spans::{FailedAttempt, Span, SpanQueue, SpanRequest};
use crate::state::tail::time_spent;

const TRACEPARENT: &[u8] = b"traceparent";
const TRACESTATE: &[u8] = b"tracestate";
/// The maximum number of bytes of each text that a span keeps.
const MAX_METHOD_LENGTH: usize = 32;
const MAX_PATH_LENGTH: usize = 1024;
const MAX_HOST_LENGTH: usize = 261;
/// A longer `tracestate` goes to the server, but not into the span.
const MAX_STATE_LENGTH: usize = 512;
/// The maximum number of failed attempts that a span lists.
const MAX_FAILED_ATTEMPTS: usize = 16;

/// The span of a sampled request that is running. An extension of the transaction.
struct OpenSpan {
    request: SpanRequest,
    /// The proxy's own clock has only milliseconds, with which a server's span could appear to exceed ours.
    opened: Instant,
    /// How long the request had taken by then.
    head_start: Duration,
    failed_attempts: Vec<FailedAttempt>,
}

impl OpenSpan {
    fn elapsed(&self) -> Duration {
        self.head_start + self.opened.elapsed()
    }
}

impl Transaction {
    /// Continues the client's trace or starts one, and makes the proxy's span the parent for the server. It does nothing
    /// if the frontend does not trace, or the request already has its context.
    pub(crate) fn start_tracing(&mut self) {
        let Some(sampling) = &self.front.config.tracing else { return };
        if self.record.trace_context.is_some() {
            return;
        }
        let has_headers =
            self.request.headers().any(|(name, _)| name == TRACEPARENT || name == TRACESTATE);
        let parent = has_headers.then(|| parent_of(&self.request)).flatten();
        let is_sampled = match (parent, &sampling.follow_parent) {
            (Some(parent), Some(when)) if conditions::applies(when, self, Received::default()) => {
                parent.is_sampled()
            }
            // Not derived from the trace id, which a client could choose.
            _ => fastrand::u32(..Sampling::ALL) < sampling.rate,
        };
        let span_id = NonZeroU64::new(fastrand::u64(..)).unwrap_or(NonZeroU64::MIN);
        let context = match parent {
            Some(parent) => parent.child(span_id, is_sampled),
            None => {
                let trace_id = NonZeroU128::new(fastrand::u128(..)).unwrap_or(NonZeroU128::MIN);
                TraceContext::root(trace_id, span_id, is_sampled)
            }
        };
        if has_headers {
            let keeps_state = parent.is_some() && is_valid_tracestate(self.request.all(TRACESTATE));
            self.request
                .retain(|name, _| name != TRACEPARENT && (keeps_state || name != TRACESTATE));
        }
        self.request.claim(TRACEPARENT);
        self.request.add(TRACEPARENT, &context.traceparent());
        self.record.trace_context = Some(context);
        if is_sampled {
            self.open_span(context, parent);
        }
    }

    #[cold]
    fn open_span(&mut self, context: TraceContext, parent: Option<TraceContext>) {
        let (head, record) = (&self.request, &self.record);
        let cut = |text: &[u8], length: usize| text[..text.len().min(length)].to_vec();
        let head_start = Duration::from_millis(record.request.max(record.active).max(0) as u64);
        let state =
            head.all(TRACESTATE).filter(|it| !it.is_empty()).collect::<Vec<_>>().join(&b',');
        let request = SpanRequest {
            context,
            parent_id: parent.map(|parent| parent.span_id()),
            state: if state.len() <= MAX_STATE_LENGTH { state } else { Vec::new() },
            start: SystemTime::now() - head_start,
            method: cut(head.method(), MAX_METHOD_LENGTH),
            path: cut(head.path(), MAX_PATH_LENGTH),
            host: cut(head.get(b"host").unwrap_or_default(), MAX_HOST_LENGTH),
            version: head.version(),
            is_tls: record.tls,
            peer: self.client.ends().0,
        };
        let (opened, failed_attempts) = (Instant::now(), Vec::new());
        self.extensions.insert(Box::new(OpenSpan { request, opened, head_start, failed_attempts }));
    }

    /// Notes in the span that the attempt with the current server is retried.
    pub(crate) fn trace_retry(&mut self) {
        if let Some(span) = self.extensions.get_mut::<OpenSpan>()
            && span.failed_attempts.len() < MAX_FAILED_ATTEMPTS
        {
            let attempt =
                FailedAttempt { after: span.elapsed(), server: self.record.server.clone() };
            span.failed_attempts.push(attempt);
        }
    }

    /// Queues the span of a sampled request, whose record is complete.
    #[inline]
    pub(super) fn finish_tracing(&mut self) {
        if let Some(open) = self.extensions.take::<OpenSpan>() {
            self.close_span(*open);
        }
    }

    #[cold]
    fn close_span(&self, open: OpenSpan) {
        let record = &self.record;
        self.generation.process.extension::<SpanQueue>().push(Box::new(Span {
            duration: open.elapsed(),
            request: open.request,
            spent: time_spent(record),
            client: record.client,
            frontend: Arc::clone(&record.frontend),
            backend: record.backend.clone(),
            server: record.server.clone(),
            server_address: record.server_address,
            status: record.status,
            termination: record.termination,
            retries: record.retries,
            failed_attempts: open.failed_attempts,
        }));
    }
}

/// The caller's span. `None`: there is no `traceparent`, an invalid one, or more than one.
fn parent_of(request: &Head) -> Option<TraceContext> {
    let mut values = request.all(TRACEPARENT);
    TraceContext::parse(values.next()?).filter(|_| values.next().is_none())
}
