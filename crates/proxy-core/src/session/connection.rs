//! The task of a client connection. It runs the handshake, then serves a byte stream (`tcp`) or requests (`http`), and
//! holds little memory between requests.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use haproxy_cfg::model::proxy::Mode;
use pin_project_lite::pin_project;
use proxy_io::guarded::guarded;

use super::Session;
use super::arrival::{Admitted, Arrival};
use super::handshake::begin;
use super::idle::Waiting;
use crate::txn::Transaction;

pin_project! {
    /// Serves a client connection until it ends or [`Served::end`] is called.
    struct Client<F> {
        #[pin]
        serving: F,
        // Dropped last, because it counts the connection.
        admitted: Admitted,
    }
}

impl<F: Future<Output = ()>> Future for Client<F> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.project();
        if this.admitted.served.is_ended(context) {
            return Poll::Ready(());
        }
        let polled = this.serving.poll(context);
        this.admitted.follow_reloads();
        polled
    }
}

/// Serves a connection in a new task of this thread.
pub fn spawn(arrived: Box<(Arrival, Admitted)>) {
    tokio::task::spawn_local(serve(arrived));
}

/// Serves a connection until it ends.
fn serve(arrived: Box<(Arrival, Admitted)>) -> impl Future<Output = ()> {
    let (arrival, admitted) = *arrived;
    let arrival = Box::new(arrival);
    Client { serving: guarded(Task::busy(|| start(arrival)).run()), admitted }
}

async fn start(arrival: Box<Arrival>) -> Task {
    match arrive(arrival).await {
        None => Task::Ended,
        Some(session) if session.txn.front.config.mode == Mode::Http => {
            Task::busy(|| session.first_request())
        }
        Some(session) => Task::busy(|| async {
            session.tcp().await.map_or(Task::Ended, |http| Task::busy(|| http.first_request()))
        }),
    }
}

async fn arrive(arrival: Box<Arrival>) -> Option<Box<Session>> {
    let Arrival {
        socket,
        connection,
        bind_state,
        front,
        world,
        counted,
        served,
        arriving,
        expected,
    } = *arrival;
    // From here on the rate limits count the client as a session, or not at all.
    drop((arriving, expected));
    let stream = socket.into_stream(connection.source.is_some()).ok()?;
    let http = front.config.mode == Mode::Http;
    let mut txn = Transaction::new(world, front, connection, http);
    txn.served = Some(served);
    begin(stream, &bind_state, txn, counted).await
}

/// What a connection's task is doing.
pub(crate) enum Task {
    /// Running the handshake, or serving a request, streams or bytes. The future returns the next state.
    Busy(Pin<Box<dyn Future<Output = Task>>>),
    /// Between two HTTP/1 requests.
    Waiting(Waiting),
    Ended,
}

impl Task {
    pub(crate) fn busy<F: Future<Output = Self> + 'static>(work: impl FnOnce() -> F) -> Self {
        Self::Busy(Box::into_pin(boxed(work)))
    }

    /// Runs this state and the following ones until the connection has closed.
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

/// Allocates first, so that the compiler can build the value in place. `Box::new` would copy kilobytes for each
/// request.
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
        let size = size_of_result(super::serve);
        assert!(size <= 384 - 104, "{size}");
    }

    /// That alignment leaves 112 bytes free before each task, of which malloc and `Arc` take 24.
    #[test]
    fn its_place_in_the_list_fits_between_two_tasks() {
        assert!(size_of::<crate::state::sessions::Served>() <= 112 - 24);
    }
}
