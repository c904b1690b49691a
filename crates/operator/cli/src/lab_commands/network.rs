//! `standfast lab FILE…`: derives a test network from the user's own configuration files.

use std::fs::{self, Metadata};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use haproxy_cfg::model::Config;
use haproxy_cfg::model::server::{Host, Port};
use inspect::configuration::Checked;
use keepalived_conf::model::vrrp::Transport;
use keepalived_conf::model::{Instance, Model};
use keepalived_conf::tree::{Item, Words};
use lab::own::{File, Ownership, UserSetup};

/// The number of networks in the lab.
const LINKS: usize = 2;
/// The address that replaces the host names of servers.
const SERVERS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 3);
/// The maximum number and size of the files that are copied from the configuration's directory.
const MAX_FILES: usize = 500;
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Reads the files. Returns the test network, and a description of how it differs from the real one.
pub(super) fn plan(paths: &[PathBuf]) -> Result<(UserSetup, String), String> {
    let scope = inspect::configuration::Scope {
        elsewhere: true,
        ..inspect::configuration::Scope::default()
    };
    let (checked, found) = inspect::configuration::read(paths, &scope);
    if let Some((path, error)) = found.unreadable.first() {
        return Err(format!("{}: {error}", path.display()));
    }
    let mut nodes: Vec<&Checked> = checked.iter().filter(|it| it.failover.is_some()).collect();
    match nodes[..] {
        [] => return Err("the lab needs one or two keepalived.conf files".to_owned()),
        // Both nodes use the same file.
        [only] => nodes.push(only),
        [_, _] => {}
        _ => return Err("the lab supports the files of at most two nodes".to_owned()),
    }
    let mut own = UserSetup { links: 1, ..UserSetup::default() };
    let mut notes = Vec::new();
    for (index, checked) in nodes.iter().enumerate() {
        let Some(file) = &checked.failover else { continue };
        let names = interfaces(&file.model);
        own.links = own.links.max(names.len().clamp(1, LINKS));
        let mut tree = file.loaded.tree.clone();
        rename(&mut tree.items, &names);
        let node = &mut own.nodes[index];
        node.failover = tree.to_string();
        node.files = sibling_files(&file.path, "keepalived");
        notes.push(format!("n{} uses {}.", index + 1, file.path.display()));
        let moved: Vec<String> = names
            .iter()
            .enumerate()
            .filter(|(at, name)| **name != device(*at))
            .map(|(at, name)| format!("{name} is renamed to {}.", device(at)))
            .collect();
        notes.extend(moved);
        if let Some(proxy) = &checked.proxy {
            let Some(config) = &proxy.config else {
                let path = proxy.path.display();
                return Err(format!("{path} has errors: run standfast check {path}"));
            };
            if proxy.path.is_dir() {
                return Err(format!(
                    "{}: the lab needs a file, not a directory",
                    proxy.path.display()
                ));
            }
            // The text includes the directories that were named after the file.
            let text = replace_host_names(&config.sources.texts().join("\n"), config);
            node.proxy = Some(if lab::rootless() { unprivileged(&text) } else { text });
            node.files.extend(sibling_files(&proxy.path, "haproxy"));
        }
    }
    addresses(&nodes, &mut own);
    if own.virtual_ips.is_empty() {
        return Err(
            "these files have no valid virtual IP, so there is no failover to test; `standfast \
             check FILE` lists the ignored lines"
                .to_owned(),
        );
    }
    if lab::rootless() {
        notes.push(
            "Running without root: every user named in the files is mapped to root.".to_owned(),
        );
    }
    if !own.servers.is_empty() {
        notes.push(
            "n3 simulates all servers: each response names the server that was requested."
                .to_owned(),
        );
    }
    notes.push("Your scripts are run, but cannot modify this machine's files.".to_owned());
    Ok((own, notes.join("\n")))
}

/// `eth0` or `eth1`. Further interfaces share the last one.
fn device(at: usize) -> String {
    format!("eth{}", at.min(LINKS - 1))
}

