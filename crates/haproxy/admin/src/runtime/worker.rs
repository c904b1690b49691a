//! The threads that serve clients, each with an event loop and connections of its own.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::Endpoint;
use proxy_core::filters::{script, spoe};
use proxy_core::pool::idle;
use proxy_core::session::{self, Accepted, ConnectionGuard};
use proxy_core::state::{Generation, ListenerState, ProxyState, slot};
use proxy_core::upstream::private;
use proxy_io::tcp::outbox;
use proxy_io::thread::{self, current_number};
use proxy_io::{background, buffer, clock, memory};
use proxy_transport::accept::{BindState, udp};
use tokio::sync::{Notify, mpsc};
use tokio::task::AbortHandle;

use super::accept::{self, ListenerContext, SharedContext};
use crate::admin::watchers::Watchers;

/// The handle of a worker thread.
#[derive(Debug)]
pub(crate) struct Worker {
    pub(crate) number: u32,
    pub(crate) commands: mpsc::UnboundedSender<Command>,
    pub(crate) connections: Arc<AtomicU32>,
}

/// A command to a worker.
pub(crate) enum Command {
    /// Serve this connection.
    Serve(Box<(Accepted, ConnectionGuard)>),
    /// Listen on exactly these sockets from now on, and dispatch connections to these workers.
    Listen(Arc<Generation>, Vec<BoundSocket>, Arc<[Worker]>),
    /// End connections that wait for a request.
    CloseIdle,
    /// Drop this token once all events so far are handled.
    CatchUp(crate::running::Token),
    /// Drop this sender, to show that the thread is responsive.
    Ping(Sender<()>),
}

/// A listening socket and the state of its `bind` line.
#[derive(Clone, Debug)]
pub(crate) struct BoundSocket {
    pub(crate) socket: Arc<OwnedFd>,
    pub(crate) listening: Arc<ListenerState>,
    pub(crate) bind_state: Arc<BindState>,
    /// The current number of connections.
    pub(crate) connections: Arc<AtomicU32>,
    pub(crate) front: Arc<ProxyState>,
}

/// Starts a worker thread.
///
/// # Errors
/// Out of threads or descriptors.
pub(crate) fn start(number: u32, config: &Config) -> io::Result<Worker> {
    let (commands, received) = mpsc::unbounded_channel();
    let connections = Arc::new(AtomicU32::new(0));
    let worker = Worker { number, commands, connections };
    let processors = config.global.cpu_map.of(number + 1);
    background::spawn(format!("proxy {number}"), move || {
        thread::set_number(number);
        sys::heap::count_in_batches();
        let bound = processors.map(|processors| sys::sched::set_affinity(&processors));
        if let Some(Err(error)) = bound {
            log::warn!("cpu-map: thread {}: {error}", number + 1);
        }
        work(received)
    })?;
    Ok(worker)
}

/// Whether any of these workers fails to handle a command within `timeout`.
pub(crate) fn any_hangs(workers: &[Worker], timeout: Duration) -> bool {
    /// The timeout is split into steps, so that a pause of the whole machine uses up only one.
    const STEPS: u32 = 10;
    let (token, dropped) = channel();
    for worker in workers {
        let _ = worker.commands.send(Command::Ping(token.clone()));
    }
    drop(token);
    (0..STEPS).all(|_| dropped.recv_timeout(timeout / STEPS) == Err(RecvTimeoutError::Timeout))
}

/// The task that accepts the clients of a socket.
enum Task {
    Plain(AbortHandle),
    /// It accepts connections.
    Accepting(Rc<Notify>),
    /// It also receives the packets of established connections.
    #[cfg(feature = "http3")]
    Quic(proxy_transport::accept::quic::Closing),
}

impl Task {
    fn start(shared: SharedContext) -> Self {
        let bound = shared.borrow().bound.clone();
        #[cfg(feature = "http3")]
        if bound.bind_state.bind.quic.is_some() {
            let closing = proxy_transport::accept::quic::Closing::default();
            proxy_transport::accept::quic::spawn(accept::frontend_of(shared), Rc::clone(&closing));
            return Self::Quic(closing);
        }
        if let Endpoint::Datagram(_) = bound.listening.endpoint {
            return Self::Plain(udp::spawn(accept::frontend_of(shared)));
        }
        let closing = Rc::new(Notify::new());
        tokio::task::spawn_local(accept::accept(shared, Rc::clone(&closing)));
        Self::Accepting(closing)
    }

    /// Stops accepting new clients.
    fn stop(&self) {
        match self {
            Self::Plain(task) => task.abort(),
            Self::Accepting(closing) => closing.notify_one(),
            #[cfg(feature = "http3")]
            Self::Quic(closing) => closing.notify_one(),
        }
    }
}

