//! Queries the machine for the data that a configuration needs, once, and stores it ([`HostData`]).
//!
//! ```text
//!  model ─► Queries ──────► lookups  in a separate process, because a name service may hang
//!                             │
//!              before ────► merge    a failed lookup keeps its last good value, but a token is revoked
//!                             │
//!                          Outside ─► sent to the roles with the model
//! ```

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashSet};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use keepalived_conf::model::checker::CheckerKind;
use keepalived_conf::model::command::{Command, Fifo};
use keepalived_conf::model::outside::{Kind, Metadata, MetadataError, UserEntry};
use keepalived_conf::model::program_name;
use keepalived_conf::model::vrrp::HmacKey;
use keepalived_conf::model::{HostData, Model, Secret};
use serde::{Deserialize, Serialize};

use crate::resolve::{policy, user_name};
use crate::security::{
    DEFAULT_USER, FileSystem, Finding, Policy, RealSystem, Resolved, UserName, resolve,
};

/// The queries of one configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queries {
    policy: Policy,
    /// Script lines, without duplicates.
    commands: Vec<Line>,
    /// Owners of FIFOs, and the group that may use the API.
    owners: Vec<UserName>,
    /// Files with keys of `auth_hmac`, and with tokens of the API.
    keys: Vec<PathBuf>,
    /// The token files, each with its keyword. Any user who can read one may use the API.
    tokens: Vec<(String, PathBuf)>,
    /// The certificate and the key of the API. The key is in `keys` too.
    #[serde(default)]
    tls: Option<[PathBuf; 2]>,
}

/// A script line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Line {
    words: Vec<String>,
    /// Its own user.
    user: Option<UserName>,
    /// Whether it is a check: without it a failed node or server would count as up.
    guards: bool,
    /// Whether it is a check whose result counts: a `vrrp_script` that nothing tracks is never run.
    is_used: bool,
}

/// A check that cannot be run, or a key that cannot be read.
#[derive(Debug)]
pub struct Unusable {
    /// Describes the check or key, in the same words for every configuration.
    pub what: String,
    pub why: String,
    /// Whether the configuration uses it. A script that nothing tracks may be missing.
    pub is_used: bool,
    /// The script line, if it is a check.
    line: Option<Line>,
}

/// The result of the queries.
#[derive(Debug, Default)]
pub struct QueryResults {
    /// For the model.
    pub outside: HostData,
    /// Values that could not be queried and stay as they were, and revoked tokens: one sentence each.
    pub kept: Vec<String>,
    /// Checks that cannot be run and keys that cannot be read.
    pub unusable: Vec<Unusable>,
    /// The missing or outdated items: one sentence each.
    pub missing: BTreeSet<String>,
}

impl QueryResults {
    /// Whether a retry makes sense.
    pub fn is_incomplete(&self) -> bool {
        !self.missing.is_empty()
    }
}

