//! A live upgrade: the running process executes the installed binary, which may be another version.
//!
//! ```text
//!  old binary   UpgradeCheck      asks the installed binary whether it can run; keeps running if not
//!      │        Handover          collects the descriptors that the message names, and executes the binary
//!      ▼
//!  new binary   take_handover     reads the message; the pid, the children and the kept descriptors are the same
//! ```
//!
//! The two binaries may be different releases, so the arguments, variables and responses of this protocol must not change.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, RawFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use control::format::{Format, Supported, TooNew};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::process::{Child, Command, SpawnError, Stdio};
use sys::signals::Signal;

use super::{ROLE_WORD, SIGKILL};

/// The hidden argument of an upgrade check, `role trial DIRECTORY OPTION…`. It asks whether the binary can run with these
/// options when started in this directory.
pub const CHECK_WORD: &str = "trial";
/// The environment variable of a check that lists what the running binary already lacks on this machine, one item per line.
const MISSING_VARIABLE: &str = "STANDFAST_MISSING";
/// The last line of a positive response. Exit status 0 is not enough: a program that does not know the check may return it.
const CAN_RUN: &str = "can run";
/// The prefix of the response line that lists, as JSON, the format versions that the binary can read.
const FORMATS_PREFIX: &str = "formats ";
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: u64 = 1 << 20;

/// A run of the installed binary that checks whether it can take over our command line. The caller never blocks on it,
/// because that binary may be broken in any way.
pub struct UpgradeCheck {
    program: PathBuf,
    child: Child,
    output: File,
    deadline: u64,
    has_timed_out: bool,
}

impl UpgradeCheck {
    /// Starts the check. The installed binary gets `missing` from [`already_missing`]. `events` reports its exit with `token`.
    ///
    /// # Errors
    /// The binary cannot be found or started.
    pub fn start(
        name: &str,
        directory: &Path,
        missing: &[String],
        events: &EventLoop,
        token: Token,
    ) -> Result<Self, String> {
        let program = sys::process::installed()
            .map_err(|error| format!("cannot find the installed binary: {error}"))?;
        let spawn = || -> io::Result<_> {
            let output = sys::memfd::create("standfast-trial")?;
            let redirect = || output.try_clone().map(|file| Stdio::Descriptor(file.into()));
            let child = Command::new(&program)
                .name(name)
                .args([ROLE_WORD, CHECK_WORD])
                .args([directory])
                .args(std::env::args_os().skip(1))
                .keeps_variables()
                .env(MISSING_VARIABLE, missing.join("\n"))
                .stdout(redirect()?)
                .stderr(redirect()?)
                .die_with_parent(SIGKILL)
                // `killall` and `systemctl kill` also send the check the signals that are meant for its parent.
                .blocking(&[Signal::Reload, Signal::DumpData, Signal::DumpStats, Signal::DumpJson])
                .spawn()
                .map_err(io::Error::other)?;
            events.register(&child, token, Interest::Readable)?;
            Ok((child, output))
        };
        let (child, output) = spawn().map_err(|error| refusal(&program, &error))?;
        let deadline = events.now() + CHECK_TIMEOUT.as_nanos() as u64;
        Ok(Self { program, child, output, deadline, has_timed_out: false })
    }

    /// When [`Self::poll_result`] is due without an event.
    pub fn poll_timeout(&self) -> Option<u64> {
        (!self.has_timed_out).then_some(self.deadline)
    }

    /// The path of the installed binary, or why it cannot run; `None` until the check has exited.
    pub fn poll_result(&mut self, events: &EventLoop) -> Option<Result<PathBuf, String>> {
        if !self.child.has_ended() {
            if self.deadline <= events.now() && !std::mem::replace(&mut self.has_timed_out, true) {
                // The timeout is reported once the killed process has exited.
                let _ = self.child.signal_group(SIGKILL);
            }
            return None;
        }
        let _ = events.deregister(&self.child);
        Some(self.result().map_err(|reason| refusal(&self.program, &reason)))
    }

    fn result(&mut self) -> Result<PathBuf, String> {
        let status = self.child.wait().map_err(|error| error.to_string())?;
        if self.has_timed_out {
            return Err(format!("no response within {} s", CHECK_TIMEOUT.as_secs()));
        }
        let output = sys::memfd::read_all(&self.output, MAX_RESPONSE_BYTES).unwrap_or_default();
        match String::from_utf8_lossy(&output).trim() {
            response if status.success() && response.ends_with(CAN_RUN) => {
                supported_formats(response)
                    .check(Supported::OURS)
                    .map_err(|error| error.to_string())?;
                Ok(self.program.clone())
            }
            "" => Err(format!("it exited without a response ({status})")),
            reason => Err(reason.to_owned()),
        }
    }
}

fn supported_formats(response: &str) -> Supported {
    let reported = |line: &str| serde_json::from_str(line.strip_prefix(FORMATS_PREFIX)?).ok();
    response.lines().find_map(reported).unwrap_or(Supported::UNREPORTED)
}

fn refusal(program: &Path, reason: &dyn Display) -> String {
    format!("{} would fail to start: {reason}", program.display())
}

/// The installed binary's side of an [`UpgradeCheck`]: prints the result of `can_run` and returns the exit status.
pub fn respond_to_check(
    directory: &str,
    args: &[String],
    can_run: fn(&[String]) -> Result<(), String>,
) -> u8 {
    enter_start_directory(directory.as_ref());
    let result = can_run(args);
    let _ = match &result {
        Ok(()) => {
            let formats = serde_json::json!(Supported::OURS);
            writeln!(io::stdout(), "{FORMATS_PREFIX}{formats}\n{CAN_RUN}")
        }
        Err(reason) => writeln!(io::stdout(), "{reason}"),
    };
    u8::from(result.is_err())
}

