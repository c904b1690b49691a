//! Determines the program of a script line, its user, and whether it is safe to run.
//!
//! A pure function over a small [`FileSystem`], so that the daemon, `standfast check` and tests use
//! the same code.

mod system;

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fmt;
use std::io;
use std::path::{Component, Path, PathBuf};

pub use keepalived_conf::model::outside::{AclEntries, Kind, Metadata, UserEntry};
use keepalived_conf::model::program_name;
use serde::{Deserialize, Serialize};
pub use sys::script::Weakness;

pub use self::system::{head, is_bare_text};
use crate::settings::{Credentials, ScriptCommand};

/// The user that runs scripts when the configuration names none.
pub(crate) const DEFAULT_USER: &str = "keepalived_script";

/// The remedy if [`DEFAULT_USER`] is missing. It does not suggest creating that user: all scripts would lose root's
/// privileges at the next reload, although no file has changed.
const DEFAULT_USER_REMEDY: &str = "in global_defs: `script_user root` if a script needs root, as `killall -0` and \
                           `systemctl restart` do; otherwise `script_user` with another user that exists";

/// The kernel's limit for following links.
const MAX_LINKS: usize = 40;

/// The system to check: the real one ([`RealSystem`]), recorded results ([`HostData`](keepalived_conf::model::HostData))
/// or a fake.
pub trait FileSystem {
    /// `lstat`.
    ///
    /// # Errors
    /// The system's error; `NotFound` and `PermissionDenied` are distinguished.
    fn lstat(&self, path: &Path) -> io::Result<Metadata>;
    /// Looks up a user by name; `None` if there is none. A number is a user id.
    ///
    /// # Errors
    /// The lookup failed.
    fn user(&self, name: &str) -> io::Result<Option<UserEntry>>;
    /// Looks up a group by name or number.
    ///
    /// # Errors
    /// The lookup failed.
    fn group(&self, name: &str) -> io::Result<Option<u32>>;
    /// Our user and group id.
    fn own_ids(&self) -> (u32, u32);
    /// Whether the daemon lacks the capabilities to become another user.
    fn keeps_user(&self) -> bool {
        false
    }
    /// The directory that relative paths start from.
    fn current_dir(&self) -> PathBuf;
    /// The search path for programs without a slash, as in `$PATH`.
    fn search_path(&self) -> Vec<PathBuf>;
}

/// The running system. This may block: users and groups may be in directory services.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealSystem {
    /// Also look up the users' supplementary groups (`set_supplementary_groups`), which queries
    /// every directory service even for local users.
    pub memberships: bool,
}

/// A user and group as configured: `USER [GROUP]`.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UserName {
    /// The user; `None`: the default user (`script_user :GROUP`).
    pub user: Option<String>,
    /// The group; `None`: the user's primary group.
    pub group: Option<String>,
}

/// The settings of `global_defs` for scripts.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Policy {
    /// `script_user`.
    pub script_user: Option<UserName>,
    /// `enable_script_security`: refuse unsafe scripts that root would run.
    pub script_security: bool,
    /// `use_symlink_paths`: start the program by its configured path instead of the link's target.
    pub use_symlink_paths: bool,
    /// `set_supplementary_groups`.
    pub supplementary_groups: bool,
}

/// The result for a script line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The user id that runs it.
    pub uid: u32,
    /// The command; `None` if it cannot or must not be run.
    pub command: Option<ScriptCommand>,
    /// All findings, including the reason for `None`.
    pub findings: Vec<Finding>,
}

