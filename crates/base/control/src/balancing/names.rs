//! Parses the notations for virtual and real servers, and matches servers and records against them.

use std::net::{IpAddr, SocketAddr};

use sorting::Arrange as _;

use crate::Record;

/// Selects every server.
pub const ALL: &str = "all";
/// Maximum number of names that an error message lists.
const MAX_LISTED: usize = 8;

/// Which servers a notation selects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerPattern {
    /// `tcp`, `udp`, `sctp`, if given.
    pub protocol: Option<String>,
    /// The address, if it has one.
    pub address: Option<IpAddr>,
    /// The port, if given.
    pub port: Option<u16>,
    /// The firewall mark, if it has one.
    pub mark: Option<u32>,
}

impl ServerPattern {
    /// Parses `198.51.100.1:80`, `tcp:198.51.100.1:80`, `tcp/198.51.100.1:80`, `198.51.100.1 80`,
    /// `[2001:db8::1]:tcp:80`, `2001:db8::1`, `fwmark 3` and similar. Other text results in an
    /// empty value.
    pub fn parse(text: &str) -> Self {
        let text = text.trim();
        let lower = text.to_ascii_lowercase();
        for word in ["fwmark", "fwm"] {
            if let Some(rest) = lower.strip_prefix(word) {
                let digits = rest.trim_start_matches([' ', ':']);
                return Self { mark: digits.parse().ok(), ..Self::default() };
            }
        }
        let mut protocol = None;
        let mut rest = lower.as_str();
        for name in ["tcp", "udp", "sctp"] {
            let after = rest.strip_prefix(name).and_then(|r| r.strip_prefix([':', '/', ' ']));
            if let Some(after) = after {
                protocol = Some(name.to_owned());
                rest = after.trim_start();
                break;
            }
        }
        let (host, port) = match split(rest) {
            Some(parts) => parts,
            None => return Self::default(),
        };
        let mut port = port;
        for name in ["tcp", "udp", "sctp"] {
            let middle = port.and_then(|p| p.strip_prefix(name));
            if let Some(after) = middle.and_then(|p| p.strip_prefix(':')) {
                protocol = Some(name.to_owned());
                port = Some(after);
                break;
            }
        }
        let Ok(address) = host.parse() else { return Self::default() };
        let port = match port.map(str::parse) {
            None => None,
            Some(Ok(port)) => Some(port),
            Some(Err(_)) => return Self::default(),
        };
        Self { protocol, address: Some(address), port, mark: None }
    }

    /// Whether it selects this address and protocol. `protocol` is empty if it does not matter.
    pub fn matches_address(&self, address: SocketAddr, protocol: &str) -> bool {
        self.address == Some(address.ip())
            && self.port.is_none_or(|port| port == address.port())
            && (protocol.is_empty() || self.protocol.as_deref().is_none_or(|p| p == protocol))
    }

    /// Whether it selects the server with this name, in the notation of records: `[10.0.0.2]:tcp:80`,
    /// `[10.0.0.2]:none:80`, `FWM 3 IPv6`.
    pub fn matches_name(&self, name: &str) -> bool {
        let own = || Self::parse(&name.trim_end_matches(" IPv6").replace(":none:", ":"));
        if self.address.is_none() {
            return self.mark.is_some() && self.mark == own().mark;
        }
        let Self { address: Some(ip), port: Some(port), .. } = own() else { return false };
        self.matches_address(SocketAddr::new(ip, port), protocol_in(name))
    }
}

impl Record {
    /// Whether this record concerns the named instance, group, server or backend. The subjects `10.0.0.2:80 of
    /// 198.51.100.1:80` and `app/web1` each concern both of their parts. Virtual and real servers may be written as in
    /// commands.
    pub fn is_about(&self, name: &str) -> bool {
        let wanted = ServerPattern::parse(name);
        // `[GROUP]:0`
        let is_of_group = |part: &str| {
            let group = part.strip_prefix('[').and_then(|rest| rest.split_once("]:"));
            group.is_some_and(|(group, _)| group == name)
        };
        self.subject.as_deref().is_some_and(|subject| {
            let parts = subject.split(" of ").chain(subject.split('/'));
            subject == name
                || parts.into_iter().any(|part| part == name)
                || subject.split(" of ").any(|part| wanted.matches_name(part) || is_of_group(part))
        })
    }
}

/// The protocol in a name such as `[10.0.0.2]:tcp:80`; empty if it has none.
pub(super) fn protocol_in(name: &str) -> &str {
    name.rsplit(':').nth(1).filter(|it| ["tcp", "udp", "sctp"].contains(it)).unwrap_or_default()
}

/// Splits host and port: `[v6]:80`, `v4:80`, `v4 80`, an address alone.
fn split(text: &str) -> Option<(&str, Option<&str>)> {
    if let Some(rest) = text.strip_prefix('[') {
        let (host, after) = rest.split_once(']')?;
        return match after {
            "" => Some((host, None)),
            after => Some((host, Some(after.strip_prefix([':', ' '])?.trim()))),
        };
    }
    if let Some((host, port)) = text.split_once(' ') {
        return Some((host, Some(port.trim())));
    }
    match text.split_once(':') {
        // More than one colon, and not followed by `tcp:80`: an IPv6 address.
        Some((_, rest)) if rest.contains(':') && text.parse::<IpAddr>().is_ok() => {
            Some((text, None))
        }
        Some((host, port)) => Some((host, Some(port))),
        None => Some((text, None)),
    }
}

