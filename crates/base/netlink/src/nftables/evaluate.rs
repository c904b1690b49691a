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
/// The protocol number of UDP.
pub const UDP: u8 = 17;
/// Maximum depth of jumps between chains.
const MAX_DEPTH: usize = 16;
/// The total size of the registers in bytes.
const REGISTERS: usize = 64;
/// `ct state new`, as the kernel stores it.
const STATE_NEW: u32 = 8;

/// An incoming or outgoing packet.
#[derive(Debug, Clone)]
pub struct Packet<'a> {
    pub family: Family,
    /// The interface's name and index; index 0 means that it does not exist yet.
    pub interface: (&'a str, u32),
    /// Whether this machine sends it; otherwise this machine is its destination.
    pub is_outgoing: bool,
    /// The protocol above IP.
    pub protocol: u8,
    /// Whether it certainly starts a connection; otherwise it may be a reply.
    pub is_new: bool,
    /// The IP header. `None` and bytes past the end are unknown.
    pub network: &'a [Option<u8>],
    /// The transport header, in the same form.
    pub transport: &'a [Option<u8>],
}

/// What a ruleset does with a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Disposition {
    Passes,
    /// The result depends on something unknown.
    Unknown,
    /// It is dropped by this rule or policy.
    Dropped(RuleLocation),
}

/// A rule, or the policy of a chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleLocation {
    /// `ip`, `ip6`, `inet`
    pub family: &'static str,
    pub table: String,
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

/// The possible outcomes of a chain.
#[derive(Debug, Default)]
struct Outcomes {
    accepts: bool,
    drops: Option<RuleLocation>,
    /// Evaluation continues after the calling rule.
    returns: bool,
}

impl Outcomes {
    fn join(&mut self, other: Self) {
        self.accepts |= other.accepts;
        self.returns |= other.returns;
        // Keep the last drop: it catches whatever the earlier ones let through.
        self.drops = other.drops.or(self.drops.take());
    }
}

enum Evaluation {
    Yes,
    No,
    Maybe,
    Decides(Verdict),
    /// One of these verdicts may apply.
    MayDecide(Vec<Verdict>),
}

impl Ruleset {
    /// Evaluates the ruleset for a packet.
    #[must_use]
    pub fn evaluate(&self, packet: &Packet<'_>) -> Disposition {
        // `NF_INET_PRE_ROUTING`, `LOCAL_IN`, `LOCAL_OUT`, `POST_ROUTING`
        let hooks: [u32; 2] = if packet.is_outgoing { [3, 4] } else { [0, 1] };
        let own = match packet.family {
            Family::V4 => IPV4,
            Family::V6 => IPV6,
        };
        let applies = |it: &&Chain| [INET, own].contains(&it.family) && it.kind != "nat";
        let mut bases: Vec<((u32, i32), &Chain)> = self
            .chains
            .iter()
            .filter(applies)
            .filter_map(|chain| Some((chain.hook.filter(|(hook, _)| hooks.contains(hook))?, chain)))
            .collect();
        bases.sort_by_key(|(order, _)| *order);
        let untracks = |it: &Chain| it.rules.iter().any(|rule| self.untracks(it, rule, packet));
        let is_tracked = !self.chains.iter().any(untracks);
        let packet = &Packet { is_new: packet.is_new && is_tracked, ..packet.clone() };
        let mut is_certain = true;
        for (_, chain) in bases {
            let mut outcomes = self.run(chain, packet, 0);
            if outcomes.returns && chain.drops {
                outcomes.drops = Some(location_of(chain, None));
            } else if outcomes.returns {
                outcomes.accepts = true;
            }
            match outcomes.drops {
                Some(location) if !outcomes.accepts => return Disposition::Dropped(location),
                Some(_) => is_certain = false,
                None => {}
            }
        }
        if is_certain { Disposition::Passes } else { Disposition::Unknown }
    }

