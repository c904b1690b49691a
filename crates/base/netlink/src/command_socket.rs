//! A netlink socket for requests: batches of changes, and queries.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::socket::SockProtocol;

use crate::KernelError;
use crate::codec::{
    HEADER, Message, Messages, NLM_F_ACK, NLM_F_DUMP_INTR, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR,
    NLMSG_NOOP, Writer,
};
use crate::socket::{DATAGRAM, ReceiveBuffer, Received, Socket, Switch};

/// Maximum size of a datagram of requests in bytes.
const CHUNK: usize = 48 * 1024;
/// Maximum space of an answer in the receive buffer in bytes: the kernel counts the packet's memory,
/// not its length.
const ANSWER_COST: usize = 1536;
/// Requested size of the receive buffer in bytes.
const RECEIVE_BUFFER: usize = 1024 * 1024;
/// Minimum size, whatever is configured: some answers must fit.
const SMALLEST_BUFFER: usize = 8 * 1024;

/// Default of [`CommandSocket::timeout`].
const TIMEOUT: Duration = Duration::from_secs(2);

/// The socket.
#[derive(Debug)]
pub(crate) struct CommandSocket {
    socket: Socket,
    /// How long the kernel may stay silent.
    pub(crate) timeout: Duration,
    /// Number of requests whose answers certainly fit into the receive buffer, even if all are
    /// refused.
    window: usize,
    seq: u32,
    pub(crate) writer: Writer,
    buffer: Box<[u8]>,
}

impl CommandSocket {
    /// Opens the socket.
    pub(crate) fn open(protocol: SockProtocol, buffer: ReceiveBuffer) -> Result<Self, KernelError> {
        let socket = Socket::open(protocol, 0).map_err(KernelError::Socket)?;
        socket.switch_on(Switch::CapAck);
        socket.switch_on(Switch::ExtAck);
        let granted = socket
            .set_receive_buffer(buffer, (RECEIVE_BUFFER, SMALLEST_BUFFER))
            .map_err(KernelError::Socket)?;
        Ok(Self {
            socket,
            timeout: TIMEOUT,
            window: (granted / ANSWER_COST).clamp(1, 1024),
            seq: 0,
            writer: Writer::with_capacity(4096),
            buffer: vec![0; DATAGRAM].into_boxed_slice(),
        })
    }

    /// The index of an interface in its network namespace.
    pub(crate) fn interface_index(&self, name: &str) -> Option<u32> {
        self.socket.interface_index(name)
    }

    /// Requests room for a large datagram; returns the room in bytes.
    pub(crate) fn make_room(&self, bytes: usize) -> Result<usize, KernelError> {
        self.socket.set_send_buffer(bytes).map_err(KernelError::Socket)
    }

    /// The port by which notifications name it.
    pub(crate) fn port(&self) -> Result<u32, KernelError> {
        self.socket.port().map_err(KernelError::Socket)
    }

    /// The next sequence number.
    pub(crate) fn next_seq(&mut self) -> u32 {
        // Notifications have sequence number 0.
        self.seq = self.seq.checked_add(1).unwrap_or(1);
        self.seq
    }

    /// Executes all requests in order, even if earlier ones fail. `put` writes one with the given
    /// flags and sequence number, or nothing if it cannot be encoded.
    pub(crate) fn apply<R>(
        &mut self,
        requests: &[R],
        put: impl Fn(&R, (u16, u32), &mut Writer) -> Result<(), KernelError>,
    ) -> Vec<Result<(), KernelError>> {
        let mut results = vec![Ok(()); requests.len()];
        let mut pending = Vec::with_capacity(requests.len().min(self.window));
        self.writer.clear();
        for (position, request) in requests.iter().enumerate() {
            let seq = self.next_seq();
            match put(request, (NLM_F_REQUEST, seq), &mut self.writer) {
                Ok(()) => pending.push((seq, position)),
                Err(error) => results[position] = Err(error),
            }
            let full = self.writer.len() >= CHUNK || pending.len() >= self.window;
            if full || position + 1 == requests.len() {
                self.execute(&pending, &mut results);
                pending.clear();
                self.writer.clear();
            }
        }
        results
    }

