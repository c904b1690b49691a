//! Identifies the program that sent a netlink request.
//!
//! The kernel reports the port ID of the sender's socket. By convention that is a process ID, but in the sender's
//! PID namespace, so it may belong to a different process in ours.

use std::fs;

use sys::process::name_of;

/// Maximum number of descriptors to inspect, because this runs on the timing thread.
const MAX_DESCRIPTORS: usize = 4096;
/// `NETLINK_ROUTE`, as /proc/net/netlink shows it.
const ROUTE: &str = "0";

/// The name (`ps -o comm`) of the process that has this port for addresses, routes and rules in our
/// network namespace; `None` if that is unknown, or it has closed its socket.
pub(super) fn name_by_netlink_port(port: u32) -> Option<String> {
    has_port(port, port).then(|| name_of(port)).flatten()
}

fn has_port(pid: u32, port: u32) -> bool {
    let table = fs::read_to_string("/proc/thread-self/net/netlink").unwrap_or_default();
    let port = port.to_string();
    let inode = table.lines().find_map(|line| {
        // sk Eth Pid Groups Rmem Wmem Dump Locks Drops Inode
        let mut words = line.split_ascii_whitespace().skip(1);
        let is_match = words.next()? == ROUTE && words.next()? == port;
        words.nth(6).filter(|_| is_match)
    });
    let (Some(inode), Ok(open)) = (inode, fs::read_dir(format!("/proc/{pid}/fd"))) else {
        return false;
    };
    let socket = format!("socket:[{inode}]");
    open.take(MAX_DESCRIPTORS)
        .flatten()
        .any(|entry| fs::read_link(entry.path()).is_ok_and(|to| to.as_os_str() == socket.as_str()))
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;

    use nix::sys::socket::{
        AddressFamily, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, socket,
    };

    use super::*;

    #[test]
    fn a_port_belongs_to_the_process_that_has_its_socket() {
        // No process has this id, so no other socket uses the port.
        const PORT: u32 = 1 << 30;
        let own = std::process::id();
        assert!(!has_port(own, PORT));
        let family = AddressFamily::Netlink;
        let route = SockProtocol::NetlinkRoute;
        let opened = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, route).unwrap();
        bind(opened.as_raw_fd(), &NetlinkAddr::new(PORT, 0)).unwrap();
        assert!(has_port(own, PORT));
        assert!(!has_port(std::os::unix::process::parent_id(), PORT));
        assert_eq!(name_by_netlink_port(PORT), None);
        drop(opened);
        assert!(!has_port(own, PORT));
    }
}
