//! Starts serving: reads the configuration, binds, sets limits, user and group.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::Endpoint;
use haproxy_cfg::model::global::Capability as ConfiguredCapability;
use haproxy_cfg::{Environment, HaproxyLevel, Verdict, outages};
use proxy_admin::listen::{self, Listeners};
use sys::caps::Capability;
use sys::channel::Channel;
use sys::daemon::Starting;
use sys::memory::LargeSteps;
use sys::signals::{Signal, Signals};

use super::certificate_writer::{self, WritablePaths, WriterClient};
use super::master::Predecessor;
use super::memory_trial::Trial;
use super::record::{Record, Recorder};
use super::serve::{PreviousState, ServingProcess};
use super::tracking_socket::TrackingSocket;
use super::virtual_ips::VirtualIps;
use super::{journal, master, overrides, socket_transfer, stderr, worker_handle};
use crate::options::Options;

/// Number and interval of attempts to bind an address that an old process still holds.
const BIND_ATTEMPTS: u32 = 100;
const BIND_INTERVAL: Duration = Duration::from_millis(10);

/// The message for a missing capability, without which connections fail or packets are not marked.
pub(super) const NO_PRIVILEGE: &str =
    "`usesrc` and `set-mark` need CAP_NET_ADMIN or CAP_NET_RAW, and this process has neither";

/// A valid configuration.
pub(super) struct LoadedConfig {
    pub(super) config: Config,
    pub(super) verdict: Verdict,
    pub(super) has_warnings: bool,
    /// The bytes that a worker needs to load it, if a trial has measured that.
    pub(super) worker_memory: Option<u64>,
}

/// A pid file that names this process.
pub(super) struct PidFile {
    file: File,
    /// The pid that the file held before.
    previous: Option<u32>,
}

impl PidFile {
    /// Restores the old pid after a failed start: that process keeps running, and the next reload or stop must find it.
    fn restore(self) {
        let Some(pid) = self.previous else { return };
        let text = format!("{pid}\n");
        let emptied = self.file.set_len(0);
        if let Err(error) = emptied.and_then(|()| self.file.write_all_at(text.as_bytes(), 0)) {
            log::warn!("[haproxy.main()] cannot restore pid {pid} in the pidfile : {error}");
        }
    }
}

/// Processes of `-sf` and `-st` that were paused to free their addresses. Dropping this resumes them.
#[derive(Default)]
pub(super) struct PausedProcesses {
    pids: Vec<u32>,
    /// This process's sockets on their ports.
    sockets: Vec<TcpStream>,
}

impl PausedProcesses {
    /// Records the sockets that this process has bound and not inherited.
    fn record_sockets(&mut self, bound: &Listeners, inherited: &Listeners) {
        let new = bound.iter().zip(bound.not_in(inherited));
        let new = new.filter(|(it, is_new)| *is_new && matches!(it.endpoint, Endpoint::Ip(_)));
        self.sockets.extend(new.flat_map(|(it, _)| it.socket.try_clone()).map(TcpStream::from));
    }

    /// Cancels resuming, because this process has served and the old ones were signalled to stop. Their pids may have
    /// been reused by now.
    pub(super) fn cancel_resume(&mut self) {
        self.pids.clear();
        self.sockets.clear();
    }
}

impl Drop for PausedProcesses {
    fn drop(&mut self) {
        // Closing the sockets is not enough: a child that was just started may still have copies.
        for socket in &self.sockets {
            let _ = socket.shutdown(Shutdown::Read);
        }
        signal_all(self.pids.iter(), Signal::Resume);
    }
}

/// `-q` or `quiet`: nothing is printed for a valid configuration.
pub(super) fn is_quiet(options: &Options, config: &Config) -> bool {
    (options.quiet || config.global.quiet) && !options.verbose
}

