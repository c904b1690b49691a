//! Lists and resets the TCP connections of all programs in this network namespace (`sock_diag`, as `ss` does).
//!
//! Listing needs no privileges. Resetting needs `CAP_NET_ADMIN` and a kernel with `CONFIG_INET_DIAG_DESTROY`. The kernel
//! examines every socket of the machine for each call, in about 0.2 µs. It needs 0.6 µs more for each that is listed,
//! and 10 µs for each that is reset.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::ControlFlow;
use std::time::Instant;

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::SockProtocol;

use crate::codec::{
    self, Attributes, NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, Writer, u32_at,
};
use crate::command_socket::{CommandSocket, result_of};
use crate::{Family, KernelError, ReceiveBuffer};

/// Unlike `SOCK_DIAG_BY_FAMILY`, it lists both families in one pass over the kernel's hash table. IPv4 needs both,
/// because IPv6 sockets have IPv4 connections too.
const TCPDIAG_GETSOCK: u16 = 18;
const SOCK_DESTROY: u16 = 21;

const INET_DIAG_REQ_BYTECODE: u16 = 1;
const INET_DIAG_BC_JMP: u8 = 1;
const INET_DIAG_BC_S_COND: u8 = 7;
const INET_DIAG_BC_D_COND: u8 = 8;
/// The kernel tries the conditions of a filter one by one. At about 16, that costs as much as the filter saves.
const MAX_CONDITIONS: usize = 12;

/// Since Linux 5.10.
const INET_DIAG_SOCKOPT: u16 = 22;
/// The sixth bit field of `struct inet_diag_sockopt`.
const TRANSPARENT: u8 = if cfg!(target_endian = "little") { 1 << 5 } else { 1 << 2 };

const FIN_WAIT2: u8 = 5;
/// A bit for each of ESTABLISHED, SYN_SENT, SYN_RECV, FIN_WAIT1, FIN_WAIT2, CLOSE_WAIT, LAST_ACK and CLOSING. It lacks
/// TIME_WAIT, CLOSE and LISTEN.
const OPEN_STATES: u32 = 0b1011_0011_1110;
const LISTEN_STATE: u32 = 1 << 10;

/// The length of `struct inet_diag_sockid`.
const ID_LENGTH: usize = 48;
/// The offset of the inode in `struct inet_diag_msg`.
const INODE_OFFSET: usize = 68;
/// The length of `struct inet_diag_msg`.
const MESSAGE_LENGTH: usize = 72;
/// How many connections are reset between two checks of the time.
const RESET_BATCH: usize = 64;

/// A TCP connection that is not fully closed. IPv4-mapped addresses appear as IPv4 addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    /// This machine's end.
    pub local: SocketAddr,
    /// The other end.
    pub peer: SocketAddr,
    is_transparent: bool,
    family: Family,
    /// Includes the socket's cookie, so it never matches a listener or a later connection.
    id: [u8; ID_LENGTH],
}

impl Connection {
    /// Parses a `struct inet_diag_msg`. `None` if it is invalid, or if its program has closed the socket and the peer
    /// has acknowledged all data.
    fn parse(message: &[u8]) -> Option<Self> {
        let family = codec::family(*message.first()?)?;
        let state = *message.get(1)?;
        if state == FIN_WAIT2 && u32_at(message, INODE_OFFSET)? == 0 {
            return None;
        }
        let id: [u8; ID_LENGTH] = *message.get(4..)?.first_chunk()?;
        let length = if family == Family::V4 { 4 } else { 16 };
        let end = |port: usize, ip: usize| {
            let ip = codec::ip(&id[ip..ip + length])?.to_canonical();
            Some(SocketAddr::new(ip, u16::from_be_bytes([id[port], id[port + 1]])))
        };
        let options =
            Attributes(message.get(MESSAGE_LENGTH..)?).find(|it| it.kind == INET_DIAG_SOCKOPT);
        Some(Self {
            local: end(0, 4)?,
            peer: end(2, 20)?,
            is_transparent: options.and_then(|it| it.u8()).is_some_and(|it| it & TRANSPARENT != 0),
            family,
            id,
        })
    }
}

/// The connections that match any of the fields. Give IPv4 addresses as such, not IPv4-mapped, and no scope IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Those whose local address is one of these.
    pub local: HashSet<IpAddr>,
    /// Those whose peer is one of these.
    pub peers: HashSet<SocketAddr>,
    /// Transparent sockets whose local address is neither one of these nor a loopback address. With the machine's own
    /// addresses, these are the sockets that use another host's address, as for `usesrc clientip`.
    pub transparent_except: Option<HashSet<IpAddr>>,
}