    fn run(&self, chain: &Chain, packet: &Packet<'_>, depth: usize) -> Outcomes {
        let mut outcomes = Outcomes::default();
        if depth > MAX_DEPTH {
            return Outcomes { accepts: true, ..outcomes };
        }
        for rule in &chain.rules {
            let (is_certain, verdicts) = self.apply(chain, rule, packet);
            let mut continues = !is_certain || verdicts.is_empty();
            for verdict in verdicts {
                match verdict {
                    Verdict::Accept => outcomes.accepts = true,
                    Verdict::Drop => {
                        outcomes.drops = Some(location_of(chain, Some(rule.handle)));
                    }
                    Verdict::Return => outcomes.returns = true,
                    Verdict::Continue => continues = true,
                    Verdict::Jump(name) => {
                        let mut called = self.enter(chain, &name, packet, depth);
                        continues |= std::mem::take(&mut called.returns);
                        outcomes.join(called);
                    }
                    Verdict::Goto(name) => outcomes.join(self.enter(chain, &name, packet, depth)),
                }
            }
            if !continues {
                return outcomes;
            }
        }
        outcomes.returns = true;
        outcomes
    }

    fn enter(&self, from: &Chain, name: &str, packet: &Packet<'_>, depth: usize) -> Outcomes {
        let same =
            |it: &&Chain| it.family == from.family && it.table == from.table && it.name == *name;
        match self.chains.iter().find(same) {
            Some(chain) => self.run(chain, packet, depth + 1),
            None => Outcomes { returns: true, accepts: true, ..Outcomes::default() },
        }
    }

    /// Whether a rule may exempt a packet from connection tracking.
    fn untracks(&self, chain: &Chain, rule: &Rule, packet: &Packet<'_>) -> bool {
        let end = rule.expressions.iter().position(|it| *it == Expression::Untracks);
        let Some(end) = end else { return false };
        let mut registers = Registers([None; REGISTERS]);
        let mut results = rule.expressions[..end]
            .iter()
            .map(|it| self.evaluate_expression(chain, it, packet, &mut registers));
        !results.any(|result| matches!(result, Evaluation::No))
    }

    /// Whether the rule's result is certain, and its possible verdicts.
    fn apply(&self, chain: &Chain, rule: &Rule, packet: &Packet<'_>) -> (bool, Vec<Verdict>) {
        let mut registers = Registers([None; REGISTERS]);
        let mut is_certain = true;
        for expression in &rule.expressions {
            match self.evaluate_expression(chain, expression, packet, &mut registers) {
                Evaluation::Yes => {}
                Evaluation::No => return (true, Vec::new()),
                Evaluation::Maybe => is_certain = false,
                Evaluation::Decides(verdict) => return (is_certain, vec![verdict]),
                Evaluation::MayDecide(verdicts) => return (false, verdicts),
            }
        }
        (true, Vec::new())
    }

