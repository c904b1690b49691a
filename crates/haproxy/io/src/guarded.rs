//! A panic while a connection is served ends that connection; any other ends the process.

use std::pin::Pin;
use std::task::{Context, Poll};

use pin_project_lite::pin_project;

use crate::profile::{self, Work};
use crate::tcp::outbox;
use crate::thread;

pin_project! {
    /// The future of [`guarded`].
    pub struct Guarded<F> {
        #[pin]
        serving: F,
        work: Work,
    }
}

/// Wraps the future that serves a connection, so that a panic in it ends only that connection.
pub fn guarded<F: Future>(serving: F) -> Guarded<F> {
    Guarded { serving, work: Work::default() }
}

impl<F: Future> Future for Guarded<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        outbox::send_overdue();
        thread::set_serving(true);
        let this = self.project();
        let done = profile::measure_poll(this.work, || this.serving.poll(context));
        thread::set_serving(false);
        done
    }
}
