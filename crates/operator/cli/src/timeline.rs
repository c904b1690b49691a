//! `standfast timeline` and `standfast replay`: read the journals, with or without a running daemon. If one is running,
//! the timeline is requested from it first (`commands`).

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use control::difference::compare;
use control::format::Format;
use control::journal::{Entry, EntryContent, disambiguate_nodes, unify_node_name};
use control::{Severity, Timestamp};
use diagnose::timeline::{EventFilter, Timeline};
use journal::Contents;
use supervisor::calendar::at_local;
use sys::logging::Local;
use vrrp::{Event, EventKind};

/// Why there is nothing to show.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "no journal in {}: no daemon has run here since Standfast was installed",
        .0.display()
    )]
    None(PathBuf),
    /// A journal cannot be read.
    #[error("{}: {error}{}", path.display(), if error.kind() == io::ErrorKind::PermissionDenied {
        "; use sudo"
    } else {
        ""
    })]
    File { path: PathBuf, error: io::Error },
    /// The journals have no inputs of virtual routers.
    #[error("the journal has no VRRP inputs to replay: only the failover role records them")]
    NoInputs,
}

/// The journals to read.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct Journals {
    /// Journal files, for example from two nodes; `-` is standard input (default: this machine's)
    #[arg(value_name = "JOURNAL")]
    files: Vec<PathBuf>,
}

impl Journals {
    /// Whether files were given on the command line.
    pub(crate) fn are_named(&self) -> bool {
        !self.files.is_empty()
    }

    fn read(&self, additional: &[PathBuf]) -> Result<Contents, Error> {
        let mut paths = self.files.clone();
        if paths.is_empty() {
            let directory = journal::directory();
            paths = match journal::all(&directory) {
                Ok(all) => all,
                Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
                Err(error) => return Err(Error::File { path: directory, error }),
            };
            if paths.is_empty() && additional.is_empty() {
                return Err(Error::None(directory));
            }
        }
        let read = |path: &PathBuf| {
            let read = match path == Path::new("-") {
                true => Contents::read(io::stdin().lock()),
                false => Contents::open(path),
            };
            read.map_err(|error| Error::File { path: path.clone(), error })
        };
        let mut all = Contents::default();
        for path in &paths {
            all.add(read(path)?);
        }
        if self.files.is_empty() {
            unify_node_name(&mut all.entries);
        }
        let own = all.entries.len();
        for (number, path) in (2..).zip(additional) {
            let mut other = read(path)?;
            disambiguate_nodes(&all.entries[..own], &mut other.entries, &number.to_string());
            all.add(other);
        }
        Ok(all)
    }
}

/// `standfast timeline`. `additional`: journals that are read besides the others.
pub(crate) fn timeline(
    journals: &Journals,
    additional: &[PathBuf],
    choice: &EventFilter,
    json: bool,
) -> Result<String, Error> {
    let journal = journals.read(additional)?;
    if json {
        return Ok(lines(&journal.entries, choice));
    }
    Ok(text(&Timeline::of(journal.entries, choice)))
}

/// A timeline as text.
pub(crate) fn text(timeline: &Timeline) -> String {
    match timeline.incidents.is_empty() && timeline.errors.is_empty() {
        true => "no events found\n".to_owned(),
        false => timeline.text(&local_time),
    }
}

/// The events in the journal's format, which another node's `standfast timeline` can read.
fn lines(entries: &[Entry], choice: &EventFilter) -> String {
    let mut out = String::new();
    for entry in entries {
        let Some(event) = entry.event() else { continue };
        let wanted = choice.since.is_none_or(|since| event.time >= since)
            && choice.until.is_none_or(|until| event.time <= until)
            && choice.name.as_ref().is_none_or(|name| event.is_about(name));
        let line = Format::Journal.versioned(entry);
        if let Some(text) = wanted.then(|| serde_json::to_string(&line).ok()).flatten() {
            out.push_str(&text);
            out.push('\n');
        }
    }
    out
}

/// What `standfast replay` shows.
pub(crate) struct Replayed {
    pub(crate) text: String,
    /// Whether the replayed decisions match the recorded ones.
    pub(crate) is_same: bool,
}

