//! Asks the linker to fold identical functions in release builds. Generic code produces many of them.
//!
//! The option is set here because `cargo install --git` ignores `.cargo/config.toml`. lld has it; GNU ld, which Rust
//! uses on some targets, does not.

use std::env;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::Command;

const FOLD: &str = "-Wl,--icf=all";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    if variable("PROFILE") == "release" && linker_accepts(FOLD)? {
        println!("cargo::rustc-link-arg-bins={FOLD}");
    }
    Ok(())
}

/// Links an empty program for the target, with this option.
fn linker_accepts(option: &str) -> io::Result<bool> {
    let directory = PathBuf::from(variable("OUT_DIR"));
    let source = directory.join("empty.rs");
    fs::write(&source, "fn main() {}")?;
    let mut rustc = Command::new(variable("RUSTC"));
    rustc.arg(source).arg("--out-dir").arg(directory).args(["--target", &variable("TARGET")]);
    rustc.args(variable("CARGO_ENCODED_RUSTFLAGS").split('\x1f').filter(|it| !it.is_empty()));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    Ok(rustc.arg(format!("-Clink-arg={option}")).output()?.status.success())
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_default()
}
