//! `check --pair`: finds settings that must match between the nodes of a group but differ.
//!
//! Mismatched files are a common cause of two MASTERs. Virtual routers are matched across nodes by their identity on
//! the wire (router id, IP version and addresses), not by name or interface.

use std::collections::HashSet;
use std::net::IpAddr;

use findings::source::{Shift, SourceMap, Span};

use crate::checks::election::{priority_range, tracks_of, weight_span};
use crate::checks::setup::{first, password_item};
use crate::diagnostic::{Diagnostic, Election, IntoDiagnostic, Pair};
use crate::model::vrrp::{Auth, HmacMode, OldUnicastChecksum, Transport, Version};
use crate::model::{Family, Instance, Model, Origin};
use crate::tree::Tree;

/// The configuration of one node.
#[derive(Clone, Copy, Debug)]
pub struct Node<'a> {
    pub sources: &'a SourceMap,
    pub tree: &'a Tree,
    pub model: &'a Model,
}

/// The findings, and the merged sources that they refer to.
#[derive(Clone, Debug, Default)]
pub struct Paired {
    pub sources: SourceMap,
    pub diagnostics: Vec<Diagnostic>,
}

/// Compares the nodes. Findings about a single node are not repeated.
#[must_use]
pub fn check(nodes: &[Node<'_>]) -> Paired {
    let mut sources = SourceMap::new();
    let sides: Vec<Side<'_>> = nodes
        .iter()
        .map(|node| Side { node: *node, shift: sources.append(node.sources) })
        .collect();
    let groups = groups(&sides);
    let mut found = Vec::new();
    for group in &groups {
        compare(group, &sides, &mut found);
    }
    sync_groups(&groups, &sides, &mut found);
    announcements(&sides, &mut found);
    Paired { sources, diagnostics: found }
}

/// Reports announced addresses that only one node has. A node need not have all of them.
fn announcements(sides: &[Side<'_>], found: &mut Vec<Diagnostic>) {
    if sides.len() < 2 {
        return;
    }
    let announced = sides.iter().enumerate().flat_map(|(index, side)| {
        let addresses = side.node.model.announcements.iter().flat_map(|it| &it.addresses);
        addresses.map(move |address| (index, address))
    });
    let known: HashSet<_> = announced.clone().map(|(index, it)| (index, it.ip())).collect();
    for (index, address) in announced {
        let ip = address.ip();
        if !(0..sides.len()).any(|other| other != index && known.contains(&(other, ip))) {
            Pair::SingleNode
                .warning(format!("{ip} is announced by one node only"))
                .at(sides[index].shift.span(address.span), "no other node announces it")
                .help("no node serves it while this node is withdrawn")
                .report_to(found);
        }
    }
}

struct Side<'a> {
    node: Node<'a>,
    shift: Shift,
}

/// A virtual router on one node.
#[derive(Clone, Copy)]
struct Member<'a> {
    side: usize,
    instance: &'a Instance,
    model: &'a Model,
    shift: Shift,
    tree: &'a Tree,
}

impl Member<'_> {
    /// The span of a keyword's value, or of the instance's name if the keyword is absent.
    fn at(&self, keyword: &str) -> Span {
        self.span(self.instance.span_of(keyword))
    }

    fn name(&self) -> Span {
        self.span(self.instance.name.span)
    }

    fn span(&self, span: Span) -> Span {
        self.shift.span(span)
    }

    fn addresses(&self) -> HashSet<IpAddr> {
        self.instance.vips.iter().map(crate::model::Address::ip).collect()
    }

    fn peers(&self) -> HashSet<IpAddr> {
        match &self.instance.transport {
            Transport::Unicast { peers } => peers.iter().map(|peer| peer.address).collect(),
            Transport::Multicast { .. } => HashSet::new(),
        }
    }

    /// The span of a keyword within the instance, or else of the instance's name.
    fn block(&self, keyword: &str) -> Span {
        let item = self.tree.instance(&self.instance.name);
        let block = item.and_then(|item| first(item.items(), keyword));
        self.span(block.map_or(self.instance.name.span, |item| item.keyword.span))
    }
}

