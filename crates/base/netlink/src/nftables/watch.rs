//! Detects when another program removes a table or a part of it, as `nft flush ruleset` does. Most firewall services
//! start a reload with that command.

use std::os::fd::{AsFd, BorrowedFd};

use nix::sys::socket::SockProtocol;

use super::NFNL_SUBSYS_NFTABLES;
use super::table::{NFT_MSG_DELRULE, NFT_MSG_DELSETELEM, NFT_MSG_DELTABLE, NFT_MSG_NEWSETELEM};
use crate::KernelError;
use crate::codec::{self, Messages};
use crate::socket::{DATAGRAM, Received, Socket};

/// `NFNLGRP_NFTABLES`, as a bit.
const GROUP: u32 = 1 << (7 - 1);
/// Each of these messages has the table's name as its first attribute. A chain or set that is in use cannot be removed
/// without its rules. A saved ruleset that is loaded without a flush removes nothing, but adds the element that
/// disables the rules.
const REMOVALS: [u16; 4] =
    [NFT_MSG_DELTABLE, NFT_MSG_DELRULE, NFT_MSG_DELSETELEM, NFT_MSG_NEWSETELEM];

/// A subscription to changes of nftables. It never blocks.
#[derive(Debug)]
pub struct Watch {
    socket: Socket,
    buffer: Box<[u8]>,
}

impl Watch {
    /// Opens the subscription.
    pub fn open() -> Result<Self, KernelError> {
        let socket =
            Socket::open(SockProtocol::NetlinkNetFilter, GROUP).map_err(KernelError::Socket)?;
        Ok(Self { socket, buffer: vec![0; DATAGRAM].into_boxed_slice() })
    }

    /// Whether an `ip` or `ip6` table of this name, or a rule or an element in it, was removed since the last call, or
    /// may have been because events were lost. An added element counts as well. So do our own changes, unless they are made by
    /// [`Nftables::apply_watched`](super::Nftables::apply_watched).
    pub fn saw_removal(&mut self, table: &str) -> bool {
        self.read(table, None)
    }

    /// Like [`Self::saw_removal`], after a change by the socket with the port `own`. Its removals are ignored, and so
    /// are lost events, because a large change always loses some.
    pub(super) fn read(&mut self, table: &str, own: Option<u32>) -> bool {
        let is_removal = |kind| REMOVALS.iter().any(|it| NFNL_SUBSYS_NFTABLES << 8 | it == kind);
        let mut removed = false;
        loop {
            match self.socket.receive(&mut self.buffer) {
                Ok(Received::Datagram(len)) => {
                    removed |= Messages(&self.buffer[..len])
                        .filter(|it| is_removal(it.kind))
                        .filter(|it| Some(it.port) != own)
                        .filter_map(|message| message.split(4))
                        .filter(|(head, _)| codec::family(head[0]).is_some())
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
