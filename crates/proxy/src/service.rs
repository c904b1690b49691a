//! Services of our own that answer requests: the statistics page and the metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use balance::stick::Data;
use haproxy_cfg::model::Proxy;
use http::{Head, Version};
use tokio::sync::Semaphore;

use crate::answer;
use crate::rules::{self, Received, Verdict};
use crate::session::End;
use crate::state::{ProxyState, World};
use crate::stats;
use crate::transaction::Transaction;

/// Frontends, backends and servers of which the thread that serves the client can tell at once.
const FEW: usize = 100;

/// So many long ones are written at the same time: each takes memory.
static PAGES: Semaphore = Semaphore::const_new(2);

/// Bytes of long answers of our own that clients have not taken yet.
static UNSENT: AtomicUsize = AtomicUsize::new(0);
/// With more than that no further page is written: clients that read nothing would use up the memory.
const MOST_UNSENT: usize = 128 << 20;
/// A shorter answer takes no more than the buffer of any other request.
const LONG: usize = 64 << 10;

/// Counts in [`UNSENT`] until it is dropped.
pub(crate) struct Unsent(usize);

impl Unsent {
    /// `None`: an answer of this length does not count.
    pub(crate) fn count(length: usize) -> Option<Self> {
        (length > LONG).then(|| {
            UNSENT.fetch_add(length, Ordering::Relaxed);
            Self(length)
        })
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        UNSENT.fetch_sub(self.0, Ordering::Relaxed);
    }
}

/// Whether a request is for the statistics page of this proxy.
pub(crate) fn is_asked(config: &Proxy, request: &Head) -> bool {
    config.stats.as_ref().is_some_and(|settings| stats::is_wanted(settings, request))
}

/// Answers it. `body`: that of the request, if all of it came.
pub(crate) async fn statistics(
    proxy: &ProxyState,
    txn: &mut Transaction,
    body: Option<Vec<u8>>,
) -> End {
    let Some(settings) = &proxy.config.stats else { return End::Close };
    txn.record.server = Some("<STATS>".into());
    let mut at = 0;
    while at < settings.rules.len() {
        match rules::run(&settings.rules, &mut at, txn, Received::default()) {
            Verdict::Answer { body, denied } => {
                if denied {
                    txn.record.termination[0] = b'P';
                }
                if denied || matches!(txn.response.status(), 401 | 407) {
                    txn.count(Data::ErrorCount, 1);
                }
                return End::Answer(body);
            }
            Verdict::Wait => at += 1,
            _ => {}
        }
    }
    if !stats::is_authorized(settings, &txn.request) {
        txn.count(Data::ErrorCount, 1);
        return End::Answer(answer::authenticate(txn, &settings.realm));
    }
    let admin =
        settings.admin.iter().any(|when| rules::holds(when.as_ref(), txn, Received::default()));
    let (config, request) = (Arc::clone(&proxy.config), txn.request.clone());
    let write =
        move |world: &World| stats::answer(world, &config, &request, body.as_deref(), admin);
    let answer = aside(&txn.world, write).await;
    (txn.record.queue, txn.record.connect, txn.record.response) = (0, 0, 0);
    match answer {
        Some(Some(answer)) => End::Answer(Some(take(txn, answer))),
        Some(None) => End::Close,
        None => End::Answer(answer::error(txn, 503)),
    }
}

/// `use-service prometheus-exporter`
pub(crate) async fn metrics(txn: &mut Transaction) -> End {
    let request = txn.request.clone();
    let answer = aside(&txn.world, move |world| stats::prometheus(world, &request)).await;
    txn.record.server = Some("<PROMEX>".into());
    (txn.record.queue, txn.record.connect, txn.record.response) = (0, 0, 0);
    match answer {
        Some(answer) => End::Answer(Some(take(txn, answer))),
        None => End::Answer(answer::error(txn, 503)),
    }
}

/// Writes about all objects. Where there are many that takes long: another thread does it, so that other clients
/// need not wait. `None`: there is no memory or no thread for it.
async fn aside<T: Send + 'static>(
    world: &Arc<World>,
    write: impl FnOnce(&World) -> T + Send + 'static,
) -> Option<T> {
    let objects: usize = world.proxies.iter().map(|proxy| 1 + proxy.servers.len()).sum();
    let has_room = || UNSENT.load(Ordering::Relaxed) <= MOST_UNSENT;
    if objects <= FEW {
        return has_room().then(|| write(world));
    }
    let _turn = PAGES.acquire().await.ok().filter(|_| has_room())?;
    let world = Arc::clone(world);
    sys::blocking::call(move || Ok(write(&world))).await.ok()
}

fn take(txn: &mut Transaction, answer: stats::Answer) -> answer::Body {
    let head = &mut txn.response;
    head.begin_response(answer.status, http::reason(answer.status).as_bytes(), Version::Http11);
    head.add(b"content-length", answer.body.len().to_string().as_bytes());
    for (name, value) in &answer.headers {
        head.add(name.as_bytes(), value.as_bytes());
    }
    answer.body
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use haproxy_cfg::{Memory, Options};

    use super::*;
    use crate::state::Process;

    #[test]
    fn no_page_is_written_while_too_many_wait_for_their_clients() {
        for servers in [1, FEW] {
            let path = PathBuf::from("haproxy.cfg");
            let text = format!("listen a\n bind :80\n server-template s {servers} 127.0.0.1:80\n");
            let files = Memory::new().with(&path, text.as_bytes());
            let config = haproxy_cfg::load(&[path], &Options::default(), &files).config.unwrap();
            let world = Arc::new(World::new(Arc::new(config), Arc::new(Process::new()), None, 1));
            let runtime = crate::worker::runtime().unwrap();
            let is_written = || runtime.block_on(aside(&world, |_| ())).is_some();
            let waiting = Unsent::count(MOST_UNSENT + 1);
            assert!(!is_written());
            drop(waiting);
            assert!(is_written());
        }
    }
}
