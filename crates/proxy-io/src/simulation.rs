//! An event loop without sockets and without a clock, for tests of sessions.
//!
//! Tasks talk through [`Socket::pair`](crate::socket::Socket::pair). Time stands still while any task can run, and then
//! jumps to the next [`Timer`](crate::timer::Timer), so a timeout of a minute takes no time and is exact to the
//! millisecond. The loop has no I/O or time driver: code that needs one panics.

use std::cell::Cell;
use std::sync::Mutex;

use tokio::runtime::{Builder, LocalOptions};

use crate::lock::lock;
use crate::{clock, timer};

thread_local! {
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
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
        }
    }

    let _turn = lock(&TURN);
    clock::simulate(clock::now());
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
