//! Webhooks: posts each event as JSON to HTTP servers.
//!
//! ```text
//!  journal thread                 webhook thread: for each URL
//!  ──────────────                 ──────────────────────────────────────────────────────────
//!   Webhooks::post ──► channel ─► queue ──► request, signed ──► delivered ──► number in a file
//!                                   ▲             │
//!                                   └── retry ◄───┘ no response, or status 429, 5xx
//! ```
//!
//! The journal is the persistent queue: a file records the last event that each server accepted, and the next
//! process resumes from there. Events arrive in order, and may arrive twice with the same `webhook-id`. Signatures
//! follow Standard Webhooks (<https://www.standardwebhooks.com>).

mod progress;
mod published;
mod request;
pub mod settings;
mod sign;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::runtime::LocalOptions;
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::sleep;

use self::progress::Progress;
pub(crate) use self::progress::remove_progress;
pub use self::published::Published;
pub(crate) use self::published::configuration_id;
use self::request::Failure;
use crate::retry::RetryPolicy;
use crate::webhook::settings::{Url, Webhooks as Settings};

/// Sufficient for TLS; a daemon that locks its memory pays for every page.
const STACK: usize = 512 << 10;

/// The settings of all webhooks.
#[derive(Clone, Debug, PartialEq)]
pub struct WebhookConfig {
    /// The URLs, at least one, and the signing settings.
    pub settings: Settings,
    /// Limits and intervals that are not configurable.
    pub retry: RetryPolicy,
}

impl WebhookConfig {
    /// The settings of `global_defs`; `None` without a `webhook`.
    pub fn of(settings: &Settings) -> Option<Self> {
        let settings = settings.clone();
        (!settings.urls.is_empty()).then(|| Self { settings, retry: RetryPolicy::default() })
    }
}

/// An event to deliver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Post {
    /// Its number in the journal.
    pub number: u64,
    /// Unique among all events of all nodes.
    pub id: String,
    /// The time of the event, since the Unix epoch.
    pub at: Duration,
    /// JSON.
    pub body: Vec<u8>,
}

enum Message {
    Post(Post),
    Configure(Box<WebhookConfig>),
    /// Deliver the queued events, then exit.
    Finish,
}

/// The handle to the webhook thread. Only `start` and `end` block. Dropping the handle ends the thread at once.
pub struct Webhooks {
    messages: UnboundedSender<Message>,
    ended: Receiver<()>,
}

impl Webhooks {
    /// Starts the thread. `state` is the progress file, if any. A new URL gets the events after number `last`. Also
    /// returns the last number that all URLs have received: the caller must post the later events again.
    ///
    /// # Errors
    /// Out of threads or descriptors.
    pub fn start(
        config: WebhookConfig,
        state: impl Into<Option<PathBuf>>,
        last: u64,
    ) -> io::Result<(Self, u64)> {
        let (messages, inbox) = unbounded_channel();
        let (end, ended) = sync_channel(0);
        let (ready, started) = sync_channel::<io::Result<()>>(1);
        let mut progress = Progress::open(state.into());
        progress.configure(&config.settings.urls, last);
        let delivered = progress.lowest().unwrap_or(last);
        std::thread::Builder::new().name("webhooks".into()).stack_size(STACK).spawn(move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            builder.enable_all().max_blocking_threads(2).thread_name("webhook-names");
            match builder.build_local(LocalOptions::default()) {
                Ok(runtime) => {
                    drop(ready.send(Ok(())));
                    runtime.block_on(dispatch(config, progress, last, inbox));
                    // Do not wait for a hanging DNS lookup.
                    runtime.shutdown_background();
                }
                Err(error) => drop(ready.send(Err(error))),
            }
            drop(end);
        })?;
        started.recv().map_err(io::Error::other)??;
        Ok((Self { messages, ended }, delivered))
    }

    /// Queues an event.
    pub fn post(&self, post: Post) {
        self.send(Message::Post(post));
    }

    /// Applies new settings.
    pub fn reload(&self, config: WebhookConfig) {
        self.send(Message::Configure(Box::new(config)));
    }

    /// Ends the thread after it has delivered the queued events, or after `within`. The next process delivers the rest.
    pub fn end(self, within: Duration) {
        self.send(Message::Finish);
        if self.ended.recv_timeout(within) == Err(RecvTimeoutError::Timeout) {
            log::info!("webhooks: the remaining events will be delivered after the next start");
        }
    }

    fn send(&self, message: Message) {
        // Fails only if the thread has ended.
        let _ = self.messages.send(message);
    }
}

