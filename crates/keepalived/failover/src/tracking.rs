//! The inputs of the election: tracked objects, interfaces, source addresses and the node's fitness.
//!
//! [`Trackers`] has the last known state of every tracked object. The other parts, and BFD, turn what they see into
//! [`Observation`]s, which the role records there and passes to the engine.

mod delays;
mod fitness;
mod linkbeat;
mod links;
mod sources;
mod worker;

use std::collections::{HashMap, HashSet, VecDeque};

use control::Timestamp;
use keepalived_conf::model::{Model, TrackProcess, Tracked, Tracks};
use notify::event::{KnownTrackers, TrackerId};
use notify::settings::{ScriptCommand, ScriptTrackerConfig, WorkerConfig};
use serde::{Deserialize, Serialize};
use vrrp::{Family, TrackKind, TrackerState};

pub(crate) use self::fitness::Fitness;
pub(crate) use self::links::Links;
pub(crate) use self::sources::{Sources, accept_virtual_source};
use crate::plan::Plan;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TrackerStatus {
    pub(crate) state: TrackerState,
    pub(crate) detail: String,
    pub(crate) since: Timestamp,
    /// Details of the last failure.
    pub(crate) failure: String,
    /// When it changed in the last [`CHANGE_WINDOW`], oldest first.
    changes: VecDeque<Timestamp>,
    /// A running proxy could not serve this part, which has been down since.
    is_doubted: bool,
    /// It is down because the proxy was stopped on purpose.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_stopped: bool,
    /// A planned stop caused this state, so leaving it does not count as a change either.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_change_planned: bool,
}

/// A result for a tracked object.
#[derive(Debug)]
pub(crate) struct Observation {
    pub(crate) kind: TrackKind,
    pub(crate) name: String,
    pub(crate) state: TrackerState,
    detail: String,
    /// It is down because the proxy was stopped on purpose.
    is_stopped: bool,
    /// A running proxy cannot serve this part. That is remembered while the part is down for any reason.
    is_unservable: bool,
}

impl Observation {
    pub(crate) fn new(kind: TrackKind, name: &str, state: TrackerState, detail: String) -> Self {
        Self { kind, name: name.to_owned(), state, detail, is_stopped: false, is_unservable: false }
    }
}

/// Microseconds for which changes are counted.
const CHANGE_WINDOW: u64 = 600_000_000;
const MAX_CHANGES: usize = 100;

impl TrackerStatus {
    /// The times of its changes in the last ten minutes.
    pub(crate) fn changes(&self, now: Timestamp) -> Vec<Timestamp> {
        let recent = |at: &&Timestamp| now.micros.saturating_sub(at.micros) < CHANGE_WINDOW;
        self.changes.iter().filter(recent).copied().collect()
    }
}

/// The last state of each tracked object, as the state store has them.
pub(crate) type SavedTrackers = Vec<(TrackKind, String, TrackerStatus)>;

/// The last state of each tracked object.
#[derive(Debug, Default)]
pub(crate) struct Trackers {
    statuses: HashMap<(TrackKind, String), TrackerStatus>,
    /// The last line of each script's output. It may contain secrets, so it is not saved.
    outputs: HashMap<String, String>,
    /// Changed since they were saved.
    unsaved: bool,
}

impl Trackers {
    /// Takes over the states of an earlier process.
    pub(crate) fn resume(saved: SavedTrackers) -> Self {
        let entry = |(kind, name, mut status): (TrackKind, String, TrackerStatus)| {
            if kind == TrackKind::Script {
                // Earlier versions appended the script's output.
                for text in [&mut status.detail, &mut status.failure] {
                    text.truncate(text.find(": ").unwrap_or(text.len()));
                }
            }
            ((kind, name), status)
        };
        let statuses = saved.into_iter().map(entry).collect();
        Self { statuses, ..Self::default() }
    }

