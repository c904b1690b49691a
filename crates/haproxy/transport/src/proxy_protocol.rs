//! The PROXY protocol: a header before the first byte that identifies the client. Reads and writes versions 1 (text)
//! and 2 (binary). No I/O.

use std::net::{IpAddr, SocketAddr};

use sample::crc32c;

/// Version 2 begins with this.
const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// The maximum length of a version 1 header.
const MAX_V1_LENGTH: usize = 107;
/// The maximum lengths of the host name and of the `unique-id` in version 2.
const MAX_AUTHORITY: usize = 255;
const MAX_UNIQUE_ID: usize = 128;
/// The total size of the configured TLVs, including 3 bytes of type and length each. A header's length has 16 bits, and
/// other TLVs need some of it.
pub const MAX_TLV_BYTES: usize = 48 << 10;

/// A parsed header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// Its length in bytes.
    pub length: usize,
    /// The client's address, and the address that it connected to. `None` for `LOCAL` or `UNKNOWN`: the connection's
    /// own addresses apply.
    pub addresses: Option<(SocketAddr, SocketAddr)>,
    /// The name that the client asked for in its TLS session.
    pub authority: Option<Vec<u8>>,
    /// `unique-id`
    pub unique_id: Option<Vec<u8>>,
    /// The network namespace of the client.
    pub namespace: Option<String>,
    /// All TLVs, as received.
    pub options: Vec<u8>,
}

/// The errors for an incomplete header: closed before it, closed within it, timed out.
pub const INCOMPLETE: [HeaderError; 3] = [
    HeaderError(11, "Connection closed while waiting for PROXY protocol header"),
    HeaderError(14, "Truncated PROXY protocol header received"),
    HeaderError(13, "Timeout while waiting for PROXY protocol header"),
];
/// The connection begins with something else.
const OTHER: HeaderError =
    HeaderError(15, "Received something which does not look like a PROXY protocol header");
const BAD: HeaderError = HeaderError(16, "Received an invalid PROXY protocol header");
/// The client's protocol is not TCP.
const PROTOCOL: HeaderError =
    HeaderError(17, "Received an unhandled protocol in the PROXY protocol header");

/// Reads the header at the beginning of `input`. `Ok(None)`: more bytes are needed.
///
/// # Errors
/// The connection does not begin with one.
pub fn read(input: &[u8]) -> Result<Option<Header>, HeaderError> {
    let same = |wanted: &[u8]| input.iter().zip(wanted).all(|(a, b)| a == b);
    if same(SIGNATURE) && !input.is_empty() {
        return read_binary(input);
    }
    if !same(b"PROXY ") {
        return Err(OTHER);
    }
    let line = &input[..input.len().min(MAX_V1_LENGTH)];
    match line.windows(2).position(|pair| pair == b"\r\n") {
        Some(end) => read_text(&line[..end]).map(Some),
        None if line.len() < MAX_V1_LENGTH => Ok(None),
        None => Err(BAD),
    }
}

fn read_text(line: &[u8]) -> Result<Header, HeaderError> {
    let line = std::str::from_utf8(line).map_err(|_| BAD)?;
    // A bare line feed: the bytes after it are not part of the header.
    if line.contains('\n') {
        return Err(BAD);
    }
    let length = line.len() + 2;
    let mut words = line.split(' ').skip(1);
    let v6 = match words.next() {
        Some("TCP4") => false,
        Some("TCP6") => true,
        Some("UNKNOWN") => return Ok(Header { length, ..Header::default() }),
        _ => return Err(PROTOCOL),
    };
    let mut ip = || words.next()?.parse().ok().filter(|ip: &IpAddr| ip.is_ipv6() == v6);
    let (source, destination) = (ip().ok_or(BAD)?, ip().ok_or(BAD)?);
    let mut port = || {
        let word = words.next().filter(|word| word.bytes().all(|byte| byte.is_ascii_digit()))?;
        word.parse().ok()
    };
    let (from, to) = (port().ok_or(BAD)?, port().ok_or(BAD)?);
    if words.next().is_some() {
        return Err(BAD);
    }
    let addresses = Some((SocketAddr::new(source, from), SocketAddr::new(destination, to)));
    Ok(Header { length, addresses, ..Header::default() })
}

