//! `standfast handover`: moves an instance, previews that, or waits for its drain.

use std::io::Write;
use std::thread::sleep;
use std::time::{Duration, Instant};

use control::Timestamp;
use control::daemon::{HandoverOptions, Status};
use control::snapshot::State;
use diagnose::text::drain as text;
use inspect::api::encoded;
use process::output::escape_controls;

use super::{Api, Error, done, now};
use crate::arguments::standfast::Handover;

/// A handover waits for the successor for up to one interval, which is 40.95 s at most in VRRPv3.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the command. Progress goes to `out`; the last lines are returned.
pub(crate) fn handover(command: &Handover, out: &mut dyn Write) -> Result<String, Error> {
    let Handover { instance, undo, force, deadline, wait, dry_run, daemon } = command;
    let api = daemon.api();
    let post = |action: &str, options: Option<&HandoverOptions>| {
        let target = format!("/v1/instances/{}/{action}", encoded(instance));
        done(api.request_idempotent("POST", &target, options, TIMEOUT)?.value(&[200])?)
    };
    if *undo {
        return post("reclaim", None);
    }
    let deadline_ms = deadline.map(|it| it.as_millis() as u64);
    let options = HandoverOptions { force: *force, deadline_ms, dry_run: *dry_run };
    if !wait {
        return post("handover", Some(&options));
    }
    // After a preemption or during a stop, a node drains without a handover.
    let status: Status = api.read("/v1/status")?;
    if deadline.is_some() || text::together(&status.moving_with(instance)).is_none() {
        out.write_all(escape_controls(&post("handover", Some(&options))?).as_bytes())?;
    }
    wait_until_free(&api, instance, now(), out)
}

/// Writes the number of open connections until there are none. Reports those that are closed after `since`.
fn wait_until_free(
    api: &Api,
    name: &str,
    since: Timestamp,
    out: &mut dyn Write,
) -> Result<String, Error> {
    let unknown =
        |why| Error::Unattainable(format!("cannot tell whether {name} has drained: {why}"));
    let mut shown: Option<(u64, Instant)> = None;
    loop {
        let status: Status = match api.read("/v1/status") {
            // The daemon's routes were removed when it exited.
            Err(error) if error.is_daemon_absent() => {
                return Ok(format!("the daemon has exited: this node is free of {name}\n"));
            }
            result => result.map_err(|error| unknown(error.to_string()))?,
        };
        status.find(name).map_err(unknown)?;
        let instances = status.moving_with(name);
        if let Some(master) = instances.iter().find(|it| it.state == State::Master) {
            let reason = format!("{} is MASTER on this node again: {}", master.name, master.cause);
            return Err(Error::Unattainable(reason));
        }
        let Some(drain) = text::together(&instances) else {
            return Ok(format!(
                "{}drained: this node is free of {name}\n",
                text::losses(&instances, since)
            ));
        };
        if let Some(count @ 1..) = drain.connections
            && shown.is_none_or(|(last, at)| last != count && at.elapsed() > PROGRESS_INTERVAL)
        {
            writeln!(out, "open connections: {count} ({} left)", control::span(drain.deadline_in))?;
            out.flush()?;
            shown = Some((count, Instant::now()));
        }
        sleep(POLL_INTERVAL);
    }
}