/// Matches routers across nodes: by addresses, else by router id, else by name. A group has at most one router of each
/// node.
fn groups<'a>(sides: &[Side<'a>]) -> Vec<Vec<Member<'a>>> {
    let mut groups: Vec<Vec<Member<'a>>> = Vec::new();
    for (index, side) in sides.iter().enumerate() {
        let mut unmatched: Vec<Member<'a>> = side
            .node
            .model
            .vrrp
            .iter()
            .map(|instance| Member {
                side: index,
                instance,
                model: side.node.model,
                shift: side.shift,
                tree: side.node.tree,
            })
            .collect();
        type Matcher = fn(&Member<'_>, &Member<'_>) -> bool;
        let overlap: Matcher = |a, b| !a.addresses().is_disjoint(&b.addresses());
        let router: Matcher = |a, b| a.instance.vrid == b.instance.vrid;
        let both: Matcher =
            |a, b| a.instance.vrid == b.instance.vrid && !a.addresses().is_disjoint(&b.addresses());
        let named: Matcher = |a, b| a.instance.name == b.instance.name;
        for matches in [both, overlap, router, named] {
            unmatched.retain(|member| {
                let family = member.instance.family;
                let matching = groups.iter_mut().find(|group| {
                    group.iter().all(|other| other.side != index)
                        && group.iter().any(|o| o.instance.family == family && matches(o, member))
                });
                match matching {
                    Some(group) => {
                        group.push(*member);
                        false
                    }
                    None => true,
                }
            });
        }
        groups.extend(unmatched.into_iter().map(|member| vec![member]));
    }
    groups
}

fn compare(group: &[Member<'_>], sides: &[Side<'_>], found: &mut Vec<Diagnostic>) {
    let Some((one, others)) = group.split_first() else { return };
    if others.is_empty() {
        if sides.len() > 1 {
            Pair::SingleNode
                .warning(format!("`{}` exists on one node only", one.instance.name))
                .at(one.name(), "no other node has its addresses or its router id")
                .help("no other node can take over")
                .report_to(found);
        }
        return;
    }
    for other in others {
        // Different addresses under one id are separate routers, so nothing else needs to match.
        if !identity(one, other, found) {
            continue;
        }
        version(one, other, found);
        interval(one, other, found);
        authentication(one, other, found);
        checksum(one, other, found);
        transport(one, other, found);
        preemption(one, other, found);
        excluded(one, other, found);
        excluded(other, one, found);
    }
    for (i, one) in group.iter().enumerate() {
        for other in group.iter().skip(i + 1) {
            priorities(one, other, found);
            peers(one, other, found);
            peers(other, one, found);
            if !may_differ(sides[one.side].node.sources, sides[other.side].node.sources) {
                copied(one, other, group.len(), found);
            }
        }
    }
    weights(group, found);
    if let [other] = others {
        tracked_peer(one, other, found);
        tracked_peer(other, one, found);
    }
}

/// Compares router ids and addresses. Returns whether both are the same virtual router.
fn identity(one: &Member<'_>, other: &Member<'_>, found: &mut Vec<Diagnostic>) -> bool {
    let (a, b) = (one.instance, other.instance);
    let (ours, theirs) = (one.addresses(), other.addresses());
    let differs = ours.is_disjoint(&theirs) && !ours.is_empty() && !theirs.is_empty();
    if differs && a.vrid == b.vrid && a.name != b.name {
        Pair::SameRouterId
            .warning(format!("router id {} is used for different addresses", a.vrid))
            .at(other.at("virtual_router_id"), format!("`{}`", b.name))
            .also(one.at("virtual_router_id"), format!("`{}`", a.name))
            .help("on a shared network they would be treated as one virtual router")
            .report_to(found);
        return false;
    }
    if a.vrid != b.vrid {
        Pair::RouterId
            .error(format!("router ids {} and {} for the same addresses", a.vrid, b.vrid))
            .at(other.at("virtual_router_id"), "")
            .also(one.at("virtual_router_id"), "")
            .help("both become MASTER; write the same id on all nodes")
            .report_to(found);
    }
    for (has, lacks) in [(one, other), (other, one)] {
        let known = lacks.addresses();
        let mut extra = has.instance.vips.iter().filter(|vip| !known.contains(&vip.ip()));
        let Some(vip) = extra.next() else { continue };
        let mut diagnostic = Pair::AddressList
            .error(format!("{} is a virtual address on one node only", vip.ip()))
            .at(has.span(vip.span), "here")
            .also(lacks.block("virtual_ipaddress"), "not here");
        for vip in extra.take(2) {
            diagnostic = diagnostic.also(has.span(vip.span), "likewise");
        }
        diagnostic.help("list the same addresses on all nodes").report_to(found);
    }
    for vip in &a.vips {
        let counterpart = b.vips.iter().find(|t| t.ip() == vip.ip());
        if let Some(counterpart) =
            counterpart.filter(|_| b.vips.iter().all(|t| t.network != vip.network))
        {
            Pair::AddressList
                .warning(format!("{} has different prefix lengths", vip.ip()))
                .at(other.span(counterpart.span), format!("/{}", counterpart.network.prefix))
                .also(one.span(vip.span), format!("/{}", vip.network.prefix))
                .report_to(found);
        }
    }
    true
}

