//! Describes a program that runs on a machine: its command line, configuration file, readiness,
//! reload and stop.
//!
//! Keepalived, and Standfast under that name, are predefined. `crates/dev/e2e/tests/any_program.rs`
//! describes another program, nginx.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;

use crate::LabError;

/// The configuration file of a [`Subject::proxy`].
pub const HAPROXY_CFG: &str = "/etc/haproxy/haproxy.cfg";
/// The configuration file of a daemon after [`Subject::with_standard_config`].
pub const KEEPALIVED_CONF: &str = "/etc/keepalived/keepalived.conf";

const STANDFAST: &str = "standfast";

/// A program under test, and how to control it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// The name in reports. Machines have the program at `/run/lab/NAME`.
    pub name: String,
    /// The path of the executable.
    pub program: PathBuf,
    /// `argv[0]`.
    pub process_name: String,
    /// Arguments that are always passed. They must keep the program in the foreground.
    pub arguments: Vec<String>,
    /// Default options, which a test can replace.
    pub options: Vec<String>,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
    /// The configuration file on the machine, in `/run` or `/tmp`.
    pub config: String,
    pub ready: Ready,
    /// The signal that reloads the configuration.
    pub reload: Signal,
    /// The signal for a graceful stop.
    pub stop: Signal,
}

/// How to detect that a program is ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ready {
    /// It prints a line that contains this.
    Line(String),
    /// It writes this pid file, in the machine's `/run` or `/tmp`.
    File(String),
    /// It accepts TCP connections from its own machine at this address.
    Listening(SocketAddr),
}

/// Which tests a run includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The tests in which Standfast takes part, mixed pairs included. The default.
    Standfast,
    /// `STANDFAST_COMPARE=1`: the tests of Keepalived and HAProxy alone, which validate the scenarios.
    Compare,
    /// `STANDFAST_COMPARE=record`: as `Compare`, and the results replace the expected files.
    Record,
}

impl Mode {
    /// The mode that `$STANDFAST_COMPARE` selects.
    ///
    /// # Panics
    ///
    /// When the variable has an unknown value: a typing error must not select other tests.
    #[must_use]
    pub fn current() -> Self {
        match std::env::var("STANDFAST_COMPARE").unwrap_or_default().as_str() {
            "" | "0" => Self::Standfast,
            "1" => Self::Compare,
            "record" => Self::Record,
            other => panic!("STANDFAST_COMPARE must be 0, 1 or record, not {other:?}"),
        }
    }

    /// Whether the run includes a test, given whether Standfast takes part in it.
    #[must_use]
    pub fn includes(self, has_standfast: bool) -> bool {
        has_standfast == (self == Self::Standfast)
    }
}

impl Subject {
    /// A program that reads `/run/NAME.conf` by default, writes its pid to `/run/NAME.pid`, reloads on SIGHUP and stops
    /// on SIGTERM.
    #[must_use]
    pub fn new(name: &str, program: impl Into<PathBuf>) -> Self {
        Self {
            name: name.to_owned(),
            program: program.into(),
            process_name: name.to_owned(),
            arguments: Vec::new(),
            options: Vec::new(),
            environment: Vec::new(),
            config: format!("/run/{name}.conf"),
            ready: Ready::File(format!("/run/{name}.pid")),
            reload: Signal::SIGHUP,
            stop: Signal::SIGTERM,
        }
    }

    /// Keepalived or a drop-in replacement, in the foreground, with a detailed log on the console.
    fn like_keepalived(name: &str, program: PathBuf) -> Self {
        let config = "/run/keepalived.conf";
        Self {
            process_name: "keepalived".to_owned(),
            arguments: ["-n", "-l", "-G", "-f", config].map(str::to_owned).to_vec(),
            options: vec!["-D".to_owned()],
            config: config.to_owned(),
            ready: Ready::Line("Startup complete".to_owned()),
            ..Self::new(name, program)
        }
    }

    /// HAProxy or a drop-in replacement, in master-worker mode in the foreground, as unit files start it.
    fn like_haproxy(name: &str, program: PathBuf) -> Self {
        let config = HAPROXY_CFG;
        Self {
            process_name: "haproxy".to_owned(),
            arguments: ["-Ws", "-f", config, "-p", "/run/haproxy.pid"].map(str::to_owned).to_vec(),
            config: config.to_owned(),
            ready: Ready::Line("Loading success".to_owned()),
            reload: Signal::SIGUSR2,
            ..Self::new(name, program)
        }
    }

    /// The proxy that goes with this VRRP daemon: Standfast for Standfast, and HAProxy (`$HAPROXY_BIN`, or the
    /// installed one) for Keepalived. Its file is in `/etc`, so the machine must be a host
    /// ([`crate::Namespace::make_host`]).
    pub fn proxy(&self) -> Result<Self, LabError> {
        if self.is_standfast() {
            return Ok(Self::like_haproxy(STANDFAST, self.program.clone()));
        }
        let named = std::env::var_os("HAPROXY_BIN").map(PathBuf::from);
        let usual = ["/usr/sbin/haproxy", "/usr/local/sbin/haproxy"].map(PathBuf::from);
        let program = named.or_else(|| usual.into_iter().find(|path| path.is_file()));
        program
            .filter(|path| path.is_file())
            .map(|program| Self::like_haproxy("haproxy", program))
            .ok_or(LabError::NotInstalled("HAProxy"))
    }

    /// The VRRP daemon with its file at the standard path, for a machine with its own `/etc`.
    #[must_use]
    pub fn with_standard_config(&self) -> Self {
        let config = KEEPALIVED_CONF.to_owned();
        let replace_path =
            |it: &String| if *it == self.config { config.clone() } else { it.clone() };
        Self {
            arguments: self.arguments.iter().map(replace_path).collect(),
            config,
            ..self.clone()
        }
    }

    /// Keepalived: `$KEEPALIVED_BIN`, or where distributions install it.
    #[must_use]
    pub fn keepalived() -> Option<Self> {
        let named = std::env::var_os("KEEPALIVED_BIN").map(PathBuf::from);
        let usual = ["/usr/sbin/keepalived", "/usr/local/sbin/keepalived", "/sbin/keepalived"];
        named
            .into_iter()
            .chain(usual.map(PathBuf::from))
            .find(|path| path.is_file())
            .map(|program| Self::like_keepalived("keepalived", program))
    }

    /// Standfast: `$STANDFAST_BIN`, or the `standfast` in the target directory of the running program. `None` if it is
    /// missing or `--version` fails.
    #[must_use]
    pub fn standfast() -> Option<Self> {
        let named = std::env::var_os("STANDFAST_BIN").map(PathBuf::from);
        let built = std::env::current_exe().ok().and_then(|exe| {
            // target/debug/deps/differential-… and target/debug/standfast-bench
            exe.ancestors().skip(1).take(2).map(|dir| dir.join("standfast")).find(|it| it.is_file())
        });
        named.or(built).and_then(|path| Self::standfast_at(&path))
    }

    /// Standfast at `path`, if `--version` confirms that it is.
    #[must_use]
    pub fn standfast_at(path: &Path) -> Option<Self> {
        let program = path.canonicalize().ok()?;
        let output = Command::new(&program)
            .arg("--version")
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .output()
            .ok()?;
        let is_standfast =
            String::from_utf8_lossy(&output.stdout).to_lowercase().contains("standfast");
        (output.status.success() && is_standfast).then(|| Self::like_keepalived(STANDFAST, program))
    }

    /// Whether the program is Standfast, whatever its `argv[0]`.
    #[must_use]
    pub fn is_standfast(&self) -> bool {
        self.name == STANDFAST
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
