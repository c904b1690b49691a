//! Records all files and system data that were read for a haproxy.cfg, so that the worker, which
//! cannot open files once it serves, can parse the same configuration again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use control::daemon::ConfigurationFile;
use findings::files::ReadError;
use haproxy_cfg::{Environment, PassphraseCommand, System};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::options::is_configuration;

/// The result of every lookup that the parser made.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    files: BTreeMap<PathBuf, Result<Content, RecordedError>>,
    folders: BTreeMap<PathBuf, Option<Vec<PathBuf>>>,
    variables: BTreeMap<String, Option<String>>,
    users: BTreeMap<String, Option<u32>>,
    groups: BTreeMap<String, Option<u32>>,
    hosts: BTreeMap<String, Vec<IpAddr>>,
    host_name: String,
    real_paths: BTreeMap<PathBuf, PathBuf>,
    /// The output of `ssl-passphrase-cmd`, by key file.
    #[serde(default)]
    passphrases: BTreeMap<PathBuf, Content>,
}

/// A file's content. It is serialized in one piece: a plain `Vec<u8>` goes byte by byte, and maps may have hundreds of
/// megabytes.
#[derive(Clone, PartialEq)]
struct Content(Vec<u8>);

/// The content may be a key or a passphrase.
impl std::fmt::Debug for Content {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} bytes", self.0.len())
    }
}

impl Serialize for Content {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Content {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // The previous binary hands its record over as JSON, where content is a list of numbers.
        match deserializer.is_human_readable() {
            true => Vec::deserialize(deserializer).map(Self),
            false => <&[u8]>::deserialize(deserializer).map(|bytes| Self(bytes.to_vec())),
        }
    }
}

/// A serialisable [`ReadError`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum RecordedError {
    Missing,
    Directory,
    NotRegular,
    TooLarge,
    Other(String),
}

impl From<ReadError> for RecordedError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Missing => Self::Missing,
            ReadError::Directory => Self::Directory,
            ReadError::NotRegular => Self::NotRegular,
            ReadError::TooLarge => Self::TooLarge,
            ReadError::Other(reason) => Self::Other(reason),
        }
    }
}

impl From<RecordedError> for ReadError {
    fn from(error: RecordedError) -> Self {
        match error {
            RecordedError::Missing => Self::Missing,
            RecordedError::Directory => Self::Directory,
            RecordedError::NotRegular => Self::NotRegular,
            RecordedError::TooLarge => Self::TooLarge,
            RecordedError::Other(reason) => Self::Other(reason),
        }
    }
}

impl Record {
    /// Total size of all files in bytes.
    pub(super) fn size(&self) -> usize {
        self.files.values().flatten().map(|it| it.0.len()).sum()
    }

    /// The configuration files themselves, sorted by name. `config_paths` are the files and directories on the command
    /// line.
    pub(super) fn configuration(&self, config_paths: &[PathBuf]) -> Vec<ConfigurationFile> {
        let mut all = Vec::new();
        for (file, text) in &self.files {
            if let Ok(Content(text)) = text
                && is_configuration(file, config_paths)
                && let Ok(text) = textfile::decode(text)
            {
                let text = String::from_utf8_lossy(&text).into_owned();
                all.push(ConfigurationFile { path: file.display().to_string(), text });
            }
        }
        all
    }

    /// The directories that were listed.
    pub(super) fn listed_folders(&self) -> impl Iterator<Item = &Path> {
        self.folders.iter().filter(|(_, entries)| entries.is_some()).map(|(path, _)| path.as_path())
    }

    /// The files that were read, and with `None` those that were missing.
    pub(super) fn into_files(self) -> impl Iterator<Item = (PathBuf, Option<Vec<u8>>)> {
        self.files.into_iter().filter_map(|(path, result)| match result {
            Ok(Content(content)) => Some((path, Some(content))),
            Err(RecordedError::Missing) => Some((path, None)),
            Err(_) => None,
        })
    }

