//! Runs `standfast` commands on a node, in the background, and checks their output.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::LabError;
use crate::cluster::Cluster;
use crate::journal::contains;

/// A command in the background.
#[derive(Debug)]
pub struct Running<'a> {
    cluster: &'a Cluster,
    number: usize,
    file: String,
}

impl<'a> Running<'a> {
    pub(crate) fn start(
        cluster: &'a Cluster,
        number: usize,
        arguments: &str,
    ) -> Result<Self, LabError> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let file = format!("/run/output{}", NEXT.fetch_add(1, Relaxed));
        let line = format!("(/run/lab/standfast {arguments}; echo \"exit $?\") >{file} 2>&1 &");
        cluster.node(number).shell(&line)?;
        Ok(Self { cluster, number, file })
    }

    /// Waits until the command has printed `text`.
    pub fn wait_for_output(&self, text: &str) -> Result<(), LabError> {
        let what = format!("the command prints `{text}`");
        self.cluster.until(&what, || contains(self.output(), text)).map(drop)
    }

    /// Waits until the command exits.
    pub fn wait(self) -> Result<CommandOutput, LabError> {
        let parse = |output: &str| {
            let (text, status) = output.strip_suffix('\n')?.rsplit_once("exit ")?;
            Some(CommandOutput { status: status.parse().ok()?, text: text.to_owned() })
        };
        self.cluster.until("the command ends", || {
            let output = self.output();
            parse(&output).ok_or(output)
        })
    }

    fn output(&self) -> String {
        self.cluster.lab().read(self.number, &self.file)
    }
}

/// The result of a command.
#[derive(Debug)]
pub struct CommandOutput {
    pub status: u8,
    /// Standard output and standard error.
    pub text: String,
}

impl CommandOutput {
    /// Returns the output.
    ///
    /// # Panics
    ///
    /// Unless the exit status is `status` and the output has all of `parts`.
    #[track_caller]
    pub fn assert_exit(self, status: u8, parts: &[&str]) -> String {
        assert_eq!(self.status, status, "{}", self.text);
        for part in parts {
            assert!(self.text.contains(part), "`{part}` is not in:\n{}", self.text);
        }
        self.text
    }
}