fn read_binary(input: &[u8]) -> Result<Option<Header>, HeaderError> {
    let Some((head, rest)) = input.split_at_checked(16) else { return Ok(None) };
    let size = usize::from(u16::from_be_bytes([head[14], head[15]]));
    let Some(rest) = rest.get(..size) else { return Ok(None) };
    let mut header = Header { length: 16 + size, ..Header::default() };
    match head[12] {
        0x20 => {
            // The protocol requires accepting `LOCAL` whatever follows. Health checks put TLVs there.
            let address_size = match head[13] >> 4 {
                1 => 12,
                2 => 36,
                3 => 216,
                _ => 0,
            };
            let with_tlvs = read_tlvs(&input[..header.length], 16 + address_size, header.clone());
            return Ok(Some(with_tlvs.unwrap_or(header)));
        }
        0x21 => {}
        version if version >> 4 != 2 => return Err(OTHER),
        _ => return Err(BAD),
    }
    let ports = |at: usize| {
        let port = |at: usize| u16::from_be_bytes([rest[at], rest[at + 1]]);
        (port(at), port(at + 2))
    };
    let options = match head[13] {
        0x11 if rest.len() >= 12 => {
            let ip = |at: usize| <[u8; 4]>::try_from(&rest[at..at + 4]).map(IpAddr::from);
            let (Ok(source), Ok(destination)) = (ip(0), ip(4)) else { return Err(BAD) };
            let (from, to) = ports(8);
            header.addresses =
                Some((SocketAddr::new(source, from), SocketAddr::new(destination, to)));
            12
        }
        0x21 if rest.len() >= 36 => {
            let ip = |at: usize| <[u8; 16]>::try_from(&rest[at..at + 16]).map(IpAddr::from);
            let (Ok(source), Ok(destination)) = (ip(0), ip(16)) else { return Err(BAD) };
            let (from, to) = ports(32);
            header.addresses =
                Some((SocketAddr::new(source, from), SocketAddr::new(destination, to)));
            36
        }
        // A client of any other family would get the address of the sending proxy, which rules may trust.
        _ => return Err(BAD),
    };
    read_tlvs(&input[..header.length], 16 + options, header).map(Some)
}

/// Completes `header` with the TLVs that start at `start` of its bytes.
fn read_tlvs(bytes: &[u8], start: usize, mut header: Header) -> Result<Header, HeaderError> {
    let mut options = bytes.get(start..).unwrap_or_default();
    header.options = options.to_vec();
    while let [kind, high, low, more @ ..] = options {
        let size = usize::from(u16::from_be_bytes([*high, *low]));
        let (value, next) = more.split_at_checked(size).ok_or(BAD)?;
        match kind {
            // These may be forwarded, and a header's length has 16 bits.
            0x02 if size > MAX_AUTHORITY => return Err(BAD),
            0x05 if size > MAX_UNIQUE_ID => return Err(BAD),
            0x02 => header.authority = Some(value.to_vec()),
            // The checksum covers the whole header, with its own value zeroed.
            0x03 => {
                let offset = bytes.len() - options.len() + 3;
                let mut whole = bytes.to_vec();
                whole.get_mut(offset..offset + 4).filter(|_| size == 4).ok_or(BAD)?.fill(0);
                if crc32c(&whole).to_be_bytes() != value {
                    return Err(BAD);
                }
            }
            0x05 => header.unique_id = Some(value.to_vec()),
            0x30 => header.namespace = String::from_utf8(value.to_vec()).ok(),
            _ => {}
        }
        options = next;
    }
    // Leftover bytes are not a TLV, so a length is wrong.
    if options.is_empty() { Ok(header) } else { Err(BAD) }
}

