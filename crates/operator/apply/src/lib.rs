//! `standfast apply` and `standfast rollback`: change the files of all nodes as one.
//!
//! The command is the coordinator. It starts `standfast role apply` on each node, directly or through `ssh`.
//!
//! | module | purpose |
//! |---|---|
//! | `options` | the command line |
//! | `health` | whether a node is worse than before (no I/O) |
//! | `protocol` | the messages between the coordinator and a node |
//! | `placement` | which file goes where (no I/O) |
//! | `rollout` | the order of the steps, and automatic rollback (no I/O) |
//! | `node` | the process that runs on each node |
//! | `sources` | this machine's files |
//! | `connection` | the connection to one node |
//! | `nodes` | finding and locking all nodes |
//! | `report` | the output |
#![forbid(unsafe_code)]

mod connection;
mod health;
mod node;
mod nodes;
mod options;
mod placement;
mod protocol;
mod report;
mod rollout;
mod sources;

use std::io::IsTerminal as _;
use std::time::Instant;

pub use self::node::{NODE_WORD, run as node};
use self::nodes::{Nodes, unexpected};
use self::placement::{Placement, Source};
use self::protocol::{Header, Request, Response, State};
use self::report::{Report, Verdict};
use self::rollout::{Outcome, Policy, Rollout, Step};
use self::sources::ThisMachine;
pub use crate::options::{ApplyOptions, RolloutOptions};
use inspect::api;

/// The maximum number of staging rounds. A haproxy.cfg may name a `crt-list`, which names a certificate, which has a
/// key.
const MAX_ROUNDS: usize = 10;

/// The result of a run that was not refused, and its message.
type RunResult = (Verdict, String);

/// `standfast apply`; returns the exit status.
pub fn apply(options: &ApplyOptions) -> u8 {
    let mut report = Report::new(options.rollout.json);
    let result = try_apply(options, &mut report);
    finish(report, result)
}

/// `standfast rollback`; returns the exit status.
pub fn rollback(options: &RolloutOptions, force: bool) -> u8 {
    let mut report = Report::new(options.json);
    let result = try_rollback(options, force, &mut report);
    finish(report, result)
}

fn finish(report: Report, result: Result<RunResult, String>) -> u8 {
    let refused = |error| (Verdict::Refused, format!("{error}\nnothing was changed"));
    let (verdict, message) = result.unwrap_or_else(refused);
    report.finish(verdict, &message)
}

fn try_apply(options: &ApplyOptions, report: &mut Report) -> Result<RunResult, String> {
    let (common, by) = (&options.rollout, operator());
    let sources = sources::read(&options.files)?;
    let mut nodes = Nodes::connect(common)?;
    let mut histories = nodes.lock(&by)?;
    let completions = rollout::completions(&histories);
    if !completions.is_empty() && !common.dry_run {
        nodes.request(completions)?;
        histories = nodes.lock(&by)?;
    }
    let labels = nodes.labels();
    report.progress(&format!("checking on {}", labels.join(", ")));
    let placements = stage(&sources, &mut nodes, common, report)?;
    let requests = (0..labels.len()).map(|it| (it, Request::Review));
    for (index, response) in nodes.request(requests.collect())? {
        let Response::Review(review) = response else { return Err(unexpected()) };
        report.add(&labels[index], review, |path| {
            let source = placements[index].get(path)?.source;
            Some(source.map_or(path, |it| &sources[it].given).clone())
        });
    }
    let unfinished = histories.iter().find_map(|it| rollout::newest(it, State::Unfinished));
    if !report.has_changes() && unfinished.is_none() {
        return Ok((Verdict::Unchanged, "nothing to change: all nodes run these files".to_owned()));
    }
    report.show();
    if let Some(Header { number, by, .. }) = unfinished {
        report.progress(&format!("version {number} by {by} was interrupted; this run includes it"));
    }
    if common.dry_run {
        return Ok(dry_run());
    }
    if !common.yes {
        if !std::io::stdin().is_terminal() {
            return Err("no terminal for confirmation: use --yes".to_owned());
        }
        confirm("Apply")?;
    }
    let number = rollout::next_number(&histories);
    let id = format!("{:x}-{:x}", sys::clock::unix_now().as_nanos(), std::process::id());
    let header =
        |index| Header { number, id: id.clone(), by: by.clone(), others: nodes.others(index) };
    let headers = (0..labels.len()).map(header).collect();
    let (all, policy) = (labels.join(", "), Policy { watch: options.watch, force: options.force });
    report.version = Some(number);
    report.progress(
        "if this is interrupted, run it again to finish, or `standfast rollback` to undo it",
    );
    match drive(Rollout::apply(labels, headers, policy), &mut nodes, report) {
        Outcome::Complete => {
            Ok((Verdict::Applied, format!("version {number} is applied on {all}")))
        }
        Outcome::Refused(error) => Err(error),
        Outcome::RolledBack(reason) => {
            let kept = format!("{}/apply/{number}-undone", journal::DIRECTORY);
            let result = "rolled back: all nodes run the previous files";
            let message = format!("{reason}\n{result}; the rejected ones are in {kept}");
            Ok((Verdict::RolledBack, message))
        }
        Outcome::Unfinished(error) => {
            let next = "run the command again to finish it, or `standfast rollback` to undo it";
            Ok((Verdict::Unfinished, format!("{error}\nversion {number} is unfinished: {next}")))
        }
    }
}

