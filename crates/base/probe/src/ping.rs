//! Sends an ICMP or ICMPv6 echo request (RFC 792, RFC 4443 §4).
//!
//! Uses the kernel's ICMP datagram sockets, which receive only their own replies. They are limited
//! to the groups in `net.ipv4.ping_group_range`, which is extended if necessary; if that fails, a
//! raw socket is used.

use std::cell::RefCell;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use socket2::{Protocol, Type};
use tokio::net::UdpSocket;
use tokio::time::Instant;

use crate::connect;
use crate::deadline::Deadline;
use crate::outcome::{Cause, Errno, Failure, Socket, Success};
use crate::target::Target;

const GROUP_RANGE: &str = "net/ipv4/ping_group_range";

/// Type, code, checksum, identifier, sequence number.
const HEADER: usize = 8;

/// The length of the payload in bytes.
const PAYLOAD: usize = 128;

/// How this process may send echo requests. Dropping it restores an extended range.
#[derive(Debug, Default)]
pub struct Access {
    mode: RefCell<PingSocket>,
}

#[derive(Debug, Default)]
enum PingSocket {
    /// Datagram sockets, untried or permitted without changes.
    #[default]
    Datagram,
    /// Datagram sockets after extending the range.
    Widened { before: String, after: String },
    /// Only raw sockets are permitted.
    Raw,
}

impl Access {
    /// A socket for echo requests, and whether it is raw.
    fn socket(&self, target: &Target) -> Result<(socket2::Socket, bool), Cause> {
        let protocol = protocol(target.to);
        let mut mode = self.mode.borrow_mut();
        if !matches!(*mode, PingSocket::Raw) {
            match connect::datagram_socket(&for_echo(target), Type::DGRAM, protocol) {
                Err(Cause::Socket { step: Socket::Create, error }) if forbidden(error) => {}
                other => return other.map(|socket| (socket, false)),
            }
            if let PingSocket::Datagram = *mode
                && let Ok((before, after)) = widen()
            {
                *mode = PingSocket::Widened { before, after };
                if let Ok(socket) =
                    connect::datagram_socket(&for_echo(target), Type::DGRAM, protocol)
                {
                    return Ok((socket, false));
                }
            }
        }
        let socket = connect::datagram_socket(&for_echo(target), Type::RAW, protocol)?;
        if !matches!(*mode, PingSocket::Widened { .. }) {
            *mode = PingSocket::Raw;
        }
        Ok((socket, true))
    }
}

impl Drop for Access {
    fn drop(&mut self) {
        if let PingSocket::Widened { before, after } = &*self.mode.borrow()
            && sys::sysctl::read(GROUP_RANGE).is_ok_and(|now| now == *after)
        {
            // The process that extended the range can usually restore it; otherwise it stays.
            let _ = sys::sysctl::swap(GROUP_RANGE, before);
        }
    }
}

/// Sends an echo request and waits for the reply.
///
/// # Errors
/// The error reply, a timeout, or a local socket error.
pub async fn run(target: &Target, access: &Access) -> Result<Success, Failure> {
    let started = Instant::now();
    let fail = |cause: Cause| Failure::new(cause, target.to, started.elapsed());
    let (socket, raw) = access.socket(target).map_err(fail)?;
    socket.connect(&for_echo(target).to.into()).map_err(|error| fail(Cause::of(&error)))?;
    // Send and receive work the same on every datagram socket.
    let socket = UdpSocket::from_std(socket.into())
        .map_err(|error| fail(Cause::Socket { step: Socket::Create, error: Errno::of(&error) }))?;
    let echo = Echo::new(target.to, raw);
    socket.send(&echo.request()).await.map_err(|error| fail(Cause::of_datagram(&error)))?;
    // The timeout starts after sending, as in `udp::run`.
    let mut deadline = Deadline::new(target.timeout);
    // A raw IPv4 socket also returns the IP header, at most 60 bytes.
    let mut buffer = [0; 60 + HEADER + PAYLOAD];
    loop {
        match deadline.wait(socket.recv(&mut buffer)).await {
            Some(Ok(length)) if echo.is_reply(&buffer[..length]) => {
                return Ok(Success::new("echo", started.elapsed()));
            }
            // A reply for another process, on a raw socket.
            Some(Ok(_)) => {}
            Some(Err(error)) if is_advisory(&error) => {}
            Some(Err(error)) => return Err(fail(Cause::of(&error))),
            None => return Err(fail(Cause::Timeout { within: target.timeout })),
        }
    }
}

/// An echo request, and how to recognise its reply.
struct Echo {
    v6: bool,
    raw: bool,
    identifier: u16,
    sequence: u16,
    payload: [u8; PAYLOAD],
}

impl Echo {
    fn new(to: SocketAddr, raw: bool) -> Self {
        let mut payload = [0; PAYLOAD];
        fastrand::fill(&mut payload);
        Self {
            v6: to.is_ipv6(),
            raw,
            identifier: fastrand::u16(..),
            sequence: fastrand::u16(..),
            payload,
        }
    }

