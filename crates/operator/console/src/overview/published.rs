//! Collects what this node publishes for the comparison with others, and its files that were changed but not reloaded.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use control::balancing::{Health, VirtualServer};
use control::daemon::Status;
use control::drift::{
    ChangedFiles, CompareFiles, Digest, DigestOptions, Digests, Item, ProxyDigests, ProxyState,
    Serving,
};
use control::overview::Node;
use control::proxy::{ProxyReply, ProxyRequest, ProxyStatus};
use control::supervisor::SupervisorRequest;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use tokio::time::timeout;

use crate::access::Right;
use crate::problems;
use crate::state::Console;

/// How long a client waits for the disk. Other nodes wait 2 s for the whole response.
const FILES_TIMEOUT: Duration = Duration::from_secs(1);

/// Adds to the summary of this node what the comparison needs.
pub(crate) async fn complete(console: &Console, status: &Status, node: &mut Node) {
    let (digests, changed, overrides) =
        tokio::join!(digests(console, status), changed_files(console, status), overrides(console));
    node.overrides = overrides;
    (node.digests, node.applying) = (digests, changed.applying);
    node.serving = Some(serving(status));
    node.problems.extend(problems::of_changed_files(&changed));
}

/// The overrides in effect. `None`: there is no group, or the store cannot be read in time.
async fn overrides(console: &Console) -> Option<Vec<String>> {
    if console.node_client.borrow().nodes.is_empty() {
        return None;
    }
    let state = timeout(FILES_TIMEOUT, crate::group::replica::state(console)).await.ok()?.ok()?;
    Some(state.set.commands(overrides::now()).into_iter().collect())
}

/// What this node could serve now.
pub(crate) fn serving(status: &Status) -> Serving {
    let works = |it: &&ProxyStatus| !it.stopping && !it.silent && !it.stalled;
    let working = || status.proxies.iter().filter(works);
    let proxy = match &*status.proxies {
        _ if working().next().is_some() => ProxyState::Running,
        [] if sys::process::runs_here("haproxy") => ProxyState::Unknown,
        [] => ProxyState::Absent,
        all if all.iter().all(|it| it.stopping) => ProxyState::Stopping,
        _ => ProxyState::Stalled,
    };
    let frontends = working().flat_map(|it| &it.frontends);
    let frontends = frontends.filter(|it| matches!(&*it.state, "OPEN" | "FULL"));
    let backends = working().flat_map(|it| &it.backends).filter(|it| it.state == "UP");
    let balancing = status.balancing.iter().filter(|it| !it.lacks_ipvs());
    // With `ha_suspend`, a standby checks nothing until it has the address.
    let is_usable = |it: &&VirtualServer| {
        let has_server = it.real_servers.iter().any(|it| it.set && it.weight.effective > 0);
        it.suspended || it.state == Health::Up && has_server
    };
    let virtual_servers = balancing.flat_map(|it| &it.virtual_servers).filter(is_usable);
    Serving {
        proxy,
        frontends: frontends.map(|it| it.name.clone()).collect(),
        backends: backends.map(|it| it.name.clone()).collect(),
        virtual_servers: virtual_servers.map(|it| it.name.clone()).collect(),
    }
}

/// The keyed digests of all proxies. `None`: there is no group or no proxy, or one does not respond in time.
async fn digests(console: &Console, status: &Status) -> Option<Digests> {
    let has_group = !console.node_client.borrow().nodes.is_empty();
    if !has_group || status.proxies.iter().any(|it| it.silent) {
        return None;
    }
    // With the write token as the key, a reader cannot test guesses. The read token is only a fallback.
    let (key, without_passwords) = {
        let tokens = console.tokens.borrow();
        let of = |right| tokens.iter().find(|it| Right::from(it.kind) == right)?.secret.as_ref();
        let (secret, is_known_to_readers) = match of(Right::Change) {
            Some(secret) => (secret, false),
            None => (of(Right::Read)?, true),
        };
        (Key::new(secret.bytes()), is_known_to_readers)
    };
    let mut cached = console.overview.published.digests.lock().await;
    let (proxies, keyed) = &mut *cached;
    let known: Vec<Digest> = proxies.iter().map(|it| it.total).collect();
    let options = options(status, without_passwords);
    let request = ProxyRequest::Digests { options, known: known.clone() };
    let mut latest = Vec::new();
    for (reply, _) in console.link.query_proxies(&request).await {
        match reply? {
            ProxyReply::Digests(Some(digests)) => latest.push(digests),
            ProxyReply::Digests(None) => {}
            _ => return None,
        }
    }
    if latest.iter().map(|it| it.total).ne(known)
        || keyed.as_ref().is_none_or(|it| it.key != key.id())
    {
        for new in &mut latest {
            if let Some(old) = proxies.iter().find(|it| it.total == new.total) {
                new.clone_from(old);
            }
        }
        *keyed = (!latest.is_empty()).then(|| key.digests(&latest));
        *proxies = latest;
    }
    keyed.clone()
}

