//! The runtime API (`stats socket`), compatible with HAProxy's.
//!
//! | file | what it holds |
//! |---|---|
//! | `connection`, `prompt` | the line protocol: `;`, `prompt`, payloads |
//! | `command` | the command table, and help |
//! | `server`, `dynamic`, `backend`, `cookie` | commands on servers and backends |
//! | `limit`, `table`, `pattern`, `variable`, `sessions` | commands on limits, stick tables, ACLs and maps, variables, sessions |
//! | `pem_files`, `crt_list`, `ocsp`, `ticket_keys` | commands on TLS files |
//! | `wait` | a pause between commands |
//! | `acme` | commands on ACME certificates |
//! | `show`, `process`, `quic`, `peers`, `pem_show`, `sni` | commands that display state |
//! | `handover` | passes listening sockets to the next process (`haproxy -x`) |

mod acme;
mod backend;
mod command;
mod connection;
mod cookie;
mod crt_list;
mod dynamic;
mod handover;
mod jwt;
mod limit;
pub(crate) mod ocsp;
mod pattern;
mod peers;
pub(crate) mod pem_files;
mod pem_show;
mod process;
mod prompt;
#[cfg(feature = "http3")]
mod quic;
mod server;
mod sessions;
mod show;
mod sni;
mod table;
mod ticket_keys;
mod variable;
mod wait;

use std::io;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::Arc;

use haproxy_cfg::model::bind::{Bind, Endpoint};
use proxy_core::state::StopBlocker;
use proxy_transport::listen::{Listener, retry_until_listening};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinSet;

pub use crate::running::Running;

pub use self::connection::{is_follow_command, is_http, last_separator, split, with_payload};
pub use self::pattern::Drafts;
pub use self::process::{loaded_objects, usage};
pub use self::prompt::Prompt;
pub(crate) use self::show::states;
pub use self::show::{list_environment, list_sockets};
pub use crate::certificates::revocation_lists;

/// Runs a command at admin level for a Lua script, and returns the response. `loaded` is the `Generation::loaded` of
/// the script's configuration.
pub fn run_for_script(
    words: &[String],
    payload: Option<&str>,
    loaded: u64,
    proxy: &dyn Running,
) -> String {
    let mut session =
        connection::Session::new(haproxy_cfg::model::bind::Level::Admin, std::time::Duration::ZERO);
    session.script = Some(loaded);
    command::run(words, payload, &mut session, proxy)
}

/// Limits the number of clients served at once. Further clients wait.
#[derive(Clone, Debug)]
pub struct Clients(Arc<Semaphore>, u32);

impl Clients {
    /// `stats maxconn`
    pub fn new(limit: Option<u32>) -> Self {
        let limit = limit.unwrap_or(DEFAULT_MAX_CLIENTS).min(1 << 20);
        Self(Arc::new(Semaphore::new(limit as usize)), limit)
    }

    /// Waits until no client is being served.
    pub async fn wait_until_idle(&self) {
        let _ = self.0.acquire_many(self.1).await;
    }
}

/// Serves these sockets until the sender of `stopped` is dropped, then waits for their clients to disconnect.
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
    clients.wait_until_idle().await;
}

/// Accepts clients on one `stats socket` until the task is cancelled. Runs on a single-threaded runtime.
///
/// # Errors
/// The socket cannot be used at all.
pub async fn serve(
    listener: &Listener,
    bind: &Bind,
    proxy: Arc<dyn Running>,
    clients: Clients,
) -> io::Result<()> {
    let process = Arc::clone(&proxy.generation().process);
    let _awaited = StopBlocker::new(&process);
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
    let register = || {
        let own = socket.try_clone()?;
        io::Result::Ok(match is_unix {
            true => (Some(UnixListener::from_std(own.into())?), None),
            false => (None, Some(TcpListener::from_std(own.into())?)),
        })
    };
    let (unix, tcp) = retry_until_listening(&listener.endpoint, register).await;
    loop {
        let (bind, proxy) = (Arc::clone(&bind), Arc::clone(&proxy));
        let accepted = match (&unix, &tcp) {
            (Some(unix), _) => {
                unix.accept().await.map(|(stream, _)| connection::Client::Unix(stream))
            }
            (None, Some(tcp)) => {
                tcp.accept().await.map(|(stream, _)| connection::Client::Tcp(stream))
            }
            (None, None) => return Ok(()),
        };
        match accepted {
            Ok(client) => {
                let (slots, process) = (Arc::clone(&clients.0), Arc::clone(&process));
                let (admit, admitted) = oneshot::channel();
                // The client waits in its own task, which survives a reload.
                tokio::spawn(async move {
                    // Take the slot only after accepting: otherwise an idle socket would withhold one from the others.
                    let Ok(permit) = slots.acquire_owned().await else { return };
                    let awaited = StopBlocker::new(&process);
                    let _ = admit.send(());
                    // An error means that the client has disconnected.
                    let _ = connection::serve_client(client, awaited, &bind, &*proxy).await;
                    drop(permit);
                });
                let _ = admitted.await;
            }
            // Usually out of descriptors. One is freed when a client disconnects.
            Err(error) => {
                log::warn!("runtime API: cannot accept a client: {error}");
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
        }
    }
}

/// Serves one client passed on by the master, at admin level.
///
/// # Errors
/// The client has disconnected.
pub async fn serve_master_client(client: StdUnixStream, proxy: &dyn Running) -> io::Result<()> {
    client.set_nonblocking(true)?;
    let client = connection::Client::Unix(UnixStream::from_std(client)?);
    let awaited = StopBlocker::new(&proxy.generation().process);
    connection::serve_client(client, awaited, &Bind::api(Vec::new(), (None, None, None)), proxy)
        .await
}

#[cfg(test)]
mod states_tests;
#[cfg(test)]
mod tests;

const DEFAULT_MAX_CLIENTS: u32 = 64;
