//! Starts the proxy: reads the configuration, binds the listeners, and runs the master or a single serving process.

mod socket_transfer;

use std::time::Duration;

use haproxy_cfg::Verdict;
use haproxy_cfg::model::Config;
use proxy_admin::listen::{self, Listeners};
use sys::daemon::Starting;
use sys::signals::{Signal, Signals};

use super::certificate_writer::{self, WritablePaths, WriterClient};
use super::confinement::{max_connections, raise_descriptor_limit};
use super::loading::{LoadedConfig, enter_directory, list_libraries, read_config};
use super::master::Predecessor;
use super::memory_trial::Trial;
use super::old_processes::{PausedProcesses, stop_old_processes};
use super::pid_file::{PidFile, write_pid};
use super::record::Recorder;
use super::serve::{PreviousState, ServingProcess};
use super::tracking_socket::TrackingSocket;
use super::virtual_ips::VirtualIps;
use super::{journal, master, overrides, stderr, worker_handle};
use crate::options::Options;

/// Number and interval of attempts to bind an address that an old process still holds.
const BIND_ATTEMPTS: u32 = 100;
const BIND_INTERVAL: Duration = Duration::from_millis(10);

/// Runs the proxy until it stops; returns the exit status.
pub(super) fn run(mut options: Options) -> u8 {
    sys::signals::defer(&[Signal::Reload, Signal::DumpStats]);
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
    let is_reload = options.old_processes().next().is_some();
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
        is_root && config.global.uid.is_some() && options.old_processes().next().is_some();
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
        paused.pause(old().copied().collect());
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
