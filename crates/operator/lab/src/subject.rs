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

/// The file of a [`Subject::proxy`].
pub const HAPROXY_CFG: &str = "/etc/haproxy/haproxy.cfg";
/// The file of a daemon that is [`Subject::at_home`].
pub const KEEPALIVED_CONF: &str = "/etc/keepalived/keepalived.conf";

/// The name of our program.
const STANDFAST: &str = "standfast";

/// A program, and how to deal with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// What reports call it. Machines find the program at `/run/lab/NAME`.
    pub name: String,
    /// The program's file.
    pub program: PathBuf,
    /// The name by which it is called (`argv[0]`).
    pub called: String,
    /// Arguments that it always gets. It has to stay in the foreground.
    pub arguments: Vec<String>,
    /// Further ones, unless the test gives others.
    pub options: Vec<String>,
    /// Variables of its environment besides the usual ones.
    pub environment: Vec<(String, String)>,
    /// Its configuration file on the machine, in `/run` or `/tmp`.
    pub config: String,
    /// When it serves.
    pub ready: Ready,
    /// Makes it read its configuration again.
    pub reload: Signal,
    /// Ends it as planned.
    pub stop: Signal,
}

/// How a program shows that it serves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ready {
    /// It prints a line that contains this.
    Line(String),
    /// It writes this file of the machine, in `/run` or `/tmp`: its pid.
    File(String),
    /// It takes TCP connections at this address, asked from its own machine.
    Answer(SocketAddr),
}

/// Which plays a run of a test program includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The plays in which Standfast takes part, mixed pairs included. The default.
    Standfast,
    /// `STANDFAST_COMPARE=1`: the plays of Keepalived and HAProxy alone, which show that a scenario is right.
    Compare,
    /// `STANDFAST_COMPARE=record`: the same plays, and their results replace the expected files.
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

    /// Whether the run includes a play, given whether Standfast takes part in it.
    #[must_use]
    pub fn includes(self, has_standfast: bool) -> bool {
        has_standfast == (self == Self::Standfast)
    }
}

impl Subject {
    /// A program that is called by its name, reads `/run/NAME.conf` without being told, writes its
    /// pid to `/run/NAME.pid`, reloads at SIGHUP and stops at SIGTERM.
    #[must_use]
    pub fn new(name: &str, program: impl Into<PathBuf>) -> Self {
        Self {
            name: name.to_owned(),
            program: program.into(),
            called: name.to_owned(),
            arguments: Vec::new(),
            options: Vec::new(),
            environment: Vec::new(),
            config: format!("/run/{name}.conf"),
            ready: Ready::File(format!("/run/{name}.pid")),
            reload: Signal::SIGHUP,
            stop: Signal::SIGTERM,
        }
    }

    /// Keepalived, or a program that can take its place: in the foreground, with a log on its
    /// console, in detail.
    fn like_keepalived(name: &str, program: PathBuf) -> Self {
        let config = "/run/keepalived.conf";
        Self {
            called: "keepalived".to_owned(),
            arguments: ["-n", "-l", "-G", "-f", config].map(str::to_owned).to_vec(),
            options: vec!["-D".to_owned()],
            config: config.to_owned(),
            ready: Ready::Line("Startup complete".to_owned()),
            ..Self::new(name, program)
        }
    }

    /// HAProxy, or a program that can take its place: a master in the foreground, as unit files start it.
    fn like_haproxy(name: &str, program: PathBuf) -> Self {
        let config = HAPROXY_CFG;
        Self {
            called: "haproxy".to_owned(),
            arguments: ["-Ws", "-f", config, "-p", "/run/haproxy.pid"].map(str::to_owned).to_vec(),
            config: config.to_owned(),
            ready: Ready::Line("Loading success".to_owned()),
            reload: Signal::SIGUSR2,
            ..Self::new(name, program)
        }
    }

    /// The proxy that goes with this VRRP daemon: the same program with ours, HAProxy with Keepalived. Its
    /// file is in `/etc`, which must be the machine's own ([`crate::Namespace::settle`]).
    ///
    /// # Errors
    ///
    /// When HAProxy is not installed (`$HAPROXY_BIN`, or where distributions install it).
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

    /// The VRRP daemon with its file where administrators have it, on a machine with its own `/etc`.
    #[must_use]
    pub fn at_home(&self) -> Self {
        let config = KEEPALIVED_CONF.to_owned();
        let move_in = |it: &String| if *it == self.config { config.clone() } else { it.clone() };
        Self { arguments: self.arguments.iter().map(move_in).collect(), config, ..self.clone() }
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

    /// Standfast: `$STANDFAST_BIN`, or the `standfast` that was built in the target directory of
    /// the running program. `None` when there is none that answers `--version`.
    #[must_use]
    pub fn standfast() -> Option<Self> {
        let named = std::env::var_os("STANDFAST_BIN").map(PathBuf::from);
        let built = std::env::current_exe().ok().and_then(|exe| {
            // target/debug/deps/differential-… and target/debug/standfast-bench
            exe.ancestors().skip(1).take(2).map(|dir| dir.join("standfast")).find(|it| it.is_file())
        });
        named.or(built).and_then(|path| Self::standfast_at(&path))
    }

    /// Standfast at `path`, when it answers `--version`.
    #[must_use]
    pub fn standfast_at(path: &Path) -> Option<Self> {
        let program = path.canonicalize().ok()?;
        let answer = Command::new(&program)
            .arg("--version")
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .output()
            .ok()?;
        let ours = String::from_utf8_lossy(&answer.stdout).to_lowercase().contains("standfast");
        (answer.status.success() && ours).then(|| Self::like_keepalived(STANDFAST, program))
    }

    /// Ours, by whatever name it is called.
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
