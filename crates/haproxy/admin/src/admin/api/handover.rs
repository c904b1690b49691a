//! `_getsocks`: passes all listening sockets to the next process (`haproxy -x`), in HAProxy's format. The count comes
//! first, then up to 252 sockets per message, each described by namespace, interface and four zero bytes. The receiver
//! acknowledges each full message.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::Duration;

use proxy_transport::listen::Listener;
use tokio::net::UnixStream;

use crate::running::Running;

/// The maximum number of descriptors in one message.
const MAX_DESCRIPTORS: usize = 252;

/// Sends all listening sockets. The blocking exchange runs on a separate thread.
pub(super) async fn send_listeners(stream: UnixStream, proxy: &dyn Running) -> io::Result<()> {
    let listeners: Vec<Listener> = proxy.listeners().iter().cloned().collect();
    let stream = stream.into_std()?;
    let sent = sys::blocking::call(move || {
        stream.set_nonblocking(false)?;
        stream.set_write_timeout(Some(Duration::from_secs(1)))?;
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        send(&stream, &listeners)
    });
    sent.await
}

fn send(stream: &std::os::unix::net::UnixStream, listeners: &[Listener]) -> io::Result<()> {
    use std::io::{Read as _, Write as _};
    let count = i32::try_from(listeners.len()).map_err(io::Error::other)?;
    (&*stream).write_all(&count.to_ne_bytes())?;
    for chunk in listeners.chunks(MAX_DESCRIPTORS) {
        let mut metadata = Vec::with_capacity(chunk.len() * 8);
        for listener in chunk {
            for name in [&listener.network.namespace, &listener.network.interface] {
                let name = name.as_deref().unwrap_or_default().as_bytes();
                metadata.push(u8::try_from(name.len()).map_err(io::Error::other)?);
                metadata.extend_from_slice(name);
            }
            metadata.extend_from_slice(&[0; 4]);
        }
        let descriptors: Vec<BorrowedFd<'_>> =
            chunk.iter().map(|listener| listener.as_fd()).collect();
        sys::channel::send_descriptors(stream, &metadata, &descriptors)?;
        if chunk.len() == MAX_DESCRIPTORS {
            (&*stream).read_exact(&mut [0; 4])?;
        }
    }
    Ok(())
}
