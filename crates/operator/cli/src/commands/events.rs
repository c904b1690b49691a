//! `standfast events`: the events of all roles, sorted by time.

use std::io;

use control::daemon::{Event, History};
use inspect::api::encoded;
use process::output::escape_controls;

use super::{Api, Error, local_time};

/// Prints the stored events, and with `follow` new ones until interrupted. With a name, only the
/// events of that instance, sync group, virtual server or real server.
pub(crate) fn events(
    api: &Api,
    name: Option<&str>,
    follow: bool,
    json: bool,
    out: &mut dyn io::Write,
) -> Result<(), Error> {
    match print_all(api, name, follow, json, out) {
        // `events -f | head`
        Err(Error::Io(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        printed => printed,
    }
}

fn print_all(
    api: &Api,
    name: Option<&str>,
    follow: bool,
    json: bool,
    out: &mut dyn io::Write,
) -> Result<(), Error> {
    let name = name.map(|name| format!("name={}", encoded(name))).unwrap_or_default();
    if !follow {
        let history: History = api.read(&format!("/v1/history?{name}"))?;
        return history.events.iter().try_for_each(|event| print(event, json, out));
    }
    api.follow(&format!("/v1/events?after=0&{name}"), |data| {
        print(&serde_json::from_slice(data.as_bytes())?, json, out)
    })?;
    Err(Error::Unattainable("the daemon has stopped, or was upgraded".to_owned()))
}

fn print(event: &Event, json: bool, out: &mut dyn io::Write) -> Result<(), Error> {
    let record = &event.record;
    if json {
        writeln!(out, "{}", escape_controls(&serde_json::to_string(event)?))?;
    } else {
        writeln!(out, "{}  {}", local_time(record.time), escape_controls(&record.message))?;
        for (label, text) in [("because", &record.cause), ("hint", &record.hint)] {
            if let Some(text) = text {
                writeln!(out, "    {label}: {}", escape_controls(text))?;
            }
        }
    }
    Ok(out.flush()?)
}
