//! The role: handles supervisor commands, and runs the task that talks to the master agent.

use std::fs::File;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use control::link::{Events, Link};
use control::supervisor::FromRole;
use keepalived_conf::model::Model;
use keepalived_conf::passing::decode;
use role::{Frame, Inherited, RoleCommand};
use sys::memfd::Mapped;
use sys::readiness::Readiness;
use tokio::runtime::LocalOptions;
use tokio::sync::mpsc::{Sender, channel};
use tokio::time::{Instant, sleep_until};

use crate::agent::{self, AgentInput};

/// The role of the virtual routers.
pub(crate) const FAILOVER: &str = "failover";
/// The role of the virtual servers.
pub(crate) const BALANCER: &str = "balancer";

/// Capacity of the agent's input queue.
const QUEUE: usize = 256;
/// At the first start, events up to this age are reported, because the other roles start earlier.
const BACKLOG_AT_START: Duration = Duration::from_secs(10);
/// The same limit after a crash or an upgrade: the previous process has reported older events.
const BACKLOG_AFTER_RESTART: Duration = Duration::from_secs(1);
/// Time for the agent to send the shutdown traps.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the role until it receives a stop.
///
/// # Errors
/// The event loop failed, or the configuration is invalid.
pub fn run(inherited: Inherited) -> io::Result<()> {
    let Inherited { launch, configuration, channel, .. } = inherited;
    if launch.release {
        // This role has nothing to clean up.
        return Ok(());
    }
    let link = Rc::new(Link::new(channel.try_clone()?));
    let frame = Frame::new(launch, channel, Arc::new(|| {}))?;
    role::become_nobody("SNMP");
    let model = read(&configuration)?;
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build_local(LocalOptions::default())?;
    runtime.block_on(serve(frame, link, model))
}

fn read(configuration: &File) -> io::Result<Rc<Model>> {
    let model = decode(&Mapped::of(configuration)?).map_err(io::Error::other)?;
    Ok(Rc::new(model))
}

async fn serve(mut frame: Frame, link: Rc<Link>, model: Rc<Model>) -> io::Result<()> {
    let commands = Readiness::new(frame.channel())?;
    let (sender, receiver) = channel(QUEUE);
    let mut agent = tokio::task::spawn_local(agent::run(Rc::clone(&link), model, receiver));
    let is_first = frame.launch.restarts == 0 && !frame.launch.continues;
    let age = if is_first { BACKLOG_AT_START } else { BACKLOG_AFTER_RESTART };
    for role in [FAILOVER, BALANCER] {
        tokio::task::spawn_local(forward_events(Rc::clone(&link), role, age, sender.clone()));
    }
    frame.send(&FromRole::Ready);
    let mut ends_at = None;
    loop {
        tokio::select! {
            ready = commands.readable() => ready?,
            _ = &mut agent => return Ok(()),
            () = wait_until(ends_at) => return Ok(()),
        }
        // `killall keepalived` reaches all processes. This one has to stay until the others have ended.
        while let Some(command) = frame.next_supervisor_command() {
            match command {
                RoleCommand::Stop => {
                    // The loop keeps running, because the agent's last queries go through it.
                    tokio::task::spawn_local(send_input(sender.clone(), AgentInput::Stop));
                    ends_at.get_or_insert(Instant::now() + SHUTDOWN_TIMEOUT);
                }
                RoleCommand::Orphaned => return Ok(()),
                RoleCommand::Reload { generation, configuration } => {
                    let outcome = read(&configuration).map(|model| {
                        tokio::task::spawn_local(send_input(
                            sender.clone(),
                            AgentInput::Reload(model),
                        ));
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
        for (id, response) in frame.responses.drain(..) {
            link.handle_response(id, response);
        }
    }
}

async fn wait_until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// Sends an input to the agent, which may be busy.
async fn send_input(sender: Sender<AgentInput>, input: AgentInput) {
    // Fails only if the agent has already ended.
    let _ = sender.send(input).await;
}

/// Forwards a role's events, starting with past ones that are at most `age` old.
async fn forward_events(
    link: Rc<Link>,
    role: &'static str,
    age: Duration,
    sender: Sender<AgentInput>,
) {
    let started = control::Timestamp::now();
    let (mut records, mut events) = Events::subscribe(&link, role, 0).await;
    if records.is_empty() {
        // A role that is not running yet, as in an upgrade, sends its history when it starts.
        records = events.next(&link).await;
    }
    records.retain(|record| record.time.micros + age.as_micros() as u64 >= started.micros);
    loop {
        if !records.is_empty() && sender.send(AgentInput::Events(role, records)).await.is_err() {
            return;
        }
        records = events.next(&link).await;
    }
}
