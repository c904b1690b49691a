//! Parses the unencrypted ClientHello and ServerHello from the connection's bytes, for values that the TLS library
//! does not expose.

use std::borrow::Cow;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::LazyLock;

/// Normalizes an SNI name or a `Host` header: lower case, without port, brackets or trailing dot.
pub fn host_name(name: &str) -> Cow<'_, str> {
    let has_port = |(host, port): &(&str, &str)| {
        port.bytes().all(|it| it.is_ascii_digit()) && (host.ends_with(']') || !host.contains(':'))
    };
    let host = name.rsplit_once(':').filter(has_port).map_or(name, |(host, _)| host);
    let address = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let host = address.unwrap_or(host).trim_end_matches('.');
    match host.bytes().any(|it| it.is_ascii_uppercase()) {
        true => host.to_ascii_lowercase().into(),
        false => host.into(),
    }
}

/// A parsed ClientHello.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientHello {
    /// `legacy_version`, which is TLS 1.2 for all later versions.
    pub version: u16,
    pub random: Vec<u8>,
    /// Ciphers, two bytes each.
    pub ciphers: Vec<u8>,
    /// Extension types in order, two bytes each.
    pub extensions: Vec<u8>,
    /// Supported groups, two bytes each.
    pub groups: Vec<u8>,
    /// EC point formats, one byte each.
    pub formats: Vec<u8>,
    /// Supported versions, two bytes each.
    pub versions: Vec<u8>,
    /// Signature algorithms, two bytes each.
    pub signatures: Vec<u8>,
}

/// An unparsed ClientHello, for single lookups. Unlike [`ClientHello`], it copies no lists.
#[derive(Debug)]
pub struct RawHello(Vec<u8>);

/// A parsed ServerHello.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerHello {
    pub random: Vec<u8>,
    /// The session ID, up to 32 bytes.
    pub session: Vec<u8>,
}

/// The start of the random value that marks a HelloRetryRequest (RFC 8446, 4.1.3).
const HELLO_RETRY: [u8; 4] = [0xcf, 0x21, 0xad, 0x74];

/// The content type of handshake records.
const HANDSHAKE: u8 = 22;

/// The type and content range of each record. The last one may be truncated.
fn records(stream: &[u8]) -> impl Iterator<Item = (u8, Range<usize>)> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let [kind, 3, _, high, low, ..] = stream[end..] else { return None };
        let start = end + 5;
        end = stream.len().min(start + usize::from(u16::from_be_bytes([high, low])));
        Some((kind, start..end))
    })
}

/// The handshake messages at the start of a connection, without record framing.
fn messages(stream: &[u8]) -> Vec<u8> {
    let mut all = Vec::new();
    for (kind, content) in records(stream) {
        match kind {
            HANDSHAKE => all.extend_from_slice(&stream[content]),
            // A dummy ChangeCipherSpec may appear between them.
            20 => {}
            _ => break,
        }
    }
    all
}

/// The type and content of each handshake message.
fn each_message(all: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    let mut rest = all;
    std::iter::from_fn(move || {
        let (&[kind, a, b, c], after) = rest.split_first_chunk()?;
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        let (content, after) = after.split_at_checked(length)?;
        rest = after;
        Some((kind, content))
    })
}

/// Reframes a TLS 1.2 server's first flight so that each message has its own records, of at most `max_length` bytes.
/// Everything from the first non-handshake record on is unchanged: it may be encrypted.
pub fn split_into_records(flight: &[u8], max_length: u16) -> Vec<u8> {
    let clear = records(flight).take_while(|(kind, _)| *kind == HANDSHAKE);
    let (clear, rest) = flight.split_at(clear.last().map_or(0, |(_, content)| content.end));
    let all = messages(clear);
    let (mut framed, mut start) = (Vec::new(), 0);
    for (_, content) in each_message(&all) {
        let end = start + 4 + content.len();
        for part in all[start..end].chunks(usize::from(max_length)) {
            framed.extend_from_slice(&[HANDSHAKE, 3, 3]);
            framed.extend_from_slice(&(part.len() as u16).to_be_bytes());
            framed.extend_from_slice(part);
        }
        start = end;
    }
    framed.extend_from_slice(rest);
    framed
}

