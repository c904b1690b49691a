//! The text of `standfast status` and `standfast explain`, at most 80 columns wide unless names are
//! longer.

use std::fmt::Write as _;
use std::time::Duration;

use control::overview::{Problem, Weight};
use control::snapshot::{Instance, Item, Peer, Session, State, Takeover, Term, Tracker};
use control::{Record, Snapshot, Timestamp};

use crate::attention;

mod announcements;
pub mod balancing;
pub mod drain;

/// Number of events that `explain` shows.
const HISTORY_SHOWN: usize = 12;

/// Shown as the master of an instance that takes no part in elections.
pub const NOT_LISTENING: &str = "unknown: adverts are ignored in this state";

/// The overview: one line per instance, then all problems. `local_time` formats a time as
/// `2026-11-21 12:17:54`.
pub fn status(snapshot: &Snapshot, local_time: &dyn Fn(Timestamp) -> String) -> String {
    let mut out = String::new();
    let node = &snapshot.node;
    let _ = writeln!(
        out,
        "{}: {} (generation {}, loaded {})",
        node.router_id,
        node.config_file,
        node.config_generation,
        local_time(node.config_time),
    );
    let problems = attention::all(snapshot);
    for problem in problems.iter().filter(|it| it.weight == Weight::Outage) {
        write_problem(&mut out, problem, snapshot.time);
    }
    if let Some(reason) = &node.reload_refused {
        let _ = writeln!(out, "! the last reload was refused: {reason}");
    }
    if node.restarts > 0 {
        let _ = writeln!(out, "! this role was restarted after a crash, {}", times(node.restarts));
    }
    if snapshot.instances.is_empty() {
        if snapshot.announcements.is_empty() {
            out.push_str("no vrrp_instance is configured\n");
        }
    } else {
        let width = |text: fn(&Instance) -> usize, minimum: usize| {
            snapshot.instances.iter().map(text).max().unwrap_or(0).max(minimum)
        };
        let name = width(|i| i.name.chars().count(), 8);
        let interface = width(|i| interface(i).chars().count(), 9);
        let _ = writeln!(
            out,
            "{:name$}  {:interface$}  {:>4}  {:6}  {:>4}  {:>9}  MASTER NOW",
            "INSTANCE", "INTERFACE", "VRID", "STATE", "PRIO", "SINCE"
        );
        for i in &snapshot.instances {
            let _ = writeln!(
                out,
                "{:name$}  {:interface$}  {:>4}  {:6}  {:>4}  {:>9}  {}",
                i.name,
                self::interface(i),
                i.vrid,
                i.state.word(),
                i.priority.effective,
                short_duration(i.since.until(snapshot.time)),
                master_now(i),
            );
        }
    }
    takeovers(&mut out, &snapshot.instances);
    for group in &snapshot.groups {
        let _ =
            writeln!(out, "group {}: {} ({})", group.name, group.state, group.members.join(", "));
    }
    for i in &snapshot.instances {
        let draining = i.drain.iter().map(|it| format!("draining: {}", drain::progress(it)));
        for text in draining.chain(i.forwarding.iter().map(drain::forwarding)) {
            paragraph(&mut out, "", &format!("{}: {text}", i.name));
        }
    }
    // Implicit sessions that are up appear in the takeover line instead.
    for session in snapshot.sessions.iter().filter(|it| it.name.is_some() || it.state != "Up") {
        paragraph(&mut out, "", &bfd(session, snapshot.time));
    }
    for i in &snapshot.instances {
        for fault in &i.faults {
            let _ = writeln!(out, "! {}: FAULT: {fault}", i.name);
        }
        for waiting in &i.waiting_for {
            let _ = writeln!(out, "! {}: waiting for {waiting}", i.name);
        }
        if i.handed_over {
            let _ = writeln!(
                out,
                "! {0}: handed over; `standfast handover {0} --undo` rejoins the election",
                i.name
            );
        }
        for item in i.missing_addresses().chain(i.missing_routing()) {
            let _ = writeln!(out, "! {}: {} could not be set", i.name, item.text);
        }
    }
    for problem in problems.iter().filter(|it| it.weight != Weight::Outage) {
        write_problem(&mut out, problem, snapshot.time);
    }
    announcements::status(&mut out, snapshot);
    // A tracker without a weight appears in the FAULT line, but for a script that line lacks the reason.
    let fails =
        |t: &&Tracker| t.kind == "script" && t.state == "down" || snapshot.lowers_a_priority(t);
    for Tracker { kind, name, since, detail, stopped, .. } in snapshot.trackers.iter().filter(fails)
    {
        let state = if *stopped { "stopped" } else { "failing" };
        let _ = writeln!(out, "! {kind} {name} {state} since {}: {detail}", local_time(*since));
    }
    for notice in &snapshot.notices {
        let _ = writeln!(out, "! {notice}");
    }
    out
}

