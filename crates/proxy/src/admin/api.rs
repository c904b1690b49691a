//! The runtime API (`stats socket`): what HAProxy's users and their scripts say to a running proxy.
//!
//! | file | what it holds |
//! |---|---|
//! | `talk` | lines, `;`, `prompt`, payloads: how a client and we talk |
//! | `command` | the list of commands, and help |
//! | `server`, `dynamic`, `cookie` | what they do to servers |
//! | `limit`, `table`, `pattern`, `variable`, `sessions` | what they do to other things |
//! | `wait` | a pause between commands |
//! | `acme` | certificates that authorities make |
//! | `show`, `process`, `sni` | what they only look at |
//! | `order` | what operators may do to a server, here and on the statistics page |
//! | `handover` | listening sockets for the process that comes after us (`haproxy -x`) |

mod acme;
mod backend;
mod command;
mod cookie;
mod crt_list;
mod dynamic;
mod handover;
mod limit;
pub(crate) mod ocsp;
mod pattern;
mod peers;
pub(crate) mod pem_files;
mod pem_texts;
mod process;
mod server;
mod sessions;
mod show;
mod sni;
mod table;
mod talk;
mod ticket_keys;
mod variable;
mod wait;

use std::io;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::Arc;

use haproxy_cfg::model::bind::{Bind, Endpoint};
use proxy_core::state::Awaited;
use proxy_transport::listen::{Listener, persist};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinSet;

pub use crate::running::Running;

pub use self::pattern::Drafts;
pub use self::process::usage;
pub(crate) use self::show::states;
pub use self::talk::{follows, is_http, last_border, split, with_payload};
pub use crate::certificates::revocation_lists;

/// Says a command with all rights, for a script of the files with this `World::loaded`; returns the answer.
pub fn say(words: &[String], payload: Option<&str>, loaded: u64, proxy: &dyn Running) -> String {
    let mut session =
        talk::Session::new(haproxy_cfg::model::bind::Level::Admin, std::time::Duration::ZERO);
    session.script = Some(loaded);
    command::run(words, payload, &mut session, proxy)
}

/// Who is being answered: so many at a time, more wait.
#[derive(Clone, Debug)]
pub struct Clients(Arc<Semaphore>, u32);

impl Clients {
    /// `stats maxconn`
    pub fn new(most: Option<u32>) -> Self {
        let most = most.unwrap_or(CLIENTS).min(1 << 20);
        Self(Arc::new(Semaphore::new(most as usize)), most)
    }

    /// Waits until nobody is answered any more.
    pub async fn gone(&self) {
        let _ = self.0.acquire_many(self.1).await;
    }
}

/// Serves these sockets until the sender of `stopped` is dropped, and then their clients until they have gone.
pub(crate) async fn serve_all(
    sockets: Vec<(Listener, Bind)>,
    proxy: Arc<dyn Running>,
    clients: Clients,
    mut stopped: watch::Receiver<()>,
) {
    let mut listening = JoinSet::new();
    for (listener, bind) in sockets {
        let (proxy, clients) = (Arc::clone(&proxy), clients.clone());
        listening.spawn_local(async move {
            if let Err(error) = serve(&listener, &bind, proxy, clients).await {
                log::error!("stats socket {listener}: {error}");
            }
        });
    }
    let _ = stopped.changed().await;
    listening.shutdown().await;
    clients.gone().await;
}

/// Accepts clients of one `stats socket` until the task is ended. Runs on a runtime of one thread.
///
/// # Errors
/// The socket cannot be used at all.
pub async fn serve(
    listener: &Listener,
    bind: &Bind,
    proxy: Arc<dyn Running>,
    clients: Clients,
) -> io::Result<()> {
    let process = Arc::clone(&proxy.world().process);
    let _awaited = Awaited::begin(&process);
    let socket = &listener.socket;
    socket2::SockRef::from(socket).set_nonblocking(true)?;
    let bind = Arc::new(bind.clone());
    let is_unix = match &listener.endpoint {
        Endpoint::Unix(_) | Endpoint::Abstract(_) => true,
        Endpoint::Ip(_) | Endpoint::Datagram(_) => false,
        Endpoint::Descriptor(_) => socket2::SockRef::from(socket)
            .domain()
            .is_ok_and(|domain| domain == socket2::Domain::UNIX),
    };
    let begin = || {
        let own = socket.try_clone()?;
        io::Result::Ok(match is_unix {
            true => (Some(UnixListener::from_std(own.into())?), None),
            false => (None, Some(TcpListener::from_std(own.into())?)),
        })
    };
    let (unix, tcp) = persist(&listener.endpoint, begin).await;
    loop {
        let (bind, proxy) = (Arc::clone(&bind), Arc::clone(&proxy));
        let accepted = match (&unix, &tcp) {
            (Some(unix), _) => unix.accept().await.map(|(stream, _)| talk::Client::Unix(stream)),
            (None, Some(tcp)) => tcp.accept().await.map(|(stream, _)| talk::Client::Tcp(stream)),
            (None, None) => return Ok(()),
        };
        match accepted {
            Ok(client) => {
                let (places, process) = (Arc::clone(&clients.0), Arc::clone(&process));
                let (admit, admitted) = oneshot::channel();
                // It waits in a task of its own, which a reload does not end.
                tokio::spawn(async move {
                    // Not before: a socket that nobody calls would keep a place from the others.
                    let Ok(permit) = places.acquire_owned().await else { return };
                    let awaited = Awaited::begin(&process);
                    let _ = admit.send(());
                    // A client that has gone needs no answer.
                    let _ = talk::talk(client, awaited, &bind, &*proxy).await;
                    drop(permit);
                });
                let _ = admitted.await;
            }
            // Out of descriptors, mostly: the next client may come when one has gone.
            Err(error) => {
                log::warn!("runtime API: cannot accept a client: {error}");
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
        }
    }
}

/// Answers one client who came another way and may do everything: the master's.
///
/// # Errors
/// The client has gone.
pub async fn answer(client: StdUnixStream, proxy: &dyn Running) -> io::Result<()> {
    client.set_nonblocking(true)?;
    let client = talk::Client::Unix(UnixStream::from_std(client)?);
    let awaited = Awaited::begin(&proxy.world().process);
    talk::talk(client, awaited, &Bind::api(Vec::new(), (None, None, None)), proxy).await
}

#[cfg(test)]
mod states_tests;
#[cfg(test)]
mod tests;

const CLIENTS: u32 = 64;
