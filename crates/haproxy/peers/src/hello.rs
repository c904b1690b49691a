//! The handshake: the connecting peer sends a hello of three lines, and the other responds with a status code.

use std::fmt;

/// The hello that the connecting peer sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerHello {
    /// The minor protocol version. The major version is 2.
    pub minor: u32,
    /// The name of the receiving peer.
    pub to: String,
    /// The name of the connecting peer.
    pub from: String,
    /// The process ID of the connecting peer.
    pub process: u32,
}

/// The maximum length of a hello. Peer names are host names.
const MAX_LENGTH: usize = 2048;

/// The response to a hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The session is established.
    Accepted,
    /// A session already exists.
    TryAgain,
    /// The hello is malformed.
    Protocol,
    /// The version is not supported.
    Version,
    /// The hello is addressed to another peer name.
    WrongName,
    /// The connecting peer is not configured.
    Unknown,
}

impl Status {
    const ALL: [(Self, u16); 6] = [
        (Self::Accepted, 200),
        (Self::TryAgain, 300),
        (Self::Protocol, 501),
        (Self::Version, 502),
        (Self::WrongName, 503),
        (Self::Unknown, 504),
    ];

    pub fn code(self) -> u16 {
        Self::ALL.iter().find(|(status, _)| *status == self).map_or(501, |(_, code)| *code)
    }

    /// Parses a status line, and returns it with its length. `None`: it is incomplete.
    pub fn read(input: &[u8]) -> Result<Option<(Self, usize)>, crate::Fault> {
        let Some(end) = input.iter().position(|&byte| byte == b'\n') else {
            let may_continue = input.len() < 16;
            return may_continue.then_some(None).ok_or(crate::Fault::Protocol("no status code"));
        };
        let text = std::str::from_utf8(&input[..end]).unwrap_or_default().trim_end();
        let found = Self::ALL.iter().find(|(_, code)| code.to_string() == text);
        let found = found.ok_or(crate::Fault::Protocol("an unknown status code"))?;
        Ok(Some((found.0, end + 1)))
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Accepted => "accepted",
            Self::TryAgain => "try again later",
            Self::Protocol => "protocol error",
            Self::Version => "bad version",
            Self::WrongName => {
                "peer name mismatch: the receiving node has a different local peer name"
            }
            Self::Unknown => {
                "unknown peer: the connecting node is not in the receiving node's peers section"
            }
        })
    }
}

impl PeerHello {
    /// Parses a hello, and returns it with its length. `None`: it is incomplete.
    ///
    /// # Errors
    /// The status to respond with if it is malformed or has an unsupported version.
    pub fn read(input: &[u8]) -> Result<Option<(Self, usize)>, Status> {
        let mut ends = input.iter().enumerate().filter(|(_, byte)| **byte == b'\n');
        let Some((end, _)) = ends.nth(2) else {
            let has_prefix = input.iter().zip(b"HAProxyS ").all(|(one, other)| one == other);
            return (has_prefix && input.len() < MAX_LENGTH)
                .then_some(None)
                .ok_or(Status::Protocol);
        };
        let text = std::str::from_utf8(&input[..end]).map_err(|_| Status::Protocol)?;
        let mut lines = text.lines();
        let mut line = || lines.next().unwrap_or_default();
        let version = line().strip_prefix("HAProxyS ").ok_or(Status::Protocol)?;
        let minor = version.strip_prefix("2.").and_then(|minor| minor.parse().ok());
        let minor = minor.ok_or(Status::Version)?;
        let to = line().to_owned();
        if to.contains('\r') {
            return Err(Status::Protocol);
        }
        let mut last = line().split(' ');
        let from = last.next().unwrap_or_default().to_owned();
        let process = last.next().and_then(|it| it.parse().ok()).ok_or(Status::Protocol)?;
        Ok(Some((Self { minor, to, from, process }, end + 1)))
    }
}

impl fmt::Display for PeerHello {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { minor, to, from, process } = self;
        write!(f, "HAProxyS 2.{minor}\n{to}\n{from} {process} 1\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hello_round_trips() {
        let text = "HAProxyS 2.1\nA\nB 14540 1\n";
        let (hello, length) = PeerHello::read(text.as_bytes()).unwrap().unwrap();
        assert_eq!((hello.to_string().as_str(), length), (text, text.len()));
        assert_eq!((hello.minor, &*hello.to, &*hello.from), (1, "A", "B"));
        assert_eq!(PeerHello::read(&text.as_bytes()[..20]), Ok(None));
        for (text, status) in [
            ("GET / HTTP/1.1\r\n", Status::Protocol),
            ("HAProxyS 3.0\nA\nB 1 1\n", Status::Version),
            ("HAProxyS 2.1\nA\nB\n", Status::Protocol),
            ("HAProxyS 2.1\nA\r\r\nB 1 1\n", Status::Protocol),
        ] {
            assert_eq!(PeerHello::read(text.as_bytes()), Err(status), "{text}");
        }
        assert_eq!(PeerHello::read(&b"HAProxyS ".repeat(300)), Err(Status::Protocol));
    }

    #[test]
    fn status_codes_round_trip() {
        for (status, code) in Status::ALL {
            assert_eq!(status.code(), code);
            assert_eq!(Status::read(format!("{code}\nrest").as_bytes()), Ok(Some((status, 4))));
        }
        assert_eq!(Status::read(b"20"), Ok(None));
        assert!(Status::read(b"777\n").is_err() && Status::read(&[b'2'; 20]).is_err());
    }
}