/// A finding about a script line. It quotes the line: logs get [`Finding::public`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The line is empty. Fatal.
    Empty,
    /// The user does not exist; with [`Policy::script_security`] also if none is configured and
    /// there is no `keepalived_script`. Fatal.
    UnknownUser(String),
    /// The group does not exist. Fatal.
    UnknownGroup(String),
    /// The daemon may not become this user. Fatal.
    OtherUser(String),
    /// The user or group could not be looked up. Fatal: the script is not run as root instead.
    LookupFailed {
        /// The user or group.
        name: String,
        /// The error of the lookup.
        reason: String,
    },
    /// The program is not in any directory of the search path. Fatal.
    NotInPath {
        name: String,
        /// The searched directories.
        searched: Vec<PathBuf>,
    },
    /// A component of the path does not exist. Fatal.
    Missing {
        /// The program as configured.
        program: PathBuf,
        /// The first component that is missing.
        at: PathBuf,
    },
    /// The path cannot be examined. Fatal.
    Unreadable {
        at: PathBuf,
        /// The operating system's reason.
        reason: String,
    },
    /// A loop of links. Fatal.
    LinkLoop(PathBuf),
    /// The path is a directory, a device or similar. Fatal.
    NotAFile(PathBuf),
    /// Its user may not execute it. Fatal.
    NotExecutable {
        /// The file, or the directory that may not be entered.
        at: PathBuf,
        /// The user id that runs it.
        uid: u32,
        /// It is a directory.
        is_directory: bool,
    },
    /// A relative path with a slash: it is relative to the directory in which the daemon was
    /// started, which is rarely intended.
    Relative(PathBuf),
    /// Found in `$PATH`: works, but a full path is safer.
    FoundInPath {
        name: String,
        /// The path that was found.
        program: PathBuf,
    },
    /// A user other than root can replace what root runs. Fatal with [`Policy::script_security`].
    Unsafe {
        /// The path component.
        at: PathBuf,
        why: Weakness,
        /// Whether the script is refused for this reason ([`Policy::script_security`]).
        refused: bool,
        /// It is a directory.
        is_directory: bool,
    },
    /// A word such as `|`, `&&` or `>` for a shell, but the line is not run by a shell: the program
    /// gets it as an argument.
    ShellSyntax { word: String },
    /// Runs as root because neither `script_user` nor a user `keepalived_script` exists, and script
    /// security is off.
    RunsAsRoot,
}

impl Finding {
    /// The finding without words that may be arguments. If a command lacks its quotes, its arguments are parsed as user
    /// and group. The names in `script_user` are kept.
    #[must_use]
    pub fn public(&self, policy: &Policy) -> Self {
        let names = policy.script_user.iter().flat_map(|it| it.user.iter().chain(&it.group));
        let cut = |path: &mut PathBuf| *path = program_name(&path.to_string_lossy()).into();
        let mut public = self.clone();
        match &mut public {
            Self::UnknownUser(name)
            | Self::UnknownGroup(name)
            | Self::LookupFailed { name, .. }
                if name == DEFAULT_USER || names.clone().any(|it| it == name) => {}
            Self::UnknownUser(word)
            | Self::UnknownGroup(word)
            | Self::LookupFailed { name: word, .. }
            | Self::ShellSyntax { word } => "…".clone_into(word),
            Self::NotInPath { name, .. } => *name = program_name(name).to_owned(),
            Self::Missing { program, at } => [program, at].into_iter().for_each(cut),
            Self::Relative(program) => cut(program),
            _ => {}
        }
        public
    }

    /// Whether the script is not run because of this.
    pub fn is_fatal(&self) -> bool {
        match self {
            Self::Relative(_)
            | Self::FoundInPath { .. }
            | Self::ShellSyntax { .. }
            | Self::RunsAsRoot => false,
            Self::Unsafe { refused, .. } => *refused,
            _ => true,
        }
    }

    /// Whether this prevents a script from running but may be temporary: during a package upgrade or a
    /// deployment, or while a directory service does not respond.
    pub fn is_transient(&self) -> bool {
        self.is_fatal() && !matches!(self, Self::Empty | Self::OtherUser(_))
    }

