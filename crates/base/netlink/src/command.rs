//! The real kernel: changes and dumps of addresses, routes, rules and interfaces.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;

use nix::errno::Errno;
use nix::sys::socket::SockProtocol;

use crate::codec::{Message, NLM_F_DUMP, NLM_F_REQUEST};
use crate::command_socket::CommandSocket;
use crate::message::{address, link, request, route, rule};
use crate::{Address, Kernel, KernelError, Link, ReceiveBuffer, Request, Route, Rule};

/// Maximum number of attempts for a dump that is interrupted by changes.
const DUMP_ATTEMPTS: usize = 8;
/// How many interrupted dumps of interfaces or addresses are merged in place of an uninterrupted one.
const JOINED_DUMPS: usize = 3;

/// The kernel of the network namespace in which it was opened.
#[derive(Debug)]
pub struct Netlink(CommandSocket);

impl Netlink {
    /// Opens a command socket with the default receive buffer (`vrrp_netlink_cmd_rcv_bufs`).
    pub fn open() -> Result<Self, KernelError> {
        Self::with(ReceiveBuffer::default())
    }

    /// Opens a command socket.
    pub fn with(buffer: ReceiveBuffer) -> Result<Self, KernelError> {
        CommandSocket::open(SockProtocol::NetlinkRoute, buffer).map(Self)
    }

    /// Reads the response to a dump request, and whether it was consistent. `request` is the payload of the request,
    /// and `read` parses messages of type `kind`.
    fn dump_once<T>(
        &mut self,
        (request_kind, kind): (u16, u16),
        request: &[u8],
        read: impl Fn(&Message<'_>) -> Option<T>,
    ) -> Result<Option<(Vec<T>, bool)>, KernelError> {
        let socket = &mut self.0;
        let seq = socket.next_seq();
        socket.writer.clear();
        socket.writer.begin(request_kind, NLM_F_REQUEST | NLM_F_DUMP, seq);
        socket.writer.put(request);
        socket.writer.end();
        socket.query_unchecked(seq, kind, true, read)
    }

    /// Reads a dump that no change has interrupted.
    fn dump<T>(
        &mut self,
        kinds: (u16, u16),
        request: &[u8],
        read: impl Fn(&Message<'_>) -> Option<T>,
    ) -> Result<Vec<T>, KernelError> {
        for _ in 0..DUMP_ATTEMPTS {
            if let Some((items, true)) = self.dump_once(kinds, request, &read)? {
                return Ok(items);
            }
        }
        Err(KernelError::Unstable)
    }

    /// Reads a table that may never stay unchanged for a whole dump, such as while containers start or VLANs are
    /// created at boot. An interrupted dump may skip or repeat an entry next to the change, so several are merged by
    /// `key`. The monitor reports what has changed meanwhile.
    fn dump_busy<T, K: Eq + Hash>(
        &mut self,
        kinds: (u16, u16),
        request: &[u8],
        read: impl Fn(&Message<'_>) -> Option<T>,
        key: impl Fn(&T) -> K,
    ) -> Result<Vec<T>, KernelError> {
        let (mut joined, mut indexes, mut count) = (Vec::new(), HashMap::new(), 0);
        for _ in 0..DUMP_ATTEMPTS {
            let Some((items, is_consistent)) = self.dump_once(kinds, request, &read)? else {
                continue;
            };
            if is_consistent {
                return Ok(items);
            }
            for item in items {
                let index = *indexes.entry(key(&item)).or_insert(joined.len());
                match joined.get_mut(index) {
                    Some(older) => *older = item,
                    None => joined.push(item),
                }
            }
            count += 1;
            if count == JOINED_DUMPS {
                return Ok(joined);
            }
        }
        Err(KernelError::Unstable)
    }
}

impl Kernel for Netlink {
    fn apply(&mut self, requests: &[Request]) -> Vec<Result<(), KernelError>> {
        self.0.apply(requests, request::put)
    }

    fn links(&mut self) -> Result<Vec<Link>, KernelError> {
        let kinds = (link::RTM_GETLINK, link::RTM_NEWLINK);
        self.dump_busy(kinds, &link::dump_request(), link::parse, |link| link.index)
    }

    fn link(&mut self, name: &str) -> Result<Option<Link>, KernelError> {
        link::check_name(name)?;
        let socket = &mut self.0;
        let seq = socket.next_seq();
        socket.writer.clear();
        socket.writer.begin(link::RTM_GETLINK, NLM_F_REQUEST, seq);
        link::put_query(name, &mut socket.writer);
        socket.writer.end();
        match socket.query(seq, link::RTM_NEWLINK, false, link::parse) {
            Err(error) if error.errno() == Some(Errno::ENODEV) => Ok(None),
            response => Ok(response?.ok_or(KernelError::Overrun)?.pop()),
        }
    }

    // An all-zero request selects all families.

    fn addresses(&mut self) -> Result<Vec<Address>, KernelError> {
        let kinds = (address::RTM_GETADDR, address::RTM_NEWADDR);
        let key = |it: &Address| (it.ifindex, it.ip, it.prefix_len, it.peer);
        self.dump_busy(kinds, &[0; address::FIXED], address::parse, key)
    }

    fn routes(&mut self) -> Result<Vec<Route>, KernelError> {
        self.dump((route::RTM_GETROUTE, route::RTM_NEWROUTE), &[0; route::FIXED], route::parse)
    }

    fn route_to(&mut self, ip: IpAddr, ifindex: u32) -> Option<Route> {
        let socket = &mut self.0;
        let seq = socket.next_seq();
        socket.writer.clear();
        socket.writer.begin(route::RTM_GETROUTE, NLM_F_REQUEST, seq);
        route::put_query(ip, ifindex, &mut socket.writer);
        socket.writer.end();
        socket.query(seq, route::RTM_NEWROUTE, false, route::parse).ok().flatten()?.pop()
    }

    fn rules(&mut self) -> Result<Vec<Rule>, KernelError> {
        self.dump((rule::RTM_GETRULE, rule::RTM_NEWRULE), &[0; rule::FIXED], rule::parse)
    }
}
