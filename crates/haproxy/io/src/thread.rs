//! The worker number of the current thread, and whether it is serving a client.

use std::cell::Cell;

thread_local! {
    static NUMBER: Cell<u32> = const { Cell::new(0) };
    static SERVING: Cell<bool> = const { Cell::new(false) };
}

/// The number of this worker thread, from 0. Other threads have the number 0.
pub fn current_number() -> u32 {
    NUMBER.get()
}

/// Makes this thread the worker with this number.
pub fn set_number(number: u32) {
    NUMBER.set(number);
}

/// Whether this thread is polling a client's task. A panic then ends only that connection.
pub fn is_serving() -> bool {
    SERVING.get()
}

pub(crate) fn set_serving(is_serving: bool) {
    SERVING.set(is_serving);
}
