//! Replaces the running process with the installed binary, which may be another version.
//!
//! The supervisor and the proxy's master share this procedure: they ask the installed binary whether it could run, then
//! execute it, keeping the pid and the descriptors that it needs.

use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use status::format::{Format, Supported, TooNew};
use sys::event_loop::{EventLoop, Interest, Token};
use sys::process::{Child, Command, Stdio};
use sys::signals::Signal;

use super::{ROLE_WORD, SIGKILL};
use crate::{haproxy, supervisor};

/// The last line of an answer: a program that knows nothing of the question might end with status 0.
const YES: &str = "can run";
/// Starts the line of an answer with the format versions that the program can take over, as JSON.
const FORMATS: &str = "formats ";
/// Time for the answer.
const TRIAL: Duration = Duration::from_secs(30);
/// Maximum size of the answer.
const MOST_BYTES: u64 = 1 << 20;

/// The hidden argument by which a program is asked whether it could run with these options, begun in
/// this directory: `role trial DIRECTORY OPTION…`. Later versions must know it too.
pub(crate) const TRIAL_WORD: &str = "trial";

/// The variable that comes with the question: what the asking program misses on this machine, a line each.
const MISSING: &str = "STANDFAST_MISSING";

/// What the program that asks misses too.
pub(crate) fn missing_before() -> Vec<String> {
    std::env::var(MISSING).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Answers that question.
pub(crate) fn answer(name: &str, directory: &str, options: &[String]) -> u8 {
    // It may have been a temporary one. Without it only relative paths go astray, and the errors will name them.
    let _ = std::env::set_current_dir(directory);
    let status = match name {
        "haproxy" => haproxy::could_run(options),
        _ => supervisor::upgrade::could_run(options),
    };
    if status == 0 {
        println!("{FORMATS}{}\n{YES}", serde_json::json!(Supported::OURS));
    }
    status
}

/// Whether libraries that we use were replaced, as by a security update of the C library.
pub(crate) fn has_old_libraries() -> bool {
    fs::read_to_string("/proc/self/maps").is_ok_and(|maps| names_old_libraries(&maps))
}

fn names_old_libraries(maps: &str) -> bool {
    maps.lines().any(|line| line.contains(".so") && line.ends_with(" (deleted)"))
}

/// The installed program, while it is asked whether it could run with our command line. Nobody waits for
/// it: it may be broken in any way.
pub(crate) struct Trial {
    program: PathBuf,
    child: Child,
    said: File,
    until: u64,
    is_late: bool,
}

impl Trial {
    /// Asks it. `missing`: what [`missing_before`] is to say there. `token` tells of the answer.
    ///
    /// # Errors
    /// It cannot be started: why.
    pub(crate) fn begin(
        name: &str,
        directory: &Path,
        missing: &[String],
        events: &EventLoop,
        token: Token,
    ) -> Result<Self, String> {
        let program = sys::process::installed()
            .map_err(|error| format!("cannot find the installed binary: {error}"))?;
        let begun = || -> io::Result<_> {
            let said = sys::memfd::create("standfast-trial")?;
            let output = || said.try_clone().map(|file| Stdio::Descriptor(file.into()));
            let child = Command::new(&program)
                .name(name)
                .args([ROLE_WORD, TRIAL_WORD])
                .args([directory])
                .args(std::env::args_os().skip(1))
                .keeps_variables()
                .env(MISSING, missing.join("\n"))
                .stdout(output()?)
                .stderr(output()?)
                .die_with_parent(SIGKILL)
                // `killall` and `systemctl kill` send it what is meant for us.
                .blocking(&[Signal::Reload, Signal::DumpData, Signal::DumpStats, Signal::DumpJson])
                .spawn()
                .map_err(io::Error::other)?;
            events.register(&child, token, Interest::Readable)?;
            Ok((child, said))
        };
        let (child, said) = begun().map_err(|error| refusal(&program, &error))?;
        let until = events.now() + TRIAL.as_nanos() as u64;
        Ok(Self { program, child, said, until, is_late: false })
    }

    /// When [`Self::answer`] is due without an event.
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        (!self.is_late).then_some(self.until)
    }

    /// Its file, or why it could not run; `None`: there is no answer yet.
    pub(crate) fn answer(&mut self, events: &EventLoop) -> Option<Result<PathBuf, String>> {
        if !self.child.has_ended() {
            if self.until <= events.now() && !std::mem::replace(&mut self.is_late, true) {
                // Its end is the answer.
                let _ = self.child.signal_group(SIGKILL);
            }
            return None;
        }
        let _ = events.deregister(&self.child);
        Some(self.verdict().map_err(|reason| refusal(&self.program, &reason)))
    }

    fn verdict(&mut self) -> Result<PathBuf, String> {
        let status = self.child.wait().map_err(|error| error.to_string())?;
        if self.is_late {
            return Err(format!("no response within {} s", TRIAL.as_secs()));
        }
        let said = sys::memfd::read_all(&self.said, MOST_BYTES).unwrap_or_default();
        match String::from_utf8_lossy(&said).trim() {
            said if status.success() && said.ends_with(YES) => {
                supported(said).check(Supported::OURS).map_err(|error| error.to_string())?;
                Ok(self.program.clone())
            }
            "" => Err(format!("it exited without a response ({status})")),
            reason => Err(reason.to_owned()),
        }
    }
}

