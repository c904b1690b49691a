//! `linkbeat_interfaces`, `interface_up_down_delays`, `garp_group`, and multicast address arguments.

use std::net::IpAddr;
use std::time::Duration;

use findings::source::Span;

use super::context::{Context, Written, value_of};
use super::slot::Slot;
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::{BlockId, Keyword};
use crate::model::interfaces::LinkbeatMethod;
use crate::model::{GarpGroup, InterfaceDelay, Linkbeat};
use crate::tree::Item;

/// 255 s, in microseconds.
const DELAY_MAX: u64 = 255_000_000;

impl Context<'_> {
    /// A line of `interface_up_down_delays`: `INTERFACE DOWN [UP]`.
    fn interface_delay(&mut self, line: &Item, keyword: &Keyword) -> Option<InterfaceDelay> {
        let interface = self.interface(&line.keyword, keyword.name)?;
        let Some(down) = line.args.first() else {
            Language::BadSyntax
                .error("the delay is missing")
                .at(line.end(), "expected DOWN [UP] in seconds")
                .help("the line is ignored")
                .report_to(self);
            return None;
        };
        let mut delay = |word| value_of(self.seconds_token(word, keyword.name, 0, DELAY_MAX));
        let down = delay(down)?;
        let up = line.args.get(1).map_or(Some(Duration::ZERO), delay)?;
        Some(InterfaceDelay { interface, down, up })
    }

    /// A multicast address.
    pub(super) fn multicast(&mut self, item: &Item, keyword: &Keyword) -> Written<IpAddr> {
        let (ip, span) = self.ip(item, keyword)?;
        if ip.is_multicast() {
            return Some((ip, span));
        }
        Language::BadAddress
            .error(format!("`{}` needs a multicast address", keyword.name))
            .at(span, "not a multicast address")
            .help("the line is ignored")
            .report_to(self);
        None
    }

    /// Reports a keyword that the table declares but no code handles. That is a bug, which the tests catch.
    pub(crate) fn unhandled(&mut self, keyword: &Keyword, item: &Item) {
        debug_assert!(false, "keyword {} is declared and not read", keyword.name);
        Language::NoEffect
            .warning(format!("`{}` is not read", keyword.name))
            .unreported()
            .at(item.keyword.span, "")
            .report_to(self);
    }
}

impl Slot for Vec<Linkbeat> {
    fn fill(&mut self, cx: &mut Context<'_>, block: &Item, keyword: &Keyword) -> Option<Span> {
        let known = [
            ("MII", LinkbeatMethod::Mii),
            ("ETHTOOL", LinkbeatMethod::Ethtool),
            ("IOCTL", LinkbeatMethod::Ioctl),
        ];
        for line in block.items() {
            let Some(interface) = cx.interface(&line.keyword, keyword.name) else { continue };
            let written = !line.args.is_empty();
            let method = written
                .then(|| cx.choice_in_any_case(line, keyword, &known, "all three are tried"))
                .flatten();
            self.push(Linkbeat { interface, method: value_of(method) });
        }
        Some(block.keyword.span)
    }
}

/// `interface_up_down_delays`
impl Slot for Vec<InterfaceDelay> {
    fn fill(&mut self, cx: &mut Context<'_>, block: &Item, keyword: &Keyword) -> Option<Span> {
        for line in block.items() {
            let Some(delay) = cx.interface_delay(line, keyword) else { continue };
            match self.iter().find(|known| known.interface == delay.interface) {
                None => self.push(delay),
                Some(first) => Language::DuplicateEntry
                    .error(format!("delays for `{}` are already defined", delay.interface))
                    .at(delay.interface.span, "ignored")
                    .also(first.interface.span, "first written here")
                    .report_to(cx),
            }
        }
        Some(block.keyword.span)
    }
}

impl Slot for Vec<GarpGroup> {
    fn fill(&mut self, cx: &mut Context<'_>, block: &Item, _: &Keyword) -> Option<Span> {
        let mut group = GarpGroup::default();
        cx.block(BlockId::GarpGroup, block, &mut group, Context::reject_unhandled);
        let what = if group.interfaces.is_empty() {
            "interface"
        } else if (group.garp_interval, group.gna_interval) == Default::default() {
            "interval"
        } else {
            self.push(group);
            return Some(block.keyword.span);
        };
        Language::Incomplete
            .error(format!("the garp_group has no {what}"))
            .at(block.keyword.span, "not used")
            .help("give it garp_interval or gna_interval, and interface or interfaces")
            .report_to(cx);
        None
    }
}