impl Queries {
    /// The queries of a configuration.
    pub fn of(model: &Model) -> Self {
        let key = |command: &'_ Command| {
            (
                command.words.clone(),
                command.user.as_ref().map(|u| (u.user.clone(), u.group.clone())),
            )
        };
        let servers = model.virtual_servers.iter().flat_map(|server| &server.real_servers);
        let misc = servers.flat_map(|server| &server.checkers).filter_map(|it| match &it.kind {
            CheckerKind::Misc(misc) => Some(&misc.command),
            _ => None,
        });
        let tracked: HashSet<&str> =
            model.tracks().flat_map(|it| &it.scripts).map(|it| &*it.name).collect();
        let scripts = model.scripts.iter().filter(|it| tracked.contains(&*it.name));
        let used: HashSet<_> = scripts.map(|it| &it.script).chain(misc).map(key).collect();
        let defined: HashSet<_> = model.scripts.iter().map(|it| &it.script).map(key).collect();
        let mut seen = HashSet::new();
        let commands = keepalived_conf::checks::commands_of(model)
            .filter(|command| seen.insert(key(command)))
            .map(|command| Line {
                words: command.words.clone(),
                user: command.user.as_ref().map(user_name),
                guards: defined.contains(&key(command)) || used.contains(&key(command)),
                is_used: used.contains(&key(command)),
            })
            .collect();
        let global = &model.global;
        let fifos = [&global.notify_fifo, &global.vrrp_notify_fifo, &global.lvs_notify_fifo];
        let default = || UserName { user: Some(DEFAULT_USER.to_owned()), group: None };
        let owner = |fifo: &Fifo| {
            fifo.user.as_ref().or(global.script_user.as_ref()).map_or_else(default, user_name)
        };
        let files = model.vrrp.iter().flat_map(|instance| &instance.key_files);
        let tokens = global.api.token_files();
        let tokens: Vec<_> = tokens.map(|(keyword, it)| (keyword.to_owned(), it.clone())).collect();
        let tls = global.api.tls_files().map(|files| files.map(Clone::clone));
        let files = files.map(|(_, path)| path).chain(tokens.iter().map(|(_, path)| path));
        let files = files.chain(tls.iter().map(|[_, key]| key)).cloned();
        let readers =
            global.api.group.clone().map(|group| UserName { user: None, group: Some(group) });
        Self {
            policy: policy(global),
            commands,
            owners: fifos.into_iter().flatten().map(owner).chain(readers).collect(),
            keys: files.collect::<BTreeSet<_>>().into_iter().collect(),
            tokens,
            tls,
        }
    }

    /// Only the queries for tokens of the API.
    #[must_use]
    pub fn for_tokens(&self) -> Self {
        let keys = self.keys.iter().filter(|it| self.keyword_of_token(it).is_some());
        Self { keys: keys.cloned().collect(), tokens: self.tokens.clone(), ..Self::default() }
    }

    /// Whether there are no queries.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.owners.is_empty() && self.keys.is_empty()
    }

    /// Whether this configuration already has a check of the `next` one, with the same user and policy.
    pub fn has_check(&self, check: &Unusable, next: &Self) -> bool {
        self.policy == next.policy
            && check.line.as_ref().is_some_and(|line| self.commands.contains(line))
    }

    /// Queries this machine, which may be slow. `report` gets the results so far before each script whose user must be
    /// looked up, and all results at the end.
    pub fn run(&self, mut report: impl FnMut(&HostData)) {
        let system = RealSystem { memberships: self.policy.supplementary_groups };
        let recorder = Recorder::new(&system);
        report(&recorder.found.borrow());
        for path in &self.keys {
            let key = match (self.keyword_of_token(path), &self.tls) {
                (Some(_), _) => token(path),
                (None, Some([certificate, key])) if key == path => tls_identity(certificate, key),
                (None, _) => read_key(path),
            };
            let key = key.map_err(|error| error.to_string());
            recorder.found.borrow_mut().keys.insert(path.clone(), key);
        }
        report(&recorder.found.borrow());
        let mut names = 0;
        for command in &self.commands {
            self.resolve_line(command, &recorder);
            let found = recorder.found.borrow();
            if names != found.users.len() + found.groups.len() {
                names = found.users.len() + found.groups.len();
                report(&found);
            }
        }
        self.look_up_owners(&recorder);
        report(&recorder.found.borrow());
    }

    /// Combines the current results with earlier ones (`before`) for what is missing.
    pub fn merge_results(&self, now: &HostData, before: &HostData) -> QueryResults {
        let with_fallback = WithEarlierResults::new(now, before);
        let recorder = Recorder::new(&with_fallback);
        let (mut problems, mut unusable) = (BTreeSet::new(), Vec::new());
        for command in &self.commands {
            // Earlier results for files are used only if the program cannot be found now: it may
            // have moved to another directory of the search path.
            with_fallback.files.set(false);
            with_fallback.files.set(self.resolve_line(command, &with_fallback).command.is_none());
            if let Some(finding) =
                self.resolve_line(command, &recorder).refusal().map(|it| it.public(&self.policy))
            {
                problems.extend(finding.is_transient().then(|| finding.to_string()));
                if command.guards {
                    let name = program_name(command.words.first().map_or("", String::as_str));
                    let what = format!("the check {name} cannot be run");
                    unusable.push(Unusable {
                        what,
                        why: finding.to_string(),
                        is_used: command.is_used,
                        line: Some(command.clone()),
                    });
                }
            }
        }
        self.look_up_owners(&recorder);
        let mut outside = recorder.found.into_inner();
        let mut kept = with_fallback.kept.into_inner();
        for path in &self.keys {
            // Do not show the path: the token itself may have been configured in place of its file.
            let name = match self.keyword_of_token(path) {
                Some(keyword) => format!("of {keyword}").into(),
                None => path.to_string_lossy(),
            };
            let key = match (now.key(path), before.key(path)) {
                (Err(reason), Ok(last)) => {
                    // A lookup that has timed out says nothing about the file.
                    let is_gone = now.keys.contains_key(path) || before.revoked.contains(path);
                    if is_gone && self.keyword_of_token(path).is_some() {
                        outside.revoked.insert(path.clone());
                        kept.push(format!("key {name}: {reason}; the token is revoked"));
                    } else {
                        kept.push(format!("key {name}: {reason}; keeping the previous key"));
                    }
                    Ok(last.clone())
                }
                (found, _) => found.cloned().map_err(str::to_owned),
            };
            if let Err(reason) = &key {
                problems.insert(format!("key {name}: {reason}"));
                unusable.push(Unusable {
                    what: format!("key {name}"),
                    why: reason.clone(),
                    is_used: true,
                    line: None,
                });
            }
            outside.keys.insert(path.clone(), key);
        }
        problems.extend(kept.iter().cloned());
        QueryResults { outside, kept, unusable, missing: problems }
    }

    fn keyword_of_token(&self, path: &Path) -> Option<&str> {
        self.tokens.iter().find(|(_, it)| it == path).map(|(keyword, _)| &**keyword)
    }

    fn resolve_line(&self, line: &Line, system: &dyn FileSystem) -> Resolved {
        resolve(&line.words, line.user.as_ref(), &self.policy, system)
    }

    fn look_up_owners(&self, system: &dyn FileSystem) {
        for owner in &self.owners {
            // Errors are reported where the results are used.
            let _ = owner.user.as_deref().map(|name| system.user(name));
            let _ = owner.group.as_deref().map(|name| system.group(name));
        }
    }
}

