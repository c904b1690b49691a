//! Evaluates a ruleset for a packet without sending it. If a rule depends on something unknown (a mark, a limit, a
//! dynamic set), both outcomes are followed.

use super::listing::{Chain, Element, Expression, Rule, Ruleset, Verdict};
use crate::Family;

/// `NFPROTO_INET`: tables for both families.
const INET: u8 = 1;
const IPV4: u8 = 2;
const IPV6: u8 = 10;
/// The protocol number of TCP.
pub const TCP: u8 = 6;
/// That of UDP.
pub const UDP: u8 = 17;
/// Chains may lead to each other so deep.
const DEPTH: usize = 16;
/// Bytes of all registers together.
const REGISTERS: usize = 64;
/// `ct state new`, as the kernel stores it.
const STATE_NEW: u32 = 8;

/// A packet that arrives here, or leaves.
#[derive(Debug, Clone)]
pub struct Packet<'a> {
    /// Its family.
    pub family: Family,
    /// The interface: name and index; 0: there is none yet.
    pub interface: (&'a str, u32),
    /// It is sent from here; otherwise it arrives for this machine.
    pub leaves: bool,
    /// The protocol above IP.
    pub protocol: u8,
    /// It begins a connection for certain; otherwise it may be an answer.
    pub is_new: bool,
    /// The header of IP. `None`, and what is behind the end: a byte that is not known.
    pub network: &'a [Option<u8>],
    /// What follows it.
    pub transport: &'a [Option<u8>],
}

/// What becomes of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    /// It passes.
    Passes,
    /// That depends on what is not known here.
    Unknown,
    /// It is dropped.
    Dropped(RuleLocation),
}

/// Where it is decided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleLocation {
    /// `ip`, `ip6`, `inet`
    pub family: &'static str,
    /// The table.
    pub table: String,
    /// The chain.
    pub chain: String,
    /// The handle of the rule; `None`: the policy of the chain.
    pub rule: Option<u64>,
}

impl std::fmt::Display for RuleLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { family, table, chain, rule } = self;
        match rule {
            Some(handle) => write!(f, "a rule (handle {handle})")?,
            None => write!(f, "the policy")?,
        }
        write!(f, " of chain {chain} in table {family} {table}")
    }
}

/// How a chain may end.
#[derive(Debug, Default)]
struct Ends {
    accepts: bool,
    drops: Option<RuleLocation>,
    /// It goes on behind the rule that led here.
    returns: bool,
}

impl Ends {
    fn join(&mut self, other: Self) {
        self.accepts |= other.accepts;
        self.returns |= other.returns;
        // The last one gets what all before it may let go on.
        self.drops = other.drops.or(self.drops.take());
    }
}

enum Evaluation {
    Yes,
    No,
    Maybe,
    Decides(Verdict),
    /// One of these.
    MayDecide(Vec<Verdict>),
}

impl Ruleset {
    /// What becomes of a packet.
    #[must_use]
    pub fn fate(&self, packet: &Packet<'_>) -> Fate {
        // `NF_INET_PRE_ROUTING`, `LOCAL_IN`, `LOCAL_OUT`, `POST_ROUTING`
        let hooks: [u32; 2] = if packet.leaves { [3, 4] } else { [0, 1] };
        let own = match packet.family {
            Family::V4 => IPV4,
            Family::V6 => IPV6,
        };
        let concerned = |it: &&Chain| [INET, own].contains(&it.family) && it.kind != "nat";
        let mut bases: Vec<((u32, i32), &Chain)> = self
            .chains
            .iter()
            .filter(concerned)
            .filter_map(|chain| Some((chain.hook.filter(|(hook, _)| hooks.contains(hook))?, chain)))
            .collect();
        bases.sort_by_key(|(order, _)| *order);
        let untracks = |it: &Chain| it.rules.iter().any(|rule| self.untracks(it, rule, packet));
        let is_tracked = !self.chains.iter().any(untracks);
        let packet = &Packet { is_new: packet.is_new && is_tracked, ..packet.clone() };
        let mut sure = true;
        for (_, chain) in bases {
            let mut ends = self.run(chain, packet, 0);
            if ends.returns && chain.drops {
                ends.drops = Some(place(chain, None));
            } else if ends.returns {
                ends.accepts = true;
            }
            match ends.drops {
                Some(place) if !ends.accepts => return Fate::Dropped(place),
                Some(_) => sure = false,
                None => {}
            }
        }
        if sure { Fate::Passes } else { Fate::Unknown }
    }

