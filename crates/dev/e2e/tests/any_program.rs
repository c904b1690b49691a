//! The lab can run any program that is described as a [`Subject`]. This test runs nginx and
//! requests a page from another machine.

use std::process::ExitCode;
use std::time::Duration;

use e2e::Test;
use lab::subject::{Ready, Subject};
use lab::{Lab, LabError, Plan};
use nix::sys::signal::Signal;

/// A timeout that is long enough for a busy machine.
const LIMIT: Duration = Duration::from_secs(20);

fn main() -> ExitCode {
    let test = || Ok(serve_a_page()?);
    e2e::run(1, || Ok(vec![Test::new("nginx_serves_a_page_to_another_machine", test)]))
}

fn serve_a_page() -> Result<(), LabError> {
    let nginx = Subject {
        arguments: ["-e", "stderr", "-p", "/tmp", "-c", "/run/nginx.conf"].map(Into::into).to_vec(),
        stop: Signal::SIGQUIT,
        ..Subject::new("nginx", "/usr/sbin/nginx")
    };
    let by_port = Subject { ready: Ready::Listening(([127, 0, 0, 1], 80).into()), ..nginx.clone() };
    let mut lab = Lab::build_for(Plan { nodes: 2, links: 1 }, &[&nginx])?;
    for (number, subject) in [(1, &nginx), (2, &by_port)] {
        lab.start(number, subject, &config("first"))?;
        lab.daemon(number).wait_ready(lab.node(number), LIMIT)?;
        assert_eq!(page(&lab, number)?, "first");

        lab.write(number, &subject.config, &config("second"))?;
        lab.daemon(number).reload();
        let second = || page(&lab, number).is_ok_and(|it| it == "second");
        lab::journal::wait_for("the page changes", LIMIT, second)?;

        let (status, _) = lab.daemon(number).stop(LIMIT).expect("stops on request");
        assert!(status.success(), "{status}");
    }
    lab.start(1, &nginx, "nonsense;")?;
    let ended = lab.daemon(1).wait_ready(lab.node(1), LIMIT);
    assert!(
        matches!(&ended, Err(LabError::Exited { log, .. }) if log.contains("nonsense")),
        "{ended:?}"
    );
    Ok(())
}

/// The page that the client gets from machine `number`.
fn page(lab: &Lab, number: usize) -> Result<String, LabError> {
    let get = format!(
        "exec 3<>/dev/tcp/198.51.100.{number}/80; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; tail -n1 <&3"
    );
    lab.client().run_with_input(&["bash", "-c", &get], "")
}

/// Everything that nginx writes is in `/tmp`, and it needs no other user.
fn config(page: &str) -> String {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|what| format!("{what}_temp_path /tmp/{what};"))
        .concat();
    format!(
        "daemon off; user root; pid /run/nginx.pid; events {{}}\n\
         http {{ access_log off; {temporary} server {{ listen 80; return 200 {page}; }} }}\n"
    )
}
