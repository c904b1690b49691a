//! Detects when others remove a table, as `nft flush ruleset` does: most firewall services start a
//! reload with it.

use std::os::fd::{AsFd, BorrowedFd};

use nix::sys::socket::SockProtocol;

use super::NFNL_SUBSYS_NFTABLES;
use super::table::NFT_MSG_DELTABLE;
use crate::KernelError;
use crate::codec::Messages;
use crate::socket::{DATAGRAM, Received, Socket};

/// `NFNLGRP_NFTABLES`, as a bit.
const GROUP: u32 = 1 << (7 - 1);

/// A subscription to changes of nftables. It never blocks.
#[derive(Debug)]
pub struct Watch {
    socket: Socket,
    buffer: Box<[u8]>,
}

impl Watch {
    /// Subscribes.
    ///
    /// # Errors
    /// [`KernelError::Socket`] when the system refuses.
    pub fn open() -> Result<Self, KernelError> {
        let socket =
            Socket::open(SockProtocol::NetlinkNetFilter, GROUP).map_err(KernelError::Socket)?;
        Ok(Self { socket, buffer: vec![0; DATAGRAM].into_boxed_slice() })
    }

    /// Whether a table of this name was removed since the last call, or may have been because
    /// events were lost. Our own removals count too, unless they are made by
    /// [`Nftables::apply_watched`](super::Nftables::apply_watched).
    pub fn saw_removal(&mut self, table: &str) -> bool {
        self.read(table, None)
    }

    /// The same after a change by the socket with the port `own`. Its removals do not count, nor do lost
    /// events: a large change loses some each time.
    pub(super) fn read(&mut self, table: &str, own: Option<u32>) -> bool {
        let mut removed = false;
        loop {
            match self.socket.receive(&mut self.buffer) {
                Ok(Received::Datagram(len)) => {
                    removed |= Messages(&self.buffer[..len])
                        .filter(|it| it.kind == NFNL_SUBSYS_NFTABLES << 8 | NFT_MSG_DELTABLE)
                        .filter(|it| Some(it.port) != own)
                        .filter_map(|message| message.split(4))
                        .any(|(_, mut all)| all.any(|it| it.kind == 1 && it.text() == table));
                }
                Ok(Received::Junk) => {}
                Ok(Received::Overrun) => removed |= own.is_none(),
                Ok(Received::Empty) | Err(_) => return removed,
            }
        }
    }
}

impl AsFd for Watch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