/// OpenSSL's name of a cipher suite.
pub fn cipher_name(id: u16) -> Option<&'static str> {
    static NAMES: LazyLock<HashMap<u16, &str>> = LazyLock::new(|| {
        let lines =
            include_str!("fetch/ciphers.txt").lines().filter_map(|line| line.split_once(' '));
        lines.filter_map(|(id, name)| Some((u16::from_str_radix(id, 16).ok()?, name))).collect()
    });
    NAMES.get(&id).copied()
}

/// Reads a vector with a length prefix of `size` bytes.
fn vector<'a>(rest: &mut &'a [u8], size: usize) -> Option<&'a [u8]> {
    let (length, after) = rest.split_at_checked(size)?;
    let length = length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
    let (content, after) = after.split_at_checked(length)?;
    *rest = after;
    Some(content)
}

/// Splits the first ClientHello in `all` into version and random, ciphers, and extensions.
fn client_parts(all: &[u8]) -> Option<[&[u8]; 3]> {
    let (_, content) = each_message(all).find(|(kind, _)| *kind == 1)?;
    let (start, mut rest) = content.split_at_checked(34)?;
    vector(&mut rest, 1)?;
    let ciphers = vector(&mut rest, 2)?;
    vector(&mut rest, 1)?;
    Some([start, ciphers, vector(&mut rest, 2).unwrap_or_default()])
}

/// The type and content of each extension.
fn each_extension(mut rest: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let (kind, after) = rest.split_first_chunk()?;
        rest = after;
        Some((u16::from_be_bytes(*kind), vector(&mut rest, 2)?))
    })
}

impl RawHello {
    /// Assembles it from the records that the client has sent.
    pub fn of(stream: &[u8]) -> Self {
        Self(messages(stream))
    }

    /// The content of the extension of this type.
    pub fn extension(&self, kind: u16) -> Option<&[u8]> {
        let [.., extensions] = client_parts(&self.0)?;
        each_extension(extensions).find(|it| it.0 == kind).map(|(_, content)| content)
    }

    /// The maximum record size that the client requests (`max_fragment_length`, RFC 6066).
    pub fn max_record_size(&self) -> Option<u16> {
        let [code @ 1..=4] = *self.extension(1)? else { return None };
        Some(256_u16 << code)
    }

    /// Whether its session ID is empty.
    pub fn lacks_session_id(&self) -> bool {
        self.0.get(4 + 34) == Some(&0)
    }
}

impl ClientHello {
    /// The SNI name in the client's stream, exactly as it was sent.
    pub fn name(stream: &[u8]) -> Option<Vec<u8>> {
        let hello = RawHello::of(stream);
        let mut content = hello.extension(0)?;
        // `host_name` is the only defined name type.
        let mut names = vector(&mut content, 2)?.strip_prefix(&[0])?;
        vector(&mut names, 2).map(<[u8]>::to_vec)
    }

    /// The offset of the low byte of this extension type in the hello that starts `messages`, which may be truncated.
    pub fn extension_offset(messages: &[u8], kind: u8) -> Option<usize> {
        let [1, a, b, c, ..] = *messages else { return None };
        let end = messages.len().min(4 + u32::from_be_bytes([0, a, b, c]) as usize);
        let mut rest = messages.get(4 + 34..end)?;
        // Session, ciphers and compression.
        for size in [1, 2, 1] {
            vector(&mut rest, size)?;
        }
        rest = rest.get(2..)?;
        while !rest.starts_with(&[0, kind]) {
            rest = rest.get(2..)?;
            vector(&mut rest, 2)?;
        }
        Some(end - rest.len() + 1)
    }