/// The format versions in an answer.
fn supported(answer: &str) -> Supported {
    let reported = |line: &str| serde_json::from_str(line.strip_prefix(FORMATS)?).ok();
    answer.lines().find_map(reported).unwrap_or(Supported::UNREPORTED)
}

fn refusal(program: &Path, reason: &dyn Display) -> String {
    format!("{} would fail to start: {reason}", program.display())
}

/// Our command line and environment, with another program.
pub(crate) fn again(program: &Path) -> Command {
    let args = std::env::args_os().skip(1);
    Command::new(program).name(crate::called::path()).args(args).keeps_variables()
}

/// Writes data for the next program into a sealed memfd, as JSON with its format version.
pub(crate) fn seal(name: &str, format: Format, data: &impl Serialize) -> io::Result<File> {
    sys::memfd::sealed_by(name, |to| Ok(serde_json::to_writer(to, &format.versioned(data))?))
}

/// Reads what the previous program has written with [`seal`].
///
/// # Errors
/// It has a later format version, or is invalid.
pub(crate) fn unseal<T: DeserializeOwned>(file: &File, format: Format) -> io::Result<T> {
    let json = sys::memfd::Mapped::of(file)?;
    format.check_json(&json)?;
    Ok(serde_json::from_slice(&json)?)
}

/// The handover message in the memfd `name`, if another program has become this one.
///
/// # Errors
/// It has a later format version: the program's file was replaced again after its [`Trial`]. The processes of the previous
/// program are unknown then, so this one must not start others beside them.
pub(crate) fn handover<T: DeserializeOwned>(name: &str, limit: u64) -> Result<Option<T>, TooNew> {
    let file = sys::process::predecessor(name).map(File::from);
    let json = file.and_then(|file| sys::memfd::read_all(&file, limit).ok());
    let Some(json) = json else { return Ok(None) };
    Format::Handover.check_json(&json)?;
    let invalid = |error: &serde_json::Error| log::error!("invalid upgrade handover: {error}");
    Ok(serde_json::from_slice(&json).inspect_err(invalid).ok())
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
    fn a_library_that_was_replaced_is_known_by_its_file() {
        let line = "7f0 r-xp 0 fd:00 7 /usr/lib/x86_64-linux-gnu/libc.so.6";
        assert!(!names_old_libraries(&format!("{line}\n7f1 rw-s 0 0:1 8 /memfd:x (deleted)\n")));
        assert!(names_old_libraries(&format!("{line} (deleted)\n")));
    }
}
