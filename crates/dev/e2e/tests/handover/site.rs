//! Nodes with a proxy and a local program behind an IPv4 and an IPv6 address, which move as the sync group `WEB`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Deref;
use std::time::Duration;

use e2e::Outcome;
use lab::capture::CapturedFrame;
use lab::cluster::Cluster;
use lab::group;
use lab::packet::Packet;
use lab::subject::{KEEPALIVED_CONF, Subject};

use crate::handover::client::{Client, Connection, HOST, Protocol, Response};
use crate::handover::origin::{self, Origin};

pub(crate) const ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(198, 51, 100, 100)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x100)),
];

const PEM: &str = "/etc/haproxy/site.pem";

/// How the nodes are configured.
#[derive(Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    /// Whether the nodes have `api_node` and `api_token`.
    pub(crate) is_group: bool,
    /// Whether the proxy binds the virtual IPs, and not the wildcard addresses.
    pub(crate) binds_addresses: bool,
    /// Additional lines for `global_defs`, each `vrrp_instance` and the `vrrp_sync_group`.
    pub(crate) global: &'static str,
    pub(crate) instance: &'static str,
    pub(crate) sync_group: &'static str,
    /// Additional sections for haproxy.cfg.
    pub(crate) proxy: &'static str,
}

impl Setup {
    pub(crate) const PAIR: Self = Self {
        nodes: 2,
        is_group: true,
        binds_addresses: false,
        global: "",
        instance: "",
        sync_group: "",
        proxy: "",
    };
    pub(crate) const VMAC: Self =
        Self { instance: "use_vmac", binds_addresses: true, ..Self::PAIR };

    /// The keepalived.conf of a node. Priorities are 200, 180 and so on.
    pub(crate) fn keepalived_conf(self, number: usize) -> String {
        let Self { global, instance, sync_group, .. } = self;
        let api = if self.is_group { group::settings(number, self.nodes) } else { String::new() };
        let priority = 220 - 20 * number;
        let router = |name: &str, id: u8, address: &str| {
            format!(
                "vrrp_instance {name} {{\n interface eth0\n version 3\n virtual_router_id {id}\n \
                 priority {priority}\n {instance}\n virtual_ipaddress {{\n  {address}\n }}\n}}\n"
            )
        };
        format!(
            "global_defs {{\n router_id lb{number}\n{api} {global}\n}}\n\
             vrrp_sync_group WEB {{\n group {{\n  WEB4\n  WEB6\n }}\n {sync_group}\n}}\n{}{}",
            router("WEB4", 51, &format!("{}/24", ADDRESSES[0])),
            router("WEB6", 52, &format!("{}/64", ADDRESSES[1])),
        )
    }

    fn haproxy_cfg(self) -> String {
        let [v4, v6] = match self.binds_addresses {
            true => [ADDRESSES[0].to_string(), format!("[{}]", ADDRESSES[1])],
            false => ["0.0.0.0", "[::]"].map(str::to_owned),
        };
        let bind = |port: u16, options: &str| {
            format!(" bind {v4}:{port} {options}\n bind {v6}:{port} v6only {options}\n")
        };
        let tls = format!("ssl crt {PEM}");
        format!(
            "defaults\n timeout connect 10s\n timeout client 5m\n timeout server 5m\n retries 0\n\
             listen db\n mode tcp\n{}{} server origin 198.51.100.9:8000\n\
             listen web\n mode http\n{}{} bind quic4@{v4}:443 {tls} alpn h3\n \
             bind quic6@{v6}:443 v6only {tls} alpn h3\n server origin 198.51.100.9:8080\n{}",
            bind(5000, ""),
            bind(5001, &tls),
            bind(80, ""),
            bind(443, &format!("{tls} alpn h2")),
            self.proxy,
        )
    }
}

pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    pub(crate) client: Client,
    pub(crate) origin: Origin,
    setup: Setup,
}

impl Site {
    /// Starts everything, and waits until lb1 is the master.
    pub(crate) fn start(setup: Setup) -> Outcome<Self> {
        let mut site = Self::build(setup)?;
        site.start_daemons()?;
        Ok(site)
    }