/// A BFD session.
fn bfd(session: &Session, now: Timestamp) -> String {
    let name = session.name.as_deref().unwrap_or("for fast takeover");
    let since = short_duration(session.since.until(now));
    let mut text = format!("bfd {name}: {} with {} for {since}", session.state, session.neighbor);
    let seconds = |time: f64| Duration::try_from_secs_f64(time).unwrap_or_default();
    match (session.interval, session.detection_time) {
        (Some(interval), Some(time)) if session.state == "Up" => {
            let _ = write!(text, ", every {:?}, down after {:?}", seconds(interval), seconds(time));
        }
        _ => {
            let _ = write!(text, " ({})", session.diagnostic);
        }
    }
    text
}

/// Writes the takeover time after a master fails, in one line for all instances with the same time.
fn takeovers(out: &mut String, instances: &[Instance]) {
    let mut times: Vec<(String, Vec<&str>)> = Vec::new();
    for (i, takeover) in instances.iter().filter_map(|i| Some((i, i.takeover.as_ref()?))) {
        let by = if takeover.bfd.is_some() { "BFD" } else { "advert timeout" };
        let text = format!("{:.1} s ({by})", takeover.within);
        match times.iter_mut().find(|(other, _)| *other == text) {
            Some((_, names)) => names.push(&i.name),
            None => times.push((text, vec![&i.name])),
        }
    }
    for (text, names) in times {
        let names = match &names[..] {
            few if few.len() <= 4 => few.join(", "),
            many => format!("{} instances", many.len()),
        };
        let _ = writeln!(out, "{names}: takeover within {text} if the master fails");
    }
}

/// Explains an instance's state. `None` if there is no such instance.
pub fn explain(
    snapshot: &Snapshot,
    name: &str,
    local_time: &dyn Fn(Timestamp) -> String,
) -> Option<String> {
    let Some(i) = snapshot.instances.iter().find(|i| i.name == name) else {
        return announcements::explain(snapshot, name, local_time)
            .or_else(|| explain_group(snapshot, name, local_time));
    };
    let mut out = String::new();
    let _ = writeln!(
        out,
        "{} is {} since {} ({})",
        i.name,
        i.state,
        local_time(i.since),
        long_duration(i.since.until(snapshot.time)),
    );
    for problem in attention::of(i, snapshot) {
        wrap(&mut out, "attention", &sentence(&problem, name, snapshot.time));
        write_remedy(&mut out, &problem);
    }
    let mut row = |label: &str, text: &str| wrap(&mut out, label, text);
    if !i.cause.is_empty() {
        row("because", &i.cause);
    }
    for fault in &i.faults {
        row("fault", fault);
    }
    for waiting in &i.waiting_for {
        row("waiting for", waiting);
    }
    if let Some(group) = &i.group {
        row("group", &format!("{group}: its members change state together"));
    }
    if i.yielding {
        row("yielding", "resigned; waiting for an advert from the new master");
    }
    if i.handed_over {
        row("handed over", "by an operator: it stays BACKUP until the master fails");
    }
    if let Some(it) = &i.drain {
        row("draining", &drain::progress(it));
    }
    for it in &i.forwarding {
        row("drain", &drain::forwarding(it));
    }
    if let Some(it) = &i.last_drain {
        row("last move", &format!("{}: {}", local_time(it.time), it.message));
    }
    match snapshot.unfit.is_empty() {
        true => row("priority", &sum(i)),
        false => {
            row("priority", &format!("1 while this node is unfit; {} configured", i.priority.base));
        }
    }
    for term in &i.priority.terms {
        row("", &term_text(term));
        let same = |t: &&Tracker| t.kind == term.kind && t.name == term.name && t.state == "down";
        if let Some(it) = snapshot.trackers.iter().find(same) {
            row("", &format!("down since {}: {}", local_time(it.since), it.explanation()));
        }
    }
    let protocol = format!(
        "VRID {} on {}, VRRPv{} over IPv{}{}",
        i.vrid,
        interface(i),
        i.version,
        i.ip_version,
        i.source.map_or(String::new(), |s| format!(", from {s}")),
    );
    row("protocol", &protocol);
    row(
        "timers",
        &format!(
            "an advert every {} s; master down timer {:.3} s{}",
            i.master_interval,
            i.master_down,
            i.master_down_in.map_or(String::new(), |s| format!(" ({s:.2} s left)")),
        ),
    );
    if let Some(takeover) = &i.takeover {
        row("takeover", &takeover_text(takeover));
    }
    match (&i.master, i.state) {
        (_, State::Master) => row("master", "this node"),
        (Some(master), _) => row("master", &peer_text(master)),
        (None, State::Init | State::Fault) => row("master", NOT_LISTENING),
        (None, _) => row("master", "no adverts received"),
    }
    for watcher in &i.watched_by {
        row("watched by", &format!("{watcher}, with BFD: it takes over quickly if this node dies"));
    }
    if i.peers.is_empty() {
        let text = if !i.is_split() {
            "no adverts from other routers for this VRID"
        } else {
            "adverts were received, but all were rejected"
        };
        row("peers", text);
    }
    rows(&mut out, "peers", i.peers.iter().map(peer_text));
    let held = |item: &Item| {
        format!("{} ({})", item.text, if item.set { "assigned" } else { "not assigned" })
    };
    for (label, list) in [("addresses", &i.addresses), ("routes", &i.routes), ("rules", &i.rules)] {
        rows(&mut out, label, list.iter().map(held));
    }
    history(&mut out, i.history.iter(), local_time, |record| match (&record.from, &record.to) {
        (Some(from), Some(to)) => format!("{from} -> {to}"),
        _ => record.message.clone(),
    });
    Some(out)
}