    /// Sends the written requests: `pending` has their sequence numbers and places in `results`. The
    /// kernel answers to those that it refuses and to the empty message at the end; the others have
    /// succeeded.
    fn execute(&mut self, pending: &[(u32, usize)], results: &mut [Result<(), KernelError>]) {
        let end = self.next_seq();
        self.writer.begin(NLMSG_NOOP, NLM_F_REQUEST | NLM_F_ACK, end);
        self.writer.end();
        let answers = self.exchange(false, |message, lost| {
            if message.kind == NLMSG_ERROR {
                // Unexpected answers belong to an earlier request that timed out.
                if let Some((_, position)) = pending.iter().find(|(seq, _)| *seq == message.seq) {
                    results[*position] = result_of(message);
                }
                if message.seq == end {
                    return if lost {
                        Err(KernelError::Overrun)
                    } else {
                        Ok(ControlFlow::Break(()))
                    };
                }
            }
            Ok(ControlFlow::Continue(()))
        });
        if let Err(error) = answers {
            for (_, position) in pending {
                results[*position] = results[*position].clone().and(Err(error.clone()));
            }
        }
    }

    /// Sends a question that the writer has, and reads the answer to its end: messages of a `kind`,
    /// one or (`dump`) many. `None` if it was interrupted by a change or messages were lost.
    pub(crate) fn ask<T>(
        &mut self,
        seq: u32,
        kind: u16,
        dump: bool,
        read: impl Fn(&Message<'_>) -> Option<T>,
    ) -> Result<Option<Vec<T>>, KernelError> {
        let answer = self.ask_amid_changes(seq, kind, dump, read)?;
        Ok(answer.and_then(|(items, is_calm)| is_calm.then_some(items)))
    }

    /// As [`Self::ask`], but also returns a dump that was interrupted by a change, with `false`.
    pub(crate) fn ask_amid_changes<T>(
        &mut self,
        seq: u32,
        kind: u16,
        dump: bool,
        read: impl Fn(&Message<'_>) -> Option<T>,
    ) -> Result<Option<(Vec<T>, bool)>, KernelError> {
        let mut items = Vec::new();
        let (mut intact, mut is_calm) = (true, true);
        let end = self.exchange(dump, |message, lost| {
            if message.seq != seq {
                return Ok(ControlFlow::Continue(()));
            }
            intact &= !lost;
            is_calm &= message.flags & NLM_F_DUMP_INTR == 0;
            if matches!(message.kind, NLMSG_DONE | NLMSG_ERROR) {
                return result_of(message).map(ControlFlow::Break);
            }
            if message.kind == kind {
                items.extend(read(message));
                if !dump {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        });
        match end {
            Err(KernelError::Overrun) => Ok(None),
            end => end.map(|()| intact.then_some((items, is_calm))),
        }
    }

    /// Sends the writer's messages, and passes on the answers until one is the last; the flag says
    /// that some were lost before it.
    pub(crate) fn exchange<T>(
        &mut self,
        has_end: bool,
        mut each: impl FnMut(&Message<'_>, bool) -> Result<ControlFlow<T>, KernelError>,
    ) -> Result<T, KernelError> {
        self.socket.send(self.writer.bytes()).map_err(KernelError::Socket)?;
        let mut deadline = Instant::now() + self.timeout;
        let mut lost = false;
        loop {
            match self.socket.receive(&mut self.buffer).map_err(KernelError::Socket)? {
                Received::Datagram(len) => {
                    deadline = Instant::now() + self.timeout;
                    for message in Messages(&self.buffer[..len]) {
                        if let ControlFlow::Break(last) = each(&message, lost)? {
                            return Ok(last);
                        }
                    }
                }
                Received::Junk => {}
                Received::Overrun => lost = true,
                // The kernel executes requests inside `send`, so missing answers will not arrive.
                // Only a dump goes on, and certainly has an end.
                Received::Empty if lost && !has_end => return Err(KernelError::Overrun),
                Received::Empty => {
                    if !self.socket.wait(deadline).map_err(KernelError::Socket)? {
                        return Err(KernelError::TimedOut);
                    }
                }
            }
        }
    }
}

/// The result that an acknowledgement or the end of a dump tells.
pub(crate) fn result_of(message: &Message<'_>) -> Result<(), KernelError> {
    // The end of a dump may have no error code.
    if message.kind == NLMSG_DONE && message.payload.len() < 4 {
        return Ok(());
    }
    let outcome = message.outcome().ok_or(KernelError::Malformed("acknowledgement"))?;
    match outcome.errno {
        0 => Ok(()),
        errno => {
            Err(KernelError::Refused { errno: Errno::from_raw(errno), message: outcome.message })
        }
    }
}

const _: () = assert!(CHUNK + 0x1_0000 + 2 * HEADER < 212_992 - 32, "fits the default send buffer");
