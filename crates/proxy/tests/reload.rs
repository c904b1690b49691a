//! Clients that come in the middle of a reload.

use std::process::Command;
use std::sync::Arc;

use haproxy_cfg::{Memory, Options};
use standfast_proxy::listen;
use standfast_proxy::run::{self, Proxy};
use standfast_proxy::state::World;

/// What a command prints.
fn output(line: &str) -> String {
    let output = Command::new("sh").args(["-c", line]).output().expect("a shell");
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn who_is_let_in_without_a_certificate_by_the_old_bind_line_does_not_stay() {
    let name = format!("reload-{}", std::process::id());
    let pem = output(
        "openssl req -x509 -nodes -subj /CN=a -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout -",
    );
    let [old, new] = ["", "verify required ca-file /pem"].map(|verify| {
        let text = format!(
            "global\n nbthread 1\nfrontend f\n mode http\n timeout client 1m\n \
             bind abnsz@{name} ssl crt /pem {verify}\n http-request return status 200\n"
        );
        let files = Memory::new().with("/cfg", text).with("/pem", pem.clone());
        let loaded = haproxy_cfg::load(&["/cfg".into()], &Options::default(), &files);
        loaded.config.expect("a configuration")
    });
    let listeners = listen::bind(&old).expect("the name is free");
    let options = run::Options { maxconn: 10, quiet: true, ..run::Options::default() };
    let proxy = Proxy::start(old, options, listeners).expect("a proxy");

    // The next configuration is in force, and the thread has not got its sockets yet.
    let before = proxy.world();
    let next = Arc::new(World::new(new.into(), Arc::clone(&before.process), Some(&before), 2));
    before.process.put_in_force(&next);

    let answer = output(&format!("curl -ski -m 20 --abstract-unix-socket {name} https://a/"));
    assert!(answer.contains("connection: close"), "{answer}");
}