/// Adverts do not list excluded addresses, so one that is missing shows only after a failover.
fn excluded(has: &Member<'_>, lacks: &Member<'_>, found: &mut Vec<Diagnostic>) {
    let known: HashSet<_> = lacks.instance.all_addresses().map(crate::model::Address::ip).collect();
    for address in has.instance.excluded.iter().filter(|it| !known.contains(&it.ip())) {
        Pair::AddressList
            .warning(format!("{} is an excluded address on one node only", address.ip()))
            .at(has.span(address.span), "here")
            .also(lacks.block("virtual_ipaddress_excluded"), "not here")
            .help("no node holds it while the other node is MASTER")
            .report_to(found);
    }
}

/// Adds labels for both nodes' values of a keyword.
fn both(
    diagnostic: Diagnostic,
    one: &Member<'_>,
    other: &Member<'_>,
    keyword: &str,
    text: impl Fn(&Instance) -> String,
) -> Diagnostic {
    diagnostic.at(other.at(keyword), text(other.instance)).also(one.at(keyword), text(one.instance))
}

fn version(one: &Member<'_>, other: &Member<'_>, found: &mut Vec<Diagnostic>) {
    if one.instance.version != other.instance.version {
        let diagnostic = Pair::Version
            .error("the nodes use different VRRP versions")
            .help("they ignore each other, and both become MASTER");
        let text = |i: &Instance| format!("version {}", i.version.number());
        both(diagnostic, one, other, "version", text).report_to(found);
    }
}

fn interval(one: &Member<'_>, other: &Member<'_>, found: &mut Vec<Diagnostic>) {
    if one.instance.advert_interval != other.instance.advert_interval {
        let message = "the nodes advertise at different intervals";
        let diagnostic = if one.instance.version == Version::V2 {
            Pair::Interval
                .error(message)
                .help("version 2 drops adverts with a different interval: both become MASTER")
        } else {
            Pair::Interval
                .warning(message)
                .help("a BACKUP adopts the interval of the MASTER, so the timing depends on which node is MASTER")
        };
        let text = |i: &Instance| {
            let default = i.origin("advert_int").is_default();
            let written = if default { " (the default)" } else { "" };
            format!("{} s{written}", i.advert_interval.as_secs_f64())
        };
        both(diagnostic, one, other, "advert_int", text).report_to(found);
    }
    if one.instance.down_timer_adverts != other.instance.down_timer_adverts {
        let message = "the nodes wait for a different number of adverts";
        let diagnostic = Pair::DownTimer.advice(message);
        let text = |i: &Instance| i.down_timer_adverts.to_string();
        both(diagnostic, one, other, "down_timer_adverts", text).report_to(found);
    }
}

