//! Checks for unused definitions, and for addresses that belong to two virtual routers.

use std::collections::{HashMap, HashSet};

use findings::meant::closest;
use findings::source::Span;

use super::Subject;
use crate::diagnostic::{Diagnostics, IntoDiagnostic, Names};
use crate::model::balancer::Service;
use crate::model::checker::CheckerKind;
use crate::model::{Name, Tracks};
use crate::tree::Item;

pub(super) fn check(subject: &Subject<'_>, found: &mut Diagnostics) {
    unused(subject, found);
    shared_addresses(subject, found);
}

/// Collects the words in all tracking lists and groups, so that a reference still counts as a use if lowering dropped
/// it.
fn mentioned<'a>(items: &'a [Item], inside: bool, words: &mut HashSet<&'a str>) {
    const LISTS: [&str; 6] =
        ["track_script", "track_file", "track_process", "track_bfd", "track_interface", "group"];
    for item in items {
        let inside = inside || LISTS.contains(&item.keyword.as_str());
        if inside {
            words.extend(item.words().map(crate::tree::Token::as_str));
        }
        mentioned(item.items(), inside, words);
    }
}

fn unused(subject: &Subject<'_>, found: &mut Diagnostics) {
    let model = subject.model;
    let mut words = HashSet::new();
    for item in &subject.tree.items {
        if matches!(
            item.keyword.as_str(),
            "vrrp_instance" | "vrrp_sync_group" | "announce_instance"
        ) {
            mentioned(item.items(), false, &mut words);
        }
    }
    let tracked = |pick: fn(&Tracks) -> &Vec<crate::model::Tracked>| -> HashSet<&str> {
        model.tracks().flat_map(|t| pick(t).iter().map(|t| &*t.name)).collect()
    };
    let checkers =
        || model.virtual_servers.iter().flat_map(|vs| &vs.real_servers).flat_map(|rs| &rs.checkers);
    let mut report = |name: &Name, keyword: &str, label: &str| {
        Names::Unused
            .warning(format!("`{keyword} {name}` is never used"))
            .at(name.span, label.to_owned())
            .report_to(found);
    };
    let scripts = tracked(|t| &t.scripts);
    // A misspelt reference has already been reported, with a suggestion.
    let suggested: HashSet<&str> = words
        .iter()
        .filter(|word| model.script(word).is_none())
        .filter_map(|word| closest(word, model.scripts.iter().map(|s| &*s.name)))
        .collect();
    for script in &model.scripts {
        let name = &*script.name;
        if !scripts.contains(name) && !words.contains(name) && !suggested.contains(name) {
            report(&script.name, "vrrp_script", "no track_script refers to it, so it never runs");
        }
    }
    let mut files = tracked(|t| &t.files);
    files.extend(checkers().filter_map(|c| match &c.kind {
        CheckerKind::File(check) => Some(&*check.file),
        _ => None,
    }));
    for file in &model.track_files {
        if !files.contains(&*file.name) && !words.contains(&*file.name) {
            report(&file.name, "track_file", "nothing tracks it");
        }
    }
    let processes = tracked(|t| &t.processes);
    for process in &model.track_processes {
        if !processes.contains(&*process.name) && !words.contains(&*process.name) {
            report(&process.name, "vrrp_track_process", "no track_process refers to it");
        }
    }
    let served: HashSet<&str> = model
        .virtual_servers
        .iter()
        .filter_map(|vs| match &vs.service {
            Service::Group(name) => Some(&**name),
            _ => None,
        })
        .collect();
    for group in &model.virtual_server_groups {
        if !served.contains(&*group.name) {
            report(&group.name, "virtual_server_group", "no virtual_server refers to it");
        }
    }
}

fn shared_addresses(subject: &Subject<'_>, found: &mut Diagnostics) {
    let mut first: HashMap<std::net::IpAddr, (&Name, Span)> = HashMap::new();
    let model = subject.model;
    let routers = model.vrrp.iter().flat_map(|it| it.all_addresses().map(|at| (&it.name, at)));
    let announced = model.announcements.iter();
    let announced = announced.flat_map(|it| it.addresses.iter().map(|at| (&it.name, at)));
    for (holder, address) in routers.chain(announced) {
        match first.get(&address.ip()) {
            Some((name, span)) if *name != holder => {
                let is_announced = model.announcements.iter().any(|it| it.name == *holder);
                let by = if is_announced { "two blocks" } else { "two virtual routers" };
                Names::SharedAddress
                    .warning(format!("{} is held by {by}", address.ip()))
                    .at(address.span, format!("held by `{holder}`"))
                    .also(*span, format!("and by `{name}`"))
                    .help("list it in one of them only")
                    .report_to(found);
            }
            Some(_) => {}
            None => {
                first.insert(address.ip(), (holder, address.span));
            }
        }
    }
}
