//! The URL of a service to which the proxy sends its own requests.

/// The parts of an HTTP or HTTPS URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    pub is_https: bool,
    /// The host, with the port if the URL has one.
    pub authority: String,
    /// A name or an address, without brackets.
    pub host: String,
    /// The port, or the default of the scheme.
    pub port: u16,
    /// The path and the query. It starts with `/`.
    pub target: String,
}

impl Url {
    /// Splits a URL. `None`: it has another scheme, no host, or an invalid port.
    pub fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let is_https = scheme.eq_ignore_ascii_case("https");
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (host, port) = Self::split_authority(authority);
        let default_port = if is_https { 443 } else { 80 };
        let port = port.map_or(Some(default_port), |port| port.parse().ok())?;
        let target = format!("/{}", target.strip_prefix('/').unwrap_or(target));
        let is_valid = (is_https || scheme.eq_ignore_ascii_case("http")) && !host.is_empty();
        let (authority, host) = (authority.to_owned(), host.to_owned());
        is_valid.then_some(Self { is_https, authority, host, port, target })
    }

    /// Splits `host[:port]` or `[address][:port]`.
    pub fn split_authority(authority: &str) -> (&str, Option<&str>) {
        match authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            Some((host, port)) => (host, port.strip_prefix(':')),
            None => authority
                .split_once(':')
                .map_or((authority, None), |(host, port)| (host, Some(port))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_split_into_scheme_host_port_and_target() {
        let parts = |text| {
            let Url { is_https, host, port, target, .. } = Url::parse(text)?;
            Some(format!("{is_https} {host} {port} {target}"))
        };
        assert_eq!(parts("https://ca.example/dir").unwrap(), "true ca.example 443 /dir");
        assert_eq!(parts("http://[::1]:14000").unwrap(), "false ::1 14000 /");
        assert_eq!(parts("https://127.0.0.1:1/a?b").unwrap(), "true 127.0.0.1 1 /a?b");
        assert_eq!(parts("HTTP://a:1?b/c").unwrap(), "false a 1 /?b/c");
        assert_eq!(parts("ftp://a/"), None);
        assert_eq!(parts("https://a:b/"), None);
    }
}
