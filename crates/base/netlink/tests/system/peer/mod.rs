//! A second network namespace, kept alive by a thread that runs jobs in it.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use nix::sched::{CloneFlags, unshare};
use nix::unistd::{Pid, gettid};

use crate::namespace::run;

type Job = Box<dyn FnOnce() + Send>;

/// A thread in its own namespace. Dropping this ends the thread and the namespace.
pub(crate) struct Peer {
    jobs: Sender<Job>,
    tid: Pid,
}

impl Peer {
    pub(crate) fn new() -> Self {
        let (jobs, todo): (Sender<Job>, Receiver<Job>) = channel();
        let (ready, started) = channel();
        thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET).expect("a namespace inside the namespace");
            run("ip link set lo up");
            ready.send(gettid()).expect("the test waits");
            for job in todo {
                job();
            }
        });
        let tid = started.recv().expect("the peer has its namespace");
        Self { jobs, tid }
    }

    /// Runs something in the peer's namespace and returns its result.
    pub(crate) fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = channel();
        let job = Box::new(move || {
            let _ = done.send(job());
        });
        self.jobs.send(job).expect("the peer is running");
        result.recv().expect("the peer has run the job")
    }

    /// Moves an interface of this namespace to the peer.
    pub(crate) fn move_interface(&self, interface: &str) {
        run(&format!("ip link set {interface} netns {}", self.tid));
    }
}
