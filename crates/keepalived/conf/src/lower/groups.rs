//! `vrrp_sync_group`, `track_group`, and conflicts between instances.

use std::collections::HashMap;
use std::net::IpAddr;

use findings::meant::closest;
use findings::source::Span;

use super::context::Context;
use super::slot::Slot;
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::{BlockId, Keyword};
use crate::model::vrrp::{NotifyScripts, Transport};
use crate::model::{Family, Global, Instance, Name, SyncGroup, TrackGroup, Tracked, Tracks};
use crate::tree::Item;

/// `track_group`
impl Slot for Vec<TrackGroup> {
    fn fill(&mut self, cx: &mut Context<'_>, block: &Item, keyword: &Keyword) -> Option<Span> {
        let name = cx.unique_name(block, keyword, self.iter().map(|group| &group.name))?;
        let mut group = TrackGroup { name, members: Vec::new() };
        cx.block(BlockId::TrackGroup, block, &mut group, Context::reject_unhandled);
        self.push(group);
        Some(block.keyword.span)
    }
}

impl Context<'_> {
    /// Lowers a `vrrp_sync_group` block. Its members are resolved when all instances are known.
    pub(super) fn sync_group(
        &mut self,
        block: &Item,
        keyword: &Keyword,
        global: &Global,
        groups: &[SyncGroup],
    ) -> Option<SyncGroup> {
        // Keepalived ignores such a block. If we used it, its members would fail together on this node only.
        if let Some(extra) = block.args.get(1) {
            Language::ExtraWords
                .error("`vrrp_sync_group` takes one name")
                .at(extra.span, "the group is not used, as in Keepalived")
                .help("write the name as one word, on all nodes")
                .report_to(self);
            return None;
        }
        let name = self.unique_name(block, keyword, groups.iter().map(|g| &g.name))?;
        let instances = &global.vrrp.instances;
        let mut group = SyncGroup {
            name,
            members: Vec::new(),
            tracks: Tracks::default(),
            tracking_weight: false,
            notify: NotifyScripts::default(),
            notify_priority_changes: instances.notify_priority_changes,
            smtp_alert: instances.smtp_alert,
            origins: instances.origins.clone(),
        };
        for item in block.items() {
            let Some(keyword) = self.keyword_in(BlockId::VrrpSyncGroup, block, item) else {
                continue;
            };
            if let Some(at) = self.store(&mut group, item, keyword) {
                group.origins.written(keyword.name, at);
            } else if !self.fill(&mut group.tracks, item, keyword)
                && !self.fill(&mut group.notify, item, keyword)
            {
                self.unhandled(keyword, item);
            }
        }
        Some(group)
    }

    pub(super) fn unique_name<'n>(
        &mut self,
        block: &Item,
        keyword: &Keyword,
        mut taken: impl Iterator<Item = &'n Name>,
    ) -> Option<Name> {
        let Some(token) = block.args.first() else {
            self.missing(block, keyword);
            return None;
        };
        if let Some(first) = taken.find(|name| ***name == *token.text) {
            self.duplicate_name(keyword.name, token, first.span);
            return None;
        }
        Some(Name::new(&**token, token.span))
    }

    /// Drops members that do not exist, and those that belong to an earlier group.
    pub(super) fn resolve_groups(
        &mut self,
        groups: Vec<SyncGroup>,
        instances: &mut [Instance],
        invalid: &[Name],
    ) -> Vec<SyncGroup> {
        let mut taken: HashMap<String, (String, Span)> = HashMap::new();
        let mut resolved = Vec::new();
        for mut group in groups {
            let title = format!("vrrp_sync_group {}", group.name);
            let listed = std::mem::take(&mut group.members);
            let none = listed.is_empty();
            for member in listed {
                if !self.member_exists(&title, &member, instances, invalid) {
                    continue;
                }
                if let Some((other, span)) = taken.get(&member.text) {
                    Language::Conflict
                        .error(format!("`{member}` already belongs to the sync group `{other}`"))
                        .at(member.span, "ignored")
                        .also(*span, "listed here first")
                        .report_to(self);
                    continue;
                }
                taken.insert(member.text.clone(), (group.name.text.clone(), member.span));
                group.members.push(member);
            }
            if group.members.is_empty() {
                let why = if none { "has no members" } else { "has no members that exist" };
                Language::Incomplete
                    .error(format!("`{title}` {why}"))
                    .at(group.name.span, "not used")
                    .help("list instances inside `group { … }`")
                    .report_to(self);
                continue;
            }
            if let [only] = group.members.as_slice() {
                Language::NoEffect
                    .warning(format!("`{title}` has only one member"))
                    .at(only.span, "")
                    .help("a group with one member has no effect")
                    .report_to(self);
            }
            self.resolve_weights(&mut group, instances);
            for member in instances.iter_mut().filter(|i| group.members.contains(&i.name)) {
                // A member's own setting takes precedence.
                if member.origin("notify_priority_changes").written_at().is_none() {
                    member.notify_priority_changes = group.notify_priority_changes;
                }
            }
            resolved.push(group);
        }
        resolved
    }

    /// Whether a member is an instance; reports one that is not.
    fn member_exists(
        &mut self,
        title: &str,
        member: &Name,
        instances: &[Instance],
        invalid: &[Name],
    ) -> bool {
        if instances.iter().any(|i| i.name == *member) {
            return true;
        }
        let mut diagnostic = if let Some(name) = invalid.iter().find(|name| *name == member) {
            Language::UnknownName
                .error(format!("`{title}` lists `{member}`, which is not usable"))
                .also(name.span, "this instance is invalid")
        } else {
            Language::UnknownName
                .error(format!("`{title}` lists `{member}`, and there is no such vrrp_instance"))
        };
        diagnostic = diagnostic.at(member.span, "ignored");
        if let Some(similar) = closest(member, instances.iter().map(|i| &*i.name)) {
            diagnostic = diagnostic
                .help(format!("did you mean `{similar}`?"))
                .suggest(member.span, similar)
                .needs_review();
        }
        diagnostic.report_to(self);
        false
    }

    /// Drops ineffective weights: most weights of members need `sync_group_tracking_weight`, and an owner's priority
    /// never changes.
    fn resolve_weights(&mut self, group: &mut SyncGroup, instances: &mut [Instance]) {
        let members: Vec<usize> =
            (0..instances.len()).filter(|i| group.members.contains(&instances[*i].name)).collect();
        if !group.tracking_weight {
            for index in &members {
                let instance = &mut instances[*index];
                let name = instance.name.clone();
                let because = Some(group.name.span);
                let why = "weights of sync group members are ignored";
                let Tracks { interfaces, scripts, files, bfds, .. } = &mut instance.tracks;
                // Keepalived applies the weights of interfaces and processes regardless.
                for interface in interfaces {
                    self.warn_of_interface_weight(interface, group);
                }
                self.clear_default_weights(files, &name, because, why);
                for list in [scripts, files, bfds] {
                    self.drop_weighted(list, &name, because, why);
                }
            }
        }
        let Some(owner) = members.iter().map(|i| &instances[*i]).find(|i| i.is_owner()) else {
            return;
        };
        let because = owner.span_of("priority");
        let name = group.name.clone();
        let why = "a member is an address owner, whose priority never changes";
        for tracked in group.tracks.lists().into_iter().flatten() {
            self.clear_weight(tracked, &name, Some(because), why);
        }
        if let Some(other) = members.iter().map(|i| &instances[*i]).find(|i| !i.is_owner()) {
            Language::Conflict
                .warning(format!(
                    "`vrrp_sync_group {name}` mixes address owners with other instances"
                ))
                .at(because, "priority 255")
                .also(other.span_of("priority"), "not 255")
                .help("give all members priority 255, or none")
                .unreported()
                .report_to(self);
        }
    }

    /// Warns about a weighted interface in a member. Keepalived claims to ignore the weight, but applies it.
    fn warn_of_interface_weight(&mut self, interface: &Tracked, group: &SyncGroup) {
        if interface.weight.value != 0 {
            Language::Conflict
                .warning(format!("`{}` has a weight in a member of a sync group", interface.name))
                .at(interface.name.span, "the weight applies")
                .also(group.name.span, "this group")
                .help("remove the weight if a failure should put the group into FAULT")
                .report_to(self);
        }
    }

    /// Drops members of track groups that do not exist.
    pub(super) fn resolve_track_groups(
        &mut self,
        groups: &mut [TrackGroup],
        instances: &[Instance],
        invalid: &[Name],
    ) {
        for group in groups {
            let title = format!("track_group {}", group.name);
            group.members.retain(|member| self.member_exists(&title, member, instances, invalid));
        }
    }

    /// Checks that the `track_group` of a static entry exists.
    pub(super) fn check_track_group(&mut self, name: &mut Option<Name>, groups: &[TrackGroup]) {
        let Some(wanted) = name else { return };
        if groups.iter().any(|g| g.name == *wanted) {
            return;
        }
        let mut diagnostic = Language::UnknownName
            .error(format!("there is no track_group `{wanted}`"))
            .at(wanted.span, "ignored");
        if let Some(similar) = closest(wanted, groups.iter().map(|g| &*g.name)) {
            diagnostic = diagnostic
                .help(format!("did you mean `{similar}`?"))
                .suggest(wanted.span, similar)
                .needs_review();
        }
        diagnostic.report_to(self);
        *name = None;
    }

    /// Reports routers with the same family, id and interface: their adverts are indistinguishable.
    pub(super) fn duplicate_vrids(&mut self, instances: &mut [Instance]) {
        let mut seen: HashMap<(Option<String>, u8, Family), Vec<usize>> = HashMap::new();
        for index in 0..instances.len() {
            let instance = &instances[index];
            let key = (
                instance.interface.as_ref().map(|n| n.text.clone()),
                instance.vrid.get(),
                instance.family,
            );
            let others = seen.entry(key).or_default();
            let clash = others.iter().copied().find(|o| same_peers(&instances[*o], instance));
            others.push(index);
            let Some(clash) = clash else { continue };
            let (vrid, family) = (instance.vrid, instance.family);
            let (location, help) = match &instance.interface {
                Some(name) => (
                    format!("on {}", name.text),
                    "give each instance on an interface its own virtual_router_id",
                ),
                None => (
                    "without an interface".to_owned(),
                    "give each its own virtual_router_id or `interface`, also in different VRFs",
                ),
            };
            let span = instance.span_of("virtual_router_id");
            let other = &instances[clash];
            let other_span = other.span_of("virtual_router_id");
            let message = format!(
                "`{}` and `{}` are both {family} virtual router {vrid} {location}",
                other.name, instance.name
            );
            Language::DuplicateVrid
                .error(message.clone())
                .at(span, "stays in FAULT")
                .also(other_span, "first used here")
                .help(help)
                .report_to(self);
            instances[index].broken = Some(message);
        }
    }
}

/// Whether adverts of two instances with one id could be mistaken for each other's.
fn same_peers(a: &Instance, b: &Instance) -> bool {
    match (&a.transport, &b.transport) {
        (Transport::Multicast { group: a }, Transport::Multicast { group: b }) => a == b,
        (Transport::Unicast { peers: pa }, Transport::Unicast { peers: pb }) => {
            let source = |i: &Instance| -> Option<IpAddr> { i.source };
            let overlap = pa.iter().any(|p| pb.iter().any(|q| p.address == q.address));
            overlap && (source(a) == source(b) || source(a).is_none() || source(b).is_none())
        }
        _ => false,
    }
}
