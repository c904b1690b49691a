//! Reads the whole firewall: chains, rules and sets of all tables, including those of `iptables-nft`.
//! [`Ruleset::evaluate`] evaluates them for a packet.

use std::collections::HashMap;

use nix::sys::socket::SockProtocol;

use super::NFNL_SUBSYS_NFTABLES;
use crate::codec::{Attribute, Attributes, Message, NLM_F_DUMP, NLM_F_REQUEST, Writer};
use crate::command_socket::CommandSocket;
use crate::{KernelError, ReceiveBuffer};

const NFT_MSG_NEWCHAIN: u16 = 3;
const NFT_MSG_GETCHAIN: u16 = 4;
const NFT_MSG_NEWRULE: u16 = 6;
const NFT_MSG_GETRULE: u16 = 7;
const NFT_MSG_NEWSETELEM: u16 = 12;
const NFT_MSG_GETSETELEM: u16 = 13;
/// Marks an element as the exclusive end of an interval.
const NFT_SET_ELEM_INTERVAL_END: u32 = 1;
const NFT_SET_ELEM_CATCHALL: u32 = 2;
/// Maximum number of attempts for a dump, because rules may change while they are read.
const ATTEMPTS: usize = 8;
/// Length of `struct nfgenmsg`.
const HEAD: usize = 4;

/// All chains with their rules.
#[derive(Debug, Clone, Default)]
pub struct Ruleset {
    pub(super) chains: Vec<Chain>,
    /// By family, table and name. Unused and unreadable sets are missing.
    pub(super) sets: HashMap<(u8, String, String), Vec<Element>>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Chain {
    /// `NFPROTO_*`
    pub(super) family: u8,
    pub(super) table: String,
    pub(super) name: String,
    /// The hook and priority of a base chain; `None` for a regular chain.
    pub(super) hook: Option<(u32, i32)>,
    /// Whether its policy is `drop`.
    pub(super) drops: bool,
    /// `filter`, `nat`, `route`
    pub(super) kind: String,
    pub(super) rules: Vec<Rule>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Rule {
    /// Its number in the chain's table, by which `nft delete rule` finds it.
    pub(super) handle: u64,
    pub(super) expressions: Vec<Expression>,
}

/// A part of a rule, reduced to what the evaluation needs. Registers are byte offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Expression {
    Payload {
        to: usize,
        base: u32,
        offset: usize,
        len: usize,
    },
    Meta {
        to: usize,
        key: u32,
    },
    Conntrack {
        to: usize,
        key: u32,
    },
    Bitwise {
        from: usize,
        to: usize,
        mask: Vec<u8>,
        xor: Vec<u8>,
    },
    Store {
        to: usize,
        value: Vec<u8>,
    },
    Compare {
        from: usize,
        how: u32,
        value: Vec<u8>,
    },
    Range {
        from: usize,
        outside: bool,
        first: Vec<u8>,
        last: Vec<u8>,
    },
    /// `maps`: the set is a verdict map.
    Lookup {
        from: usize,
        set: String,
        inverted: bool,
        maps: bool,
    },
    Verdict(Verdict),
    /// A match of `iptables`.
    Match {
        name: String,
        info: Vec<u8>,
    },
    /// Always matches, and has no verdict.
    Harmless,
    /// Like `Harmless`, but disables connection tracking: `notrack`.
    Untracks,
    /// May match, and may store anything.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Accept,
    Drop,
    Return,
    Jump(String),
    Goto(String),
    Continue,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Element {
    pub(super) key: Vec<u8>,
    /// The last key of a range of concatenated keys.
    pub(super) last: Option<Vec<u8>>,
    pub(super) ends_interval: bool,
    pub(super) catches_all: bool,
    pub(super) verdict: Option<Verdict>,
}

impl Ruleset {
    /// Reads all tables of the network namespace.
    ///
    /// # Errors
    /// [`KernelError::Refused`] without CAP_NET_ADMIN; the kernel's error.
    pub fn read() -> Result<Self, KernelError> {
        let mut socket =
            CommandSocket::open(SockProtocol::NetlinkNetFilter, ReceiveBuffer::default())?;
        let mut chains = dump(&mut socket, 0, (NFT_MSG_GETCHAIN, NFT_MSG_NEWCHAIN), |_| {}, chain)?;
        let rules = dump(&mut socket, 0, (NFT_MSG_GETRULE, NFT_MSG_NEWRULE), |_| {}, rule)?;
        let mut sets = HashMap::new();
        for (family, table, chain, rule) in rules {
            for expression in &rule.expressions {
                let Expression::Lookup { set, .. } = expression else { continue };
                let key = (family, table.clone(), set.clone());
                if sets.contains_key(&key) {
                    continue;
                }
                let select_set = |writer: &mut Writer| {
                    writer.attr_str(1, &table);
                    writer.attr_str(2, set);
                };
                let kinds = (NFT_MSG_GETSETELEM, NFT_MSG_NEWSETELEM);
                // A set that was deleted meanwhile counts as unknown.
                if let Ok(parts) = dump(&mut socket, family, kinds, select_set, elements) {
                    sets.insert(key, parts.into_iter().flatten().collect());
                }
            }
            let same =
                |it: &&mut Chain| (it.family, &it.table, &it.name) == (family, &table, &chain);
            if let Some(owner) = chains.iter_mut().find(same) {
                owner.rules.push(rule);
            }
        }
        Ok(Self { chains, sets })
    }

    /// Whether there is no rule and no chain that drops.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.chains.iter().all(|chain| chain.rules.is_empty() && !chain.drops)
    }
}

fn dump<T>(
    socket: &mut CommandSocket,
    family: u8,
    (request_kind, kind): (u16, u16),
    fill: impl Fn(&mut Writer),
    read: impl Fn(&Message<'_>) -> Option<T>,
) -> Result<Vec<T>, KernelError> {
    for _ in 0..ATTEMPTS {
        let seq = socket.next_seq();
        socket.writer.clear();
        socket.writer.begin(
            NFNL_SUBSYS_NFTABLES << 8 | request_kind,
            NLM_F_REQUEST | NLM_F_DUMP,
            seq,
        );
        socket.writer.put(&[family, 0, 0, 0]);
        fill(&mut socket.writer);
        socket.writer.end();
        if let Some(items) = socket.query(seq, NFNL_SUBSYS_NFTABLES << 8 | kind, true, &read)? {
            return Ok(items);
        }
    }
    Err(KernelError::Unstable)
}

fn be32(attribute: &Attribute<'_>) -> Option<u32> {
    attribute.data.first_chunk().map(|bytes| u32::from_be_bytes(*bytes))
}

fn find<'a>(mut attributes: Attributes<'a>, kind: u16) -> Option<Attribute<'a>> {
    attributes.find(|it| it.kind == kind)
}