    /// Sets the state of an object. A planned stop (`is_stopped`) is not a failure. Neither it nor an unknown state, as
    /// after a BFD neighbour's clean stop, counts as a change.
    pub(crate) fn set(&mut self, observation: Observation, now: Timestamp) {
        let Observation { kind, name, state, detail, is_stopped, is_unservable } = observation;
        let key = (kind, name);
        let old = self.statuses.remove(&key);
        let same = old.as_ref().filter(|old| old.state == state).map(|old| old.since);
        let is_first = old.as_ref().is_none_or(|old| old.state == TrackerState::Unknown);
        let is_doubted =
            is_unservable || same.is_some() && old.as_ref().is_some_and(|old| old.is_doubted);
        let was_planned = old.as_ref().is_some_and(|old| old.is_change_planned);
        let is_change_planned = if same.is_some() { was_planned } else { is_stopped };
        let (failure, mut changes) = old.map(|old| (old.failure, old.changes)).unwrap_or_default();
        let has_failed = matches!(state, TrackerState::Down | TrackerState::Absent);
        let failure = if has_failed && !is_stopped { detail.clone() } else { failure };
        let is_expected = is_first || was_planned || is_stopped || state == TrackerState::Unknown;
        if same.is_none() && !is_expected {
            changes.push_back(now);
            changes.drain(..changes.len().saturating_sub(MAX_CHANGES));
        }
        let since = same.unwrap_or(now);
        let status = TrackerStatus {
            state,
            detail,
            since,
            failure,
            changes,
            is_doubted,
            is_stopped,
            is_change_planned,
        };
        self.statuses.insert(key, status);
        self.unsaved = true;
    }

    /// The parts that a running proxy could not serve, and that have been down since.
    pub(crate) fn unservable_parts(&self) -> HashSet<String> {
        let marked = self.iter().filter(|(_, _, status)| status.is_doubted);
        marked.map(|(_, name, _)| name.to_owned()).collect()
    }

    pub(crate) fn set_output(&mut self, script: String, line: String) {
        self.outputs.insert(script, line);
    }

    /// The last line of an object's output; empty unless it is a script that fails.
    pub(crate) fn output(&self, kind: TrackKind, name: &str) -> String {
        self.outputs.get(name).filter(|_| kind == TrackKind::Script).cloned().unwrap_or_default()
    }

    /// Carries states over a reload. A renamed script, file or process keeps its state until its first result. Returns
    /// the result of [`Self::forget_redefined`].
    pub(crate) fn reload(
        &mut self,
        [old, new]: [&WorkerConfig; 2],
        models: [&Model; 2],
    ) -> HashSet<String> {
        self.follow_renamed_scripts([&old.scripts, &new.scripts], models);
        let files = [&*old.files, &new.files];
        self.inherit(TrackKind::File, files, |it| &it.name, |a, b| a.path == b.path);
        let is_same = |a: &TrackProcess, b: &TrackProcess| {
            *a == TrackProcess { name: a.name.clone(), ..b.clone() }
        };
        self.inherit(TrackKind::Process, [&old.processes, &new.processes], |it| &it.name, is_same);
        self.forget_redefined([old, new], models)
    }