    /// Starts everything but the daemons.
    pub(crate) fn build(setup: Setup) -> Outcome<Self> {
        let proxy = e2e::standfast()?.proxy()?;
        let mut cluster = Cluster::build(setup.nodes, &[&proxy, &e2e::keepalived()?], false)?;
        let machine = cluster.lab().client();
        machine.command(&format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 \
             -subj /CN={HOST} -addext subjectAltName=DNS:{HOST} -addext basicConstraints=CA:FALSE \
             -keyout /run/key -out /run/certificate"
        ))?;
        let certificate = machine.read("/run/certificate");
        let pem = machine.read("/run/key") + &certificate;
        let (client, origin) = (Client::start(machine, &certificate)?, Origin::start(machine)?);
        for number in 1..=setup.nodes {
            let node = cluster.node(number);
            group::write_token(node, group::TOKEN)?;
            node.write(PEM, &pem)?;
            // The proxy reads it for the addresses that it may bind before they exist.
            node.write(KEEPALIVED_CONF, &setup.keepalived_conf(number))?;
            origin::start_local(node, number)?;
            cluster.start(number, &proxy, &setup.haproxy_cfg())?;
        }
        Ok(Self { cluster, client, origin, setup })
    }

    pub(crate) fn start_daemons(&mut self) -> Outcome {
        let (daemon, since) = (e2e::standfast()?, self.now());
        (1..=self.setup.nodes).try_for_each(|number| self.start_daemon(number, &daemon))?;
        self.wait_master(1, since)?;
        (2..=self.setup.nodes).try_for_each(|number| self.wait_backup(number, 1))
    }

    pub(crate) fn start_daemon(&mut self, number: usize, daemon: &Subject) -> Outcome {
        self.cluster.start(
            number,
            &daemon.with_standard_config(),
            &self.setup.keepalived_conf(number),
        )?;
        Ok(())
    }

    /// Runs `standfast handover WEB OPTIONS` on a node, and waits until `successor` is the master. Returns the output.
    pub(crate) fn hand_over(
        &self,
        number: usize,
        options: &str,
        successor: usize,
    ) -> Outcome<String> {
        let since = self.now();
        let output = self.run(number, &format!("handover WEB {options}"))?.assert_exit(0, &[]);
        self.wait_master(successor, since)?;
        Ok(output)
    }

    /// Waits until a node has announced both addresses after `since`.
    pub(crate) fn wait_master(&self, number: usize, since: Duration) -> Outcome {
        Ok(self.until(&format!("lb{number} announces the addresses"), || {
            ADDRESSES.iter().all(|it| self.claimants(*it, since).contains(&format!("n{number}")))
        })?)
    }

    /// Waits until both instances of a node receive the adverts of `master`.
    pub(crate) fn wait_backup(&self, number: usize, master: usize) -> Outcome {
        let priority = format!("(prio {})", 220 - 20 * master);
        Ok(self.until(&format!("lb{number} follows lb{master}"), || {
            let status = self.node(number).output(&["/run/lab/standfast", "status"]);
            let follows = |line: &&str| line.contains("BACKUP") && line.contains(&priority);
            status.is_ok_and(|text| text.lines().filter(follows).count() == ADDRESSES.len())
        })?)
    }

    /// The machines that have sent ARP or a neighbour advertisement for `address` after `since`.
    fn claimants(&self, address: IpAddr, since: Duration) -> BTreeSet<String> {
        let claims = |seen: &&CapturedFrame| match &seen.packet {
            Packet::Arp(arp) => address == arp.sender,
            Packet::Neighbor(advertisement) => address == advertisement.target,
            Packet::Advert(_) | Packet::Bfd(_) => false,
        };
        self.lab().frames().with_entries(|frames| {
            let recent = frames.iter().filter(|seen| seen.at >= since);
            recent.filter(claims).map(|seen| seen.node.clone()).collect()
        })
    }

    /// Opens a connection of each protocol to each address, and checks that they reach node `number`.
    pub(crate) fn open(&self, protocols: &[Protocol], number: usize) -> Outcome<Vec<Connection>> {
        let mut connections = Vec::new();
        for address in ADDRESSES {
            for &protocol in protocols {
                connections.push(self.client.open(protocol, address)?);
            }
        }
        self.expect_served(&mut connections, number)?;
        Ok(connections)
    }

    /// Checks that all connections work, through node `number`.
    pub(crate) fn expect_served(&self, connections: &mut [Connection], number: usize) -> Outcome {
        connections.iter_mut().try_for_each(|connection| match connection.exchange() {
            Response::Node(node) if node == number => Ok(()),
            other => Err(format!("{connection}: {other:?}, not lb{number}").into()),
        })
    }

    /// Checks that all connections are reset or closed, although their clients send nothing.
    pub(crate) fn expect_closed(&self, connections: Vec<Connection>) -> Outcome {
        connections.into_iter().try_for_each(|mut connection| match connection.receive() {
            Response::Closed(_) => Ok(()),
            other => Err(format!("{connection}: {other:?}, not closed").into()),
        })
    }

    /// Checks that clients that continue to send get a reset instead of a timeout.
    pub(crate) fn expect_reset(&self, connections: Vec<Connection>) -> Outcome {
        connections.into_iter().try_for_each(|mut connection| {
            let is_end = |response: &Response| !matches!(response, Response::Node(_));
            let what = format!("{connection} ends");
            match self.until(&what, || Some(connection.exchange()).filter(is_end))? {
                Response::Closed(_) => Ok(()),
                other => Err(format!("{connection}: {other:?}, not reset").into()),
            }
        })
    }

    /// Makes all machines resolve their neighbours again, and checks that only `master` claims the addresses and that the
    /// connections of node `number` continue.
    pub(crate) fn expect_one_owner(
        &self,
        master: usize,
        connections: &mut [Connection],
        number: usize,
    ) -> Outcome {
        let since = self.now();
        for machine in [self.node(number), self.lab().client()] {
            machine.command("ip neigh flush all")?;
        }
        self.expect_served(connections, number)?;
        self.open(&[Protocol::Local], master)?;
        self.wait_master(master, since)?;
        for address in ADDRESSES {
            let claimants = Vec::from_iter(self.claimants(address, since));
            assert_eq!(claimants, [format!("n{master}")], "ARP or advertisements for {address}");
        }
        Ok(())
    }

    /// Waits until the switch is complete, so that a node forwards only listed connections.
    pub(crate) fn wait_listed(&self, number: usize) -> Outcome {
        Ok(self.until("the connections are listed", || {
            let rules = self.node(number).command("nft list ruleset").unwrap_or_default();
            rules.contains("elements = { tcp .")
                && !rules.contains("elements = { 198.51.100.100 . ")
        })?)
    }

    /// Waits until a node has neither the addresses nor forwarding rules.
    pub(crate) fn wait_released(&self, number: usize) -> Outcome {
        self.wait_no_addresses(number)?;
        self.wait_no_forwarding(number)
    }

    pub(crate) fn wait_no_addresses(&self, number: usize) -> Outcome {
        let [v4, v6] = ADDRESSES.map(|it| it.to_string());
        self.wait_without(
            number,
            "ip address; ip route show table local; ip -6 route show table local",
            &[&v4, &v6],
        )
    }

    pub(crate) fn wait_no_forwarding(&self, number: usize) -> Outcome {
        self.wait_without(number, "nft list ruleset", &["fwd"])
    }

    /// Waits until the output of a shell command has none of `parts`.
    fn wait_without(&self, number: usize, command: &str, parts: &[&str]) -> Outcome {
        Ok(self.until(&format!("lb{number} has no {parts:?}"), || {
            let text = self
                .node(number)
                .run_with_input(&["sh", "-ec", command], "")
                .map_err(|it| it.to_string())?;
            if parts.iter().any(|part| text.contains(part)) { Err(text) } else { Ok(()) }
        })?)
    }

    pub(crate) fn wait_servers_closed(&self) -> Outcome {
        Ok(self.until("the proxies close their server connections", || {
            self.origin.connections() == 0
        })?)
    }
}

impl Deref for Site {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}