    fn run(&self, chain: &Chain, packet: &Packet<'_>, depth: usize) -> Ends {
        let mut ends = Ends::default();
        if depth > DEPTH {
            return Ends { accepts: true, ..ends };
        }
        for rule in &chain.rules {
            let (sure, verdicts) = self.apply(chain, rule, packet);
            let mut goes_on = !sure || verdicts.is_empty();
            for verdict in verdicts {
                match verdict {
                    Verdict::Accept => ends.accepts = true,
                    Verdict::Drop => {
                        ends.drops = Some(place(chain, Some(rule.handle)));
                    }
                    Verdict::Return => ends.returns = true,
                    Verdict::Continue => goes_on = true,
                    Verdict::Jump(name) => {
                        let mut there = self.enter(chain, &name, packet, depth);
                        goes_on |= std::mem::take(&mut there.returns);
                        ends.join(there);
                    }
                    Verdict::Goto(name) => ends.join(self.enter(chain, &name, packet, depth)),
                }
            }
            if !goes_on {
                return ends;
            }
        }
        ends.returns = true;
        ends
    }

    fn enter(&self, from: &Chain, name: &str, packet: &Packet<'_>, depth: usize) -> Ends {
        let same =
            |it: &&Chain| it.family == from.family && it.table == from.table && it.name == *name;
        match self.chains.iter().find(same) {
            Some(chain) => self.run(chain, packet, depth + 1),
            None => Ends { returns: true, accepts: true, ..Ends::default() },
        }
    }

    /// Whether a rule may take a packet out of the tracking of connections.
    fn untracks(&self, chain: &Chain, rule: &Rule, packet: &Packet<'_>) -> bool {
        let end = rule.expressions.iter().position(|it| *it == Expression::Untracks);
        let Some(end) = end else { return false };
        let mut registers = Registers([None; REGISTERS]);
        let mut answers =
            rule.expressions[..end].iter().map(|it| self.ask(chain, it, packet, &mut registers));
        !answers.any(|answer| matches!(answer, Evaluation::No))
    }

    /// What a rule decides, and whether that is sure.
    fn apply(&self, chain: &Chain, rule: &Rule, packet: &Packet<'_>) -> (bool, Vec<Verdict>) {
        let mut registers = Registers([None; REGISTERS]);
        let mut sure = true;
        for expression in &rule.expressions {
            match self.ask(chain, expression, packet, &mut registers) {
                Evaluation::Yes => {}
                Evaluation::No => return (true, Vec::new()),
                Evaluation::Maybe => sure = false,
                Evaluation::Decides(verdict) => return (sure, vec![verdict]),
                Evaluation::MayDecide(verdicts) => return (false, verdicts),
            }
        }
        (true, Vec::new())
    }