/// During a check: what the running binary lacks on this machine too.
pub fn already_missing() -> Vec<String> {
    std::env::var(MISSING_VARIABLE).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// The message that a process leaves for the binary that it executes. Fields are added, never renamed.
pub trait HandoverMessage: Serialize + DeserializeOwned {
    /// The name of the memfd that holds the message. Later versions search for it.
    const MEMFD: &str;
    /// The maximum size of the encoded message.
    const MAX_BYTES: u64;

    /// The directory in which the service was started. Relative paths on the command line start there.
    fn start_directory(&self) -> &Path;

    /// Writes the message into its memfd.
    fn seal(&self) -> io::Result<File> {
        seal(Self::MEMFD, Format::Handover, self)
    }
}

/// The descriptors that stay open across the `exec`. A message gets its descriptor numbers from [`Self::keep`], so it
/// cannot name one that is closed.
#[derive(Default)]
pub struct Handover<'a> {
    kept: Vec<BorrowedFd<'a>>,
}

impl<'a> Handover<'a> {
    /// Keeps a descriptor open, and returns its number for the message.
    pub fn keep(&mut self, descriptor: &'a impl AsFd) -> RawFd {
        self.kept.push(descriptor.as_fd());
        descriptor.as_fd().as_raw_fd()
    }

    /// Executes `program` with our command line and environment, and returns only on failure. `message` comes from
    /// [`HandoverMessage::seal`].
    pub fn exec(self, program: &Path, message: &File) -> SpawnError {
        log::logger().flush();
        let args = std::env::args_os().skip(1);
        let command = Command::new(program).name(crate::name::path()).args(args).keeps_variables();
        sys::process::replace(&command, message.as_fd(), &self.kept)
    }
}

/// Takes the previous binary's message and changes to its start directory; `None` if this is a normal start.
///
/// # Errors
/// The message has a later format version, because the binary was replaced again after its [`UpgradeCheck`]. The previous
/// binary's children are then unknown, so the caller must not start others beside them.
pub fn take_handover<M: HandoverMessage>() -> Result<Option<M>, TooNew> {
    let file = sys::process::predecessor(M::MEMFD).map(File::from);
    let json = file.and_then(|file| sys::memfd::read_all(&file, M::MAX_BYTES).ok());
    let Some(json) = json else { return Ok(None) };
    Format::Handover.check_json(&json)?;
    let log_error = |error: &serde_json::Error| log::error!("invalid upgrade handover: {error}");
    let message = serde_json::from_slice::<M>(&json).inspect_err(log_error).ok();
    Ok(message.inspect(|message| enter_start_directory(message.start_directory())))
}

/// The directory may have been a temporary one. If it is gone, only relative paths fail, and their errors name them.
fn enter_start_directory(directory: &Path) {
    let _ = std::env::set_current_dir(directory);
}

/// Takes over a child of the previous binary, given its pid and the number of its pidfd.
pub fn inherit_process(pid: u32, pidfd: RawFd) -> io::Result<Child> {
    Ok(Child::inherited(pid, sys::inherited::take(pidfd)?))
}

/// Writes data for the next binary into a sealed memfd, as JSON with its format version.
pub fn seal(name: &str, format: Format, data: &impl Serialize) -> io::Result<File> {
    sys::memfd::sealed_by(name, |to| Ok(serde_json::to_writer(to, &format.versioned(data))?))
}

/// Reads what the previous binary wrote with [`seal`].
///
/// # Errors
/// The data has a later format version, or is invalid.
pub fn unseal<T: DeserializeOwned>(file: &File, format: Format) -> io::Result<T> {
    let json = sys::memfd::Mapped::of(file)?;
    format.check_json(&json)?;
    Ok(serde_json::from_slice(&json)?)
}

/// Whether a shared library of this process was replaced on disk, for example by a security update of the C library.
pub fn has_outdated_libraries() -> bool {
    fs::read_to_string("/proc/self/maps").is_ok_and(|maps| lists_deleted_library(&maps))
}

fn lists_deleted_library(maps: &str) -> bool {
    maps.lines().any(|line| line.contains(".so") && line.ends_with(" (deleted)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_data_of_a_later_format_version_is_refused() {
        #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
        struct Data {
            number: u8,
        }
        let read = |file: File| unseal::<Data>(&file, Format::Handover);
        let sealed = |json: &str| sys::memfd::sealed("test", json.as_bytes()).unwrap();
        let file = seal("test", Format::Handover, &Data { number: 7 }).unwrap();
        assert_eq!(sys::memfd::read_all(&file, 100).unwrap(), br#"{"format":1,"number":7}"#);
        assert_eq!(read(file).unwrap(), Data { number: 7 });
        assert_eq!(read(sealed(r#"{"number":7}"#)).unwrap(), Data { number: 7 });
        assert_eq!(
            read(sealed(r#"{"format":2,"number":7}"#)).unwrap_err().to_string(),
            "upgrade handover format version 2 is newer than the supported version 1 \
             (install the newer Standfast again, or restart the service)"
        );
    }

    #[test]
    fn replaced_library_is_detected_in_the_memory_map() {
        let line = "7f0 r-xp 0 fd:00 7 /usr/lib/x86_64-linux-gnu/libc.so.6";
        assert!(!lists_deleted_library(&format!("{line}\n7f1 rw-s 0 0:1 8 /memfd:x (deleted)\n")));
        assert!(lists_deleted_library(&format!("{line} (deleted)\n")));
    }
}