/// A transition as text: `VI_1 BACKUP → MASTER`.
type Decision = String;

/// Timers and adverts that a replay handles for one node, which takes some minutes: three years of adverts every 0.1 s.
const MAX_STEPS: u64 = 1_000_000_000;

/// `standfast replay`: replays the recorded VRRP decisions.
pub(crate) fn replay(journals: &Journals, all: bool) -> Result<Replayed, Error> {
    let journal = journals.read(&[])?;
    let (mut inputs, mut order) = (HashMap::<String, Vec<vrrp::Recorded>>::new(), Vec::new());
    let mut recorded: HashMap<String, Vec<(Timestamp, Decision)>> = HashMap::new();
    for entry in journal.entries {
        match entry.what {
            EntryContent::Input(input) => {
                let known = inputs.entry(entry.node.clone()).or_insert_with(|| {
                    order.push(entry.node.clone());
                    Vec::new()
                });
                known.push(*input);
            }
            EntryContent::Event(event) => {
                if let (Some(name), Some(from), Some(to)) = (event.subject, event.from, event.to)
                    && (event.kind.as_str(), entry.role.as_str()) == ("transition", "failover")
                {
                    recorded
                        .entry(entry.node)
                        .or_default()
                        .push((event.time, format!("{name} {from} → {to}")));
                }
            }
        }
    }
    if order.is_empty() {
        return Err(Error::NoInputs);
    }
    let mut replayed = Replayed { text: String::new(), is_same: true };
    for node in order {
        let inputs = inputs.remove(&node).unwrap_or_default();
        let start = inputs.iter().find(|it| matches!(it.step, vrrp::Step::Begin { .. }));
        let start = start.map_or(Timestamp::default(), |it| Timestamp::from_duration(it.time.unix));
        // Decisions before the first recorded input cannot be replayed.
        let recorded = recorded.remove(&node).unwrap_or_default().into_iter();
        let recorded: Vec<Decision> =
            recorded.filter(|(at, _)| *at >= start).map(|(_, decision)| decision).collect();
        let events = vrrp::replay(inputs, MAX_STEPS);
        let (Ok(reached) | Err(reached)) = &events;
        replayed.write_node(&node, reached, &recorded, all);
        if events.is_err() {
            replayed.is_same = false;
            replayed.text.push_str(
                "! the replay stopped early: the journal spans too many adverts, or has a \
                 corrupt timestamp\n",
            );
        }
    }
    Ok(replayed)
}

impl Replayed {
    fn write_node(&mut self, node: &str, events: &[Event], recorded: &[Decision], all: bool) {
        let now: Vec<Decision> = events.iter().filter_map(decision).collect();
        self.text.push_str(&format!("{node}\n"));
        for event in events.iter().filter(|event| all || is_decision(event)) {
            let time = Timestamp::from_duration(event.time.unix);
            let cause =
                event.cause().map_or_else(String::new, |cause| format!("\n    because {cause}"));
            let what = match (&event.kind, event.severity()) {
                (EventKind::Transition { from, to, .. }, _) => {
                    format!("{} {from} → {to}", event.name)
                }
                (_, Severity::Info) => event.to_string(),
                _ => format!("! {event}"),
            };
            self.text.push_str(&format!("{}  {what}{cause}\n", local_time(time)));
        }
        let mut different = 0;
        let [old, new] =
            [recorded, &now].map(|list| list.iter().map(String::as_str).collect::<Vec<_>>());
        for change in compare(&old, &new, None) {
            let (before, after) = (&recorded[change.old_range()], &now[change.new_range()]);
            if change.tag() == similar::DiffTag::Equal {
                continue;
            }
            for (source, list) in [("the journal", before), ("the replay", after)] {
                for decision in list {
                    different += 1;
                    self.text.push_str(&format!("! only {source} has {decision}\n"));
                }
            }
        }
        let count = now.len();
        let plural = if count == 1 { "transition" } else { "transitions" };
        if different == 0 {
            self.text.push_str(&format!("{count} {plural}, all matching the journal\n"));
        } else {
            self.is_same = false;
            self.text
                .push_str(&format!("{count} {plural}, {different} not matching the journal\n"));
        }
    }
}

