//! Records all files and system data that were read for a haproxy.cfg, so that the worker, which
//! cannot open files once it serves, can parse the same configuration again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use findings::files::ReadError;
use haproxy_cfg::{Environment, System};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use status::daemon::ConfigurationFile;

use super::history::is_configuration;

/// Questions and their answers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    files: BTreeMap<PathBuf, Result<Content, Unread>>,
    folders: BTreeMap<PathBuf, Option<Vec<PathBuf>>>,
    variables: BTreeMap<String, Option<String>>,
    users: BTreeMap<String, Option<u32>>,
    groups: BTreeMap<String, Option<u32>>,
    hosts: BTreeMap<String, Vec<IpAddr>>,
    host_name: String,
    real_paths: BTreeMap<PathBuf, PathBuf>,
}

/// What a file holds. It is passed in one piece: a plain `Vec<u8>` goes byte by byte, and maps may have hundreds of megabytes.
#[derive(Clone, Debug, PartialEq)]
struct Content(Vec<u8>);

impl Serialize for Content {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Content {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // The program before hands its record on as JSON, where it is a list of numbers.
        match deserializer.is_human_readable() {
            true => Vec::deserialize(deserializer).map(Self),
            false => <&[u8]>::deserialize(deserializer).map(|bytes| Self(bytes.to_vec())),
        }
    }
}

/// A serialisable [`ReadError`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Unread {
    Missing,
    Directory,
    NotRegular,
    TooLarge,
    Other(String),
}

impl From<ReadError> for Unread {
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

impl From<Unread> for ReadError {
    fn from(error: Unread) -> Self {
        match error {
            Unread::Missing => Self::Missing,
            Unread::Directory => Self::Directory,
            Unread::NotRegular => Self::NotRegular,
            Unread::TooLarge => Self::TooLarge,
            Unread::Other(reason) => Self::Other(reason),
        }
    }
}

impl Record {
    /// Total size of all files in bytes.
    pub(super) fn size(&self) -> usize {
        self.files.values().flatten().map(|it| it.0.len()).sum()
    }

    /// The files of the configuration itself, in the order of their names. `given`: the files and folders
    /// on the command line.
    pub(super) fn configuration(&self, given: &[PathBuf]) -> Vec<ConfigurationFile> {
        let mut all = Vec::new();
        for (file, text) in &self.files {
            if let Ok(Content(text)) = text
                && is_configuration(file, given)
                && let Ok(text) = textfile::decode(text)
            {
                let text = String::from_utf8_lossy(&text).into_owned();
                all.push(ConfigurationFile { path: file.display().to_string(), text });
            }
        }
        all
    }

    /// A copy for [`Self::refresh`], without the contents that this replaces.
    pub(super) fn outline(&self, given: &[PathBuf]) -> Self {
        let files = self.files.iter().map(|(file, text)| {
            let is_kept = is_configuration(file, given);
            (file.clone(), if is_kept { text.clone() } else { Err(Unread::Missing) })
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
        }
    }

    /// Reads certificates, maps and other files that the configuration names again. `given`: the files and folders on
    /// the command line.
    pub(super) fn refresh(&mut self, given: &[PathBuf]) {
        for (path, entries) in &mut self.folders {
            if !given.contains(path) {
                *entries = System.folder(path);
            }
        }
        for (file, text) in &mut self.files {
            if !is_configuration(file, given) {
                *text = System.read(file).map(Content).map_err(Unread::from);
            }
        }
        for (path, real) in &mut self.real_paths {
            *real = System.real_path(path);
        }
    }

    /// Whether files and folders hold the same in both.
    pub(super) fn has_files_of(&self, other: &Self) -> bool {
        self.files == other.files && self.folders == other.folders
    }

    /// A file has another content now, by whichever path it is read.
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
        let answer = self.files.get(path).cloned().unwrap_or(Err(Unread::Missing));
        answer.map(|it| it.0).map_err(ReadError::from)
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
}

/// A refreshed record, and the disk for what its folders and lists did not name before.
#[derive(Debug)]
pub(super) struct Renewed<'a> {
    pub(super) record: &'a Record,
    /// The files and folders on the command line.
    pub(super) given: &'a [PathBuf],
}

impl Environment for Renewed<'_> {
    fn seconds(&self) -> Option<i64> {
        System.seconds()
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        let is_known = self.record.files.contains_key(path) || is_configuration(path, self.given);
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
}

/// Asks the running system, or another world, and records the answers.
#[derive(Debug)]
pub(super) struct Recorder<W = System> {
    world: W,
    record: RefCell<Record>,
}

impl Default for Recorder {
    fn default() -> Self {
        Self::new(System)
    }
}

impl<W> Recorder<W> {
    /// Asks this one.
    pub(super) fn new(world: W) -> Self {
        Self { world, record: RefCell::default() }
    }

    /// What was asked.
    pub(super) fn into_record(self) -> Record {
        self.record.into_inner()
    }
}

impl<W: Environment> Environment for Recorder<W> {
    fn seconds(&self) -> Option<i64> {
        self.world.seconds()
    }

