//! Makes a machine a separate host, with its own processes (so `killall haproxy` affects only this
//! machine), its own `/etc` and `/var/lib`, and its own packages.

use std::fs::{self, File, Permissions};
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};

use crate::namespace::bind_mount;
use crate::sandbox::rootless;
use crate::{LabError, Namespace};

/// The name under `/run/lab` of the unpacked packages.
pub(crate) const PACKAGES: &str = "packages";

/// The directories that are private to a host. All other entries link to the system's.
const PRIVATE_DIRECTORIES: [(&str, &[&str]); 2] = [
    ("/etc", &["apache2", "haproxy", "keepalived", "mysql"]),
    ("/var/lib", &["haproxy", "mysql", "standfast"]),
];

/// The users of those programs, for systems where they were never installed. Each has a group of the same name.
const USERS: [(&str, u32); 2] = [("haproxy", 399), ("mysql", 398)];

/// The host's init process. It exits last and adopts orphans.
const INIT_SCRIPT: &str = "mount -t proc -o nosuid,nodev,noexec proc /proc && echo up && exec >&- && \
                     while :; do sleep 1000000 & wait; done";

/// The pid namespace of a host.
#[derive(Debug)]
pub(crate) struct Processes {
    /// The namespace in which the lab itself runs.
    outer: File,
    inner: File,
    init: Mutex<Child>,
}

impl Processes {
    /// Runs `start` so that the processes that it spawns belong to the host. It cannot spawn threads.
    fn in_pid_namespace<T>(&self, start: impl FnOnce() -> T) -> T {
        // If init has exited, the kernel refuses new processes there, and `start` reports that.
        let _ = setns(&self.inner, CloneFlags::CLONE_NEWPID);
        let result = start();
        let _ = setns(&self.outer, CloneFlags::CLONE_NEWPID);
        result
    }

