//! The settings that the supervisor itself needs. The model is dropped afterwards, so that the
//! supervisor stays small.

use std::path::{Path, PathBuf};
use std::time::Duration;

use keepalived_conf::model::webhook::Webhooks;
use keepalived_conf::model::{Command, HostData, Model};
use notify::resolve::{policy, user_name};
use notify::security;
use notify::settings::ScriptCommand;

use super::role_table::{PerRole, RoleKind};
use super::schedule::ReloadTime;
use crate::options::{Only, Options};

/// The supervisor's part of a configuration.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    /// Whether each role is needed.
    pub(crate) wanted: PerRole<bool>,
    /// `net_namespace`.
    pub(crate) namespace: Option<String>,
    /// `net_namespace_ipvs`: the network namespace for the balancer's IPVS.
    pub(crate) ipvs_namespace: Option<String>,
    /// `instance`.
    pub(crate) instance: Option<String>,
    /// `router_id`.
    pub(crate) router_id: Option<String>,
    /// Whether this node exchanges overrides with others. The console then runs without a client.
    pub(crate) is_in_group: bool,
    /// `use_pid_dir`, or a setting that implies it.
    pub(crate) pid_dir: bool,
    /// `child_wait_time`.
    pub(crate) child_wait: Duration,
    /// `--umask`, or else `umask`.
    pub(crate) umask: u32,
    /// `startup_script` and its timeout.
    pub(crate) startup: Option<(ScriptCommand, Duration)>,
    /// `shutdown_script` and its timeout.
    pub(crate) shutdown: Option<(ScriptCommand, Duration)>,
    /// `process_name`.
    pub(crate) name: Option<String>,
    /// `vrrp_process_name` and similar, or the defaults under `process_names`.
    role_names: PerRole<Option<String>>,
    /// `reload_file`.
    pub(crate) reload_file: Option<PathBuf>,
    /// `reload_check_config`: the file for a reload's findings.
    pub(crate) check_log: Option<PathBuf>,
    /// `reload_time_file`
    pub(crate) reload_time: Option<ReloadTime>,
    /// `config_save_dir`.
    pub(crate) save_dir: Option<PathBuf>,
    /// The notify FIFOs of all roles.
    pub(crate) fifos: Vec<PathBuf>,
    /// The webhooks, which are published for the proxies of this machine.
    pub(crate) webhooks: Webhooks,
    /// The SNMP master agent's unix socket.
    pub(crate) snmp_master: Option<PathBuf>,
    /// `api_group`, and its id.
    api_group: Option<String>,
    pub(crate) api_group_id: Option<u32>,
    /// Messages about scripts that cannot be run.
    pub(crate) notices: Vec<String>,
}

impl Settings {
    /// Takes the settings from a model. Scripts are resolved with the model's lookup results.
    pub(crate) fn of(model: &Model) -> Self {
        let global = &model.global;
        let mut notices = Vec::new();
        let policy = policy(global);
        let mut script = |what: &str, command: &Option<Command>, timeout: Duration| {
            let command = command.as_ref()?;
            let user = command.user.as_ref().map(user_name);
            let resolved =
                security::resolve(&command.words, user.as_ref(), &policy, &model.outside);
            if let Some(finding) = resolved.refusal().map(|it| it.public(&policy)) {
                notices.push(format!("{what}: {finding}. Fix: {}", finding.remedy()));
            }
            resolved.command.map(|command| (command, timeout))
        };
        let startup = script("startup_script", &global.startup_script, global.startup_timeout);
        let shutdown = script("shutdown_script", &global.shutdown_script, global.shutdown_timeout);
        let names = &global.process_names;
        let own_name = |kind: RoleKind| {
            let (configured, default) = kind.process_name;
            configured(names).clone().or_else(|| names.distinct.then(|| default.to_owned()))
        };
        let api_group = global.api.group.clone();
        let api_group_id = api_group.as_ref().and_then(|name| group_id(name, &model.outside));
        if let (Some(name), None) = (&api_group, api_group_id) {
            notices
                .push(format!("api_group: group {name} does not exist; only root can use the API"));
        }
        let fifos = [&global.notify_fifo, &global.vrrp_notify_fifo, &global.lvs_notify_fifo];
        Self {
            wanted: RoleKind::all().map(|kind| (kind.is_wanted)(model)),
            namespace: global.net_namespace.as_ref().map(|n| n.text.clone()),
            ipvs_namespace: global.net_namespace_ipvs.as_ref().map(|n| n.text.clone()),
            instance: global.instance.as_ref().map(|n| n.text.clone()),
            router_id: global.router_id.as_deref().map(str::to_owned),
            is_in_group: !global.api.nodes.is_empty() && global.api.token.is_some(),
            pid_dir: global.use_pid_dir
                || global.instance.is_some()
                || global.net_namespace.is_some(),
            child_wait: global.child_wait_time,
            umask: global.umask,
            startup,
            shutdown,
            name: names.parent.clone(),
            role_names: RoleKind::all().map(own_name),
            reload_file: global.reload.file.clone(),
            check_log: global.reload.check_config.clone().filter(|p| p != Path::new("/dev/null")),
            reload_time: global.reload.time_file.clone().map(|file| {
                let repeat = global.reload.repeat;
                ReloadTime { file, repeat }
            }),
            save_dir: global.config_save_dir.clone(),
            fifos: fifos.into_iter().flatten().map(|fifo| fifo.path.clone()).collect(),
            webhooks: global.webhooks.clone(),
            snmp_master: snmp::master_socket(&global.snmp),
            api_group,
            api_group_id,
            notices,
        }
    }
}