    /// Like [`Self::extension_offset`], as offsets in the client's stream, for its first hello and a second one.
    pub fn extension_offsets(stream: &[u8], kind: u8) -> Vec<usize> {
        let parts = records(stream).filter(|(kind, _)| *kind == HANDSHAKE);
        let offsets: Vec<usize> = parts.flat_map(|(_, content)| content).collect();
        let all: Vec<u8> = offsets.iter().map(|at| stream[*at]).collect();
        let second = each_message(&all).next().map(|(_, first)| 4 + first.len());
        let find =
            |start: usize| Some(offsets[start + Self::extension_offset(&all[start..], kind)?]);
        std::iter::once(0).chain(second).filter_map(find).collect()
    }

    /// Parses the ClientHello in the client's stream.
    pub fn read(stream: &[u8]) -> Option<Self> {
        let all = messages(stream);
        let [start, ciphers, extensions] = client_parts(&all)?;
        let version = u16::from_be_bytes([start[0], start[1]]);
        let mut hello = Self { version, random: start[2..].to_vec(), ..Self::default() };
        hello.ciphers = ciphers.to_vec();
        for (kind, mut content) in each_extension(extensions) {
            hello.extensions.extend(kind.to_be_bytes());
            match kind {
                10 => hello.groups = vector(&mut content, 2).unwrap_or_default().to_vec(),
                11 => hello.formats = vector(&mut content, 1).unwrap_or_default().to_vec(),
                13 => hello.signatures = vector(&mut content, 2).unwrap_or_default().to_vec(),
                43 => hello.versions = vector(&mut content, 1).unwrap_or_default().to_vec(),
                _ => {}
            }
        }
        Some(hello)
    }

    /// The highest version that it offers.
    pub fn newest_version(&self) -> u16 {
        if self.versions.chunks(2).any(|version| version == [3, 4]) { 0x304 } else { self.version }
    }

    /// Truncates its lists to `max` bytes in total. Earlier lists take priority.
    pub fn truncate(&mut self, max: usize) {
        let mut left = max;
        for (list, unit) in [
            (&mut self.ciphers, 2),
            (&mut self.extensions, 2),
            (&mut self.groups, 2),
            (&mut self.formats, 1),
            (&mut self.versions, 2),
            (&mut self.signatures, 2),
        ] {
            list.truncate(left / unit * unit);
            left -= list.len();
        }
    }
}

impl ServerHello {
    /// Parses the ServerHello in the server's stream, skipping a HelloRetryRequest.
    pub fn read(stream: &[u8]) -> Option<Self> {
        let all = messages(stream);
        let contents =
            each_message(&all).filter(|(kind, _)| *kind == 2).map(|(_, content)| content);
        contents.filter_map(Self::parse).find(|hello| !hello.random.starts_with(&HELLO_RETRY))
    }