    /// At a reload, a redefined script, file or process keeps its state until its first result, unless that state would
    /// now mean something else. Then it is reset, as for a new object. Returns the names of the reset scripts, whose
    /// states the worker must forget too.
    fn forget_redefined(
        &mut self,
        [old, new]: [&WorkerConfig; 2],
        models: [&Model; 2],
    ) -> HashSet<String> {
        let scripts = (new.scripts.iter())
            .filter(|now| {
                old.scripts.iter().any(|it| it.name == now.name && it.command != now.command)
            })
            .filter(|it| !has_same_meaning(models, &it.name, |tracks| &tracks.scripts))
            .map(|it| (TrackKind::Script, it.name.clone()));
        let files = (new.files.iter())
            .filter(|now| old.files.iter().any(|it| it.name == now.name && it.path != now.path))
            .filter(|it| !has_same_meaning(models, &it.name.text, |tracks| &tracks.files))
            .map(|it| (TrackKind::File, it.name.text.clone()));
        let processes = (new.processes.iter())
            .filter(|now| old.processes.iter().any(|it| it.name == now.name && it != *now))
            .filter(|it| !has_same_meaning(models, &it.name.text, |tracks| &tracks.processes))
            .map(|it| (TrackKind::Process, it.name.text.clone()));
        for key in scripts.clone().chain(files).chain(processes) {
            if let Some(status) = self.statuses.get_mut(&key) {
                status.state = TrackerState::Unknown;
                status.detail.clear();
                self.unsaved = true;
            }
        }
        scripts.map(|(_, name)| name).collect()
    }

    /// The same command may give another result as another user or with a longer timeout, so equal commands are not
    /// enough. A script inherits the state of the one that it replaces in an instance. Among several, the most similar
    /// one wins, and then one that is up.
    fn follow_renamed_scripts(
        &mut self,
        [old, new]: [&[ScriptTrackerConfig]; 2],
        models: [&Model; 2],
    ) {
        let replaced = replaced_scripts(models);
        for successor in new.iter().filter(|new| old.iter().all(|old| old.name != new.name)) {
            let ScriptCommand { program, args, .. } = &successor.command;
            let before = (old.iter())
                .filter(|it| it.command.program == *program && it.command.args == *args)
                .filter(|it| replaced.contains(&(it.name.as_str(), successor.name.as_str())))
                .filter_map(|it| Some((it, self.get(TrackKind::Script, &it.name)?)))
                .max_by_key(|(it, status)| {
                    let same_counts = (it.rise, it.fall) == (successor.rise, successor.fall);
                    let is_up = status.state == TrackerState::Up;
                    let same_timeout = it.timeout == successor.timeout;
                    (it.command == successor.command, same_timeout, same_counts, is_up)
                });
            if let Some(status) = before.map(|(_, status)| status.clone()) {
                self.statuses.insert((TrackKind::Script, successor.name.clone()), status);
            }
        }
    }

    /// Gives each object with a new name the state of an old one that tracked the same thing.
    fn inherit<T>(
        &mut self,
        kind: TrackKind,
        [old, new]: [&[T]; 2],
        name: impl Fn(&T) -> &str,
        is_same: impl Fn(&T, &T) -> bool,
    ) {
        for successor in new.iter().filter(|new| old.iter().all(|old| name(old) != name(new))) {
            let before = old.iter().find(|old| is_same(old, successor));
            if let Some(status) = before.and_then(|old| self.get(kind, name(old))).cloned() {
                self.statuses.insert((kind, name(successor).to_owned()), status);
            }
        }
    }

    /// Drops the objects that a plan no longer tracks.
    pub(crate) fn retain(&mut self, plan: &Plan) {
        let worker = &plan.worker;
        let proxies: Vec<String> = worker.proxies.parts.iter().map(ToString::to_string).collect();
        let tracked: HashSet<(TrackKind, &str)> = (worker.scripts.iter())
            .map(|script| (TrackKind::Script, script.name.as_str()))
            .chain(plan.unrunnable.iter().map(|(name, _)| (TrackKind::Script, name.as_str())))
            .chain(worker.files.iter().map(|file| (TrackKind::File, &*file.name)))
            .chain(worker.processes.iter().map(|it| (TrackKind::Process, &*it.name)))
            .chain(proxies.iter().map(|part| (TrackKind::Proxy, part.as_str())))
            .chain(plan.sessions.iter().map(|it| (TrackKind::Bfd, &*it.name)))
            .chain(plan.interfaces.iter().map(|(it, _)| (TrackKind::Interface, it.as_str())))
            .collect();
        self.statuses.retain(|(kind, name), _| tracked.contains(&(*kind, name.as_str())));
        self.outputs.retain(|name, _| tracked.contains(&(TrackKind::Script, name.as_str())));
        self.unsaved = true;
    }

