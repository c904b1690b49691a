//! `track_file`: an integer in a file.

use std::fs::OpenOptions;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use keepalived_conf::model::TrackFile;
use nix::fcntl::OFlag;

use crate::event::{FileContent, TrackKind, TrackerDetail, TrackerId, TrackerReport, TrackerState};
use crate::settings::ConfigReason;

/// Maximum number of bytes read from a file.
const MAX_BYTES: u64 = 128;

/// How certain it is that the file is not being written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// The file has just changed.
    Fresh,
    /// The file has not changed for a while.
    Confirmed,
    /// No change was reported. `slow_command > FILE` may keep the file empty indefinitely.
    Unprompted,
}

/// The result of reading a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReadResult {
    /// The same value.
    Unchanged,
    /// The first value or a different one.
    Changed(TrackerReport),
    /// The file may be in the middle of an update: read it again soon.
    Unconfirmed,
}

/// A track file and its value.
#[derive(Debug)]
pub(crate) struct FileTracker {
    config: TrackFile,
    value: Option<i64>,
    content: Option<FileContent>,
}

impl FileTracker {
    pub(crate) fn new(config: TrackFile) -> Self {
        Self { config, value: None, content: None }
    }

    pub(crate) fn config(&self) -> &TrackFile {
        &self.config
    }

    pub(crate) fn value(&self) -> Option<i64> {
        self.value
    }

