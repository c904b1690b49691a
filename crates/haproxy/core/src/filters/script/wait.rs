//! What scripts wait for: timers, sockets and HTTP responses.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use haproxy_cfg::model::bind::Verify;
use haproxy_cfg::model::server::ClientTls;
use lua::{Datum, Step};
use proxy_io::hosts::{self, Requester};
use proxy_io::socket::Socket;
use proxy_io::timer::{Timer, sleep, timeout};
use proxy_io::{clock, simulation};
use proxy_transport::tls;
use proxy_transport::transport::Transport;

use super::client;
use super::socket::{self, Opened, Used};

/// The connect timeout, unless the script sets one.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest pause before a connection is retried.
pub(super) const MAX_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The maximum number of bytes that a script reads at once.
pub(super) const MAX_READ: usize = 64 << 20;

/// What one run of a script waits for.
#[derive(Debug, Default)]
pub(super) struct Waits {
    sockets: Opened,
    used: Used,
}

impl Waits {
    /// Observes each step of the run, to distinguish a normal end from an abort or a failure.
    pub(super) fn observe(&mut self, step: Step) -> Step {
        let is_end = match &step {
            Step::Done(_) => true,
            Step::Wait(operation, _) => matches!(&**operation, "done" | "close" | "reply"),
            Step::Yield | Step::Failed(_) => false,
        };
        if is_end {
            self.used.release();
        }
        step
    }

    /// Performs the operation that the script waits for, and returns its results. The future is large, and boxed so
    /// that scripts that never wait do not pay for it.
    pub(super) fn perform(
        &mut self,
        operation: &str,
        args: &[Datum],
    ) -> Pin<Box<impl Future<Output = Vec<Datum>>>> {
        Box::pin(self.dispatch(operation, args))
    }

    async fn dispatch(&mut self, operation: &str, args: &[Datum]) -> Vec<Datum> {
        let int = |at: usize| args.get(at).and_then(Datum::int);
        match operation {
            "sleep" => {
                let time = Duration::from_millis(int(0).unwrap_or(0).max(0) as u64);
                if time.is_zero() {
                    tokio::task::yield_now().await;
                } else {
                    sleep(time).await;
                }
                Vec::new()
            }
            "connect" => {
                let secured = args.get(2).is_some_and(Datum::is_true);
                let address = args.first().and_then(Datum::text).unwrap_or_default();
                let address = String::from_utf8_lossy(&address).into_owned();
                // 0 means that the address is complete. An invalid port makes the connection fail.
                let port = args
                    .get(1)
                    .filter(|it| **it != Datum::Nil && it.int() != Some(0))
                    .map(|it| it.int().and_then(|port| u16::try_from(port).ok()).unwrap_or(0));
                let name = address.split(':').next();
                let name = name.filter(|name| name.parse::<IpAddr>().is_err());
                let tls =
                    if secured { client_tls().map(|tls| Some((tls, name))) } else { Ok(None) };
                let time = int(3).filter(|it| *it > 0);
                let limit = time.map_or(CONNECT_TIMEOUT, |time| Duration::from_millis(time as u64));
                let retries = int(4).unwrap_or(0);
                let connecting =
                    async { connect_with_retries(&address, port, tls?, limit, retries).await };
                match connecting.await {
                    Ok(stream) => {
                        vec![self.sockets.add(stream), Datum::Int(self.sockets.count() as i64)]
                    }
                    Err(_) => vec![Datum::Nil, "Can't connect".into()],
                }
            }
            "disconnect" | "ends" | "write" | "read" => {
                vec![socket::perform(operation, args, &mut self.used).await.into()]
            }
            "http" => client::perform_request(args).await,
            _ => vec![Datum::Nil],
        }
    }
}

/// The timeout for a script that has set none: one day.
pub(super) const FOREVER: Duration = Duration::from_secs(86_400);

/// Awaits `future` for `time` milliseconds at most. Errors have HAProxy's texts.
pub(super) async fn within<T>(
    time: Option<i64>,
    default_timeout: Duration,
    future: impl Future<Output = io::Result<T>>,
) -> Result<T, &'static str> {
    let time = time.map_or(default_timeout, |time| Duration::from_millis(time as u64));
    match timeout(time, future).await {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(_)) => Err("connection closed."),
        Err(_) => Err("timeout"),
    }
}

