//! Prints the progress of a scenario, in lines that fit a terminal.

use std::io::Write;
use std::time::Duration;

use crate::LabError;
use crate::cluster::Cluster;

/// Writes and flushes lines.
pub struct Narrator<'a>(pub &'a mut dyn Write);

impl Narrator<'_> {
    /// Prints the heading of a step.
    pub fn step(&mut self, title: &str) -> Result<(), LabError> {
        self.line("")?;
        self.line(&format!("== {title}"))
    }

    /// Runs `standfast ARGUMENTS` on node `number`, and shows the command and its output.
    pub(crate) fn command(
        &mut self,
        cluster: &Cluster,
        number: usize,
        arguments: &str,
    ) -> Result<(), LabError> {
        self.line(&format!("$ standfast {arguments}     (on n{number})"))?;
        let node = cluster.lab().node(number);
        self.line(node.command(&format!("/run/lab/standfast {arguments}"))?.trim_end())
    }

    /// Prints one or more lines.
    pub fn line(&mut self, text: &str) -> Result<(), LabError> {
        writeln!(self.0, "{text}")
            .and_then(|()| self.0.flush())
            .map_err(|source| LabError::Io { what: "print".into(), source })
    }
}

/// Formats a duration in a suitable unit: `3.61 s`, `1.2 ms`.
#[must_use]
pub fn span(time: Duration) -> String {
    if time >= Duration::from_secs(1) {
        format!("{:.2} s", time.as_secs_f64())
    } else {
        format!("{:.1} ms", time.as_secs_f64() * 1e3)
    }
}