fn authentication(one: &Member<'_>, other: &Member<'_>, found: &mut Vec<Diagnostic>) {
    const STEPS: &str =
        "switch all nodes to `mode receive-only`, then all to `permissive`, then all to `enforce`";
    let kind = |auth: &Auth| match auth {
        Auth::None => "none",
        Auth::Pass(_) => "PASS",
        Auth::Ah(_) => "AH",
        Auth::Hmac(_) => "auth_hmac",
    };
    let span_of = |m: &Member<'_>| match &m.instance.auth {
        Auth::Hmac(_) => m.block("auth_hmac"),
        Auth::None => m.name(),
        _ => password_item(m.tree, &m.instance.name)
            .and_then(|item| item.arg(0))
            .map_or_else(|| m.block("authentication"), |word| m.span(word.span)),
    };
    let (a, b) = (&one.instance.auth, &other.instance.auth);
    let mismatch = |message: &str, b_text: String, a_text: String| {
        Pair::Authentication
            .error(message)
            .at(span_of(other), b_text)
            .also(span_of(one), a_text)
            .help("they drop each other's adverts, and both become MASTER")
            .help("set the same authentication on both nodes")
    };
    match (a, b) {
        (Auth::None, Auth::None) => {}
        (Auth::Pass(x), Auth::Pass(y)) | (Auth::Ah(x), Auth::Ah(y)) => {
            if x != y {
                found.push(mismatch(
                    "the passwords differ",
                    "this one".into(),
                    "and this one".into(),
                ));
            }
        }
        (Auth::Hmac(x), Auth::Hmac(y)) => {
            let file = |m: &Member<'_>, id| {
                let mut files = m.instance.key_files.iter();
                files.find(|(key, _)| *key == id).map(|(_, path)| path.clone())
            };
            for (signer, verifier) in [(x, y), (y, x)] {
                if signer.mode == HmacMode::ReceiveOnly {
                    if verifier.mode == HmacMode::Enforce {
                        let message =
                            "one node does not sign adverts, but the other requires signatures";
                        found.push(mismatch(message, String::new(), String::new()).help(STEPS));
                    }
                    continue;
                }
                let active = signer.keys.iter().find(|key| key.id == signer.active_key);
                let known = verifier.keys.iter().find(|key| key.id == signer.active_key);
                let id = signer.active_key;
                let message = match (active, known) {
                    (_, None) => format!("key {id} is active on one node and unknown on the other"),
                    (Some(a), Some(b))
                        if a.secret != b.secret || file(one, id) != file(other, id) =>
                    {
                        format!("key {id} is not the same on both nodes")
                    }
                    _ => continue,
                };
                found.push(mismatch(&message, String::new(), String::new()));
                break;
            }
        }
        // A node without `auth_hmac` drops signed adverts because they are too long.
        (Auth::Hmac(hmac), Auth::None) | (Auth::None, Auth::Hmac(hmac)) => {
            if hmac.mode != HmacMode::ReceiveOnly {
                let message = "one node signs its adverts, and the other has no `auth_hmac`";
                found.push(mismatch(message, kind(b).to_owned(), kind(a).to_owned()).help(STEPS));
            }
        }
        _ => found.push(mismatch(
            "the nodes authenticate in different ways",
            kind(b).to_owned(),
            kind(a).to_owned(),
        )),
    }
}

fn checksum(one: &Member<'_>, other: &Member<'_>, found: &mut Vec<Diagnostic>) {
    let (a, b) = (one.instance, other.instance);
    if a.version != Version::V3 || b.version != Version::V3 {
        return;
    }
    if a.family == Family::V4 && a.v3_checksum_as_v2 != b.v3_checksum_as_v2 {
        let diagnostic = Pair::Checksum
            .error("the nodes compute the checksum differently")
            .help("set v3_checksum_as_v2 on all nodes or on none");
        let text = |i: &Instance| {
            let word = if i.v3_checksum_as_v2 { "without" } else { "with" };
            format!("{word} pseudo-header")
        };
        both(diagnostic, one, other, "v3_checksum_as_v2", text).report_to(found);
    }
    let (x, y) = (a.old_unicast_checksum, b.old_unicast_checksum);
    if matches!(
        (x, y),
        (OldUnicastChecksum::Always, OldUnicastChecksum::Never)
            | (OldUnicastChecksum::Never, OldUnicastChecksum::Always)
    ) {
        Pair::Checksum
            .error("one node sends the old checksum, and the other never accepts it")
            .at(other.block("old_unicast_checksum"), "")
            .also(one.block("old_unicast_checksum"), "")
            .report_to(found);
    }
}

fn transport(one: &Member<'_>, other: &Member<'_>, found: &mut Vec<Diagnostic>) {
    let (a, b) = (&one.instance.transport, &other.instance.transport);
    match (a, b) {
        (Transport::Multicast { group: x }, Transport::Multicast { group: y }) if x != y => {
            Pair::Transport
                .error("the nodes use different multicast groups")
                .at(other.block("mcast_dst_ip"), y.to_string())
                .also(one.block("mcast_dst_ip"), x.to_string())
                .help("they do not receive each other's adverts, and both become MASTER")
                .report_to(found);
        }
        (Transport::Unicast { .. }, Transport::Multicast { .. })
        | (Transport::Multicast { .. }, Transport::Unicast { .. }) => {
            let word = |t: &Transport| if t.is_unicast() { "unicast" } else { "multicast" };
            Pair::Transport
                .error("one node uses unicast and the other multicast")
                .at(other.block("unicast_peer"), word(b))
                .also(one.block("unicast_peer"), word(a))
                .help("they do not receive each other's adverts, and both become MASTER")
                .report_to(found);
        }
        _ => {}
    }
}

