//! One machine of the lab: a network namespace with its own `/run` and `/tmp`.
//!
//! A namespace belongs to a thread. That thread, and every process and thread that it starts, run in the namespace,
//! which disappears with the last of them. So it needs no name in `/run/netns`, and a crash leaves nothing behind.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{Builder, JoinHandle};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::gettid;

use crate::LabError;
use crate::host::Processes;

type Job = Box<dyn FnOnce() + Send>;

/// A network and mount namespace, and the thread that runs in it.
#[derive(Debug)]
pub struct Namespace {
    name: String,
    tid: i32,
    root: PathBuf,
    jobs: Option<Sender<Job>>,
    thread: Option<JoinHandle<()>>,
    /// Set once the machine is a host ([`Namespace::make_host`]).
    processes: Mutex<Option<Arc<Processes>>>,
    /// Whether the machine runs the user's own scripts.
    pub(crate) is_confined: AtomicBool,
}

impl Namespace {
    /// Creates a namespace called `name` whose `/run` and `/tmp` are `root/run` and `root/tmp`.
    ///
    /// Each file or directory in `bind` is mounted inside at `/run/lab/NAME`.
    pub fn create(name: &str, root: &Path, bind: &[(PathBuf, String)]) -> Result<Self, LabError> {
        let (jobs, queue) = channel::<Job>();
        let (ready, receiver) = channel();
        let (owned_root, files) = (root.to_owned(), bind.to_vec());
        let thread = Builder::new()
            .name(format!("node-{name}"))
            .spawn(move || thread_main(&owned_root, &files, &ready, &queue))
            .map_err(|source| LabError::Io { what: "start a thread".into(), source })?;
        let tid = receiver.recv().map_err(|_| LabError::Missing(name.to_owned()))??;
        Ok(Self {
            name: name.to_owned(),
            tid,
            root: root.to_owned(),
            jobs: Some(jobs),
            thread: Some(thread),
            processes: Mutex::default(),
            is_confined: AtomicBool::default(),
        })
    }

    pub(crate) fn processes(&self) -> MutexGuard<'_, Option<Arc<Processes>>> {
        self.processes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The name given at creation.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The id of the thread, which `ip link … netns` and `nsenter --target` take.
    #[must_use]
    pub fn tid(&self) -> i32 {
        self.tid
    }

    /// Translates a path inside the namespace (`/run/…` or `/tmp/…`) to the path outside.
    #[must_use]
    pub fn outer_path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// Writes a file on the machine and creates its directory. `path` must be in `/run`, `/tmp` or a host's private
    /// directory. Scripts (`#!`) are made executable.
    pub fn write(&self, path: &str, text: &str) -> Result<(), LabError> {
        self.write_with_mode(path, text, if text.starts_with("#!") { 0o755 } else { 0o644 })
    }

    /// As [`Namespace::write`], for a token or a key that only its owner may read.
    pub fn write_secret(&self, path: &str, text: &str) -> Result<(), LabError> {
        self.write_with_mode(path, text, 0o600)
    }

    fn write_with_mode(&self, path: &str, text: &str, mode: u32) -> Result<(), LabError> {
        let target = self.outer_path(path);
        // Write and rename, so that a daemon never reads a partial file.
        let temporary = target.with_extension("new");
        let folder = target.parent().map_or(Ok(()), fs::create_dir_all);
        folder
            .and_then(|()| fs::write(&temporary, text))
            .and_then(|()| fs::set_permissions(&temporary, PermissionsExt::from_mode(mode)))
            .and_then(|()| fs::rename(&temporary, &target))
            .map_err(|source| LabError::Io { what: format!("write {}", target.display()), source })
    }

    /// Reads a file of the machine; empty when it does not exist.
    #[must_use]
    pub fn read(&self, path: &str) -> String {
        fs::read(self.outer_path(path))
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .unwrap_or_default()
    }