    /// The kernel puts its own identifier into datagrams, and the checksum except on a raw IPv4
    /// socket.
    fn request(&self) -> [u8; HEADER + PAYLOAD] {
        let mut bytes = [0; HEADER + PAYLOAD];
        bytes[0] = if self.v6 { 128 } else { 8 };
        bytes[4..6].copy_from_slice(&self.identifier.to_be_bytes());
        bytes[6..8].copy_from_slice(&self.sequence.to_be_bytes());
        bytes[HEADER..].copy_from_slice(&self.payload);
        if !self.v6 {
            let checksum = wire::checksum::of(&bytes);
            bytes[2..4].copy_from_slice(&checksum.to_be_bytes());
        }
        bytes
    }

    fn is_reply(&self, bytes: &[u8]) -> bool {
        let message = if self.raw && !self.v6 {
            let header = bytes.first().map_or(0, |first| usize::from(first & 0xf) * 4);
            bytes.get(header..).unwrap_or_default()
        } else {
            bytes
        };
        let Some((header, payload)) = message.split_first_chunk::<HEADER>() else { return false };
        let reply = if self.v6 { 129 } else { 0 };
        header[..2] == [reply, 0]
            && (!self.raw || header[4..6] == self.identifier.to_be_bytes())
            && header[6..] == self.sequence.to_be_bytes()
            && payload == self.payload
    }
}

fn protocol(to: SocketAddr) -> Protocol {
    if to.is_ipv6() { Protocol::ICMPV6 } else { Protocol::ICMPV4 }
}

/// Echo requests have no ports; the socket would use the port as identifier. The kernel selects the source address, as
/// in Keepalived: working configurations name one that is not local, or that the servers also have (DR).
fn for_echo(target: &Target) -> Target {
    let mut target = target.clone();
    target.to.set_port(0);
    target.bind_address = None;
    target.bind_port = None;
    target
}

/// Whether a router has sent a redirect or a source quench, which a datagram socket reports as an error. The reply may
/// still arrive.
fn is_advisory(error: &io::Error) -> bool {
    error.raw_os_error() == Some(nix::errno::Errno::EREMOTEIO as i32)
}

fn forbidden(error: Errno) -> bool {
    io::Error::from_raw_os_error(error.0).kind() == ErrorKind::PermissionDenied
}

/// Adds our group to the range. Returns the range before and after.
fn widen() -> io::Result<(String, String)> {
    let range = sys::sysctl::read(GROUP_RANGE)?;
    let mut bounds = range.split_ascii_whitespace().map(str::parse::<u32>);
    let (Some(Ok(low)), Some(Ok(high))) = (bounds.next(), bounds.next()) else {
        return Err(io::Error::from(ErrorKind::InvalidData));
    };
    let (_, group) = sys::users::own_ids();
    // The kernel writes "1 0" for an empty range.
    let (low, high) = if low > high { (group, group) } else { (low.min(group), high.max(group)) };
    let after = format!("{low}\t{high}");
    sys::sysctl::swap(GROUP_RANGE, &after)?;
    log::info!(
        "{}: set to {low} to {high}, so that PING_CHECK can send echo requests",
        "net.ipv4.ping_group_range"
    );
    Ok((range, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reply to a request. On a raw IPv4 socket, `header` precedes it.
    fn reply_to(echo: &Echo, header: &[u8]) -> Vec<u8> {
        let mut bytes = header.to_vec();
        bytes.extend(echo.request());
        bytes[header.len()] = if echo.v6 { 129 } else { 0 };
        bytes
    }

    #[test]
    fn requests_have_a_valid_checksum() {
        let request = Echo::new("198.51.100.1:0".parse().unwrap(), true).request();
        assert_eq!(request.len(), 136);
        assert_eq!(wire::checksum::of(&request), 0);
    }

    #[test]
    fn only_matching_replies_are_recognised() {
        for (to, raw) in
            [("198.51.100.1:0", false), ("[2001:db8::1]:0", false), ("[2001:db8::1]:0", true)]
        {
            let echo = Echo::new(to.parse().unwrap(), raw);
            let bytes = reply_to(&echo, &[]);
            assert!(echo.is_reply(&bytes), "{to} {raw}");
            assert!(!echo.is_reply(&echo.request()), "a request is not a reply");
            for at in (0..bytes.len()).filter(|at| !(2..4).contains(at)) {
                let mut other = bytes.clone();
                other[at] ^= 1;
                // The kernel writes its own identifier into datagrams.
                let is_ignored = !raw && (4..6).contains(&at);
                assert_eq!(echo.is_reply(&other), is_ignored, "byte {at} of {to} {raw}");
            }
            for short in 0..bytes.len() {
                assert!(!echo.is_reply(&bytes[..short]));
            }
        }
    }

    #[test]
    fn ip_header_is_skipped_on_raw_socket() {
        let echo = Echo::new("198.51.100.1:0".parse().unwrap(), true);
        for options in [0, 4, 40] {
            let mut header = vec![0; 20 + options];
            header[0] = 0x40 | ((20 + options) / 4) as u8;
            assert!(echo.is_reply(&reply_to(&echo, &header)), "{options}");
        }
        let other = Echo::new("198.51.100.1:0".parse().unwrap(), true);
        let mut header = vec![0; 20];
        header[0] = 0x45;
        assert!(!echo.is_reply(&reply_to(&other, &header)));
    }
}
