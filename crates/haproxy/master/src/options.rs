//! HAProxy's command line: options with a single dash, each with its own arguments.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sys::signals::Signal;

/// The requested action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run as a daemon or in the foreground.
    Run(Box<Options>),
    /// `-c`: check the configuration.
    Check(Box<Options>),
    /// `-cc`: evaluate a condition.
    Condition(String),
    /// `-v` and its variants.
    Version(VersionFormat),
    /// `-dK`: list keywords.
    Keywords,
    /// `-dC`: print the configuration after preprocessing.
    Dump {
        options: Box<Options>,
        /// `-dCline`
        with_numbers: bool,
    },
    /// An option that cannot work here, with the reason.
    Unsupported(&'static str),
}

/// How the version is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionFormat {
    /// `-v`
    Banner,
    /// `-vv`: the banner and the build options.
    Build,
    /// `-vq`: only the version, with its suffix.
    Full,
    /// `-vqs`: `3.4.0`
    Release,
    /// `-vqb`: `3.4`
    Branch,
}

/// The command line is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage;

/// The options for running.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// `-f` and the words after `--`: files and folders in this order.
    pub files: Vec<PathBuf>,
    /// `-C`: change to this directory first.
    pub(crate) directory: Option<PathBuf>,
    /// `-D`
    pub(crate) background: bool,
    /// `-db`, `-d`, `-Ws`: stay in the foreground whatever the file configures.
    pub foreground: bool,
    /// `-d`
    pub(crate) debug: bool,
    /// `-W`, `-Ws`
    pub(crate) master: bool,
    /// `-q`
    pub(crate) quiet: bool,
    /// `-V`
    pub(crate) verbose: bool,
    /// `-p`
    pub pid_file: Option<PathBuf>,
    /// `-n`
    pub(crate) maxconn: Option<u32>,
    /// `-m`: memory limit for connections in megabytes.
    pub(crate) memory: Option<u64>,
    /// `-L`
    pub(crate) local_peer: Option<String>,
    /// `-sf`: processes to stop gracefully once we serve.
    pub(crate) finish: Vec<u32>,
    /// `-st`: processes to terminate once we serve.
    pub(crate) terminate: Vec<u32>,
    /// `-x`: the runtime API to take listening sockets from.
    pub(crate) sockets_from: Option<PathBuf>,
    /// `-S`: addresses of the master's runtime API.
    pub(crate) master_api: Vec<String>,
    /// `--keepalived-conf`, which HAProxy does not have: the file that defines the virtual IPs.
    pub(crate) keepalived_conf: Option<PathBuf>,
    /// `-dr`: unresolved server names are not errors.
    pub(crate) ignore_unresolved: bool,
    /// `-dW`: warnings are errors.
    pub(crate) zero_warning: bool,
    /// `-N`: `maxconn` of proxies that have none.
    pub(crate) proxy_maxconn: Option<u32>,
    /// `-dV`: as `ssl-server-verify none`.
    pub(crate) trusts_servers: bool,
    /// `-dR`: as `noreuseport`.
    pub(crate) own_ports: bool,
    /// `-dS`, `-dF`, `-dZ`: as `nosplice`.
    pub(crate) no_splice: bool,
    /// `-dG`: as `nogetaddrinfo`.
    pub(crate) ipv4_first: bool,
    /// `-4`: as `dns-accept-family ipv4`.
    pub(crate) only_ipv4: bool,
    /// `-dI`: as `insecure-fork-wanted`.
    #[serde(default)]
    pub(crate) may_fork: bool,
    /// `-dL`: print the loaded libraries after the configuration is read.
    #[serde(skip)]
    pub(crate) lists_libraries: bool,
    /// `-c`: no proxy will run.
    #[serde(skip)]
    pub(crate) only_checks: bool,
}

impl Options {
    /// The limit of `-m`, in bytes.
    pub(crate) fn memory_bytes(&self) -> Option<u64> {
        self.memory.map(|megabytes| megabytes.saturating_mul(1 << 20))
    }

    /// The processes of `-sf` and `-st`, each with the signal that stops it.
    pub(crate) fn old_processes(&self) -> impl Iterator<Item = (u32, Signal)> {
        let finish = self.finish.iter().map(|pid| (*pid, Signal::DumpData));
        finish.chain(self.terminate.iter().map(|pid| (*pid, Signal::Terminate)))
    }
}

