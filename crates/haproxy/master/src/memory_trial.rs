//! Under a memory limit, a child process loads each new configuration first. A failed allocation aborts a process, so
//! only one that may die can find out how much memory a configuration needs.
//!
//! ```text
//!  trial    reads the files and builds what a worker builds, within the free memory; reports its peak and its record
//!  master   loads that record, and not the files, which may have changed again
//!  worker   reserves the peak, so that clients cannot take it meanwhile, and loads the record
//! ```
//!
//! Each step can refuse the reload. Without a limit there is no trial.

use std::fs::File;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use haproxy_cfg::Environment;
use process::{ROLE_WORD, SIGKILL};
use serde::Serialize;
use sys::memfd::{self, Mapped};
use sys::process::{Command, Stdio};
use sys::signals::Signal;
use sys::{heap, memory_limits};

use super::record::{Record, Recorder, Refreshed};
use super::{loading, programs};
use crate::options::Options;

/// The hidden argument of a trial, `role memory-trial BYTES`.
pub const MEMORY_TRIAL_WORD: &str = "memory-trial";
/// The descriptor of a sealed file with the options and, for a refresh, its record.
const INPUT_FD: i32 = 3;
/// The descriptor of the file for the peak in bytes and the record.
const OUTPUT_FD: i32 = 4;
/// The exit status of a trial that has survived a failed allocation.
const OUT_OF_MEMORY: u8 = 12;
/// A trial is killed when its cgroup has fewer bytes left, which is checked at this interval.
const MIN_SHARED_ROOM: u64 = 6 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The result of a trial in which the configuration fitted. It may still be invalid.
pub(super) struct Trial {
    pub(super) record: Record,
    /// The bytes that a worker needs to load the record.
    pub(super) worker_memory: u64,
}

impl Trial {
    /// Runs a trial with the files, or with a `refreshed` record, and waits for it. `None`: there is no limit.
    ///
    /// # Errors
    /// The reason for refusing the reload.
    pub(crate) fn run(
        options: &Options,
        refreshed: Option<&Record>,
    ) -> Result<Option<Self>, String> {
        let Some((limit, room)) = memory_limits::room(options.memory_bytes()) else {
            return Ok(None);
        };
        let failed =
            |error: io::Error| format!("cannot measure the configuration's memory: {error}");
        let too_large = || {
            let room = room >> 20;
            format!(
                "not enough memory: loading needs more than the {room} MiB that the limit of {limit} allows"
            )
        };
        let output = run_child(options, refreshed, room).map_err(failed)?.ok_or_else(too_large)?;
        let (peak, record) = postcard::take_from_bytes::<u64>(&output)
            .map_err(|error| failed(io::Error::other(error)))?;
        // The peak includes one record. The master keeps another, and a third is on its way to the worker.
        let size = record.len() as u64;
        let left = memory_limits::shared_room().map_or(room, |(_, left)| left.min(room));
        if peak + 2 * size > left || !heap::can_allocate(peak + size) {
            return Err(too_large());
        }
        let record =
            postcard::from_bytes(record).map_err(|error| failed(io::Error::other(error)))?;
        Ok(Some(Self { record, worker_memory: peak.saturating_sub(size) }))
    }
}

/// The output of a trial that may allocate `room` bytes. `None`: that was not enough.
fn run_child(
    options: &Options,
    refreshed: Option<&Record>,
    room: u64,
) -> io::Result<Option<Mapped>> {
    let input = memfd::sealed_by("haproxy-trial", |to| encode(&(options, refreshed), to))?;
    let output = memfd::create("haproxy-trial")?;
    let mut child = Command::itself()
        .args([ROLE_WORD, MEMORY_TRIAL_WORD, &room.to_string()])
        .keeps_variables()
        .stdin(Stdio::Inherit)
        .descriptor(input.into(), INPUT_FD)
        .descriptor(output.try_clone()?.into(), OUTPUT_FD)
        .die_with_parent(SIGKILL)
        // `systemctl kill` also sends it the signals that are meant for the master.
        .blocking(&Signal::HAPROXY)
        .spawn()
        .map_err(io::Error::other)?;
    // Clients take memory of the same cgroup meanwhile.
    while let Some((_, left)) = memory_limits::shared_room().filter(|_| !child.has_ended()) {
        if left < MIN_SHARED_ROOM.min(room / 4) {
            child.signal(SIGKILL)?;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let status = child.wait()?;
    if status.signal().is_some() || status.code() == Some(OUT_OF_MEMORY.into()) {
        return Ok(None);
    }
    if !status.success() {
        return Err(io::Error::other(format!("exit with {}", programs::describe_exit(status))));
    }
    memfd::seal(&output)?;
    Mapped::of(&output).map(Some)
}

/// The child's side: returns its exit status. It prints nothing, because the master finds the same errors.
pub fn run(room: &str) -> u8 {
    let result = room.parse().map_err(io::Error::other).and_then(measure);
    if heap::is_exhausted() { OUT_OF_MEMORY } else { u8::from(result.is_err()) }
}

fn measure(room: u64) -> io::Result<()> {
    memory_limits::confine(room)?;
    // Reveals an allocation whose failure the caller handles, as that for a file's content.
    heap::hold_reserve(1);
    let output = File::from(sys::inherited::take(OUTPUT_FD)?);
    let input = Mapped::of(&sys::inherited::take(INPUT_FD)?.into())?;
    let (options, refreshed): (Options, Option<Record>) =
        postcard::from_bytes(&input).map_err(io::Error::other)?;
    drop(input);
    let measured = match &refreshed {
        Some(record) => load(&options, Refreshed { record, config_paths: &options.files })?,
        None => load(&options, haproxy_cfg::System)?,
    };
    // A cgroup is charged for the output too.
    sys::memory::release_unused();
    let mut output = io::BufWriter::new(output);
    encode(&measured, &mut output)?;
    io::Write::flush(&mut output)
}

/// Loads the configuration as a worker does. Returns the peak in bytes, and the record.
fn load(options: &Options, environment: impl Environment) -> io::Result<(u64, Record)> {
    let (before, _) = memory_limits::address_space()?;
    let recorder = Recorder::new(environment);
    let config = loading::load(options, &recorder, 0).config;
    let tasks = config.map_or(0, proxy_admin::run::build_without_serving);
    let (_, peak) = memory_limits::address_space()?;
    Ok((peak - before + tasks, recorder.into_record()))
}

fn encode(value: &impl Serialize, to: &mut impl io::Write) -> io::Result<()> {
    postcard::to_io(value, to).map(drop).map_err(io::Error::other)
}
