//! Finished spans, and the bounded queue in which they wait for the exporter.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use control::requests::PhaseDurations;
use http::Version;
use proxy_io::lock::lock;
use sample::termination::Termination;
use sample::trace_context::TraceContext;
use tokio::sync::Notify;

/// The maximum number of queued spans. Further ones are dropped.
pub const QUEUE_CAPACITY: usize = 8192;
/// The maximum number of spans in one request to the collector.
pub const BATCH_SIZE: usize = 1024;

/// A sampled request that has ended.
#[derive(Debug)]
pub struct Span {
    /// What was known when the request arrived.
    pub request: SpanRequest,
    /// From the first byte of the request to its end.
    pub duration: Duration,
    /// The time of each phase.
    pub spent: PhaseDurations,
    /// The client, as the PROXY protocol and rules have set it.
    pub client: Option<SocketAddr>,
    pub frontend: Arc<str>,
    /// The name of the backend, if one was chosen.
    pub backend: Option<Arc<str>>,
    /// The name of the last server, or of a service such as `<CACHE>`.
    pub server: Option<Arc<str>>,
    /// The address of that server.
    pub server_address: Option<SocketAddr>,
    /// The logged status; 0: none.
    pub status: u16,
    pub termination: Termination,
    pub retries: u32,
    /// The first of the attempts that were retried.
    pub failed_attempts: Vec<FailedAttempt>,
}

/// A sampled request as the client sent it. Its texts are empty if it was malformed.
#[derive(Debug)]
pub struct SpanRequest {
    /// The ids of the proxy's span.
    pub context: TraceContext,
    /// The id of the caller's span.
    pub parent_id: Option<[u8; 8]>,
    /// The caller's `tracestate`.
    pub state: Vec<u8>,
    /// When its first byte arrived.
    pub start: SystemTime,
    pub method: Vec<u8>,
    /// The path, without the query.
    pub path: Vec<u8>,
    /// The `Host` header or `:authority`.
    pub host: Vec<u8>,
    pub version: Version,
    /// Whether it came over TLS.
    pub is_tls: bool,
    /// The other end of its connection.
    pub peer: Option<SocketAddr>,
}

/// An attempt that was retried.
#[derive(Debug)]
pub struct FailedAttempt {
    /// When it failed, from the start of the span.
    pub after: Duration,
    /// The name of its server.
    pub server: Option<Arc<str>>,
}

/// The spans that wait for export, and the span counters. An extension of the process.
#[derive(Debug, Default)]
pub struct SpanQueue {
    spans: Mutex<VecDeque<Box<Span>>>,
    /// Notified for the first span and for a full batch, so that most spans wake no thread.
    pub wake: Notify,
    /// The spans that were queued since the start.
    pub queued: AtomicU64,
    /// Of those, the ones that the collector has accepted.
    pub exported: AtomicU64,
    /// Of those, the ones that the collector has refused or did not get.
    pub failed: AtomicU64,
    /// The spans that found the queue full.
    pub overflowed: AtomicU64,
}

impl SpanQueue {
    /// Queues a span, or drops it if the queue is full.
    pub(crate) fn push(&self, span: Box<Span>) {
        let mut spans = lock(&self.spans);
        let waiting = spans.len();
        if waiting >= QUEUE_CAPACITY {
            self.overflowed.fetch_add(1, Ordering::Relaxed);
            return;
        }
        self.queued.fetch_add(1, Ordering::Relaxed);
        spans.push_back(span);
        drop(spans);
        if waiting == 0 || waiting + 1 == BATCH_SIZE {
            self.wake.notify_one();
        }
    }

    /// The number of spans in the queue.
    pub fn waiting(&self) -> usize {
        lock(&self.spans).len()
    }

    /// Removes the oldest spans. The caller must count each as exported or failed.
    pub fn take_batch(&self) -> impl ExactSizeIterator<Item = Box<Span>> + use<> {
        let mut spans = lock(&self.spans);
        let length = spans.len().min(BATCH_SIZE);
        spans.drain(..length).collect::<Vec<_>>().into_iter()
    }

    /// How many of the queued spans are exported or have failed.
    pub fn completed(&self) -> u64 {
        self.exported.load(Ordering::Relaxed) + self.failed.load(Ordering::Relaxed)
    }
}