    /// Runs `work` inside the namespace and returns its result.
    ///
    /// # Panics
    ///
    /// When `work` itself panicked.
    pub fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (result, receiver) = channel();
        let job: Job = Box::new(move || {
            let _ = result.send(work());
        });
        let sent = self.jobs.as_ref().is_some_and(|jobs| jobs.send(job).is_ok());
        assert!(sent, "the thread of {} has exited", self.name);
        receiver.recv().unwrap_or_else(|_| panic!("work in {} panicked", self.name))
    }

    /// Runs a command line (words separated by spaces, no quoting) and returns its standard output.
    ///
    /// # Errors
    ///
    /// If the program is missing or fails. The error contains its standard error.
    pub fn command(&self, line: &str) -> Result<String, LabError> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        self.run_with_input(&words, "")
    }

    /// As [`Namespace::command`], for a line that `sh` interprets.
    pub fn shell(&self, line: &str) -> Result<String, LabError> {
        self.run_with_input(&["sh", "-c", line], "")
    }

    /// Runs a program of the machine and returns what it printed, whatever its exit status.
    pub fn output(&self, words: &[&str]) -> Result<String, LabError> {
        let words: Vec<String> = words.iter().map(|&word| word.to_owned()).collect();
        let what = format!("run `{}` in {}", words.join(" "), self.name);
        let output = self
            .in_pid_namespace(move || capture(&words, ""))
            .map_err(|source| LabError::Io { what, source })?;
        let text = [output.stdout, output.stderr].concat();
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Runs `ip` (or any program) with `input` on its stdin: `&["ip", "-batch", "-"]`.
    pub fn run_with_input<S: AsRef<str>>(
        &self,
        words: &[S],
        input: &str,
    ) -> Result<String, LabError> {
        let words: Vec<String> = words.iter().map(|word| word.as_ref().to_owned()).collect();
        let (line, input) = (words.join(" "), input.to_owned());
        let output = self.in_pid_namespace(move || capture(&words, &input)).map_err(|source| {
            LabError::Io { what: format!("run `{line}` in {}", self.name), source }
        })?;
        if !output.status.success() {
            return Err(LabError::Command {
                node: self.name.clone(),
                line,
                stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            });
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn capture(words: &[String], input: &str) -> io::Result<std::process::Output> {
    let (program, arguments) =
        words.split_first().ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program that does not read its stdin may have closed it already.
        let _ = io::Write::write_all(&mut stdin, input.as_bytes());
    }
    child.wait_with_output()
}

/// The thread's main function: enters the namespace, reports the result, and runs jobs until the queue is closed.
fn thread_main(
    root: &Path,
    bind: &[(PathBuf, String)],
    ready: &Sender<Result<i32, LabError>>,
    queue: &Receiver<Job>,
) {
    let entered = enter_namespace(root, bind);
    let is_entered = entered.is_ok();
    let _ = ready.send(entered);
    if is_entered {
        for job in queue {
            // The sender notices a panic because its result channel closes.
            let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(job));
        }
    }
}

fn enter_namespace(root: &Path, bind: &[(PathBuf, String)]) -> Result<i32, LabError> {
    let io = |what: String| move |source: io::Error| LabError::Io { what, source };
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).map_err(|errno| LabError::Io {
        what: "create a namespace".into(),
        source: errno.into(),
    })?;
    for directory in ["run/lab", "tmp"] {
        let path = root.join(directory);
        fs::create_dir_all(&path).map_err(io(format!("create {}", path.display())))?;
    }
    for (source, name) in bind {
        let target = root.join("run/lab").join(name);
        let created =
            if source.is_dir() { fs::create_dir(&target) } else { fs::write(&target, "") };
        created.map_err(io(format!("create {}", target.display())))?;
        bind_mount(source, &target)?;
    }
    // These come last because they hide the sources of the other mounts. Our own files are in `/run`.
    for directory in ["tmp", "run"] {
        bind_mount(&root.join(directory), &Path::new("/").join(directory))?;
    }
    Ok(gettid().as_raw())
}

pub(crate) fn bind_mount(source: &Path, target: &Path) -> Result<(), LabError> {
    let none: Option<&str> = None;
    mount(Some(source), target, none, MsFlags::MS_BIND | MsFlags::MS_REC, none).map_err(|errno| {
        LabError::Io {
            what: format!("mount {} on {}", source.display(), target.display()),
            source: errno.into(),
        }
    })
}