impl Settings {
    /// A role's process name; `None`: the supervisor's.
    pub(crate) fn name_of(&self, kind: RoleKind) -> Option<&str> {
        self.role_names[kind.index()].as_deref()
    }

    /// The network namespace of the daemon: the command line's, or else the configuration's.
    pub(crate) fn namespace_with<'a>(&'a self, options: &'a Options) -> Option<&'a str> {
        options.namespace.as_deref().or(self.namespace.as_deref())
    }

    /// Whether the configuration needs this role and the command line allows it.
    pub(crate) fn needs_role(&self, options: &Options, kind: RoleKind) -> bool {
        match options.only {
            Some(Only::All) if kind.only_option.is_some() => true,
            Some(_) if kind.only_option.is_some() && options.only != kind.only_option => false,
            _ => self.wanted[kind.index()],
        }
    }

    /// Applies new lookup results.
    pub(crate) fn renew(&mut self, host: &HostData) {
        self.api_group_id = self.api_group.as_ref().and_then(|name| group_id(name, host));
    }

    /// Whether an essential role is needed.
    pub(crate) fn wants_essential(&self) -> bool {
        RoleKind::all().into_iter().any(|kind| kind.is_essential && self.wanted[kind.index()])
    }
}

fn group_id(name: &str, host: &HostData) -> Option<u32> {
    host.groups.get(name).copied().flatten()
}

/// The paths of pid files and the API's socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Paths {
    /// The supervisor's pid file.
    pub(crate) pid: PathBuf,
    /// The unix socket of the API.
    pub(crate) api: PathBuf,
    roles: PerRole<Option<PathBuf>>,
}

/// The pid files on the command line.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PidFiles<'a> {
    /// `-p`: the supervisor's.
    pub(crate) supervisor: Option<&'a Path>,
    /// `-r`, `-c`: the roles'.
    pub(crate) roles: PerRole<Option<&'a Path>>,
}

impl Paths {
    /// Keepalived's paths, unless the command line sets others. The socket is in /run/standfast, or beside the pid file
    /// of `-p`, so that several daemons can run on one machine.
    pub(crate) fn new(settings: &Settings, given: PidFiles<'_>, namespace: Option<&str>) -> Self {
        let suffix = settings.instance.as_ref().map(|name| format!("_{name}")).unwrap_or_default();
        let directory = match namespace {
            Some(namespace) => Path::new("/run/keepalived").join(namespace),
            None if settings.pid_dir => "/run/keepalived".into(),
            None => "/run".into(),
        };
        let pid = |given: Option<&Path>, name: &str| match given {
            Some(path) => moved_for(namespace, path).unwrap_or_else(|| path.to_owned()),
            None => directory.join(format!("{name}{suffix}.pid")),
        };
        let namespaced = namespace.map(|n| format!("_{n}")).unwrap_or_default();
        let own = pid(given.supervisor, "keepalived");
        let api = match given.supervisor {
            Some(_) => own.with_extension("sock"),
            None => format!("/run/standfast/api{suffix}{namespaced}.sock").into(),
        };
        let of_role = |kind: RoleKind| Some(pid(given.roles[kind.index()], kind.pid_name?));
        Self { pid: own, api, roles: RoleKind::all().map(of_role) }
    }

