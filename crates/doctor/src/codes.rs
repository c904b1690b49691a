//! The codes of findings that need both keepalived.conf and haproxy.cfg, or those of several nodes.

use std::ops::Range;
use std::path::Path;

use findings::{Language, Severity};
use haproxy_cfg::HaProxy;
use keepalived_conf::diagnostic::Keepalived;

findings::family! {
    /// ST01xx: the two files of one node.
    Node {
        Unserved = "ST0101" "unserved-address":
            "keepalived.conf has a virtual IP on which haproxy.cfg listens nowhere, and no virtual_server takes its traffic. Clients are refused there, unless another program serves the address or it is a gateway only.";
        Nowhere = "ST0102" "bind-nowhere":
            "haproxy.cfg listens on an address that is on no interface of this machine and is no virtual IP of keepalived.conf. The start fails, or, with the sysctl ip_nonlocal_bind, nobody ever gets there.";
        WatchesOther = "ST0103" "watches-another-program":
            "VRRP depends on scripts or processes, and none of them looks at the proxy: when the proxy dies, the node keeps the virtual IP and clients are refused. Often the script was copied from a page about another program.";
        ClosedPort = "ST0104" "asks-closed-port":
            "A script that VRRP depends on asks a port of this machine that haproxy.cfg does not open. If no other program does, the check always fails, and the node stays in FAULT or with its lowered priority.";
        AsksMaster = "ST0105" "asks-the-virtual-ip":
            "A script that VRRP depends on asks the virtual IP. On a BACKUP that is the MASTER's proxy, not its own: the check says nothing about the node that runs it, and fails on all nodes at once.";
        Unwatched = "ST0106" "proxy-not-watched":
            "Nothing tells VRRP when the proxy dies: the node keeps the virtual IP, and clients are refused until somebody notices.";
        NeedsNonlocal = "ST0107" "bind-fails-on-backup":
            "HAProxy listens on a virtual IP, which a BACKUP does not have: there HAProxy does not start, and after a failover nobody serves. The sysctl net.ipv4.ip_nonlocal_bind (or net.ipv6.ip_nonlocal_bind) allows it, and so does `transparent` behind `bind`. Standfast's own proxy needs neither: it reads in keepalived.conf that the address will come.";
        NoSection = "ST0109" "no-such-section":
            "`track_proxy` names a frontend or backend that haproxy.cfg does not have. What is not there never serves: the node stays in FAULT, or with its lowered priority.";
        NobodyLeft = "ST0110" "nobody-keeps-the-address":
            "`track_proxy` names a backend without a weight. When its servers are down they are down for all nodes: each goes to FAULT, nobody has the virtual IP, and clients get no answer instead of a 503. With a weight the node whose proxy reaches servers is preferred, and one keeps the address in any case.";
        WatchesFile = "ST0111" "watches-a-file":
            "Given a path, killall and pidof look for processes that run this file, whatever their name. Where haproxy is a link to Standfast, they find the daemon for virtual IPs too: the check never fails, and the node keeps the address without a proxy. Where it is HAProxy's file, and the service standfast-proxy runs, they find nothing: the check always fails.";
        LostSticking = "ST0108" "sticking-not-shared":
            "Clients stay with their server by a stick table that only this node has. After a failover the other node sends them to servers by chance, and sessions that only one server knows are lost. A `peers` section shares the table.";
    }
}

findings::family! {
    /// ST02xx: haproxy.cfg of several nodes of a group.
    Group {
        Listens = "ST0201" "pair-listens":
            "One node listens on a port of the shared address, and another does not: after a failover clients are refused there.";
        Encrypts = "ST0202" "pair-tls":
            "One node speaks TLS on a port, and another does not: after a failover no client understands the answer.";
        Servers = "ST0203" "pair-servers":
            "A backend has other servers on another node. After a failover clients get answers from elsewhere, or none.";
        Cookies = "ST0204" "pair-cookies":
            "The cookie that leads clients back to their server differs between the nodes: after a failover they come to another server, and sessions that only one server knows are lost.";
        Missing = "ST0205" "pair-section":
            "A frontend or backend exists on one node only.";
        Mode = "ST0206" "pair-mode":
            "A proxy speaks HTTP on one node and passes on bytes on another.";
        Limit = "ST0207" "pair-maxconn":
            "One node takes fewer connections than another: it may be overwhelmed by what it takes over.";
    }
}

findings::codes!(Node, Group);

/// Files of both languages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Both;

/// A finding about several files.
pub type Finding = findings::Finding<Both>;

/// Neither of the original programs knows the other's file: they never complain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unnoticed;

impl From<Severity> for Unnoticed {
    fn from(_: Severity) -> Self {
        Self
    }
}

impl Language for Both {
    type Code = Code;
    type Class = Unnoticed;
    const PROGRAM: &'static str = "keepalived";

    fn is_keyword(word: &str) -> bool {
        Keepalived::is_keyword(word) || HaProxy::is_keyword(word)
    }

    fn password(line: &str) -> Option<Range<usize>> {
        HaProxy::password(line).or_else(|| Keepalived::password(line))
    }

    fn log_line(path: &Path, line: u32, message: &str) -> String {
        format!("{}:{line}: {message}", path.display())
    }
}