/// Checks that `from` lists `to` as a unicast peer, and accepts its TTL.
fn peers(from: &Member<'_>, to: &Member<'_>, found: &mut Vec<Diagnostic>) {
    let (Transport::Unicast { peers }, Transport::Unicast { .. }) =
        (&from.instance.transport, &to.instance.transport)
    else {
        return;
    };
    let Some(source) = to.instance.source else { return };
    let (entry, ttl) = (peers.iter().find(|peer| peer.address == source), to.instance.ttl);
    if let Some(min) = entry.and_then(|peer| peer.min_ttl).filter(|min| ttl < *min) {
        Pair::Peers
            .error(format!("the adverts of {source} have too low a TTL for the other node"))
            .at(from.block("unicast_peer"), format!("needs {min}"))
            .also(to.block("unicast_ttl"), format!("sends {ttl}"))
            .help("they are dropped, and both become MASTER")
            .report_to(found);
    }
    if peers.is_empty() || entry.is_some() {
        return;
    }
    Pair::Peers
        .error(format!("{source} is not among the peers of the other node"))
        .at(from.block("unicast_peer"), "not listed here")
        .also(to.at("unicast_src_ip"), "the address of the other node")
        .help("it receives no adverts from this node, and becomes a second MASTER")
        .report_to(found);
}

/// Whether the files may read differently on the real nodes. This check uses one `@ID` and one file per path for both.
fn may_differ(one: &SourceMap, other: &SourceMap) -> bool {
    let is_conditional = |line: &str| line.starts_with('@') && !line.starts_with("@standfast");
    one.files().any(|(_, file)| {
        let is_shared =
            file.included_from().is_some() && other.files().any(|(_, it)| it.path() == file.path());
        is_shared || file.text().lines().map(str::trim_start).any(is_conditional)
    })
}

/// Reports addresses that were copied with the file and cannot be right on both nodes. `nodes` is the size of the
/// group.
fn copied(one: &Member<'_>, other: &Member<'_>, nodes: usize, found: &mut Vec<Diagnostic>) {
    let (a, b) = (one.instance, other.instance);
    if let Some(source) = a.source.filter(|_| a.source == b.source) {
        Pair::Peers
            .error(format!("both nodes send from {source}"))
            .at(other.at("unicast_src_ip"), "")
            .also(one.at("unicast_src_ip"), "")
            .help("a node that lacks this address never takes over; give each its own")
            .report_to(found);
        return;
    }
    // A shared list is fine if it names all nodes. If both source addresses are known, `peers` reports the missing one.
    let (listed, are_known) = (one.peers(), a.source.is_some() && b.source.is_some());
    if !are_known && (1..nodes).contains(&listed.len()) && listed == other.peers() {
        Pair::Peers
            .error("two nodes have the same peers, so one node is left out")
            .at(other.block("unicast_peer"), "")
            .also(one.block("unicast_peer"), "")
            .help("it becomes a second MASTER; on each node, list the other nodes")
            .report_to(found);
    }
}

fn preemption(one: &Member<'_>, other: &Member<'_>, found: &mut Vec<Diagnostic>) {
    let (a, b) = (one.instance, other.instance);
    if a.preempt == b.preempt || a.is_owner() || b.is_owner() {
        return;
    }
    let diagnostic = Pair::Preemption
        .warning("one node preempts and the other does not")
        .help("write nopreempt on all nodes or on none; with `state MASTER` it is dropped");
    let text = |i: &Instance| if i.preempt { "preempts" } else { "does not preempt" }.to_owned();
    both(diagnostic, one, other, "preempt", text).report_to(found);
}

fn priorities(one: &Member<'_>, other: &Member<'_>, found: &mut Vec<Diagnostic>) {
    let value = one.instance.priority;
    if value != other.instance.priority {
        return;
    }
    let diagnostic = if one.instance.is_owner() {
        Pair::TwoOwners
            .error("two nodes own the addresses")
            .help("give one of them a priority below 255")
    } else {
        Pair::EqualPriority
            .warning(format!("both nodes have priority {value}"))
            .help("the higher IP address wins; give one node a higher priority")
    };
    let text = |i: &Instance| match i.origin("priority") {
        Origin::Default => format!("{value}, the default"),
        Origin::Forced(_) => format!("makes it {value}"),
        _ => String::new(),
    };
    both(diagnostic, one, other, "priority", text).report_to(found);
}