    /// A copy for [`Self::refresh`], without the file contents that a refresh replaces.
    pub(super) fn without_auxiliary_files(&self, config_paths: &[PathBuf]) -> Self {
        let files = self.files.iter().map(|(file, text)| {
            let is_kept = is_configuration(file, config_paths);
            (file.clone(), if is_kept { text.clone() } else { Err(RecordedError::Missing) })
        });
        Self {
            files: files.collect(),
            folders: self.folders.clone(),
            variables: self.variables.clone(),
            users: self.users.clone(),
            groups: self.groups.clone(),
            hosts: self.hosts.clone(),
            host_name: self.host_name.clone(),
            real_paths: self.real_paths.clone(),
            passphrases: self.passphrases.clone(),
        }
    }

    /// Rereads the certificates, maps and other files that the configuration names. `config_paths` are the files and
    /// directories on the command line.
    pub(super) fn refresh(&mut self, config_paths: &[PathBuf]) {
        for (path, entries) in &mut self.folders {
            if !config_paths.contains(path) {
                *entries = System.folder(path);
            }
        }
        // No trial precedes this. Loading takes several copies of a file, so a larger share could not be loaded anyway.
        let mut room = sys::memory_limits::room(None).map_or(u64::MAX, |(_, room)| room / 3);
        for (file, text) in &mut self.files {
            if is_configuration(file, config_paths) {
                continue;
            }
            *text = match room.checked_sub(file.metadata().map_or(0, |it| it.len())) {
                Some(rest) => {
                    room = rest;
                    System.read(file).map(Content).map_err(RecordedError::from)
                }
                None => Err(RecordedError::Other("not enough memory".to_owned())),
            };
        }
        for (path, real) in &mut self.real_paths {
            *real = System.real_path(path);
        }
    }

    /// Migrates a record of Standfast 0.1.0, which never looked for the file with the version, and read a configuration
    /// as HAProxy 2.6.12 does.
    pub(super) fn keep_version_of_first_release(&mut self) {
        let entry = self.files.entry(haproxy_cfg::VERSION_RECORD.into());
        entry.or_insert_with(|| Ok(Content(b"2.6.12".to_vec())));
    }

    /// Whether both records have the same file contents and directory entries.
    pub(super) fn has_same_files(&self, other: &Self) -> bool {
        self.files == other.files && self.folders == other.folders
    }

    /// Replaces the content of a file, under every path that resolves to it.
    pub(super) fn rewrite(&mut self, file: &Path, text: &[u8]) {
        let real = self.real_path(file);
        let same = self.real_paths.iter().filter(|(_, it)| **it == real);
        for path in same.map(|(path, _)| path.as_path()).chain([file]) {
            self.files.insert(path.to_owned(), Ok(Content(text.to_vec())));
        }
    }
}

/// Anything that was not recorded does not exist.
impl Environment for Record {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        let result = self.files.get(path).cloned().unwrap_or(Err(RecordedError::Missing));
        result.map(|it| it.0).map_err(ReadError::from)
    }

    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>> {
        self.folders.get(path).cloned().flatten()
    }

    fn real_path(&self, path: &Path) -> PathBuf {
        self.real_paths.get(path).cloned().unwrap_or_else(|| path.to_owned())
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned().flatten()
    }

    fn user(&self, name: &str) -> Option<u32> {
        self.users.get(name).copied().flatten()
    }

    fn group(&self, name: &str) -> Option<u32> {
        self.groups.get(name).copied().flatten()
    }

    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        self.hosts.get(host).cloned().unwrap_or_default()
    }

    fn host_name(&self) -> String {
        self.host_name.clone()
    }

    fn passphrase(&self, _: &PassphraseCommand, key: &Path) -> Result<Vec<u8>, String> {
        let recorded = self.passphrases.get(key).ok_or("was not run for this key")?;
        Ok(recorded.0.clone())
    }
}

/// A record that was just read, by a refresh or a trial. It falls back to the disk for files that are new in its directories and lists.
#[derive(Debug)]
pub(super) struct Refreshed<'a> {
    pub(super) record: &'a Record,
    /// The files and directories on the command line.
    pub(super) config_paths: &'a [PathBuf],
}