fn options(status: &Status, without_passwords: bool) -> DigestOptions {
    let addresses = status.failover.iter().flat_map(|snapshot| {
        let announced = snapshot.announcements.iter().flat_map(|it| &it.addresses);
        snapshot.instances.iter().flat_map(|it| &it.addresses).chain(announced)
    });
    DigestOptions {
        without_passwords,
        virtual_ips: addresses.filter_map(|it| it.address().parse().ok()).collect(),
        name: status.failover.as_ref().map(|it| it.node.router_id.clone()).unwrap_or_default(),
    }
}

/// A token as the key of published digests.
struct Key(Hmac<Sha256>);

impl Key {
    fn new(token: &[u8]) -> Self {
        let mac = Hmac::new_from_slice(token).expect("any key length will do");
        Self(mac.chain_update(b"standfast digest "))
    }

    fn sign(&self, bytes: &[u8]) -> Digest {
        Digest::of(&self.0.clone().chain_update(bytes).finalize().into_bytes())
    }

    fn id(&self) -> Digest {
        self.sign(b"")
    }

    /// The items of all proxies. Those of one kind and name become one, whatever their order.
    fn digests(&self, proxies: &[ProxyDigests]) -> Digests {
        let mut all: BTreeMap<_, Vec<&Item>> = BTreeMap::new();
        for item in proxies.iter().flat_map(|it| &it.items) {
            all.entry((item.kind, &item.name)).or_default().push(item);
        }
        let merge = |((kind, name), items): ((_, &String), Vec<&Item>)| {
            let sign = |part: fn(&Item) -> Option<Digest>| {
                let mut parts =
                    items.iter().map(|it| Some(part(it)?.0)).collect::<Option<Vec<_>>>()?;
                parts.sort_unstable();
                parts.dedup();
                let parts = parts.into_iter().flat_map(u64::to_be_bytes);
                Some(self.sign(&parts.chain(name.bytes()).collect::<Vec<_>>()))
            };
            let has_neutral = items.iter().any(|it| it.neutral.is_some());
            let neutral = has_neutral.then(|| sign(|it| it.neutral.or(it.digest))).flatten();
            Item { kind, name: name.clone(), digest: sign(|it| it.digest), neutral }
        };
        Digests { key: self.id(), items: all.into_iter().map(merge).collect() }
    }
}

/// The files that were changed since they were loaded. While the disk is slow, the previous result.
async fn changed_files(console: &Console, status: &Status) -> ChangedFiles {
    let published = &console.overview.published;
    let generation = status.daemon.config_generation;
    let compare = async {
        let mut comparer = Arc::clone(&published.comparer).lock_owned().await;
        let mut connection = match comparer.take() {
            Some((known, connection)) if known == generation => connection,
            _ => console.link.roles.connect_with(SupervisorRequest::Files).await.ok()??,
        };
        let changed = Rc::clone(&published.changed);
        // The task keeps the lock when this client gives up, so a hung disk holds only one process.
        let task = tokio::task::spawn_local(async move {
            let response = async {
                connection.send(&CompareFiles {}).await?;
                connection.reply_with(|line| serde_json::from_slice(line)).await
            };
            let response = response.await;
            *comparer = response.is_ok().then_some((generation, connection));
            *changed.borrow_mut() = response.unwrap_or_default();
        });
        task.await.ok()
    };
    let _ = timeout(FILES_TIMEOUT, compare).await;
    published.changed.borrow().clone()
}