/// Explains a sync group through its members.
fn explain_group(
    snapshot: &Snapshot,
    name: &str,
    local_time: &dyn Fn(Timestamp) -> String,
) -> Option<String> {
    let group = snapshot.groups.iter().find(|group| group.name == name)?;
    let head = format!("{name} is {}: a sync group of {}\n", group.state, group.members.join(", "));
    let members = snapshot.instances.iter().filter(|i| group.members.contains(&i.name));
    let members = members.filter_map(|i| explain(snapshot, &i.name, local_time));
    Some(members.fold(head, |all, member| all + "\n" + &member))
}

fn takeover_text(takeover: &Takeover) -> String {
    let within = format!("within {:.2} s if the master fails", takeover.within);
    match (takeover.bfd, takeover.distrusted) {
        (Some(detection), _) => {
            format!(
                "{within}: BFD detects the failure after {detection:.2} s, then the master is probed \
                 once more"
            )
        }
        (None, Some(left)) => format!(
            "{within}, by adverts only: BFD reported a false failure and is ignored for {left:.0} s"
        ),
        (None, None) => {
            format!("{within}, by adverts only: there is no BFD session with the master")
        }
    }
}

/// The last events, with their causes. `what` describes an event.
fn history<'a>(
    out: &mut String,
    records: impl Iterator<Item = &'a Record>,
    local_time: &dyn Fn(Timestamp) -> String,
    what: impl Fn(&Record) -> String,
) {
    let records: Vec<_> = records.collect();
    if records.is_empty() {
        return;
    }
    out.push_str("history\n");
    let left_out = records.len().saturating_sub(HISTORY_SHOWN);
    if left_out > 0 {
        let _ = writeln!(out, "  ({left_out} earlier events: --json shows all)");
    }
    for record in records.into_iter().skip(left_out) {
        let text = match &record.cause {
            Some(cause) => format!("{}: {cause}", what(record)),
            None => what(record),
        };
        wrap(out, &local_time(record.time), &text);
        if let Some(hint) = &record.hint {
            wrap(out, "", &format!("hint: {hint}"));
        }
    }
}

fn interface(i: &Instance) -> String {
    i.interface.clone().unwrap_or_else(|| "unicast".to_owned())
}

fn master_now(i: &Instance) -> String {
    match (&i.master, i.state) {
        (_, State::Master) => {
            i.rivals().fold("this node".to_owned(), |text, other| format!("{text}, {other}"))
        }
        (Some(master), _) => match master.priority {
            Some(priority) => format!("{} (prio {priority})", master.address),
            None => master.address.to_string(),
        },
        (None, _) => "-".to_owned(),
    }
}

/// Writes the remedy and the command as rows of an explanation. A command that is `standfast explain` is omitted.
pub fn write_remedy(out: &mut String, problem: &Problem) {
    let mut label = "what to do";
    if !problem.remedy.is_empty() {
        wrap(out, std::mem::take(&mut label), &problem.remedy);
    }
    if !problem.command.is_empty() && !problem.command.starts_with("standfast explain") {
        // No line breaks, so that the command can be copied.
        let _ = writeln!(out, "  {label:LABEL$}{}", problem.command);
    }
}

/// Describes a problem, its duration and its cause in one sentence. The subject is omitted if it equals `name`.
pub fn sentence(problem: &Problem, name: &str, now: Timestamp) -> String {
    let mut text = String::new();
    if problem.subject != name && !problem.subject.is_empty() {
        let _ = write!(text, "{}: ", problem.subject);
    }
    text.push_str(&problem.what);
    if let Some(since) = problem.since {
        let _ = write!(text, ", for {}", long_duration(since.until(now)));
    }
    if !problem.why.is_empty() {
        let _ = write!(text, ": {}", problem.why);
    }
    text
}