/// For a repeated query: if root runs scripts because there was no default user, a newly created one is left out of
/// `now`. Otherwise checks that need root would fail on all nodes without a reload. `problems` is [`QueryResults::missing`]
/// of `before`.
pub fn keep_default_user(now: &mut HostData, before: &HostData, problems: &BTreeSet<String>) {
    let is_awaited = problems.contains(&Finding::UnknownUser(DEFAULT_USER.to_owned()).to_string());
    if !is_awaited && before.users.get(DEFAULT_USER) == Some(&None) {
        now.users.insert(DEFAULT_USER.to_owned(), None);
    }
}

/// Queries another system, each item once, and records the results.
struct Recorder<'a> {
    system: &'a dyn FileSystem,
    found: RefCell<HostData>,
}

impl<'a> Recorder<'a> {
    fn new(system: &'a dyn FileSystem) -> Self {
        let text = |path: PathBuf| PathBuf::from(path.to_string_lossy().into_owned());
        let found = HostData {
            own_ids: system.own_ids(),
            keeps_user: system.keeps_user(),
            current_dir: text(system.current_dir()),
            search_path: system.search_path().into_iter().map(text).collect(),
            ..HostData::default()
        };
        Self { system, found: RefCell::new(found) }
    }
}

impl FileSystem for Recorder<'_> {
    fn lstat(&self, path: &Path) -> io::Result<Metadata> {
        let mut found = self.found.borrow_mut();
        if !found.files.contains_key(path) {
            let result = match self.system.lstat(path) {
                // A path that is not UTF-8 cannot be serialised.
                Ok(Metadata { kind: Kind::Link(to), .. }) if to.to_str().is_none() => {
                    Err(MetadataError::Unreadable("its target is not valid UTF-8".to_owned()))
                }
                Ok(result) => Ok(result),
                Err(error) => Err(match error.kind() {
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {
                        MetadataError::Missing
                    }
                    _ => MetadataError::Unreadable(error.to_string()),
                }),
            };
            found.files.insert(path.to_owned(), result);
        }
        found.lstat(path)
    }

    fn user(&self, name: &str) -> io::Result<Option<UserEntry>> {
        if let Some(known) = self.found.borrow().users.get(name) {
            return Ok(known.clone());
        }
        let result = self.system.user(name)?;
        self.found.borrow_mut().users.insert(name.to_owned(), result.clone());
        Ok(result)
    }

    fn group(&self, name: &str) -> io::Result<Option<u32>> {
        if let Some(known) = self.found.borrow().groups.get(name) {
            return Ok(*known);
        }
        let result = self.system.group(name)?;
        self.found.borrow_mut().groups.insert(name.to_owned(), result);
        Ok(result)
    }

    fn own_ids(&self) -> (u32, u32) {
        self.found.borrow().own_ids
    }

    fn keeps_user(&self) -> bool {
        self.found.borrow().keeps_user
    }

    fn current_dir(&self) -> PathBuf {
        self.found.borrow().current_dir.clone()
    }

    fn search_path(&self) -> Vec<PathBuf> {
        self.found.borrow().search_path.clone()
    }
}

