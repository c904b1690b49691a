//! Startup, main loop and shutdown of the role.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use control::link::Link;
use control::supervisor::FromRole;
use keepalived_conf::model::global::Dbus;
use role::{Frame, Inherited, RoleCommand};
use sys::memfd::Mapped;
use sys::readiness::Readiness;
use tokio::runtime::LocalOptions;
use tokio::sync::watch;
use tokio::time::timeout;
use zbus::Connection;

use crate::objects::Objects;
use crate::{bus, follow};

/// The user that our packages create for this role. Root on the bus may command the service manager, so a connection as
/// root would amount to full privileges.
const USER: &str = "standfast";
/// Time for the last signals.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// What the tasks of the role share.
pub(crate) struct Service {
    pub(crate) link: Link,
    pub(crate) objects: RefCell<Objects>,
    /// The failover role hangs, so the objects' states are outdated.
    pub(crate) is_stale: Cell<bool>,
    /// The connection to the bus, while there is one.
    pub(crate) bus: RefCell<Option<Connection>>,
    /// Our name on the bus.
    pub(crate) name: watch::Sender<String>,
}

/// Runs the role until it receives a stop.
///
/// # Errors
/// The event loop failed.
pub fn run(inherited: Inherited) -> io::Result<()> {
    let Inherited { launch, configuration, channel, .. } = inherited;
    if launch.release {
        // This role has nothing to clean up.
        return Ok(());
    }
    let service = Rc::new(Service {
        link: Link::new(channel.try_clone()?),
        objects: RefCell::default(),
        is_stale: Cell::new(false),
        bus: RefCell::default(),
        name: watch::Sender::default(),
    });
    let frame = Frame::new(launch, channel, Arc::new(|| {}))?;
    configure(&service, &frame, &configuration)?;
    drop_privileges();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build_local(LocalOptions::default())?;
    runtime.block_on(serve(frame, &service))
}

/// If our user does not exist, the role stays root without capabilities. Every bus policy for Keepalived lets root own
/// the name.
fn drop_privileges() {
    let ids = sys::users::local_ids(USER);
    if let Some((uid, gid)) = ids
        && let Err(error) = sys::users::become_ids(Some(uid), Some(gid))
    {
        log::warn!("D-Bus: cannot switch to user {USER}: {error}");
    }
    if let Err(error) = sys::caps::keep_only(&[]) {
        log::warn!("the dbus role cannot drop its capabilities: {error}");
    }
}

fn configure(service: &Service, frame: &Frame, configuration: &File) -> io::Result<()> {
    let settings: Dbus = serde_json::from_slice(&Mapped::of(configuration)?)?;
    service.objects.borrow_mut().configure(&settings, &frame.launch.options);
    let name = settings.service_name.unwrap_or_else(|| "org.keepalived.Vrrp1".to_owned());
    service.name.send_if_modified(|before| std::mem::replace(before, name.clone()) != name);
    Ok(())
}

async fn serve(mut frame: Frame, service: &Rc<Service>) -> io::Result<()> {
    let commands = Readiness::new(frame.channel())?;
    let signals = Readiness::new(frame.signals())?;
    // Report readiness without waiting for the bus.
    frame.send(&FromRole::Ready);
    tokio::task::spawn_local(begin(Rc::clone(service), frame.launch.generation));
    loop {
        tokio::select! {
            ready = commands.readable() => ready?,
            ready = signals.readable() => ready?,
        }
        while let Some(command) = frame.next_command() {
            match command {
                RoleCommand::Stop | RoleCommand::Orphaned => {
                    let _ = timeout(SHUTDOWN_TIMEOUT, bus::end(service)).await;
                    return Ok(());
                }
                RoleCommand::Reload { generation, configuration } => {
                    let outcome = configure(service, &frame, &configuration);
                    // The same generation is sent again when more is known about the machine.
                    if generation != frame.launch.generation {
                        let service = Rc::clone(service);
                        tokio::task::spawn_local(follow::reloaded(service, generation));
                    }
                    frame.set_generation(generation);
                    frame.reloaded(generation, outcome.map_err(|error| error.to_string()));
                }
                RoleCommand::ReloadRefused
                | RoleCommand::EndChecks
                | RoleCommand::Replaced
                | RoleCommand::Dump(_)
                | RoleCommand::Session { .. } => {}
            }
        }
        for (id, response) in frame.responses.drain(..) {
            service.link.handle_response(id, response);
        }
    }
}

/// Loads the objects before connecting, so that a client that sees our name on the bus finds them.
async fn begin(service: Rc<Service>, generation: u64) {
    let events = follow::begin(&service, generation).await;
    tokio::task::spawn_local(bus::serve(Rc::clone(&service)));
    tokio::join!(follow::follow(&service, events), follow::watch(&service));
}