    fn parse(content: &[u8]) -> Option<Self> {
        let (start, mut rest) = content.split_at_checked(34)?;
        Some(Self { random: start[2..].to_vec(), session: vector(&mut rest, 1)?.to_vec() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(message: &[u8]) -> Vec<u8> {
        [&[22, 3, 1], &(message.len() as u16).to_be_bytes()[..], message].concat()
    }

    fn client() -> Vec<u8> {
        client_with(&[0, 0, 0, 0])
    }

    fn client_with(first_extension: &[u8]) -> Vec<u8> {
        let extensions = [
            first_extension,
            &[0, 10, 0, 6, 0, 4, 0, 29, 0, 23],
            &[0, 11, 0, 2, 1, 0],
            &[0x1a, 0x1a, 0, 0],
        ]
        .concat();
        let mut body = [&[3, 3][..], &[7; 32], &[0], &[0, 4, 0x13, 1, 0x13, 2], &[1, 0]].concat();
        body.extend((extensions.len() as u16).to_be_bytes());
        body.extend(extensions);
        [&[1, 0, 0, body.len() as u8][..], &body].concat()
    }

    #[test]
    fn client_hello_is_parsed_from_one_record_or_many() {
        let message = client();
        let hello = ClientHello::read(&record(&message)).unwrap();
        assert_eq!((hello.version, &hello.random[..]), (0x303, &[7; 32][..]));
        assert_eq!(hello.ciphers, [0x13, 1, 0x13, 2]);
        assert_eq!(hello.extensions, [0, 0, 0, 10, 0, 11, 0x1a, 0x1a]);
        assert_eq!((&hello.groups[..], &hello.formats[..]), (&[0, 29, 0, 23][..], &[0][..]));
        let parts: Vec<u8> = message.chunks(9).flat_map(record).collect();
        assert_eq!(ClientHello::read(&parts), Some(hello));
        let raw = RawHello::of(&parts);
        assert_eq!([raw.extension(11), raw.extension(42)], [Some(&[1, 0][..]), None]);
        for end in 0..parts.len() {
            assert_eq!(ClientHello::read(&parts[..end]), None, "{end}");
        }
    }

    #[test]
    fn extension_type_is_found_as_soon_as_it_arrives() {
        let parts: Vec<u8> = client().chunks(1).flat_map(record).collect();
        // With early data between two hellos.
        let stream = [&parts[..], &[23, 3, 3, 0, 1, 11], &record(&client())].concat();
        let offsets = ClientHello::extension_offsets(&stream, 11);
        assert_eq!(offsets.iter().map(|at| stream[*at]).collect::<Vec<_>>(), [11, 11]);
        for end in 0..stream.len() {
            let arrived: Vec<_> = offsets.iter().copied().filter(|at| *at < end).collect();
            assert_eq!(ClientHello::extension_offsets(&stream[..end], 11), arrived, "{end}");
        }
    }

    #[test]
    fn messages_are_reframed_until_change_cipher_spec() {
        let frame = |part: &[u8]| [&[22, 3, 3, 0, part.len() as u8][..], part].concat();
        let two = [2, 0, 0, 3, 7, 8, 9, 14, 0, 0, 0];
        let secret = [vec![20, 3, 3, 0, 1, 1], frame(&two)].concat();
        let flight = [frame(&two[..9]), frame(&two[9..]), secret.clone()].concat();
        let wanted = [frame(&two[..5]), frame(&two[5..7]), frame(&two[7..]), secret].concat();
        assert_eq!(split_into_records(&flight, 5), wanted);
    }

    #[test]
    fn only_host_name_entries_count_as_sni() {
        let name =
            |kind| ClientHello::name(&record(&client_with(&[0, 0, 0, 6, 0, 4, kind, 0, 1, b'a'])));
        assert_eq!([name(0), name(1)], [Some(b"a".to_vec()), None]);
    }

    #[test]
    fn client_hello_lists_are_truncated_to_the_limit() {
        let whole = ClientHello::read(&record(&client())).unwrap();
        let mut hello = whole.clone();
        hello.truncate(7);
        assert_eq!((hello.ciphers.len(), hello.extensions.len(), hello.groups.len()), (4, 2, 0));
        let mut hello = whole.clone();
        hello.truncate(100);
        assert_eq!(hello, whole);
    }

    #[test]
    fn a_host_name_has_no_case_port_or_trailing_dot() {
        for (name, host) in [
            ("A.Example.:8443", "a.example"),
            ("a.example:", "a.example"),
            ("a.example..", "a.example"),
            ("[2001:DB8::1]:443", "2001:db8::1"),
            ("[2001:db8::1]", "2001:db8::1"),
            ("2001:db8::1", "2001:db8::1"),
            ("a.example:b.example", "a.example:b.example"),
        ] {
            assert_eq!(host_name(name), host);
        }
    }

    #[test]
    fn hello_retry_request_is_not_a_server_hello() {
        let hello = |random: [u8; 32]| {
            let body = [&[3, 3][..], &random, &[2, 8, 9], &[0x13, 1, 0]].concat();
            record(&[&[2, 0, 0, body.len() as u8][..], &body].concat())
        };
        let mut again = [0; 32];
        again[..4].copy_from_slice(&HELLO_RETRY);
        let stream = [hello(again), vec![20, 3, 3, 0, 1, 1], hello([5; 32]), vec![23, 3]].concat();
        let found = ServerHello::read(&stream).unwrap();
        assert_eq!((found.random, found.session), (vec![5; 32], vec![8, 9]));
        assert_eq!(ServerHello::read(&hello(again)), None);
    }
}
