//! Loads the IPVS kernel module.

use std::io::{self, Read as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Contains the path of the program that loads modules.
const MODPROBE: &str = "/proc/sys/kernel/modprobe";
const MODULE: &str = "ip_vs";
/// Maximum length of the stored error output in bytes.
const MAX_ERROR_OUTPUT: u64 = 512;

/// Why the module could not be loaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ModuleError {
    /// The kernel has no program for loading modules, or a container hides it.
    #[error("{MODPROBE} names no program to load ip_vs with")]
    NoLoader,
    /// The program could not be started.
    #[error("{program} cannot be started: {}", io::Error::from(*kind))]
    NotStarted { program: String, kind: io::ErrorKind },
    /// The program timed out and was killed.
    #[error("{program} ip_vs did not exit within {} s", limit.as_secs_f32())]
    TimedOut { program: String, limit: Duration },
    /// The program failed.
    #[error("{program} ip_vs: {output}")]
    Failed {
        program: String,
        /// Its error output in one line, or else its exit status.
        output: String,
    },
}

/// Loads the module `ip_vs` with the kernel's own program. Blocks up to `limit`. Needs
/// CAP_SYS_MODULE, or root.
pub fn load_module(limit: Duration) -> Result<(), ModuleError> {
    let program = std::fs::read_to_string(MODPROBE).unwrap_or_default();
    let program = program.trim();
    if program.is_empty() {
        return Err(ModuleError::NoLoader);
    }
    run(program, &[MODULE], limit)
}

fn run(program: &str, arguments: &[&str], limit: Duration) -> Result<(), ModuleError> {
    let child = Command::new(program)
        .args(arguments)
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn();
    let not_started =
        |error: io::Error| ModuleError::NotStarted { program: program.into(), kind: error.kind() };
    let mut child = child.map_err(not_started)?;
    match wait(&mut child, limit) {
        Ok(Some(status)) if status.success() => Ok(()),
        Ok(Some(status)) => {
            let output = error_output(&mut child, status);
            Err(ModuleError::Failed { program: program.into(), output })
        }
        Ok(None) => Err(ModuleError::TimedOut { program: program.into(), limit }),
        Err(error) => Err(not_started(error)),
    }
}

/// Waits for a child; `None` if it timed out and was killed.
fn wait(child: &mut Child, limit: Duration) -> io::Result<Option<ExitStatus>> {
    const FIRST: Duration = Duration::from_millis(1);
    const LONGEST: Duration = Duration::from_millis(50);
    let deadline = Instant::now() + limit;
    let mut pause = FIRST;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        if Instant::now() >= deadline {
            child.kill()?;
            child.wait()?;
            return Ok(None);
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(LONGEST);
    }
}

/// The error output of a program that has ended.
fn error_output(child: &mut Child, status: ExitStatus) -> String {
    let mut text = Vec::new();
    if let Some(stderr) = child.stderr.take() {
        // This only blocks if a grandchild holds the pipe, and modprobe has none.
        let _ = stderr.take(MAX_ERROR_OUTPUT).read_to_end(&mut text);
    }
    let text = String::from_utf8_lossy(&text);
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if line.is_empty() { status.to_string() } else { line }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    #[test]
    fn loader_error_is_reported_in_one_line() {
        let script =
            "echo 'modprobe: FATAL: Module ip_vs not found' >&2; echo 'in directory' >&2; exit 1";
        let error = run("/bin/sh", &["-c", script], LIMIT).unwrap_err();
        let expected = "/bin/sh ip_vs: modprobe: FATAL: Module ip_vs not found in directory";
        assert_eq!(error.to_string(), expected);
    }

    #[test]
    fn silent_loader_failure_is_reported_with_exit_status() {
        let error = run("/bin/sh", &["-c", "exit 3"], LIMIT).unwrap_err();
        assert_eq!(error.to_string(), "/bin/sh ip_vs: exit status: 3");
    }

    #[test]
    fn missing_loader_is_reported() {
        let error = run("/nonexistent/modprobe", &[], LIMIT).unwrap_err();
        let kind = io::ErrorKind::NotFound;
        assert_eq!(
            error,
            ModuleError::NotStarted { program: "/nonexistent/modprobe".into(), kind }
        );
    }

    #[test]
    fn real_time_a_loader_that_hangs_is_killed() {
        let start = Instant::now();
        let limit = Duration::from_millis(30);
        let error = run("/bin/sh", &["-c", "exec sleep 600"], limit).unwrap_err();
        assert!(matches!(error, ModuleError::TimedOut { .. }), "{error}");
        assert!(start.elapsed() < Duration::from_secs(60));
    }

    #[test]
    fn successful_loader_returns_ok() {
        assert_eq!(run("/bin/sh", &["-c", "exit 0"], LIMIT), Ok(()));
    }
}