/// Interfaces in the order of the virtual routers.
fn interfaces(model: &Model) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    let routers = model.vrrp.iter().filter_map(|it| it.interface.as_deref());
    for name in routers.chain(model.interfaces()) {
        if name != "lo" && names.iter().all(|known| known != name) {
            names.push(name.to_owned());
        }
    }
    names
}

/// Gives interfaces the names that they have in the lab.
fn rename(items: &mut [Item], names: &[String]) {
    for item in items {
        let mut words: Vec<_> = item.args.to_vec();
        let mut changed = false;
        for word in words.iter_mut().chain([&mut item.keyword]) {
            if let Some(at) = names.iter().position(|name| **name == *word.text) {
                word.text = device(at).into();
                changed = true;
            }
        }
        if changed {
            item.args = Words::Many(words.into());
        }
        if let Some(block) = &mut item.block {
            rename(&mut block.items, names);
        }
    }
}

/// Collects the addresses that the nodes and the servers need.
fn addresses(nodes: &[&Checked], own: &mut UserSetup) {
    let models: Vec<&Model> =
        nodes.iter().filter_map(|it| it.failover.as_ref()).map(|it| &it.model).collect();
    for model in &models {
        let names = interfaces(model);
        for instance in &model.vrrp {
            let link = link_of(instance, &names);
            for address in instance.all_addresses() {
                let shared = (link, address.ip());
                if !own.virtual_ips.contains(&shared) {
                    own.virtual_ips.push(shared);
                }
            }
        }
    }
    let is_shared = |ip: IpAddr, own: &UserSetup| own.virtual_ips.iter().any(|(_, it)| *it == ip);
    for (index, model) in models.iter().enumerate() {
        let names = interfaces(model);
        for instance in &model.vrrp {
            let link = link_of(instance, &names);
            own.nodes[index].addresses.extend(instance.source.map(|ip| (link, ip)));
            if let Transport::Unicast { peers } = &instance.transport {
                // If there are several peers, the first is taken as the other node.
                let peer = peers.first().map(|it| (link, it.address));
                own.nodes[1 - index].addresses.extend(peer);
            }
        }
    }
    let configs: Vec<Option<&Config>> =
        nodes.iter().map(|it| it.proxy.as_ref().and_then(|it| it.config.as_ref())).collect();
    for (index, config) in configs.iter().enumerate().filter_map(|(at, it)| Some((at, (*it)?))) {
        let binds = config.proxies.iter().flat_map(|it| &it.binds).flat_map(|it| &it.endpoints);
        for endpoint in binds {
            if let haproxy_cfg::model::bind::Endpoint::Ip(address) = endpoint {
                let ip = address.ip();
                if !ip.is_unspecified() && !ip.is_loopback() && !is_shared(ip, own) {
                    own.nodes[index].addresses.push((0, ip));
                }
            }
        }
    }
    for config in configs.iter().flatten() {
        peers(config, own);
    }
    for node in &mut own.nodes {
        node.addresses.sort_unstable();
        node.addresses.dedup();
    }
    for server in configs.iter().flatten().flat_map(|it| &it.proxies).flat_map(|it| &it.servers) {
        let Port::Fixed(port) = server.address.port else { continue };
        let ip = match &server.address.host {
            Host::Ip(ip) => *ip,
            Host::Name(..) => SERVERS.into(),
            _ => continue,
        };
        let is_node = own.nodes.iter().flat_map(|it| &it.addresses).any(|(_, it)| *it == ip);
        let address = SocketAddr::new(ip, port);
        if !ip.is_loopback() && !is_node && !is_shared(ip, own) && !own.servers.contains(&address) {
            own.servers.push(address);
        }
    }
}