/// The state of a worker thread.
#[derive(Default)]
struct WorkerState {
    /// The listeners, by descriptor.
    listening: HashMap<RawFd, (Task, SharedContext)>,
    generation: Option<Arc<Generation>>,
    /// When the present period of failures began.
    period: clock::Millis,
}

/// Accepts connections, and serves those that it is given.
async fn work(mut commands: mpsc::UnboundedReceiver<Command>) {
    outbox::spawn_delivery();
    let mut work = WorkerState::default();
    let mut second = tokio::time::interval(Duration::from_secs(1));
    second.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        tokio::select! {
            command = commands.recv() => match command {
                None => return,
                Some(Command::Serve(arrived)) => session::spawn(arrived),
                Some(Command::Listen(generation, sockets, workers)) => {
                    // Stalls are detected only after a thread's first heartbeat, and its first client may block it.
                    generation.process.extension::<Watchers>().tick();
                    work.listen(&generation, sockets, &workers);
                    spoe::close_old_pipelines(&generation);
                    script::purge_old_expressions(&generation);
                    work.generation = Some(generation);
                }
                Some(Command::CloseIdle) => work.close_idle(),
                Some(Command::Ping(token)) => drop(token),
                Some(Command::CatchUp(token)) => {
                    tokio::task::spawn_local(async move {
                        // Yielding makes the thread poll its sockets first.
                        tokio::task::yield_now().await;
                        drop(token);
                    });
                }
            },
            _ = second.tick() => work.tick(),
        }
    }
}

impl WorkerState {
    /// The housekeeping that runs every second.
    fn tick(&mut self) {
        // A thread that never sleeps does not read the clock otherwise.
        clock::tick();
        let Some(generation) = &mut self.generation else { return };
        if let Some(now) = generation.process.newer(generation) {
            *generation = now;
        }
        generation.process.extension::<Watchers>().tick();
        spoe::close_old_pipelines(generation);
        if current_number() == 0 {
            generation.process.activity.sample(generation);
            sys::heap::refill_reserve();
            generation.tables.values().for_each(|table| table.freeze_size(memory::is_short()));
            if clock::now() >= self.period + proxy_core::state::failures::PERIOD {
                self.period = clock::now();
                proxy_core::state::failures::next_period(generation);
            }
        }
        if memory::free_connections(generation.process.connections.load(Ordering::Relaxed)) == 0
            || memory::is_short()
        {
            buffer::free_spares();
        }
        slot::advance_queued_slow_starts();
        idle::purge();
        private::purge();
    }

    /// Listens on exactly these sockets. Existing accept tasks for them continue.
    fn listen(
        &mut self,
        now: &Arc<Generation>,
        sockets: Vec<BoundSocket>,
        workers: &Arc<[Worker]>,
    ) {
        let mut before = std::mem::take(&mut self.listening);
        for bound in sockets {
            let number = bound.socket.as_raw_fd();
            let (generation, workers) = (Arc::clone(now), Arc::clone(workers));
            let context = Rc::new(ListenerContext::new(bound, generation, workers));
            let before = before.remove(&number).filter(|(task, shared)| {
                let old = shared.borrow();
                let is_quic = |it: &ListenerContext| it.bound.bind_state.bind.quic.is_some();
                // The descriptor may have been reused for another socket. Also, QUIC needs a different task than
                // `mode udp`.
                let same = Arc::ptr_eq(&old.bound.socket, &context.bound.socket)
                    && is_quic(&old) == is_quic(&context);
                if !same {
                    task.stop();
                }
                same
            });
            let entry = match before {
                Some((task, shared)) => {
                    context.prepare(Some(&*shared.borrow()));
                    shared.replace(context);
                    (task, shared)
                }
                None => {
                    context.prepare(None);
                    let shared = Rc::new(RefCell::new(context));
                    (Task::start(Rc::clone(&shared)), shared)
                }
            };
            self.listening.insert(number, entry);
        }
        before.into_values().for_each(|(task, _)| task.stop());
    }

    /// Ends connections that wait for a request: those of this thread, since others may get one at this moment.
    fn close_idle(&self) {
        let Some(generation) = &self.generation else { return };
        let spread = generation.config.global.close_spread;
        let all = generation.process.clients.all().into_iter();
        for handle in all.filter(|handle| u32::from(handle.thread) == current_number()) {
            match spread.map(|spread| spread.as_millis() as u64) {
                None | Some(0) => handle.close_when_idle(),
                Some(_) if spread == Some(Duration::MAX) => {}
                Some(window) => {
                    let delay = Duration::from_millis(fastrand::u64(0..window));
                    tokio::task::spawn_local(async move {
                        tokio::time::sleep(delay).await;
                        handle.close_when_idle();
                    });
                }
            }
        }
    }
}
