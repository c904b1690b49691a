//! Free text is never published: script output, script arguments and configuration values reach only root on the unix
//! socket, and commands that compare configurations print values only on a terminal.

use std::io::Read as _;
use std::net::TcpStream;

use nix::sys::signal::Signal;

use crate::Test;
use crate::api::{READ_TOKEN as TOKEN, exchange};
use crate::stage::{CONFIG, CONFIG_PATH, ChildGuard, Stage, send, text, until, until_has};

pub(crate) const TESTS: &[Test] = &[
    ("output_and_arguments_of_scripts_reach_only_root", scripts),
    ("values_of_a_reloaded_keepalived_conf_reach_only_root", keepalived_conf),
    ("values_of_a_reloaded_haproxy_cfg_are_not_published", haproxy_cfg),
    ("plan_apply_and_rollback_print_values_only_on_a_terminal", changes),
    ("free_text_in_old_journals_is_not_served", old_journal),
];

/// Every secret in these tests contains this text.
const SECRET: &str = "Plum7";

const API: &str = "global_defs {\n api_listen 9112\n api_token /run/token\n script_user root\n}\n";

fn start(stage: &mut Stage, config: &str) {
    stage.lab.node(1).write_secret("/run/token", TOKEN).expect("a token");
    stage.start(&format!("{API}{config}"));
}

/// The body of the response to a request over TCP, with the most privileged token.
fn over_tcp(stage: &Stage, request: &str) -> String {
    let stream = stage.lab.node(1).run(|| TcpStream::connect(("127.0.0.1", 9112)));
    let headers = format!("Connection: close\r\nAuthorization: Bearer {TOKEN}\r\n");
    exchange(stream.expect("a port"), &format!("{request} HTTP/1.1\r\n{headers}\r\n")).1
}

fn as_root(stage: &Stage, words: &[&str]) -> String {
    let output = stage.run("standfast", words);
    text(&output.stdout) + &text(&output.stderr)
}

/// The exit status of `standfast ARGUMENTS` on a terminal, and what that shows. A shell reads the arguments.
pub(crate) fn on_terminal(stage: &Stage, arguments: &str) -> (Option<i32>, String) {
    named_on_terminal(stage, "standfast", arguments)
}

/// As [`on_terminal`], with the program under another name.
pub(crate) fn named_on_terminal(
    stage: &Stage,
    name: &str,
    arguments: &str,
) -> (Option<i32>, String) {
    let command = format!("NO_COLOR=1 /run/lab/{name} {arguments}");
    let output = stage.run("../../usr/bin/script", &["-qec", &command, "/dev/null"]);
    (output.status.code(), text(&output.stdout).replace("\r\n", "\n"))
}

#[track_caller]
fn assert_not_served(stage: &Stage) {
    let paths = "/ /metrics /v1/status /v1/status/private /v1/explain?name=A /v1/history /v1/timeline \
                 /v1/journal /v1/node /v1/nodes /v1/health /v1/configuration";
    for path in paths.split(' ') {
        let body = over_tcp(stage, &format!("GET {path}"));
        assert!(!body.contains(SECRET), "{path}: {body}");
    }
}

/// Waits for this text in a journal, and then checks that no output contains a secret.
#[track_caller]
fn assert_not_published(stage: &Stage, role: &str, last: &str) {
    let journal = until_has(last, || stage.lab.read(1, &format!("/run/lib/{role}.journal")));
    assert!(!journal.contains(SECRET), "{journal}");
    assert_eq!(stage.lines(SECRET), 0);
    assert_not_served(stage);
}