/// Reads the configuration and prints its messages.
///
/// # Errors
/// The first error in the configuration.
pub(super) fn read_config(
    options: &Options,
    environment: &dyn Environment,
) -> Result<LoadedConfig, String> {
    let sizes = options.files.iter().filter_map(|file| std::fs::metadata(file).ok());
    let loaded = load(options, environment, sizes.map(|file| file.len() as usize).sum());
    // Only `-c` prints the unredacted messages, because they go to its caller, unless a systemd unit runs it.
    let lines = match options.only_checks && !sys::logging::is_journal(io::stderr()) {
        true => loaded.lines(std::process::id()),
        false => loaded.public_lines(std::process::id()),
    };
    let is_quiet = loaded.config.as_ref().is_some_and(|it| is_quiet(options, it));
    if is_quiet && loaded.verdict() != Verdict::Invalid {
        stderr::record(&lines);
    } else {
        stderr::write_formatted(&lines);
    }
    let has_master =
        options.master || loaded.config.as_ref().is_some_and(|it| it.global.master_worker);
    let verdict = match loaded.verdict() {
        // A master waits for the reload that brings the first frontend.
        Verdict::NoListener if has_master => Verdict::Valid,
        verdict => verdict,
    };
    let has_warnings = loaded.findings.iter().any(|it| it.class == HaproxyLevel::Warning);
    let first = || first_alert(&lines);
    let config = loaded.config.filter(|_| verdict != Verdict::Invalid).ok_or_else(first);
    let usable = config.and_then(|config| match proxy_admin::run::check(&config) {
        Ok(()) => Ok(config),
        Err(error) => {
            log::error!("config : {error}");
            Err(error.to_string())
        }
    });
    usable
        .map(|config| LoadedConfig { config, verdict, has_warnings, worker_memory: None })
        .inspect_err(|_| {
            log::error!("config : Fatal errors found in configuration.");
        })
}

/// In the worker: parses the configuration that the master has recorded.
///
/// # Errors
/// A Lua script that worked in the master fails here.
pub(super) fn load_from_record(options: &Options, record: &Record) -> Result<Config, String> {
    let mut loaded = load(options, record, record.size());
    loaded.config.take().ok_or_else(|| {
        let reason = first_alert(&loaded.public_lines(std::process::id()));
        format!("the master loaded the configuration, but the worker cannot: {reason}")
    })
}

/// The first error among a configuration's messages.
pub(super) fn first_alert(lines: &str) -> String {
    let alert = |line: &str| Some(line.strip_prefix("[ALERT]")?.split_once(") : ")?.1.to_owned());
    lines.lines().find_map(alert).unwrap_or_default()
}

/// Reads the configuration without printing messages. `size`: its approximate size in bytes.
pub(super) fn load(
    options: &Options,
    environment: &dyn Environment,
    size: usize,
) -> haproxy_cfg::Loaded {
    let _steps = LargeSteps::to_read(size);
    let loaded = haproxy_cfg::load(&options.files, &load_options(options), environment);
    let warnings = loaded.findings.iter().filter(|it| it.class == HaproxyLevel::Warning);
    proxy_admin::WARNINGS.fetch_add(warnings.count() as u64, Ordering::Relaxed);
    loaded
}

/// The options that affect parsing.
pub(super) fn load_options(options: &Options) -> haproxy_cfg::Options {
    haproxy_cfg::Options {
        local_peer: options.local_peer.clone(),
        directory: options.directory.clone(),
        master_worker: options.master,
        master_api: options.master_api.clone(),
        ignore_unresolved: options.ignore_unresolved,
        zero_warning: options.zero_warning,
        proxy_maxconn: options.proxy_maxconn,
        no_server_verify: options.trusts_servers,
        no_reuse_port: options.own_ports,
        no_splice: options.no_splice,
        may_fork: options.may_fork,
        ipv4_first: options.ipv4_first,
        only_ipv4: options.only_ipv4,
        version: None,
        checks_specify_ports: false,
        check_only: options.only_checks,
    }
}

/// Prints the loaded libraries for `-dL`. With `-q` there are only paths, for `tar -T -`.
pub(super) fn list_libraries(options: &Options) {
    if options.lists_libraries {
        let title = if options.quiet { "" } else { "List of loaded object files:\n" };
        let objects = proxy_admin::api::loaded_objects(options.verbose && !options.quiet);
        let _ = process::output::print(&format!("{title}{objects}"));
    }
}

/// Changes to the directory of `-C`, where relative file names start. Logs a failure and returns `false`.
pub(super) fn enter_directory(options: &Options) -> bool {
    let Some(directory) = &options.directory else { return true };
    let entered = std::env::set_current_dir(directory);
    if let Err(error) = &entered {
        log::error!("Could not change to directory {} : {error}", directory.display());
    }
    entered.is_ok()
}

