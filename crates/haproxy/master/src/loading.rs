//! Loads the configuration from its files or from a record, and prints its messages.

use std::io;
use std::sync::atomic::Ordering;

use haproxy_cfg::model::Config;
use haproxy_cfg::{Environment, HaproxyLevel, Verdict};
use sys::memory::LargeSteps;

use super::record::Record;
use super::stderr;
use crate::options::Options;

/// A valid configuration.
pub(super) struct LoadedConfig {
    pub(super) config: Config,
    pub(super) verdict: Verdict,
    pub(super) has_warnings: bool,
    /// The bytes that a worker needs to load it, if a trial has measured that.
    pub(super) worker_memory: Option<u64>,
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