fn scripts(stage: &mut Stage) {
    let check =
        "vrrp_script c {\n script \"/bin/sh -c 'echo Plum7output; exit 3'\"\n weight -5\n}\n";
    let lines = "track_script {\n c\n }\n notify_master \"/bin/false Plum7a $Plum7b\"\n \
                 notify_backup /bin/true Plum7user\n notify_fault \"A=Plum7c true\"\n priority";
    let servers = "virtual_server 198.51.100.100 80 {\n lb_kind NAT\n real_server 127.0.0.1 81 {\n \
                   notify_down \"/bin/true Plum7d\"\n MISC_CHECK {\n misc_path \"/bin/false Plum7e\"\n }\n \
                   HTTP_GET {\n url {\n path /Plum7f\n }\n }\n }\n}\n";
    start(stage, &format!("{check}{}{servers}", CONFIG.replace("priority", lines)));
    assert_not_published(stage, "failover", "VRRP_Script(c) failed (exited with status 3");
    assert!(over_tcp(stage, "GET /v1/status").contains(r#"["script_master","/bin/false"]"#));
    let explained = as_root(stage, &["explain", "A"]);
    assert!(explained.contains("Plum7output"), "{explained}");
    assert!(!as_root(stage, &["status", "--json"]).contains(SECRET));
}

fn keepalived_conf(stage: &mut Stage) {
    start(stage, CONFIG);
    let with = |line: &str| {
        stage.write(CONFIG_PATH, &format!("{API}{}", CONFIG.replace("priority 200", line)));
    };
    with("notify_stop \"/bin/true Plum7a\"");
    for words in [&["plan", CONFIG_PATH][..], &["reload", "--dry-run"]] {
        let piped = as_root(stage, words);
        let expected = format!("`notify_stop` is new at {CONFIG_PATH}:10\n");
        assert!(piped.contains(&expected) && !piped.contains(SECRET), "{piped}");
    }
    let (_, done) = on_terminal(stage, "reload");
    assert!(done.contains("+    notify_stop \"/bin/true Plum7a\"\n"), "{done}");
    assert_not_published(stage, "failover", "+keepalived.conf:10 notify_stop");

    with("priority Plum7b");
    for words in [&["plan", CONFIG_PATH][..], &["reload"], &["apply", CONFIG_PATH, "--yes"]] {
        let piped = as_root(stage, words);
        assert!(piped.contains("Line 10) `priority`") && !piped.contains(SECRET), "{piped}");
    }
    let (_, refused) = on_terminal(stage, "reload");
    assert!(refused.split_once("refused").is_some_and(|it| it.1.contains("Plum7b")), "{refused}");
    let refused = over_tcp(stage, "POST /v1/reload");
    assert!(refused.contains("+keepalived.conf:10 priority"), "{refused}");
    assert!(refused.contains("Line 10) ") && !refused.contains(SECRET), "{refused}");
    assert_not_published(stage, "failover", "reload-refused");
}

fn haproxy_cfg(stage: &mut Stage) {
    start(stage, CONFIG);
    let with = |lines: &str| {
        let text = format!("global\n nbthread 1\nlisten web\n mode http\n bind :80\n{lines}");
        stage.write("/run/haproxy.cfg", &text);
    };
    with("");
    let mut proxy = ChildGuard(stage.spawn("haproxy", &["-W", "-f", "/run/haproxy.cfg"], &[]));
    let pid = proxy.0.id().cast_signed();
    let wait_status = |part| until_has(part, || over_tcp(stage, "GET /v1/status"));
    wait_status("\"web\"");
    with(
        " http-request set-header X-A Plum7a\n option httpchk GET /Plum7b\n server a 127.0.0.1:81 check\n",
    );
    send(pid, Signal::SIGUSR2);
    wait_status("\"DOWN\"");
    assert_not_published(stage, "proxy", "+haproxy.cfg:6 http-request; +haproxy.cfg:7 option");

    let explained = as_root(stage, &["explain", "web/a"]);
    assert!(explained.contains("http://127.0.0.1:81/Plum7b"), "{explained}");

    with(" http-request set-header X-A Bearer Plum7c\n");
    send(pid, Signal::SIGUSR2);
    wait_status("haproxy.cfg:6");
    assert_not_published(stage, "proxy", "reload-refused");
    let checked = stage.run("haproxy", &["-c", "-f", "/run/haproxy.cfg"]);
    assert!(text(&checked.stderr).contains("Plum7c"));

    send(pid, Signal::SIGTERM);
    until("the proxy exits", || proxy.0.try_wait().ok().flatten());
    let mut log = String::new();
    proxy.0.stderr.take().expect("a pipe").read_to_string(&mut log).expect("its log");
    assert!(log.contains("parsing [/run/haproxy.cfg:6]") && !log.contains(SECRET), "{log}");
}

fn changes(stage: &mut Stage) {
    start(stage, CONFIG);
    // A key may be the path of a file, but this one is too long for that.
    let long = "0".repeat(256);
    let write = |directory: &str, secret: &str, more: &str| {
        let text = format!(
            "global\n nbthread 1\ndefaults\n mode http\n log-format {secret}a\nlisten web\n bind :80\n \
             http-request deny unless {{ http_auth_bearer,jwt_verify(HS256,{secret}b{long}) 1 }}\n \
             use_backend web if {{ req.hdr(key),map(/run/keys.map) -m found }}\n \
             http-response deny if {{ str(a),jwt_verify(HS256,{secret}g) 1 }}\n{more}"
        );
        stage.write(&format!("{directory}/haproxy.cfg"), &text);
        stage.write(&format!("{directory}/keys.map"), &format!("{secret}c {secret}d\n"));
    };
    write("/run", "Plum7old", "");
    let _proxy = ChildGuard(stage.spawn("haproxy", &["-W", "-f", "/run/haproxy.cfg"], &[]));
    let runs = || as_root(stage, &["plan", "haproxy.cfg"]) == "nothing would change\n";
    until("the proxy starts", runs);
    stage.lab.node(1).command("mkdir /run/new").expect("a directory");

    let apply = "apply new/haproxy.cfg new/keys.map";
    // Each output stream is checked separately; the other one is a terminal here.
    let assert_hidden = |arguments: &str, parts: &[&str]| {
        let (_, shown) = on_terminal(stage, arguments);
        let logged = stage.lab.read(1, "/run/log");
        assert!(parts.iter().all(|it| logged.contains(it)), "{arguments}: {logged}{shown}");
        assert!(!logged.contains(SECRET), "{arguments}: {logged}");
    };
    write("/run/new", "Plum7new", " http-request set-header X-A Bearer Plum7e\n");
    let refused = ["[/run/haproxy.cfg:11]", "set-header"];
    assert_hidden(&format!("{apply} --yes 2>log"), &refused);
    assert_hidden(&format!("{apply} --yes --json >log"), &refused);
    assert_hidden("plan new/haproxy.cfg 2>log", &["haproxy.cfg:11]"]);
    assert!(on_terminal(stage, &format!("{apply} --yes >log")).1.contains("Plum7e"));

    write("/run/new", "Plum7new", " server a 127.0.0.1:80 cookie Plum7f disabled\n");
    let changed = [
        "`log-format` changes (in listen web) at /run/haproxy.cfg:5",
        "`http-request` changes at /run/haproxy.cfg:8",
        "1 entry added; 1 entry removed",
        "server a is",
    ];
    let (_, shown) = on_terminal(stage, &format!("{apply} --dry-run 2>log"));
    assert!(["a", "b", "c"].iter().all(|it| shown.contains(&format!("Plum7new{it}"))), "{shown}");
    assert_hidden(&format!("{apply} --dry-run --json >log"), &changed);
    assert_hidden("plan new/haproxy.cfg >log", &["haproxy.cfg:8"]);
    assert_hidden(&format!("{apply} --yes --watch 0 --force >log"), &changed);
    assert_hidden("rollback --yes >log", &changed);
    assert_not_served(stage);
}

fn old_journal(stage: &mut Stage) {
    start(stage, CONFIG);
    let event = r#"{"seq":1,"time":5,"severity":"info","kind":"reloaded","message":"it is in force: +Plum7"}"#;
    let entry =
        format!(r#"{{"number":1,"node":"a","role":"proxy","boot":"b","up":5,"event":{event}}}"#);
    stage.write("/run/lib/proxy.journal", &(entry + "\n"));
    assert!(over_tcp(stage, "GET /v1/journal").contains(r#""it is in force""#));
    assert_not_served(stage);
}