/// Runs the proxy until it stops; returns the exit status.
pub(super) fn run(mut options: Options) -> u8 {
    sys::signals::put_off(&[Signal::Reload, Signal::DumpStats]);
    // Drop stale pids, as from `-sf $(cat PIDFILE)` in a restarted container. Do so before starting threads or
    // children, which could reuse one of these pids.
    for old in [&mut options.finish, &mut options.terminate] {
        old.retain(|pid| !sys::init::is_own(*pid) && sys::process::exists(*pid));
    }
    raise_descriptor_limit();
    stderr::init(options.quiet && !options.verbose, options.debug);
    let Ok(mut predecessor) = Predecessor::take().inspect_err(|error| log::error!("{error}"))
    else {
        return 1;
    };
    if predecessor.is_some() {
        // The previous binary's worker is serving, so show the process name at once.
        process::name::show();
        // The pids of `-sf` and `-st` may have been reused by now.
        (options.finish, options.terminate) = (Vec::new(), Vec::new());
        // The inherited workers need a master, even if the file no longer has `master-worker`.
        options.master = true;
    } else {
        process::name::hide();
    }
    let directory = std::env::current_dir().unwrap_or_else(|_| "/".into());
    if predecessor.is_none() && !enter_directory(&options) {
        return 1;
    }
    let (LoadedConfig { config, verdict, .. }, record, bound) = match &mut predecessor {
        Some(predecessor) => match predecessor.prepare(&options) {
            Ok((loaded, record, listeners)) => (loaded, record, Some(listeners)),
            Err(error) => {
                log::error!("{error}");
                return 1;
            }
        },
        None => {
            if let Err(error) = check_room_beside_old_processes(&options) {
                log::error!("[haproxy.main()] {error}");
                return 1;
            }
            let recorder = Recorder::default();
            let Ok(loaded) = read_config(&options, &recorder) else { return 1 };
            list_libraries(&options);
            (loaded, recorder.into_record(), None)
        }
    };
    if verdict == Verdict::NoListener {
        log::error!(
            "[haproxy.main()] No enabled listener found (check for 'bind' directives) ! Exiting."
        );
        return 1;
    }
    // Check the limits before replacing the pid file and the Unix sockets of a serving process.
    if predecessor.is_none()
        && config.global.strict_limits
        && let Err(error) = max_connections(&options, &config)
    {
        log::error!("{error}");
        return 1;
    }
    options.master |= config.global.master_worker;
    options.background |= config.global.daemon && !options.foreground;
    if options.pid_file.is_none() && (options.background || options.master) {
        options.pid_file.clone_from(&config.global.pid_file);
    }
    let mut starting = None;
    if options.background && predecessor.is_none() {
        match sys::daemon::daemonize() {
            Ok(daemon) => starting = Some(daemon),
            Err(error) => {
                log::error!("[haproxy.main()] Cannot fork: {error}");
                return 1;
            }
        }
    }
    add_masters(&mut options.finish, &options.terminate);
    add_masters(&mut options.terminate, &options.finish);
    proxy_admin::run::install_panic_hook();
    let signals = match Signals::block(&Signal::HAPROXY) {
        Ok(signals) => signals,
        Err(error) => {
            log::error!("cannot set up signal handling: {error}");
            return 1;
        }
    };
    let inherited =
        || options.sockets_from.as_deref().map(socket_transfer::sockets).unwrap_or_default();
    // Declared first, so that it is dropped after the listeners: the old processes cannot listen again while those are
    // open.
    let mut paused = PausedProcesses::default();
    // `bind` closes the inherited sockets that are not needed, because clients would queue on them forever.
    let bound = bound.or_else(|| bind(&options, &config, inherited(), &mut paused));
    let Some(listeners) = bound else { return 1 };
    if options.master {
        let origin = (directory, predecessor, &mut paused);
        return master::run(options, record, listeners, signals, starting, config, origin);
    }
    let tracking_socket = crate::tracking_socket::listen();
    match start_single_process(
        &options,
        config,
        listeners,
        signals,
        starting,
        tracking_socket.as_ref(),
    ) {
        Ok(serving) => {
            paused.cancel_resume();
            serving.run(tracking_socket)
        }
        Err(error) => {
            log::error!("{error}");
            1
        }
    }
}

/// A reload with `-sf` or `-st` shares its cgroup with the old processes, and the OOM killer might pick one of those.
fn check_room_beside_old_processes(options: &Options) -> Result<(), String> {
    // A pipe can be read only once.
    let can_reread = || options.files.iter().all(|it| it.is_file() || it.is_dir());
    let is_reload = old_processes(options).next().is_some();
    if is_reload && sys::memory_limits::shared_room().is_some() && can_reread() {
        Trial::run(options, None)?;
    }
    Ok(())
}

/// Adds the master of each worker in `pids`, unless it is in `others`. `-st $(pgrep -n haproxy)` names only a worker,
/// and after a reload its master would not exit with it, but share the ports with this process.
fn add_masters(pids: &mut Vec<u32>, others: &[u32]) {
    let masters: Vec<_> = pids.iter().copied().filter_map(worker_handle::master_of).collect();
    for master in masters {
        if !pids.contains(&master) && !others.contains(&master) {
            // Signal the master first, or it would start another worker.
            pids.insert(0, master);
        }
    }
}

