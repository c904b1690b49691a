//! The restrictions that a worker applies at startup: `chroot`, `user`, `group` and related settings, threads and CPU
//! affinity. They are irreversible, so a reload that changes any of them needs a new worker.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use haproxy_cfg::cpus::CpuMap;
use haproxy_cfg::model::Config;
use haproxy_cfg::model::global::{Capability as ConfiguredCapability, is_auto_root};
use sys::caps::{self, Capability};

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Confinement {
    root: Option<PathBuf>,
    /// Device and inode of the `chroot` directory. A worker stays in that directory even if its path is replaced.
    root_identity: Option<(u64, u64)>,
    uid: Option<u32>,
    gid: Option<u32>,
    capabilities: Vec<ConfiguredCapability>,
    core_dumps: bool,
    allows_setuid: bool,
    threads: (Option<u32>, Option<u32>),
    processors: CpuMap,
    /// The network namespaces that the worker opens before its `chroot`. It cannot open others afterwards.
    namespaces: Vec<(String, Option<u64>)>,
}

impl Confinement {
    pub(super) fn of(config: &Config) -> Self {
        let global = &config.global;
        let opened_early =
            global.chroot.iter().flat_map(|_| proxy_admin::listen::namespaces(config));
        let root_identity = global.chroot.as_ref().and_then(|it| it.metadata().ok());
        Self {
            root: global.chroot.clone(),
            root_identity: root_identity.filter(Metadata::is_dir).map(|it| (it.dev(), it.ino())),
            uid: global.uid,
            gid: global.gid,
            capabilities: global.capabilities.clone(),
            core_dumps: global.core_dumps,
            allows_setuid: global.wants_setuid,
            threads: (global.threads, global.max_threads),
            processors: global.cpu_map.clone(),
            namespaces: opened_early
                .map(|name| (name.to_owned(), sys::netns::identity(name)))
                .collect(),
        }
    }

    /// The confinement of the next configuration. A `chroot` directory that has disappeared does not count as a change.
    pub(super) fn next(&self, config: &Config) -> Self {
        let mut next = Self::of(config);
        if next.root == self.root {
            next.root_identity = next.root_identity.or(self.root_identity);
        }
        next
    }

    /// Whether the worker may lack files that the master has.
    pub(super) fn hides_files(&self) -> bool {
        self.root.is_some() || self.uid.is_some() || self.gid.is_some()
    }

    /// Why a child of this process could not start with these restrictions.
    pub(super) fn start_error(&self) -> Option<String> {
        if let Some(root) = self.root.as_ref().filter(|it| !is_auto_root(it) && !it.is_dir()) {
            return Some(format!("the `chroot` directory {} does not exist", root.display()));
        }
        let (uid, gid) = sys::users::own_ids();
        // A process that is not root keeps its ids if the configuration names root.
        let changes = |id: Option<u32>, own| id.is_some_and(|id| id != own && id != 0);
        let needs = [
            ("chroot", self.root.is_some(), Capability::SysChroot),
            ("user", changes(self.uid, uid), Capability::Setuid),
            ("group", changes(self.gid, gid), Capability::Setgid),
        ];
        let (keyword, ..) =
            needs.into_iter().find(|(_, is_needed, it)| *is_needed && !caps::has(*it))?;
        Some(format!("this process lacks the capability needed for `{keyword}`"))
    }
}