    /// Whether the last read failed.
    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self.content, Some(FileContent::Unreadable(_)))
    }

    /// Sets the value of an earlier definition, which stays while the file is invalid.
    pub(crate) fn carry_over(&mut self, value: Option<i64>) {
        self.value = value;
    }

    /// `init_file`: creates the file. It is overwritten, if configured, only when the daemon starts: later it holds a
    /// value that the operator has written, and that the other role may use too.
    ///
    /// # Errors
    /// The system's error. A link in the last component is not followed.
    pub(crate) fn write_initial(&self, reason: ConfigReason) -> io::Result<()> {
        let Some(init) = self.config.init else { return Ok(()) };
        let overwrite = match reason {
            ConfigReason::Start => init.overwrite,
            ConfigReason::Reload => false,
            ConfigReason::Resume => return Ok(()),
        };
        let mut options = OpenOptions::new();
        options
            .write(true)
            // `umask` restricts this.
            .mode(0o666)
            .custom_flags((OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits());
        if overwrite {
            options.create(true).truncate(true);
        } else {
            options.create_new(true);
        }
        let value = init.value.clamp(i32::MIN.into(), i32::MAX.into());
        match options.open(&self.config.path) {
            Ok(mut file) => file.write_all(format!("{value}\n").as_bytes()),
            Err(error) if !overwrite && error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Reads the file; reports the value if it changed or is the first.
    ///
    /// A file that has become empty is probably being written (`echo 5 > FILE` truncates it first), and a missing one
    /// may be being replaced, alone or with its directory. Both count only with [`Reading::Confirmed`].
    pub(crate) fn read(&mut self, reading: Reading) -> ReadResult {
        let (found, content) = match read_start(&self.config.path) {
            // A resource shortage says nothing about the value. The file is polled like any unreadable one.
            Err(error) if sys::script::is_shortage(&error) => {
                self.content = Some(FileContent::Unreadable(error.to_string()));
                return ReadResult::Unchanged;
            }
            read => value_of(read),
        };
        if matches!(content, FileContent::Empty) && reading == Reading::Unprompted {
            return ReadResult::Unchanged;
        }
        if matches!(content, FileContent::Empty | FileContent::Missing)
            && reading != Reading::Confirmed
            && self.value.is_some_and(|value| value != 0)
        {
            return ReadResult::Unconfirmed;
        }
        // A number out of range does not change the value.
        let value = found.or(self.value).unwrap_or(0);
        let first = self.value.is_none();
        let is_changed = self.content.is_none() || self.value != Some(value);
        self.value = Some(value);
        self.content = Some(content.clone());
        if !is_changed {
            return ReadResult::Unchanged;
        }
        ReadResult::Changed(TrackerReport {
            id: TrackerId { kind: TrackKind::File, name: self.config.name.text.clone() },
            state: TrackerState::Value(value),
            first,
            detail: TrackerDetail::File { path: self.config.path.clone(), content },
        })
    }
}

/// The value and content of a file; `None` keeps the previous value.
fn value_of(read: io::Result<Vec<u8>>) -> (Option<i64>, FileContent) {
    match read {
        Ok(bytes) => parse(&bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => (Some(0), FileContent::Missing),
        Err(error) => (Some(0), FileContent::Unreadable(error.to_string())),
    }
}

fn read_start(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    sys::fsafe::open(path)?.take(MAX_BYTES).read_to_end(&mut bytes)?;
    // Anything after the number is ignored, including the NUL of a C string, so that it cannot hide a fault.
    Ok(textfile::decode(&bytes).unwrap_or_else(textfile::NulByte::into_bytes))
}

/// Parses a number like C's `strtol` with base 0, as Keepalived does: `0x` is hexadecimal, a
/// leading `0` octal, and text after the number is ignored.
fn parse(bytes: &[u8]) -> (Option<i64>, FileContent) {
    let text = String::from_utf8_lossy(bytes);
    let text = text.trim();
    if text.is_empty() {
        return (Some(0), FileContent::Empty);
    }
    let (negative, unsigned) = match text.strip_prefix(['-', '+']) {
        Some(rest) => (text.starts_with('-'), rest),
        None => (false, text),
    };
    let hexadecimal = unsigned
        .strip_prefix("0x")
        .or_else(|| unsigned.strip_prefix("0X"))
        .filter(|rest| rest.starts_with(|c: char| c.is_ascii_hexdigit()));
    let (digits, radix) = match hexadecimal {
        Some(rest) => (rest, 16),
        None if unsigned.starts_with('0') => (unsigned, 8),
        None => (unsigned, 10),
    };
    let end = digits.find(|c: char| !c.is_digit(radix)).unwrap_or(digits.len());
    let (number, rest) = digits.split_at(end);
    if number.is_empty() {
        return (Some(0), FileContent::NotANumber);
    }
    // At most 128 digits are read: a number that exceeds an i64 is out of range anyway.
    let value = i64::from_str_radix(number, radix)
        .ok()
        .map(|value| if negative { -value } else { value })
        .filter(|value| i32::try_from(*value).is_ok());
    match value {
        None => (None, FileContent::OutOfRange),
        Some(value) if rest.is_empty() => (Some(value), FileContent::Number),
        Some(value) => (Some(value), FileContent::TrailingText),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keepalived_conf::model::track::InitFile;

    /// The values as Debian's Keepalived 2.2.7 reads them.
    #[test]
    fn numbers_are_read_as_keepalived_does() {
        let cases: [(&str, Option<i64>, FileContent); 14] = [
            ("0x10", Some(16), FileContent::Number),
            ("010", Some(8), FileContent::Number),
            ("12abc\n", Some(12), FileContent::TrailingText),
            ("abc", Some(0), FileContent::NotANumber),
            ("99999999999999", None, FileContent::OutOfRange),
            ("99999999999999999999999999", None, FileContent::OutOfRange),
            ("  -7 \n", Some(-7), FileContent::Number),
            ("+5", Some(5), FileContent::Number),
            ("5 6", Some(5), FileContent::TrailingText),
            ("", Some(0), FileContent::Empty),
            ("\n3\n", Some(3), FileContent::Number),
            ("0", Some(0), FileContent::Number),
            ("-", Some(0), FileContent::NotANumber),
            ("0xg", Some(0), FileContent::TrailingText),
        ];
        for (text, value, content) in cases {
            assert_eq!(parse(text.as_bytes()), (value, content), "{text:?}");
        }
        assert_eq!(parse(b"7\xff"), (Some(7), FileContent::TrailingText));
    }

    #[test]
    fn init_file_creates_and_overwrites_only_when_asked() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let mut config = TrackFile { path: path.clone(), ..TrackFile::new("f".into()) };
        FileTracker::new(config.clone()).write_initial(ConfigReason::Start).unwrap();
        assert!(!path.exists());
        config.init = Some(InitFile { value: 3, overwrite: false });
        FileTracker::new(config.clone()).write_initial(ConfigReason::Start).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "3\n");
        config.init = Some(InitFile { value: 4, overwrite: false });
        FileTracker::new(config.clone()).write_initial(ConfigReason::Start).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "3\n");
        config.init = Some(InitFile { value: 5, overwrite: true });
        FileTracker::new(config.clone()).write_initial(ConfigReason::Start).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "5\n");
        std::fs::remove_file(&path).unwrap();
        let target = dir.path().join("target");
        std::os::unix::fs::symlink(&target, &path).unwrap();
        assert!(FileTracker::new(config).write_initial(ConfigReason::Start).is_err());
        assert!(!target.exists());
    }

    #[test]
    fn the_number_is_found_in_any_encoding() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [&b"\xef\xbb\xbf12\r\n"[..], b"\xff\xfe1\x002\0\r\0\n\0", b"12\0"] {
            std::fs::write(file.path(), bytes).unwrap();
            assert_eq!(value_of(read_start(file.path())).0, Some(12));
        }
    }

    #[test]
    fn a_directory_may_be_swapped() {
        let dir = tempfile::tempdir().unwrap();
        let [here, away] = ["here", "away"].map(|name| dir.path().join(name));
        std::fs::create_dir(&here).unwrap();
        std::fs::write(here.join("f"), "1").unwrap();
        let mut tracker =
            FileTracker::new(TrackFile { path: here.join("f"), ..TrackFile::new("f".into()) });
        tracker.read(Reading::Confirmed);
        std::fs::rename(&here, &away).unwrap();
        assert_eq!(tracker.read(Reading::Fresh), ReadResult::Unconfirmed);
        std::fs::rename(&away, &here).unwrap();
        assert_eq!(tracker.read(Reading::Fresh), ReadResult::Unchanged);
        std::fs::rename(&here, &away).unwrap();
        tracker.read(Reading::Confirmed);
        assert_eq!(tracker.value(), Some(0));
    }

    #[test]
    fn only_changes_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let config = TrackFile { path: path.clone(), ..TrackFile::new("f".into()) };
        let mut tracker = FileTracker::new(config);
        let next_report = |tracker: &mut FileTracker| match tracker.read(Reading::Fresh) {
            ReadResult::Changed(report) => (report.state, report.first),
            other => panic!("{other:?}"),
        };
        assert_eq!(next_report(&mut tracker), (TrackerState::Value(0), true));
        assert_eq!(tracker.content, Some(FileContent::Missing));
        std::fs::write(&path, "0").unwrap();
        assert_eq!(tracker.read(Reading::Fresh), ReadResult::Unchanged);
        std::fs::write(&path, "9").unwrap();
        assert_eq!(next_report(&mut tracker), (TrackerState::Value(9), false));
        std::fs::write(&path, "99999999999").unwrap();
        assert_eq!(tracker.read(Reading::Fresh), ReadResult::Unchanged, "out of range");
        std::fs::write(&path, "").unwrap();
        assert_eq!(tracker.read(Reading::Fresh), ReadResult::Unconfirmed);
        assert!(matches!(tracker.read(Reading::Confirmed), ReadResult::Changed(_)));
        std::fs::write(&path, "9").unwrap();
        assert_eq!(next_report(&mut tracker), (TrackerState::Value(9), false));
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        assert_eq!(next_report(&mut tracker), (TrackerState::Value(0), false));
        assert!(matches!(tracker.content, Some(FileContent::Unreadable(_))));
    }
}