/// Starts serving without a master.
fn start_single_process(
    options: &Options,
    config: Config,
    listeners: Listeners,
    signals: Signals,
    starting: Option<Starting>,
    tracking_socket: Option<&TrackingSocket>,
) -> Result<ServingProcess, String> {
    // In the foreground, the caller sees the events, so no journal is written.
    let has_journal = options.background && journal::is_writable();
    let is_root = sys::users::own_ids().0 == 0;
    // After switching to `user`, this process may not signal a master or another user's proxy.
    let stops_old_processes =
        is_root && config.global.uid.is_some() && old_processes(options).next().is_some();
    let needs_dedicated_sockets =
        config.global.uid.is_some() && WritablePaths::new(&config).has_listeners();
    let needs_file_reader =
        tracking_socket.is_some() && proxy_admin::changed_files::needs_delegate(&config.global);
    let needs_writer = has_journal
        || stops_old_processes
        || needs_dedicated_sockets
        || needs_file_reader
        || !config.managed.is_empty();
    let writer_client =
        needs_writer.then(|| WriterClient::start(&config, options, has_journal)).transpose();
    let writer_client = match writer_client {
        // Without managed certificates, the proxy can serve without the certificate writer.
        Err(error) if config.managed.is_empty() => {
            let consequence = if has_journal {
                "running without a journal"
            } else {
                "running without a privileged helper"
            };
            log::warn!("{consequence}: {error}");
            None
        }
        other => other.map_err(|error| format!("[haproxy.main()] Cannot fork: {error}"))?,
    };
    let (writer_client, events) = writer_client.unzip();
    if let Some(channel) = events.as_ref().and_then(|it| it.try_clone().ok()) {
        certificate_writer::delegate_sockets(channel);
    }
    // Write the pid file before dropping the permission to do so.
    let pid_file = match write_pid(options) {
        // HAProxy writes no pid file in the foreground, so container entry points often name paths that cannot be
        // written.
        Err(error) if !options.background => {
            log::warn!("[haproxy.main()] {error}");
            None
        }
        written => written.map_err(|error| format!("[haproxy.main()] {error}"))?,
    };
    let previous =
        PreviousState { states: None, overrides: overrides::at_start(tracking_socket.is_some()) };
    let mut serving =
        ServingProcess::start(options, config, listeners, signals, writer_client, previous)
            .inspect_err(|_| pid_file.into_iter().for_each(PidFile::restore))?;
    let privileged = events.as_ref().filter(|_| is_root).and_then(|it| it.try_clone().ok());
    if let Some(events) = events.filter(|_| has_journal) {
        serving.forward_to_journal_writer(events);
    }
    if let Some(listener) = tracking_socket.and_then(|it| it.socket.try_clone().ok()) {
        serving.accept_trackers(listener);
    }
    process::name::show();
    stop_old_processes(options, privileged.as_ref());
    process::systemd::ready();
    if let Some(starting) = starting {
        starting.ready().map_err(|error| error.to_string())?;
    }
    Ok(serving)
}

/// Binds all listeners that are not among the inherited ones; `None` on failure, which is logged.
fn bind(
    options: &Options,
    config: &Config,
    mut inherited: Listeners,
    paused: &mut PausedProcesses,
) -> Option<Listeners> {
    let old = || options.finish.iter().chain(&options.terminate);
    let virtual_ips = VirtualIps::new(options);
    let bind =
        |known: &Listeners| listen::bind_again(config, known, &|ip| virtual_ips.is_virtual_ip(ip));
    let is_first = old().next().is_none() && inherited.iter().next().is_none();
    let taken = if config.global.no_reuse_port && is_first {
        listen::addresses_in_use(config)
    } else {
        Vec::new()
    };
    let mut result = if taken.is_empty() { bind(&inherited) } else { Err(taken) };
    if result.as_ref().is_err_and(|all| all.iter().any(|it| it.address.starts_with("abns@"))) {
        old().for_each(|pid| socket_transfer::abstract_sockets(*pid, &mut inherited));
        result = bind(&inherited);
    }
    if result.is_err() && old().next().is_some() {
        // The old processes may have bound an address without `SO_REUSEPORT`.
        paused.pids.extend(old());
        signal_all(old(), Signal::Pause);
        for _ in 0..BIND_ATTEMPTS {
            result = bind(&inherited);
            if let Ok(bound) = &result {
                // A master waits for its worker to exit instead, and must be able to close each socket later.
                if !options.master {
                    paused.record_sockets(bound, &inherited);
                }
                break;
            }
            std::thread::sleep(BIND_INTERVAL);
        }
    }
    for error in result.as_ref().err().into_iter().flatten() {
        log::error!("{}", virtual_ips.explain(error));
    }
    if result.is_err() {
        log::error!("[haproxy.main()] Some protocols failed to start their listeners! Exiting.");
    }
    result.ok()
}

