//! The task of a client connection. It runs the handshake, then serves a byte stream (`tcp`) or requests (`http`), and
//! holds little memory between requests.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use haproxy_cfg::model::proxy::Mode;
use pin_project_lite::pin_project;
use proxy_io::guarded::guarded;

use super::Session;
use super::accepted::{Accepted, ConnectionGuard};
use super::handshake::establish;
use super::idle::IdleSession;
use crate::txn::Transaction;

pin_project! {
    /// Serves a client connection until it ends or [`SessionHandle::end`] is called.
    struct ClientTask<F> {
        #[pin]
        future: F,
        // Dropped last, because it counts the connection.
        guard: ConnectionGuard,
    }
}

impl<F: Future<Output = ()>> Future for ClientTask<F> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.project();
        if this.guard.handle.is_ended(context) {
            return Poll::Ready(());
        }
        let polled = this.future.poll(context);
        this.guard.update_draining();
        polled
    }
}

/// Serves a connection in a new task of this thread.
pub fn spawn(incoming: Box<(Accepted, ConnectionGuard)>) {
    tokio::task::spawn_local(serve(incoming));
}

/// Serves a connection until it ends.
fn serve(incoming: Box<(Accepted, ConnectionGuard)>) -> impl Future<Output = ()> {
    let (accepted, guard) = *incoming;
    accepted.socket.read_ahead();
    let accepted = Box::new(accepted);
    ClientTask { future: guarded(ConnectionState::busy(|| start(accepted)).run()), guard }
}

async fn start(accepted: Box<Accepted>) -> ConnectionState {
    match establish_session(accepted).await {
        None => ConnectionState::Closed,
        Some(session) if session.txn.front.config.mode == Mode::Http => {
            ConnectionState::busy(|| session.serve_first_request())
        }
        Some(session) => ConnectionState::busy(|| async {
            session.serve_tcp().await.map_or(ConnectionState::Closed, |http| {
                ConnectionState::busy(|| http.serve_first_request())
            })
        }),
    }
}

async fn establish_session(accepted: Box<Accepted>) -> Option<Box<Session>> {
    let Accepted {
        socket,
        connection,
        bind_state,
        front,
        generation,
        counted,
        handle,
        arriving,
        expected,
    } = *accepted;
    // From here on the rate limits count the client as a session, or not at all.
    drop((arriving, expected));
    let stream = socket.into_transport().ok()?;
    let http = front.config.mode == Mode::Http;
    let mut txn = Transaction::new(generation, front, connection, http);
    txn.handle = Some(handle);
    establish(stream, &bind_state, txn, counted).await
}

/// What a connection's task is doing.
pub(crate) enum ConnectionState {
    /// Running the handshake, or serving a request, streams or bytes. The future returns the next state.
    Busy(Pin<Box<dyn Future<Output = ConnectionState>>>),
    /// Between two HTTP/1 requests.
    Idle(IdleSession),
    Closed,
}

impl ConnectionState {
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
                Self::Idle(idle) => {
                    let input = idle.poll(context);
                    if input.is_pending() && !idle.take_reload_notice() {
                        return Poll::Pending;
                    }
                    match (std::mem::replace(self, Self::Closed), input) {
                        (Self::Idle(idle), Poll::Ready(Some(input))) => {
                            let session = idle.resume(input);
                            Self::busy(|| session.serve_next_request())
                        }
                        (Self::Idle(idle), Poll::Pending) => Self::Idle(idle.adopt_generation()),
                        _ => Self::Closed,
                    }
                }
                Self::Closed => return Poll::Ready(()),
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
    fn idle_client_task_fits_in_384_bytes() {
        fn size_of_result<A, F>(_: fn(A) -> F) -> usize {
            size_of::<F>()
        }
        let size = size_of_result(super::serve);
        assert!(size <= 384 - 104, "{size}");
    }

    /// That alignment leaves 112 bytes free before each task, of which malloc and `Arc` take 24.
    #[test]
    fn session_handle_fits_in_task_padding() {
        assert!(size_of::<crate::state::sessions::SessionHandle>() <= 112 - 24);
    }
}