fn chain(message: &Message<'_>) -> Option<Chain> {
    let (head, attributes) = message.split(HEAD)?;
    let mut chain = Chain { family: head[0], ..Chain::default() };
    for attribute in attributes {
        match attribute.kind {
            1 => chain.table = attribute.text(),
            3 => chain.name = attribute.text(),
            4 => {
                let number = |kind| be32(&find(attribute.nested(), kind)?);
                chain.hook = number(1).map(|hook| (hook, number(2).unwrap_or(0).cast_signed()));
            }
            5 => chain.drops = be32(&attribute) == Some(0),
            7 => chain.kind = attribute.text(),
            _ => {}
        }
    }
    Some(chain)
}

/// Family, table and chain of a rule, and the rule.
fn rule(message: &Message<'_>) -> Option<(u8, String, String, Rule)> {
    let (head, attributes) = message.split(HEAD)?;
    let (mut table, mut chain, mut rule) = (String::new(), String::new(), Rule::default());
    for attribute in attributes {
        match attribute.kind {
            1 => table = attribute.text(),
            2 => chain = attribute.text(),
            3 => rule.handle = attribute.data.first_chunk().map_or(0, |it| u64::from_be_bytes(*it)),
            4 => {
                rule.expressions = attribute
                    .nested()
                    .map(|it| expression(it.nested()).unwrap_or(Expression::Unknown))
                    .collect();
            }
            _ => {}
        }
    }
    Some((head[0], table, chain, rule))
}