/// Writes a problem for the overview.
pub fn write_problem(out: &mut String, problem: &Problem, now: Timestamp) {
    paragraph(out, "! ", &sentence(problem, "", now));
    paragraph(out, "  ", &problem.remedy);
    if !problem.command.is_empty() && problem.remedy.is_empty() {
        // No line breaks, so that the command can be copied.
        let _ = writeln!(out, "  > {}", problem.command);
    }
}

fn sum(i: &Instance) -> String {
    let p = &i.priority;
    let mut text = format!("{} = {} configured", p.effective, p.base);
    for term in p.terms.iter().filter(|t| t.adds != 0) {
        let sign = if term.adds < 0 { '-' } else { '+' };
        let _ = write!(text, " {sign} {} ({} {})", term.adds.abs(), term.kind, term.name);
    }
    if p.total != i64::from(p.effective) {
        let _ = write!(text, "; the sum {} is clamped to the range 1 to 254", p.total);
    }
    if p.base == 255 {
        text.push_str("; priority 255 marks the address owner and ignores weights");
    }
    text
}

fn term_text(term: &Term) -> String {
    let effect = match term.weight {
        None => "FAULT if it fails".to_owned(),
        Some(weight) => {
            format!("weight {weight}{}", if term.reverse { " reverse" } else { "" })
        }
    };
    format!("{} {} is {}: adds {} ({effect})", term.kind, term.name, term.state, term.adds)
}

fn peer_text(peer: &Peer) -> String {
    let mut text = peer.address.to_string();
    if let Some(priority) = peer.priority {
        let _ = write!(text, ", priority {priority}");
    }
    match peer.heard_ago {
        Some(ago) => {
            let _ = write!(text, ", last advert {} ago", long_duration(ago));
        }
        None => text.push_str(", no advert received yet"),
    }
    if peer.configured {
        text.push_str(", configured peer");
    }
    text
}

const LABEL: usize = 13;
const COLUMNS: usize = 80;

/// `  label      text`, the text wrapped at `COLUMNS`.
pub fn wrap(out: &mut String, label: &str, text: &str) {
    let _ = write!(out, "  {label:LABEL$}");
    let indent = 2 + LABEL.max(label.chars().count());
    if label.chars().count() >= LABEL {
        out.push_str("  ");
    }
    let indent = if label.chars().count() >= LABEL { indent + 2 } else { indent };
    fill(out, indent, text);
}

/// A list whose first line has the label.
fn rows(out: &mut String, label: &str, texts: impl Iterator<Item = String>) {
    for (index, text) in texts.enumerate() {
        wrap(out, if index == 0 { label } else { "" }, &text);
    }
}

/// Wrapped text after a prefix of two characters; nothing if the text is empty.
fn paragraph(out: &mut String, mark: &str, text: &str) {
    if !text.is_empty() {
        out.push_str(mark);
        fill(out, 2, text);
    }
}

/// Text in a column that starts at `indent`, wrapped at `COLUMNS`.
pub(crate) fn fill(out: &mut String, indent: usize, text: &str) {
    fill_from(out, indent, indent, text);
}

/// Like [`fill`], but the first line starts at `column`.
pub(crate) fn fill_from(out: &mut String, mut column: usize, indent: usize, text: &str) {
    let mut first = true;
    for word in text.split_whitespace() {
        let width = word.chars().count();
        if !first && column + 1 + width > COLUMNS {
            let _ = write!(out, "\n{:indent$}", "");
            column = indent;
            first = true;
        }
        if !first {
            out.push(' ');
            column += 1;
        }
        out.push_str(word);
        column += width;
        first = false;
    }
    while out.ends_with(' ') {
        out.pop();
    }
    out.push('\n');
}

fn times(n: u32) -> String {
    match n {
        1 => "once".to_owned(),
        2 => "twice".to_owned(),
        n => format!("{n} times"),
    }
}

fn short_duration(seconds: f64) -> String {
    let s = seconds.max(0.0) as u64;
    match s {
        0..60 => format!("{s}s"),
        60..3600 => format!("{}m{:02}s", s / 60, s % 60),
        3600..86_400 => format!("{}h{:02}m", s / 3600, s % 3600 / 60),
        _ => format!("{}d{:02}h", s / 86_400, s % 86_400 / 3600),
    }
}

fn long_duration(seconds: f64) -> String {
    if seconds < 10.0 {
        return format!("{:.2} s", seconds.max(0.0));
    }
    let s = seconds as u64;
    match s {
        0..60 => format!("{s} s"),
        60..3600 => format!("{} min {} s", s / 60, s % 60),
        3600..86_400 => format!("{} h {} min", s / 3600, s % 3600 / 60),
        _ => format!("{} d {} h", s / 86_400, s % 86_400 / 3600),
    }
}

#[cfg(test)]
mod tests;
