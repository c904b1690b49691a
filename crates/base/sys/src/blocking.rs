//! Runs blocking calls for async tasks. tokio's pool panics if it cannot create a thread, which would terminate the
//! process.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};

use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot};

/// Limits the number of concurrent calls; further calls wait.
static THREADS: Semaphore = Semaphore::const_new(512);

/// Runs a blocking call on a new thread.
///
/// # Errors
/// The call failed, or no thread could be created.
pub async fn call<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let permit = THREADS.acquire().await.map_err(io::Error::other)?;
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().name("blocking".to_owned()).spawn(move || {
        // The caller may have been cancelled.
        let _ = sender.send(work());
        drop(permit);
    })?;
    receiver.await.map_err(io::Error::other)?
}

/// Resolves a host name with the system's resolver.
///
/// # Errors
/// The name cannot be resolved, or no thread could be created.
pub async fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let name = (host.to_owned(), port);
    call(move || Ok(name.to_socket_addrs()?.collect())).await
}

/// Connects to the first address that accepts. Host names are not supported, because tokio would resolve them in its
/// pool.
///
/// # Errors
/// The error of the last address, or the list is empty.
#[expect(clippy::disallowed_methods, reason = "addresses need no look-up")]
pub async fn connect(addresses: impl AsRef<[SocketAddr]>) -> io::Result<TcpStream> {
    let addresses: &[SocketAddr] = addresses.as_ref();
    TcpStream::connect(addresses).await
}