/// Parses an expression; `None` if it is not supported.
fn expression(attributes: Attributes<'_>) -> Option<Expression> {
    let name = find(attributes.clone(), 1)?.text();
    let data = find(attributes, 2).map_or(Attributes(&[]), |it| it.nested());
    let number = |kind| be32(&find(data.clone(), kind)?);
    let size = |kind| usize::try_from(number(kind)?).ok();
    let register = |kind| register(number(kind)?);
    let value = |kind| Some(find(find(data.clone(), kind)?.nested(), 1)?.data.to_vec());
    let text = |kind| Some(find(data.clone(), kind)?.text());
    Some(match name.as_str() {
        "payload" => Expression::Payload {
            // Without a target it writes to the packet.
            to: register(1)?,
            base: number(2)?,
            offset: size(3)?,
            len: size(4)?,
        },
        "meta" if number(3).is_some() => Expression::Harmless,
        "meta" => Expression::Meta { to: register(1)?, key: number(2)? },
        "ct" if number(4).is_some() => Expression::Harmless,
        "ct" => Expression::Conntrack { to: register(1)?, key: number(2)? },
        "bitwise" if number(6).unwrap_or(0) == 0 => {
            let (from, to) = (register(1)?, register(2)?);
            Expression::Bitwise { from, to, mask: value(4)?, xor: value(5)? }
        }
        "cmp" => Expression::Compare { from: register(1)?, how: number(2)?, value: value(3)? },
        "range" => {
            let (first, last) = (value(3)?, value(4)?);
            Expression::Range { from: register(1)?, outside: number(2)? == 1, first, last }
        }
        // A map of values: its result is not evaluated.
        "lookup" if number(3).is_some_and(|to| to != 0) => return None,
        "lookup" => Expression::Lookup {
            set: text(1)?,
            from: register(2)?,
            maps: number(3) == Some(0),
            inverted: number(5).unwrap_or(0) & 1 != 0,
        },
        "immediate" if number(1)? == 0 => {
            Expression::Verdict(verdict(find(data.clone(), 2)?.nested())?)
        }
        "immediate" => Expression::Store { to: register(1)?, value: value(2)? },
        "reject" => Expression::Verdict(Verdict::Drop),
        "match" => Expression::Match { name: text(1)?, info: find(data.clone(), 3)?.data.to_vec() },
        "target" => match text(1)?.as_str() {
            "REJECT" | "DROP" => Expression::Verdict(Verdict::Drop),
            // The program that reads the queue may accept the packet.
            "ACCEPT" | "NFQUEUE" => Expression::Verdict(Verdict::Accept),
            "NOTRACK" => Expression::Untracks,
            // `struct xt_ct_target_info` begins with its flags; the first is `--notrack`.
            "CT" => match find(data.clone(), 3)?.data.first_chunk() {
                Some(flags) if u16::from_ne_bytes(*flags) & 1 == 0 => Expression::Harmless,
                _ => Expression::Untracks,
            },
            _ => Expression::Harmless,
        },
        "queue" => Expression::Verdict(Verdict::Accept),
        "notrack" => Expression::Untracks,
        "counter" | "log" | "objref" | "last" => Expression::Harmless,
        _ => return None,
    })
}

/// The byte offset of a register. Numbers 1 to 4 are the 16-byte registers, and 8 to 23 their 4-byte parts.
fn register(number: u32) -> Option<usize> {
    let number = usize::try_from(number).ok()?;
    match number {
        1..=4 => Some((number - 1) * 16),
        8..=23 => Some((number - 8) * 4),
        _ => None,
    }
}

/// The verdict in an attribute with data.
fn verdict(data: Attributes<'_>) -> Option<Verdict> {
    let verdict = find(data, 2)?.nested();
    let chain = || Some(find(verdict.clone(), 2)?.text());
    Some(match be32(&find(verdict.clone(), 1)?)?.cast_signed() {
        0 => Verdict::Drop,
        -1 | -2 => Verdict::Continue,
        -3 => Verdict::Jump(chain()?),
        -4 => Verdict::Goto(chain()?),
        -5 => Verdict::Return,
        // A queue verdict: the program that reads the queue may accept the packet.
        _ => Verdict::Accept,
    })
}

fn elements(message: &Message<'_>) -> Option<Vec<Element>> {
    let (_, attributes) = message.split(HEAD)?;
    let list = find(attributes, 3)?;
    let element = |it: Attribute<'_>| {
        let data = it.nested();
        let value = |kind| Some(find(find(data.clone(), kind)?.nested(), 1)?.data.to_vec());
        let flags = find(data.clone(), 3).and_then(|it| be32(&it)).unwrap_or(0);
        Element {
            key: value(1).unwrap_or_default(),
            last: value(10),
            ends_interval: flags & NFT_SET_ELEM_INTERVAL_END != 0,
            catches_all: flags & NFT_SET_ELEM_CATCHALL != 0,
            verdict: find(data.clone(), 2).and_then(|it| verdict(it.nested())),
        }
    };
    Some(list.nested().map(element).collect())
}
