//! NetScaler's Client IP header: a magic number, then copies of the IP and TCP headers that NetScaler received from the
//! client. No I/O.
//!
//! ```text
//!  old:  magic:4 │ length:4 │ headers                       (a header begins with version 4 or 6)
//!  new:  magic:4 │ total:4 │ type:2 (below 256) │ length:2 │ headers
//! ```

use std::net::{IpAddr, SocketAddr};

use crate::proxy_protocol::HeaderError;

/// Protocol number of TCP.
const TCP: u8 = 6;

/// A parsed header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Its length in bytes.
    pub length: usize,
    /// The client's address, and the address that it connected to.
    pub addresses: (SocketAddr, SocketAddr),
}

/// The errors for an incomplete header: closed before it, closed within it, timed out.
pub const INCOMPLETE: [HeaderError; 3] = [
    HeaderError(18, "Connection closed while waiting for NetScaler Client IP header"),
    HeaderError(21, "Truncated NetScaler Client IP header received"),
    HeaderError(20, "Timeout while waiting for a NetScaler Client IP header"),
];
const WRONG_MAGIC: HeaderError =
    HeaderError(22, "Received an invalid NetScaler Client IP magic number");
/// The client's protocol is unknown or not TCP.
const PROTOCOL: HeaderError =
    HeaderError(23, "Received an unhandled protocol in the NetScaler Client IP header");

/// Reads the header at the beginning of `input`. `Ok(None)`: more bytes are needed.
///
/// # Errors
/// The connection does not begin with one.
pub fn read(input: &[u8], magic: u32) -> Result<Option<Header>, HeaderError> {
    let Some((start, rest)) = input.split_first_chunk::<4>() else { return Ok(None) };
    if *start != magic.to_be_bytes() {
        return Err(WRONG_MAGIC);
    }
    let Some((&[a, b, c, d, kind, _, high, low], _)) = rest.split_first_chunk() else {
        return Ok(None);
    };
    let (before, length) = match kind {
        0 => (12, u32::from_be_bytes([0, 0, high, low])),
        _ if kind >> 4 == 4 || kind >> 4 == 6 => (8, u32::from_be_bytes([a, b, c, d])),
        _ => return Err(PROTOCOL),
    };
    // IP and TCP headers are never longer than this.
    let length = usize::try_from(length).ok().filter(|length| *length <= 1024);
    let length = length.ok_or(PROTOCOL)?;
    let Some(headers) = input.get(before..before + length) else { return Ok(None) };
    let addresses = addresses(headers).ok_or(PROTOCOL)?;
    Ok(Some(Header { length: before + length, addresses }))
}

/// The source and destination in the IP and TCP headers.
fn addresses(headers: &[u8]) -> Option<(SocketAddr, SocketAddr)> {
    let v4 = |at: usize| Some(IpAddr::from(<[u8; 4]>::try_from(headers.get(at..at + 4)?).ok()?));
    let v6 = |at: usize| Some(IpAddr::from(<[u8; 16]>::try_from(headers.get(at..at + 16)?).ok()?));
    let (protocol, from, to, size) = match headers.first()? >> 4 {
        4 => (headers.get(9)?, v4(12)?, v4(16)?, usize::from(headers[0] & 15) * 4),
        6 => (headers.get(6)?, v6(8)?, v6(24)?, 40),
        _ => return None,
    };
    let ports = headers.get(size.max(20)..)?.first_chunk::<4>().filter(|_| *protocol == TCP)?;
    let port = |at: usize| u16::from_be_bytes([ports[at], ports[at + 1]]);
    Some((SocketAddr::new(from, port(0)), SocketAddr::new(to, port(2))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAGIC: u32 = 0x1234_5678;

    fn v4(protocol: u8, options: u8) -> Vec<u8> {
        let mut header = vec![0x45 + options, 0, 0, 40, 0, 0, 0, 0, 64, protocol, 0, 0];
        header.extend([192, 0, 2, 1, 198, 51, 100, 2]);
        header.extend(vec![0; usize::from(options) * 4]);
        header
    }

    fn v6() -> Vec<u8> {
        let mut header = vec![0x60, 0, 0, 0, 0, 20, TCP, 64];
        for last in [1, 2] {
            header.extend([0x20, 1, 0xd, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, last]);
        }
        header
    }

    fn with_ports(mut header: Vec<u8>) -> Vec<u8> {
        header.extend([0x10, 0xe1, 0x1f, 0x90]);
        header.extend([0; 16]);
        header
    }

    fn old(headers: &[u8]) -> Vec<u8> {
        [&MAGIC.to_be_bytes()[..], &(headers.len() as u32).to_be_bytes(), headers].concat()
    }

    fn new(headers: &[u8], kind: u16) -> Vec<u8> {
        let length = headers.len() as u16;
        let mut all = [MAGIC.to_be_bytes(), (u32::from(length) + 12).to_be_bytes()].concat();
        all.extend(kind.to_be_bytes());
        all.extend(length.to_be_bytes());
        all.extend(headers);
        all
    }

    #[test]
    fn both_formats_give_client_and_destination() {
        for (headers, from, to) in [
            (with_ports(v4(TCP, 0)), "192.0.2.1:4321", "198.51.100.2:8080"),
            (with_ports(v4(TCP, 1)), "192.0.2.1:4321", "198.51.100.2:8080"),
            (with_ports(v6()), "[2001:db8::1]:4321", "[2001:db8::2]:8080"),
        ] {
            for mut header in [old(&headers), new(&headers, 0), new(&headers, 1)] {
                for end in 0..header.len() {
                    assert_eq!(read(&header[..end], MAGIC), Ok(None), "{end}");
                }
                let length = header.len();
                header.extend(b"GET /");
                let addresses = (from.parse().unwrap(), to.parse().unwrap());
                assert_eq!(read(&header, MAGIC), Ok(Some(Header { length, addresses })));
            }
        }
    }

    #[test]
    fn anything_but_a_tcp_header_is_refused() {
        let good = with_ports(v4(TCP, 0));
        assert_eq!(read(&old(&good), MAGIC + 1), Err(WRONG_MAGIC));
        assert_eq!(read(&new(&good, 256), MAGIC), Err(PROTOCOL));
        for odd in [with_ports(v4(17, 0)), v4(TCP, 0), vec![0x50; 40], vec![0x4f; 45]] {
            assert_eq!(read(&old(&odd), MAGIC), Err(PROTOCOL), "{odd:?}");
        }
        let endless = [&MAGIC.to_be_bytes()[..], &[0xff; 4], &good].concat();
        assert_eq!(read(&endless, MAGIC), Err(PROTOCOL));
    }
}
