//! The worker: the master starts it as the same program and sends it a configuration and its
//! sockets; it drops privileges and serves.

use proxy::listen::Listeners;
use sys::clock::Clock;
use sys::daemon::DevNull;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::signals::{Signal, Signals};

use super::certificate_writer::{self, WriterClient};
use super::passing::{Inbox, MasterMessage};
use super::serve::Server;
use super::{say, start};
use crate::process::child::{inherit_channel, parent_channel};

/// The hidden argument after `role` that starts a worker. Both follow the master's arguments.
pub(crate) const WORKER_WORD: &str = "haproxy";
/// That of its end of the channel by which it has files written.
pub(super) const FILES: i32 = 4;

/// That of the socket on which others watch it; it may be missing.
pub(super) const WATCHED: i32 = 5;

/// That of a file with what the worker before knew of its servers; it may be missing.
pub(super) const STATES: i32 = 6;
/// Maximum size of that.
const MOST_STATES: u64 = 1 << 28;

/// Serves; returns the exit status.
pub(crate) fn run() -> u8 {
    crate::called::hide();
    start::allow_descriptors();
    say::start(false, false);
    proxy::run::heed_panics();
    match begin() {
        Ok(server) => server.run(None),
        Err(error) => {
            log::error!("{error}");
            1
        }
    }
}

fn begin() -> Result<Server, String> {
    let failed = |error: std::io::Error| error.to_string();
    let signals = Signals::block(&Signal::HAPROXY).map_err(failed)?;
    let channel = parent_channel().map_err(failed)?;
    let files = inherit_channel(FILES).map_err(failed)?;
    let events_to = files.try_clone().map_err(failed)?;
    let states_to = files.try_clone().map_err(failed)?;
    certificate_writer::delegate_sockets(files.try_clone().map_err(failed)?);
    let watched = sys::inherited::take(WATCHED).ok();
    let states = sys::inherited::take(STATES).ok().and_then(|file| {
        let bytes = sys::memfd::read_all(&file.into(), MOST_STATES).ok()?;
        String::from_utf8(bytes).ok()
    });
    let mut events = EventLoop::new(Clock::Monotonic).map_err(failed)?;
    events.register(&channel, Token(0), Interest::Readable).map_err(failed)?;
    let mut inbox = Inbox::default();
    let (generation, listeners) = loop {
        match inbox.read(&channel).map_err(failed)? {
            MasterMessage::Generation(generation, listeners) => break (generation, listeners),
            // Clients, and what came of reloads, are for somebody who serves.
            MasterMessage::Client(_)
            | MasterMessage::WatchSocket(_)
            | MasterMessage::Refusal(_) => continue,
            MasterMessage::NoRoom => return Err(super::passing::NO_ROOM.to_owned()),
            MasterMessage::Closed => return Err("the master has exited".to_owned()),
            MasterMessage::Nothing => events.wait(None, &mut Vec::new()).map_err(failed)?,
        };
    };
    drop(events);
    let listeners = generation.listeners(Listeners::default(), listeners).map_err(failed)?;
    let options = generation.options;
    say::start(options.quiet && !options.verbose, options.debug);
    let config = start::load_again(&options, &generation.record)?;
    let silence = DevNull::prepare().map_err(failed)?;
    let writer_client = Some(WriterClient::new(files));
    let mut server =
        Server::start(&options, config, listeners.clone(), signals, writer_client, states)?;
    if let Some(watched) = watched {
        server.be_watched(watched.into());
    }
    server.keep_events(events_to);
    // The last thread. A worker that lacks it may lack those of the checks too, and must not take another one's place.
    server.keep_states(states_to).map_err(|error| format!("cannot start a thread: {error}"))?;
    if options.background {
        // A process that reads our standard error to its end must not wait for us.
        silence.replace_stdio().map_err(failed)?;
    }
    crate::called::show();
    server.obey(channel, inbox, listeners).map_err(failed)?;
    Ok(server)
}
