//! Keepalived's command line: all options of 2.2 to 2.4.

mod getopt;

use std::path::PathBuf;

use self::getopt::{Found, Spec, Takes, UsageError};

/// The default configuration file.
pub const DEFAULT_CONFIG: &str = "/etc/keepalived/keepalived.conf";

const fn flag(short: Option<char>, long: &'static str, help: &'static str) -> Spec {
    Spec { short, long, takes: Takes::Nothing, help, value: "" }
}

const fn with_value(
    short: Option<char>,
    long: &'static str,
    value: &'static str,
    help: &'static str,
) -> Spec {
    Spec { short, long, takes: Takes::Argument, help, value }
}

const fn with_optional_value(
    short: Option<char>,
    long: &'static str,
    value: &'static str,
    help: &'static str,
) -> Spec {
    Spec { short, long, takes: Takes::MaybeAttached, help, value }
}

/// All options. Keepalived's developer options have no help text and are silently accepted.
static SPECS: &[Spec] = &[
    with_value(
        Some('f'),
        "use-file",
        "FILE",
        "read this configuration (default /etc/keepalived/keepalived.conf)",
    ),
    flag(Some('P'), "vrrp", "run only VRRP"),
    flag(Some('C'), "check", "run only virtual servers and their checks"),
    flag(Some('B'), "no_bfd", "do not run BFD"),
    flag(None, "all", "start every role, even if it has no configuration"),
    flag(Some('l'), "log-console", "log to standard error"),
    flag(Some('D'), "log-detail", "log details (give twice for more)"),
    with_value(
        Some('S'),
        "log-facility",
        "0-7|local0-7|user|daemon",
        "syslog facility (default daemon)",
    ),
    flag(Some('G'), "no-syslog", "do not log to syslog or the journal"),
    with_optional_value(
        Some('g'),
        "log-file",
        "FILE",
        "also log to a file (default /tmp/keepalived.log)",
    ),
    flag(None, "flush-log-file", "flush the log file after each line"),
    with_value(Some('u'), "umask", "MASK", "umask for created files, such as 022"),
    flag(Some('X'), "release-vips", "remove addresses on exit (the default, unless -V is given)"),
    flag(Some('V'), "dont-release-vrrp", "keep addresses and routes on exit"),
    flag(Some('I'), "dont-release-ipvs", "keep the IPVS table on exit"),
    flag(Some('R'), "dont-respawn", "do not restart a role that crashed"),
    flag(Some('n'), "dont-fork", "stay in the foreground"),
    flag(Some('d'), "dump-conf", "log the configuration"),
    with_value(Some('p'), "pid", "FILE", "pid file of the supervisor"),
    with_value(Some('r'), "vrrp_pid", "FILE", "pid file of the failover role"),
    with_value(Some('c'), "checkers_pid", "FILE", "pid file of the balancer role"),
    with_value(Some('b'), "bfd_pid", "FILE", "pid file of the BFD role"),
    flag(Some('T'), "genhash", "run as genhash"),
    flag(Some('a'), "address-monitoring", "log every address change"),
    flag(Some('x'), "snmp", "serve all MIBs to the SNMP master agent"),
    with_value(Some('A'), "snmp-agent-socket", "FILE", "the SNMP master agent's socket"),
    with_value(Some('s'), "namespace", "NAME", "run in this network namespace"),
    flag(Some('m'), "core-dump", "allow core dumps"),
    with_optional_value(
        Some('M'),
        "core-dump-pattern",
        "PATTERN",
        "allow core dumps and set kernel.core_pattern",
    ),
    flag(Some('e'), "all-config", "treat a missing include file as an error"),
    with_value(
        Some('i'),
        "config-id",
        "ID",
        "the ID that selects @ID lines (default: the host name)",
    ),
    with_value(
        None,
        "signum",
        "NAME",
        "print the signal number of STOP, RELOAD, DATA, STATS, STATS_CLEAR or JSON",
    ),
    with_optional_value(
        Some('t'),
        "config-test",
        "LOG",
        "check the configuration and exit; write messages to standard error or LOG",
    ),
    flag(Some('v'), "version", "print the version"),
    flag(Some('h'), "help", "print this help"),
    flag(None, "ignore-sigint", ""),
    with_optional_value(None, "debug", "", ""),
    with_optional_value(None, "perf", "", ""),
    flag(Some('L'), "mem-check-log", ""),
    flag(None, "no-mem-check", ""),
    flag(None, "openssl-mem-check", ""),
];

/// The requested action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run as a daemon or in the foreground.
    Run(Box<Options>),
    /// `-t`.
    Test {
        /// The other options; some affect the check.
        options: Box<Options>,
        /// File for the messages instead of standard error.
        log: Option<PathBuf>,
    },
    /// `--signum`: print this number.
    Signum(i32),
    /// `-v`.
    Version,
    /// `-h`.
    Help,
}