    pub(crate) fn get(&self, kind: TrackKind, name: &str) -> Option<&TrackerStatus> {
        self.statuses.get(&(kind, name.to_owned()))
    }

    pub(crate) fn state(&self, kind: TrackKind, name: &str) -> Option<TrackerState> {
        self.get(kind, name).map(|status| status.state)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (TrackKind, &str, &TrackerStatus)> {
        self.statuses.iter().map(|((kind, name), status)| (*kind, name.as_str(), status))
    }

    /// All objects, if they have changed since the last call.
    pub(crate) fn take_unsaved(&mut self) -> Option<SavedTrackers> {
        let all = self.statuses.iter();
        std::mem::take(&mut self.unsaved).then(|| {
            all.map(|((kind, name), status)| (*kind, name.clone(), status.clone())).collect()
        })
    }

    /// The states that the worker starts with.
    pub(crate) fn worker_states(&self) -> KnownTrackers {
        use TrackKind::{File, Process, Proxy, Script};
        let of_worker = |kind| matches!(kind, Script | File | Process | Proxy);
        let is_result = |state| !matches!(state, TrackerState::Unknown | TrackerState::Absent);
        self.iter()
            .filter(|(kind, _, status)| of_worker(*kind) && is_result(status.state))
            .map(|(kind, name, status)| (TrackerId { kind, name: name.to_owned() }, status.state))
            .collect()
    }
}

/// Whether some user of an object still interprets it as before: not reversed, and not with FAULT instead of a weight.
fn has_same_meaning(models: [&Model; 2], name: &str, list: fn(&Tracks) -> &[Tracked]) -> bool {
    let [old, new] = models.map(|model| {
        let lines = model.tracks().flat_map(list).filter(|it| it.name.text == name);
        lines.map(|it| it.weight).collect::<HashSet<_>>()
    });
    new.iter().any(|now| {
        old.iter().any(|it| it.reverse == now.reverse && (it.value == 0 || now.value != 0))
    })
}

/// The identity of a user of scripts, which is stable over reloads.
#[derive(PartialEq, Eq, Hash)]
enum ScriptUser<'a> {
    /// Its interface, family and VRID.
    Router(Option<&'a str>, Family, u8),
    Announcement(&'a str),
}

/// Pairs of script names, where an instance has stopped tracking the first and started to track the second.
fn replaced_scripts(models: [&Model; 2]) -> HashSet<(&str, &str)> {
    let [old, new] = models.map(scripts_by_user);
    let mut pairs = HashSet::new();
    for (before, now) in old.iter().filter_map(|(user, before)| Some((before, new.get(user)?))) {
        for &removed in before.difference(now) {
            pairs.extend(now.difference(before).map(|&added| (removed, added)));
        }
    }
    pairs
}

/// The scripts of a sync group count for its members.
fn scripts_by_user(model: &Model) -> HashMap<ScriptUser<'_>, HashSet<&str>> {
    let groups: HashMap<&str, &Tracks> = (model.sync_groups.iter())
        .flat_map(|group| group.members.iter().map(|member| (member.text.as_str(), &group.tracks)))
        .collect();
    let routers = model.vrrp.iter().map(|it| {
        let user = ScriptUser::Router(it.interface.as_deref(), it.family, it.vrid.get());
        (user, &it.tracks, groups.get(it.name.text.as_str()).copied())
    });
    let announcements =
        model.announcements.iter().map(|it| (ScriptUser::Announcement(&it.name), &it.tracks, None));
    let mut all: HashMap<_, HashSet<&str>> = HashMap::new();
    for (user, own, of_group) in routers.chain(announcements) {
        let scripts = of_group.into_iter().chain([own]).flat_map(|tracks| &tracks.scripts);
        all.entry(user).or_default().extend(scripts.map(|it| it.name.text.as_str()));
    }
    all
}

#[cfg(test)]
mod tests {
    use keepalived_conf::lower::{BuiltinNames, lower};