    /// The kind of a fatal finding, without any word of the configuration.
    pub fn summary(&self) -> &'static str {
        match self {
            Self::UnknownUser(_) | Self::UnknownGroup(_) | Self::LookupFailed { .. } => {
                "its user or group is unknown"
            }
            Self::OtherUser(_) => "the daemon may not switch to its user",
            Self::NotExecutable { .. } | Self::NotAFile(_) => "its program is not executable",
            Self::Unsafe { .. } => "its program is unsafe (enable_script_security)",
            _ => "its program is not found",
        }
    }

    /// The remedy, as a sentence or a command.
    pub fn remedy(&self) -> String {
        match self {
            Self::Empty => "add the program's path after the keyword".to_owned(),
            Self::UnknownUser(name) if name == DEFAULT_USER => DEFAULT_USER_REMEDY.to_owned(),
            Self::UnknownUser(name) => {
                format!("create it: useradd --system --no-create-home {name}")
            }
            Self::UnknownGroup(name) => format!("create it: groupadd --system {name}"),
            Self::OtherUser(_) => "give the daemon CAP_SETUID and CAP_SETGID".to_owned(),
            Self::LookupFailed { name, .. } => {
                format!("check the lookup: getent passwd {name}; getent group {name}")
            }
            Self::NotInPath { .. } => "use its full path".to_owned(),
            Self::Missing { .. } => "install it, or correct the path".to_owned(),
            Self::Unreadable { .. } => {
                "give the daemon search permission on that directory".to_owned()
            }
            Self::LinkLoop(at) => format!("see where it points: ls -l {}", at.display()),
            Self::NotAFile(_) => "use the path of the program itself".to_owned(),
            // Do not suggest opening the directory: /root has secrets, and PostgreSQL does not start with an open one.
            Self::NotExecutable { uid, is_directory: true, .. } => {
                format!(
                    "move the script to a directory that user {uid} may enter, such as /usr/local/bin"
                )
            }
            Self::NotExecutable { at, uid: 0, .. } => format!("chmod u+x {}", at.display()),
            Self::NotExecutable { at, .. } => format!("chmod a+x {}", at.display()),
            Self::Relative(_) => "use its full path".to_owned(),
            Self::FoundInPath { program, .. } => format!("use {}", program.display()),
            // A user who no longer owns the home directory cannot log in by SSH.
            Self::Unsafe { at, why: Weakness::OwnedBy(uid), is_directory: true, .. } => format!(
                "move the script to a directory owned by root; chown {} to root only if user \
                 {uid} does not need it",
                at.display()
            ),
            Self::Unsafe { at, why: Weakness::OwnedBy(_), .. } => {
                format!("chown root {}", at.display())
            }
            Self::Unsafe { at, why: Weakness::GroupWritable(_), .. } => {
                format!("chmod g-w {}", at.display())
            }
            Self::Unsafe { at, why: Weakness::WorldWritable, .. } => {
                format!("chmod o-w {}", at.display())
            }
            Self::ShellSyntax { .. } => {
                "put the line in a script file, or use: /bin/sh -c '…'".to_owned()
            }
            Self::RunsAsRoot => DEFAULT_USER_REMEDY.to_owned(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("no program is named"),
            Self::UnknownUser(name) => write!(f, "there is no user {name}"),
            Self::UnknownGroup(name) => write!(f, "there is no group {name}"),
            Self::OtherUser(name) => write!(f, "the daemon may not switch to user {name}"),
            Self::LookupFailed { name, reason } => {
                write!(f, "{name} cannot be looked up: {reason}")
            }
            Self::NotInPath { name, searched } => {
                write!(f, "{name} is not in any of")?;
                searched.iter().try_for_each(|dir| write!(f, " {}", dir.display()))
            }
            Self::Missing { program, at } if program == at => {
                write!(f, "{} does not exist", at.display())
            }
            Self::Missing { program, at } => {
                write!(f, "{} does not exist: there is no {}", program.display(), at.display())
            }
            Self::Unreadable { at, reason } => {
                write!(f, "{} cannot be examined: {reason}", at.display())
            }
            Self::LinkLoop(at) => write!(f, "{} is a symbolic link loop", at.display()),
            Self::NotAFile(at) => write!(f, "{} is not a program file", at.display()),
            Self::NotExecutable { at, uid, .. } => {
                write!(f, "{} may not be executed by user {uid}", at.display())
            }
            Self::Relative(path) => write!(f, "{} is a relative path", path.display()),
            Self::FoundInPath { name, program } => {
                write!(f, "{name} was found by searching PATH: {}", program.display())
            }
            Self::Unsafe { at, why, .. } => {
                let at = at.display();
                match why {
                    Weakness::OwnedBy(uid) => {
                        write!(f, "{at} is owned by user {uid}, not by root")?;
                    }
                    Weakness::GroupWritable(gid) => {
                        write!(f, "{at} is writable by group {gid}")?;
                    }
                    Weakness::WorldWritable => write!(f, "{at} is world-writable")?,
                }
                f.write_str(", and root would run it")
            }
            Self::ShellSyntax { word } => {
                write!(
                    f,
                    "this line is not run by a shell: the program gets {word:?} as an argument"
                )
            }
            Self::RunsAsRoot => f.write_str("the script runs as root"),
        }
    }
}

impl Resolved {
    /// Whether root runs it.
    pub fn runs_as_root(&self) -> bool {
        self.uid == 0
    }

    /// The reason why it is not run.
    pub fn refusal(&self) -> Option<&Finding> {
        self.findings.iter().find(|finding| finding.is_fatal())
    }
}