/// The options for running.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    pub config: PathBuf,
    /// `-P`, `-C`, `--all`: the roles to run. `None`: all that are configured.
    pub only: Option<Only>,
    pub foreground: bool,
    pub console: bool,
    /// How often `-D` was given.
    pub detail: u8,
    /// Syslog facility number, 3 is daemon.
    pub facility: u8,
    pub no_syslog: bool,
    pub log_file: Option<PathBuf>,
    pub flush_log: bool,
    pub umask: Option<u32>,
    pub keep_addresses: bool,
    /// `-I`.
    pub keep_services: bool,
    pub no_respawn: bool,
    /// `-B`
    pub no_bfd: bool,
    pub dump_config: bool,
    pub pid_file: Option<PathBuf>,
    pub vrrp_pid_file: Option<PathBuf>,
    pub checkers_pid_file: Option<PathBuf>,
    pub bfd_pid_file: Option<PathBuf>,
    pub address_monitoring: bool,
    pub namespace: Option<String>,
    pub core_dump: bool,
    /// `-M`
    pub core_pattern: Option<String>,
    pub all_includes: bool,
    pub config_id: Option<String>,
    pub ignore_sigint: bool,
    /// `-x`: all MIBs, whatever the configuration says.
    pub snmp: bool,
    /// `-A`: instead of `snmp_socket`.
    pub snmp_socket: Option<String>,
    /// Accepted options without effect here, each with the reason.
    pub ignored: Vec<String>,
    /// Words that are not options; Keepalived reports them and continues.
    pub unexpected: Vec<String>,
}

/// `-P` and `-C`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Only {
    /// Only VRRP.
    Vrrp,
    /// Only virtual servers.
    Checks,
    /// `--all`, or both `-P` and `-C`.
    All,
}

/// An invalid command line: exit status 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Usage(#[from] UsageError),
    #[error("Unknown sigfunc {0}: expected STOP, RELOAD, DATA, STATS, STATS_CLEAR or JSON")]
    Signum(String),
    #[error(
        "-T must be the first option and cannot be bundled: use -T OPTION... or --genhash OPTION..."
    )]
    GenhashBundled,
}

/// Parses the arguments after the program's name.
pub fn parse(args: &[String]) -> Result<Action, Error> {
    let (found, rest) = getopt::parse(SPECS, args)?;
    let mut options = Options {
        config: DEFAULT_CONFIG.into(),
        facility: 3,
        unexpected: rest,
        ..Options::default()
    };
    let mut test: Option<Option<PathBuf>> = None;
    for Found { long, value } in found {
        let path = || value.clone().map(PathBuf::from);
        match long {
            "use-file" => options.config = path().unwrap_or_default(),
            "vrrp" => options.only = Some(combine(options.only, Only::Vrrp)),
            "check" => options.only = Some(combine(options.only, Only::Checks)),
            "all" => options.only = Some(Only::All),
            "log-console" => options.console = true,
            "log-detail" => options.detail = options.detail.saturating_add(1),
            "log-facility" => match facility(value.as_deref().unwrap_or("")) {
                Ok(number) => options.facility = number,
                Err(warning) => options.ignored.push(warning),
            },
            "no-syslog" => options.no_syslog = true,
            "log-file" => {
                options.log_file = Some(path().unwrap_or_else(|| "/tmp/keepalived.log".into()));
            }
            "flush-log-file" => options.flush_log = true,
            "umask" => match umask(value.as_deref().unwrap_or("")) {
                Ok(mask) => options.umask = Some(mask),
                Err(warning) => options.ignored.push(warning),
            },
            "dont-release-vrrp" => options.keep_addresses = true,
            "dont-release-ipvs" => options.keep_services = true,
            "dont-respawn" => options.no_respawn = true,
            "no_bfd" => options.no_bfd = true,
            "dont-fork" => options.foreground = true,
            "dump-conf" => options.dump_config = true,
            "pid" => options.pid_file = path(),
            "vrrp_pid" => options.vrrp_pid_file = path(),
            "checkers_pid" => options.checkers_pid_file = path(),
            "bfd_pid" => options.bfd_pid_file = path(),
            "address-monitoring" => options.address_monitoring = true,
            "namespace" => options.namespace = value,
            "core-dump" => options.core_dump = true,
            "core-dump-pattern" => {
                options.core_dump = true;
                options.core_pattern = Some(value.unwrap_or_else(|| "core".to_owned()));
            }
            "all-config" => options.all_includes = true,
            "config-id" => options.config_id = value,
            "ignore-sigint" => options.ignore_sigint = true,
            "snmp" => options.snmp = true,
            "snmp-agent-socket" => options.snmp_socket = value,
            "config-test" => test = Some(path()),
            "signum" => return signum(value.as_deref().unwrap_or("")).map(Action::Signum),
            "version" => return Ok(Action::Version),
            "help" => return Ok(Action::Help),
            "genhash" => return Err(Error::GenhashBundled),
            // Addresses are always released (-X), in Keepalived too. There is no memory checker to configure.
            _ => {}
        }
    }
    Ok(match test {
        Some(log) => Action::Test { options: Box::new(options), log },
        None => Action::Run(Box::new(options)),
    })
}

fn combine(before: Option<Only>, now: Only) -> Only {
    match before {
        Some(other) if other != now && other != Only::All => Only::All,
        _ => now,
    }
}

