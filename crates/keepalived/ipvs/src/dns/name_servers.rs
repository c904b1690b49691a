//! Queries the name servers and search domains of `resolv.conf` in the same order as the C library.
//! By default the resolver would use the faster of two name servers, and try the next domain after
//! a server failure.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RecordType};
use hickory_resolver::{Resolver, system_conf};

use super::{FALLBACK_DELAY, Scoped, system_hosts};

/// The name servers and search domains of a lookup.
#[derive(Clone, Debug)]
pub struct NameServers {
    /// One for each name server, in their order; at least one.
    pub resolvers: Vec<Resolver<Scoped<TokioRuntimeProvider>>>,
    /// The search domains for a name without a trailing dot.
    pub search: Vec<Name>,
}

impl NameServers {
    /// Parses a `resolv.conf`. If it has no name server, this machine is used.
    pub(super) fn parse(text: &str) -> Result<Self, NetError> {
        let text = text.lines().map(with_valid_domains).collect::<Vec<_>>().join("\n");
        // The resolver rejects a file without a name server. The real ones come from `addresses`.
        let (config, mut options) =
            system_conf::parse_resolv_conf(format!("{text}\nnameserver 127.0.0.1\n"))?;
        options.timeout = options.timeout.max(Duration::from_secs(1));
        options.cache_size = 0;
        options.use_hosts_file = ResolveHosts::Never;
        let search = domains(config);
        let hosts = Arc::new(system_hosts());
        let mut resolvers = Vec::new();
        for (ip, scope) in addresses(&text) {
            let config = ResolverConfig::from_name_servers(vec![NameServerConfig::udp_and_tcp(ip)]);
            let runtime = Scoped::new(TokioRuntimeProvider::default(), scope);
            let mut builder = Resolver::builder_with_config(config, runtime);
            builder.options_mut().clone_from(&options);
            let mut resolver = builder.build()?;
            resolver.set_hosts(Arc::clone(&hosts));
            resolvers.push(resolver);
        }
        Ok(Self { resolvers, search })
    }

    /// A copy that starts with the name server at `index`.
    pub(super) fn starting_at(&self, index: usize) -> Self {
        let mut rotated = self.clone();
        rotated.resolvers.rotate_left(index);
        rotated
    }

    /// Queries the first name server for each full name until one has records.
    pub(super) async fn records(&self, name: &Name, kind: RecordType) -> Result<Lookup, NetError> {
        let mut names = self.full_names(name);
        let is_itself = |full: &Name| full.num_labels() == name.num_labels();
        loop {
            let full = names.remove(0);
            let error = match self.resolvers[0].lookup(full.clone(), kind).await {
                result if names.is_empty() => return result,
                Ok(found) if !found.answers().is_empty() => return Ok(found),
                Ok(_) | Err(NetError::Dns(DnsError::NoRecordsFound(_))) => continue,
                Err(error) => error,
            };
            // In the next domain the name may belong to another host, so try that only after a negative response or
            // SERVFAIL.
            let tries_next_domain = is_itself(&full)
                || matches!(error, NetError::Dns(DnsError::ResponseCode(ResponseCode::ServFail)));
            match self.query_others(&full, kind).await {
                Some(Ok(found)) => return Ok(found),
                None if !tries_next_domain => names.retain(is_itself),
                _ => {}
            }
            if names.is_empty() {
                return Err(error);
            }
        }
    }

    /// Queries the other name servers for a name on which the first one failed. Returns their records or negative
    /// response.
    async fn query_others(
        &self,
        name: &Name,
        kind: RecordType,
    ) -> Option<Result<Lookup, NetError>> {
        for other in &self.resolvers[1..] {
            match tokio::time::timeout(FALLBACK_DELAY, other.lookup(name.clone(), kind)).await {
                Ok(Ok(found)) if !found.answers().is_empty() => return Some(Ok(found)),
                Ok(negative @ Err(NetError::Dns(DnsError::NoRecordsFound(_)))) => {
                    return Some(negative);
                }
                _ => {}
            }
        }
        None
    }

    /// The name in each domain, and by itself: first if it has `ndots` dots, else last.
    fn full_names(&self, name: &Name) -> Vec<Name> {
        let domains = if name.is_fqdn() { &[][..] } else { &self.search };
        let mut names: Vec<_> =
            domains.iter().filter_map(|it| name.clone().append_domain(it).ok()).collect();
        let is_first = usize::from(name.num_labels()) > self.resolvers[0].options().ndots
            || name.is_localhost();
        let mut itself = name.clone();
        itself.set_fqdn(true);
        names.insert(if is_first { 0 } else { names.len() }, itself);
        names
    }
}

/// A line of `resolv.conf` without invalid domains, for which the resolver would refuse the whole file. A leading dot is
/// ignored, as in the C library.
fn with_valid_domains(line: &str) -> String {
    let words: Vec<_> = words(line).collect();
    if !matches!(words[..], ["search" | "domain", _, ..]) {
        return line.to_owned();
    }
    let valid: Vec<_> = words[1..]
        .iter()
        .map(|&word| word.strip_prefix('.').filter(|rest| !rest.is_empty()).unwrap_or(word))
        .filter(|word| Name::from_str_relaxed(word).is_ok())
        .collect();
    // Without any domain, the domain of this machine's host name would be searched.
    let domains = if valid.is_empty() { ".".to_owned() } else { valid.join(" ") };
    format!("{} {domains}", words[0])
}