/// Assigns the first two peers to the nodes, by address if possible and otherwise in order. Sets `localpeer`, because
/// the lab's host names differ from the real ones.
fn peers(config: &Config, own: &mut UserSetup) {
    for section in &config.peers {
        for (index, peer) in section.peers.iter().take(own.nodes.len()).enumerate() {
            let Host::Ip(ip) = peer.address.host else { continue };
            let has = |at: &usize| own.nodes[*at].addresses.iter().any(|(_, it)| *it == ip);
            let known: Vec<usize> = (0..own.nodes.len()).filter(has).collect();
            let index = if let [only] = known[..] { only } else { index };
            let node = &mut own.nodes[index];
            if !ip.is_loopback() {
                node.addresses.push((0, ip));
            }
            if let Some(text) = node.proxy.as_mut().filter(|it| !it.contains("localpeer ")) {
                text.insert_str(0, &format!("global\n    localpeer {}\n", peer.name));
            }
        }
    }
}

fn link_of(instance: &Instance, names: &[String]) -> usize {
    let name = instance.interface.as_deref().unwrap_or_default();
    names.iter().position(|it| *it == *name).unwrap_or(0).min(LINKS - 1)
}

/// Replaces the host names of servers with an address, because the lab has no DNS.
fn replace_host_names(text: &str, config: &Config) -> String {
    let mut text = text.to_owned();
    for server in config.proxies.iter().flat_map(|it| &it.servers) {
        if let Host::Name(name, _) = &server.address.host {
            text = text.replace(&format!(" {name}:"), &format!(" {SERVERS}:"));
        }
    }
    text
}

/// The text for a lab without root, where no `uid` or `gid` exists and no limit can be raised for `maxconn`.
/// Lines keep their numbers.
fn unprivileged(text: &str) -> String {
    let is_id = |line: &str| matches!(line.split_whitespace().next(), Some("uid" | "gid"));
    let lines = text.lines().flat_map(|line| [if is_id(line) { "#" } else { "" }, line, "\n"]);
    lines.chain(["global\n    no strict-limits\n"]).collect()
}

/// The scripts, certificates and error pages next to a file, if its directory has the same name as the one in `/etc`. A
/// file elsewhere is taken as a copy of this machine's or its partner's, and gets this machine's files.
fn sibling_files(path: &Path, name: &str) -> Vec<File> {
    let default_folder = PathBuf::from(format!("/etc/{name}"));
    let folder = path.parent().filter(|it| it.file_name().is_some_and(|it| it == name));
    let mut found = Vec::new();
    gather(folder.unwrap_or(&default_folder), &format!("/etc/{name}"), None, &mut found);
    found
}