/// As in Keepalived, an invalid facility does not prevent the start.
fn facility(text: &str) -> Result<u8, String> {
    let local = text.strip_prefix("local").unwrap_or(text);
    match (text, local.parse::<u8>()) {
        ("user", _) => Ok(1),
        ("daemon", _) => Ok(3),
        (_, Ok(n)) if n <= 7 => Ok(16 + n),
        _ => Err(format!(
            "Invalid log facility '{text}': expected 0 to 7, local0 to local7, user or daemon; \
             using daemon"
        )),
    }
}

fn umask(text: &str) -> Result<u32, String> {
    keepalived_conf::lower::permission_bits(text)
        .ok_or_else(|| format!("Invalid umask '{text}': expected a number up to 0777; ignoring it"))
}

fn signum(name: &str) -> Result<i32, Error> {
    Ok(match name {
        "STOP" => 15,
        "RELOAD" => 1,
        "DATA" => 10,
        "STATS" => 12,
        "STATS_CLEAR" => 63,
        "JSON" => 36,
        other => return Err(Error::Signum(other.to_owned())),
    })
}

/// Start of the help's second column.
const HELP_COLUMN: usize = 32;
/// Maximum width of the help.
const WIDTH: usize = 80;

/// The text of `-h`.
pub fn help(program: &str) -> String {
    use std::fmt::Write as _;
    let mut out = format!("Usage: {program} [OPTION...]\n");
    for spec in SPECS.iter().filter(|s| !s.help.is_empty()) {
        let short = spec.short.map_or("    ".to_owned(), |c| format!("-{c}, "));
        let value = match spec.takes {
            Takes::Nothing => String::new(),
            Takes::Argument => format!("={}", spec.value),
            Takes::MaybeAttached => format!("[={}]", spec.value),
        };
        let option = format!("  {short}--{}{value}", spec.long);
        let mut column = option.chars().count();
        out.push_str(&option);
        if column > HELP_COLUMN - 2 {
            column = WIDTH;
        }
        for word in spec.help.split(' ') {
            if column + 1 + word.chars().count() > WIDTH {
                // Writing to a String cannot fail.
                let _ = write!(out, "{}{:HELP_COLUMN$}", if column > 0 { "\n" } else { "" }, "");
                column = HELP_COLUMN;
            } else if column < HELP_COLUMN {
                let _ = write!(out, "{:1$}", "", HELP_COLUMN - column);
                column = HELP_COLUMN;
            } else {
                out.push(' ');
                column += 1;
            }
            out.push_str(word);
            column += word.chars().count();
        }
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(line: &str) -> Result<Action, Error> {
        parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    fn options(line: &str) -> Options {
        match run(line) {
            Ok(Action::Run(options) | Action::Test { options, .. }) => *options,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn command_lines_of_unit_files_are_parsed() {
        let o = options("-n -l -D -f /etc/k.conf -p /run/a -r /run/b -c /run/c -b /run/d");
        assert!(o.foreground && o.console && o.detail == 1);
        assert_eq!(o.config, PathBuf::from("/etc/k.conf"));
        assert_eq!(o.vrrp_pid_file, Some("/run/b".into()));
        assert_eq!(options("--dont-fork --log-detail -DD").detail, 3);
        assert_eq!(options("-P -C").only, Some(Only::All));
        assert_eq!(options("--all -C").only, Some(Only::Checks));
        assert_eq!(options("-P").only, Some(Only::Vrrp));
        assert_eq!(options("").config, PathBuf::from(DEFAULT_CONFIG));
    }

    #[test]
    fn facility_and_umask_are_parsed_as_in_keepalived() {
        assert_eq!(options("-S 3").facility, 19);
        assert_eq!(options("-S local7").facility, 23);
        assert_eq!(options("-S user").facility, 1);
        assert_eq!(options("").facility, 3);
        for wrong in ["-S 8", "-S localx"] {
            let options = options(wrong);
            assert_eq!((options.facility, options.ignored.len()), (3, 1), "{wrong}");
        }
        assert_eq!(options("-u 999").umask, None);
        for mask in ["-u 022", "-u 18", "-u 0x12"] {
            assert_eq!(options(mask).umask, Some(0o22), "{mask}");
        }
    }

    #[test]
    fn config_test_takes_only_an_attached_log_file() {
        let Ok(Action::Test { log, options }) = run("-t -f x") else { panic!() };
        assert_eq!((log, options.config), (None, "x".into()));
        let Ok(Action::Test { log, .. }) = run("--config-test=/tmp/log") else { panic!() };
        assert_eq!(log, Some("/tmp/log".into()));
    }

    #[test]
    fn signal_numbers_are_what_scripts_expect() {
        assert_eq!(run("--signum=JSON"), Ok(Action::Signum(36)));
        assert_eq!(run("--signum=STATS_CLEAR"), Ok(Action::Signum(63)));
        assert!(run("--signum=FOO").is_err());
    }

    #[test]
    fn help_fits_a_terminal() {
        for line in help("keepalived").lines() {
            assert!(line.chars().count() <= WIDTH, "{line}");
        }
    }
}