fn decision(event: &Event) -> Option<Decision> {
    let EventKind::Transition { from, to, .. } = &event.kind else { return None };
    Some(format!("{} {from} → {to}", event.name))
}

fn is_decision(event: &Event) -> bool {
    matches!(event.kind, EventKind::Transition { .. } | EventKind::PriorityChanged { .. })
}

/// `2026-11-21 12:17:54`
pub(crate) fn local_time(time: Timestamp) -> String {
    let Local { year, month, day, hour, minute, second, .. } = Local::of(time.secs());
    format!("{year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}")
}

/// Parses a time: an age (`10m`, `2h`, `3d`), a time within the last day (`02:40`), or a date with or without a time
/// (`2026-12-24 02:40`).
pub(crate) fn parse_time(text: &str) -> Result<Timestamp, String> {
    parse_time_at(text, sys::clock::unix_now().as_secs())
        .map(|secs| Timestamp::from_micros(secs.saturating_mul(1_000_000)))
        .ok_or_else(|| {
            "expected a time such as 10m, 2h, 3d, 02:40, 2026-12-24 or \"2026-12-24 02:40\""
                .to_owned()
        })
}

fn parse_time_at(text: &str, now: u64) -> Option<u64> {
    const DAY: u64 = 24 * 3600;
    let text = text.trim();
    if let Some(days) = text.strip_suffix('d') {
        return days.parse::<u64>().ok()?.checked_mul(DAY).and_then(|ago| now.checked_sub(ago));
    }
    if let Ok(ago) = inspect::api::duration(text) {
        return now.checked_sub(Duration::as_secs(&ago));
    }
    let clock = |text: &str| -> Option<u64> {
        let mut parts = text.split(':');
        let mut part = |limit: u64| parts.next()?.parse::<u64>().ok().filter(|part| *part < limit);
        let (hour, minute) = (part(24)?, part(60)?);
        let second = part(60).unwrap_or(0);
        (text.split(':').count() <= 3).then_some(hour * 3600 + minute * 60 + second)
    };
    if let Some(time) = clock(text) {
        let Local { year, month, day, .. } = Local::of(now);
        let today = at_local(i64::from(year), u64::from(month), u64::from(day), time)?;
        return if today <= now { Some(today) } else { today.checked_sub(DAY) };
    }
    let (date, time) = text.split_once([' ', 'T']).unwrap_or((text, "00:00"));
    let mut parts = date.split('-');
    let mut part = || parts.next()?.parse::<u64>().ok();
    let (year, month, day) = (part()?, part()?, part()?);
    let is_date = (1970..10_000).contains(&year) && (1..=12).contains(&month);
    (is_date && (1..=31).contains(&day)).then_some(())?;
    at_local(year.cast_signed(), month, day, clock(time)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_and_absolute_times_are_parsed() {
        // In the local time zone.
        let now = parse_time_at("2026-12-24 02:40:11", 0).unwrap();
        assert_eq!(local_time(Timestamp::from_micros(now * 1_000_000)), "2026-12-24 02:40:11");
        let at = |text: &str| {
            parse_time_at(text, now).map(|at| local_time(Timestamp::from_micros(at * 1_000_000)))
        };
        for (text, wanted) in [
            ("11s", "2026-12-24 02:40:00"),
            ("40m", "2026-12-24 02:00:11"),
            ("2h", "2026-12-24 00:40:11"),
            ("02:40", "2026-12-24 02:40:00"),
            ("23:59:58", "2026-12-23 23:59:58"),
            ("2024-02-29", "2024-02-29 00:00:00"),
            ("2026-03-01 00:00", "2026-03-01 00:00:00"),
        ] {
            assert_eq!(at(text).as_deref(), Some(wanted), "{text}");
        }
        for text in
            ["", "x", "24:00", "02:60", "1:2:3:4", "2026-13-01", "2026-12", "-5m", "99999999d"]
        {
            assert_eq!(at(text), None, "{text}");
        }
    }
}
