//! The monitor: reports changes in the kernel.

use std::os::fd::{AsFd, BorrowedFd};

use bitflags::bitflags;
use nix::sys::socket::SockProtocol;

use crate::codec::{HEADER, Message, Messages, u32_at};
use crate::message::{address, link, route, rule};
use crate::socket::{DATAGRAM, Received, Socket};
use crate::{Address, KernelError, Link, ReceiveBuffer, Route, Rule};

const RTM_NEWNETCONF: u16 = 80;
const NETCONFA_IFINDEX: u16 = 1;
const NETCONFA_RP_FILTER: u16 = 3;
const NETCONFA_IFINDEX_ALL: u32 = u32::MAX;

bitflags! {
    /// The types of changes to monitor. Omit routes unless they are needed, because there can be
    /// very many.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
    pub struct Groups: u32 {
        /// Interfaces.
        const LINKS = 1;
        /// IPv4 addresses.
        const ADDRESSES_V4 = 1 << 4;
        /// IPv4 routes.
        const ROUTES_V4 = 1 << 6;
        /// IPv4 rules.
        const RULES_V4 = 1 << 7;
        /// IPv6 addresses.
        const ADDRESSES_V6 = 1 << 8;
        /// IPv6 routes.
        const ROUTES_V6 = 1 << 10;
        /// IPv6 rules.
        const RULES_V6 = 1 << 18;
        /// IPv4 settings of interfaces.
        const SETTINGS_V4 = 1 << 23;
    }
}

impl Groups {
    /// Addresses of both families.
    pub const ADDRESSES: Self = Self::ADDRESSES_V4.union(Self::ADDRESSES_V6);
}

/// A change. "Added" is also used for changed entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MonitorEvent {
    /// An interface appeared or changed.
    LinkChanged(Link),
    /// An interface vanished; its last state.
    LinkRemoved(Link),
    /// An address was added or changed.
    AddressAdded(Address),
    /// An address was removed.
    AddressRemoved(Address),
    /// A route was added or changed.
    RouteAdded(Route),
    /// A route was removed.
    RouteRemoved(Route),
    /// A rule was added.
    RuleAdded(Rule),
    /// A rule was removed.
    RuleRemoved(Rule),
    /// The reverse path filter (`rp_filter` 1 or 2) was enabled on the interface with this index; `None` means `all`.
    PathFilter(Option<u32>),
    /// Events were lost: dump and compare. Those that follow are newer than this one.
    Overrun,
}

/// A subscription to changes. It never blocks: the iterator ends when no events are waiting, and
/// can be continued later.
#[derive(Debug)]
pub struct Monitor {
    socket: Socket,
    groups: Groups,
    buffer: Box<[u8]>,
    /// The range of the buffer that is not delivered yet.
    unread: std::ops::Range<usize>,
    /// The socket failed, which was reported as an overrun.
    failed: bool,
    author: Option<u32>,
}

impl Monitor {
    /// Subscribes to everything, with default options.
    pub fn open() -> Result<Self, KernelError> {
        Self::with(Groups::all(), ReceiveBuffer::default())
    }

    pub fn with(groups: Groups, buffer: ReceiveBuffer) -> Result<Self, KernelError> {
        const RECEIVE_BUFFER: usize = 4 * 1024 * 1024;
        let socket =
            Socket::open(SockProtocol::NetlinkRoute, groups.bits()).map_err(KernelError::Socket)?;
        socket.set_receive_buffer(buffer, (RECEIVE_BUFFER, 0)).map_err(KernelError::Socket)?;
        Ok(Self {
            socket,
            groups,
            buffer: vec![0; DATAGRAM].into_boxed_slice(),
            unread: 0..0,
            failed: false,
            author: None,
        })
    }

    /// Subscribes to these groups too.
    pub fn subscribe(&mut self, more: Groups) -> Result<(), KernelError> {
        let groups = self.groups | more;
        self.socket.set_groups(groups.bits()).map_err(KernelError::Socket)?;
        self.groups = groups;
        Ok(())
    }

    /// The process that requested the last returned change, if known: only a program's first netlink socket has the
    /// process id as its port, and events for IPv6 addresses have no port.
    pub fn author(&self) -> Option<u32> {
        self.author
    }

    /// Discards the queued events. They are older than the dump that follows, and until the queue is empty the kernel
    /// drops further events without reporting another overrun.
    fn overrun(&mut self) -> MonitorEvent {
        /// More than a buffer holds.
        const OLD_EVENTS: usize = 1 << 20;
        for _ in 0..OLD_EVENTS {
            if matches!(self.socket.receive(&mut self.buffer), Ok(Received::Empty) | Err(_)) {
                break;
            }
        }
        MonitorEvent::Overrun
    }

    fn unread_event(&mut self) -> Option<MonitorEvent> {
        while !self.unread.is_empty() {
            let rest = &self.buffer[self.unread.clone()];
            let Some(message) = Messages(rest).next() else {
                self.unread = 0..0;
                return None;
            };
            let len = u32_at(rest, 0).and_then(|len| usize::try_from(len).ok()).unwrap_or(HEADER);
            let event = event(&message);
            self.author = u32_at(rest, 12).filter(|port| (1..1 << 22).contains(port));
            self.unread.start = (self.unread.start + ((len + 3) & !3)).min(self.unread.end);
            if event.is_some() {
                return event;
            }
        }
        None
    }
}

