//! One router's request that the other nodes forward its connections, and what each of them has proved.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::time::Duration;

use control::drain::exchange::Acceptance;

use crate::{Endpoint, Proof};

/// A probe may be lost, or be overtaken by its response, but not this often in a row.
const MAX_FAILED_PROBES: u8 = 3;

#[derive(Clone, Debug)]
pub(crate) struct Offer {
    pub(crate) endpoints: Vec<Endpoint>,
    /// How long the drain may last.
    pub(crate) limit: Duration,
    /// The sequence number of the first message with this offer.
    first_sequence: Option<u64>,
    /// The proof that is assumed for a node before its first response.
    presumed: Proof,
    nodes: BTreeMap<IpAddr, Node>,
}

#[derive(Clone, Debug)]
struct Node {
    name: String,
    /// Why its last response was not an acceptance.
    error: Option<String>,
    /// The best result so far: a path that has worked once does not depend on the current rules.
    proof: Proof,
    failed_probes: u8,
}

impl Node {
    fn forwards(&self) -> bool {
        self.error.is_none() && self.proof == Proof::Received
    }

    /// Why it does not forward, once that is certain.
    fn refusal(&self) -> Option<String> {
        let reason = match (&self.error, self.proof) {
            (Some(error), _) => error,
            _ if self.failed_probes < MAX_FAILED_PROBES => return None,
            (None, Proof::Received) => return None,
            (None, Proof::Filtered) => {
                "this node's firewall drops its packets, as a rule with `fib daddr . iif` does"
            }
            (None, Proof::Missing) => {
                "its frames do not reach this node, as in a routed or cloud network"
            }
        };
        Some(format!("{}: {reason}", self.name))
    }
}

impl Offer {
    pub(crate) fn new(endpoints: Vec<Endpoint>, limit: Duration) -> Self {
        let (first_sequence, presumed, nodes) = Default::default();
        Self { endpoints, limit, first_sequence, presumed, nodes }
    }

    /// The offer of a drain that an earlier process has started, and proved.
    pub(crate) fn resumed(endpoints: Vec<Endpoint>) -> Self {
        Self { presumed: Proof::Received, ..Self::new(endpoints, Duration::ZERO) }
    }

    pub(crate) fn addresses(&self) -> Vec<IpAddr> {
        self.endpoints.iter().map(|it| it.ip).collect()
    }

    /// Records that the message with this sequence number contains the offer.
    pub(crate) fn sent(&mut self, sequence: u64) {
        self.first_sequence.get_or_insert(sequence);
    }

    /// Records a response. If it is from the master, returns whether that forwards, or why not. `held` is the
    /// response's `Acceptance::held`, and `has_probes` says whether the offer requests probes.
    pub(crate) fn responded(
        &mut self,
        (address, sequence): (IpAddr, u64),
        (result, held): (&Result<Acceptance, String>, &HashSet<&IpAddr>),
        proofs: &HashMap<IpAddr, Proof>,
        has_probes: bool,
    ) -> Option<Result<(), String>> {
        self.first_sequence.filter(|first| *first <= sequence)?;
        let node = self.nodes.entry(address).or_insert_with(|| Node {
            name: address.to_string(),
            error: None,
            proof: self.presumed,
            failed_probes: 0,
        });
        let acceptance = result.as_ref().inspect_err(|it| node.error = Some((*it).clone())).ok()?;
        let addresses = || self.endpoints.iter().map(|it| &it.ip);
        node.name.clone_from(&acceptance.name);
        node.error = addresses().find_map(|ip| acceptance.refused.get(ip)).cloned();
        if node.error.is_none() && has_probes {
            let worst = addresses().map(|ip| proofs.get(ip).copied().unwrap_or_default()).min();
            node.proof = node.proof.max(worst.unwrap_or_default());
            node.failed_probes = node.failed_probes.saturating_add(1);
        }
        addresses().find(|ip| held.contains(ip))?;
        node.refusal().map(Err).or(node.forwards().then_some(Ok(())))
    }

    /// The names of the nodes that would forward.
    pub(crate) fn forwarders(&self) -> impl Iterator<Item = &String> {
        self.nodes.values().filter(|it| it.forwards()).map(|it| &it.name)
    }

    /// Whether each of these nodes has accepted or refused.
    pub(crate) fn is_decided(&self, nodes: &[IpAddr]) -> bool {
        let is_final = |it: &Node| it.forwards() || it.refusal().is_some();
        nodes.iter().all(|node| self.nodes.get(node).is_some_and(is_final))
    }

    /// Why none of these nodes would forward; `None`: one would.
    pub(crate) fn obstacle(&self, nodes: &[IpAddr]) -> Option<String> {
        let reason = |node: &IpAddr| {
            let refusal = self.nodes.get(node).and_then(Node::refusal);
            refusal.unwrap_or_else(|| format!("{node}: no response in time"))
        };
        let reasons = || nodes.iter().map(reason).collect::<Vec<_>>().join("; ");
        let is_refused = self.forwarders().next().is_none();
        is_refused.then(|| format!("no node can forward packets ({})", reasons()))
    }
}