    fn evaluate_expression(
        &self,
        chain: &Chain,
        expression: &Expression,
        packet: &Packet<'_>,
        registers: &mut Registers,
    ) -> Evaluation {
        let from_option = |known: Option<bool>| match known {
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
                    // `ct status`: a new connection has no status bits yet. firewalld tests for `dnat`.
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
                // One known byte can be enough to show a difference.
                let differs = || {
                    value.iter().enumerate().any(|(at, byte)| {
                        registers.byte(from + at).is_some_and(|known| known != *byte)
                    })
                };
                if order.is_none() && *how <= 1 && differs() {
                    return from_option(Some(*how == 1));
                }
                from_option(order.map(|order| match how {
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
                from_option(value.map(|it| (*first <= it && it <= *last) != *outside))
            }
            Expression::Lookup { from, set, inverted, maps } => {
                let key = (chain.family, chain.table.clone(), set.clone());
                // A map that was not read may give any verdict.
                let any_verdict = || Evaluation::MayDecide(vec![Verdict::Accept]);
                let Some(elements) = self.sets.get(&key) else {
                    return if *maps { any_verdict() } else { Evaluation::Maybe };
                };
                let len = elements.iter().map(|it| it.key.len()).max().unwrap_or(0);
                let verdicts = || elements.iter().filter_map(|it| it.verdict.clone()).collect();
                match (registers.load(*from, len).map(|key| find_element(elements, &key)), maps) {
                    (None | Some(None), true) => Evaluation::MayDecide(verdicts()),
                    (None | Some(None), false) => Evaluation::Maybe,
                    (Some(Some(found)), false) => from_option(Some(found.is_some() != *inverted)),
                    (Some(Some(None)), true) => Evaluation::No,
                    (Some(Some(Some(found))), true) => {
                        found.verdict.clone().map_or_else(any_verdict, Evaluation::Decides)
                    }
                }
            }
            Expression::Verdict(verdict) => Evaluation::Decides(verdict.clone()),
            // The ports of these matches are not parsed.
            Expression::Match { name, .. }
                if matches!(
                    (packet.protocol, name.as_str()),
                    (TCP, "tcp") | (UDP, "udp") | (TCP | UDP, "multiport")
                ) =>
            {
                Evaluation::Maybe
            }
            Expression::Match { name, info } => from_option(matches(name, info, packet.is_new)),
            Expression::Harmless | Expression::Untracks => Evaluation::Yes,
            Expression::Unknown => {
                *registers = Registers([None; REGISTERS]);
                Evaluation::Maybe
            }
        }
    }
}

fn location_of(chain: &Chain, rule: Option<u64>) -> RuleLocation {
    let family = match chain.family {
        IPV4 => "ip",
        IPV6 => "ip6",
        _ => "inet",
    };
    RuleLocation { family, table: chain.table.clone(), chain: chain.name.clone(), rule }
}

/// The value of a `meta` key for a packet; `None` if unknown.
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
    match (key, packet.is_outgoing) {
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

/// The element that contains a key. The outer `None` means unknown.
fn find_element<'a>(elements: &'a [Element], key: &[u8]) -> Option<Option<&'a Element>> {
    let catch_all = elements.iter().find(|it| it.catches_all);
    if elements.iter().any(|it| it.last.is_some()) {
        // Concatenated keys with a range for each field are not evaluated.
        return None;
    }
    let mut plain = elements.iter().filter(|it| !it.catches_all);
    let found = if elements.iter().any(|it| it.ends_interval) {
        // The last boundary before the key decides. If one interval ends where the next starts, the start wins.
        let before = plain.filter(|it| *it.key <= *key);
        before.max_by_key(|it| (&it.key, !it.ends_interval)).filter(|it| !it.ends_interval)
    } else {
        plain.find(|it| it.key == key)
    };
    Some(found.or(catch_all))
}

/// Evaluates an `iptables` match for a packet that is neither TCP nor UDP; `None` if unknown.
fn matches(name: &str, info: &[u8], is_new: bool) -> Option<bool> {
    let number = |at: usize| info.get(at..at + 2).map(|it| u16::from_ne_bytes([it[0], it[1]]));
    match name {
        "comment" => Some(true),
        "tcp" | "udp" | "multiport" | "icmp" | "icmp6" => Some(false),
        "state" if is_new => Some(u32::from(number(0)?) & STATE_NEW != 0),
        // `struct xt_conntrack_mtinfo3`: the match flags, the invert flags and the state mask.
        "conntrack" if is_new && number(146)? == 1 => {
            let is_in = u32::from(number(150)?) & STATE_NEW != 0;
            Some(is_in != (number(148)? & 1 != 0))
        }
        _ => None,
    }
}

/// The registers of a rule during evaluation; `None` is an unknown byte.
struct Registers([Option<u8>; REGISTERS]);

impl Registers {
    fn byte(&self, at: usize) -> Option<u8> {
        self.0.get(at).copied().flatten()
    }

    fn set(&mut self, at: usize, byte: Option<u8>) {
        if let Some(slot) = self.0.get_mut(at) {
            *slot = byte;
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