/// Uses recorded results. Missing ones are errors.
impl FileSystem for HostData {
    fn lstat(&self, path: &Path) -> io::Result<Metadata> {
        match self.files.get(path) {
            Some(Ok(found)) => Ok(found.clone()),
            Some(Err(MetadataError::Missing)) => {
                Err(io::Error::new(io::ErrorKind::NotFound, "it does not exist"))
            }
            Some(Err(MetadataError::Unreadable(reason))) => Err(io::Error::other(reason.clone())),
            None => Err(lookup_timeout()),
        }
    }

    fn user(&self, name: &str) -> io::Result<Option<UserEntry>> {
        self.users.get(name).cloned().ok_or_else(lookup_timeout)
    }

    fn group(&self, name: &str) -> io::Result<Option<u32>> {
        self.groups.get(name).copied().ok_or_else(lookup_timeout)
    }

    fn own_ids(&self) -> (u32, u32) {
        self.own_ids
    }

    fn keeps_user(&self) -> bool {
        self.keeps_user
    }

    fn current_dir(&self) -> PathBuf {
        self.current_dir.clone()
    }

    fn search_path(&self) -> Vec<PathBuf> {
        self.search_path.clone()
    }
}

fn lookup_timeout() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the lookup timed out")
}

/// The current results, and earlier ones for what is missing now.
struct WithEarlierResults<'a> {
    now: &'a HostData,
    before: &'a HostData,
    /// Whether earlier results are also used for files, or only for users and groups.
    files: Cell<bool>,
    /// The earlier results that were used.
    kept: RefCell<Vec<String>>,
    kept_files: RefCell<Vec<PathBuf>>,
}

impl<'a> WithEarlierResults<'a> {
    fn new(now: &'a HostData, before: &'a HostData) -> Self {
        let (kept, kept_files) = (RefCell::default(), RefCell::default());
        Self { now, before, files: Cell::new(true), kept, kept_files }
    }

    fn keep(&self, text: String) {
        let mut kept = self.kept.borrow_mut();
        if !kept.contains(&text) {
            kept.push(text);
        }
    }

    fn name<T: Clone>(
        &self,
        what: &str,
        now: io::Result<Option<T>>,
        before: Option<&Option<T>>,
    ) -> io::Result<Option<T>> {
        let reason = match &now {
            Ok(Some(_)) => return now,
            Ok(None) => "no longer exists".to_owned(),
            Err(error) => format!("cannot be looked up ({error})"),
        };
        let Some(Some(last)) = before else { return now };
        self.keep(format!("{what} {reason}; using the last known ID"));
        Ok(Some(last.clone()))
    }
}

impl FileSystem for WithEarlierResults<'_> {
    fn lstat(&self, path: &Path) -> io::Result<Metadata> {
        let now = self.now.lstat(path);
        let (Err(error), true, Some(Ok(last))) =
            (&now, self.files.get(), self.before.files.get(path))
        else {
            return now;
        };
        let mut files = self.kept_files.borrow_mut();
        // Report a directory once, not each file in it.
        if !files.iter().any(|known| path.starts_with(known)) {
            self.keep(format!("{}: {error}; assuming that it is unchanged", path.display()));
            files.push(path.to_owned());
        }
        Ok(last.clone())
    }

    fn user(&self, name: &str) -> io::Result<Option<UserEntry>> {
        self.name(&format!("user {name}"), self.now.user(name), self.before.users.get(name))
    }

    fn group(&self, name: &str) -> io::Result<Option<u32>> {
        self.name(&format!("group {name}"), self.now.group(name), self.before.groups.get(name))
    }

    fn own_ids(&self) -> (u32, u32) {
        self.now.own_ids
    }

    fn keeps_user(&self) -> bool {
        self.now.keeps_user
    }

    fn current_dir(&self) -> PathBuf {
        self.now.current_dir.clone()
    }

    fn search_path(&self) -> Vec<PathBuf> {
        self.now.search_path.clone()
    }
}

