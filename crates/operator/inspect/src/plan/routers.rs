//! The effects of a new configuration on virtual routers and their addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use control::Snapshot;
use control::snapshot::{AnnouncementState, Instance as Live, State};
use keepalived_conf::model::{Address, Instance, Model};

use super::blocks::PLACEHOLDER;
use super::{Change, SPLIT_BRAIN_WARNING};

/// Compares two models; the snapshot has the current state of the routers.
pub(super) fn compare(old: &Model, new: &Model, snapshot: Option<&Snapshot>) -> Vec<Change> {
    let mut changes = Vec::new();
    for before in &old.vrrp {
        let live = snapshot
            .and_then(|snapshot| snapshot.instances.iter().find(|it| before.name == *it.name));
        match new.vrrp.iter().find(|after| is_same(before, after)) {
            Some(after) => compare_instance(before, after, new, live, &mut changes),
            None => changes.push(removal(before, new, live)),
        }
    }
    for after in new.vrrp.iter().filter(|after| !old.vrrp.iter().any(|it| is_same(it, after))) {
        let addresses = list(after.all_addresses().map(Address::ip));
        let what = format!("new, priority {}, {addresses}", after.priority);
        // A new instance may take its addresses from another node, and adds routes and firewall rules.
        changes.push(Change::added(subject(after), what));
    }
    changes
}

/// The addresses that no `announce_instance` has any more. A reload takes them away without draining.
pub(super) fn no_longer_announced(
    old: &Model,
    new: &Model,
    snapshot: Option<&Snapshot>,
) -> Vec<Change> {
    let kept = new.announcements.iter().flat_map(|it| &it.addresses);
    let kept: BTreeSet<IpAddr> = kept.map(Address::ip).collect();
    let mut changes = Vec::new();
    for before in &old.announcements {
        let mut live = snapshot.iter().flat_map(|snapshot| &snapshot.announcements);
        let serves =
            live.any(|it| before.name == *it.name && it.state != AnnouncementState::Withdrawn);
        for ip in before.addresses.iter().map(Address::ip).filter(|ip| !kept.contains(ip)) {
            let what = match serves {
                true => format!("{ip} is withdrawn without draining"),
                false => format!("{ip} is removed"),
            };
            let subject = format!("announce_instance {}", before.name);
            changes.push(
                Change::removed(subject, what)
                    .interrupts_if(serves)
                    .harmless_if(snapshot.is_some() && !serves),
            );
        }
    }
    changes
}

/// The new names of instances, by their old names.
pub(super) fn renamed<'m>(old: &'m Model, new: &'m Model) -> BTreeMap<&'m str, &'m str> {
    let names = |before: &'m Instance| {
        Some((&*before.name, &*new.vrrp.iter().find(|after| is_same(before, after))?.name))
    };
    old.vrrp.iter().filter_map(names).collect()
}

/// Whether the VRRP engine treats both as the same router, which then keeps its state.
fn is_same(a: &Instance, b: &Instance) -> bool {
    (a.vrid, a.family, a.source) == (b.vrid, b.family, b.source) && a.interface == b.interface
}

/// Whether the settings of an address differ. Writing the default prefix length explicitly is no change.
fn differs(old: &Address, new: &Address) -> bool {
    let mut new = new.clone();
    new.entry.prefix_written = old.entry.prefix_written;
    new != *old
}

/// The lines of an instance with this address: it may be on several interfaces.
fn lines(instance: &Instance, ip: IpAddr) -> Vec<&Address> {
    instance.all_addresses().filter(|it| it.ip() == ip).collect()
}

fn subject(instance: &Instance) -> String {
    format!("vrrp_instance {}", instance.name)
}

fn list(addresses: impl Iterator<Item = IpAddr>) -> String {
    let all: Vec<String> = addresses.map(|it| it.to_string()).collect();
    if all.is_empty() { "no addresses".to_owned() } else { all.join(", ") }
}

/// Whether the instance is known not to be MASTER.
fn is_idle(live: Option<&Live>) -> bool {
    live.is_some_and(|live| live.state != State::Master)
}

fn removal(before: &Instance, new: &Model, live: Option<&Live>) -> Change {
    let is_master = live.is_some_and(|live| live.state == State::Master);
    let addresses = list(before.all_addresses().map(Address::ip));
    let what = match new.instance(&before.name) {
        Some(_) => "restarts, because its interface, virtual_router_id or source address changes"
            .to_owned(),
        None => "removed".to_owned(),
    };
    let what = match is_master {
        true => format!("{what}: this node releases {addresses}"),
        false => what,
    };
    // The other nodes hold these addresses under the old id.
    let is_held = |ip| before.all_addresses().any(|it| it.ip() == ip);
    let mut others = new.vrrp.iter().filter(|it| it.vrid != before.vrid);
    if others.any(|it| it.all_addresses().map(Address::ip).any(is_held)) {
        return Change::removed(subject(before), format!("{what}; {SPLIT_BRAIN_WARNING}"))
            .interrupts_if(true);
    }
    // On another interface or with another source address, the instance may not receive their adverts.
    let is_harmless = is_idle(live) && new.instance(&before.name).is_none();
    Change::removed(subject(before), what).interrupts_if(is_master).harmless_if(is_harmless)
}