/// What an outgoing header reports about the client.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientInfo<'a> {
    /// The client's address, and the address that it connected to.
    pub addresses: Option<(SocketAddr, SocketAddr)>,
    /// `send-proxy-v2-ssl`, and options that go with it.
    pub tls: Option<TlsInfo<'a>>,
    /// `proxy-v2-options crc32c`
    pub checksum: bool,
    /// The client's ALPN protocol.
    pub alpn: Option<&'a [u8]>,
    /// `proxy-v2-options authority`
    pub authority: Option<&'a [u8]>,
    /// The network namespace in which the client is, if it has one.
    pub namespace: Option<&'a str>,
    /// `proxy-v2-options unique-id`
    pub unique_id: Option<&'a [u8]>,
    /// `set-proxy-v2-tlv-fmt`: types and values, of at most [`MAX_TLV_BYTES`] in total.
    pub values: &'a [(u8, Vec<u8>)],
}

/// What a header reports about the client's TLS session. All fields are empty for a client without TLS.
#[derive(Clone, Copy, Debug, Default)]
pub struct TlsInfo<'a> {
    /// `TLSv1.3`
    pub version: Option<&'a str>,
    /// The client has presented a certificate.
    pub certified: bool,
    /// The session was resumed, so it did that on an earlier connection.
    pub resumed: bool,
    /// OpenSSL's verification error, if `crt-ignore-err` or `ca-ignore-err` admitted the certificate; otherwise 0.
    pub verify_result: u32,
    /// `cert-cn`: the common name in the client's certificate.
    pub name: Option<&'a [u8]>,
    /// `cert-key`: kind and size of the key of our certificate.
    pub key: Option<&'a str>,
    /// `cert-sig`: the signature algorithm of our certificate.
    pub signature: Option<&'a str>,
    /// `ssl-cipher`
    pub cipher: Option<&'a str>,
}

/// Writes a version 1 header.
pub fn write_text(info: &ClientInfo<'_>, out: &mut Vec<u8>) {
    let line = match info.addresses.map(same_family) {
        Some((from, to)) => {
            let family = if from.is_ipv4() { "TCP4" } else { "TCP6" };
            format!("PROXY {family} {} {} {} {}\r\n", from.ip(), to.ip(), from.port(), to.port())
        }
        None => "PROXY UNKNOWN\r\n".to_owned(),
    };
    out.extend_from_slice(line.as_bytes());
}

/// Writes a version 2 header.
pub fn write_binary(info: &ClientInfo<'_>, out: &mut Vec<u8>) {
    let mut body = Vec::with_capacity(64);
    let family = match info.addresses.map(same_family) {
        Some((from, to)) => {
            for address in [from, to] {
                match address.ip() {
                    IpAddr::V4(ip) => body.extend_from_slice(&ip.octets()),
                    IpAddr::V6(ip) => body.extend_from_slice(&ip.octets()),
                }
            }
            body.extend_from_slice(&from.port().to_be_bytes());
            body.extend_from_slice(&to.port().to_be_bytes());
            if from.is_ipv4() { 0x11 } else { 0x21 }
        }
        None => 0,
    };
    for (kind, value) in info.values {
        option(*kind, value, &mut body);
    }
    let sum = 16 + body.len() + 3;
    if info.checksum {
        option(0x03, &[0; 4], &mut body);
    }
    if let Some(alpn) = info.alpn {
        option(0x01, alpn, &mut body);
    }
    if let Some(authority) = info.authority {
        option(0x02, authority, &mut body);
    }
    if let Some(id) = info.unique_id {
        option(0x05, &id[..id.len().min(MAX_UNIQUE_ID)], &mut body);
    }
    if let Some(namespace) = info.namespace {
        option(0x30, namespace.as_bytes(), &mut body);
    }
    if let Some(info) = info.tls {
        // The client uses TLS (1), and has presented a certificate on this connection (2), in this session (4).
        let has = u8::from(info.version.is_some())
            | u8::from(info.certified && !info.resumed) << 1
            | u8::from(info.certified) << 2;
        let mut tls = vec![has];
        tls.extend_from_slice(&info.verify_result.to_be_bytes());
        let parts = [
            (0x21, info.version.map(str::as_bytes)),
            (0x22, info.name),
            (0x25, info.key.map(str::as_bytes)),
            (0x24, info.signature.map(str::as_bytes)),
            (0x23, info.cipher.map(str::as_bytes)),
        ];
        for (kind, value) in parts {
            if let Some(value) = value {
                option(kind, value, &mut tls);
            }
        }
        option(0x20, &tls, &mut body);
    }
    let start = out.len();
    out.extend_from_slice(SIGNATURE);
    out.extend_from_slice(&[if info.addresses.is_some() { 0x21 } else { 0x20 }, family]);
    out.extend_from_slice(&(body.len() as u16).to_be_bytes());
    out.extend_from_slice(&body);
    if info.checksum {
        let value = crc32c(&out[start..]).to_be_bytes();
        out[start + sum..start + sum + 4].copy_from_slice(&value);
    }
}