    fn has_namespace(&self, name: &str) -> bool {
        self.world.has_namespace(name)
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        let answer = self.world.read(path);
        let kept = answer.clone().map(Content).map_err(Unread::from);
        self.record.borrow_mut().files.insert(path.into(), kept);
        answer
    }

    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>> {
        let answer = self.world.folder(path);
        self.record.borrow_mut().folders.insert(path.into(), answer.clone());
        answer
    }

    fn real_path(&self, path: &Path) -> PathBuf {
        let answer = self.world.real_path(path);
        self.record.borrow_mut().real_paths.insert(path.into(), answer.clone());
        answer
    }

    fn variable(&self, name: &str) -> Option<String> {
        let answer = self.world.variable(name);
        self.record.borrow_mut().variables.insert(name.into(), answer.clone());
        answer
    }

    fn user(&self, name: &str) -> Option<u32> {
        let answer = self.world.user(name);
        self.record.borrow_mut().users.insert(name.into(), answer);
        answer
    }

    fn group(&self, name: &str) -> Option<u32> {
        let answer = self.world.group(name);
        self.record.borrow_mut().groups.insert(name.into(), answer);
        answer
    }

    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        let answer = self.world.addresses(host);
        let mut record = self.record.borrow_mut();
        let kept = record.hosts.entry(host.into()).or_default();
        // The worker gets one answer for all lines with this name: a failure must not replace what earlier ones have got.
        if !answer.is_empty() {
            *kept = answer;
        }
        kept.clone()
    }

    fn host_name(&self) -> String {
        let answer = self.world.host_name();
        self.record.borrow_mut().host_name.clone_from(&answer);
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_keeps_its_address_when_a_later_look_up_fails() {
        let address = IpAddr::from([198, 51, 100, 1]);
        let mut recorder = Recorder::new(Record::default());
        assert!(recorder.addresses("web").is_empty());
        recorder.world.hosts.insert("web".to_owned(), vec![address]);
        assert_eq!(recorder.addresses("web"), [address]);
        recorder.world.hosts.clear();
        assert_eq!(recorder.addresses("web"), [address]);
        assert_eq!(recorder.into_record().addresses("web"), [address]);
    }

    #[test]
    fn a_record_answers_as_the_system_did() {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml");
        let folder = file.parent().unwrap();
        let recorder = Recorder::default();
        let asked = |world: &dyn Environment| {
            (
                world.read(&file).map(|bytes| bytes.len()),
                world.read(folder),
                world.read(Path::new("/no/such/file")),
                world.folder(folder),
                (world.variable("PATH"), world.user("root"), world.group("nobody-has-this")),
                (world.addresses("127.0.0.1"), world.host_name()),
            )
        };
        let answers = asked(&recorder);
        assert!(answers.0.is_ok() && answers.1 == Err(ReadError::Directory));
        let bytes = postcard::to_stdvec(&recorder.into_record()).unwrap();
        let record: Record = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(asked(&record), answers);
    }

    /// Other versions of the program read and write it so.
    #[test]
    fn a_file_is_passed_as_a_list_of_its_bytes() {
        let bytes: Vec<u8> = (0..=255).collect();
        let passed = postcard::to_stdvec(&bytes).unwrap();
        assert_eq!(postcard::to_stdvec(&Content(bytes.clone())).unwrap(), passed);
        assert_eq!(postcard::from_bytes::<Content>(&passed).unwrap(), Content(bytes.clone()));
        let passed = serde_json::to_vec(&bytes).unwrap();
        assert_eq!(serde_json::to_vec(&Content(bytes.clone())).unwrap(), passed);
        assert_eq!(serde_json::from_slice::<Content>(&passed).unwrap(), Content(bytes));
    }

    #[test]
    fn certificates_and_maps_are_renewed_and_the_configuration_stays() {
        let folder = std::env::temp_dir().join(format!("standfast-record-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let [text, map] = ["haproxy.cfg", "hosts.map"].map(|name| folder.join(name));
        let write = |content| [&text, &map].map(|file| std::fs::write(file, content).unwrap());
        write("old");
        let recorder = Recorder::default();
        let read = |world: &dyn Environment| [&text, &map].map(|file| world.read(file).unwrap());
        read(&recorder);
        let (record, given) = (recorder.into_record(), [text.clone()]);
        let mut fresh = record.outline(&given);
        fresh.refresh(&given);
        assert!(fresh.has_files_of(&record));
        write("new");
        fresh.refresh(&given);
        assert!(!fresh.has_files_of(&record));
        write("not read again");
        let renewed = Renewed { record: &fresh, given: &given };
        assert_eq!(read(&renewed), [b"old", b"new"]);
        std::fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn a_worker_gets_a_file_whose_name_is_no_utf8() {
        use std::os::unix::ffi::OsStrExt as _;
        let folder = std::env::temp_dir().join(format!("standfast-latin-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join(std::ffi::OsStr::from_bytes(b"m\xfcller.pem")), "text").unwrap();
        let read =
            |world: &dyn Environment| world.read(&world.folder(&folder).unwrap()[0]).unwrap();
        let recorder = Recorder::default();
        read(&recorder);
        std::fs::remove_dir_all(&folder).unwrap();
        let bytes = postcard::to_stdvec(&recorder.into_record()).unwrap();
        assert_eq!(read(&postcard::from_bytes::<Record>(&bytes).unwrap()), b"text");
    }
}
