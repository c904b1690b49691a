//! A panic in any thread or task ends the process. Each test runs itself again in a child process that panics.

use std::process::{Command, Output};
use std::time::Duration;

use standfast_sys::logging::{self, Settings};
use standfast_sys::panics;

const CHILD_VARIABLE: &str = "STANDFAST_TEST_PANIC";

/// Runs the test of that name in a process of its own.
fn run_in_child(test: &str) -> Output {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture"])
        .env(CHILD_VARIABLE, "here")
        .output()
        .unwrap()
}

/// Asserts that running `panics` in a child process ends that process and logs the panic.
fn assert_ends_process(test: &str, panics: fn()) {
    if std::env::var_os(CHILD_VARIABLE).is_none() {
        let output = run_in_child(test);
        let message = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(panics::STATUS), "{message}");
        assert!(message.contains("panicked at") && message.contains("the reason"), "{message}");
        return;
    }
    logging::install(Settings::console("test")).unwrap();
    panics::end_the_process();
    panics();
    // If the panic goes unnoticed, exit with a different status.
    std::thread::sleep(Duration::from_secs(10));
    std::process::exit(0);
}

#[test]
fn panic_in_a_thread_ends_the_process() {
    assert_ends_process("panics::panic_in_a_thread_ends_the_process", || {
        let _ = std::thread::spawn(|| panic!("the reason")).join();
    });
}

#[test]
fn only_uncontained_panic_ends_the_process() {
    assert_ends_process("panics::only_uncontained_panic_ends_the_process", || {
        let outer = panics::contained::<()>(|| {
            assert_eq!(panics::contained(|| 1), Ok(1));
            panic!("a secret");
        });
        assert!(outer.is_err_and(|message| !message.contains("secret")));
        panic!("the reason");
    });
}

#[test]
fn panic_in_a_task_ends_the_process() {
    assert_ends_process("panics::panic_in_a_task_ends_the_process", || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let _ = runtime.block_on(async { tokio::spawn(async { panic!("the reason") }).await });
    });
}
