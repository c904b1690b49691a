//! The connection to the master agent.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use control::link::Link;
use control::supervisor::SupervisorRequest;
use keepalived_conf::model::global::Snmp;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

/// The default socket of `snmpd`.
const DEFAULT: &str = "unix:/var/agentx/master";
/// The usual port of a master agent (RFC 2741, 8.1.1).
const PORT: u16 = 705;
/// Timeout for a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection over a unix or TCP socket.
pub(crate) type Connection = Box<dyn Stream>;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// The master agent's configured address.
pub(crate) fn address(snmp: &Snmp) -> &str {
    snmp.socket.as_deref().unwrap_or(DEFAULT)
}

/// The unix socket of the master agent, if it has one. Only root and its own user may connect to it: the
/// supervisor does that for the role.
pub fn master_socket(snmp: &Snmp) -> Option<PathBuf> {
    let address = address(snmp);
    let path = address.strip_prefix("unix:").unwrap_or(address);
    path.starts_with('/').then(|| Path::new(path).to_owned())
}

/// Connects to the master agent.
///
/// # Errors
/// The reason why it is unavailable.
pub(crate) async fn connect(link: &Link, snmp: &Snmp) -> Result<Connection, String> {
    if master_socket(snmp).is_some() {
        let stream =
            link.stream(SupervisorRequest::SnmpMaster).await.map_err(|error| error.to_string())?;
        return Ok(Box::new(stream.ok_or("nothing is listening there")?));
    }
    let endpoint =
        host_and_port(address(snmp)).ok_or("only unix:PATH and tcp:HOST:PORT can be used")?;
    let connecting = async {
        let found: Vec<_> = match endpoint.parse::<SocketAddr>() {
            Ok(address) => vec![address],
            Err(_) => sys::blocking::call(move || endpoint.to_socket_addrs()).await?.collect(),
        };
        sys::blocking::connect(found).await
    };
    match timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(stream)) => Ok(Box::new(stream)),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("it does not respond".to_owned()),
    }
}

/// Parses a TCP address in the syntax of `snmpd`, where the host or the port may be omitted.
fn host_and_port(address: &str) -> Option<String> {
    let address = address.to_ascii_lowercase();
    let (endpoint, loopback) = match address.split_once(':') {
        Some(("tcp", endpoint)) => (endpoint, "127.0.0.1"),
        Some(("tcp6" | "tcpv6" | "tcpipv6", endpoint)) => (endpoint, "[::1]"),
        Some((transport, _)) if !transport.starts_with("udp") => return Some(address),
        _ => return None,
    };
    Some(if endpoint.parse::<u16>().is_ok() {
        format!("{loopback}:{endpoint}")
    } else if endpoint.ends_with(']') || !endpoint.contains(':') {
        format!("{endpoint}:{PORT}")
    } else {
        endpoint.to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_addresses_are_parsed_like_snmpd() {
        let path = |socket: Option<&str>| {
            master_socket(&Snmp { socket: socket.map(str::to_owned), ..Snmp::default() })
        };
        assert_eq!(path(None), Some("/var/agentx/master".into()));
        assert_eq!(path(Some("unix:/run/agentx")), Some("/run/agentx".into()));
        assert_eq!(path(Some("/run/agentx")), Some("/run/agentx".into()));
        assert_eq!(path(Some("tcp:localhost:705")), None);
        for (address, endpoint) in [
            ("tcp:localhost", Some("localhost:705")),
            ("tcp:706", Some("127.0.0.1:706")),
            ("TCP:127.0.0.1:706", Some("127.0.0.1:706")),
            ("tcp6:[::1]", Some("[::1]:705")),
            ("localhost:706", Some("localhost:706")),
            ("udp:localhost:705", None),
        ] {
            assert_eq!(host_and_port(address).as_deref(), endpoint);
        }
    }
}
