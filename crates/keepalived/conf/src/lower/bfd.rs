//! `bfd_instance`.

use super::context::Context;
use super::track::Kind;
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::BlockId;
use crate::model::{BfdInstance, Name};
use crate::tree::{Item, Token};

/// Keepalived's limit on the length of a name, in bytes.
const NAME_MAX: usize = 31;

/// Whether the neighbour may treat both as one session, which they would then bring down in turn. Without a source
/// address the kernel may choose the other session's. `multihop` uses another port.
fn are_duplicates(a: &BfdInstance, b: &BfdInstance) -> bool {
    let may_collide = (a.source.is_none() || b.source.is_none()) && a.multihop == b.multihop;
    a.neighbor == b.neighbor && (a.source == b.source || may_collide)
}

impl Context<'_> {
    /// A `bfd_instance` block.
    pub(super) fn bfd(
        &mut self,
        block: &Item,
        name: Name,
        others: &[BfdInstance],
    ) -> Option<BfdInstance> {
        if name.len() > NAME_MAX {
            if let Some(token) = block.args.first() {
                self.too_long(token, "bfd_instance", NAME_MAX);
            }
            return None;
        }
        let mut bfd = BfdInstance::new(name);
        let origins = self.block(BlockId::BfdInstance, block, &mut bfd, Self::reject_unhandled);
        let name = &bfd.name;
        let Some(neighbor_span) = origins.of("neighbor_ip").span() else {
            Language::Incomplete
                .error(format!("`bfd_instance {name}` has no `neighbor_ip`"))
                .at(block.line_span, "not used")
                .report_to(self);
            return None;
        };
        if let (Some(source), Some(span)) = (bfd.source, origins.of("source_ip").span())
            && source.is_ipv4() != bfd.neighbor.is_ipv4()
        {
            Language::FamilyMismatch
                .error(format!("`bfd_instance {name}` mixes IPv4 and IPv6"))
                .at(span, "not used")
                .also(neighbor_span, "the other family")
                .report_to(self);
            return None;
        }
        if let Some(duplicate) = others.iter().find(|other| are_duplicates(other, &bfd)) {
            let used = match duplicate.source == bfd.source {
                true => "this one is used",
                false => {
                    "this one is used; without `source_ip` a session covers all local addresses"
                }
            };
            Language::DuplicateEntry
                .error(format!("`bfd_instance {}` has the same addresses", duplicate.name))
                .at(neighbor_span, "not used")
                .also(duplicate.name.span, used)
                .report_to(self);
            return None;
        }
        if bfd.neighbor.is_ipv6() && origins.of("ttl").is_default() {
            bfd.ttl = 64;
        }
        if !bfd.to_vrrp && !bfd.to_checkers {
            (bfd.to_vrrp, bfd.to_checkers) = (true, true);
        }
        if !bfd.to_checkers {
            self.names.vrrp_only_sessions.insert(bfd.name.text.as_str().into(), bfd.name.span);
        }
        Some(bfd)
    }

    /// Whether a `BFD_CHECK` can track this session. Reports the reason if not.
    pub(crate) fn is_session_for_checkers(&mut self, token: &Token) -> bool {
        if self.find(Kind::Bfd, token).is_none() {
            return false;
        }
        let Some(&span) = self.names.vrrp_only_sessions.get(&token.text) else { return true };
        Language::UnknownName
            .error(format!("`bfd_instance {}` reports to VRRP only", &**token))
            .at(token.span, "ignored")
            .also(span, "this block has `vrrp`")
            .help("add `checker` to that block")
            .report_to(self);
        false
    }
}
