//! A panic while a connection is served ends that connection; any other ends the process.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll};

use pin_project_lite::pin_project;

use crate::outbox;
use crate::profile::{self, Work};

thread_local! {
    static SERVING: Cell<bool> = const { Cell::new(false) };
}

/// This thread is serving a connection at this moment: a panic costs only that one.
pub(crate) fn is_serving() -> bool {
    SERVING.get()
}

pin_project! {
    pub(crate) struct Guarded<F> {
        #[pin]
        serving: F,
        work: Work,
    }
}

/// Serves a connection: a panic in this costs nothing else.
pub(crate) fn guarded<F: Future>(serving: F) -> Guarded<F> {
    Guarded { serving, work: Work::default() }
}

impl<F: Future> Future for Guarded<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        outbox::send_overdue();
        SERVING.set(true);
        let this = self.project();
        let done = profile::turn(this.work, || this.serving.poll(context));
        SERVING.set(false);
        done
    }
}