    /// A role's pid file.
    pub(crate) fn pid_of(&self, kind: RoleKind) -> Option<&Path> {
        self.roles[kind.index()].as_deref()
    }
}

/// The path of a pid file from the command line, if the network namespace changes it. Keepalived mounts the namespace's
/// directory over /run/keepalived, so that daemons with the same command line can run side by side.
pub(super) fn moved_for(namespace: Option<&str>, file: &Path) -> Option<PathBuf> {
    let directory = file.parent()?;
    ["/run/keepalived", "/var/run/keepalived"].into_iter().find(|it| directory == Path::new(it))?;
    Some(Path::new("/run/keepalived").join(namespace?).join(file.file_name()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pid_files_are_where_keepalived_puts_them() {
        let mut settings = Settings::default();
        let paths = |s: &Settings| Paths::new(s, PidFiles::default(), None);
        assert_eq!(paths(&settings).pid, Path::new("/run/keepalived.pid"));
        let pid = |paths: &Paths, kind| {
            let kind = RoleKind::by_name(kind).unwrap();
            paths.pid_of(kind).unwrap().to_str().unwrap().to_owned()
        };
        assert_eq!(pid(&paths(&settings), "failover"), "/run/vrrp.pid");
        assert_eq!(pid(&paths(&settings), "balancer"), "/run/checkers.pid");
        assert_eq!(paths(&settings).pid_of(RoleKind::by_name("console").unwrap()), None);
        settings.pid_dir = true;
        settings.instance = Some("blue".into());
        assert_eq!(paths(&settings).pid, Path::new("/run/keepalived/keepalived_blue.pid"));
        assert_eq!(pid(&paths(&settings), "balancer"), "/run/keepalived/checkers_blue.pid");
        // Daemons in other namespaces have files of the same names.
        let namespaced = Paths::new(&Settings::default(), PidFiles::default(), Some("red"));
        assert_eq!(namespaced.pid, Path::new("/run/keepalived/red/keepalived.pid"));
        assert_eq!(pid(&namespaced, "failover"), "/run/keepalived/red/vrrp.pid");
        // So do pid files from the command line, if they are in that directory.
        for (given, namespace, path) in [
            ("/run/keepalived/k.pid", Some("red"), "/run/keepalived/red/k.pid"),
            ("/var/run/keepalived/k.pid", Some("red"), "/run/keepalived/red/k.pid"),
            ("/run/keepalived/red/k.pid", Some("red"), "/run/keepalived/red/k.pid"),
            ("/run/keepalived.pid", Some("red"), "/run/keepalived.pid"),
            ("/run/keepalived/k.pid", None, "/run/keepalived/k.pid"),
        ] {
            let given = Some(Path::new(given));
            let given = PidFiles { supervisor: given, roles: RoleKind::all().map(|_| given) };
            let paths = Paths::new(&settings, given, namespace);
            assert_eq!(paths.pid, Path::new(path));
            assert_eq!(pid(&paths, "failover"), path);
            assert_eq!(paths.api, paths.pid.with_extension("sock"));
        }
    }

    #[test]
    fn each_daemon_has_a_socket_of_its_own() {
        let mut settings = Settings::default();
        let socket = |settings: &Settings, pid: Option<&str>, namespace| {
            let given = PidFiles { supervisor: pid.map(Path::new), ..PidFiles::default() };
            Paths::new(settings, given, namespace).api.to_str().unwrap().to_owned()
        };
        assert_eq!(socket(&settings, None, None), "/run/standfast/api.sock");
        assert_eq!(socket(&settings, None, Some("red")), "/run/standfast/api_red.sock");
        assert_eq!(socket(&settings, Some("/tmp/a/k.pid"), None), "/tmp/a/k.sock");
        settings.instance = Some("blue".into());
        assert_eq!(socket(&settings, None, None), "/run/standfast/api_blue.sock");
    }
}