fn option(kind: u8, value: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(&(value.len() as u16).to_be_bytes());
    out.extend_from_slice(value);
}

/// Both as IPv6 if one of them is.
fn same_family((from, to): (SocketAddr, SocketAddr)) -> (SocketAddr, SocketAddr) {
    let wide = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => SocketAddr::new(ip.to_ipv6_mapped().into(), address.port()),
        IpAddr::V6(_) => address,
    };
    if from.is_ipv4() == to.is_ipv4() { (from, to) } else { (wide(from), wide(to)) }
}

/// Why a header could not be read: HAProxy's number (`fc_err`) and text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeaderError(pub u8, pub &'static str);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_round_trip_and_need_the_complete_header() {
        for (from, to) in [("1.2.3.4:5", "6.7.8.9:10"), ("[2001:db8::1]:5", "[2001:db8::2]:10")] {
            let addresses = Some((from.parse().unwrap(), to.parse().unwrap()));
            for write in [write_text, write_binary] {
                let mut bytes = Vec::new();
                write(
                    &ClientInfo {
                        addresses,
                        authority: Some(b"a.example"),
                        checksum: true,
                        ..ClientInfo::default()
                    },
                    &mut bytes,
                );
                for end in 0..bytes.len() {
                    assert_eq!(read(&bytes[..end]), Ok(None), "{end}");
                }
                let length = bytes.len();
                bytes.extend_from_slice(b"GET /");
                let header = read(&bytes).unwrap().unwrap();
                assert_eq!((header.length, header.addresses), (length, addresses));
            }
        }
        let mut bytes = Vec::new();
        let addresses = Some(("1.2.3.4:5".parse().unwrap(), "6.7.8.9:10".parse().unwrap()));
        write_binary(
            &ClientInfo { addresses, checksum: true, ..ClientInfo::default() },
            &mut bytes,
        );
        *bytes.last_mut().unwrap() ^= 1;
        assert_eq!(read(&bytes), Err(BAD), "a wrong checksum");
        assert_eq!(read(b"GET / HTTP/1.1\r\n"), Err(OTHER));
        for odd in [
            "PROXY TCP4 1.2.3.4",
            "PROXY TCP4 1.2.3.4 5.6.7.8 1 2 3",
            "PROXY TCP4 1.2.3.4 5.6.7.8 1 2 \nGET / HTTP/1.1",
            "PROXY UNKNOWN\nGET / HTTP/1.1",
            "PROXY TCP4 1.2.3.4 5.6.7.8 +1 2",
        ] {
            assert_eq!(read(format!("{odd}\r\n").as_bytes()), Err(BAD), "{odd}");
        }
        assert_eq!(read(b"PROXY UNKNOWN\r\n").unwrap().unwrap().addresses, None);
        assert_eq!(read(&[b"PROXY TCP4 ", [b'1'; 120].as_slice()].concat()), Err(BAD));
    }
}
