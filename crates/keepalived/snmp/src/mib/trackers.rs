//! Tracked objects: `vrrpScriptTable`, `vrrpFileTable`, `vrrpBfdTable`, `vrrpProcessTable`. As in Keepalived, they
//! list only objects that a virtual router or sync group tracks.

use control::snapshot::Tracker;
use keepalived_conf::model::track::ParamMatch;
use keepalived_conf::model::{BfdInstance, TrackFile, TrackProcess, TrackScript, Tracked, Tracks};

use super::table::{Column, Key, Objects, RowPosition, Table, column, objects};
use super::values::{command, gauge, int, micros, text, truth};
use super::{MibData, keepalived};

pub(super) fn tables() -> [Box<dyn Objects>; 4] {
    [objects::<Scripts>(), objects::<Files>(), objects::<Sessions>(), objects::<Processes>()]
}

/// Rows for the objects that are tracked.
fn tracked<'a>(
    data: &MibData,
    names: impl Iterator<Item = &'a str>,
    list: fn(&Tracks) -> &[Tracked],
) -> Vec<Key> {
    let is_tracked =
        |name: &str| data.model.tracks().flat_map(list).any(|tracked| tracked.name == *name);
    let indexes = names.enumerate().filter(|(_, name)| is_tracked(name));
    indexes.zip(1..).map(|((index, _), number)| Key::new([number], [index, 0, 0])).collect()
}

impl MibData {
    fn tracker(&self, kind: &str, name: &str) -> Option<&Tracker> {
        let mut all = self.failover.iter().flat_map(|snapshot| &snapshot.trackers);
        all.find(|tracker| tracker.kind == kind && tracker.name == name)
    }
}

struct Scripts;

impl Table for Scripts {
    const ENTRY: &'static [u32] = &keepalived![2, 9, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpScriptName
        column(2, |(script, _)| text(&script.name)),
        // vrrpScriptCommand
        column(3, |(script, _)| command(Some(&script.script))),
        // vrrpScriptInterval
        column(4, |(script, _)| int(script.interval.as_secs())),
        // vrrpScriptWeight
        column(5, |(script, _)| int(script.weight.value)),
        // vrrpScriptResult
        column(6, |(script, status)| match status.map(|status| status.state.as_str()) {
            Some("up") => int(3),
            Some("down") => int(2),
            _ if script.init_fail => int(5),
            _ => int(1),
        }),
        // vrrpScriptRise
        column(7, |(script, _)| gauge(script.rise)),
        // vrrpScriptFall
        column(8, |(script, _)| gauge(script.fall)),
        // vrrpScriptWgtRev
        column(9, |(script, _)| truth(script.weight.reverse)),
    ];
    type Row<'a> = (&'a TrackScript, Option<&'a Tracker>);

    fn keys(data: &MibData) -> Vec<Key> {
        tracked(data, data.model.scripts.iter().map(|it| &*it.name), |tracks| &tracks.scripts)
    }

    fn row(data: &MibData, [at, ..]: RowPosition) -> Option<Self::Row<'_>> {
        let script = data.model.scripts.get(at)?;
        Some((script, data.tracker("script", &script.name)))
    }
}

struct Files;

impl Table for Files {
    const ENTRY: &'static [u32] = &keepalived![2, 13, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpFileName
        column(2, |(file, _)| text(&file.name)),
        // vrrpFilePath
        column(3, |(file, _)| text(&file.path.to_string_lossy())),
        // vrrpFileResult
        column(4, |(_, status)| {
            int(status.and_then(|status| status.state.parse::<i32>().ok()).unwrap_or(0))
        }),
        // vrrpFileWeight
        column(5, |(file, _)| int(file.weight.value)),
        // vrrpFileWgtRev
        column(6, |(file, _)| truth(file.weight.reverse)),
    ];
    type Row<'a> = (&'a TrackFile, Option<&'a Tracker>);

    fn keys(data: &MibData) -> Vec<Key> {
        tracked(data, data.model.track_files.iter().map(|it| &*it.name), |tracks| &tracks.files)
    }

    fn row(data: &MibData, [at, ..]: RowPosition) -> Option<Self::Row<'_>> {
        let file = data.model.track_files.get(at)?;
        Some((file, data.tracker("file", &file.name)))
    }
}

struct Sessions;

impl Table for Sessions {
    const ENTRY: &'static [u32] = &keepalived![2, 18, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpBfdName
        column(2, |(session, _)| text(&session.name)),
        // vrrpBfdResult
        column(3, |(_, status)| int(i32::from(status.is_some_and(|status| status.state == "up")))),
        // vrrpBfdWeight
        column(4, |(session, _)| int(session.weight.value)),
        // vrrpBfdWgtRev
        column(5, |(session, _)| truth(session.weight.reverse)),
    ];
    type Row<'a> = (&'a BfdInstance, Option<&'a Tracker>);

    fn keys(data: &MibData) -> Vec<Key> {
        tracked(data, data.model.bfd_instances.iter().map(|it| &*it.name), |tracks| &tracks.bfds)
    }

    fn row(data: &MibData, [at, ..]: RowPosition) -> Option<Self::Row<'_>> {
        let session = data.model.bfd_instances.get(at)?;
        Some((session, data.tracker("bfd", &session.name)))
    }
}

struct Processes;

impl Table for Processes {
    const ENTRY: &'static [u32] = &keepalived![2, 21, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpProcessName
        column(2, |(process, _)| text(&process.name)),
        // vrrpProcessPath
        column(3, |(process, _)| text(&process.process)),
        // vrrpProcessParams
        column(4, |(process, _)| text(&process.params.join(" "))),
        // vrrpProcessParamMatch
        column(5, |(process, _)| match process.param_match {
            None => int(0),
            Some(ParamMatch::Exact) => int(1),
            Some(ParamMatch::Partial) => int(2),
            Some(ParamMatch::Initial) => int(3),
        }),
        // vrrpProcessWeight
        column(6, |(process, _)| int(process.weight.value)),
        // vrrpProcessWgtRev
        column(7, |(process, _)| truth(process.weight.reverse)),
        // vrrpProcessQuorum
        column(8, |(process, _)| gauge(process.quorum)),
        // vrrpProcessQuorumMax: -1 is no limit
        column(9, |(process, _)| process.quorum_max.map_or(int(-1), int)),
        // vrrpProcessForkDelay
        column(10, |(process, _)| micros(process.fork_delay)),
        // vrrpProcessTerminateDelay
        column(11, |(process, _)| micros(process.terminate_delay)),
        // vrrpProcessFullCommand
        column(12, |(process, _)| truth(process.full_command)),
        // vrrpProcessCurProc: the first word of the detail
        column(13, |(_, status)| {
            let count =
                status.and_then(|status| status.detail.split(' ').next()?.parse::<i32>().ok());
            int(count.unwrap_or(0))
        }),
        // vrrpProcessResult
        column(14, |(_, status)| truth(status.is_some_and(|status| status.state == "up"))),
    ];
    type Row<'a> = (&'a TrackProcess, Option<&'a Tracker>);

    fn keys(data: &MibData) -> Vec<Key> {
        let names = data.model.track_processes.iter().map(|it| &*it.name);
        tracked(data, names, |tracks| &tracks.processes)
    }

    fn row(data: &MibData, [at, ..]: RowPosition) -> Option<Self::Row<'_>> {
        let process = data.model.track_processes.get(at)?;
        Some((process, data.tracker("process", &process.name)))
    }
}