impl Selection {
    /// The connections whose local address is one of these.
    pub fn on(addresses: impl IntoIterator<Item = IpAddr>) -> Self {
        Self { local: addresses.into_iter().collect(), ..Self::default() }
    }

    /// Whether it selects this connection.
    pub fn contains(&self, connection: &Connection) -> bool {
        let ip = connection.local.ip();
        let is_foreign = |own: &HashSet<IpAddr>| !ip.is_loopback() && !own.contains(&ip);
        self.local.contains(&ip)
            || self.peers.contains(&connection.peer)
            || connection.is_transparent && self.transparent_except.as_ref().is_some_and(is_foreign)
    }

    /// Visits the selected connections, and possibly others.
    fn dump(
        &self,
        visit: impl FnMut(Connection) -> Result<ControlFlow<()>, KernelError>,
    ) -> Result<(), KernelError> {
        // A filter cannot test socket options.
        if self.transparent_except.is_some() || self.local.len() + self.peers.len() > MAX_CONDITIONS
        {
            return dump(OPEN_STATES, &[], visit);
        }
        let local = self.local.iter().map(|ip| (INET_DIAG_BC_S_COND, *ip, None));
        let peers = self.peers.iter().map(|it| (INET_DIAG_BC_D_COND, it.ip(), Some(it.port())));
        let conditions: Vec<_> = local.chain(peers).collect();
        if conditions.is_empty() { Ok(()) } else { dump(OPEN_STATES, &conditions, visit) }
    }
}

/// The operation that chooses an end of a socket, and the address and port that this end must have.
type Condition = (u8, IpAddr, Option<u16>);

/// Makes the kernel load its modules for `sock_diag`, which would delay the first other call.
///
/// # Errors
/// The kernel cannot list TCP sockets.
pub fn prepare() -> Result<(), KernelError> {
    dump(0, &[], |_| Ok(ControlFlow::Continue(())))
}

/// Whether the kernel can [`reset`] connections. It needs no privileges, and says nothing about the caller's.
///
/// # Errors
/// The kernel cannot list TCP sockets.
pub fn can_reset() -> Result<bool, KernelError> {
    // A missing module would give the same error as a missing socket.
    prepare()?;
    // No socket has port 0. The kernel looks for the socket before it checks the capability.
    match destroy(&mut open()?, &[(Family::V4, [0; ID_LENGTH])]) {
        Err(error) if error.errno() == Some(Errno::EOPNOTSUPP) => Ok(false),
        result => result.map(|_| true),
    }
}