/// Resolves a script line. `words` are the program and its arguments, `user` is the script's own
/// `USER [GROUP]`.
pub fn resolve(
    words: &[String],
    user: Option<&UserName>,
    policy: &Policy,
    system: &dyn FileSystem,
) -> Resolved {
    let mut findings = Vec::new();
    let runner = runner(user, policy, system, &mut findings);
    let redirection = redirection(words);
    let words = redirection.as_ref().map_or(words, |line| &line[..]);
    let program = match words {
        [] => {
            findings.push(Finding::Empty);
            None
        }
        [program, args @ ..] => {
            if !is_shell_line(program, args) {
                let words = args.iter().filter(|word| is_shell_syntax(word)).cloned();
                findings.extend(words.map(|word| Finding::ShellSyntax { word }));
            }
            locate(program, &runner, system, &mut findings)
        }
    };
    let walk = program.as_deref().and_then(|program| match Walk::along(program, system) {
        Ok(walk) => Some(walk),
        Err(finding) => {
            findings.push(finding);
            None
        }
    });
    if let Some(walk) = &walk {
        findings.extend(walk.unexecutable(&runner));
        if runner.is_privileged() {
            findings.extend(walk.weaknesses(policy));
        }
    }
    let refused = findings.iter().any(Finding::is_fatal);
    let command = match (program, walk, words) {
        (Some(written), Some(walk), [name, args @ ..]) if !refused => {
            // Later targets of the links have not been checked.
            let may_follow = !runner.is_privileged() || !policy.script_security;
            let followed = Policy { use_symlink_paths: true, ..policy.clone() };
            let is_safe = || walk.weaknesses(&followed).next().is_none();
            // A program that is started through a link with another name expects that name. A script gets it only from
            // its path, so a link in the same directory is kept, as in Keepalived.
            let sibling = walk.target.with_file_name(written.file_name().unwrap_or_default());
            let program = if policy.use_symlink_paths {
                written.clone()
            } else if walk.links.contains(&sibling)
                && (may_follow || is_safe())
                && walk.user_owned_links.is_empty()
            {
                sibling
            } else {
                walk.target.clone()
            };
            let renamed = walk.target.file_name() != Path::new(name).file_name();
            Some(ScriptCommand {
                link: (written != program).then_some(written),
                is_guarded: !may_follow,
                program,
                name: (renamed && !policy.use_symlink_paths).then(|| name.clone()),
                args: args.to_vec(),
                run_as: runner.run_as,
                variables: None,
            })
        }
        _ => None,
    };
    Resolved { uid: runner.uid, command, findings }
}

/// The user that runs the script.
struct Runner {
    uid: u32,
    groups: Vec<u32>,
    run_as: Option<Credentials>,
}

impl Runner {
    /// Whether it is root, or is given the group root, which is trusted to write root's scripts.
    fn is_privileged(&self) -> bool {
        self.uid == 0 || self.run_as.as_ref().is_some_and(|it| it.gid == 0)
    }
}

fn runner(
    own: Option<&UserName>,
    policy: &Policy,
    system: &dyn FileSystem,
    findings: &mut Vec<Finding>,
) -> Runner {
    let (own_uid, own_gid) = system.own_ids();
    let wanted = own.or(policy.script_user.as_ref());
    let named = wanted.and_then(|wanted| wanted.user.as_deref());
    let name = named.unwrap_or(DEFAULT_USER);
    let entry = match system.user(name) {
        Ok(Some(entry)) => Some(entry),
        Ok(None) if named.is_none() && !policy.script_security => {
            if own_uid == 0 {
                findings.push(Finding::RunsAsRoot);
            }
            None
        }
        // With script security, root does not replace a missing user.
        Ok(None) => {
            findings.push(Finding::UnknownUser(name.to_owned()));
            None
        }
        Err(error) => {
            findings
                .push(Finding::LookupFailed { name: name.to_owned(), reason: error.to_string() });
            None
        }
    };
    let (uid, mut gid, groups) = match entry {
        Some(entry) => (entry.uid, entry.gid, entry.groups),
        None => (own_uid, own_gid, Vec::new()),
    };
    if uid != own_uid && system.keeps_user() {
        findings.push(Finding::OtherUser(name.to_owned()));
    }
    if let Some(name) = wanted.and_then(|wanted| wanted.group.as_deref()) {
        match system.group(name) {
            Ok(Some(id)) => gid = id,
            Ok(None) => findings.push(Finding::UnknownGroup(name.to_owned())),
            Err(error) => findings
                .push(Finding::LookupFailed { name: name.to_owned(), reason: error.to_string() }),
        }
    }
    let supplementary = if policy.supplementary_groups { groups } else { Vec::new() };
    let mut member_of = supplementary.clone();
    member_of.push(gid);
    let run_as = Credentials { uid, gid, groups: supplementary };
    let changes = (uid, gid) != (own_uid, own_gid);
    Runner { uid, groups: member_of, run_as: changes.then_some(run_as) }
}