/// Writes the pid file. It is not removed at exit, because the next process may have written its
/// own there. On a full disk it is empty, as HAProxy's.
///
/// # Errors
/// The file cannot be created.
pub(super) fn write_pid(options: &Options) -> Result<Option<PidFile>, String> {
    let Some(path) = &options.pid_file else { return Ok(None) };
    let previous = read_pid(path);
    let mut file = sys::fsafe::create(path)
        .map_err(|error| format!("Cannot create pidfile {} : {error}", path.display()))?;
    if let Err(error) = file.write_all(format!("{}\n", std::process::id()).as_bytes()) {
        log::warn!("[haproxy.main()] pidfile {} is empty : {error}", path.display());
    }
    Ok(Some(PidFile { file, previous }))
}

/// Rewrites the pid file if it was removed, the disk was full, or the process that it names is gone. A file that names
/// another running process is kept, because that may be the proxy that replaces this one.
pub(super) fn restore_missing_pid(options: &Options) {
    if options.pid_file.as_deref().and_then(read_pid).and_then(sys::process::name_of).is_none()
        && let Err(error) = write_pid(options)
    {
        log::warn!("{error}");
    }
}

fn read_pid(path: &Path) -> Option<u32> {
    String::from_utf8(sys::fsafe::read(path).ok()?).ok()?.trim().parse().ok()
}

/// The processes of `-sf` and `-st`, each with the signal that stops it.
pub(super) fn old_processes(options: &Options) -> impl Iterator<Item = (u32, Signal)> {
    let finish = options.finish.iter().map(|pid| (*pid, Signal::DumpData));
    finish.chain(options.terminate.iter().map(|pid| (*pid, Signal::Terminate)))
}

/// Signals the old processes to stop, now that this one serves. `writer_client` leads to a child that is still root,
/// for processes that this one may no longer signal.
pub(super) fn stop_old_processes(options: &Options, writer_client: Option<&Channel>) {
    for (pid, signal) in old_processes(options) {
        let sent = match (sys::process::signal(pid, signal), writer_client) {
            (Err(_), Some(writer_client)) => certificate_writer::request_stop(writer_client, pid),
            (sent, _) => sent,
        };
        warn_if_unsent(sent, pid, signal);
    }
}

fn signal_all<'a>(pids: impl Iterator<Item = &'a u32>, signal: Signal) {
    for pid in pids {
        warn_if_unsent(sys::process::signal(*pid, signal), *pid, signal);
    }
}

fn warn_if_unsent(sent: io::Result<()>, pid: u32, signal: Signal) {
    if let Err(error) = sent {
        log::warn!("cannot send signal {} to process {pid}: {error}", signal.number());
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
        && let Err(error) = sys::caps::gain_no_more()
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
        true => sys::caps::keep_through(&kept, change)?,
        false => change()?,
    }
    if config.needs_net_admin && !may_administer_network() {
        log::warn!("{NO_PRIVILEGE}");
    }
    let servers = config.proxies.iter().flat_map(|proxy| &proxy.servers);
    let first_namespace = servers.filter_map(|server| server.namespace.as_deref()).next();
    if let Some(namespace) = first_namespace.filter(|_| !sys::caps::has(Capability::SysAdmin)) {
        log::warn!(
            "only root can connect to servers from namespace {namespace}: remove `user` from \
             `global`, or add `setcap cap_sys_admin` there"
        );
    }
    Ok(())
}

/// Whether this process may do what `usesrc` and `set-mark` need. For marks CAP_NET_RAW is enough since Linux 5.17.
pub(super) fn may_administer_network() -> bool {
    [Capability::NetAdmin, Capability::NetRaw].into_iter().any(sys::caps::has)
}

fn change_root(root: &Path) -> Result<(), String> {
    let changed = match haproxy_cfg::model::global::is_auto_root(root) {
        true => sys::users::change_to_empty_root(),
        false => sys::users::change_root(root),
    };
    changed.map_err(|error: io::Error| {
        format!("[haproxy.main()] Cannot chroot({}): {error}", root.display())
    })
}
