//! Forwards commands to a worker. Each uses a socket pair of which the worker receives one end, as if a client had
//! connected.

use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::net::Shutdown;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;

use sys::clock::Clock;
use sys::event_loop::{EventLoop, Interest, Token};

use super::{Client, IO_TIMEOUT, SharedCliState, lock};
use crate::messages::CLIENT;

const WORKER_OUTPUT: Token = Token(0);
const CLIENT_INPUT: Token = Token(1);
/// The interval for retrying a write to a worker that is busy, in nanoseconds.
const WRITE_RETRY_INTERVAL: u64 = 10_000_000;

/// How the commands that were sent to a worker end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ending {
    /// The worker responds at once.
    Immediate,
    /// `wait`: the worker responds after a delay that the client has chosen.
    Delayed,
    /// `show events -w`: the response continues until the client sends something or disconnects.
    Interrupted,
    /// `prompt`: the worker gets the client's input until either side closes.
    Interactive,
}

impl Ending {
    /// The ending of a single command.
    pub(super) fn of(command: &str) -> Self {
        match command.split_ascii_whitespace().next() {
            Some("wait") => Self::Delayed,
            _ if proxy_admin::api::is_follow_command(command) => Self::Interrupted,
            _ => Self::Immediate,
        }
    }

    /// The ending of the commands after `@@`.
    pub(super) fn of_line(line: &str) -> Self {
        let of = |command: &str| match command.split_ascii_whitespace().next() {
            Some("prompt") => Self::Interactive,
            _ => Self::of(command),
        };
        proxy_admin::api::split(line, [';']).map(of).max().unwrap_or(Self::Immediate)
    }
}

/// Forwards a command, including its line terminator, to a worker. Returns the connection, or `None` if there is no
/// such worker.
pub(super) fn send(
    target: &str,
    request: &str,
    shared: &SharedCliState,
) -> io::Result<Option<UnixStream>> {
    let ours = {
        let state = lock(shared);
        let Some(worker) = state.find(target) else { return Ok(None) };
        let (ours, theirs) = UnixStream::pair()?;
        let theirs = OwnedFd::from(theirs);
        worker.channel.send(CLIENT, &[theirs.as_fd()])?;
        ours
    };
    ours.set_read_timeout(Some(IO_TIMEOUT))?;
    ours.set_write_timeout(Some(IO_TIMEOUT))?;
    (&ours).write_all(&sample::raw::show(request.as_bytes()))?;
    Ok(Some(ours))
}

/// Copies the worker's response to the client. `input` has what the client has sent after the command.
pub(super) fn copy_response(
    mut worker: &UnixStream,
    ending: Ending,
    client: &dyn Client,
    input: &mut BufReader<impl Read>,
) -> io::Result<()> {
    match ending {
        Ending::Immediate => {}
        Ending::Delayed => worker.set_read_timeout(None)?,
        Ending::Interrupted => relay(worker, client, None::<&mut BufReader<io::Empty>>)?,
        Ending::Interactive => relay(worker, client, Some(input))?,
    }
    // A client that has only shut down its sending side still gets the pending output.
    worker.shutdown(Shutdown::Write)?;
    io::copy(&mut worker, &mut client.writer()).map(drop)
}

/// Copies the worker's output to the client, and `input` to the worker, until either ends. Without `input`, anything
/// from the client ends the copy.
fn relay(
    mut worker: &UnixStream,
    client: &dyn Client,
    mut input: Option<&mut BufReader<impl Read>>,
) -> io::Result<()> {
    let mut events = EventLoop::new(Clock::Monotonic)?;
    events.register(worker, WORKER_OUTPUT, Interest::Readable)?;
    // A worker reads no commands while its output is blocked, so a blocking write could deadlock.
    worker.set_nonblocking(true)?;
    let (mut ready, mut text) = (Vec::new(), [0; 16 << 10]);
    loop {
        if let Some(input) = input.as_mut().filter(|it| !it.buffer().is_empty()) {
            match worker.write(input.buffer()) {
                Ok(length) => input.consume(length),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // The worker has closed. The rest is for the master.
                Err(_) => break,
            }
        }
        if input.as_ref().is_some_and(|it| !it.buffer().is_empty()) {
            events.wait(Some(events.now() + WRITE_RETRY_INTERVAL), &mut ready)?;
        } else {
            events.register(client.as_fd(), CLIENT_INPUT, Interest::Readable)?;
            events.wait(None, &mut ready)?;
            events.deregister(client.as_fd())?;
        }
        // Output comes first: after the worker has closed, input is for the master again.
        if ready.contains(&WORKER_OUTPUT) {
            match worker.read(&mut text)? {
                0 => break,
                length => client.writer().write_all(&text[..length])?,
            }
        } else if ready.contains(&CLIENT_INPUT) {
            let Some(input) = &mut input else { break };
            if input.fill_buf()?.is_empty() {
                break;
            }
        }
    }
    worker.set_nonblocking(false)
}