/// Whether a file that was read is a configuration file, and not a key, map or error page.
pub fn is_configuration(file: &Path, config_paths: &[PathBuf]) -> bool {
    let is_part = haproxy_cfg::is_read_from_folder(file);
    config_paths.iter().any(|it| file == it || (is_part && file.parent() == Some(it)))
}

/// Parses the command line, without the program's name.
///
/// # Errors
/// An unknown option, or one without its argument.
pub fn parse(args: &[String]) -> Result<Action, Usage> {
    let mut options = Options::default();
    let (mut condition, mut dump) = (None, None);
    let mut args = args.iter().map(String::as_str).peekable();
    while let Some(arg) = args.next() {
        let word = match arg.strip_prefix('-').ok_or(Usage)? {
            word @ ("vq" | "vqs" | "vqb") => word,
            // HAProxy ignores the remaining letters: `-cV`, `-vvv`, `-Ds`, `-pidfile`.
            word if word.starts_with("vv") => "vv",
            word if word.starts_with(|first| "vDqVfpnmNLCSx".contains(first)) => &word[..1],
            word if word.starts_with("Ws") => "Ws",
            word if word.starts_with('W') => "W",
            word if word.starts_with('c') && !word.starts_with("cc") => "c",
            word => word,
        };
        match word {
            "v" => return Ok(Action::Version(VersionFormat::Banner)),
            "vv" => return Ok(Action::Version(VersionFormat::Build)),
            "vq" => return Ok(Action::Version(VersionFormat::Full)),
            "vqs" => return Ok(Action::Version(VersionFormat::Release)),
            "vqb" => return Ok(Action::Version(VersionFormat::Branch)),
            "c" => options.only_checks = true,
            "D" => options.background = true,
            "W" => options.master = true,
            "Ws" => (options.master, options.foreground) = (true, true),
            "q" => options.quiet = true,
            "V" => options.verbose = true,
            "db" => options.foreground = true,
            "dr" => options.ignore_unresolved = true,
            "dW" => options.zero_warning = true,
            "dV" => options.trusts_servers = true,
            "dR" => options.own_ports = true,
            "dS" | "dF" | "dZ" => options.no_splice = true,
            "dI" => options.may_fork = true,
            "dL" => options.lists_libraries = true,
            "dG" => options.ipv4_first = true,
            "4" => options.only_ipv4 = true,
            "sf" | "st" => {
                let pids = if word == "sf" { &mut options.finish } else { &mut options.terminate };
                while let Some(pid) = args.next_if(|next| !next.starts_with('-')) {
                    // A quoted `-sf "$(cat pidfile)"` is a single word with any number of pids.
                    for pid in pid.split_ascii_whitespace() {
                        pids.push(pid.parse().ok().filter(|pid| *pid > 0).ok_or(Usage)?);
                    }
                }
            }
            "-" => options.files.extend(args.by_ref().map(PathBuf::from)),
            _ if word.starts_with("dK") => return Ok(Action::Keywords),
            _ if word.starts_with("dA") => {
                return Ok(Action::Unsupported(
                    "-dA: no archive is written; -dL lists the files for it",
                ));
            }
            _ if let Some(arguments) = word.strip_prefix("dC") => {
                if arguments.split(',').any(|it| !matches!(it, "" | "0" | "line")) {
                    return Ok(Action::Unsupported(
                        "-dC: the configuration cannot be anonymized with a key",
                    ));
                }
                dump = Some(arguments.contains("line"));
            }
            // HAProxy's internal traces. The next word may select them.
            "dt" => _ = args.next_if(|next| !next.starts_with('-')),
            // Switches for HAProxy's implementation: memory, pollers, kTLS, CPU selection, traces.
            _ if has_no_effect(word) => {}
            // With a letter that HAProxy does not know, as in `-ds`, it is `-d`.
            _ if word.starts_with('d') => (options.foreground, options.debug) = (true, true),
            _ => {
                let value = args.next().ok_or(Usage)?;
                match word {
                    "f" => options.files.push(value.into()),
                    "cc" => condition = Some(value.to_owned()),
                    "C" => options.directory = Some(value.into()),
                    "p" => options.pid_file = Some(value.into()),
                    "n" => options.maxconn = Some(number(value)?).filter(|max| *max > 0),
                    "L" => options.local_peer = Some(value.to_owned()),
                    "x" => options.sockets_from = Some(value.into()),
                    "-keepalived-conf" => options.keepalived_conf = Some(value.into()),
                    "S" => options.master_api.push(value.to_owned()),
                    "m" => options.memory = Some(number(value)?).filter(|max| *max > 0),
                    "N" => options.proxy_maxconn = Some(number(value)?),
                    _ => return Err(Usage),
                }
            }
        }
    }
    match condition {
        Some(condition) => Ok(Action::Condition(condition)),
        None if options.files.is_empty() => Err(Usage),
        None if let Some(with_numbers) = dump => {
            Ok(Action::Dump { options: Box::new(options), with_numbers })
        }
        None if options.only_checks => Ok(Action::Check(Box::new(options))),
        None => Ok(Action::Run(Box::new(options))),
    }
}