impl Environment for Refreshed<'_> {
    fn seconds(&self) -> Option<i64> {
        System.seconds()
    }

    fn has_namespace(&self, name: &str) -> bool {
        System.has_namespace(name)
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        let is_known =
            self.record.files.contains_key(path) || is_configuration(path, self.config_paths);
        if is_known { self.record.read(path) } else { System.read(path) }
    }

    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>> {
        self.record.folders.get(path).cloned().unwrap_or_else(|| System.folder(path))
    }

    fn real_path(&self, path: &Path) -> PathBuf {
        self.record.real_paths.get(path).cloned().unwrap_or_else(|| System.real_path(path))
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.record.variable(name)
    }

    fn user(&self, name: &str) -> Option<u32> {
        self.record.user(name)
    }

    fn group(&self, name: &str) -> Option<u32> {
        self.record.group(name)
    }

    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        self.record.addresses(host)
    }

    fn host_name(&self) -> String {
        self.record.host_name()
    }

    fn passphrase(&self, command: &PassphraseCommand, key: &Path) -> Result<Vec<u8>, String> {
        // The key may have been replaced by one with another passphrase.
        System.passphrase(command, key).or_else(|_| self.record.passphrase(command, key))
    }
}

/// Passes lookups to the running system or another environment, and records the results.
#[derive(Debug)]
pub(super) struct Recorder<E = System> {
    environment: E,
    record: RefCell<Record>,
}

impl Default for Recorder {
    fn default() -> Self {
        Self::new(System)
    }
}

impl<E> Recorder<E> {
    /// Records the lookups in `environment`.
    pub(super) fn new(environment: E) -> Self {
        Self { environment, record: RefCell::default() }
    }

    pub(super) fn into_record(self) -> Record {
        self.record.into_inner()
    }
}

impl<E: Environment> Environment for Recorder<E> {
    fn seconds(&self) -> Option<i64> {
        self.environment.seconds()
    }

    fn has_namespace(&self, name: &str) -> bool {
        self.environment.has_namespace(name)
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        let result = self.environment.read(path);
        let recorded = result.clone().map(Content).map_err(RecordedError::from);
        self.record.borrow_mut().files.insert(path.into(), recorded);
        result
    }

    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>> {
        let result = self.environment.folder(path);
        self.record.borrow_mut().folders.insert(path.into(), result.clone());
        result
    }

    fn real_path(&self, path: &Path) -> PathBuf {
        let result = self.environment.real_path(path);
        self.record.borrow_mut().real_paths.insert(path.into(), result.clone());
        result
    }

    fn variable(&self, name: &str) -> Option<String> {
        let result = self.environment.variable(name);
        self.record.borrow_mut().variables.insert(name.into(), result.clone());
        result
    }

    fn user(&self, name: &str) -> Option<u32> {
        let result = self.environment.user(name);
        self.record.borrow_mut().users.insert(name.into(), result);
        result
    }

