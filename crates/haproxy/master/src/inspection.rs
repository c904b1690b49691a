//! The master's socket for `standfast apply`, `/run/standfast/master-PID`, and its client. Only the master still has the
//! contents of files that were edited since they were loaded, and only it knows when a reload has ended.
//!
//! A client sends one byte, a [`Request`]. The response is a [`MasterState`] as JSON. After [`Request::Files`] it comes
//! with a memfd. The socket is for the master's user alone, because the files include private keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use control::format::Format;
use control::sockets::{self, DIRECTORY, Listener, Service};
use haproxy_cfg::{Config, Environment, Verdict};
use serde::{Deserialize, Serialize};

use super::messages::MAX_BYTES;
use super::record::Record;
use super::{loading, worker_handle};
use crate::options::{Action, Options, parse};

/// How long the master waits for the request of a client that has connected.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a reload may take. The master does not respond while it reads the files.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Request {
    State = b's',
    Files = b'f',
    Reload = b'r',
}

/// The response to every request.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct MasterState {
    pub(super) is_stopping: bool,
    /// A start or a reload is due or in progress.
    pub(super) is_loading: bool,
    /// Why the last reload was refused.
    pub(super) refusal: Option<String>,
}

/// The content of the memfd: the command line, the working directory, the environment and the record.
type Files<R> = (Vec<String>, PathBuf, BTreeMap<String, String>, R);

/// Creates the socket, for the master's user alone.
pub(super) fn listen() -> io::Result<Listener> {
    Listener::published(Service::Master)
}

/// The next waiting client, with its request.
pub(super) fn accept(listener: &Listener) -> Option<(UnixStream, Request)> {
    let (mut client, _) = listener.socket.accept().ok()?;
    client.set_read_timeout(Some(REQUEST_TIMEOUT)).ok()?;
    let mut byte = [0];
    client.read_exact(&mut byte).ok()?;
    let mut requests = [Request::State, Request::Files, Request::Reload].into_iter();
    Some((client, requests.find(|it| *it as u8 == byte[0])?))
}

/// Sends the response. `files`: the directory in which the master was started, and the active configuration.
pub(super) fn respond(
    mut client: &UnixStream,
    state: &MasterState,
    files: Option<(&Path, &Record)>,
) -> io::Result<()> {
    let state = serde_json::to_vec(&Format::RoleState.versioned(state))?;
    let Some((directory, record)) = files else { return client.write_all(&state) };
    let arguments = std::env::args().skip(1).collect();
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let files: Files<&Record> = (arguments, directory.to_owned(), variables.collect(), record);
    let file = sys::memfd::sealed_by("haproxy-files", |out| {
        postcard::to_io(&files, out).map(drop).map_err(io::Error::other)
    })?;
    sys::channel::send_descriptors(client, &state, &[file.as_fd()])
}

fn is_stale(socket: &Path) -> bool {
    sys::channel::connect(socket).is_err_and(|it| it.kind() == io::ErrorKind::ConnectionRefused)
}

/// How a proxy reads its configuration.
#[derive(Clone, Debug, Default)]
pub struct Invocation {
    options: Options,
    /// The base of relative paths.
    pub(crate) directory: PathBuf,
    /// Its environment; `None`: it is not running, so that of its service applies.
    pub variables: Option<BTreeMap<String, String>>,
}

impl Invocation {
    /// For a proxy that is not running, and whose service would read these files.
    pub fn of_service(files: Vec<PathBuf>) -> Self {
        let options = Options { files, ..Options::default() };
        Self { options, directory: "/".into(), variables: None }
    }

    /// The files and directories of `-f`, as absolute paths.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.options.files.iter().map(|it| self.absolute(it)).collect()
    }

    /// A path of the configuration as an absolute one, without `.` and repeated slashes.
    pub fn absolute(&self, path: &Path) -> PathBuf {
        self.directory.join(path).components().collect()
    }

    /// Loads the configuration as a reload would. This changes the working directory. `shows_values`: in the error.
    ///
    /// # Errors
    /// The messages with which a reload would be refused.
    pub fn load(
        &self,
        environment: &dyn Environment,
        shows_values: bool,
    ) -> Result<Config, String> {
        sys::memory_limits::prefer_for_oom_kill();
        std::env::set_current_dir(&self.directory)
            .map_err(|error| format!("{}: {error}", self.directory.display()))?;
        let options = Options { directory: Some(self.directory.clone()), ..self.options.clone() };
        let mut loaded = loading::load(&options, environment, 0);
        let (verdict, pid) = (loaded.verdict(), std::process::id());
        let lines = if shows_values { loaded.lines(pid) } else { loaded.public_lines(pid) };
        match loaded.config.take() {
            Some(config) if verdict == Verdict::Valid => {
                proxy_admin::run::check(&config).map(|()| config)
            }
            _ if verdict == Verdict::NoListener => Err("there is nothing to listen on".to_owned()),
            _ => {
                let alert = |line: &str| {
                    Some(line.strip_prefix("[ALERT]")?.split_once(") : ")?.1.to_owned())
                };
                Err(lines.lines().filter_map(alert).collect::<Vec<_>>().join("\n"))
            }
        }
    }
}

