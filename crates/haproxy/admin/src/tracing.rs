//! Exports spans to an OpenTelemetry collector, by OTLP over HTTP. It has its own thread, and requests never wait for it.
//!
//! ```text
//!  sampled request ─► SpanQueue ─► batch ─► `otlp` encodes ─► POST ─► collector
//! ```
//!
//! | file | job |
//! |---|---|
//! | `otlp` | the messages, and the attributes of a span |
//! | `outage` | decides when a loss of spans is logged |

mod otlp;
mod outage;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use haproxy_cfg::model::Config;
use haproxy_cfg::model::tracing::Collector;
use http::Head;
use proxy_core::logger::level;
use proxy_core::state::spans::{BATCH_SIZE, SpanQueue};
use proxy_core::state::{Generation, Process};
use proxy_io::background;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use self::outage::Outage;
use crate::http_client::{self, HttpClient, retry_after};
use crate::running::{self, Running};

/// How long spans wait for their batch to fill.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// The timeout of one attempt, from looking up the name to the end of the response.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The seconds before each further attempt with a batch. After the last, the batch is dropped.
const RETRY_DELAYS: [u64; 4] = [1, 2, 4, 8];
/// The longest `Retry-After` that is honoured.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long a stop waits for the remaining spans.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Controls the exporter's thread, which lasts as long as the process: a request that began before a reload removed the
/// collector can still end with a span.
#[derive(Debug)]
pub(crate) struct Exporter(Arc<Control>);

#[derive(Debug)]
struct Control {
    process: Arc<Process>,
    /// The process is about to exit: batches go at once, and are not retried.
    is_flushing: AtomicBool,
    /// Ends the wait before a retry.
    retry_now: Notify,
}

/// The state of the exporter's thread.
struct Worker {
    control: Arc<Control>,
    running: Arc<dyn Running>,
    /// Kept until a reload, so that TLS sessions are resumed.
    destination: Option<Destination>,
    outage: Outage,
    /// [`SpanQueue::overflowed`] after the last attempt.
    overflowed: u64,
}

/// A collector, with what is needed to send to it. It does not keep the configuration in memory.
struct Destination {
    collector: Arc<Collector>,
    client: HttpClient,
    head: Head,
}

/// Why an attempt has failed.
struct Failure {
    cause: String,
    /// The least time before another attempt. `None`: the batch must not be sent again.
    retry_after: Option<Duration>,
}

impl Exporter {
    /// Starts the thread. Each attempt uses the collector of the generation that is active then.
    ///
    /// # Errors
    /// Out of threads or descriptors.
    pub(crate) fn start(running: Arc<dyn Running>) -> io::Result<Self> {
        let process = Arc::clone(&running.generation().process);
        let control =
            Arc::new(Control { process, is_flushing: false.into(), retry_now: Notify::new() });
        let worker = Worker {
            control: Arc::clone(&control),
            running,
            destination: None,
            outage: Outage::default(),
            overflowed: 0,
        };
        background::spawn("tracing".to_owned(), || worker.run())?;
        Ok(Self(control))
    }

    /// Retries a failed batch at once, because a reload may have corrected the collector's settings.
    pub(crate) fn retry_now(&self) {
        self.0.retry_now.notify_waiters();
    }