/// The words of a line before its comment.
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(['#', ';']).take(1).flat_map(str::split_whitespace)
}

/// The name servers, or else this machine, each with the index of the interface after its `%`, or 0. The resolver would
/// drop the interface, and the whole line for a name such as `br-lan`.
fn addresses(text: &str) -> Vec<(IpAddr, u32)> {
    let mut found: Vec<(IpAddr, u32)> = text.lines().filter_map(address).collect();
    if found.is_empty() {
        found.push((Ipv4Addr::LOCALHOST.into(), 0));
    }
    found
}

fn address(line: &str) -> Option<(IpAddr, u32)> {
    let mut words = words(line);
    let word = words.next().filter(|word| *word == "nameserver").and(words.next())?;
    let Some((ip, interface)) = word.split_once('%') else {
        return Some((word.parse().ok()?, 0));
    };
    let scope = sys::link_state::index_of(interface).or_else(|| interface.parse().ok());
    Some((IpAddr::V6(ip.parse().ok()?), scope.unwrap_or(0)))
}

/// The domains to search.
fn domains(config: ResolverConfig) -> Vec<Name> {
    let (domain, mut search, _) = config.into_parts();
    // A `search` line replaces the domain of this machine's name.
    if search.is_empty() {
        search.extend(domain);
    }
    search
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddrV6, UdpSocket};
    use std::process::Command;

    use super::*;

    #[test]
    fn name_servers_keep_their_order() {
        let text = "nameserver 203.0.113.2\nnameserver 203.0.113.1\n";
        let queried: Vec<_> = addresses(text).iter().map(|(ip, _)| ip.to_string()).collect();
        assert_eq!(queried, ["203.0.113.2", "203.0.113.1"]);
    }

    #[test]
    fn link_local_name_server_is_queried_on_its_interface() {
        testkit::in_namespaces(testkit::CloneFlags::CLONE_NEWNET, || {
            let ip = |words: &str| {
                assert!(Command::new("ip").args(words.split(' ')).status().unwrap().success());
            };
            ip("link add eth1 type veth peer name br-lan");
            for name in ["eth1", "br-lan"] {
                ip(&format!("link set {name} up"));
                ip(&format!("addr add fe80::53/64 dev {name} nodad"));
            }
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            for name in ["eth1", "br-lan"] {
                let scope = sys::link_state::index_of(name).unwrap();
                let address = SocketAddrV6::new("fe80::53".parse().unwrap(), 53, 0, scope);
                let socket = UdpSocket::bind(address).unwrap();
                // This name server responds to one query with NXDOMAIN.
                std::thread::spawn(move || {
                    let mut message = [0_u8; 512];
                    let (length, from) = socket.recv_from(&mut message).unwrap();
                    message[2..4].copy_from_slice(&[0x81, 0x83]);
                    socket.send_to(&message[..length], from).unwrap();
                });
                let answer = runtime.block_on(async {
                    let text = format!("nameserver fe80::53%{name}\n");
                    let servers = NameServers::parse(&text).unwrap();
                    let query_name: Name = "web.example.net.".parse().unwrap();
                    servers.records(&query_name, RecordType::A).await
                });
                let is_negative = matches!(answer, Err(NetError::Dns(DnsError::NoRecordsFound(_))));
                assert!(is_negative, "{name}: {answer:?}");
            }
        });
    }

    #[tokio::test]
    async fn each_name_server_gets_a_resolver_and_localhost_is_the_default() {
        let two = "nameserver 203.0.113.2\nnameserver 203.0.113.1\n";
        for (text, count) in [("", 1), ("search a.example", 1), (two, 2)] {
            assert_eq!(NameServers::parse(text).unwrap().resolvers.len(), count, "{text}");
        }
    }

    #[tokio::test]
    async fn search_line_overrides_domain_line() {
        let servers = NameServers::parse("domain a.example\nsearch b.example c.example\n").unwrap();
        let names_for = |name: &str| -> Vec<String> {
            servers.full_names(&name.parse().unwrap()).iter().map(Name::to_ascii).collect()
        };
        assert_eq!(names_for("w"), ["w.b.example.", "w.c.example.", "w."]);
        assert_eq!(names_for("w.x"), ["w.x.", "w.x.b.example.", "w.x.c.example."]);
        assert_eq!(names_for("w."), ["w."]);
    }

    #[tokio::test]
    async fn invalid_settings_are_tolerated_as_in_the_c_library() {
        let text = "search .a.example ~. b.example # old\noptions timeout:0\n";
        let servers = NameServers::parse(text).unwrap();
        let domains: Vec<_> = servers.search.iter().map(Name::to_ascii).collect();
        assert_eq!(domains, ["a.example", "b.example"]);
        assert_eq!(servers.resolvers[0].options().timeout, Duration::from_secs(1));
        assert_eq!(NameServers::parse("domain ~").unwrap().search, [Name::root()]);
    }
}
