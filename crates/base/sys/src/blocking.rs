//! Runs blocking calls for async tasks. tokio's pool panics if it cannot create a thread, which would terminate the
//! process.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};

use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot};

/// So many calls run at a time, more wait.
static THREADS: Semaphore = Semaphore::const_new(512);

/// Makes a call on a thread of its own.
///
/// # Errors
/// That of the call, or there is no thread.
pub async fn call<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let turn = THREADS.acquire().await.map_err(io::Error::other)?;
    let (tell, told) = oneshot::channel();
    std::thread::Builder::new().name("blocking".to_owned()).spawn(move || {
        // The caller may have gone.
        let _ = tell.send(work());
        drop(turn);
    })?;
    told.await.map_err(io::Error::other)?
}

/// The addresses of a host, as the system finds them.
///
/// # Errors
/// The name is not resolved, or there is no thread.
pub async fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let name = (host.to_owned(), port);
    call(move || Ok(name.to_socket_addrs()?.collect())).await
}

/// Connects to the first of these that accepts. It takes no name, which tokio would look up in its pool.
///
/// # Errors
/// That of the last address, or there is none.
#[expect(clippy::disallowed_methods, reason = "addresses need no look-up")]
pub async fn connect(addresses: impl AsRef<[SocketAddr]>) -> io::Result<TcpStream> {
    let addresses: &[SocketAddr] = addresses.as_ref();
    TcpStream::connect(addresses).await
}