    fn ask(
        &self,
        chain: &Chain,
        expression: &Expression,
        packet: &Packet<'_>,
        registers: &mut Registers,
    ) -> Evaluation {
        let holds = |known: Option<bool>| match known {
            Some(true) => Evaluation::Yes,
            Some(false) => Evaluation::No,
            None => Evaluation::Maybe,
        };
        match expression {
            Expression::Payload { to, base, offset, len } => {
                let header = match base {
                    1 => packet.network,
                    2 => packet.transport,
                    _ => {
                        registers.forget(*to, *len);
                        return Evaluation::Yes;
                    }
                };
                for at in 0..(*len).min(REGISTERS) {
                    let byte = header.get(offset.saturating_add(at));
                    registers.set(to + at, byte.copied().flatten());
                }
                Evaluation::Yes
            }
            Expression::Meta { to, key } => {
                match meta(*key, packet) {
                    Some(mut value) => {
                        // The kernel clears the rest of the register, which is part of a concatenated key.
                        value.resize(value.len().next_multiple_of(4), 0);
                        registers.store(*to, &value);
                    }
                    None => registers.forget(*to, 16),
                }
                Evaluation::Yes
            }
            Expression::Conntrack { to, key } => {
                match key {
                    0 if packet.is_new => registers.store(*to, &STATE_NEW.to_ne_bytes()),
                    // `ct status`: nothing is known yet of a connection that begins. firewalld asks for `dnat`.
                    2 if packet.is_new => registers.store(*to, &[0; 4]),
                    _ => registers.forget(*to, 16),
                }
                Evaluation::Yes
            }
            Expression::Bitwise { from, to, mask, xor } => {
                for (at, (mask, xor)) in mask.iter().zip(xor).enumerate() {
                    let byte = registers.byte(from + at).or((*mask == 0).then_some(0));
                    registers.set(to + at, byte.map(|byte| byte & mask ^ xor));
                }
                Evaluation::Yes
            }
            Expression::Store { to, value } => {
                registers.store(*to, value);
                Evaluation::Yes
            }
            Expression::Compare { from, how, value } => {
                let order = registers.load(*from, value.len()).map(|it| it.cmp(value));
                // One byte is enough to tell that they differ.
                let differs = || {
                    value.iter().enumerate().any(|(at, byte)| {
                        registers.byte(from + at).is_some_and(|known| known != *byte)
                    })
                };
                if order.is_none() && *how <= 1 && differs() {
                    return holds(Some(*how == 1));
                }
                holds(order.map(|order| match how {
                    0 => order.is_eq(),
                    1 => order.is_ne(),
                    2 => order.is_lt(),
                    3 => order.is_le(),
                    4 => order.is_gt(),
                    _ => order.is_ge(),
                }))
            }
            Expression::Range { from, outside, first, last } => {
                let value = registers.load(*from, first.len());
                holds(value.map(|it| (*first <= it && it <= *last) != *outside))
            }
            Expression::Lookup { from, set, inverted, maps } => {
                let key = (chain.family, chain.table.clone(), set.clone());
                // What a map that was not read decides may be anything.
                let anything = || Evaluation::MayDecide(vec![Verdict::Accept]);
                let Some(elements) = self.sets.get(&key) else {
                    return if *maps { anything() } else { Evaluation::Maybe };
                };
                let len = elements.iter().map(|it| it.key.len()).max().unwrap_or(0);
                let verdicts = || elements.iter().filter_map(|it| it.verdict.clone()).collect();
                match (registers.load(*from, len).map(|key| within(elements, &key)), maps) {
                    (None | Some(None), true) => Evaluation::MayDecide(verdicts()),
                    (None | Some(None), false) => Evaluation::Maybe,
                    (Some(Some(found)), false) => holds(Some(found.is_some() != *inverted)),
                    (Some(Some(None)), true) => Evaluation::No,
                    (Some(Some(Some(found))), true) => {
                        found.verdict.clone().map_or_else(anything, Evaluation::Decides)
                    }
                }
            }
            Expression::Verdict(verdict) => Evaluation::Decides(verdict.clone()),
            // Their ports are not read.
            Expression::Match { name, .. }
                if matches!(
                    (packet.protocol, name.as_str()),
                    (TCP, "tcp") | (UDP, "udp") | (TCP | UDP, "multiport")
                ) =>
            {
                Evaluation::Maybe
            }
            Expression::Match { name, info } => holds(matches(name, info, packet.is_new)),
            Expression::Harmless | Expression::Untracks => Evaluation::Yes,
            Expression::Unknown => {
                *registers = Registers([None; REGISTERS]);
                Evaluation::Maybe
            }
        }
    }
}