    use super::*;

    fn observed(kind: TrackKind, name: &str, state: TrackerState) -> Observation {
        Observation::new(kind, name, state, format!("{state:?}"))
    }

    #[test]
    fn planned_stops_are_neither_changes_nor_failures() {
        use TrackerState::{Down, Unknown, Up};
        let now = role::timestamp(std::time::Duration::ZERO);
        let after = |results: &[(TrackerState, bool)]| {
            let mut trackers = Trackers::default();
            for &(state, is_stopped) in [(Up, false)].iter().chain(results) {
                let observation =
                    Observation { is_stopped, ..observed(TrackKind::Proxy, "haproxy", state) };
                trackers.set(observation, now);
                trackers = Trackers::resume(trackers.take_unsaved().unwrap());
            }
            let status = trackers.get(TrackKind::Proxy, "haproxy").unwrap();
            (status.changes(now).len(), !status.failure.is_empty())
        };
        assert_eq!(after(&[(Down, true), (Down, true), (Up, false)]), (0, false));
        assert_eq!(after(&[(Unknown, false), (Up, false)]), (0, false));
        // The new proxy needs a moment until it can serve.
        assert_eq!(after(&[(Down, true), (Down, false), (Up, false)]).0, 0);
        assert_eq!(after(&[(Down, true), (Up, false), (Down, false), (Up, false)]), (2, true));
        // A planned stop does not hide an earlier failure.
        assert_eq!(after(&[(Down, false), (Down, true), (Up, false)]), (2, true));
    }

    #[test]
    fn value_of_another_file_is_reset_if_the_weight_is_reversed() {
        let model = |path: &str, rule: &str| {
            let text = format!(
                "track_file f {{\n file {path}\n}}\nvrrp_instance A {{\n interface eth0
 virtual_router_id 51\n track_file {{\n f weight 0 {rule}\n }}
 virtual_ipaddress {{\n 198.51.100.100\n }}\n}}\n"
            );
            let loaded = keepalived_conf::load_text(&text, &keepalived_conf::Options::default());
            lower(&loaded.tree, &BuiltinNames).model
        };
        let now = role::timestamp(std::time::Duration::ZERO);
        let known = TrackerState::Value(0);
        for (path, rule, expected) in [
            ("/run/a", "reverse", known),
            ("/run/b", "", known),
            ("/run/b", "reverse", TrackerState::Unknown),
        ] {
            let mut trackers = Trackers::default();
            trackers.set(observed(TrackKind::File, "f", known), now);
            let models = [&model("/run/a", ""), &model(path, rule)];
            let workers = models.map(|it| WorkerConfig {
                files: it.track_files.clone(),
                ..WorkerConfig::default()
            });
            trackers.forget_redefined(workers.each_ref(), models);
            assert_eq!(trackers.get(TrackKind::File, "f").unwrap().state, expected);
        }
    }

    #[test]
    fn unservable_mark_is_saved_and_lasts_until_the_part_is_up() {
        const PART: &str = "backend app";
        let now = role::timestamp(std::time::Duration::ZERO);
        let mut trackers = Trackers::default();
        let down = observed(TrackKind::Proxy, PART, TrackerState::Down);
        trackers.set(Observation { is_unservable: true, ..down }, now);
        for (state, is_doubted) in
            [(TrackerState::Down, true), (TrackerState::Up, false), (TrackerState::Down, false)]
        {
            trackers.set(observed(TrackKind::Proxy, PART, state), now);
            trackers = Trackers::resume(trackers.take_unsaved().unwrap());
            assert_eq!(trackers.unservable_parts().contains(PART), is_doubted);
        }
    }
}
