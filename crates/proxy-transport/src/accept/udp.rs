//! `mode udp`: datagrams from clients. What one client's address and port exchange with us is a session, which
//! goes the way of a connection: rules, server, log line. It ends when nobody says anything for long enough.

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

/// No datagram is longer.
const LONGEST: usize = 65536;
/// Sessions that have ended are forgotten when there are so many, and again when there are twice as many.
const MANY: usize = 1024;
/// A session that nobody listens for any more goes on without an answer for no longer than this.
const UNANSWERED: Millis = 10_000;

/// Takes datagrams from one socket until the task is ended.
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
            // An error belongs to one datagram.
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

/// The sessions of one socket.
struct Talks {
    socket: Arc<UdpSocket>,
    /// Where it is.
    namespace: Option<String>,
    all: HashMap<Origin, Path>,
    many: usize,
}

impl Talks {
    /// Gives a datagram to the session that it belongs to, or begins one.
    fn pass(&mut self, shared: &Current, datagram: &[u8], origin: Origin) {
        if let Some(talk) = self.all.get(&origin)
            && !talk.is_closed()
        {
            return talk.send(datagram);
        }
        let context = shared();
        // Nobody waits in a queue: who gets no answer asks again.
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

/// Who listens no more lets sessions go on, as those of streams do: each gets a socket of its own, which the system
/// prefers for what that client sends, even if other sockets listen on the address.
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