/// The user and group of scripts that name none, if root would switch to them.
pub(crate) fn default_ids(policy: &Policy, system: &dyn FileSystem) -> Option<(u32, u32)> {
    // Problems with that user are reported with the scripts.
    let run_as = runner(None, policy, system, &mut Vec::new()).run_as?;
    (system.own_ids().0 == 0).then_some((run_as.uid, run_as.gid))
}

/// Makes the program's path absolute: as configured, from the current directory, or through `PATH`.
fn locate(
    program: &str,
    runner: &Runner,
    system: &dyn FileSystem,
    findings: &mut Vec<Finding>,
) -> Option<PathBuf> {
    let path = Path::new(program);
    if path.is_absolute() {
        return Some(path.to_owned());
    }
    // `NAME=a/b` is not a path.
    if program_name(program).contains('/') {
        findings.push(Finding::Relative(path.to_owned()));
        return Some(system.current_dir().join(path));
    }
    let searched = system.search_path();
    let candidates = searched.iter().filter(|dir| dir.is_absolute()).map(|dir| dir.join(path));
    let mut found = None;
    for candidate in candidates {
        let Ok(walk) = Walk::along(&candidate, system) else { continue };
        if walk.unexecutable(runner).is_none() {
            found = Some(candidate);
            break;
        }
        // If there is no executable candidate, the finding describes this one.
        found.get_or_insert(candidate);
    }
    findings.push(match &found {
        Some(found) => Finding::FoundInPath { name: program.to_owned(), program: found.clone() },
        None => Finding::NotInPath { name: program.to_owned(), searched },
    });
    found
}

/// The path from the root to the program, with links resolved.
struct Walk {
    /// The program's real path.
    target: PathBuf,
    /// All directories that were searched and the file itself, without duplicates.
    visited: Vec<(PathBuf, Metadata)>,
    /// The links that were followed.
    links: Vec<PathBuf>,
    /// The links that a user owns in a directory with the sticky bit, and so can replace.
    user_owned_links: Vec<(PathBuf, u32)>,
}

