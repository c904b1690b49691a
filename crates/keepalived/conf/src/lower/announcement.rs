//! `announce_instance`.

use findings::source::Span;

use super::context::Context;
use super::slot::Slot;
use super::track::Kind;
use crate::diagnostic::{IntoDiagnostic as _, Language};
use crate::keywords::{BlockId, Keyword};
use crate::model::{Address, Announcement, Family, NotCompared};
use crate::tree::Item;

/// Each block adds an announcement.
impl Slot for Vec<Announcement> {
    fn fill(&mut self, cx: &mut Context<'_>, block: &Item, keyword: &Keyword) -> Option<Span> {
        let name = cx.unique_name(block, keyword, self.iter().map(|it| &it.name))?;
        if let Some(router) = cx.names.named_anywhere(Kind::Instance, &name) {
            Language::Conflict
                .error(format!("`{name}` is also the name of a vrrp_instance"))
                .at(name.span, "this block is not used")
                .also(router, "the vrrp_instance")
                .help("`standfast explain` and `standfast handover` need unique names")
                .report_to(cx);
            return None;
        }
        let mut it = Announcement::new(name);
        for item in block.items() {
            let Some(keyword) = cx.keyword(BlockId::AnnounceInstance, item) else { continue };
            if !cx.fill(&mut it, item, keyword) && !cx.fill(&mut it.tracks, item, keyword) {
                cx.unhandled(keyword, item);
            }
        }
        it.addresses.retain(|address| cx.is_host(address));
        if it.addresses.is_empty() {
            Language::Incomplete
                .error(format!("`announce_instance {}` has no address", it.name))
                .at(block.line_span, "not used")
                .help("list one or more inside `virtual_ipaddress { … }`")
                .report_to(cx);
            return None;
        }
        cx.ignore_weights(&mut it);
        self.push(it);
        Some(block.keyword.span)
    }
}

impl Context<'_> {
    /// Whether an address can be announced. Reports a network prefix, and an address that is assigned to another
    /// interface.
    fn is_host(&mut self, address: &Address) -> bool {
        let host_prefix = match address.family() {
            Family::V4 => 32,
            Family::V6 => 128,
        };
        let (message, label) = if address.network.prefix != host_prefix {
            (format!("{} is announced as a host, /{host_prefix}", address.network), "ignored")
        } else if let Some(dev) = &address.dev {
            (format!("{} cannot be on {dev}", address.ip()), "it has a dedicated interface")
        } else if address.use_vmac {
            (format!("{} cannot be on a VMAC", address.ip()), "it has a dedicated interface")
        } else {
            return true;
        };
        Language::BadAddress
            .error(message)
            .at(address.span, label)
            .help(format!("write only {}", address.ip()))
            .report_to(self);
        false
    }

    /// Clears all weights. An announcement has no priority, so any failure withdraws it.
    fn ignore_weights(&mut self, of: &mut Announcement) {
        for tracked in of.tracks.lists().into_iter().flatten() {
            if let (Some(at), true) = (tracked.weight_at.0, tracked.weight.value != 0) {
                Language::NoEffect
                    .warning(format!(
                        "`{}` has a weight, but an announcement has no priority",
                        tracked.name
                    ))
                    .at(at, "ignored")
                    .help("its failure withdraws the announcement")
                    .report_to(self);
            }
            (tracked.weight.value, tracked.weight_at) = (0, NotCompared(None));
        }
    }
}
