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
/// Maximum space of a response in the receive buffer in bytes: the kernel counts the packet's memory, not its length.
const RESPONSE_COST: usize = 1536;
/// Requested size of the receive buffer in bytes.
const RECEIVE_BUFFER: usize = 1024 * 1024;
/// Minimum size, whatever is configured, so that a few responses fit.
const SMALLEST_BUFFER: usize = 8 * 1024;

/// Default of [`CommandSocket::timeout`].
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct CommandSocket {
    socket: Socket,
    /// How long to wait for the kernel's next response.
    pub(crate) timeout: Duration,
    /// Number of requests whose responses always fit into the receive buffer, even if all are refused.
    window: usize,
    seq: u32,
    pub(crate) writer: Writer,
    buffer: Box<[u8]>,
}

impl CommandSocket {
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
            window: (granted / RESPONSE_COST).clamp(1, 1024),
            seq: 0,
            writer: Writer::with_capacity(4096),
            buffer: vec![0; DATAGRAM].into_boxed_slice(),
        })
    }

    /// The index of an interface in its network namespace.
    pub(crate) fn interface_index(&self, name: &str) -> Option<u32> {
        self.socket.interface_index(name)
    }

    /// Requests a large send buffer; returns the granted size in bytes.
    pub(crate) fn request_send_buffer(&self, bytes: usize) -> Result<usize, KernelError> {
        self.socket.set_send_buffer(bytes).map_err(KernelError::Socket)
    }

    /// The port that identifies this socket in notifications.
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

    /// Sends the written requests: `pending` has their sequence numbers and indexes in `results`. The kernel responds
    /// only to those that it refuses and to the empty message at the end; the others have succeeded.
    fn execute(&mut self, pending: &[(u32, usize)], results: &mut [Result<(), KernelError>]) {
        let end = self.next_seq();
        self.writer.begin(NLMSG_NOOP, NLM_F_REQUEST | NLM_F_ACK, end);
        self.writer.end();
        let responses = self.exchange(false, |message, lost| {
            if message.kind == NLMSG_ERROR {
                // Unexpected responses belong to an earlier request that timed out.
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
        if let Err(error) = responses {
            for (_, position) in pending {
                results[*position] = results[*position].clone().and(Err(error.clone()));
            }
        }
    }

    /// Sends the query in the writer, and reads the whole response: one message of type `kind`, or many for a `dump`.
    /// `None` if a change interrupted it or messages were lost.
    pub(crate) fn query<T>(
        &mut self,
        seq: u32,
        kind: u16,
        dump: bool,
        read: impl Fn(&Message<'_>) -> Option<T>,
    ) -> Result<Option<Vec<T>>, KernelError> {
        let response = self.query_unchecked(seq, kind, dump, read)?;
        Ok(response.and_then(|(items, is_consistent)| is_consistent.then_some(items)))
    }

    /// Like [`Self::query`], but also returns a dump that a change interrupted, with `false`.
    pub(crate) fn query_unchecked<T>(
        &mut self,
        seq: u32,
        kind: u16,
        dump: bool,
        read: impl Fn(&Message<'_>) -> Option<T>,
    ) -> Result<Option<(Vec<T>, bool)>, KernelError> {
        let mut items = Vec::new();
        let (mut intact, mut is_consistent) = (true, true);
        let end = self.exchange(dump, |message, lost| {
            if message.seq != seq {
                return Ok(ControlFlow::Continue(()));
            }
            intact &= !lost;
            is_consistent &= message.flags & NLM_F_DUMP_INTR == 0;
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
            end => end.map(|()| intact.then_some((items, is_consistent))),
        }
    }

    /// Sends the writer's messages, and passes each response to `each` until that breaks. Its flag is set if earlier
    /// responses were lost.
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
                // The kernel executes requests inside `send`, so missing responses will not arrive. Only a dump
                // continues, and it always has an end marker.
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

/// The result in an acknowledgement or at the end of a dump.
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