impl Walk {
    fn along(program: &Path, system: &dyn FileSystem) -> Result<Self, Finding> {
        let stat = |at: &Path| {
            system.lstat(at).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {
                    Finding::Missing { program: program.to_owned(), at: at.to_owned() }
                }
                _ => Finding::Unreadable { at: at.to_owned(), reason: error.to_string() },
            })
        };
        let mut todo: VecDeque<OsString> = names(program);
        let mut at = PathBuf::from("/");
        let mut visited = vec![(at.clone(), stat(&at)?)];
        let (mut links, mut user_owned_links) = (Vec::new(), Vec::new());
        while let Some(name) = todo.pop_front() {
            if name == ".." {
                at.pop();
                continue;
            }
            let next = at.join(&name);
            let metadata = stat(&next)?;
            match &metadata.kind {
                Kind::Link(to) => {
                    links.push(next.clone());
                    if metadata.uid != 0 && stat(&at)?.mode & 0o1000 != 0 {
                        user_owned_links.push((next.clone(), metadata.uid));
                    }
                    if links.len() > MAX_LINKS {
                        return Err(Finding::LinkLoop(next));
                    }
                    if to.is_absolute() {
                        at = PathBuf::from("/");
                    }
                    for name in names(to).into_iter().rev() {
                        todo.push_front(name);
                    }
                    continue;
                }
                Kind::Directory if !todo.is_empty() => {}
                Kind::File if todo.is_empty() => {}
                Kind::File => {
                    // `/bin/sh/x`: a file has no entries.
                    let at = next.join(&todo[0]);
                    return Err(Finding::Missing { program: program.to_owned(), at });
                }
                Kind::Directory | Kind::Other => return Err(Finding::NotAFile(next)),
            }
            if !visited.iter().any(|(seen, _)| *seen == next) {
                visited.push((next.clone(), metadata));
            }
            at = next;
        }
        match visited.iter().find(|(path, _)| *path == at) {
            Some((_, metadata)) if metadata.kind == Kind::File => {
                Ok(Self { target: at, visited, links, user_owned_links })
            }
            _ => Err(Finding::NotAFile(at)),
        }
    }

    /// Components that the user may not enter or execute.
    fn unexecutable(&self, runner: &Runner) -> Option<Finding> {
        let denied = self.visited.iter().find(|(_, metadata)| {
            let AclEntries { users, groups } = &metadata.listed;
            let bits = match (runner.uid, &metadata.kind) {
                (0, Kind::Directory) => return false,
                (0, _) => 0o111,
                (uid, _) if uid == metadata.uid => 0o100,
                (uid, _) if users.contains(&uid) => return false,
                _ if runner.groups.iter().any(|gid| groups.contains(gid)) => return false,
                _ if runner.groups.contains(&metadata.gid) => 0o010,
                _ => 0o001,
            };
            metadata.mode & bits == 0
        });
        denied.map(|(at, metadata)| Finding::NotExecutable {
            at: at.clone(),
            uid: runner.uid,
            is_directory: metadata.kind == Kind::Directory,
        })
    }

    /// Components that a user other than root can replace.
    fn weaknesses(&self, policy: &Policy) -> impl Iterator<Item = Finding> {
        let refused = policy.script_security;
        let links = self.user_owned_links.iter().filter(|_| policy.use_symlink_paths).map(
            move |(at, uid)| Finding::Unsafe {
                at: at.clone(),
                why: Weakness::OwnedBy(*uid),
                refused,
                is_directory: false,
            },
        );
        self.visited
            .iter()
            // Links are resolved once, unless the program is started through them.
            .filter(|(path, _)| policy.use_symlink_paths || self.target.starts_with(path))
            .flat_map(move |(at, metadata)| {
                let Metadata { uid, gid, mode, .. } = *metadata;
                let is_directory = metadata.kind == Kind::Directory;
                Weakness::of(uid, gid, mode, is_directory).map(move |why| Finding::Unsafe {
                    at: at.clone(),
                    why,
                    refused,
                    is_directory,
                })
            })
            .chain(links)
    }
}

/// The components of a path, without `.` and the root.
fn names(path: &Path) -> VecDeque<OsString> {
    path.components()
        .filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir))
        .map(|part| part.as_os_str().to_owned())
        .collect()
}

/// Whether a shell interprets the arguments: `sh -c …`.
fn is_shell_line(program: &str, args: &[String]) -> bool {
    let name = program.rsplit('/').next().unwrap_or(program);
    ["sh", "bash", "dash", "ash", "ksh", "zsh", "busybox"].contains(&name)
        && args.iter().any(|arg| arg.starts_with('-') && arg.ends_with('c'))
}

/// Keepalived gives lines such as `</dev/tcp/127.0.0.1/80` to the shell. In bash this one checks whether the port is
/// open.
fn redirection(words: &[String]) -> Option<[String; 3]> {
    words.first().filter(|word| word.starts_with('<') && word.contains('/'))?;
    let quoted = |word: &String| match word.contains(char::is_whitespace) {
        true => format!("'{}'", word.replace('\'', r"'\''")),
        false => word.clone(),
    };
    let line = words.iter().map(quoted).collect::<Vec<_>>().join(" ");
    Some(["/bin/sh".to_owned(), "-c".to_owned(), line])
}

/// Whether a word is shell syntax: operators, redirections, substitutions.
fn is_shell_syntax(word: &str) -> bool {
    let redirected = word.trim_start_matches(|c: char| c.is_ascii_digit() || c == '&');
    let digits_only_before = word.len() - redirected.len() <= 2;
    matches!(word, "|" | "||" | "&&" | "&" | ";" | "|&")
        || (digits_only_before && redirected.starts_with(['<', '>']) && !word.ends_with('>'))
        || matches!(word, ">" | ">>" | "2>" | "2>>" | "&>" | "1>" | "1>>")
        || word.contains("$(")
        || word.contains('`')
        || (word.len() > 1 && word.ends_with(';'))
        || word.strip_prefix('$').is_some_and(|name| {
            name.starts_with(|c: char| c == '{' || c == '_' || c.is_ascii_alphabetic())
        })
}
