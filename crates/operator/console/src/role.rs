//! The role's main loop, listening sockets and shutdown.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use control::supervisor::{Address, FromRole};
use keepalived_conf::api_settings::ApiSettings;
use role::{Frame, Inherited, RoleCommand};
use sys::memfd::Mapped;
use sys::readiness::Readiness;
use tokio::runtime::LocalOptions;
use tokio::sync::{Mutex, Notify};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::api::server;
use crate::daemon::Link;
use crate::group::{peers, replica};
use crate::history::JournalCache;
use crate::settings;
use crate::state::{Connections, Console, Overview, Peers, Replica};

/// The process exits after this time without a connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(180);

/// Runs the role until it is idle or receives a stop command.
pub fn run(inherited: Inherited) -> io::Result<()> {
    let Inherited { launch, configuration, channel, .. } = inherited;
    if launch.release {
        // The console has no resources to release.
        return Ok(());
    }
    let link = Link::new(control::link::Link::new(channel.try_clone()?));
    let frame = Frame::new(launch, channel, Arc::new(|| {}))?;
    let (owner, _) = sys::users::own_ids();
    role::become_nobody("the API");
    let settings = read_settings(&configuration)?;
    let is_in_group = settings::is_in_group(&settings);
    let console = Rc::new(Console {
        link,
        node_client: RefCell::new(settings::for_queries(&settings)),
        tls: RefCell::new(settings::client_tls(&settings)),
        tokens: RefCell::new(settings.tokens),
        new_tokens: Notify::new(),
        overview: Overview::default(),
        replica: Replica::default(),
        peers: Peers::default(),
        commands: Mutex::default(),
        journal: JournalCache::default(),
        owner,
        connections: Connections::default(),
        followers: Default::default(),
    });
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build_local(LocalOptions::default())?;
    runtime.block_on(serve(frame, &console, is_in_group))
}

fn read_settings(configuration: &File) -> io::Result<ApiSettings> {
    ApiSettings::read(&Mapped::of(configuration)?)
}

async fn serve(mut frame: Frame, console: &Rc<Console>, is_in_group: bool) -> io::Result<()> {
    let commands_ready = Readiness::new(frame.channel())?;
    let signals = Readiness::new(frame.signals())?;
    let mut listeners = listen(&frame, console);
    tokio::task::spawn_local(replica::maintain(Rc::clone(console)));
    peers::start(console, is_in_group);
    // The start is not logged, because the process starts and exits with its clients.
    frame.send(&FromRole::Ready);
    let mut idle_at = Instant::now() + IDLE_TIMEOUT;
    loop {
        tokio::select! {
            ready = commands_ready.readable() => ready?,
            ready = signals.readable() => ready?,
            () = sleep_until(idle_at) => {
                // Clients that connect from now on wait for the next process.
                if console.connections.is_idle_for(IDLE_TIMEOUT) && !console.peers.is_group() && !console.replica.has_pending_work() {
                    return Ok(());
                }
                idle_at = Instant::now() + IDLE_TIMEOUT;
            }
        }
        while let Some(command) = frame.next_command() {
            match command {
                RoleCommand::Stop | RoleCommand::Orphaned => return Ok(()),
                RoleCommand::Reload { generation, configuration } => {
                    let outcome = read_settings(&configuration).map(|settings| {
                        *console.node_client.borrow_mut() = settings::for_queries(&settings);
                        peers::start(console, settings::is_in_group(&settings));
                        *console.tls.borrow_mut() = settings::client_tls(&settings);
                        *console.tokens.borrow_mut() = settings.tokens;
                        console.new_tokens.notify_waiters();
                        listeners.drain(..).for_each(|listener| listener.abort());
                        listeners = listen(&frame, console);
                    });
                    frame.reloaded(generation, outcome.map_err(|error| error.to_string()));
                }
                RoleCommand::ReloadRefused
                | RoleCommand::EndChecks
                | RoleCommand::Replaced
                | RoleCommand::Dump(_)
                | RoleCommand::Session { .. } => {}
            }
        }
        for (id, with) in frame.responses.drain(..) {
            console.link.roles.handle_response(id, with);
        }
    }
}

/// Accepts clients on all sockets.
fn listen(frame: &Frame, console: &Rc<Console>) -> Vec<JoinHandle<()>> {
    let accept = |(address, socket): &(Address, OwnedFd)| -> io::Result<_> {
        let (socket, console) = (socket.try_clone()?, Rc::clone(console));
        Ok(match address {
            Address::Tcp(_) => {
                let listener = tokio::net::TcpListener::from_std(TcpListener::from(socket))?;
                tokio::task::spawn_local(server::accept_remote(listener, console))
            }
            Address::Unix(_) => {
                let listener = tokio::net::UnixListener::from_std(UnixListener::from(socket))?;
                tokio::task::spawn_local(server::accept_local(listener, console))
            }
            Address::Interface(_) => {
                return Err(io::Error::other("the API cannot listen on an interface"));
            }
        })
    };
    let accepting = frame
        .sockets
        .iter()
        .map(|socket| accept(socket).inspect_err(|error| log::error!("{}: {error}", socket.0)));
    accepting.filter_map(Result::ok).collect()
}
