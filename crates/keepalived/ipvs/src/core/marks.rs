//! `nftables_ipvs`: decides which packets get which firewall mark. A group's virtual server is a
//! single IPVS service by mark, however many addresses the group has.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::num::NonZeroU16;

use keepalived_conf::model::balancer::GroupEntry;
use keepalived_conf::model::{Family, global};
use netlink::ipvs::{Protocol, ServiceKey};
use netlink::nftables::Marked;

use super::key::VsKey;
use super::plan::{as_ip, as_number};

/// `nftables_ipvs_start_fwmark`
const FIRST_MARK: u32 = 1000;

/// The mark of each virtual server of a group. Changing a mark breaks open connections, so reloads and restarts keep
/// them.
pub type MarkNumbers = BTreeMap<VsKey, u32>;

/// The firewall mark that directs packets to the service of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marking {
    /// The mark of its kernel services.
    pub mark: u32,
    /// The packets that get it; none of them is in another marking.
    pub packets: Vec<Marked>,
}

/// Assigns marks to groups.
#[derive(Debug)]
pub(super) struct Marker {
    /// The lowest mark that may be free.
    next: u32,
    numbers: MarkNumbers,
    used: HashSet<u32>,
    /// The marked address ranges, by protocol, family and port.
    taken: HashMap<(Protocol, Family, u16), Ranges>,
}

/// The first address of each range, with the last one and the mark. They do not overlap.
type Ranges = BTreeMap<u128, (u128, u32)>;

impl Marker {
    /// `None`: groups have one kernel service for each address. `earlier`: the marks already assigned.
    pub(super) fn new(settings: &global::Firewall, earlier: &MarkNumbers) -> Option<Self> {
        settings.ipvs_table.as_ref()?;
        let next = settings.ipvs_start_fwmark.unwrap_or(FIRST_MARK);
        let valid = earlier.iter().filter(|(_, mark)| **mark >= next);
        let numbers: MarkNumbers = valid.map(|(key, mark)| (key.clone(), *mark)).collect();
        let used = numbers.values().copied().collect();
        Some(Self { next, numbers, used, taken: HashMap::new() })
    }

    /// The kernel services of a group, their marking, and whether another virtual server already has some of its
    /// addresses. `None`: the group has its own marks, and is used as configured.
    pub(super) fn mark(
        &mut self,
        key: &VsKey,
        protocol: Protocol,
        group: &[GroupEntry],
    ) -> Option<(Vec<ServiceKey>, Marking, bool)> {
        let ranges: Option<Vec<(IpAddr, IpAddr, u16)>> = group
            .iter()
            .map(|entry| match entry {
                GroupEntry::Addresses { first, last, port } => Some((*first, *last, *port)),
                GroupEntry::FwMark { .. } => None,
            })
            .collect();
        let ranges = ranges.filter(|ranges| !ranges.is_empty())?;
        let mark = self.number(key);
        let (mut packets, mut shared) = (Vec::new(), false);
        for (first, last, port) in &ranges {
            let family = Family::of(first);
            let taken = self.taken.entry((protocol, family, *port)).or_default();
            let (free, others) = claim(taken, (as_number(*first), as_number(*last)), mark);
            shared |= others;
            packets.extend(free.into_iter().map(|(from, to)| Marked {
                protocol: protocol.number(),
                first: as_ip(from, family),
                last: as_ip(to, family),
                port: NonZeroU16::new(*port),
                mark,
            }));
        }
        let has = |family: &Family| ranges.iter().any(|(first, ..)| Family::of(first) == *family);
        let families = [Family::V4, Family::V6].into_iter().filter(has);
        let services = families.map(|family| ServiceKey::mark(family, mark)).collect();
        Some((services, Marking { mark, packets }, shared))
    }

