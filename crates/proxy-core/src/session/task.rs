//! What a client's task does at the moment. A task holds room for its largest state as long as it lives, and most
//! clients wait for their next request most of the time. So all other phases are on the heap, one at a time.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use super::idle::Waiting;

/// One of them.
pub(crate) enum Phase {
    /// The connection begins, or carries a request, streams or bytes. The next phase comes of it.
    Busy(Pin<Box<dyn Future<Output = Phase>>>),
    /// Between two requests of HTTP/1.
    Waiting(Waiting),
    Ended,
}

impl Phase {
    pub(crate) fn busy<F: Future<Output = Self> + 'static>(work: impl FnOnce() -> F) -> Self {
        Self::Busy(Box::into_pin(boxed(work)))
    }

    /// Runs this phase and those that follow, until the connection has ended.
    pub(crate) fn run(mut self) -> impl Future<Output = ()> {
        poll_fn(move |context| self.poll(context))
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            *self = match self {
                Self::Busy(work) => ready!(work.as_mut().poll(context)),
                Self::Waiting(waiting) => {
                    let input = waiting.poll(context);
                    if input.is_pending() && !waiting.take_reminder() {
                        return Poll::Pending;
                    }
                    match (std::mem::replace(self, Self::Ended), input) {
                        (Self::Waiting(waiting), Poll::Ready(Some(input))) => {
                            let session = waiting.begin(input);
                            Self::busy(|| session.later_request())
                        }
                        (Self::Waiting(waiting), Poll::Pending) => {
                            Self::Waiting(waiting.catch_up())
                        }
                        _ => Self::Ended,
                    }
                }
                Self::Ended => return Poll::Ready(()),
            };
        }
    }
}

/// Allocates first, so that the compiler can build the value in its place. With `Box::new` it copies all of it there:
/// kilobytes for each request.
#[inline]
pub(crate) fn boxed<T>(make: impl FnOnce() -> T) -> Box<T> {
    Box::write(Box::new_uninit(), make())
}

#[cfg(test)]
mod tests {
    /// tokio adds 104 bytes to a task, and rounds up to a multiple of 128.
    #[test]
    fn an_idle_client_has_a_task_of_384_bytes() {
        fn size_of_result<A, F>(_: fn(A) -> F) -> usize {
            size_of::<F>()
        }
        let size = size_of_result(crate::session::connection::serve);
        assert!(size <= 384 - 104, "{size}");
    }

    /// That alignment leaves 112 bytes free before each task, of which malloc and `Arc` take 24.
    #[test]
    fn its_place_in_the_list_fits_between_two_tasks() {
        assert!(size_of::<crate::state::sessions::Served>() <= 112 - 24);
    }
}