fn try_rollback(
    options: &RolloutOptions,
    force: bool,
    report: &mut Report,
) -> Result<RunResult, String> {
    let by = operator();
    let mut nodes = Nodes::connect(options)?;
    let mut histories = nodes.lock(&by)?;
    if let ([], [only]) = (&options.nodes[..], &histories[..]) {
        nodes.add(&nodes::others_of_last_change(only), true, options)?;
        histories = nodes.lock(&by)?;
    }
    let (labels, versions) = (nodes.labels(), rollout::to_undo(&histories));
    let Some(Header { number, by, .. }) = versions.values().max_by_key(|it| it.number) else {
        return Err(format!("no applied version to roll back on {}", labels.join(", ")));
    };
    report.version = Some(*number);
    report.progress(&format!("undoing version {number} by {by}"));
    let requests =
        versions.iter().map(|(at, it)| (*at, Request::ReviewUndo { number: it.number, force }));
    for (index, response) in nodes.request(requests.collect())? {
        let Response::Review(review) = response else { return Err(unexpected()) };
        report.add(&labels[index], review, |_| None);
    }
    report.show();
    if options.dry_run {
        return Ok(dry_run());
    }
    // A script that calls this has nothing to choose, and may be handling an outage.
    if !options.yes && std::io::stdin().is_terminal() {
        confirm("Roll back")?;
    }
    let all = versions.keys().map(|it| labels[*it].as_str()).collect::<Vec<_>>().join(", ");
    let numbers = versions.iter().map(|(index, it)| (*index, it.number)).collect();
    match drive(Rollout::rollback(labels, numbers), &mut nodes, report) {
        Outcome::Complete | Outcome::RolledBack(_) => {
            Ok((Verdict::Restored, format!("version {number} is rolled back on {all}")))
        }
        Outcome::Refused(error) => Err(error),
        Outcome::Unfinished(error) => {
            Ok((Verdict::Unfinished, format!("{error}\nthe rollback is unfinished: run it again")))
        }
    }
}

/// Sends each node its files, until its configuration reads no further file that this machine has.
fn stage(
    sources: &[Source],
    nodes: &mut Nodes,
    options: &RolloutOptions,
    report: &Report,
) -> Result<Vec<Placement>, String> {
    let daemon = api::local_status(&options.daemon.api()).ok().map(|it| it.daemon.config_file);
    let machine = ThisMachine::new(daemon.filter(|it| !it.is_empty()).map(Into::into));
    let view = |(index, member): (usize, &nodes::Member)| placement::Node {
        label: member.label.clone(),
        names: nodes.unique_names(index),
        is_local: member.is_local(),
        ..placement::Node::default()
    };
    let mut views: Vec<_> = nodes.0.iter().enumerate().map(view).collect();
    let mut placements = vec![Placement::new(); views.len()];
    let mut pending: Vec<_> = (0..views.len()).collect();
    for _ in 0..MAX_ROUNDS {
        let mut requests = Vec::new();
        for index in pending {
            let placement = &placements[index];
            sources::check_size(placement.values().map(|it| it.file.content.bytes().len()).sum())?;
            let files =
                placement.iter().map(|(path, it)| (path.clone(), it.file.clone())).collect();
            requests.push((index, Request::Stage { files }));
        }
        for (index, response) in nodes.request(requests)? {
            let Response::Inventory(services) = response else { return Err(unexpected()) };
            views[index].update(services);
        }
        let next = placement::place(sources, &views, &machine)?;
        pending = (0..views.len()).filter(|it| next[*it] != placements[*it]).collect();
        placements = next;
        if pending.is_empty() {
            for unused in placement::verify(sources, &views, &placements)? {
                report
                    .progress(&format!("skipping {}: no service reads it", unused.given.display()));
            }
            return Ok(placements);
        }
    }
    Err(format!(
        "the configuration still reads other files after {MAX_ROUNDS} attempts to collect them"
    ))
}

/// Runs a rollout to its end.
fn drive((mut rollout, mut step): (Rollout, Step), nodes: &mut Nodes, report: &Report) -> Outcome {
    let start = Instant::now();
    loop {
        rollout.take_progress().iter().for_each(|line| report.progress(line));
        match step {
            Step::Send { after, requests } => {
                std::thread::sleep(after);
                step = rollout.handle(nodes.exchange(requests), start.elapsed());
            }
            Step::Done(outcome) => return outcome,
        }
    }
}

fn confirm(action: &str) -> Result<(), String> {
    eprint!("{action}? [y/N] ");
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).map_err(|error| format!("no confirmation: {error}"))?;
    match line.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("cancelled".to_owned()),
    }
}

fn dry_run() -> RunResult {
    (Verdict::DryRun, "dry run: the checks passed, and nothing was changed".to_owned())
}

/// The user who runs the command, and the host.
fn operator() -> String {
    let user = sys::users::describe_process_user(std::process::id(), sys::users::own_ids().0);
    format!("{user} on {}", supervisor::reading::host_id())
}
