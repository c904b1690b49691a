//! The restrictions that a worker applies at startup: `chroot`, `user`, `group` and related settings, threads and CPU
//! affinity. They are irreversible, so a reload that changes any of them needs a new worker.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use haproxy_cfg::cpus::CpuMap;
use haproxy_cfg::model::Config;
use haproxy_cfg::model::global::{Capability as ConfiguredCapability, is_auto_root};
use haproxy_cfg::outages;
use sys::caps::{self, Capability};

use crate::options::Options;

/// The message for a missing capability, without which connections fail or packets are not marked.
pub(super) const NO_PRIVILEGE: &str =
    "`usesrc` and `set-mark` need CAP_NET_ADMIN or CAP_NET_RAW, and this process has neither";

/// The irreversible settings of a worker, for comparison with those of the next configuration.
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

/// Raises the soft descriptor limit to the hard one; external checks get the old limit. Listeners are bound before
/// `maxconn` is known, a reload may add listeners and checks, and idle server connections come on top of `maxconn`.
pub(super) fn raise_descriptor_limit() {
    sys::limits::remember();
    // `max_connections` reports a limit that is too low.
    let _ = sys::limits::raise_descriptors(u64::MAX);
}

/// Raises the file descriptor limit; returns the maximum number of connections.
///
/// # Errors
/// `strict-limits`: the configured number is not possible.
pub(super) fn max_connections(options: &Options, config: &Config) -> Result<u32, String> {
    let global = &config.global;
    let configured_max = options.maxconn.or(global.maxconn);
    let reserved = proxy_admin::run::descriptors(config);
    let wanted = configured_max.map(|max| outages::descriptors(max) + reserved);
    let max = global.descriptors.or(global.fd_hard_limit).unwrap_or(u64::MAX);
    let is_automatic = wanted.is_none();
    let wanted = global.descriptors.max(wanted).unwrap_or(max);
    let limit = sys::limits::raise_descriptors(wanted).map_err(|error| error.to_string())?;
    let limit = if is_automatic { limit.min(max) } else { limit };
    // Checks rarely all run at once, so at most half of the descriptors are reserved.
    let by_descriptors = outages::connections(limit - reserved.min(limit / 2));
    let by_memory = options.memory.map(|memory| outages::connections_within(memory, config));
    let max = configured_max.unwrap_or(by_descriptors.min(by_memory.unwrap_or(by_descriptors)));
    if outages::min_descriptors(max) > limit {
        let text = format!(
            "[haproxy.main()] FD limit ({limit}) too low for maxconn={max}. Please raise 'ulimit-n' \
             to {} or more to avoid any trouble.",
            outages::min_descriptors(max)
        );
        if global.strict_limits {
            return Err(text);
        }
        log::warn!("{text}");
    }
    Ok(max)
}

/// Raises the file descriptor limit, then enters the `chroot` and drops root and other privileges.
/// Returns the maximum number of connections.
///
/// # Errors
/// A configured setting cannot be applied.
pub(super) fn confine(options: &Options, config: &Config) -> Result<u32, String> {
    let max = max_connections(options, config)?;
    let global = &config.global;
    if let Some(root) = &global.chroot {
        change_root(root)?;
    }
    become_user(config).map_err(|error| {
        let (uid, gid) = (global.uid.unwrap_or_default(), global.gid.unwrap_or_default());
        format!("[haproxy.main()] Cannot set uid {uid}, gid {gid}: {error}")
    })?;
    if !global.wants_setuid
        && let Err(error) = caps::set_no_new_privs()
    {
        log::warn!("programs that the proxy starts can still gain privileges: {error}");
    }
    if global.core_dumps
        && let Err(error) = sys::limits::keep_core_dumps()
    {
        log::warn!(
            "[haproxy.main()] Failed to set the dumpable flag ({error}), no core will be dumped."
        );
    }
    Ok(max)
}

/// Switches to the configured user. Keeps the capabilities that the configuration needs, for which HAProxy has to stay
/// root.
fn become_user(config: &Config) -> io::Result<()> {
    let global = &config.global;
    let change = || sys::users::become_ids(global.uid, global.gid);
    let leaves_root = sys::users::own_ids().0 == 0 && global.uid.is_some_and(|uid| uid != 0);
    let configured = global.capabilities.iter().map(|it| match it {
        ConfiguredCapability::NetAdmin => Capability::NetAdmin,
        ConfiguredCapability::NetRaw => Capability::NetRaw,
        ConfiguredCapability::NetBindService => Capability::NetBindService,
        ConfiguredCapability::SysAdmin => Capability::SysAdmin,
    });
    let kept: Vec<_> =
        configured.chain(config.needs_net_admin.then_some(Capability::NetAdmin)).collect();
    match leaves_root && !kept.is_empty() {
        true => caps::keep_across_user_change(&kept, change)?,
        false => change()?,
    }
    if config.needs_net_admin && !may_administer_network() {
        log::warn!("{NO_PRIVILEGE}");
    }
    let servers = config.proxies.iter().flat_map(|proxy| &proxy.servers);
    let first_namespace = servers.filter_map(|server| server.namespace.as_deref()).next();
    if let Some(namespace) = first_namespace.filter(|_| !caps::has(Capability::SysAdmin)) {
        log::warn!(
            "only root can connect to servers from namespace {namespace}: remove `user` from \
             `global`, or add `setcap cap_sys_admin` there"
        );
    }
    Ok(())
}

/// Whether this process may do what `usesrc` and `set-mark` need. For marks CAP_NET_RAW is enough since Linux 5.17.
pub(super) fn may_administer_network() -> bool {
    [Capability::NetAdmin, Capability::NetRaw].into_iter().any(caps::has)
}

fn change_root(root: &Path) -> Result<(), String> {
    let changed = match is_auto_root(root) {
        true => sys::users::change_to_empty_root(),
        false => sys::users::change_root(root),
    };
    changed.map_err(|error: io::Error| {
        format!("[haproxy.main()] Cannot chroot({}): {error}", root.display())
    })
}