/// A short hash that identifies a text without revealing it.
fn digest(text: &[u8]) -> String {
    Sha256::digest(text).iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

/// The state that all URLs share.
struct Common {
    config: RefCell<WebhookConfig>,
    progress: RefCell<Progress>,
    clients: tls::Clients,
}

/// The undelivered events of one URL.
struct Queue {
    url: Url,
    /// The address that accepted the last event. It is tried first, so that dead ones do not delay each event.
    last_good: Cell<Option<SocketAddr>>,
    /// The addresses in the order of their last attempt. They rotate, because one may accept connections but no events.
    tried: RefCell<Vec<SocketAddr>>,
    waiting: RefCell<VecDeque<Rc<Post>>>,
    /// Events were dropped since the last delivery, which was logged.
    overflows: Cell<bool>,
    /// Signalled when an event is queued.
    filled: Notify,
    /// Signalled when the queue becomes empty.
    emptied: Notify,
    /// Signalled to cut a retry delay short.
    retry_now: Notify,
}

/// A queue and the task that empties it.
struct Target(Rc<Queue>, AbortHandle);

impl Drop for Target {
    fn drop(&mut self) {
        self.1.abort();
    }
}

/// Distributes events to the URLs until the handle is dropped.
async fn dispatch(
    config: WebhookConfig,
    progress: Progress,
    mut last: u64,
    mut inbox: UnboundedReceiver<Message>,
) {
    let common = Rc::new(Common {
        config: RefCell::new(config),
        progress: RefCell::new(progress),
        clients: tls::Clients::default(),
    });
    let mut targets: Vec<Target> = Vec::new();
    update(&common, &mut targets);
    while let Some(message) = inbox.recv().await {
        match message {
            Message::Post(post) => {
                last = last.max(post.number);
                let post = Rc::new(post);
                targets.iter().for_each(|target| target.0.push(&post, &common));
            }
            Message::Configure(config) => {
                common.progress.borrow_mut().configure(&config.settings.urls, last);
                *common.config.borrow_mut() = *config;
                update(&common, &mut targets);
            }
            Message::Finish => {
                for Target(queue, _) in &targets {
                    queue.retry_now.notify_one();
                    while !queue.waiting.borrow().is_empty() {
                        queue.emptied.notified().await;
                    }
                }
                return;
            }
        }
    }
}

/// Starts tasks for new URLs, ends those of removed ones, and makes the others retry at once.
fn update(common: &Rc<Common>, targets: &mut Vec<Target>) {
    let urls = common.config.borrow().settings.urls.clone();
    targets.retain(|target| urls.contains(&target.0.url));
    targets.iter().for_each(|target| target.0.retry_now.notify_one());
    for url in urls {
        if targets.iter().all(|target| target.0.url != url) {
            let queue = Rc::new(Queue {
                url,
                last_good: Cell::new(None),
                tried: RefCell::default(),
                waiting: RefCell::default(),
                overflows: Cell::new(false),
                filled: Notify::new(),
                emptied: Notify::new(),
                retry_now: Notify::new(),
            });
            let task = spawn_local(deliver(Rc::clone(common), Rc::clone(&queue)));
            targets.push(Target(queue, task.abort_handle()));
        }
    }
}

impl Queue {
    fn push(&self, post: &Rc<Post>, common: &Common) {
        if post.number <= common.progress.borrow().of(&self.url) {
            return;
        }
        let mut waiting = self.waiting.borrow_mut();
        waiting.push_back(Rc::clone(post));
        if waiting.len() > common.config.borrow().retry.queue.max(1) {
            waiting.pop_front();
            if !self.overflows.replace(true) {
                log::error!(
                    "webhook {}: the queue is full ({} events), dropping the oldest",
                    self.url,
                    waiting.len()
                );
            }
        }
        self.filled.notify_one();
    }

    /// Removes an event that was delivered or dropped.
    fn finish(&self, post: &Post, common: &Common) {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.front().is_some_and(|first| first.number == post.number) {
            waiting.pop_front();
        }
        common.progress.borrow_mut().advance(&self.url, post.number);
        if waiting.is_empty() {
            self.emptied.notify_one();
        }
    }
}

/// Delivers the events of a queue, one after the other.
async fn deliver(common: Rc<Common>, queue: Rc<Queue>) {
    let url = &queue.url;
    let mut pause = None;
    loop {
        let next = queue.waiting.borrow().front().cloned();
        let Some(post) = next else {
            queue.filled.notified().await;
            continue;
        };
        let retry = common.config.borrow().retry;
        let outcome = request::send(&common, &queue, &post).await;
        let is_expired = sys::clock::unix_now().saturating_sub(post.at) > retry.max_age;
        match outcome {
            Ok(()) => {
                if pause.take().is_some() {
                    log::info!("webhook {url}: delivery works again");
                }
                queue.overflows.set(false);
                queue.finish(&post, &common);
            }
            Err(Failure::Refused(why)) => {
                log::error!("webhook {url}: event {} was rejected: {why}", post.id);
                queue.finish(&post, &common);
            }
            Err(Failure::Later(why, _)) if is_expired => {
                log::error!("webhook {url}: event {} was dropped after retries: {why}", post.id);
                queue.finish(&post, &common);
            }
            Err(Failure::Later(why, wanted)) => {
                if pause.is_none() {
                    log::warn!("webhook {url}: {why}; events are queued and will be retried");
                }
                let next =
                    wanted.map_or_else(|| retry.next_delay(pause), |wanted| retry.limit(wanted));
                pause = Some(next);
                tokio::select! {
                    () = sleep(next) => {}
                    () = queue.retry_now.notified() => {}
                }
            }
        }
    }
}
