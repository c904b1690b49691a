//! A panic in any thread or task ends the process. Each test runs itself again in a child process that panics.

use std::process::{Command, Output};
use std::time::Duration;

use standfast_sys::logging::{self, Settings};
use standfast_sys::panics;

const PLACE: &str = "STANDFAST_TEST_PANIC";

/// Runs the test of that name in a process of its own.
fn once_more(test: &str) -> Output {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture"])
        .env(PLACE, "here")
        .output()
        .unwrap()
}

/// Asserts that running `panics` in a child process ends that process and logs the panic.
fn ends(test: &str, panics: fn()) {
    if std::env::var_os(PLACE).is_none() {
        let output = once_more(test);
        let told = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(panics::STATUS), "{told}");
        assert!(told.contains("panicked at") && told.contains("the reason"), "{told}");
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
fn in_a_thread() {
    ends("panics::in_a_thread", || {
        let _ = std::thread::spawn(|| panic!("the reason")).join();
    });
}

#[test]
fn only_after_contained_work() {
    ends("panics::only_after_contained_work", || {
        let outer = panics::contained::<()>(|| {
            assert_eq!(panics::contained(|| 1), Ok(1));
            panic!("a secret");
        });
        assert!(outer.is_err_and(|told| !told.contains("secret")));
        panic!("the reason");
    });
}

#[test]
fn in_a_task() {
    ends("panics::in_a_task", || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let _ = runtime.block_on(async { tokio::spawn(async { panic!("the reason") }).await });
    });
}