    /// Kills all processes. Init exits only after those that we spawned have been reaped.
    fn kill(&self) {
        let _ = self.init.lock().unwrap_or_else(PoisonError::into_inner).kill();
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Namespace {
    /// Makes the machine a separate host, with the packages that it was created with.
    pub fn make_host(&self) -> Result<(), LabError> {
        let failed = |source| LabError::Io { what: format!("settle {}", self.name()), source };
        self.run(move || {
            let packages = Path::new("/run/lab").join(PACKAGES);
            if packages.exists() {
                install(&packages)?;
            }
            PRIVATE_DIRECTORIES
                .into_iter()
                .try_for_each(|(folder, names)| make_private(folder, names))?;
            fs::set_permissions("/tmp", Permissions::from_mode(0o1777))?;
            add_users()
        })
        .map_err(failed)?;
        // Files written from outside must appear in those directories too.
        let links = [("etc", "run/own/etc"), ("var/lib", "../run/own/var/lib")];
        fs::create_dir_all(self.outer_path("/var"))
            .and_then(|()| {
                links.iter().try_for_each(|(name, target)| symlink(target, self.outer_path(name)))
            })
            .map_err(failed)?;
        self.boot()
    }

    /// Gives the machine a pid namespace of its own.
    pub fn boot(&self) -> Result<(), LabError> {
        let failed = |source| LabError::Io { what: format!("boot {}", self.name()), source };
        let outer = File::open("/proc/self/ns/pid").map_err(failed)?;
        let original = outer.try_clone().map_err(failed)?;
        let mut init = self
            .run(move || {
                unshare(CloneFlags::CLONE_NEWPID)?;
                let init = Command::new("sh")
                    .args(["-c", INIT_SCRIPT])
                    .stdin(Stdio::null())
                    .stdout(Stdio::piped())
                    .spawn();
                setns(original, CloneFlags::CLONE_NEWPID)?;
                init
            })
            .map_err(failed)?;
        let up = init.stdout.take().is_some_and(wait_until_up);
        let inner = File::open(format!("/proc/{}/ns/pid", init.id()));
        let init = Mutex::new(init);
        match inner {
            Ok(inner) if up => {
                *self.processes() = Some(Arc::new(Processes { outer, inner, init }));
                self.protect_kernel()
            }
            inner => Err(failed(inner.err().unwrap_or_else(|| io::ErrorKind::Other.into()))),
        }
    }

    /// Whether the machine is a separate host.
    pub(crate) fn is_host(&self) -> bool {
        self.processes().is_some()
    }

    /// Kills all processes of the machine at once.
    pub fn power_off(&self) {
        if let Some(processes) = self.processes().take() {
            processes.kill();
        }
    }

    /// Runs `start` on the machine's thread. The processes that it spawns are in the machine's pid namespace, if there
    /// is one. Use [`Namespace::run`] for work that spawns threads.
    pub fn in_pid_namespace<T: Send + 'static>(
        &self,
        start: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let processes = self.processes().clone();
        self.run(move || match processes {
            Some(processes) => processes.in_pid_namespace(start),
            None => start(),
        })
    }
}

fn wait_until_up(stdout: ChildStdout) -> bool {
    let mut line = String::new();
    BufReader::new(stdout).read_line(&mut line).is_ok() && line == "up\n"
}

/// Puts the files of packages into `/usr`, for this machine only.
fn install(packages: &Path) -> io::Result<()> {
    let layers = format!("lowerdir={}:/usr", packages.join("usr").display());
    mount(Some("packages"), "/usr", Some("overlay"), MsFlags::MS_RDONLY, Some(layers.as_str()))?;
    Ok(())
}

/// Replaces `folder` with a private copy, in which `names` are empty directories and all other entries link to the
/// system's.
fn make_private(folder: &str, names: &[&str]) -> io::Result<()> {
    let below = |parent: &str| Path::new(parent).join(folder.trim_start_matches('/'));
    let (system, private) = (below("/run/host"), below("/run/own"));
    fs::create_dir_all(&system)?;
    fs::create_dir_all(&private)?;
    bind_mount(Path::new(folder), &system).map_err(io::Error::other)?;
    for entry in fs::read_dir(&system)? {
        let entry = entry?;
        let name = entry.file_name();
        if names.iter().any(|private_name| name == **private_name) {
            continue;
        }
        let is_link = entry.file_type()?.is_symlink();
        let target = if is_link { fs::read_link(entry.path())? } else { entry.path() };
        symlink(target, private.join(name))?;
    }
    for name in names {
        fs::create_dir(private.join(name))?;
    }
    bind_mount(&private, Path::new(folder)).map_err(io::Error::other)
}

/// Adds [`USERS`] to the machine. Without root there is only one user.
fn add_users() -> io::Result<()> {
    if rootless() {
        return Ok(());
    }
    for (path, rest) in [("/etc/passwd", "::/:/usr/sbin/nologin"), ("/etc/group", "")] {
        let mut text = String::new();
        for (name, id) in USERS {
            let ids = if rest.is_empty() { format!("{id}:") } else { format!("{id}:{id}") };
            text += &format!("{name}:x:{ids}{rest}\n");
        }
        rewrite(path, |system| text + system)?;
    }
    Ok(())
}

/// Maps every user and group name to root. Without root there is no other user to switch to, or to own a socket.
pub(crate) fn merge_users() -> io::Result<()> {
    for (path, ids) in [("/etc/passwd", 2..4), ("/etc/group", 2..3)] {
        let merged = |line: &str| {
            let fields = line.split(':').enumerate();
            let fields = fields.map(|(at, field)| if ids.contains(&at) { "0" } else { field });
            fields.collect::<Vec<_>>().join(":") + "\n"
        };
        rewrite(path, |system| system.lines().map(merged).collect())?;
    }
    Ok(())
}

/// Replaces the link to a system file with a modified copy.
fn rewrite(path: &str, change: impl FnOnce(&str) -> String) -> io::Result<()> {
    let text = change(&String::from_utf8_lossy(&fs::read(path)?));
    fs::remove_file(path)?;
    fs::write(path, text)
}
