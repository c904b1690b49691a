//! The `standfast` binary. Its code is in the crate `program`.
//!
//! Link-time optimisation uses the `opt-level` of this package for the whole binary, including the proxy's data path.
//! So this package is optimised for speed, and holds no code that should be optimised for size.
#![forbid(unsafe_code)]

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: sys::heap::Counting = sys::heap::Counting;

fn main() -> ExitCode {
    program::main()
}