fn place(chain: &Chain, rule: Option<u64>) -> RuleLocation {
    let family = match chain.family {
        IPV4 => "ip",
        IPV6 => "ip6",
        _ => "inet",
    };
    RuleLocation { family, table: chain.table.clone(), chain: chain.name.clone(), rule }
}

/// What `meta` says of a packet; `None`: that is not known here.
fn meta(key: u32, packet: &Packet<'_>) -> Option<Vec<u8>> {
    let (name, index) = packet.interface;
    let name = || {
        let mut bytes = name.as_bytes().to_vec();
        bytes.resize(16, 0);
        bytes
    };
    let (ether, family) = match packet.family {
        Family::V4 => (0x0800_u16, IPV4),
        Family::V6 => (0x86dd, IPV6),
    };
    match (key, packet.leaves) {
        (4, false) | (5, true) if index == 0 => None,
        (1, _) => Some(ether.to_be_bytes().to_vec()),
        (4, false) | (5, true) => Some(index.to_ne_bytes().to_vec()),
        (6, false) | (7, true) => Some(name()),
        // The other direction has no interface.
        (4, true) | (5, false) => Some(vec![0; 4]),
        (6, true) | (7, false) => Some(vec![0; 16]),
        (15, _) => Some(vec![family]),
        (16, _) => Some(vec![packet.protocol]),
        _ => None,
    }
}

/// The element that a key is in. Outer `None`: that cannot be told.
fn within<'a>(elements: &'a [Element], key: &[u8]) -> Option<Option<&'a Element>> {
    let usual = elements.iter().find(|it| it.catches_all);
    if elements.iter().any(|it| it.last.is_some()) {
        // Joined keys with a range for each.
        return None;
    }
    let mut plain = elements.iter().filter(|it| !it.catches_all);
    let found = if elements.iter().any(|it| it.ends_interval) {
        // The border before the key decides; where one interval ends and the next begins, the beginning.
        let before = plain.filter(|it| *it.key <= *key);
        before.max_by_key(|it| (&it.key, !it.ends_interval)).filter(|it| !it.ends_interval)
    } else {
        plain.find(|it| it.key == key)
    };
    Some(found.or(usual))
}

/// A match of `iptables`, as far as it can be told for a packet that is neither TCP nor UDP.
fn matches(name: &str, info: &[u8], is_new: bool) -> Option<bool> {
    let number = |at: usize| info.get(at..at + 2).map(|it| u16::from_ne_bytes([it[0], it[1]]));
    match name {
        "comment" => Some(true),
        "tcp" | "udp" | "multiport" | "icmp" | "icmp6" => Some(false),
        "state" if is_new => Some(u32::from(number(0)?) & STATE_NEW != 0),
        // `struct xt_conntrack_mtinfo3`: which parts count, which are turned round, and the states.
        "conntrack" if is_new && number(146)? == 1 => {
            let is_in = u32::from(number(150)?) & STATE_NEW != 0;
            Some(is_in != (number(148)? & 1 != 0))
        }
        _ => None,
    }
}

/// What rules keep while they look; `None`: a byte that is not known.
struct Registers([Option<u8>; REGISTERS]);

impl Registers {
    fn byte(&self, at: usize) -> Option<u8> {
        self.0.get(at).copied().flatten()
    }

    fn set(&mut self, at: usize, byte: Option<u8>) {
        if let Some(place) = self.0.get_mut(at) {
            *place = byte;
        }
    }

    fn store(&mut self, at: usize, bytes: &[u8]) {
        for (offset, byte) in bytes.iter().enumerate() {
            self.set(at + offset, Some(*byte));
        }
    }

    fn forget(&mut self, at: usize, len: usize) {
        (at..at.saturating_add(len).min(REGISTERS)).for_each(|at| self.set(at, None));
    }

    fn load(&self, at: usize, len: usize) -> Option<Vec<u8>> {
        (at..at + len).map(|at| self.byte(at)).collect()
    }
}

#[cfg(test)]
mod tests;
