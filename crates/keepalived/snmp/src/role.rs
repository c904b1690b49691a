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

/// News that wait for the agent.
const QUEUE: usize = 256;
/// What happened so long before this role started is news: others started earlier.
const NEWS: Duration = Duration::from_secs(10);
/// The same after a crash or an upgrade: what is older, the process before this one has told.
const MISSED: Duration = Duration::from_secs(1);
/// The agent has so long to tell managers that the daemon stops.
const FAREWELL: Duration = Duration::from_secs(2);

/// Runs the role until it is told to stop.
///
/// # Errors
/// The event loop failed, or the configuration is none.
pub fn run(inherited: Inherited) -> io::Result<()> {
    let Inherited { launch, configuration, channel, .. } = inherited;
    if launch.release {
        // It leaves nothing behind.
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
    let orders = Readiness::new(frame.channel())?;
    let (tell, told) = channel(QUEUE);
    let mut agent = tokio::task::spawn_local(agent::run(Rc::clone(&link), model, told));
    let is_first = frame.launch.restarts == 0 && !frame.launch.continues;
    let age = if is_first { NEWS } else { MISSED };
    for role in [FAILOVER, BALANCER] {
        tokio::task::spawn_local(follow(Rc::clone(&link), role, age, tell.clone()));
    }
    frame.send(&FromRole::Ready);
    let mut ends_at = None;
    loop {
        tokio::select! {
            ready = orders.readable() => ready?,
            _ = &mut agent => return Ok(()),
            () = wait_until(ends_at) => return Ok(()),
        }
        // `killall keepalived` reaches all processes. This one has to stay until the others have ended.
        while let Some(order) = frame.next_supervisor_command() {
            match order {
                RoleCommand::Stop => {
                    // What it still has to say, it looks up through this loop.
                    tokio::task::spawn_local(inform(tell.clone(), AgentInput::Stop));
                    ends_at.get_or_insert(Instant::now() + FAREWELL);
                }
                RoleCommand::Orphaned => return Ok(()),
                RoleCommand::Reload { generation, configuration } => {
                    let outcome = read(&configuration).map(|model| {
                        tokio::task::spawn_local(inform(tell.clone(), AgentInput::Reload(model)));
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
        for (id, with) in frame.answers.drain(..) {
            link.answered(id, with);
        }
    }
}

async fn wait_until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// Tells the agent, which may be busy.
async fn inform(tell: Sender<AgentInput>, what: AgentInput) {
    // It has ended otherwise.
    let _ = tell.send(what).await;
}

/// Passes on what happens in a role, and what had happened there no longer than `age` ago.
async fn follow(link: Rc<Link>, role: &'static str, age: Duration, tell: Sender<AgentInput>) {
    let started = control::Timestamp::now();
    let (mut news, mut events) = Events::of(&link, role, 0).await;
    if news.is_empty() {
        // A role that is not there yet, as in an upgrade, brings its history with it.
        news = events.next(&link).await;
    }
    news.retain(|record| record.time.micros + age.as_micros() as u64 >= started.micros);
    loop {
        if !news.is_empty() && tell.send(AgentInput::Events(role, news)).await.is_err() {
            return;
        }
        news = events.next(&link).await;
    }
}