    fn group(&self, name: &str) -> Option<u32> {
        let result = self.environment.group(name);
        self.record.borrow_mut().groups.insert(name.into(), result);
        result
    }

    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        let result = self.environment.addresses(host);
        let mut record = self.record.borrow_mut();
        let recorded = record.hosts.entry(host.into()).or_default();
        // The worker gets one result for all lines with this host name, so a failed lookup must not replace an earlier
        // success.
        if !result.is_empty() {
            *recorded = result;
        }
        recorded.clone()
    }

    fn host_name(&self) -> String {
        let result = self.environment.host_name();
        self.record.borrow_mut().host_name.clone_from(&result);
        result
    }

    fn passphrase(&self, command: &PassphraseCommand, key: &Path) -> Result<Vec<u8>, String> {
        let output = self.environment.passphrase(command, key)?;
        self.record.borrow_mut().passphrases.insert(key.into(), Content(output.clone()));
        Ok(output)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_keeps_its_address_when_a_later_lookup_fails() {
        let address = IpAddr::from([198, 51, 100, 1]);
        let mut recorder = Recorder::new(Record::default());
        assert!(recorder.addresses("web").is_empty());
        recorder.environment.hosts.insert("web".to_owned(), vec![address]);
        assert_eq!(recorder.addresses("web"), [address]);
        recorder.environment.hosts.clear();
        assert_eq!(recorder.addresses("web"), [address]);
        assert_eq!(recorder.into_record().addresses("web"), [address]);
    }

    #[test]
    fn record_of_the_first_release_keeps_the_meaning_of_2_6() {
        let migrated_version = |mut record: Record| {
            record.keep_version_of_first_release();
            haproxy_cfg::Version::of(&record).to_string()
        };
        assert_eq!(migrated_version(Record::default()), "2.6.12");
        let recorder = Recorder::new(haproxy_cfg::Memory::new());
        assert_eq!(haproxy_cfg::Version::of(&recorder).to_string(), "3.4.0");
        assert_eq!(migrated_version(recorder.into_record()), "3.4.0");
    }

    #[test]
    fn record_replays_the_results_of_the_system() {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml");
        let folder = file.parent().unwrap();
        let recorder = Recorder::default();
        let query = |environment: &dyn Environment| {
            (
                environment.read(&file).map(|bytes| bytes.len()),
                environment.read(folder),
                environment.read(Path::new("/no/such/file")),
                environment.folder(folder),
                (
                    environment.variable("PATH"),
                    environment.user("root"),
                    environment.group("nobody-has-this"),
                ),
                (environment.addresses("127.0.0.1"), environment.host_name()),
            )
        };
        let results = query(&recorder);
        assert!(results.0.is_ok() && results.1 == Err(ReadError::Directory));
        let bytes = postcard::to_stdvec(&recorder.into_record()).unwrap();
        let record: Record = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(query(&record), results);
    }

    /// Other releases read and write this encoding.
    #[test]
    fn file_content_is_encoded_as_a_list_of_bytes() {
        let bytes: Vec<u8> = (0..=255).collect();
        let encoded = postcard::to_stdvec(&bytes).unwrap();
        assert_eq!(postcard::to_stdvec(&Content(bytes.clone())).unwrap(), encoded);
        assert_eq!(postcard::from_bytes::<Content>(&encoded).unwrap(), Content(bytes.clone()));
        let encoded = serde_json::to_vec(&bytes).unwrap();
        assert_eq!(serde_json::to_vec(&Content(bytes.clone())).unwrap(), encoded);
        assert_eq!(serde_json::from_slice::<Content>(&encoded).unwrap(), Content(bytes));
    }

    #[test]
    fn refresh_rereads_maps_but_not_the_configuration() {
        let folder = std::env::temp_dir().join(format!("standfast-record-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let [text, map] = ["haproxy.cfg", "hosts.map"].map(|name| folder.join(name));
        let write = |content| [&text, &map].map(|file| std::fs::write(file, content).unwrap());
        write("old");
        let recorder = Recorder::default();
        let read = |environment: &dyn Environment| {
            [&text, &map].map(|file| environment.read(file).unwrap())
        };
        read(&recorder);
        let (record, config_paths) = (recorder.into_record(), [text.clone()]);
        let mut fresh = record.without_auxiliary_files(&config_paths);
        fresh.refresh(&config_paths);
        assert!(fresh.has_same_files(&record));
        write("new");
        fresh.refresh(&config_paths);
        assert!(!fresh.has_same_files(&record));
        write("not read again");
        let refreshed = Refreshed { record: &fresh, config_paths: &config_paths };
        assert_eq!(read(&refreshed), [b"old", b"new"]);
        std::fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn file_name_that_is_not_utf8_is_recorded() {
        use std::os::unix::ffi::OsStrExt as _;
        let folder = std::env::temp_dir().join(format!("standfast-latin-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join(std::ffi::OsStr::from_bytes(b"m\xfcller.pem")), "text").unwrap();
        let read = |environment: &dyn Environment| {
            environment.read(&environment.folder(&folder).unwrap()[0]).unwrap()
        };
        let recorder = Recorder::default();
        read(&recorder);
        std::fs::remove_dir_all(&folder).unwrap();
        let bytes = postcard::to_stdvec(&recorder.into_record()).unwrap();
        assert_eq!(read(&postcard::from_bytes::<Record>(&bytes).unwrap()), b"text");
    }
}
