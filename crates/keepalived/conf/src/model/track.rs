//! Items that VRRP instances can track, and the references to them.

use std::path::PathBuf;
use std::time::Duration;

use findings::source::Span;
use serde::{Deserialize, Serialize};

use super::command::Command;
use super::setting::{Name, NotCompared, Origins};

/// The weight of a tracked item. With zero, its failure causes FAULT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Weight {
    /// -254..=254. Positive adds to the priority while it is up, negative subtracts while it is
    /// down; a file's value is multiplied by it.
    pub value: i16,
    /// Negates the effect: a positive weight is subtracted while the item is up, a negative one is added while it is
    /// down. With 0, being up is the failure.
    pub reverse: bool,
}

/// `vrrp_script`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrackScript {
    pub name: Name,
    pub script: Command,
    /// From the start of one run to the start of the next; default 1 s.
    pub interval: Duration,
    /// The script is terminated after this time; default: the interval, at least a second.
    pub timeout: Duration,
    /// Default 0.
    pub weight: Weight,
    /// Consecutive successes before it is up, at least 1; default 1.
    pub rise: u32,
    /// Consecutive failures before it is down, at least 1; default 1.
    pub fall: u32,
    /// Starts as failed.
    pub init_fail: bool,
    /// Where the settings came from.
    #[serde(skip)]
    pub origins: Origins,
}

impl TrackScript {
    /// A script with default settings.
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
    pub name: Name,
    pub path: PathBuf,
    /// Default 1.
    pub weight: Weight,
    /// `init_file`: create the file at start.
    pub init: Option<InitFile>,
}

impl TrackFile {
    /// A tracked file with default settings.
    pub fn new(name: Name) -> Self {
        let weight = Weight { value: 1, reverse: false };
        Self { name, path: PathBuf::new(), weight, init: None }
    }
}

/// `init_file [VALUE] [overwrite]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitFile {
    /// The number to write; default 0.
    pub value: i64,
    /// Write it even if the file exists.
    pub overwrite: bool,
}

/// `vrrp_track_process`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrackProcess {
    pub name: Name,
    /// The program's name, or path with `full_command`.
    pub process: String,
    /// The arguments, compared according to [`Self::param_match`].
    pub params: Vec<String>,
    /// Defaults to `Exact` if there are arguments. `None`: arguments are not compared.
    pub param_match: Option<ParamMatch>,
    /// Default 0.
    pub weight: Weight,
    /// Minimum number of processes; default 1.
    pub quorum: u32,
    /// Maximum number of processes; `None`: no limit; 0: none may run.
    pub quorum_max: Option<u32>,
    /// The delay before a lost quorum takes effect.
    pub terminate_delay: Duration,
    /// The delay before a regained quorum takes effect.
    pub fork_delay: Duration,
    /// Compare the whole path instead of the last component.
    pub full_command: bool,
}

impl TrackProcess {
    /// A tracked process with default settings.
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
    /// `initial`: the leading ones, the last of which may be a prefix.
    Initial,
    /// `partial`: the leading ones.
    Partial,
}

/// `track_group`: instances that own static addresses, routes and rules together.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrackGroup {
    pub name: Name,
    /// Names of instances. Unknown ones were reported and left out.
    pub members: Vec<Name>,
}

/// A reference to a tracked item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Tracked {
    /// The name of an interface, or of a defined script, file, process or BFD instance.
    pub name: Name,
    /// The effective weight: that of this line, or else that of the definition.
    pub weight: Weight,
    /// The span of the weight, if this line sets one.
    pub weight_at: NotCompared<Option<Span>>,
}

/// The items that an instance or a sync group tracks.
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
    pub fn all(&self) -> impl Iterator<Item = &Tracked> {
        self.interfaces
            .iter()
            .chain(&self.scripts)
            .chain(&self.files)
            .chain(&self.processes)
            .chain(&self.proxies)
            .chain(&self.bfds)
    }

    pub(crate) fn lists(&mut self) -> [&mut Vec<Tracked>; 6] {
        let Self { interfaces, scripts, files, processes, proxies, bfds } = self;
        [interfaces, scripts, files, processes, proxies, bfds]
    }

    /// Merges a member's tracked items with those of its sync group. An item in both counts once, with the group's
    /// weight, unless the member tracks it without a weight.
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

    pub fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }
}