/// The elements of `all` that `text` selects, or an error message.
pub(super) fn select<'a, T>(
    what: &str,
    text: &str,
    all: &'a [T],
    matches: impl Fn(&T, &str) -> bool,
    name: impl Fn(&T) -> &str,
) -> Result<Vec<&'a T>, String> {
    let found: Vec<_> =
        all.iter().filter(|item| text.trim() == ALL || matches(item, text)).collect();
    if !found.is_empty() {
        return Ok(found);
    }
    if all.is_empty() {
        return Err(format!("there is no {what}"));
    }
    let mut names: Vec<&str> = all.iter().map(&name).collect();
    // Similar names first: by the length of the common prefix, without brackets.
    let plain = |s: &str| s.to_ascii_lowercase().replace(['[', ']'], "");
    let wanted = plain(text);
    let common =
        |name: &&str| plain(name).chars().zip(wanted.chars()).take_while(|(a, b)| a == b).count();
    names.arrange_by_key(|name| std::cmp::Reverse(common(name)));
    let more = names.len().saturating_sub(MAX_LISTED);
    names.truncate(MAX_LISTED);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    Err(format!("there is no {what} `{}`; available: {}{more}", text.trim(), names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::super::{RealServer, Service, Settings, VirtualServer};
    use super::*;

    fn web() -> VirtualServer {
        VirtualServer {
            name: "[198.51.100.1]:tcp:80".into(),
            protocol: "tcp".into(),
            settings: Settings {
                address: Some("198.51.100.1:80".parse().unwrap()),
                ..Settings::default()
            },
            real_servers: vec![RealServer {
                name: "[10.0.0.2]:tcp:80".into(),
                address: Some("10.0.0.2:80".parse().unwrap()),
                found_by: Some("web.example.com:80".into()),
                ..RealServer::default()
            }],
            ..VirtualServer::default()
        }
    }

    #[test]
    fn virtual_server_matches_all_notations() {
        for text in [
            "[198.51.100.1]:tcp:80",
            "198.51.100.1:80",
            "198.51.100.1 80",
            "tcp:198.51.100.1:80",
            "TCP 198.51.100.1:80",
            "tcp/198.51.100.1:80",
            "198.51.100.1",
            " 198.51.100.1 ",
        ] {
            assert!(web().matches_name(text), "{text}");
        }
        for text in [
            "198.51.100.1:81",
            "udp:198.51.100.1:80",
            "198.51.100.2",
            "fwmark 80",
            "",
            ":",
            "[",
            "all",
        ] {
            assert!(!web().matches_name(text), "{text}");
        }
    }

    #[test]
    fn marks_groups_and_ipv6_addresses_match() {
        let settings = Settings { mark: Some(3), ..Settings::default() };
        let mark = VirtualServer { name: "FWM 3".into(), settings, ..VirtualServer::default() };
        assert!(
            mark.matches_name("fwmark 3")
                && mark.matches_name("FWM 3")
                && mark.matches_name("fwm:3")
        );
        assert!(!mark.matches_name("fwmark 4") && !mark.matches_name("fwmark"));
        let group = VirtualServer {
            name: "[WEB]:tcp:0".into(),
            protocol: "tcp".into(),
            services: vec![Service { text: "TCP [2001:db8::1]:80".into(), ..Service::default() }],
            settings: Settings { group: Some("WEB".into()), ..Settings::default() },
            ..VirtualServer::default()
        };
        for text in ["WEB", "2001:db8::1", "[2001:db8::1]:80", "[2001:db8::1]:tcp:80"] {
            assert!(group.matches_name(text), "{text}");
        }
        assert!(!group.matches_name("[2001:db8::1]:81"));
    }

    #[test]
    fn real_server_matches_its_address_and_dns_name() {
        let all = web();
        for text in [
            "10.0.0.2:80",
            "10.0.0.2",
            "web.example.com",
            "web.example.com:80",
            "[10.0.0.2]:tcp:80",
            "all",
        ] {
            assert_eq!(all.select_real_servers(text).map(|r| r.len()), Ok(1), "{text}");
        }
        let error = all.select_real_servers("10.0.0.3").unwrap_err();
        assert_eq!(error, "there is no real server `10.0.0.3`; available: [10.0.0.2]:tcp:80");
    }

    #[test]
    fn error_lists_similar_names_first() {
        let names: Vec<String> = (1..20).map(|n| format!("[10.0.0.{n}]:tcp:80")).collect();
        let error =
            select("real server", "10.0.0.17:8080", &names, |n, t| n == t, |n| n).unwrap_err();
        assert!(error.contains("available: [10.0.0.17]:tcp:80, "), "{error}");
        assert!(error.ends_with("and 11 more"), "{error}");
    }
}