/// The selected connections.
///
/// # Errors
/// The kernel cannot list TCP sockets.
pub fn connections(selection: &Selection) -> Result<Vec<Connection>, KernelError> {
    let mut found = Vec::new();
    selection.dump(|connection| {
        if selection.contains(&connection) {
            found.push(connection);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// The connections to one of these addresses whose other end is not on this machine.
///
/// # Errors
/// The kernel cannot list TCP sockets.
pub fn remote_connections(addresses: &HashSet<IpAddr>) -> Result<Vec<Connection>, KernelError> {
    if addresses.is_empty() {
        return Ok(Vec::new());
    }
    let (mut found, mut local_ends) = (Vec::new(), HashSet::new());
    dump(OPEN_STATES, &[], |connection| {
        if addresses.contains(&connection.local.ip()) {
            local_ends.insert((connection.local, connection.peer));
        } else if addresses.contains(&connection.peer.ip()) {
            found.push(connection);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    found.retain(|it| !local_ends.contains(&(it.peer, it.local)));
    Ok(found)
}

/// The addresses and ports on which programs listen.
///
/// # Errors
/// The kernel cannot list TCP sockets.
pub fn listeners() -> Result<Vec<SocketAddr>, KernelError> {
    let mut found = Vec::new();
    dump(LISTEN_STATE, &[], |socket| {
        found.push(socket.local);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// Resets the selected connections that `is_wanted` accepts, and returns their number.
/// Each peer gets a reset if the address is still on this machine, and each program gets `ECONNABORTED`. It stops soon
/// after `until`, but not before it has examined some sockets.
///
/// # Errors
/// The kernel cannot list or reset TCP sockets, or the caller lacks the capability.
pub fn reset(
    selection: &Selection,
    until: Instant,
    mut is_wanted: impl FnMut(&Connection) -> bool,
) -> Result<usize, KernelError> {
    let mut socket = open()?;
    let (mut batch, mut examined, mut count) = (Vec::new(), 0, 0);
    selection.dump(|connection| {
        if selection.contains(&connection) && is_wanted(&connection) {
            batch.push((connection.family, connection.id));
        }
        examined += 1;
        if examined % RESET_BATCH != 0 {
            return Ok(ControlFlow::Continue(()));
        }
        count += destroy(&mut socket, &std::mem::take(&mut batch))?;
        Ok(if Instant::now() < until { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(count + destroy(&mut socket, &batch)?)
}

fn open() -> Result<CommandSocket, KernelError> {
    CommandSocket::open(SockProtocol::NetlinkSockDiag, ReceiveBuffer::default())
}

/// Visits the sockets that are in one of these states and, if there are conditions, meet one of them.
fn dump(
    states: u32,
    conditions: &[Condition],
    mut visit: impl FnMut(Connection) -> Result<ControlFlow<()>, KernelError>,
) -> Result<(), KernelError> {
    // Closing the socket is the only way to end a dump early.
    let mut socket = open()?;
    let seq = socket.next_seq();
    let writer = &mut socket.writer;
    writer.begin(TCPDIAG_GETSOCK, NLM_F_REQUEST | NLM_F_DUMP, seq);
    // A `struct inet_diag_req` of which only the states are set.
    writer.put(&[0; 4 + ID_LENGTH]);
    writer.put_u32(states);
    writer.put_u32(0);
    if !conditions.is_empty() {
        writer.enclose(INET_DIAG_REQ_BYTECODE, |writer| put_filter(writer, conditions));
    }
    writer.end();
    socket.exchange(true, |message, _| match message.kind {
        NLMSG_DONE | NLMSG_ERROR => result_of(message).map(ControlFlow::Break),
        _ => Connection::parse(message.payload).map_or(Ok(ControlFlow::Continue(())), &mut visit),
    })
}

/// Writes bytecode that accepts a socket if it meets one of the conditions. An operation has the distances to the next
/// one if it is true and if it is false; a jump is always false. Reaching the end accepts, and passing it rejects.
fn put_filter(writer: &mut Writer, conditions: &[Condition]) {
    const OPERATION: usize = 4;
    let put_operation = |writer: &mut Writer, code, yes: usize, no: usize| {
        writer.put(&[code, yes as u8]);
        writer.put_u16(no as u16);
    };
    // With its `struct inet_diag_hostcond`.
    let length = |ip: &IpAddr| OPERATION + 8 + Family::of(ip).address_len();
    let mut left = conditions.iter().map(|it| length(&it.1) + OPERATION).sum::<usize>() + OPERATION;
    for (code, ip, port) in conditions {
        let family = Family::of(ip);
        put_operation(writer, *code, length(ip), length(ip) + OPERATION);
        // An IPv4 condition also matches IPv4-mapped addresses.
        writer.put(&[codec::family_number(family), family.bits(), 0, 0]);
        writer.put_u32(port.map_or(u32::MAX, u32::from));
        match ip {
            IpAddr::V4(ip) => writer.put(&ip.octets()),
            IpAddr::V6(ip) => writer.put(&ip.octets()),
        }
        left -= length(ip);
        put_operation(writer, INET_DIAG_BC_JMP, OPERATION, left);
        left -= OPERATION;
    }
    put_operation(writer, INET_DIAG_BC_JMP, OPERATION, 2 * OPERATION);
}

/// Resets the sockets with these IDs, and returns how many of them still existed.
fn destroy(
    socket: &mut CommandSocket,
    ids: &[(Family, [u8; ID_LENGTH])],
) -> Result<usize, KernelError> {
    let results = socket.apply(ids, |(family, id), (flags, seq), writer| {
        writer.begin(SOCK_DESTROY, flags, seq);
        // A `struct inet_diag_req_v2`.
        writer.put(&[codec::family_number(*family), libc::IPPROTO_TCP as u8, 0, 0]);
        writer.put_u32(OPEN_STATES);
        writer.put(id);
        writer.end();
        Ok(())
    });
    results.into_iter().try_fold(0, |count, result| match result {
        Ok(()) => Ok(count + 1),
        Err(error) if matches!(error.errno(), Some(Errno::ENOENT | Errno::ESTALE)) => Ok(count),
        Err(error) => Err(error),
    })
}
