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
use proxy_io::udp::{Path, Readable, Talk};

use super::Current;
use crate::listen::{dedicated, persist};
use crate::transport::Stream;

/// The maximum length of a datagram.
const LONGEST: usize = 65536;
/// Ended flows are removed when the table reaches this size, and again whenever it has doubled.
const MANY: usize = 1024;
/// After its listener has closed, a flow continues at most this long without a response.
const UNANSWERED: Millis = 10_000;

/// Receives datagrams on one socket until the task is aborted.
pub async fn receive(shared: Current) {
    let begin = || {
        let context = shared();
        let own = UdpSocket::from(context.socket().try_clone()?);
        own.set_nonblocking(true)?;
        let waiting = Readable::new(&own)?;
        io::Result::Ok((Arc::new(own), waiting))
    };
    let endpoint = shared().endpoint().clone();
    let (socket, waiting) = persist(&endpoint, begin).await;
    let namespace = shared().bind_state().bind.network.namespace.clone();
    let mut talks = Talks { socket, namespace, all: HashMap::new(), many: MANY };
    let mut room = vec![0; LONGEST];
    loop {
        for _ in 0..64 {
            if waiting.readable().await.is_err() {
                return;
            }
            // An error affects only one datagram.
            let came = waiting.try_read(|| read(&talks.socket, &mut room));
            if let Ok((length @ 1.., Some(client), asked)) = came {
                talks.pass(&shared, &room[..length], (client, asked));
            }
        }
        tokio::task::yield_now().await;
    }
}

type Origin = (SocketAddr, Option<IpAddr>);

fn read(
    socket: &UdpSocket,
    room: &mut [u8],
) -> io::Result<(usize, Option<SocketAddr>, Option<IpAddr>)> {
    let mut space = nix::cmsg_space!(in6_pktinfo);
    let mut parts = [IoSliceMut::new(room)];
    let descriptor = socket.as_fd().as_raw_fd();
    let came = recvmsg::<SockaddrStorage>(
        descriptor,
        &mut parts,
        Some(&mut space),
        MsgFlags::MSG_DONTWAIT,
    )?;
    let asked = came.cmsgs()?.find_map(|message| match message {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(IpAddr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()))
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
        _ => None,
    });
    let client = came.address.and_then(|address| {
        let v4 = address.as_sockaddr_in().map(|it| SocketAddr::V4((*it).into()));
        v4.or_else(|| address.as_sockaddr_in6().map(|it| SocketAddr::V6((*it).into())))
    });
    Ok((came.bytes, client, asked))
}

/// The flows of one socket.
struct Talks {
    socket: Arc<UdpSocket>,
    /// The socket's network namespace.
    namespace: Option<String>,
    all: HashMap<Origin, Path>,
    many: usize,
}

impl Talks {
    /// Passes a datagram to its flow, or starts a new one.
    fn pass(&mut self, shared: &Current, datagram: &[u8], origin: Origin) {
        if let Some(talk) = self.all.get(&origin)
            && !talk.is_closed()
        {
            return talk.send(datagram);
        }
        let context = shared();
        // There is no accept queue: a client that gets no response retransmits.
        if context.free_places() == 0 {
            return context.tell_limit("get no response");
        }
        let (client, asked) = origin;
        let patience = clock::span(context.section().timeouts.client).min(UNANSWERED);
        let (talk, own) = Talk::new(&self.socket, client, asked, patience);
        own.send(datagram);
        let destination = match (context.endpoint(), asked) {
            (Endpoint::Datagram(own), Some(ip)) => Some(SocketAddr::new(ip, own.port())),
            (Endpoint::Datagram(own), None) => Some(*own),
            _ => None,
        };
        context.admit(Stream::Plain(Box::new(talk).into()), (Some(client), destination));
        self.all.insert(origin, own);
        if self.all.len() >= self.many {
            self.all.retain(|_, talk| !talk.is_closed());
            self.many = MANY.max(self.all.len() * 2);
        }
    }
}

/// Flows outlive their listener, as TCP connections do. Each gets a dedicated socket, which the kernel prefers for that
/// client's datagrams even if other sockets listen on the address.
impl Drop for Talks {
    fn drop(&mut self) {
        let open = self.all.iter().filter(|(_, talk)| !talk.is_closed());
        for ((client, asked), talk) in open {
            match dedicated::open(&self.socket, self.namespace.as_deref(), *client, *asked) {
                Ok(own) => talk.hand_over(own),
                Err(error) => log::debug!("closing the session of {client}: {error}"),
            }
        }
    }
}
