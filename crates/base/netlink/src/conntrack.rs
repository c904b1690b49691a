//! Adds entries to the kernel's connection tracking table (ctnetlink).

use std::net::SocketAddr;
use std::path::Path;

use nix::libc;
use nix::sys::socket::SockProtocol;

use crate::codec::{self, NLM_F_CREATE, Writer};
use crate::command_socket::CommandSocket;
use crate::{Family, KernelError, ReceiveBuffer};

/// `IPCTNL_MSG_CT_NEW` of `NFNL_SUBSYS_CTNETLINK`.
const CT_NEW: u16 = 1 << 8;

const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_PROTOINFO: u16 = 4;
const CTA_TIMEOUT: u16 = 7;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_IP_V6_DST: u16 = 4;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
const CTA_PROTOINFO_TCP_FLAGS_ORIGINAL: u16 = 4;

/// `IPS_SEEN_REPLY`, `IPS_ASSURED` and `IPS_CONFIRMED`.
const STATUS: u32 = 0b1110;
const TCP_CONNTRACK_ESTABLISHED: u8 = 3;
/// Switches the check of sequence numbers off.
const IP_CT_TCP_FLAG_BE_LIBERAL: u8 = 8;
/// The same as the kernel's default after a reset.
const TIMEOUT_SECONDS: u32 = 10;

/// A socket for connection tracking. Keep it between calls: closing it waits for the pending work of nftables.
#[derive(Debug)]
pub struct Conntrack {
    socket: CommandSocket,
}

impl Conntrack {
    /// Opens the socket.
    ///
    /// # Errors
    /// The kernel lacks netlink for netfilter.
    pub fn open() -> Result<Self, KernelError> {
        let socket = CommandSocket::open(SockProtocol::NetlinkNetFilter, ReceiveBuffer::default())?;
        Ok(Self { socket })
    }

    /// Makes TCP segments from `source` to `destination` match `ct state established` for the next 10 s, resets
    /// included. It does nothing on a machine without connection tracking.
    ///
    /// # Errors
    /// The kernel lacks ctnetlink, its table is full, or the caller lacks `CAP_NET_ADMIN`.
    pub fn establish(
        &mut self,
        source: SocketAddr,
        destination: SocketAddr,
    ) -> Result<(), KernelError> {
        // The request would load the module, which no rule needs.
        if !Path::new("/proc/sys/net/netfilter/nf_conntrack_count").exists() {
            return Ok(());
        }
        let results = self.socket.apply(&[()], |(), (flags, seq), writer| {
            // An existing entry is updated.
            writer.begin(CT_NEW, flags | NLM_F_CREATE, seq);
            writer.put(&[codec::family_number(Family::of(&source.ip())), 0, 0, 0]);
            writer.nest(CTA_TUPLE_ORIG, |writer| put_tuple(writer, source, destination));
            writer.nest(CTA_TUPLE_REPLY, |writer| put_tuple(writer, destination, source));
            writer.attr_u32(CTA_STATUS, STATUS.to_be());
            writer.attr_u32(CTA_TIMEOUT, TIMEOUT_SECONDS.to_be());
            writer.nest(CTA_PROTOINFO, |writer| {
                writer.nest(CTA_PROTOINFO_TCP, |writer| {
                    writer.attr_u8(CTA_PROTOINFO_TCP_STATE, TCP_CONNTRACK_ESTABLISHED);
                    // The flags, and their mask.
                    writer.attr(CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, &[IP_CT_TCP_FLAG_BE_LIBERAL; 2]);
                });
            });
            writer.end();
            Ok(())
        });
        results.into_iter().collect()
    }
}

fn put_tuple(writer: &mut Writer, source: SocketAddr, destination: SocketAddr) {
    writer.nest(CTA_TUPLE_IP, |writer| {
        let is_ipv4 = source.is_ipv4();
        writer.attr_ip(if is_ipv4 { CTA_IP_V4_SRC } else { CTA_IP_V6_SRC }, source.ip());
        writer.attr_ip(if is_ipv4 { CTA_IP_V4_DST } else { CTA_IP_V6_DST }, destination.ip());
    });
    writer.nest(CTA_TUPLE_PROTO, |writer| {
        writer.attr_u8(CTA_PROTO_NUM, libc::IPPROTO_TCP as u8);
        writer.attr_be16(CTA_PROTO_SRC_PORT, source.port());
        writer.attr_be16(CTA_PROTO_DST_PORT, destination.port());
    });
}