/// The number at the beginning of a word: HAProxy reads `-m 512M` as `-m 512`.
fn number<T: std::str::FromStr>(word: &str) -> Result<T, Usage> {
    let digits = word.split(|it: char| !it.is_ascii_digit()).next().unwrap_or_default();
    digits.parse().map_err(|_| Usage)
}

/// Whether this is a debugging switch such as `-dM…` or `-de`, which is ignored.
fn has_no_effect(word: &str) -> bool {
    let letter = word.strip_prefix('d').and_then(|rest| rest.chars().next());
    letter.is_some_and(|letter| "MepkvDTct".contains(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Action, Usage> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        parse(&words)
    }

    #[test]
    fn command_lines_of_units_and_test_tools_are_parsed() {
        let line = "-Ws -f a.cfg -f dir -p /run/x.pid -S /run/m.sock -dM -dt h1:error -m 100 -sf 12 13 -x s \
             --keepalived-conf k.conf -- b c";
        let Ok(Action::Run(options)) = read(line) else { panic!("not a run") };
        assert_eq!(options.files, ["a.cfg", "dir", "b", "c"].map(PathBuf::from));
        assert_eq!((options.master, options.background, options.foreground), (true, false, true));
        assert_eq!((options.finish, options.terminate), (vec![12, 13], vec![]));
        assert_eq!(options.pid_file, Some("/run/x.pid".into()));
        assert_eq!(options.sockets_from, Some("s".into()));
        assert_eq!(options.keepalived_conf, Some("k.conf".into()));
        assert_eq!(options.memory, Some(100));
    }

    #[test]
    fn number_suffix_is_ignored_and_unknown_debug_switch_means_debug() {
        let Ok(Action::Run(it)) = read("-f a -m 512M -N 7 -ds -dV -dR -4") else {
            panic!("not a run")
        };
        assert_eq!((it.memory, it.proxy_maxconn), (Some(512), Some(7)));
        assert!(it.debug && it.trusts_servers && it.own_ports && it.only_ipv4);
    }

    #[test]
    fn trailing_letters_of_an_option_are_ignored() {
        assert_eq!(read("-Wc -file a -pidfile b"), read("-W -f a -p b"));
        assert_eq!(read("-Wsx -f a"), read("-Ws -f a"));
        assert_eq!(read("-dv -dT -f a"), read("-f a"));
    }

    #[test]
    fn checks_versions_and_conditions_do_not_run() {
        assert!(matches!(read("-c -q -f a"), Ok(Action::Check(options)) if options.quiet));
        assert!(matches!(read("-cV -f a"), Ok(Action::Check(_))));
        assert_eq!(
            read("-cc version_atleast(2.6)"),
            Ok(Action::Condition("version_atleast(2.6)".into()))
        );
        assert_eq!(read("-vv"), Ok(Action::Version(VersionFormat::Build)));
        assert_eq!(read("-vqb"), Ok(Action::Version(VersionFormat::Branch)));
    }

    #[test]
    fn keys_and_maps_are_not_configuration_files() {
        let config_paths = ["/etc/haproxy/haproxy.cfg".into(), "/etc/haproxy/conf.d".into()];
        let is_compared = |file: &str| is_configuration(Path::new(file), &config_paths);
        assert!(
            is_compared("/etc/haproxy/haproxy.cfg") && is_compared("/etc/haproxy/conf.d/web.cfg")
        );
        assert!(
            !is_compared("/etc/haproxy/site.pem")
                && !is_compared("/etc/haproxy/conf.d/certs/a.pem")
        );
        for name in ["site.pem", "tokens.map", ".hidden.cfg"] {
            assert!(!is_compared(&format!("/etc/haproxy/conf.d/{name}")), "{name}");
        }
    }

    #[test]
    fn invalid_command_line_shows_the_usage() {
        for line in ["-f", "-zz x", "file", "-c", "-D", "-f a -n many", "-f a -sf 0"] {
            assert_eq!(read(line), Err(Usage), "{line}");
        }
    }
}
