//! The worker: the master starts it as the same program and sends it a configuration and its
//! sockets; it drops privileges and serves.

use process::child::{inherit_channel, parent_channel};
use proxy_admin::listen::Listeners;
use sys::clock::Clock;
use sys::daemon::DevNull;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::signals::{Signal, Signals};

use super::certificate_writer::{self, WriterClient};
use super::messages::{Inbox, MasterMessage};
use super::serve::{PreviousState, ServingProcess};
use super::{confinement, loading, overrides, stderr};

/// The hidden argument after `role` that starts a worker. Both follow the master's arguments.
pub const WORKER_WORD: &str = "haproxy";
/// The descriptor of the worker's request channel.
pub(super) const REQUESTS_FD: i32 = 4;

/// The descriptor of the tracking socket; it may be missing.
pub(super) const TRACKING_FD: i32 = 5;

/// The descriptor of a file with the previous worker's server states; it may be missing.
pub(super) const STATES_FD: i32 = 6;
/// The maximum size of that file.
const MAX_STATES_BYTES: u64 = 1 << 28;

/// Runs the worker; returns the exit status.
pub fn run() -> u8 {
    process::name::hide();
    confinement::raise_descriptor_limit();
    stderr::init(false, false);
    proxy_admin::run::install_panic_hook();
    match start_serving() {
        Ok(serving) => serving.run(None),
        Err(error) => {
            log::error!("{error}");
            1
        }
    }
}

fn start_serving() -> Result<ServingProcess, String> {
    let failed = |error: std::io::Error| error.to_string();
    let signals = Signals::block(&Signal::HAPROXY).map_err(failed)?;
    let channel = parent_channel().map_err(failed)?;
    let requests = inherit_channel(REQUESTS_FD).map_err(failed)?;
    let event_channel = requests.try_clone().map_err(failed)?;
    let state_channel = requests.try_clone().map_err(failed)?;
    certificate_writer::delegate_sockets(requests.try_clone().map_err(failed)?);
    let tracking_socket = sys::inherited::take(TRACKING_FD).ok();
    let states = sys::inherited::take(STATES_FD).ok().and_then(|file| {
        let bytes = sys::memfd::read_all(&file.into(), MAX_STATES_BYTES).ok()?;
        String::from_utf8(bytes).ok()
    });
    let mut events = EventLoop::new(Clock::Monotonic).map_err(failed)?;
    events.register(&channel, Token(0), Interest::Readable).map_err(failed)?;
    let mut inbox = Inbox::default();
    let (generation, listeners) = loop {
        match inbox.read(&channel).map_err(failed)? {
            MasterMessage::Generation(generation, listeners) => break (generation, listeners),
            // These messages only apply to a worker that is serving.
            MasterMessage::Client(_)
            | MasterMessage::TrackingSocket(_)
            | MasterMessage::Overrides(_)
            | MasterMessage::FormerWorker(_)
            | MasterMessage::Successor(_)
            | MasterMessage::Refusal(_) => continue,
            MasterMessage::OutOfDescriptors => {
                return Err(super::messages::OUT_OF_DESCRIPTORS.to_owned());
            }
            MasterMessage::OutOfMemory(reason) => return Err(reason),
            MasterMessage::Closed => return Err("the master has exited".to_owned()),
            MasterMessage::Nothing => events.wait(None, &mut Vec::new()).map_err(failed)?,
        };
    };
    drop(events);
    let listeners = generation.listeners(Listeners::default(), listeners).map_err(failed)?;
    let options = generation.options;
    stderr::init(options.quiet && !options.verbose, options.debug);
    let config = loading::load_from_record(&options, &generation.record)?;
    let dev_null = DevNull::prepare().map_err(failed)?;
    let writer_client = Some(WriterClient::new(requests));
    let previous =
        PreviousState { states, overrides: overrides::at_start(tracking_socket.is_some()) };
    let mut serving = ServingProcess::start(
        &options,
        config,
        listeners.clone(),
        signals,
        writer_client,
        previous,
    )?;
    if let Some(tracking_socket) = tracking_socket {
        serving.accept_trackers(tracking_socket.into());
    }
    serving.forward_events(event_channel);
    // This starts the last thread. A worker that cannot start it may lack the check threads too, and must not replace
    // another worker.
    serving
        .forward_states(state_channel)
        .map_err(|error| format!("cannot start a thread: {error}"))?;
    if options.background {
        // A process that reads the proxy's standard error to its end must not wait for the worker.
        dev_null.replace_stdio().map_err(failed)?;
    }
    process::name::show();
    serving.attach_master(channel, inbox, listeners).map_err(failed)?;
    Ok(serving)
}
