//! Runs the user's own configuration files for two nodes, unchanged and with the addresses that
//! they name.

use std::fmt::Write as _;
use std::fs::{self, Metadata, Permissions};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};

use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::subject::Subject;
use crate::{LabError, Namespace};

/// The number of the machine that hosts all backend servers.
const SERVERS: usize = 3;

/// A file that accompanies a configuration.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct File {
    /// Its path in `/etc/keepalived` or `/etc/haproxy`.
    pub path: String,
    pub text: String,
    /// `None` if the original is world-readable.
    pub guard: Option<Ownership>,
}

impl File {
    /// Copies the file with its permissions, because the user of a script can also read it from outside, through
    /// `/proc/PID/root`.
    fn install(&self, machine: &Namespace) -> Result<(), LabError> {
        machine.write(&self.path, &self.text)?;
        let Some(guard) = self.guard.as_ref() else { return Ok(()) };
        let copy = machine.outer_path(&self.path);
        // This fails without root, where there is only one user.
        let _ = chown(&copy, Some(guard.uid), Some(guard.gid));
        fs::set_permissions(&copy, Permissions::from_mode(guard.mode))
            .map_err(|source| LabError::Io { what: format!("protect {}", self.path), source })
    }
}

/// The owner and mode of a copy that is not world-readable.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Ownership {
    uid: u32,
    gid: u32,
    mode: u32,
}

impl From<&Metadata> for Ownership {
    /// Takes the original file, or the directory that hides it. Users who may enter that directory may read the copy.
    fn from(original: &Metadata) -> Self {
        let mode = original.mode();
        let mode =
            if original.is_dir() { ((mode & 0o110) << 2) | (mode & 0o220) } else { mode & 0o660 };
        Self { uid: original.uid(), gid: original.gid(), mode }
    }
}

/// The files and addresses of one node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Node {
    /// keepalived.conf
    pub failover: String,
    /// haproxy.cfg
    pub proxy: Option<String>,
    /// Scripts, certificates and the like.
    pub files: Vec<File>,
    /// The node's own addresses, each with the index of its link.
    pub addresses: Vec<(usize, IpAddr)>,
}

/// The user's two nodes, and the network that they expect.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct UserSetup {
    /// n1 and n2.
    pub nodes: [Node; 2],
    /// The number of networks that both are in: 1 or 2.
    pub links: usize,
    /// The shared addresses, each with the index of its link.
    pub virtual_ips: Vec<(usize, IpAddr)>,
    /// The backend servers.
    pub servers: Vec<SocketAddr>,
}

impl UserSetup {
    /// Builds the machines and starts everything. The process must be in a sandbox ([`crate::enter`]).
    pub fn build(&self, subjects: [&Subject; 2]) -> Result<Cluster, LabError> {
        let proxies = [subjects[0].proxy()?, subjects[1].proxy()?];
        let all = [subjects[0], subjects[1], &proxies[0], &proxies[1]];
        let mut cluster = Cluster::with_links(SERVERS, self.links, &all)?;
        self.assign_addresses(&cluster)?;
        if !self.servers.is_empty() {
            cluster.start(SERVERS, &proxies[0], &self.web_config())?;
        }
        for (number, (node, subject)) in (1..).zip(self.nodes.iter().zip(subjects)) {
            let machine = cluster.lab().node(number);
            machine.confine()?;
            for file in &node.files {
                file.install(machine)?;
            }
            // Distributions keep the proxy's sockets and the locks of scripts here.
            machine.write("/run/haproxy/.keep", "")?;
            machine.write("/run/lock/.keep", "")?;
            let daemon = subject.with_standard_config();
            machine.write(&daemon.config, &node.failover)?;
            if let Some(config) = &node.proxy {
                let proxy = &proxies[number - 1];
                if !proxy.is_standfast() {
                    crate::demo::bind_early(machine)?;
                }
                cluster.start(number, proxy, config)?;
            }
            cluster.start(number, &daemon, &node.failover)?;
        }
        Ok(cluster)
    }

    /// Assigns each machine its addresses from the files, and adds routes to them on the other machines.
    fn assign_addresses(&self, cluster: &Cluster) -> Result<(), LabError> {
        let lab = cluster.lab();
        let servers: Vec<(usize, IpAddr)> = self.servers.iter().map(|it| (0, it.ip())).collect();
        let addresses_of = |number: usize| match number {
            1 | 2 => self.nodes[number - 1].addresses.as_slice(),
            SERVERS => servers.as_slice(),
            _ => &[],
        };
        let machines: Vec<&Namespace> = lab.nodes().iter().chain([lab.client()]).collect();
        for (number, machine) in (1..).zip(&machines) {
            let mut batch = String::new();
            for (link, ip) in addresses_of(number) {
                let _ = writeln!(batch, "addr replace {ip}/{} dev eth{link}", host_prefix_len(*ip));
            }
            let others = (1..=machines.len()).filter(|it| *it != number).flat_map(addresses_of);
            // Nodes reach a virtual IP through its configured prefix.
            let shared = self.virtual_ips.iter().filter(|_| number > 2);
            for (link, ip) in others.chain(shared) {
                let _ =
                    writeln!(batch, "route replace {ip}/{} dev eth{link}", host_prefix_len(*ip));
            }
            machine.run_with_input(&["ip", "-batch", "-"], &batch)?;
        }
        Ok(())
    }

    /// A haproxy.cfg with one web server per address. Each responds with its address.
    fn web_config(&self) -> String {
        let mut text = "global\n    log stdout format raw daemon\n\ndefaults\n    mode http\n    \
                        timeout client 30s\n"
            .to_owned();
        for (number, address) in self.servers.iter().enumerate() {
            let _ = write!(
                text,
                "\nfrontend server{number}\n    bind {address}\n    \
                 http-request return status 200 content-type text/plain string \"{address}\"\n"
            );
        }
        text
    }
}

const fn host_prefix_len(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_may_enter_a_folder_may_read_the_copies() {
        let folder = tempfile::tempdir().unwrap();
        for (mode, copy) in [(0o710, 0o640), (0o750, 0o640), (0o740, 0o600), (0o700, 0o600)] {
            fs::set_permissions(folder.path(), Permissions::from_mode(mode)).unwrap();
            assert_eq!(Ownership::from(&folder.path().metadata().unwrap()).mode, copy, "{mode:o}");
        }
    }
}
