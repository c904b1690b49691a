//! Recent failed and slow requests, for `standfast tail --since` and `standfast explain`.

use control::Timestamp;
use control::proxy::NameMatches;
use control::recent::{Group, Query, Report};
use diagnose::text::wrap;
use inspect::api::encoded;
use inspect::terminal::painted;
use sys::logging::Local;

use super::tail::{TailFormat, request_line, time};
use super::{Api, Error, now, pretty, proxies};

/// The number of groups that `explain` shows, and of paths in each.
const EXPLAINED: usize = 5;

/// `standfast tail --since`.
pub(crate) fn recent(
    api: &Api,
    query: &Query,
    local: bool,
    format: TailFormat,
) -> Result<String, Error> {
    let report = fetch(api, query, local)?;
    if let Some(reason) = report.refusal() {
        return Err(Error::Refused(reason.to_owned()));
    }
    if !report.has_records() {
        return Err(Error::Refused(report.gaps(&clock).join("\n")));
    }
    if format.json { pretty(&report) } else { Ok(text(&report, format.colour, &clock)) }
}

/// Queries the daemon or, if none is running, the proxies.
fn fetch(api: &Api, query: &Query, local: bool) -> Result<Report, Error> {
    match api.read(&format!("/v1/requests/recent?{}&local={local}", query.parameters(encoded))) {
        Err(error) if error.is_daemon_absent() => {
            Ok(Report::of_node(sys::users::host_name(), query, proxies::recent(query)?, now()))
        }
        Err(Error::Refused(reason)) if reason.starts_with("there is no /v1/") => {
            Err(Error::Refused(
                "the running daemon is too old to show recent requests: run standfast upgrade"
                    .into(),
            ))
        }
        result => result,
    }
}

/// Adds the recent requests to the parts of a proxy that have this name.
pub(super) fn complete(api: &Api, named: &mut NameMatches, name: &str) -> Result<(), Error> {
    let report = fetch(api, &named.recent_query(name, now()), false)?;
    named.set_recent(name, report);
    Ok(())
}

/// The rows of `explain` for these parts of a proxy. There are none if nothing has failed or was slow.
pub(super) fn explain(api: &Api, mut named: NameMatches, name: &str) -> String {
    let mut out = String::new();
    if let Err(error) = complete(api, &mut named, name) {
        wrap(&mut out, "recent", &format!("not available: {error}"));
    }
    let Some(report) = named.recent.filter(|it| !it.summary.groups.is_empty()) else { return out };
    wrap(&mut out, "recent", &totals(&report, &clock));
    for group in report.summary.groups.iter().take(EXPLAINED) {
        let Group { cause, tally, paths, .. } = group;
        let mut line = format!("{} × {}, at {}", tally.count, cause.describe(), cause.route());
        line.push_str(&format!(", last at {}", clock(tally.last)));
        for (index, it) in paths.iter().take(EXPLAINED).enumerate() {
            let separator = if index == 0 { ':' } else { ',' };
            line.push_str(&format!("{separator} {} ({})", it.path, it.count));
        }
        wrap(&mut out, "", &line);
    }
    if let count @ 1.. = report.summary.beyond(EXPLAINED) {
        wrap(&mut out, "", &format!("{count} more: standfast tail --since 15m"));
    }
    report.gaps(&clock).iter().for_each(|gap| wrap(&mut out, "", gap));
    out
}

/// `12 failed and 3 slow requests since 02:45:00 on lb1, lb2`
fn totals(report: &Report, clock: &dyn Fn(Timestamp) -> String) -> String {
    let nodes = report.nodes.iter().filter(|it| it.kept_since.is_some());
    format!(
        "{} failed and {} slow requests since {} on {}",
        report.summary.failed,
        report.summary.slow,
        clock(report.since),
        nodes.map(|it| &*it.name).collect::<Vec<_>>().join(", ")
    )
}

fn text(report: &Report, colour: bool, clock: &dyn Fn(Timestamp) -> String) -> String {
    let mut out = totals(report, clock) + "\n";
    for gap in report.gaps(clock) {
        out.push_str(&format!("! {gap}\n"));
    }
    for group in &report.summary.groups {
        let Group { cause, tally, paths, examples, .. } = group;
        let hue = if cause.kind == control::recent::Kind::Slow { 3 } else { 1 };
        let count = painted(&format!("{:>7}", tally.count), hue, colour);
        out.push_str(&format!("\n{count}  {}  {}\n", cause.route(), cause.describe()));
        let (first, last, wait) = (clock(tally.first), clock(tally.last), tally.longest_wait_ms);
        out.push_str(&format!("{:9}{first} to {last}, waited up to {}", "", time(wait)));
        if report.nodes.len() > 1 {
            out.push_str(&format!("; {}", group.by_node()));
        }
        out.push('\n');
        let other = Some(("other paths", group.other_paths()));
        let other = other.filter(|(_, count)| *count > 0 && !paths.is_empty());
        for (path, count) in paths.iter().map(|it| (&*it.path, it.count)).chain(other) {
            out.push_str(&format!("{count:>16}  {path}\n"));
        }
        if let Some(example) = examples.first() {
            out.push_str(&format!("{:9}e.g. {}", "", request_line(example, false)));
        }
    }
    if let count @ 1.. = report.summary.beyond(usize::MAX) {
        out.push_str(&format!("\n{count:>7}  with other causes or servers\n"));
    }
    out
}

/// The local time, with the date unless it is today.
fn clock(time: Timestamp) -> String {
    let (then, today) = (Local::of(time.secs()), Local::of(now().secs()));
    let Local { year, month, day, hour, minute, second, .. } = then;
    match (year, month, day) == (today.year, today.month, today.day) {
        true => format!("{hour:02}:{minute:02}:{second:02}"),
        false => crate::timeline::local_time(time),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_is_in_a_row_and_gaps_come_first() {
        let report = serde_json::from_str(
            r#"{"since": 60, "failed": 14, "slow": 0,
                "nodes": [{"name": "lb1", "kept_since": 70}, {"name": "lb2", "missed": "no response"}],
                "groups": [{"kind": "server-error", "status": 500, "server_status": 500, "termination": "--",
                    "frontend": "www", "backend": "app", "server": "web1", "nodes": {"lb1": 12},
                    "count": 12, "first": 80, "last": 90, "longest_wait_ms": 7,
                    "paths": [{"path": "/cart", "count": 9}]}]}"#,
        );
        let expected = "\
14 failed and 0 slow requests since 60 on lb1
! lb1 has records only since 70
! lb2 is missing: no response

     12  www → app/web1  500 from the server
         80 to 90, waited up to 7 ms; lb1 12
               9  /cart
               3  other paths

      2  with other causes or servers
";
        assert_eq!(text(&report.unwrap(), false, &|time| time.secs().to_string()), expected);
    }
}
