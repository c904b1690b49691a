//! A thread for work that would block VRRP's timing. It starts with its first job.

use std::sync::mpsc;

use sys::event_loop::Waker;
use sys::queue;

type Job<State, Report> = Box<dyn FnOnce(&mut State) -> Option<Report> + Send>;
type Channels<State, Report> = (mpsc::Sender<Job<State, Report>>, queue::Receiver<Report>);

/// Runs jobs in order on its own `State`, and wakes the role for each `Report`.
pub(super) struct Thread<State, Report> {
    name: &'static str,
    waker: Waker,
    running: Option<Channels<State, Report>>,
}

impl<State: Default + 'static, Report: Send + 'static> Thread<State, Report> {
    pub(super) fn new(name: &'static str, waker: Waker) -> Self {
        Self { name, waker, running: None }
    }

    /// Queues a job. If the thread cannot be started, drops the job and returns the reason.
    pub(super) fn run(
        &mut self,
        job: impl FnOnce(&mut State) -> Option<Report> + Send + 'static,
    ) -> Result<(), String> {
        let (jobs, _) = match &mut self.running {
            Some(running) => running,
            none => {
                let (jobs, queued) = mpsc::channel::<Job<State, Report>>();
                let ((reports, results), waker) = (queue::channel(), self.waker.clone());
                std::thread::Builder::new()
                    .name(self.name.into())
                    .spawn(move || {
                        let mut state = State::default();
                        for report in queued.iter().filter_map(|job| job(&mut state)) {
                            let _ = reports.send(report);
                            waker.wake();
                        }
                    })
                    .map_err(|error| format!("cannot start a thread: {error}"))?;
                none.insert((jobs, results))
            }
        };
        jobs.send(Box::new(job)).map_err(|_| "its thread has ended".to_owned())
    }

    /// Queues a job that has no report. Without a thread, it is dropped.
    pub(super) fn run_detached(&mut self, job: impl FnOnce(&mut State) + Send + 'static) {
        let _ = self.run(|state| {
            job(state);
            None
        });
    }

    pub(super) fn next_report(&self) -> Option<Report> {
        self.running.as_ref()?.1.try_recv().ok()
    }
}