/// `above`: a parent directory that is not world-accessible.
fn gather(folder: &Path, target: &str, above: Option<&Metadata>, found: &mut Vec<File>) {
    let lacking = |path: &Path, right: u32| {
        fs::metadata(path).ok().filter(|it| it.permissions().mode() & right == 0)
    };
    // The nearer directory counts, unless only the other one excludes its group.
    let closed = lacking(folder, 0o001).into_iter().chain(above.cloned());
    let closed = closed.min_by_key(|it| it.permissions().mode() & 0o010);
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let target = format!("{target}/{}", entry.file_name().to_string_lossy());
        let Ok(kind) = entry.file_type() else { continue };
        let is_small = entry.metadata().is_ok_and(|it| it.len() <= MAX_FILE_BYTES);
        if kind.is_dir() {
            gather(&entry.path(), &target, closed.as_ref(), found);
        } else if kind.is_file() && is_small && found.len() < MAX_FILES {
            let Ok(text) = fs::read_to_string(entry.path()) else { continue };
            let guard = lacking(&entry.path(), 0o004).or_else(|| closed.clone());
            // A script must be runnable, whichever user owns this copy.
            let guard = guard.as_ref().filter(|_| !text.starts_with("#!")).map(Ownership::from);
            found.push(File { path: target, text, guard });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(folder: &Path, name: &str, text: &str) -> PathBuf {
        let path = folder.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path
    }

    #[test]
    fn a_node_finds_its_interface_its_peer_and_its_servers() {
        let root = tempfile::tempdir().unwrap();
        let vrrp = |own: u8, peer: u8| {
            format!(
                "vrrp_instance V {{\n interface ens18\n virtual_router_id 5\n unicast_src_ip \
                 10.1.0.{own}\n unicast_peer {{\n 10.1.0.{peer}\n }}\n virtual_ipaddress {{\n \
                 10.1.0.100/24 dev ens18\n }}\n}}\n"
            )
        };
        let proxy = "defaults\n timeout client 1s\n timeout server 1s\n timeout connect 1s\nlisten w\n \
                     bind 10.1.0.100:80\n bind 10.1.0.1:81\n server a 10.1.0.21:8080\npeers p\n peer \
                     lb2 10.1.0.2:1024\n peer lb1 10.1.0.1:1024\n";
        let files = [
            write(root.path(), "1/keepalived/keepalived.conf", &vrrp(1, 2)),
            write(root.path(), "1/keepalived/check.sh", "#!/bin/sh\n"),
            write(root.path(), "2/keepalived.conf", &vrrp(2, 1)),
            write(root.path(), "1/haproxy.cfg", proxy),
        ];
        let (own, notes) = plan(&[files[0].clone(), files[2].clone()]).unwrap();
        assert!(own.nodes[0].failover.contains("interface eth0"), "{}", own.nodes[0].failover);
        assert!(own.nodes[0].failover.contains("10.1.0.100/24 dev eth0"));
        assert!(notes.contains("ens18 is renamed to eth0."), "{notes}");
        let ip = |last: u8| IpAddr::from([10, 1, 0, last]);
        assert_eq!(own.virtual_ips, [(0, ip(100))]);
        assert_eq!(own.nodes.each_ref().map(|it| it.addresses[0]), [(0, ip(1)), (0, ip(2))]);
        assert!(own.nodes[0].files.iter().any(|it| it.path == "/etc/keepalived/check.sh"));
        let (own, _) = plan(&[files[2].clone(), files[3].clone()]).unwrap();
        assert_eq!(own.servers, [SocketAddr::new(ip(21), 8080)]);
        // Both nodes use the file of 10.1.0.2.
        let peer = own.nodes.each_ref().map(|it| it.proxy.as_deref().unwrap().lines().nth(1));
        assert_eq!(peer, [Some("    localpeer lb2"), Some("    localpeer lb1")]);
    }

    #[test]
    fn keys_stay_private() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("haproxy");
        let permit = |path: &Path, mode: u32| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        };
        for (name, mode) in [("a.pem", 0o600), ("certs/b.pem", 0o644), ("503.http", 0o644)] {
            permit(&write(&folder, name, "text"), mode);
        }
        permit(&folder, 0o755);
        permit(&folder.join("certs"), 0o700);
        let files = sibling_files(&folder.join("haproxy.cfg"), "haproxy");
        assert_eq!(files.len(), 3);
        for file in files {
            assert_eq!(file.guard.is_none(), file.path == "/etc/haproxy/503.http", "{file:?}");
        }
    }

    #[test]
    fn directory_after_haproxy_cfg_is_included() {
        let root = tempfile::tempdir().unwrap();
        let vrrp = "vrrp_instance V {\n interface eth0\n virtual_router_id 5\n \
                    virtual_ipaddress {\n 10.1.0.100\n }\n}\n";
        write(root.path(), "conf.d/b.cfg", "listen b\n bind :81\n");
        let files = [
            write(root.path(), "keepalived.conf", vrrp),
            write(root.path(), "haproxy.cfg", "listen a\n bind :80\n"),
            root.path().join("conf.d"),
        ];
        let (own, _) = plan(&files).unwrap();
        let text = own.nodes[0].proxy.as_deref().unwrap();
        assert!(text.contains("bind :80") && text.contains("bind :81"), "{text}");
    }

    #[test]
    fn keepalived_conf_is_required() {
        let root = tempfile::tempdir().unwrap();
        let proxy = write(root.path(), "h.cfg", "global\n");
        assert!(plan(&[proxy]).unwrap_err().contains("needs one or two keepalived.conf"));
    }
}
