//! Items that VRRP instances can track, and the references to them.

use std::path::PathBuf;
use std::time::Duration;

use findings::source::Span;
use serde::{Deserialize, Serialize};

use super::command::Command;
use super::setting::{Name, NotCompared, Origins};

/// How a tracked thing weighs. Zero: its failure is a FAULT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Weight {
    /// -254..=254. Positive adds to the priority while it is up, negative subtracts while it is
    /// down; a file's value is multiplied by it.
    pub value: i16,
    /// Turns the sign of what it adds: positive is subtracted while it is up, negative added while
    /// it is down. With 0, being up is the failure.
    pub reverse: bool,
}

/// `vrrp_script`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrackScript {
    /// Its name.
    pub name: Name,
    /// What to run.
    pub script: Command,
    /// From start to start; default 1 s.
    pub interval: Duration,
    /// After which it is terminated; default: the interval, at least a second.
    pub timeout: Duration,
    /// Default 0.
    pub weight: Weight,
    /// Successes in a row that make it up, at least 1; default 1.
    pub rise: u32,
    /// Failures in a row that make it down, at least 1; default 1.
    pub fall: u32,
    /// Starts as failed.
    pub init_fail: bool,
    /// Where the settings came from.
    #[serde(skip)]
    pub origins: Origins,
}

impl TrackScript {
    /// A script of which only the name is known.
    pub(crate) fn new(name: Name) -> Self {
        Self {
            name,
            script: Command { words: Vec::new(), user: None, span: Span::NOWHERE },
            interval: Duration::from_secs(1),
            timeout: Duration::from_secs(1),
            weight: Weight::default(),
            rise: 1,
            fall: 1,
            init_fail: false,
            origins: Origins::default(),
        }
    }
}

/// `track_file`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrackFile {
    /// Its name.
    pub name: Name,
    /// The file with a number.
    pub path: PathBuf,
    /// Default 1.
    pub weight: Weight,
    /// `init_file`: create the file at start.
    pub init: Option<InitFile>,
}

impl TrackFile {
    /// A file of which only the name is known.
    pub fn new(name: Name) -> Self {
        let weight = Weight { value: 1, reverse: false };
        Self { name, path: PathBuf::new(), weight, init: None }
    }
}

/// `init_file [VALUE] [overwrite]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitFile {
    /// What to write; default 0.
    pub value: i64,
    /// Also when the file exists.
    pub overwrite: bool,
}

/// `vrrp_track_process`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrackProcess {
    /// Its name.
    pub name: Name,
    /// The program's name, or path with `full_command`.
    pub process: String,
    /// Its arguments, compared as [`Self::param_match`] says.
    pub params: Vec<String>,
    /// How arguments are compared; `Exact` if there are any. `None`: not at all.
    pub param_match: Option<ParamMatch>,
    /// Default 0.
    pub weight: Weight,
    /// Least number of processes, default 1.
    pub quorum: u32,
    /// Greatest number of processes; `None`: no limit; 0: it must not run.
    pub quorum_max: Option<u32>,
    /// How long a loss must last.
    pub terminate_delay: Duration,
    /// How long a gain must last.
    pub fork_delay: Duration,
    /// Compare the whole path instead of the last component.
    pub full_command: bool,
}

impl TrackProcess {
    /// Processes of which only the name of the block is known.
    pub fn new(name: Name) -> Self {
        Self {
            name,
            process: String::new(),
            params: Vec::new(),
            param_match: None,
            weight: Weight::default(),
            quorum: 1,
            quorum_max: None,
            terminate_delay: Duration::ZERO,
            fork_delay: Duration::ZERO,
            full_command: false,
        }
    }
}

/// How a process's arguments are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ParamMatch {
    /// All of them, exactly.
    Exact,
    /// `initial`: the leading ones, the last of which may be cut short.
    Initial,
    /// `partial`: the leading ones.
    Partial,
}

/// `track_group`: instances that own static addresses, routes and rules together.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrackGroup {
    /// Its name.
    pub name: Name,
    /// Names of instances. Unknown ones were reported and left out.
    pub members: Vec<Name>,
}

/// A reference to something tracked.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Tracked {
    /// What: name of an interface, script, file, process or BFD instance that exists.
    pub name: Name,
    /// The weight in force here: the one of this line, else the object's own.
    pub weight: Weight,
    /// Where this line has a weight.
    pub weight_at: NotCompared<Option<Span>>,
}

/// All that an instance or a sync group depends on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tracks {
    /// `track_interface`.
    pub interfaces: Vec<Tracked>,
    /// `track_script`.
    pub scripts: Vec<Tracked>,
    /// `track_file`.
    pub files: Vec<Tracked>,
    /// `track_process`.
    pub processes: Vec<Tracked>,
    /// `track_proxy`: `haproxy`, `frontend NAME` or `backend NAME`.
    pub proxies: Vec<Tracked>,
    /// `track_bfd`.
    pub bfds: Vec<Tracked>,
}

impl Tracks {
    /// Every reference.
    pub fn all(&self) -> impl Iterator<Item = &Tracked> {
        self.interfaces
            .iter()
            .chain(&self.scripts)
            .chain(&self.files)
            .chain(&self.processes)
            .chain(&self.proxies)
            .chain(&self.bfds)
    }

    /// Every list.
    pub(crate) fn lists(&mut self) -> [&mut Vec<Tracked>; 6] {
        let Self { interfaces, scripts, files, processes, proxies, bfds } = self;
        [interfaces, scripts, files, processes, proxies, bfds]
    }

    /// Those of a member, together with those of its sync group. What both track counts once: with the group's
    /// weight, unless the member tracks it without any.
    pub(crate) fn with_group(mut self, mut of_group: Self) -> Self {
        for (own, of_group) in self.lists().into_iter().zip(of_group.lists()) {
            for tracked in of_group.drain(..) {
                match own.iter_mut().find(|it| it.name == tracked.name) {
                    Some(same) if same.weight.value != 0 => *same = tracked,
                    Some(_) => {}
                    None => own.push(tracked),
                }
            }
        }
        self
    }

    /// Whether nothing is tracked.
    pub fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }
}
