//! Parses the addresses of `bind`, `server`, `log`, `source` and similar lines: `:80`, `[::1]:80-90`,
//! `unix@/run/x`, `fd@3`, `+100`.

use std::borrow::Cow;
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use crate::Environment;

/// The host part of an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    /// The wildcard: `*`, an empty host, `0.0.0.0` or `::`. `true` for IPv6.
    Any(bool),
    Ip(IpAddr),
    /// A host name, and the required family: `Some(true)` for IPv6, `Some(false)` for IPv4.
    Name(String, Option<bool>),
    Unix(PathBuf),
    Abstract(Vec<u8>),
    Descriptor(i32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    None,
    /// The first and last port.
    Range(u16, u16),
    /// `+100`
    Offset(i32),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) host: Host,
    pub(crate) port: Port,
    /// A protocol other than TCP, such as `udp@` or `quic4@`.
    pub(crate) other_protocol: Option<String>,
    /// `mptcp@`
    pub(crate) is_multipath: bool,
}

/// Parses an address. `$NAME` and `${NAME}` expand to environment variables, as in a shell. Unlike
/// elsewhere in the file, they need no quotes.
pub(crate) fn parse(text: &str, environment: &dyn Environment) -> Result<Address, String> {
    parse_plain(&expand(text, environment))
}

/// Whether an address explicitly requests a stream socket, for keywords that default to datagrams.
pub(crate) fn is_stream(text: &str) -> bool {
    text.starts_with("stream+")
        || matches!(text.split_once('@'), Some(("tcp" | "tcp4" | "tcp6" | "uxst", _)))
}

fn expand<'a>(text: &'a str, environment: &dyn Environment) -> Cow<'a, str> {
    let Some((before, mut rest)) = text.split_once('$') else { return Cow::Borrowed(text) };
    let mut whole = before.to_owned();
    loop {
        let bare = rest.strip_prefix('{').unwrap_or(rest);
        let end = bare.find(|it: char| !it.is_ascii_alphanumeric() && it != '_');
        let (name, mut after) = bare.split_at(end.unwrap_or(bare.len()));
        if bare.len() < rest.len() {
            after = after.split_once('}').map_or("", |(_, after)| after);
        }
        whole.push_str(&environment.variable(name).unwrap_or_default());
        let Some((before, next)) = after.split_once('$') else {
            whole.push_str(after);
            return Cow::Owned(whole);
        };
        whole.push_str(before);
        rest = next;
    }
}

fn parse_plain(text: &str) -> Result<Address, String> {
    // The default socket type is stream.
    let datagrams = text.strip_prefix("dgram+");
    let (mut prefix, mut rest) = ("", datagrams.or(text.strip_prefix("stream+")).unwrap_or(text));
    if let Some((before, after)) = rest.split_once('@')
        && before.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'+')
    {
        (prefix, rest) = (before, after);
    }
    let local =
        |host| Ok(Address { host, port: Port::None, other_protocol: None, is_multipath: false });
    let path = || PathBuf::from(rest);
    let family = match prefix {
        "" if rest.starts_with('/') => "unix",
        "" | "ip" if datagrams.is_some() => "udp",
        "ipv4" if datagrams.is_some() => "udp4",
        "ipv6" if datagrams.is_some() => "udp6",
        family => family,
    };
    let (v6, other_protocol) = match family {
        "" | "ip" | "tcp" | "mptcp" => (None, None),
        "ipv4" | "tcp4" | "mptcp4" => (Some(false), None),
        "ipv6" | "tcp6" | "mptcp6" => (Some(true), None),
        "unix" | "uxst" | "uxdg" => return local(Host::Unix(path())),
        "abns" => {
            return local(Host::Abstract(
                crate::model::bind::padded_abstract_name(rest).into_bytes(),
            ));
        }
        "abnsz" => return local(Host::Abstract(rest.as_bytes().to_vec())),
        "fd" => {
            let number =
                rest.parse().map_err(|_| format!("file descriptor '{rest}' is not a number"))?;
            return local(Host::Descriptor(number));
        }
        "udp" | "quic" | "rhttp" => (None, Some(family.to_owned())),
        "udp4" | "quic4" => (Some(false), Some(family.to_owned())),
        "udp6" | "quic6" => (Some(true), Some(family.to_owned())),
        "sockpair" => {
            let other_protocol = Some(prefix.to_owned());
            return Ok(Address {
                host: Host::Any(false),
                port: Port::None,
                other_protocol,
                is_multipath: false,
            });
        }
        _ => return Err(format!("unknown address family '{prefix}@' in '{text}'")),
    };
    let (host, port) = match rest.rsplit_once(':') {
        _ if rest.ends_with(']') => (rest, ""),
        // An IPv6 address without a port, as in `::1`.
        Some((host, _)) if host.ends_with(':') && !host.ends_with("::") => (rest, ""),
        Some(parts) => parts,
        None => (rest, ""),
    };
    let is_multipath = family.starts_with("mptcp");
    Ok(Address {
        host: self::host(host, v6)?,
        port: self::port(port, text)?,
        other_protocol,
        is_multipath,
    })
}

fn host(text: &str, v6: Option<bool>) -> Result<Host, String> {
    let bare = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
    Ok(match bare {
        "" | "*" => Host::Any(v6 == Some(true)),
        _ => match bare.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() => Host::Any(ip.is_ipv6()),
            Ok(ip) => Host::Ip(ip),
            Err(_) if bare.contains(':') => return Err(format!("invalid address '{text}'")),
            Err(_) => Host::Name(bare.to_owned(), v6),
        },
    })
}