/// A running master, as a client sees it.
#[derive(Debug)]
pub struct RunningMaster {
    socket: PathBuf,
    pub invocation: Invocation,
    /// Every file that it has read for the active configuration; `None`: it looked for the file in vain.
    pub files: BTreeMap<PathBuf, Option<Vec<u8>>>,
    /// The directories that it has listed.
    pub folders: BTreeSet<PathBuf>,
}

impl RunningMaster {
    /// All masters of this machine that are not stopping.
    ///
    /// # Errors
    /// One does not respond, or does not run as this user.
    pub fn all() -> io::Result<Vec<Self>> {
        let mut all = Vec::new();
        for socket in
            Service::Master.find(Path::new(DIRECTORY))?.into_iter().filter(|it| !is_stale(it))
        {
            // Root must not write to paths that a less privileged process names.
            if socket.symlink_metadata()?.uid() != sys::users::own_ids().0 {
                return Err(io::Error::other("its master process does not run as root"));
            }
            all.extend(Self::at(socket)?);
        }
        Ok(all)
    }

    /// Whether the process that serves has a master, and if so, whether that has a socket.
    pub fn is_reachable(worker: u32) -> Option<bool> {
        let master = worker_handle::master_of(worker)?;
        let socket = Path::new(DIRECTORY).join(Service::Master.name(master));
        Some(socket.exists() && !is_stale(&socket))
    }

    fn at(socket: PathBuf) -> io::Result<Option<Self>> {
        if await_loaded(&socket)?.is_stopping {
            return Ok(None);
        }
        let file = request(&socket, Request::Files)?.1.ok_or(io::ErrorKind::InvalidData)?;
        let bytes = sys::memfd::read_all(&file, MAX_BYTES)?;
        let (arguments, directory, variables, record): Files<Record> =
            postcard::from_bytes(&bytes).map_err(io::Error::other)?;
        let Ok(Action::Run(options)) = parse(&arguments) else {
            return Err(io::Error::other("it was started with unknown options"));
        };
        let directory = directory.join(options.directory.as_deref().unwrap_or(Path::new("")));
        let options = Options { master: true, ..*options };
        let invocation = Invocation { options, directory, variables: Some(variables) };
        let folders = record.listed_folders().map(|it| invocation.absolute(it)).collect();
        let files = record.into_files().map(|(path, it)| (invocation.absolute(&path), it));
        Ok(Some(Self { socket, files: files.collect(), folders, invocation }))
    }

    /// Reloads it, and returns it with its new files.
    ///
    /// # Errors
    /// The reload is refused, or does not end in time.
    pub fn reload(&self) -> io::Result<Self> {
        request(&self.socket, Request::Reload)?;
        match await_loaded(&self.socket)?.refusal {
            Some(reason) => Err(io::Error::other(reason)),
            None => Self::at(self.socket.clone())?.ok_or(io::Error::other("it is stopping")),
        }
    }
}

/// Waits until no reload is in progress. A reload that executes a new binary closes the socket for a while.
fn await_loaded(socket: &Path) -> io::Result<MasterState> {
    let deadline = Instant::now() + RELOAD_TIMEOUT;
    loop {
        match request(socket, Request::State) {
            Ok((state, _)) if state.is_stopping || !state.is_loading => return Ok(state),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(error),
            Err(_) if !Service::Master.pid_of(socket).is_some_and(sys::process::exists) => {
                return Err(io::Error::other("it has exited"));
            }
            _ if Instant::now() >= deadline => {
                let seconds = RELOAD_TIMEOUT.as_secs();
                return Err(io::Error::other(format!("it is still loading after {seconds} s")));
            }
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

fn request(socket: &Path, request: Request) -> io::Result<(MasterState, Option<fs::File>)> {
    let mut stream = sockets::connect(socket, RELOAD_TIMEOUT)?;
    stream.write_all(&[request as u8])?;
    let mut state = vec![0; 4096];
    let (length, mut descriptors) = sys::channel::read_descriptors(&stream, &mut state)?;
    state.truncate(length);
    stream.read_to_end(&mut state)?;
    Format::RoleState.check_json(&state)?;
    Ok((serde_json::from_slice(&state)?, descriptors.pop().map(fs::File::from)))
}
