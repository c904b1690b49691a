//! The listener of `mode udp`. The datagrams of one client address and port form a session, which is handled like a
//! connection: rules, server, log line. It ends after an idle timeout.

use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::sync::Arc;

use haproxy_cfg::model::bind::Endpoint;
use nix::libc::in6_pktinfo;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg};
use proxy_io::clock::{self, Millis};
use proxy_io::udp::{FlowSender, Readable, UdpFlow};
use tokio::task::AbortHandle;

use super::CurrentFrontend;
use crate::listen::{dedicated, retry_until_listening};
use crate::transport::Transport;

/// The maximum length of a datagram.
const MAX_DATAGRAM: usize = 65536;
/// Ended flows are removed when the table reaches this size, and again whenever it has doubled.
const MIN_SWEEP_SIZE: usize = 1024;
/// After its listener has closed, a flow continues at most this long without a response.
const RESPONSE_TIMEOUT: Millis = 10_000;

/// Receives datagrams on one socket until the task is aborted.
pub fn spawn(current: CurrentFrontend) -> AbortHandle {
    tokio::task::spawn_local(receive(current)).abort_handle()
}

async fn receive(current: CurrentFrontend) {
    let start = || {
        let frontend = current();
        let own = UdpSocket::from(frontend.socket().try_clone()?);
        own.set_nonblocking(true)?;
        let waiting = Readable::new(&own)?;
        io::Result::Ok((Arc::new(own), waiting))
    };
    let endpoint = current().endpoint().clone();
    let (socket, waiting) = retry_until_listening(&endpoint, start).await;
    let namespace = current().bind_state().bind.network.namespace.clone();
    let mut flows = Flows { socket, namespace, all: HashMap::new(), sweep_at: MIN_SWEEP_SIZE };
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        for _ in 0..64 {
            if waiting.readable().await.is_err() {
                return;
            }
            // An error affects only one datagram.
            let received = waiting.try_read(|| read(&flows.socket, &mut buffer));
            if let Ok((length @ 1.., Some(client), local_ip)) = received {
                flows.dispatch(&current, &buffer[..length], (client, local_ip));
            }
        }
        tokio::task::yield_now().await;
    }
}

type Origin = (SocketAddr, Option<IpAddr>);

fn read(
    socket: &UdpSocket,
    buffer: &mut [u8],
) -> io::Result<(usize, Option<SocketAddr>, Option<IpAddr>)> {
    let mut space = nix::cmsg_space!(in6_pktinfo);
    let mut parts = [IoSliceMut::new(buffer)];
    let descriptor = socket.as_fd().as_raw_fd();
    let received = recvmsg::<SockaddrStorage>(
        descriptor,
        &mut parts,
        Some(&mut space),
        MsgFlags::MSG_DONTWAIT,
    )?;
    let local_ip = received.cmsgs()?.find_map(|message| match message {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(IpAddr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()))
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
        _ => None,
    });
    let client = received.address.and_then(|address| {
        let v4 = address.as_sockaddr_in().map(|it| SocketAddr::V4((*it).into()));
        v4.or_else(|| address.as_sockaddr_in6().map(|it| SocketAddr::V6((*it).into())))
    });
    Ok((received.bytes, client, local_ip))
}

/// The flows of one socket.
struct Flows {
    socket: Arc<UdpSocket>,
    /// The socket's network namespace.
    namespace: Option<String>,
    all: HashMap<Origin, FlowSender>,
    sweep_at: usize,
}

impl Flows {
    /// Passes a datagram to its flow, or starts a new one.
    fn dispatch(&mut self, current: &CurrentFrontend, datagram: &[u8], origin: Origin) {
        if let Some(flow) = self.all.get(&origin)
            && !flow.is_closed()
        {
            return flow.send(datagram);
        }
        let frontend = current();
        // There is no accept queue: a client that gets no response retransmits.
        if frontend.free_slots() == 0 {
            return frontend.report_limit("get no response");
        }
        let (client, local_ip) = origin;
        let response_timeout =
            clock::span(frontend.section().timeouts.client).min(RESPONSE_TIMEOUT);
        let (flow, own) = UdpFlow::new(&self.socket, client, local_ip, response_timeout);
        own.send(datagram);
        let destination = match (frontend.endpoint(), local_ip) {
            (Endpoint::Datagram(own), Some(ip)) => Some(SocketAddr::new(ip, own.port())),
            (Endpoint::Datagram(own), None) => Some(*own),
            _ => None,
        };
        frontend.admit(Transport::Plain(Box::new(flow).into()), (Some(client), destination));
        self.all.insert(origin, own);
        if self.all.len() >= self.sweep_at {
            self.all.retain(|_, flow| !flow.is_closed());
            self.sweep_at = MIN_SWEEP_SIZE.max(self.all.len() * 2);
        }
    }
}

/// Flows outlive their listener, as TCP connections do. Each gets a dedicated socket, which the kernel prefers for that
/// client's datagrams even if other sockets listen on the address.
impl Drop for Flows {
    fn drop(&mut self) {
        let open = self.all.iter().filter(|(_, flow)| !flow.is_closed());
        for ((client, local_ip), flow) in open {
            match dedicated::open(&self.socket, self.namespace.as_deref(), *client, *local_ip) {
                Ok(own) => flow.hand_over(own),
                Err(error) => log::debug!("closing the session of {client}: {error}"),
            }
        }
    }
}
