//! What all whole-product tests do with their machines: run commands, and wait for conditions.

use std::time::Duration;

use lab::Namespace;
use lab::cluster::Cluster;

use crate::Outcome;
use crate::command::{Ended, Running};

/// A [`Cluster`] with the programs and servers that a group of tests needs. Nodes are numbered from 1.
pub trait Fixture {
    /// Its machines and programs.
    fn cluster(&self) -> &Cluster;

    /// The time on the lab's clock.
    fn now(&self) -> Duration {
        self.cluster().lab().now()
    }

    /// The machine of a node.
    fn node(&self, number: usize) -> &Namespace {
        self.cluster().lab().node(number)
    }

    /// Starts `standfast ARGUMENTS` on a node, in the background.
    fn spawn(&self, number: usize, arguments: &str) -> Outcome<Running<'_>> {
        Running::start(self.cluster(), number, arguments)
    }

    /// Runs `standfast ARGUMENTS` on a node.
    fn run(&self, number: usize, arguments: &str) -> Outcome<Ended> {
        self.spawn(number, arguments)?.end()
    }

    /// See [`Cluster::until`].
    fn until(&self, what: &str, holds: impl FnMut() -> bool) -> Outcome {
        Ok(self.cluster().until(what, holds)?)
    }
}
