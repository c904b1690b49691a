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
            "keepalived.conf has a virtual IP that no `bind` in haproxy.cfg listens on and no \
             virtual_server handles. Connections to it are refused, unless another program serves the \
             address or it is only a gateway.";
        UnknownAddress = "ST0102" "bind-nowhere":
            "haproxy.cfg listens on an address that is neither on an interface of this machine nor a \
             virtual IP in keepalived.conf. The proxy fails to start or, with the sysctl ip_nonlocal_bind, \
             receives no traffic on it.";
        WatchesOther = "ST0103" "watches-another-program":
            "VRRP tracks scripts or processes, but none of them checks the proxy. If the proxy dies, the \
             node keeps the virtual IP and clients are refused. Often the script was copied from a guide \
             for another program.";
        ClosedPort = "ST0104" "asks-closed-port":
            "A tracked script connects to a local port that haproxy.cfg does not listen on. Unless another \
             program listens there, the check always fails, and the node stays in FAULT or keeps its \
             lowered priority.";
        ChecksVirtualIp = "ST0105" "asks-the-virtual-ip":
            "A tracked script connects to the virtual IP. On a BACKUP this reaches the MASTER's proxy \
             instead of the local one, so the check does not test the node that runs it and fails on all \
             nodes at once.";
        Unwatched = "ST0106" "proxy-not-watched":
            "VRRP does not track the proxy. If the proxy dies, the node keeps the virtual IP, and clients \
             are refused until an operator intervenes.";
        NeedsNonlocal = "ST0107" "bind-fails-on-backup":
            "HAProxy listens on a virtual IP, which a BACKUP does not have. HAProxy fails to start on that \
             node, so clients are refused after a failover. Set the sysctl net.ipv4.ip_nonlocal_bind (or \
             net.ipv6.ip_nonlocal_bind), or add `transparent` to the `bind` line. Standfast's proxy needs \
             neither, because it reads the virtual IPs from keepalived.conf.";
        NoSection = "ST0109" "no-such-section":
            "`track_proxy` names a frontend or backend that is not in haproxy.cfg. It counts as down, so \
             the node stays in FAULT or keeps its lowered priority.";
        AllNodesFault = "ST0110" "nobody-keeps-the-address":
            "`track_proxy` names a backend without a weight. If its servers are down, they are down for \
             all nodes: every node enters FAULT, no node has the virtual IP, and clients get no response \
             instead of a 503. With a weight, a node whose proxy reaches the servers is preferred, and one \
             node always keeps the address.";
        WatchesFile = "ST0111" "watches-a-file":
            "Given a path, killall and pidof match every process that runs this file, whatever its name. \
             If haproxy is a link to Standfast, they also match the VRRP daemon: the check never fails, \
             and the node keeps the address without a proxy. If the path is HAProxy's binary and \
             standfast-proxy.service is running, they match nothing: the check always fails.";
        TableNotShared = "ST0108" "sticking-not-shared":
            "Session persistence uses a stick table that only this node has. After a failover the other \
             node balances those clients again, and sessions stored on a single server are lost. A `peers` \
             section replicates the table.";
    }
}

findings::family! {
    /// ST02xx: haproxy.cfg of several nodes of a group.
    Group {
        Listens = "ST0201" "pair-listens":
            "One node listens on a port of the shared address and another does not. After a failover, \
             connections to that port are refused.";
        Encrypts = "ST0202" "pair-tls":
            "One node uses TLS on a port and another does not. After a failover, clients of that port fail \
             with protocol errors.";
        Servers = "ST0203" "pair-servers":
            "A backend has different servers on another node. After a failover, requests go to other \
             servers or fail.";
        Cookies = "ST0204" "pair-cookies":
            "The persistence cookie differs between the nodes. After a failover, clients reach a different \
             server, and sessions stored on a single server are lost.";
        Missing = "ST0205" "pair-section":
            "A frontend or backend exists on one node only.";
        Mode = "ST0206" "pair-mode":
            "A proxy section has a different `mode` on another node, such as http on one and tcp on the other.";
        Limit = "ST0207" "pair-maxconn":
            "One node accepts fewer connections than another, so it may be overloaded after a failover.";
        Routing = "ST0208" "pair-routing":
            "A routing rule differs on another node, is missing there, or is in another position: `use_backend`, \
             `default_backend`, `use-server`, `redirect`, `http-request` and the like. After a failover, the same \
             request goes elsewhere. The name and the own addresses of a node may differ, and so may the value \
             that a rule gives to a header other than `Host`.";
        Access = "ST0209" "pair-access":
            "A rule that allows or denies requests, a `userlist` or `stats auth` differs on another node. After a \
             failover, clients are refused, or reach what was protected. Password hashes are compared as text, so \
             use the same hash on all nodes.";
        Acl = "ST0210" "pair-acl":
            "An ACL has another definition on another node, or a map or ACL file has other entries. The rules \
             that use it match other requests after a failover.";
        Verify = "ST0211" "pair-client-certificates":
            "The nodes verify client certificates differently on the same port: `verify`, the CAs, the CRLs or \
             the ignored errors differ. After a failover, clients are refused, or admitted without a valid \
             certificate.";
    }
}

findings::codes!(Node, Group);

/// Files of both languages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Both;

/// A finding about several files.
pub type Finding = findings::Finding<Both>;

/// Keepalived and HAProxy do not read each other's file, so neither reports these findings.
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
