//! Supplies the interface of a link-local name server, which the resolver's configuration cannot
//! express.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hickory_resolver::net::runtime::{
    DnsUdpSocket, RuntimeProvider, TokioHandle, TokioRuntimeProvider, TokioTime,
};
use tokio::net::UdpSocket;

/// Wraps a runtime or socket so that packets to link-local addresses use one interface.
#[derive(Clone, Default)]
pub struct Scoped<T> {
    inner: T,
    /// The interface index; 0 if none is specified.
    scope: u32,
}

impl<T> Scoped<T> {
    pub(super) fn new(inner: T, scope: u32) -> Self {
        Self { inner, scope }
    }

    fn with_scope(&self, mut address: SocketAddr) -> SocketAddr {
        if let SocketAddr::V6(address) = &mut address {
            address.set_scope_id(self.scope);
        }
        address
    }
}

impl<T> std::fmt::Debug for Scoped<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scoped").field("scope", &self.scope).finish_non_exhaustive()
    }
}

impl RuntimeProvider for Scoped<TokioRuntimeProvider> {
    type Handle = TokioHandle;
    type Timer = TokioTime;
    type Udp = Scoped<UdpSocket>;
    type Tcp = <TokioRuntimeProvider as RuntimeProvider>::Tcp;

    fn create_handle(&self) -> Self::Handle {
        self.inner.create_handle()
    }

    fn connect_tcp(
        &self,
        server: SocketAddr,
        local: Option<SocketAddr>,
        timeout: Option<Duration>,
    ) -> Pin<Box<dyn Send + Future<Output = io::Result<Self::Tcp>>>> {
        self.inner.connect_tcp(self.with_scope(server), local, timeout)
    }

    fn bind_udp(
        &self,
        local: SocketAddr,
        server: SocketAddr,
    ) -> Pin<Box<dyn Send + Future<Output = io::Result<Self::Udp>>>> {
        let (socket, scope) = (self.inner.bind_udp(local, server), self.scope);
        Box::pin(async move { socket.await.map(|socket| Scoped::new(socket, scope)) })
    }
}

impl DnsUdpSocket for Scoped<UdpSocket> {
    type Time = TokioTime;

    fn poll_recv_from(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        DnsUdpSocket::poll_recv_from(&self.inner, context, buffer)
    }

    fn poll_send_to(
        &self,
        context: &mut Context<'_>,
        bytes: &[u8],
        target: SocketAddr,
    ) -> Poll<io::Result<usize>> {
        self.inner.poll_send_to(context, bytes, self.with_scope(target))
    }
}