    fn number(&mut self, key: &VsKey) -> u32 {
        if let Some(mark) = self.numbers.get(key) {
            return *mark;
        }
        let mark = (self.next..u32::MAX).find(|mark| !self.used.contains(mark));
        let mark = mark.unwrap_or(u32::MAX);
        self.next = mark.saturating_add(1);
        self.numbers.insert(key.clone(), mark);
        mark
    }
}

/// Claims the free parts of a range. Returns them, and whether another mark has part of the range.
fn claim(taken: &mut Ranges, (first, last): (u128, u128), mark: u32) -> (Vec<(u128, u128)>, bool) {
    let begin = taken.range(..=first).next_back().map_or(first, |(from, _)| *from);
    let (mut free, mut others) = (Vec::new(), false);
    let mut next = Some(first);
    for (from, (to, owner)) in taken.range(begin..=last) {
        let Some(at) = next.filter(|_| *to >= first) else { continue };
        others |= *owner != mark;
        if at < *from {
            free.push((at, from - 1));
        }
        next = to.checked_add(1);
    }
    free.extend(next.filter(|at| *at <= last).map(|at| (at, last)));
    taken.extend(free.iter().map(|(from, to)| (*from, (*to, mark))));
    (free, others)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::{Core, Now, Planner};

    /// The marks of groups with these names, in configuration order.
    fn marks(groups: &[u8], earlier: &MarkNumbers) -> Vec<u32> {
        let mut text = "global_defs {\n nftables_ipvs\n}\n".to_owned();
        for name in groups {
            text += &format!(
                "virtual_server_group {name} {{\n 198.51.100.{name} 80\n}}\n\
                 virtual_server group {name} {{\n protocol TCP\n \
                 real_server 203.0.113.1 80 {{\n }}\n}}\n"
            );
        }
        let loaded = keepalived_conf::load_text(&text, &keepalived_conf::Options::default());
        let names = keepalived_conf::lower::BuiltinNames;
        let model = keepalived_conf::lower::lower(&loaded.tree, &names).model;
        let mut planner = Planner::new(&model, earlier, |_| None);
        model.virtual_servers.iter().for_each(|server| planner.add(server.clone()));
        let core = Core::new(planner.finish(), &[], &[], Now::default());
        core.plans().filter_map(|plan| Some(plan.marking.as_ref()?.mark)).collect()
    }

    #[test]
    fn group_keeps_its_mark_when_it_moves() {
        assert_eq!(marks(&[1, 2, 3], &MarkNumbers::new()), [1000, 1001, 1002]);
        let key = |name: &str| VsKey::Group { protocol: Protocol::Tcp, name: name.to_owned() };
        let earlier = MarkNumbers::from([(key("1"), 1000), (key("2"), 1001), (key("9"), 7)]);
        assert_eq!(marks(&[3, 2, 9, 1], &earlier), [1002, 1001, 1003, 1000]);
    }

    #[test]
    fn a_packet_has_one_mark_however_ranges_overlap() {
        let mut taken = BTreeMap::new();
        assert_eq!(claim(&mut taken, (10, 20), 1), (vec![(10, 20)], false));
        assert_eq!(claim(&mut taken, (15, 15), 1), (vec![], false));
        assert_eq!(claim(&mut taken, (5, 12), 1), (vec![(5, 9)], false));
        assert_eq!(claim(&mut taken, (30, 40), 2), (vec![(30, 40)], false));
        assert_eq!(claim(&mut taken, (21, 29), 2), (vec![(21, 29)], false));
        assert_eq!(claim(&mut taken, (0, 50), 3), (vec![(0, 4), (41, 50)], true));
        let end = u128::MAX;
        assert_eq!(claim(&mut taken, (end - 1, end), 3), (vec![(end - 1, end)], false));
        assert_eq!(claim(&mut taken, (end - 5, end), 3), (vec![(end - 5, end - 2)], false));
        assert_eq!(claim(&mut taken, (0, end), 4).0, [(51, end - 6)]);
    }
}