/// Reports weights that are too small to make the preferred node lose the election.
fn weights(group: &[Member<'_>], found: &mut Vec<Diagnostic>) {
    let Some(winner) = group.iter().max_by_key(|m| priority_range(m.instance, m.model).max) else {
        return;
    };
    let own = priority_range(winner.instance, winner.model);
    let tracks = tracks_of(winner.instance, winner.model);
    let weighted: Vec<_> = tracks.all().filter(|t| t.weight.value != 0).collect();
    let Some(track) = weighted.first() else { return };
    let next = group
        .iter()
        .filter(|m| m.side != winner.side)
        .max_by_key(|m| priority_range(m.instance, m.model).max);
    let Some(next) = next else { return };
    let runner_up = priority_range(next.instance, next.model);
    // A BACKUP does not preempt a master of its own priority, whatever the addresses are.
    if own.min < runner_up.max || winner.instance.is_owner() {
        return;
    }
    let base = winner.instance.priority;
    let sum = if own.min_terms == base.to_string() {
        format!("{base}")
    } else {
        format!("{} = {}", own.min_terms, own.min)
    };
    let need = own.min - runner_up.max + 1;
    Election::WeightCannotDecide.warning(format!("the weights of `{}` can never cause a failover", winner.instance.name))
        .at(
            winner.span(weight_span(track)),
            format!("if all checks fail, the priority is {sum}"),
        )
        .also(
            next.at("priority"),
            format!("the other node reaches {} at most", runner_up.max),
        )
        .help(format!(
            "subtract at least {need} more, reduce the priority difference, or remove the weight so that a failure causes FAULT"
        )).report_to(found);
}

/// Reports a node that tracks its only peer by BFD, and so is in FAULT exactly when it is needed.
fn tracked_peer(member: &Member<'_>, other: &Member<'_>, found: &mut Vec<Diagnostic>) {
    let mut theirs = member.peers();
    theirs.extend(other.instance.source);
    theirs.extend(other.model.bfd_instances.iter().filter_map(|it| it.source));
    let tracks = tracks_of(member.instance, member.model);
    for track in tracks.bfds.iter().filter(|it| it.weight.value == 0 && !it.weight.reverse) {
        let mut sessions = member.model.bfd_instances.iter();
        if sessions.any(|it| it.name == track.name && theirs.contains(&it.neighbor)) {
            Pair::TrackedPeer
                .warning(format!("`{}` fails together with the other node", member.instance.name))
                .at(member.span(track.name.span), "a session with the other node")
                .help("then no node is MASTER; give it a weight, or track a router instead")
                .report_to(found);
        }
    }
}

/// Checks that routers in one sync group on one node are grouped on all nodes.
fn sync_groups(groups: &[Vec<Member<'_>>], sides: &[Side<'_>], found: &mut Vec<Diagnostic>) {
    for (index, side) in sides.iter().enumerate() {
        for sync in &side.node.model.sync_groups {
            let here: Vec<(&Vec<Member<'_>>, Member<'_>)> = groups
                .iter()
                .filter_map(|group| {
                    let member = group
                        .iter()
                        .find(|m| m.side == index && sync.members.contains(&m.instance.name))?;
                    Some((group, *member))
                })
                .collect();
            let Some(((first, _), rest)) = here.split_first() else { continue };
            for (other_index, other_side) in sides.iter().enumerate() {
                if other_index == index {
                    continue;
                }
                let on_other_node = |group: &[Member<'_>]| {
                    group.iter().find(|m| m.side == other_index).map(|m| {
                        let model = other_side.node.model;
                        (
                            m.name(),
                            model.sync_group_of(&m.instance.name).map(|g| g.name.text.clone()),
                        )
                    })
                };
                let Some((first_name, first_group)) = on_other_node(first) else { continue };
                let differs = rest
                    .iter()
                    .filter_map(|(group, _)| on_other_node(group))
                    .find(|(_, other)| other.is_none() || *other != first_group);
                let Some((name, _)) = differs else { continue };
                Pair::SyncGroup
                    .warning(format!("`{}` groups these instances on only one node", sync.name))
                    .at(side.shift.span(sync.name.span), "grouped here")
                    .also(first_name, "on the other node, this instance")
                    .also(name, "is not grouped with this one")
                    .report_to(found);
            }
        }
    }
}