impl Iterator for Monitor {
    type Item = MonitorEvent;

    fn next(&mut self) -> Option<MonitorEvent> {
        loop {
            if let Some(event) = self.unread_event() {
                return Some(event);
            }
            match self.socket.receive(&mut self.buffer) {
                Ok(Received::Datagram(len)) => {
                    self.unread = 0..len;
                    self.failed = false;
                }
                Ok(Received::Junk) => {}
                Ok(Received::Empty) => return None,
                Ok(Received::Overrun) => return Some(self.overrun()),
                // After any error events may be missing. Report this once.
                Err(_) if self.failed => return None,
                Err(_) => {
                    self.failed = true;
                    return Some(self.overrun());
                }
            }
        }
    }
}

impl AsFd for Monitor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn event(message: &Message<'_>) -> Option<MonitorEvent> {
    match message.kind {
        link::RTM_NEWLINK => link::parse(message).map(MonitorEvent::LinkChanged),
        link::RTM_DELLINK => link::parse(message).map(MonitorEvent::LinkRemoved),
        address::RTM_NEWADDR => address::parse(message).map(MonitorEvent::AddressAdded),
        address::RTM_DELADDR => address::parse(message).map(MonitorEvent::AddressRemoved),
        route::RTM_NEWROUTE => route::parse(message).map(MonitorEvent::RouteAdded),
        route::RTM_DELROUTE => route::parse(message).map(MonitorEvent::RouteRemoved),
        rule::RTM_NEWRULE => rule::parse(message).map(MonitorEvent::RuleAdded),
        rule::RTM_DELRULE => rule::parse(message).map(MonitorEvent::RuleRemoved),
        RTM_NEWNETCONF => parse_rp_filter(message).map(|index| {
            MonitorEvent::PathFilter((index != NETCONFA_IFINDEX_ALL).then_some(index))
        }),
        _ => None,
    }
}

/// The interface index, if the message reports that its `rp_filter` is on.
fn parse_rp_filter(message: &Message<'_>) -> Option<u32> {
    // `struct netconfmsg` is the family, padded.
    let value = |kind| message.split(4)?.1.find(|it| it.kind == kind)?.u32();
    value(NETCONFA_IFINDEX).filter(|_| value(NETCONFA_RP_FILTER) > Some(0))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::Writer;
    use crate::message::request;
    use crate::{AddMode, Network, NextHop, Request, RuleAction};

    proptest! {
        #[test]
        fn arbitrary_event_bytes_parse_without_panic(
            kind in prop_oneof![16..18_u16, 20..22_u16, 24..26_u16, 32..34_u16],
            payload in proptest::collection::vec(any::<u8>(), 0..300),
        ) {
            let _ = event(&Message { kind, flags: 0, seq: 0, port: 0, payload: &payload });
        }

        #[test]
        fn damaged_event_is_parsed_or_skipped(
            which in 0..4_usize,
            damage in proptest::collection::vec((any::<proptest::sample::Index>(), any::<u8>()), 1..6),
            keep in any::<proptest::sample::Index>(),
        ) {
            let mut writer = Writer::default();
            request::put(&samples()[which], (0, 1), &mut writer).unwrap();
            let mut bytes = writer.bytes().to_vec();
            for (position, value) in damage {
                let position = position.index(bytes.len());
                bytes[position] = value;
            }
            bytes.truncate(keep.index(bytes.len()) + 1);
            for message in Messages(&bytes) {
                let _ = event(&message);
            }
        }
    }

    fn samples() -> [Request; 4] {
        let ip = "2001:db8::1".parse().unwrap();
        let hop = |ifindex| NextHop { weight: 1, ..NextHop::via_dev(ip, ifindex) };
        let route = Route::new(Network::new(ip, 64), vec![hop(1), hop(2)]);
        let mut route = Route { table: 254, scope: Some(0), ..route };
        route.metrics.values.insert(crate::Metric::Mtu, 1400);
        let mac = [2, 0, 0, 0, 0, 1];
        [
            Request::AddAddress { address: Address::new(1, ip, 64), mode: AddMode::Replace },
            Request::AddRoute(route),
            Request::AddRule(Rule::new(crate::Family::V6, RuleAction::Lookup(100))),
            Request::CreateMacvlan { parent: 1, name: "vrrp.1".into(), mac, group: None },
        ]
    }

    #[test]
    fn encoded_requests_parse_as_matching_events() {
        let [Request::AddAddress { address, .. }, Request::AddRoute(route), ..] = samples() else {
            panic!("samples changed")
        };
        for request in samples() {
            let mut writer = Writer::default();
            request::put(&request, (0, 1), &mut writer).unwrap();
            let message = Messages(writer.bytes()).next().unwrap();
            match event(&message) {
                Some(MonitorEvent::AddressAdded(read)) => assert_eq!(read, address),
                Some(MonitorEvent::RouteAdded(read)) => assert_eq!(read, route),
                Some(MonitorEvent::RuleAdded(read)) => {
                    assert_eq!(
                        Rule { priority: None, ..read },
                        Rule::new(crate::Family::V6, RuleAction::Lookup(100))
                    );
                }
                // An interface has no index before it exists.
                other => assert_eq!(other, None),
            }
        }
    }
}