    /// Waits until the spans that are queued now are sent, for [`FLUSH_TIMEOUT`] at most.
    pub(crate) fn flush(&self) {
        let queue = self.0.process.extension::<SpanQueue>();
        let (queued, started) = (queue.queued.load(Ordering::Relaxed), Instant::now());
        self.0.is_flushing.store(true, Ordering::Relaxed);
        self.0.retry_now.notify_one();
        queue.wake.notify_one();
        while queue.completed() < queued && started.elapsed() < FLUSH_TIMEOUT {
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

impl Worker {
    async fn run(mut self) {
        let process = Arc::clone(&self.control.process);
        let queue = process.extension::<SpanQueue>();
        loop {
            self.wait_for_batch(queue).await;
            let spans = queue.take_batch();
            let count = spans.len() as u64;
            let message = {
                let global = &self.running.generation().config.global;
                let service = global.tracing.service.as_ref().map(|(name, _)| name.as_str());
                otlp::request(service, &running::node(global), spans)
            };
            let accepted = self.export(queue, &message, count).await;
            queue.exported.fetch_add(accepted, Ordering::Relaxed);
            queue.failed.fetch_add(count - accepted, Ordering::Relaxed);
        }
    }

    async fn wait_for_batch(&self, queue: &SpanQueue) {
        while queue.waiting() == 0 {
            queue.wake.notified().await;
        }
        let filling = async {
            while queue.waiting() < BATCH_SIZE && !self.is_flushing() {
                queue.wake.notified().await;
            }
        };
        let _ = timeout(BATCH_DELAY, filling).await;
    }

    fn is_flushing(&self) -> bool {
        self.control.is_flushing.load(Ordering::Relaxed)
    }

    /// The collector of the active configuration.
    fn destination(&mut self) -> Option<&Destination> {
        let config = &self.running.generation().config;
        let known = self.destination.take();
        let collector = config.global.tracing.collector.as_ref()?;
        let known = known.filter(|it| Arc::ptr_eq(&it.collector, collector));
        Some(self.destination.insert(known.unwrap_or_else(|| Destination::new(config, collector))))
    }

    /// Sends a batch of `count` spans, with retries. Returns how many the collector has accepted.
    async fn export(&mut self, queue: &SpanQueue, message: &[u8], count: u64) -> u64 {
        let mut delays = RETRY_DELAYS.into_iter().map(Duration::from_secs);
        loop {
            let Some(destination) = self.destination() else { return 0 };
            let failure = match destination.post(message).await {
                Ok(rejected) => {
                    let cause = || format!("the collector rejected {rejected} of {count} spans");
                    self.report(queue, (rejected > 0).then(cause));
                    return count.saturating_sub(rejected);
                }
                Err(failure) => failure,
            };
            self.report(queue, Some(failure.cause));
            let retry = failure.retry_after.zip(delays.next()).filter(|_| !self.is_flushing());
            let Some((least, delay)) = retry else { return 0 };
            let delay = delay.mul_f64(1.0 + fastrand::f64() / 4.0).max(least);
            tokio::select! {
                () = sleep(delay.min(MAX_RETRY_DELAY)) => {}
                () = self.control.retry_now.notified() => {}
            }
        }
    }

    /// Logs the start or the end of an outage. `failure` is that of the last attempt.
    fn report(&mut self, queue: &SpanQueue, failure: Option<String>) {
        let overflowed = queue.overflowed.load(Ordering::Relaxed);
        let has_overflowed = std::mem::replace(&mut self.overflowed, overflowed) != overflowed;
        let full = || "the queue is full; lower 'tracing-sample' or use a faster collector".into();
        let failure = failure.or_else(|| has_overflowed.then(full));
        if !self.outage.changes(failure.is_some(), Instant::now()) {
            return;
        }
        let (level, line) = match failure {
            Some(cause) => (level::WARNING, format!("tracing: cannot export spans: {cause}")),
            None => (level::NOTICE, "tracing: spans are exported again".to_owned()),
        };
        log::warn!("{line}");
        let generation = self.running.generation();
        generation.logger().process_event(&generation.config.global, level, &line);
    }
}

impl Destination {
    fn new(config: &Config, collector: &Arc<Collector>) -> Self {
        let mut head = http_client::request_head("POST", &collector.url);
        head.add(b"content-type", b"application/x-protobuf");
        for header in &config.global.tracing.headers {
            head.set(header.name.as_bytes(), header.value.as_bytes());
        }
        let client = HttpClient::new(config, &collector.url.host, collector.address);
        Self { collector: Arc::clone(collector), client, head }
    }

    /// Makes one attempt. Returns the number of spans that the collector has rejected.
    async fn post(&self, message: &[u8]) -> Result<u64, Failure> {
        let url = &self.collector.url;
        // Only the authority is logged: the path or the query may hold a key.
        let fail = |cause: String, retry_after| Failure {
            cause: format!("{}: {cause}", url.authority),
            retry_after,
        };
        let sent = self.client.send(url, self.head.clone(), message, EXPORT_TIMEOUT).await;
        let (head, body) = sent.map_err(|error| fail(error.to_string(), Some(Duration::ZERO)))?;
        match head.status() {
            200..=299 => Ok(otlp::rejected_spans(&body)),
            status => {
                let may_retry = matches!(status, 429 | 502..=504);
                let retry_after = may_retry.then(|| retry_after(&head).unwrap_or_default());
                Err(fail(format!("status {status}"), retry_after))
            }
        }
    }
}

/// The exported spans, and the dropped ones by reason. `None`: this process has not had a collector or a span.
pub(crate) fn counters(generation: &Generation) -> Option<(u64, [(&'static str, u64); 2])> {
    let queue = generation.process.extension::<SpanQueue>();
    let [queued, exported, failed, overflowed] =
        [&queue.queued, &queue.exported, &queue.failed, &queue.overflowed]
            .map(|counter| counter.load(Ordering::Relaxed));
    (generation.config.global.tracing.collector.is_some() || queued > 0)
        .then_some((exported, [("queue_full", overflowed), ("export_failed", failed)]))
}