/// The key of `auth_hmac` that a file holds. One final newline is not part of it. The key may be binary, and
/// must be the one that Keepalived reads, so it is not decoded.
fn read_key(path: &Path) -> io::Result<Secret> {
    let mut bytes = Vec::new();
    let limit = *HmacKey::LENGTHS.end() as u64 + 2;
    sys::fsafe::open(path)?.take(limit).read_to_end(&mut bytes)?;
    if bytes.last() == Some(&b'\n') {
        bytes.pop();
    }
    secret(bytes)
}

fn secret(bytes: Vec<u8>) -> io::Result<Secret> {
    if HmacKey::LENGTHS.contains(&bytes.len()) {
        return Ok(Secret::new(bytes));
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "a key must have 32 to 64 bytes"))
}

/// The token of the API that a file holds, without surrounding white space.
///
/// # Errors
/// The file is missing, holds no token, or is accessible to other users.
pub fn token(path: &Path) -> io::Result<Secret> {
    check_private(path)?;
    secret(sys::fsafe::read_text(path)?.trim_ascii().to_vec())
}

/// The key and the certificates of the API in PEM format. They are one value, so that a renewal that has replaced only
/// one file leaves the previous pair in use.
fn tls_identity(certificate: &Path, key: &Path) -> io::Result<Secret> {
    check_private(key)?;
    tls::identity_pem(certificate, key).map(Secret::new).map_err(io::Error::other)
}

/// Refuses a file that other users can access.
fn check_private(path: &Path) -> io::Result<()> {
    let mode = std::fs::metadata(path)?.permissions().mode();
    match mode & 0o007 {
        0 => Ok(()),
        _ => Err(io::Error::other(format!(
            "other users can access it: chmod 600 {}",
            path.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, set_permissions};

    use super::*;

    #[test]
    fn a_token_is_text_and_a_vrrp_key_is_bytes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let wanted = "0123456789abcdef".repeat(4);
        let saved = format!("\u{feff}{wanted}\r\n");
        let utf16 = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [utf16, saved.into_bytes()] {
            std::fs::write(file.path(), bytes).unwrap();
            assert_eq!(token(file.path()).unwrap().bytes(), wanted.as_bytes());
        }
        let key = b"\xff\xfe\0\r".repeat(8);
        std::fs::write(file.path(), &key).unwrap();
        assert_eq!(read_key(file.path()).unwrap().bytes(), key);
    }

    #[test]
    fn a_token_is_revoked_until_its_file_is_read_again() {
        let path = PathBuf::from("/token");
        let mut model = Model::default();
        model.global.api.token = Some(path.clone());
        let (present, missing) = (Some(Ok(Secret::new("a"))), Some(Err("it is gone".to_owned())));
        let timed_out = None;
        let mut before = HostData::default();
        for (step, (result, is_revoked)) in [
            (&present, false),
            (&timed_out, false),
            (&missing, true),
            (&timed_out, true),
            (&missing, true),
            (&present, false),
        ]
        .into_iter()
        .enumerate()
        {
            let mut now = HostData::default();
            now.keys.extend(result.clone().map(|it| (path.clone(), it)));
            let settled = Queries::of(&model).merge_results(&now, &before);
            assert_eq!(settled.outside.revoked.contains(&path), is_revoked, "step {step}");
            assert!(settled.unusable.is_empty(), "step {step} would refuse the reload");
            before = settled.outside;
        }
    }

    #[test]
    fn world_readable_token_file_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (mode, is_private) in [(0o600, true), (0o640, true), (0o644, false)] {
            set_permissions(file.path(), Permissions::from_mode(mode)).unwrap();
            assert_eq!(check_private(file.path()).is_ok(), is_private, "{mode:o}");
        }
    }
}
