//! Lowers policy rule lines.

use std::ops::RangeInclusive;

use findings::source::Span;
use netlink::RuleAction;

use super::context::{Context, NetworkError, Words, parse_network, unsigned};
use super::literal::unsigned_or_octal;
use super::names::NameKind;
use super::slot::Slot;
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::{BlockId, Keyword, Value};
use crate::model::{Family, Name, Network, Rule};
use crate::tree::{Item, Token};

/// A rule while its line is being parsed.
struct Draft {
    rule: Rule,
    family: Option<Family>,
    action: Option<RuleAction>,
}

/// Options without a value that set the rule's action.
const ACTIONS: [(&str, RuleAction); 4] = [
    ("nop", RuleAction::Nop),
    ("blackhole", RuleAction::Blackhole),
    ("prohibit", RuleAction::Prohibit),
    ("unreachable", RuleAction::Unreachable),
];

impl Context<'_> {
    /// Lowers one line. Any error drops it, because a partial rule is worse than none.
    fn rule(&mut self, item: &Item, is_static: bool) -> Option<Rule> {
        let empty = netlink::Rule::new(Family::V4, RuleAction::Nop);
        let mut draft =
            Draft { rule: Rule::new(empty, item.line_span), family: None, action: None };
        let mut words = Words::of(item);
        let mut is_invalid = false;
        while let Some(word) = words.next() {
            is_invalid |= self.rule_word(&mut draft, word, &mut words, is_static).is_none();
        }
        let Draft { mut rule, family, action } = draft;
        if is_invalid {
            return None;
        }
        let mut nets = [rule.from, rule.to].into_iter().flatten();
        let first = nets.clone().next().map(|network| network.family());
        rule.family = family.or(first).unwrap_or(Family::V4);
        if let Some(net) = nets.find(|n| n.family() != rule.family) {
            Language::FamilyMismatch
                .error(format!("{net} has the wrong family for an {} rule", rule.family))
                .at(item.line_span, "ignored")
                .report_to(self);
            return None;
        }
        let refused = match (action, rule.l3mdev) {
            (Some(RuleAction::Lookup(_)), true) => Some(
                Language::Conflict
                    .error("a rule can look up a table or the table of its VRF device, not both")
                    .at(item.line_span, "ignored"),
            ),
            (None, false) => Some(
                Language::BadSyntax
                    .error("the rule has no action")
                    .at(item.line_span, "ignored")
                    .help("add `table N`, or blackhole, unreachable, prohibit, goto N"),
            ),
            (Some(RuleAction::Goto(target)), _)
                if rule.priority.is_some_and(|own| target <= own) =>
            {
                Some(
                    Language::Conflict
                        .error("`goto` can only jump forward")
                        .at(item.line_span, "ignored"),
                )
            }
            _ => None,
        };
        if let Some(refused) = refused {
            refused.report_to(self);
            return None;
        }
        rule.action = action.unwrap_or(RuleAction::Lookup(0));
        if rule.priority.is_none() {
            let next = &mut self.rule_priorities[usize::from(rule.family == Family::V6)];
            let priority = std::mem::replace(next, next.saturating_sub(1));
            rule.priority = Some(priority);
            Language::AssignedPriority
                .warning("the rule has no priority")
                .at(item.line_span, format!("assigned {priority}"))
                .help("add `priority N`: the order of rules determines their effect")
                .report_to(self);
        }
        Some(rule)
    }

    /// `None`: the rule cannot be used.
    fn rule_word(
        &mut self,
        draft: &mut Draft,
        word: &Token,
        words: &mut Words<'_>,
        is_static: bool,
    ) -> Option<()> {
        const U32: i64 = u32::MAX as i64;
        let Some(keyword) = self.option(BlockId::RuleOptions, word) else {
            self.unknown_option(word, BlockId::RuleOptions, "a rule");
            return None;
        };
        let rule = &mut draft.rule;
        let name = keyword.name;
        if keyword.value == Value::Flag {
            match name {
                "not" => rule.invert = true,
                "inet" => draft.family = Some(Family::V4),
                "inet6" => draft.family = Some(Family::V6),
                "l3mdev" => rule.l3mdev = true,
                "no_track" => rule.no_track = true,
                "type" => {}
                _ => {
                    let action = ACTIONS.iter().find(|(word, _)| *word == name);
                    draft.action = action.map(|(_, action)| *action);
                }
            }
            return Some(());
        }
        let value = self.option_value(words, keyword, word)?;
        let byte = |number: u32| number as u8;
        match name {
            "from" | "to" if &**value == "default6" => draft.family = Some(Family::V6),
            "from" => rule.from = self.rule_network(value)?,
            "to" => rule.to = self.rule_network(value)?,
            "iif" | "dev" => rule.iif = Some(self.interface(value, name)?.text),
            "oif" => rule.oif = Some(self.interface(value, name)?.text),
            "tos" | "dsfield" => {
                rule.tos = byte(self.named_number(value, NameKind::TypeOfService, 255)?);
            }
            "fwmark" => rule.fwmark = Some(self.mark(value)?),
            "priority" | "preference" | "order" => {
                rule.priority = unsigned_or_octal(value).and_then(|n| u32::try_from(n).ok());
                if rule.priority.is_none() {
                    rule.priority = Some(self.integer_token(value, name, 0, U32)?.0 as u32);
                }
            }
            "table" | "lookup" => {
                let table = self.named_number(value, NameKind::Table, u32::MAX)?;
                draft.action = Some(RuleAction::Lookup(table));
            }
            "realms" => rule.realms = Some(self.realms(value)?),
            "suppress_prefixlength" | "sup_pl" => {
                rule.suppress_prefixlength =
                    Some(self.integer_token(value, name, 0, 128)?.0 as u32);
            }
            "suppress_ifgroup" | "sup_group" => {
                rule.suppress_ifgroup =
                    Some(self.named_number(value, NameKind::Group, u32::MAX)?);
            }
            "tunnel-id" => {
                let (id, _) = self.integer_token(value, name, 0, i64::MAX)?;
                rule.tun_id = Some(id.unsigned_abs());
            }
            "uidrange" => rule.uid_range = Some(self.range(value, name, u32::MAX, false)?),
            "protocol" => {
                rule.protocol = byte(self.named_number(value, NameKind::Protocol, 255)?);
            }
            "ipproto" | "ip_proto" => {
                let protocol = self.named_number(value, NameKind::IpProtocol, 255)?;
                rule.ip_proto = Some(byte(protocol));
            }
            "sport" => rule.sport = Some(self.ports(value, name)?),
            "dport" => rule.dport = Some(self.ports(value, name)?),
            "goto" => {
                let target = self.integer_token(value, name, 0, U32)?.0 as u32;
                draft.action = Some(RuleAction::Goto(target));
            }
            "track_group" if is_static => {
                rule.track_group = Some(Name::new(&**value, value.span));
            }
            _ => self.only_static(word),
        }
        Some(())
    }

    /// `all`, `any`, `default`, or a network. The inner `None` matches all addresses.
    fn rule_network(&mut self, token: &Token) -> Option<Option<Network>> {
        if matches!(&**token, "all" | "any" | "default") {
            return Some(None);
        }
        match parse_network(token) {
            Ok((network, _)) => Some(Some(network)),
            // Keepalived installs a rule with an invalid prefix length, as it does addresses and routes.
            Err(NetworkError::Prefix { .. }) => {
                self.network(token, "the rule").map(|(network, _)| Some(network))
            }
            Err(NetworkError::Address) => {
                Language::BadAddress
                    .error(format!("`{}` is not a network", &**token))
                    .naming(token.as_str())
                    .at(token.span, "expected IP[/PREFIX]")
                    .help("the line is ignored")
                    .report_to(self);
                None
            }
        }
    }

    /// `N[/MASK]`, decimal, hexadecimal or octal.
    fn mark(&mut self, token: &Token) -> Option<(u32, u32)> {
        // As in the kernel, mark 0 without a mask matches every packet.
        let implied = if unsigned_or_octal(token) == Some(0) { "0" } else { "0xffffffff" };
        let (mark, mask) = token.split_once('/').unwrap_or((token, implied));
        let number = |text| unsigned_or_octal(text).and_then(|n| u32::try_from(n).ok());
        let found = number(mark).zip(number(mask));
        if found.is_none() {
            self.bad_number(token, "fwmark");
        }
        found
    }

    fn ports(&mut self, token: &Token, what: &str) -> Option<RangeInclusive<u16>> {
        let range = self.range(token, what, 65_535, true)?;
        Some(*range.start() as u16..=*range.end() as u16)
    }

    /// `FIRST-LAST`; a single number where `single` allows it.
    fn range(
        &mut self,
        token: &Token,
        what: &str,
        max: u32,
        single: bool,
    ) -> Option<RangeInclusive<u32>> {
        let number =
            |text| unsigned(text).and_then(|n| u32::try_from(n).ok()).filter(|n| *n <= max);
        let found = match token.split_once('-') {
            Some((first, last)) => number(first).zip(number(last)),
            None if single => number(token).map(|n| (n, n)),
            None => None,
        };
        match found {
            Some((first, last)) if first <= last => Some(first..=last),
            _ => {
                Language::BadSyntax
                    .error(format!("`{what}` needs a range, not `{}`", &**token))
                    .at(token.span, "FIRST-LAST")
                    .help("the line is ignored")
                    .report_to(self);
                None
            }
        }
    }
}

impl Slot for Vec<Rule> {
    fn fill(&mut self, cx: &mut Context<'_>, block: &Item, keyword: &Keyword) -> Option<Span> {
        let is_static = keyword.value == Value::Block(BlockId::StaticRules);
        self.extend(block.items().iter().filter_map(|line| cx.rule(line, is_static)));
        Some(block.keyword.span)
    }
}