fn compare_instance(
    before: &Instance,
    after: &Instance,
    new: &Model,
    live: Option<&Live>,
    changes: &mut Vec<Change>,
) {
    let subject = || subject(after);
    let is_master = live.is_some_and(|live| live.state == State::Master);
    if before.name != after.name {
        let what = format!("renamed from {}", before.name);
        changes.push(Change::changed(subject(), what).harmless_if(true));
    }
    let has = |instance: &Instance, ip| instance.all_addresses().any(|it| it.ip() == ip);
    for ip in before.all_addresses().map(Address::ip).filter(|ip| !has(after, *ip)) {
        let other = new.vrrp.iter().find(|it| has(it, ip));
        let what = match other {
            Some(other) => format!("{ip} moves to {}", other.name),
            None => format!("{ip} is removed"),
        };
        let change = Change::removed(subject(), what).interrupts_if(is_master);
        changes.push(change.harmless_if(is_idle(live) && other.is_none()));
    }
    for ip in after.all_addresses().map(Address::ip).filter(|ip| !has(before, *ip)) {
        changes.push(Change::added(subject(), format!("{ip} is new")));
    }
    // It is not known here whether a BACKUP runs Keepalived.
    let advertised =
        |it: &Instance| (it.advertised().count(), it.advertised().collect::<BTreeSet<_>>());
    if advertised(before) != advertised(after) {
        let what = "its adverts list different addresses: a Keepalived node may reject them and also \
             become MASTER until it has the same change";
        changes.push(Change::changed(subject(), what));
    }
    let kept = before.all_addresses().map(Address::ip).filter(|ip| has(after, *ip));
    for ip in kept.collect::<BTreeSet<_>>() {
        let (old, new) = (lines(before, ip), lines(after, ip));
        if let ([old], [new]) = (&old[..], &new[..])
            && let (Some(from), Some(to)) = (old.device(), new.device())
            && from != to
        {
            changes.push(Change::changed(subject(), format!("{ip} moves from {from} to {to}")));
        } else if old.len() != new.len() || old.iter().zip(new).any(|(old, new)| differs(old, new))
        {
            changes.push(Change::changed(subject(), format!("{ip}: {PLACEHOLDER}")));
        }
    }
    let incompatible = [
        ("the VRRP version", before.version != after.version),
        ("authentication", before.auth != after.auth),
        ("the advert transport", before.transport != after.transport),
        ("the advert interval", before.advert_interval != after.advert_interval),
    ];
    let incompatible: Vec<&str> =
        incompatible.iter().filter(|(_, changed)| *changed).map(|(what, _)| *what).collect();
    if !incompatible.is_empty() {
        let verb = if incompatible.len() == 1 { "changes" } else { "change" };
        let what = format!("{} {verb}: {SPLIT_BRAIN_WARNING}", incompatible.join(" and "));
        changes.push(Change::changed(subject(), what).interrupts_if(true));
    }
    compare_priorities(before, after, live, changes);
    // Reset the fields that were reported above, and compare the rest.
    let mut rest = after.clone();
    rest.name = before.name.clone();
    rest.vips.clone_from(&before.vips);
    rest.repeated.clone_from(&before.repeated);
    rest.excluded.clone_from(&before.excluded);
    rest.priority = before.priority;
    rest.version = before.version;
    rest.auth = before.auth.clone();
    rest.transport = before.transport.clone();
    rest.advert_interval = before.advert_interval;
    if rest != *before {
        changes.push(Change::changed(subject(), format!("other {PLACEHOLDER}")));
    }
}

/// Reports whether a new priority makes this node or another one take over.
fn compare_priorities(
    before: &Instance,
    after: &Instance,
    live: Option<&Live>,
    changes: &mut Vec<Change>,
) {
    let (old, new) = (before.priority.get(), after.priority.get());
    let mut what = match old == new {
        true => String::new(),
        false => format!("priority {old} → {new}"),
    };
    let (mut interrupts, mut judged) = (false, true);
    if let Some(live) = live {
        let effective = i32::from(live.priority.effective);
        let new_effective = effective + i32::from(new) - i32::from(old);
        let preempts = |master: u8, own: i32, instance: &Instance| {
            instance.preempt && !live.handed_over && own > i32::from(master)
        };
        let master = live.master.as_ref().and_then(|it| Some((it.address, it.priority?)));
        // Priority 0 was a resignation.
        let advertised = live.peers.iter().filter_map(|it| Some((it.priority?, it.address)));
        let highest = advertised.filter(|(priority, _)| *priority > 0).max();
        if let (State::Backup, Some((address, master))) = (live.state, master)
            && preempts(master, new_effective, after)
            && !preempts(master, effective, before)
        {
            let reason = if what.is_empty() { "it may preempt" } else { &what };
            what =
                format!("{reason}: it takes over the addresses from {address} (a short failover)");
            interrupts = true;
        } else if live.state == State::Master && new < old {
            match highest {
                Some((other, address)) if i32::from(other) > new_effective => {
                    what += &format!(": {address} takes over the addresses (a short failover)");
                    interrupts = true;
                }
                // A failed check may have lowered that node's priority at that time.
                Some((other, address)) => {
                    what += &format!(
                        ": {address} last advertised priority {other}, which may be higher now"
                    );
                    judged = false;
                }
                // Only the master sends adverts, so the other priorities are unknown.
                None => {
                    what += ": a node with a higher priority takes over the addresses";
                    interrupts = true;
                }
            }
        }
    }
    if !what.is_empty() {
        changes.push(Change { interrupts, judged, ..Change::changed(subject(after), what) });
    }
}