fn port(text: &str, whole: &str) -> Result<Port, String> {
    // HAProxy reads only the number. So it accepts a trailing `;` or `,`, a habit from other
    // configuration languages, and the path of a URL.
    let text =
        text.split_once('/').map(|(port, _)| port).filter(|it| !it.is_empty()).unwrap_or(text);
    let text = text.strip_suffix([';', ',']).filter(|it| !it.is_empty()).unwrap_or(text);
    let number = |text: &str| match text.parse::<u32>() {
        Ok(number) if number <= 65535 => Ok(number as u16),
        Ok(_) => Err(format!("invalid port '{text}' in '{whole}'")),
        Err(_) => {
            let character = text.chars().find(|it| !it.is_ascii_digit());
            Err(match character {
                Some(character) => {
                    format!("invalid character '{character}' in port number '{text}' in '{whole}'")
                }
                None => format!("invalid port '{text}' in '{whole}'"),
            })
        }
    };
    if text.is_empty() {
        return Ok(Port::None);
    }
    if let Some(more) = text.strip_prefix('+') {
        return Ok(Port::Offset(i32::from(number(more)?)));
    }
    if let Some(less) = text.strip_prefix('-') {
        return Ok(Port::Offset(-i32::from(number(less)?)));
    }
    let (first, last) = match text.split_once('-') {
        Some((first, last)) => (number(first)?, number(last)?),
        None => (number(text)?, number(text)?),
    };
    if last < first {
        Err(format!("invalid port range '{text}'"))
    } else {
        Ok(Port::Range(first, last))
    }
}

impl Host {
    /// The path of a unix socket. An abstract socket's path starts with NUL.
    pub(crate) fn path(&self) -> Option<PathBuf> {
        match self {
            Self::Unix(path) => Some(path.clone()),
            Self::Abstract(name) => Some(OsString::from_vec([b"\0", &name[..]].concat()).into()),
            _ => None,
        }
    }

    /// The IP address, after resolving a host name. `None` for other hosts and unresolvable names.
    pub(crate) fn ip(&self, environment: &dyn Environment) -> Option<IpAddr> {
        match self {
            Self::Any(false) => Some(Ipv4Addr::UNSPECIFIED.into()),
            Self::Any(true) => Some(Ipv6Addr::UNSPECIFIED.into()),
            Self::Ip(ip) => Some(*ip),
            Self::Name(name, v6) => environment
                .addresses(name)
                .into_iter()
                .find(|ip| v6.is_none_or(|v6| ip.is_ipv6() == v6)),
            Self::Unix(_) | Self::Abstract(_) | Self::Descriptor(_) => None,
        }
    }
}

/// Parses an address with a single port, or with the `default` port if it has none.
pub(crate) fn socket(
    text: &str,
    default: Option<u16>,
    environment: &dyn Environment,
) -> Result<SocketAddr, String> {
    let address = parse(text, environment)?;
    let ip = address.host.ip(environment).ok_or_else(|| format!("invalid address: '{text}'"))?;
    let port = match (address.port, default) {
        (Port::Range(first, last), _) if first == last => first,
        (Port::None, Some(port)) => port,
        (Port::None, None) => return Err(format!("missing port specification in '{text}'")),
        _ => return Err(format!("expected a single port in '{text}'")),
    };
    Ok(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_address_form_is_parsed() {
        let found = |text: &str| parse_plain(text).map(|it| (it.host, it.port));
        let ip = |text: &str| Host::Ip(text.parse().unwrap());
        for (text, host, port) in [
            (":80", Host::Any(false), Port::Range(80, 80)),
            ("*:80-90", Host::Any(false), Port::Range(80, 90)),
            (":::80", Host::Any(true), Port::Range(80, 80)),
            ("ipv6@:80", Host::Any(true), Port::Range(80, 80)),
            ("[::1]:80", ip("::1"), Port::Range(80, 80)),
            ("[::1]", ip("::1"), Port::None),
            ("::1", ip("::1"), Port::None),
            ("2001:db8::1:80", ip("2001:db8::1"), Port::Range(80, 80)),
            ("198.51.100.1", ip("198.51.100.1"), Port::None),
            ("198.51.100.1:+100", ip("198.51.100.1"), Port::Offset(100)),
            ("web:-1", Host::Name("web".to_owned(), None), Port::Offset(-1)),
            ("/run/x", Host::Unix("/run/x".into()), Port::None),
            ("unix@x", Host::Unix("x".into()), Port::None),
            ("abnsz@x", Host::Abstract(b"x".to_vec()), Port::None),
            ("abns@x", Host::Abstract([&b"x"[..], &[0; 106]].concat()), Port::None),
            ("ip@[::1]:80", ip("::1"), Port::Range(80, 80)),
            ("stream+ipv6@:80", Host::Any(true), Port::Range(80, 80)),
            ("198.51.100.1:80/app", ip("198.51.100.1"), Port::Range(80, 80)),
            ("fd@3", Host::Descriptor(3), Port::None),
        ] {
            assert_eq!(found(text), Ok((host, port)), "{text}");
        }
        for text in ["*:x", ":70000", ":9-8", "fd@x", "foo@:80", "a:b:c:80"] {
            assert!(parse_plain(text).is_err(), "{text}");
        }
        assert_eq!(parse_plain("quic4@:443").unwrap().other_protocol.as_deref(), Some("quic4"));
    }

    #[test]
    fn environment_variables_need_no_quotes() {
        let environment =
            crate::Memory::new().with_variable("H", "198.51.100.1").with_variable("P_1", "80");
        for (text, plain) in [
            ("$H:$P_1", "198.51.100.1:80"),
            ("${H}:${P_1}81", "198.51.100.1:8081"),
            ("$H:${NONE}7", "198.51.100.1:7"),
            ("$H", "198.51.100.1"),
        ] {
            assert_eq!(parse(text, &environment), parse_plain(plain), "{text}");
        }
    }
}
