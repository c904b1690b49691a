//! An event loop without sockets and without a clock, for tests of sessions.
//!
//! Tasks talk through [`Socket::pair`]. Time is paused while any task can run, and then
//! jumps to the next [`Timer`](crate::timer::Timer), so a timeout of a minute takes no time and is exact to the
//! millisecond. The loop has no I/O or time driver: code that needs one panics.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;

use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::lock::lock;
use crate::socket::Socket;
use crate::{clock, timer};

/// The bytes that each direction of a connection holds until they are read.
pub const CAPACITY: usize = 1 << 16;

thread_local! {
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
    static LISTENERS: RefCell<Vec<(SocketAddr, UnboundedSender<Socket>)>> = RefCell::default();
}

/// Runs a test to its end. The clock of the whole process stays simulated, so such tests need a test program of their own.
///
/// # Panics
/// The test panics, or all tasks wait and no timer is set.
pub fn run(test: impl Future<Output = ()> + 'static) {
    /// Tests share the clock, so they take turns.
    static TURN: Mutex<()> = Mutex::new(());

    struct Running;
    impl Drop for Running {
        fn drop(&mut self) {
            IS_RUNNING.set(false);
            LISTENERS.take();
        }
    }

    let _turn = lock(&TURN);
    // On a full minute, so that the periods of rate counters do not depend on earlier tests.
    clock::simulate((clock::now() + 1).next_multiple_of(60_000));
    timer::simulate();
    let runtime = Builder::new_current_thread()
        .on_thread_park(|| {
            assert!(
                !IS_RUNNING.get() || timer::skip_to_next(),
                "all tasks wait, and no timer is set"
            );
        })
        .build_local(LocalOptions::default())
        .expect("an event loop without drivers needs no resources");
    IS_RUNNING.set(true);
    // In a task, because the loop also parks when only the future of `block_on` is ready.
    let task = runtime.spawn_local(async {
        let _running = Running;
        test.await;
    });
    if let Err(error) = runtime.block_on(task) {
        std::panic::resume_unwind(error.into_panic());
    }
}

/// Accepts connections to an address. The result receives the server's end of each.
pub fn listen(address: SocketAddr) -> UnboundedReceiver<Socket> {
    let (sender, accepted) = unbounded_channel();
    LISTENERS.with_borrow_mut(|all| all.push((address, sender)));
    accepted
}

/// Connects to an address, which refuses unless the test [listens](listen) there. `None`: this process runs no
/// simulation, and the caller must use the network. Tasks that outlive their test never get that result.
pub fn connect(to: SocketAddr) -> Option<io::Result<Socket>> {
    clock::is_simulated().then(|| {
        let (ours, theirs) = Socket::pair(CAPACITY);
        let accepted = LISTENERS
            .with_borrow(|all| all.iter().find(|(address, _)| *address == to)?.1.send(theirs).ok());
        accepted.map(|()| ours).ok_or_else(|| io::ErrorKind::ConnectionRefused.into())
    })
}