/// Connects a script's socket; `limit` is the timeout per attempt. As in HAProxy, there is no retry for a unix socket
/// or an unreachable network.
async fn connect_with_retries(
    address: &str,
    port: Option<u16>,
    tls: Option<(&Arc<tls::Connector>, Option<&str>)>,
    limit: Duration,
    mut retries: i64,
) -> io::Result<Transport> {
    use io::ErrorKind::{InvalidInput, NetworkUnreachable};
    loop {
        let next = clock::after(limit.min(MAX_RETRY_PAUSE));
        let error = match timeout(limit, connect(address, port, tls)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => error,
            Err(late) => io::Error::from(late),
        };
        if retries <= 0
            || unix_path(address).is_some()
            || matches!(error.kind(), InvalidInput | NetworkUnreachable)
        {
            return Err(error);
        }
        retries -= 1;
        <Timer>::default().until(next).await;
    }
}

/// Connects to an address in HAProxy's syntax: `192.0.2.1`, `192.0.2.1:80`, `unix@/path`, `/path`. `tls` has the TLS
/// settings and the server name.
pub(super) async fn connect(
    address: &str,
    port: Option<u16>,
    tls: Option<(&Arc<tls::Connector>, Option<&str>)>,
) -> io::Result<Transport> {
    let mut attempt = tls::Attempt::for_any_host();
    loop {
        let socket = open(address, port).await?;
        let Some((config, name)) = tls else { return Ok(Transport::Plain(socket)) };
        let result = Transport::connect_tls(config, name, socket, &mut attempt).await;
        if !attempt.is_retry_due() {
            return result.map(|(stream, _)| stream);
        }
    }
}

async fn open(address: &str, port: Option<u16>) -> io::Result<Socket> {
    Ok(match unix_path(address) {
        // With a port the script expects a host name, which the client may have chosen.
        Some(_) if port.is_some() => return Err(io::ErrorKind::InvalidInput.into()),
        Some(path) => Socket::connect_unix(path).await?,
        None => {
            let host = match address.split_once('@') {
                Some(("ipv4" | "ipv6" | "tcp" | "tcp4" | "tcp6", host)) => host,
                _ => address,
            };
            let found = match (host.parse::<SocketAddr>(), port) {
                (Ok(whole), None) => vec![whole],
                _ => {
                    let (host, port) =
                        host_and_port(host, port).ok_or(io::ErrorKind::InvalidInput)?;
                    hosts::look_up(Requester::Script, host, port).await
                }
            };
            if let Some(result) =
                simulation::connect(*found.first().ok_or(io::ErrorKind::NotFound)?)
            {
                return result;
            }
            let stream = sys::blocking::connect(found).await?;
            stream.set_nodelay(true)?;
            stream.into()
        }
    })
}

/// The unix socket that an address names, if it does.
fn unix_path(address: &str) -> Option<String> {
    let path = match address.strip_prefix("unix@") {
        Some(path) => Some(path.to_owned()),
        None => address
            .strip_prefix("abns@")
            .map(|name| format!("\0{}", haproxy_cfg::model::bind::padded_abstract_name(name))),
    };
    path.or_else(|| address.starts_with('/').then(|| address.to_owned()))
}

/// The [`plain_host`] of an address, which ends with its port unless one is given.
fn host_and_port(address: &str, port: Option<u16>) -> Option<(&str, u16)> {
    if let Some(port) = port {
        return Some((plain_host(address)?, port));
    }
    let (host, port) = address.rsplit_once(':')?;
    Some((plain_host(host)?, port.parse().ok()?))
}

/// A name, or an address without its brackets. `None` for `0x7f.1`, `2130706433` and `::1%1`: the system resolver would
/// turn them into addresses that rules and scripts have not seen.
pub(super) fn plain_host(host: &str) -> Option<&str> {
    let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
    if bare.parse::<IpAddr>().is_ok() {
        return Some(bare);
    }
    let is_number = |part: &str| match part.as_bytes() {
        [b'0', b'x' | b'X', digits @ ..] => digits.iter().all(u8::is_ascii_hexdigit),
        digits => digits.iter().all(u8::is_ascii_digit),
    };
    (!host.contains(['[', ']', ':']) && !host.split('.').all(is_number)).then_some(host)
}

/// The TLS connector for sockets. As in HAProxy, it does not verify the server.
fn client_tls() -> io::Result<&'static Arc<tls::Connector>> {
    static TLS: OnceLock<Result<Arc<tls::Connector>, String>> = OnceLock::new();
    let result = TLS.get_or_init(|| {
        let settings = ClientTls { traffic: true, verify: Verify::None, ..ClientTls::default() };
        tls::new_connector(&settings)
    });
    result.as_ref().map_err(|error| io::Error::other(error.clone()))
}
