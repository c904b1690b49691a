//! Name lookups through the C library. Each occupies a thread, even after its caller has stopped waiting. Lookups of a
//! name whose name server does not respond must leave threads for other names, or even those in `/etc/hosts` would be
//! late.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::sync::Mutex;

use tokio::sync::{Semaphore, watch};

use crate::lock::lock;

/// About this many lookups of one name run at a time. With only one, a lost datagram would delay all callers.
const MAX_PER_NAME: usize = 16;

/// How many of the 512 threads of [`sys::blocking`] scripts may use. Clients may choose the names and abort at once.
/// The other threads are for OCSP and for the handover of sockets.
static SCRIPT_THREADS: Semaphore = Semaphore::const_new(384);

/// The origin of a lookup.
#[derive(Clone, Copy, Debug)]
pub enum Requester {
    /// A Lua script. Scripts may use only a share of the threads.
    Script,
    /// The proxy itself.
    Service,
}

/// A host and a port.
type Name = (String, u16);
/// Changes once, to the result of a lookup.
type ResultReceiver = watch::Receiver<Vec<SocketAddr>>;

static RUNNING: Mutex<Vec<(Name, ResultReceiver)>> = Mutex::new(Vec::new());

/// Resolves a host. The result is empty if the lookup fails.
pub async fn look_up(requester: Requester, host: &str, port: u16) -> Vec<SocketAddr> {
    if let Ok(ip) = host.parse() {
        return vec![SocketAddr::new(ip, port)];
    }
    resolve(requester, (host.to_owned(), port), |name| {
        name.to_socket_addrs().into_iter().flatten().collect()
    })
    .await
}

/// Whether both `/etc/resolv.conf` and `/etc/hosts` are missing. The C library would then query 127.0.0.1, which may
/// resolve names differently.
pub async fn lacks_files() -> bool {
    let check = || Ok(!["/etc/resolv.conf", "/etc/hosts"].iter().any(|it| Path::new(it).exists()));
    sys::blocking::call(check).await.unwrap_or(false)
}

/// The running lookup to join, if this name has reached its limit.
fn shared(name: &Name) -> Option<ResultReceiver> {
    lock(&RUNNING).iter().filter(|it| it.0 == *name).nth(MAX_PER_NAME - 1).map(|it| it.1.clone())
}

async fn resolve(
    requester: Requester,
    name: Name,
    find: impl FnOnce(&Name) -> Vec<SocketAddr> + Send + 'static,
) -> Vec<SocketAddr> {
    if let Some(mut receiver) = shared(&name) {
        let _ = receiver.changed().await;
        return receiver.borrow().clone();
    }
    let permit = match requester {
        Requester::Script => SCRIPT_THREADS.acquire().await.ok(),
        Requester::Service => None,
    };
    let lookup = sys::blocking::call(move || {
        let (sender, receiver) = watch::channel(Vec::new());
        lock(&RUNNING).push((name.clone(), receiver.clone()));
        let found = find(&name);
        drop(permit);
        lock(&RUNNING).retain(|it| !it.1.same_channel(&receiver));
        let _ = sender.send(found.clone());
        Ok(found)
    });
    lookup.await.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use tokio::sync::oneshot;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_slow_name_takes_only_some_threads() {
        let address = SocketAddr::from(([198, 51, 100, 1], 80));
        let name = |host: &str| -> Name { (host.to_owned(), 80) };
        let mut holds = Vec::new();
        for _ in 0..MAX_PER_NAME {
            let (begin, has_begun) = oneshot::channel::<()>();
            let (hold, end) = std::sync::mpsc::channel::<()>();
            holds.push(hold);
            let caller = tokio::spawn(resolve(Requester::Script, name("slow"), move |_| {
                drop(begin);
                let _ = end.recv();
                vec![address]
            }));
            let _ = has_begun.await;
            caller.abort();
        }
        let mut further = pin!(resolve(Requester::Script, name("slow"), |_| Vec::new()));
        assert!(timeout(Duration::ZERO, &mut further).await.is_err());
        assert_eq!(
            resolve(Requester::Script, name("other"), move |_| vec![address]).await,
            [address]
        );
        drop(holds);
        assert_eq!(further.await, [address]);
        assert!(shared(&name("slow")).is_none());
    }
}
