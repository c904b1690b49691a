//! The rules by which this node forwards packets to nodes that drain. It blocks, so it runs on a
//! [thread](super::thread).

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, SocketAddr};

use control::drain::exchange::{Acceptance, Message, Offer};
use netlink::KernelError;
use netlink::nftables::{Forwarder, ForwardingRules, Hop};
use netlink::tcp::Selection;
use sys::arp::{Frame, FrameSocket};
use sys::link_probe::{self, Sample};

use super::connections::{parse_flows, tcp_flows};

/// Where the packets for an address arrive on this node, and how they leave it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Path {
    /// The interface of the address, or the parent of its VMAC.
    pub(super) device: String,
    /// The MAC address of that VMAC. A client may have learned either.
    pub(super) vmac: Option<[u8; 6]>,
    pub(super) hop: Hop,
}

/// The thread's state: a table and its token for each `Message::sender`.
#[derive(Default)]
pub(super) struct Tables {
    all: HashMap<u64, (Forwarder, u64)>,
    /// Later tables come first, because the node that was master last has the connections that are not listed yet.
    serial: u16,
    frames: Option<FrameSocket>,
}

impl Tables {
    /// Installs the rules for the offers that have a path, sends their probes, and completes the response. Returns the
    /// addresses that have rules, and whether the sender is still their master.
    pub(super) fn apply(
        &mut self,
        message: &Message,
        paths: &HashMap<IpAddr, Path>,
        acceptance: &mut Acceptance,
    ) -> HashMap<IpAddr, bool> {
        let offers = message.offers.iter().filter(|it| paths.contains_key(&it.address));
        let offers: Vec<_> = offers.collect();
        let is_outdated = |(table, _): &(Forwarder, u64)| {
            paths.values().any(|it| table.hop(&it.device).is_some_and(|hop| hop != it.hop))
        };
        if offers.is_empty() || self.all.get(&message.sender).is_some_and(is_outdated) {
            self.remove(message.sender);
        }
        if offers.is_empty() {
            return HashMap::new();
        }
        match self.install(message, &offers, paths, &acceptance.held) {
            Ok(token) => {
                acceptance.token = token;
                self.send_probes(&offers, paths, token);
                offers.iter().map(|it| (it.address, it.deadline_in.is_none())).collect()
            }
            Err(error) => {
                self.remove(message.sender);
                let reason = format!(
                    "it cannot install the rules: {error} (it needs Linux 5.12 and nftables for \
                     netdev with fwd, dup and fib)"
                );
                acceptance.refused.extend(offers.iter().map(|it| (it.address, reason.clone())));
                HashMap::new()
            }
        }
    }

    pub(super) fn remove(&mut self, sender: u64) {
        self.all.remove(&sender);
    }

    /// Brings the sender's table up to date, and returns its token.
    fn install(
        &mut self,
        message: &Message,
        offers: &[&Offer],
        paths: &HashMap<IpAddr, Path>,
        held: &[IpAddr],
    ) -> Result<u64, KernelError> {
        let (table, token) = match self.all.entry(message.sender) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(vacant) => {
                let token = RandomState::new().hash_one(message.sender);
                self.serial = self.serial.wrapping_add(1);
                let name = format!("standfast_forward_{token:016x}");
                vacant.insert((Forwarder::create(name, self.serial)?, token))
            }
        };
        let (held, before) = (HashSet::<_>::from_iter(held), table.rules());
        let (mut switching, mut servers) = (HashSet::new(), HashSet::new());
        for Offer { address, switching: ports, servers: peers, .. } in offers {
            // A master cannot start to forward unlisted segments: it may have opened such a connection a moment ago.
            let is_early = !held.contains(address);
            let ports = ports.iter().flatten().map(|&port| SocketAddr::new(*address, port));
            switching.extend(ports.filter(|it| is_early || before.switching.contains(it)));
            servers.extend(peers.iter().filter(|it| is_early || before.servers.contains(it)));
        }
        let local = switching.iter().map(SocketAddr::ip).collect();
        let ours = Selection { local, peers: servers.clone(), transparent_except: None };
        table.update(ForwardingRules {
            theirs: parse_flows(&message.flows).collect(),
            switching,
            servers,
            ours: tcp_flows(&ours)?.collect(),
            addresses: paths.keys().copied().collect(),
            vmacs: paths.values().filter_map(|it| it.vmac).collect(),
        })?;
        for Path { device, hop, .. } in paths.values() {
            if table.hop(device).is_none() {
                table.attach(device, *hop)?;
            }
        }
        Ok(*token)
    }

    /// Sends one probe for each interface and family. The other node notices if there is none.
    fn send_probes(&mut self, offers: &[&Offer], paths: &HashMap<IpAddr, Path>, token: u64) {
        if self.frames.is_none() {
            self.frames = FrameSocket::open().ok();
        }
        let Some(socket) = &self.frames else { return };
        let mut probed = BTreeSet::new();
        for offer in offers.iter().filter(|it| it.switching.is_some()) {
            let hop @ Hop { ifindex, source: from, destination: to } = paths[&offer.address].hop;
            if probed.insert((hop, offer.address.is_ipv4())) {
                let sample =
                    offer.sample.map(|[source, destination]| Sample { source, destination });
                let link = Some(link_probe::frame(from, to, offer.address, token));
                for bytes in
                    [sample.and_then(|it| it.frame(from, to, token)), link].iter().flatten()
                {
                    socket.send(&[Frame { ifindex, bytes }]);
                }
            }
        }
    }
}
