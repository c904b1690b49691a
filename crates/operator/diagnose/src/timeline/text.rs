//! The text of a timeline, at most 80 columns wide unless names are longer.

use std::collections::HashMap;
use std::fmt::Write as _;

use control::{Severity, Timestamp, span};

use super::{Incident, Moment, Timeline};
use crate::text::fill;

/// The indentation of continuation lines.
const INDENT: usize = 4;

impl Timeline {
    /// The text: each incident with its cause in the first line, and what followed below. `local_time`
    /// formats a time as `2026-11-21 12:17:54`.
    pub fn text(&self, local_time: &dyn Fn(Timestamp) -> String) -> String {
        let mut out = String::new();
        for error in &self.errors {
            fill(&mut out, 0, &format!("Events are missing from {error}."));
            out.push('\n');
        }
        for clock in &self.clocks {
            let direction = if clock.ahead > 0.0 { "ahead of" } else { "behind" };
            let by = clock.ahead.abs();
            if by >= 0.1 {
                let adverts = match clock.adverts {
                    1 => "one advert".to_owned(),
                    many => format!("{many} adverts"),
                };
                let text = format!(
                    "The clock of {} is {} {direction} that of {}, measured from {adverts}; its times are corrected.",
                    clock.node,
                    span(by),
                    self.nodes[0],
                );
                fill(&mut out, 0, &text);
                out.push('\n');
            }
        }
        if self.left_out > 0 {
            let text = format!(
                "{} older events are not shown: use --until TIME to see them.",
                self.left_out
            );
            fill(&mut out, 0, &text);
            out.push('\n');
        }
        let names_nodes = self.nodes.len() > 1;
        for incident in &self.incidents {
            incident.write(&mut out, names_nodes, local_time);
        }
        out
    }
}

impl Incident {
    fn write(&self, out: &mut String, names_node: bool, time: &dyn Fn(Timestamp) -> String) {
        let lines = lines(&self.events);
        let Some((cause, rest)) = lines.split_first() else { return };
        let start = cause.moment.at;
        let mark = if self.severity() == Severity::Info { ' ' } else { '!' };
        let _ = write!(out, "{}.{:03} {mark} ", time(start), start.subsec_micros() / 1000);
        cause.write(out, names_node, INDENT);
        for line in rest {
            let after = seconds(start, line.moment.at);
            let _ = write!(out, "{:INDENT$}{after:+.2} s  ", "");
            line.write(out, names_node, 2 * INDENT);
        }
        if let Some(last) = self.last {
            let times =
                if self.again == 1 { "once".into() } else { format!("{} times", self.again) };
            let _ = writeln!(out, "{:INDENT$}repeated {times} until {}", "", time(last));
        }
        if self.alike > 0 {
            let _ = writeln!(
                out,
                "{:INDENT$}and {} more like these (--all shows them)",
                "", self.alike
            );
        }
    }
}

/// An event that may have happened several times.
struct Line<'a> {
    moment: &'a Moment,
    again: usize,
    last: Timestamp,
}

/// One line per event. A repeat is counted in the line of its first occurrence, unless that would hide how
/// its subject ended: the last line about a subject is always its last event.
fn lines(events: &[Moment]) -> Vec<Line<'_>> {
    fn topic(moment: &Moment) -> (&str, &str, Option<&str>) {
        (&moment.node, &moment.event.kind, moment.event.subject.as_deref())
    }
    let last_event: HashMap<_, _> = events.iter().map(topic).zip(0..).collect();
    let mut lines: Vec<Line<'_>> = Vec::new();
    let (mut first_line, mut last_line) = (HashMap::new(), HashMap::new());
    for (index, moment) in events.iter().enumerate() {
        let position = *first_line.entry(moment.repeat_key()).or_insert(lines.len());
        let hides_the_end =
            last_event[&topic(moment)] == index && last_line.get(&topic(moment)) != Some(&position);
        if let Some(line) = lines.get_mut(position).filter(|_| !hides_the_end) {
            (line.again, line.last) = (line.again + 1, moment.at);
        } else {
            last_line.insert(topic(moment), lines.len());
            lines.push(Line { moment, again: 0, last: moment.at });
        }
    }
    lines
}

fn seconds(from: Timestamp, to: Timestamp) -> f64 {
    (to.micros.cast_signed() - from.micros.cast_signed()) as f64 / 1e6
}

impl Line<'_> {
    /// What happened and why, from the current column on; further lines are indented.
    fn write(&self, out: &mut String, names_node: bool, indent: usize) {
        let Moment { node, event, repeated, at, .. } = self.moment;
        let mut text = String::new();
        if names_node {
            let _ = write!(text, "{node}: ");
        }
        text.push_str(&self.moment.description());
        if *repeated > 0 {
            let _ = write!(text, " ({repeated} more times before)");
        }
        if self.again > 0 {
            let (times, last) = (self.again + 1, span(seconds(*at, self.last)));
            let _ = write!(text, " ({times} times within {last})");
        }
        let column = out.rsplit('\n').next().map_or(0, |line| line.chars().count());
        crate::text::fill_from(out, column, indent, &text);
        if let Some(hint) = &event.hint
            && event.severity != Severity::Info
        {
            let _ = write!(out, "{:indent$}hint: ", "");
            crate::text::fill_from(out, indent + 6, indent, hint);
        }
    }
}

impl Moment {
    /// What happened and why, in one sentence.
    pub(super) fn description(&self) -> String {
        let event = &self.event;
        let what = match (&event.subject, &event.from, &event.to) {
            (Some(name), Some(from), Some(to)) if event.kind == "transition" => {
                format!("{name} {from} → {to}")
            }
            (Some(name), ..) => {
                // Log messages start with the instance's name in parentheses.
                let plain = event.message.strip_prefix(&format!("({name}) "));
                plain.map_or_else(|| event.message.clone(), |plain| format!("{name} {plain}"))
            }
            _ => event.message.clone(),
        };
        match &event.cause {
            // The causes of transitions continue the sentence.
            Some(cause) if event.kind == "transition" => format!("{what} because {cause}"),
            Some(cause) => format!("{what}: {cause}"),
            None => what,
        }
    }
}
