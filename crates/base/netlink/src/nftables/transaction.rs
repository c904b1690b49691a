//! Sends changes of nftables to the kernel.

use std::ops::ControlFlow;
use std::time::Duration;

use nix::sys::socket::SockProtocol;

use super::NFNL_SUBSYS_NFTABLES;
use super::table::{self, Change};
use crate::codec::{NLM_F_ACK, NLM_F_REQUEST, NLMSG_ERROR};
use crate::command_socket::{CommandSocket, result_of};
use crate::{KernelError, ReceiveBuffer};

/// Size of the send buffer in bytes: a transaction must fit to be atomic. 40,000 elements do.
const SEND_BUFFER: usize = 4 * 1024 * 1024;
/// The part of the send buffer that is reserved for a transaction's framing.
const FRAME: usize = 64 * 1024;
const TIMEOUT: Duration = Duration::from_secs(5);
const NFNL_MSG_BATCH_BEGIN: u16 = 0x10;
const NFNL_MSG_BATCH_END: u16 = 0x11;

/// A socket for transactions. Closing it removes the tables that it owns.
#[derive(Debug)]
pub(super) struct Transactions {
    socket: CommandSocket,
    /// Maximum size of a transaction in bytes.
    max_size: usize,
}

impl Transactions {
    pub(super) fn open() -> Result<Self, KernelError> {
        let mut socket =
            CommandSocket::open(SockProtocol::NetlinkNetFilter, ReceiveBuffer::default())?;
        socket.timeout = TIMEOUT;
        let max_size = socket.request_send_buffer(SEND_BUFFER)?.saturating_sub(FRAME);
        Ok(Self { socket, max_size })
    }

    pub(super) fn port(&self) -> Result<u32, KernelError> {
        self.socket.port()
    }

    /// Applies the changes in order, in as few transactions as they fit into.
    pub(super) fn commit_all(&mut self, changes: Vec<Change>) -> Result<(), KernelError> {
        let mut transaction: Vec<Change> = Vec::new();
        let mut size = 0;
        for change in changes {
            let more = change.size();
            if size + more > self.max_size && !transaction.is_empty() {
                self.commit(&transaction)?;
                transaction.clear();
                size = 0;
            }
            size += more;
            transaction.push(change);
        }
        if transaction.is_empty() { Ok(()) } else { self.commit(&transaction) }
    }

    /// Sends a transaction and reads its result. The kernel executes it atomically.
    pub(super) fn commit(&mut self, changes: &[Change]) -> Result<(), KernelError> {
        self.socket.writer.clear();
        let first = self.put_frame(NFNL_MSG_BATCH_BEGIN);
        let messages: Vec<&table::Message> = changes.iter().flat_map(Change::messages).collect();
        let mut last = first;
        for (position, message) in messages.iter().enumerate() {
            last = self.socket.next_seq();
            // Errors are always reported; one acknowledgement marks the end.
            let ack = if position + 1 == messages.len() { NLM_F_ACK } else { 0 };
            let kind = NFNL_SUBSYS_NFTABLES << 8 | message.kind;
            let writer = &mut self.socket.writer;
            writer.begin(kind, NLM_F_REQUEST | message.flags | ack, last);
            writer.put(&message.body);
            writer.end();
        }
        self.put_frame(NFNL_MSG_BATCH_END);
        let mut refused = Ok(());
        let end = self.socket.exchange(false, |message, _| {
            if message.kind == NLMSG_ERROR && is_between(message.seq, first, last) {
                refused = refused.clone().and(result_of(message));
                // An error about the batch itself is the only response.
                if message.seq == last || message.seq == first {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        });
        refused.and(end)
    }

    /// Writes the beginning or the end of a transaction; returns its sequence number.
    fn put_frame(&mut self, kind: u16) -> u32 {
        let seq = self.socket.next_seq();
        let writer = &mut self.socket.writer;
        writer.begin(kind, NLM_F_REQUEST, seq);
        writer.put(&[0, 0]);
        writer.put(&NFNL_SUBSYS_NFTABLES.to_be_bytes());
        writer.end();
        seq
    }
}

/// Sequence numbers wrap around past 0.
fn is_between(seq: u32, first: u32, last: u32) -> bool {
    if first <= last { (first..=last).contains(&seq) } else { seq >= first || seq <= last }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_may_wrap() {
        assert!(is_between(5, 3, 7));
        assert!(!is_between(8, 3, 7));
        assert!(is_between(u32::MAX, u32::MAX - 1, 2));
        assert!(is_between(1, u32::MAX - 1, 2));
        assert!(!is_between(3, u32::MAX - 1, 2));
    }
}
