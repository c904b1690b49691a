//! Name lookups through the C library. Each occupies a thread, even after its caller has stopped waiting. Lookups of a
//! name whose name server does not respond must leave threads for other names, or even those in `/etc/hosts` would be
//! late.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::sync::Mutex;

use tokio::sync::{Semaphore, watch};

use crate::lock::lock;

/// About this many lookups of one name run at a time. With only one, a lost datagram would delay all callers.
const AT_ONCE: usize = 16;

/// How many of the 512 threads of [`sys::blocking`] scripts may use. Clients may choose the names and abort at once.
/// The other threads are for OCSP and for the handover of sockets.
static OF_SCRIPTS: Semaphore = Semaphore::const_new(384);

/// The origin of a lookup.
#[derive(Clone, Copy, Debug)]
pub enum Asker {
    /// A Lua script. Scripts may use only a share of the threads.
    Script,
    /// The proxy itself.
    Service,
}

/// A host and a port.
type Name = (String, u16);
/// Changes once, to the result of a lookup.
type Told = watch::Receiver<Vec<SocketAddr>>;

static RUNNING: Mutex<Vec<(Name, Told)>> = Mutex::new(Vec::new());

/// Resolves a host. The result is empty if the lookup fails.
pub async fn look_up(asker: Asker, host: &str, port: u16) -> Vec<SocketAddr> {
    if let Ok(ip) = host.parse() {
        return vec![SocketAddr::new(ip, port)];
    }
    ask(asker, (host.to_owned(), port), |name| {
        name.to_socket_addrs().into_iter().flatten().collect()
    })
    .await
}

/// Whether both `/etc/resolv.conf` and `/etc/hosts` are missing. The C library would then query 127.0.0.1, which may
/// resolve names differently.
pub async fn lacks_files() -> bool {
    let look = || Ok(!["/etc/resolv.conf", "/etc/hosts"].iter().any(|it| Path::new(it).exists()));
    sys::blocking::call(look).await.unwrap_or(false)
}

/// The running lookup to join, if this name has reached its limit.
fn shared(name: &Name) -> Option<Told> {
    lock(&RUNNING).iter().filter(|it| it.0 == *name).nth(AT_ONCE - 1).map(|it| it.1.clone())
}

async fn ask(
    asker: Asker,
    name: Name,
    find: impl FnOnce(&Name) -> Vec<SocketAddr> + Send + 'static,
) -> Vec<SocketAddr> {
    if let Some(mut told) = shared(&name) {
        let _ = told.changed().await;
        return told.borrow().clone();
    }
    let turn = match asker {
        Asker::Script => OF_SCRIPTS.acquire().await.ok(),
        Asker::Service => None,
    };
    let asking = sys::blocking::call(move || {
        let (tell, told) = watch::channel(Vec::new());
        lock(&RUNNING).push((name.clone(), told.clone()));
        let found = find(&name);
        drop(turn);
        lock(&RUNNING).retain(|it| !it.1.same_channel(&told));
        let _ = tell.send(found.clone());
        Ok(found)
    });
    asking.await.unwrap_or_default()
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
        for _ in 0..AT_ONCE {
            let (begin, has_begun) = oneshot::channel::<()>();
            let (hold, end) = std::sync::mpsc::channel::<()>();
            holds.push(hold);
            let caller = tokio::spawn(ask(Asker::Script, name("slow"), move |_| {
                drop(begin);
                let _ = end.recv();
                vec![address]
            }));
            let _ = has_begun.await;
            caller.abort();
        }
        let mut further = pin!(ask(Asker::Script, name("slow"), |_| Vec::new()));
        assert!(timeout(Duration::ZERO, &mut further).await.is_err());
        assert_eq!(ask(Asker::Script, name("other"), move |_| vec![address]).await, [address]);
        drop(holds);
        assert_eq!(further.await, [address]);
        assert!(shared(&name("slow")).is_none());
    }
}
