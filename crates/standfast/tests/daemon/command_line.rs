//! Both command lines: Keepalived's options, `-t`, signals and files; `standfast COMMAND`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::Test;
use crate::stage::{
    CONFIG, CONFIG_PATH, LIMIT, Stage, VIP, send, slow_config, text, until, until_has,
};

pub(crate) const TESTS: &[Test] = &[
    ("version_and_help", version_and_help),
    ("wrong_options", wrong_options),
    ("an_argument_that_is_not_utf_8_is_refused", latin_argument),
    ("config_test", config_test),
    ("check", check),
    ("check_reads_pipes", pipes),
    ("check_finds_a_script_without_its_interpreter", interpreter),
    ("check_of_a_node_with_both_files", both_files),
    ("check_applies_suggested_fixes", fix),
    ("dump_files", dump_files),
    ("dump_files_of_an_instance", instance_dump),
    ("the_configuration_in_the_log", dump_conf),
    ("status_explain_events", queries),
    ("tracked_file_without_a_number_is_logged", word_in_a_file),
    ("the_name_of_another_socket_does_not_prevent_a_reload", odd_socket),
    ("commands_name_the_remedy_for_a_deleted_socket", deleted_socket),
    ("status_reports_that_the_bfd_port_is_in_use", taken_port),
    ("handover_and_back", handover),
    ("a_handover_to_a_node_whose_check_fails_warns", handover_to_failing_node),
    ("a_handover_fails_if_a_member_of_the_group_has_no_successor", partial_handover),
    ("two_masters_are_reported", two_masters),
    ("status_without_a_daemon_fails", no_daemon),
    ("explain_handles_log_lines_in_other_formats", other_format),
];

fn version_and_help(stage: &mut Stage) {
    for option in ["-v", "--version"] {
        let output = stage.run("keepalived", &[option]);
        assert_eq!(output.status.code(), Some(0));
        let banner = text(&output.stderr);
        // Exporters and configuration management parse the second word of the first line.
        let version = banner.split(' ').nth(1).expect("words");
        assert!(version.starts_with("v2.") && version.split('.').count() == 3, "{banner}");
        assert!(banner.contains("Standfast v") && banner.ends_with('\n'), "{banner}");
        assert!(banner.contains(" --enable-json ") && banner.contains(" JSON "), "{banner}");
    }
    for (name, words) in [
        ("keepalived", &["--help"][..]),
        ("standfast", &["--help"]),
        ("standfast", &["run", "--help"]),
        ("standfast", &["check", "--help"]),
        ("standfast", &["status", "--help"]),
        ("standfast", &["explain", "--help"]),
        ("standfast", &["handover", "--help"]),
        ("standfast", &["server", "--help"]),
        ("standfast", &["server", "list", "--help"]),
        ("standfast", &["server", "weight", "--help"]),
        ("standfast", &["server", "drain", "--help"]),
        ("standfast", &["events", "--help"]),
        ("standfast", &["keywords", "--help"]),
        ("standfast", &["lab", "--help"]),
        ("standfast", &["doctor", "--help"]),
        ("standfast", &["keywords"]),
        ("standfast", &["keywords", "virtual_server"]),
    ] {
        let output = stage.run(name, words);
        assert_eq!(output.status.code(), Some(0), "{words:?}");
        assert!(!output.stdout.is_empty(), "{words:?}");
        for line in text(&output.stdout).lines() {
            assert!(line.chars().count() <= 80, "{words:?}: {line}");
        }
    }
    for (name, number) in [("STOP", "15"), ("RELOAD", "1"), ("STATS_CLEAR", "63"), ("JSON", "36")] {
        let output = stage.run("keepalived", &["--signum", name]);
        assert_eq!(text(&output.stdout).trim(), number);
    }
}

fn wrong_options(stage: &mut Stage) {
    for words in [&["-Z"][..], &["--nope"], &["-f"], &["--signum=X"], &["--dont-fork=1"]] {
        let output = stage.run("keepalived", words);
        assert_eq!(output.status.code(), Some(1), "{words:?}");
        assert!(output.stdout.is_empty() && !output.stderr.is_empty(), "{words:?}");
    }
    assert_eq!(stage.run("standfast", &["nope"]).status.code(), Some(2));
    assert_eq!(stage.run("keepalived", &["-T"]).status.code(), Some(1));
}

fn latin_argument(stage: &mut Stage) {
    for (name, command) in [("keepalived", None), ("haproxy", None), ("standfast", Some("run"))] {
        let output = stage.lab.node(1).run(move || {
            Command::new(format!("/run/lab/{name}"))
                .args(command)
                .arg("-f")
                .arg(OsStr::from_bytes(b"/run/caf\xe9.conf"))
                .output()
        });
        let output = output.expect("a process");
        let printed = text(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{name}: {printed}");
        assert!(
            printed.contains("/run/caf") && printed.contains("is not UTF-8"),
            "{name}: {printed}"
        );
    }
}

fn config_test(stage: &mut Stage) {
    stage.write("/run/check.sh", "#!/bin/sh\nexit 0\n");
    let script = "vrrp_script c {\n script /run/check.sh\n user root\n}\n";
    let cases = [
        ("", 0),
        (CONFIG, 0),
        (&CONFIG.replace("priority 200", "priority 999"), 5),
        (&CONFIG.replace("eth0", "eth7"), 5),
        (&format!("frobnicate\n{CONFIG}"), 5),
        (&CONFIG.replace("priority 200", "priority"), 2),
        (
            &format!("{script}{}", CONFIG.replace("priority", "track_script {\n c\n }\n priority")),
            6,
        ),
    ];
    for (config, status) in cases {
        stage.write(CONFIG_PATH, config);
        let output = stage.run("keepalived", &["-t", "-f", CONFIG_PATH]);
        let printed = text(&output.stderr);
        assert_eq!(output.status.code(), Some(status), "{config}\n{printed}");
        if status != 0 {
            assert!(printed.contains("Line"), "{printed}");
        }
        let output = stage.run("keepalived", &["-t/run/log", "-f", CONFIG_PATH]);
        assert_eq!(output.status.code(), Some(status));
        assert!(output.stderr.is_empty(), "with a log file it is silent");
    }
    // A pattern expands to all files that it matches.
    stage.write("/run/1.part", CONFIG);
    assert_eq!(stage.run("keepalived", &["-t", "-f", "/run/*.part"]).status.code(), Some(0));
    let silent = stage.run("keepalived", &["--config-test=/dev/null", "-f", "/run/*.part"]);
    assert_eq!(silent.status.code(), Some(0));
    stage.write("/run/2.part", "frobnicate\n");
    assert_eq!(stage.run("keepalived", &["-t", "-f", "/run/*.part"]).status.code(), Some(5));
    for path in ["/run/none.conf", "/run/*.none", "/run"] {
        assert_eq!(stage.run("keepalived", &["-t", "-f", path]).status.code(), Some(6));
    }
}

fn check(stage: &mut Stage) {
    stage.write("/run/a.conf", CONFIG);
    stage.write("/run/b.conf", &CONFIG.replace("200", "150"));
    stage.write("/run/c.conf", &CONFIG.replace("200", "150").replace(" 51", " 52"));
    stage.write("/run/d.conf", &CONFIG.replace("priority 200", "priority 999"));
    stage.write(
        "/run/e.conf",
        &CONFIG.replace(
            "priority 200",
            "priority 200\n mcast_src_ip 198.51.100.1\n lvs_sync_daemon_interface eth0",
        ),
    );
    let proxy = "defaults\n mode tcp\n timeout client 1m\n timeout connect 5s\n timeout server 1m\n\
                 listen db\n bind :3030\n option mysql-check\n server a 198.51.100.1:3306 check\n";
    stage.write("/run/h.cfg", proxy);
    stage.write("/run/j.cfg", &proxy.replace(":3030", "198.51.100.77:3030"));
    stage.write("/run/i.cfg", &proxy.replace("bind", "bimd"));
    stage.write("/run/f.conf", &CONFIG.replace("_id 51", "_id 51\n@lb2 virtual_router_id 52"));
    let cases: [(&[&str], i32, &str); 19] = [
        (&["h.cfg"], 0, "warning[SH0405]"),
        (&["a.conf", "--strict", "h.cfg"], 1, "CREATE USER 'haproxy'@'%', then write `option"),
        (&["j.cfg"], 0, "no interface has the address 198.51.100.77"),
        (&["--elsewhere", "j.cfg"], 0, "j.cfg: 1 warning"),
        (&["i.cfg"], 2, "'bind' maybe"),
        (&["--explain", "SH0405"], 0, "max_connect_errors"),
        (&["a.conf"], 0, "a.conf"),
        (&["a.conf", "d.conf"], 2, "999"),
        (&["--pair", "a.conf", "b.conf"], 0, "together: no conflicts"),
        (&["--pair", "a.conf", "c.conf"], 2, "SF1001"),
        (&["--pair", "a.conf", "b.conf", "c.conf"], 2, "SF1001"),
        (&["--pair", "-i", "lb1", "b.conf", "-i", "lb2", "f.conf"], 2, "SF1001"),
        (&["--pair", "-i", "lb2", "b.conf", "-i", "lb1", "f.conf"], 0, "no conflicts"),
        (&["--pair", "-i", "lb1", "b.conf", "f.conf"], 0, "give -i once per node"),
        (&["--pair", "h.cfg", "i.cfg"], 2, "not compared, because"),
        (&["e.conf"], 0, "e.conf"),
        (&["--strict", "e.conf"], 1, "e.conf"),
        (&["--explain", "SF0301"], 0, "unknown-keyword"),
        (&["a.conf", "none.conf", "/run"], 6, "a.conf"),
    ];
    for (words, status, part) in cases {
        let words: Vec<&str> = ["check"].into_iter().chain(words.iter().copied()).collect();
        let output = stage.run("standfast", &words);
        let printed = text(&output.stdout);
        assert_eq!(output.status.code(), Some(status), "{words:?}\n{printed}");
        assert!(printed.contains(part), "{words:?}\n{printed}");
        for line in printed.lines() {
            assert!(line.chars().count() <= 80, "{line}");
        }
    }
    for words in [&["a.conf"][..], &["a.conf", "d.conf"], &["--pair", "a.conf", "c.conf"]] {
        let words: Vec<&str> =
            ["check", "--format", "json"].into_iter().chain(words.iter().copied()).collect();
        let short = ["check", "--json"].into_iter().chain(words[3..].iter().copied());
        let short = stage.run("standfast", &short.collect::<Vec<_>>());
        let output = stage.run("standfast", &words);
        assert_eq!(short.stdout, output.stdout);
        let found: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
        let found = found.as_array().expect("a list");
        assert_eq!(found.iter().any(|f| f["severity"] == "error"), words.len() > 4, "{words:?}");
    }
    assert_eq!(stage.run("standfast", &["check", "--explain", "SF9999"]).status.code(), Some(2));
    assert_eq!(stage.run("standfast", &["check", "--pair", "a.conf"]).status.code(), Some(2));
}

/// The output of a shell command on n1, with our programs in its PATH.
fn shell(stage: &Stage, line: &str, input: &str) -> String {
    let line = format!("PATH=$PATH:/run/lab; cd /run; {line}");
    stage.lab.node(1).run_with_input(&["bash", "-c", &line], input).expect("a shell")
}

fn interpreter(stage: &mut Stage) {
    let script = "vrrp_script chk {\n script /run/chk\n user root\n}\n";
    let tracking = CONFIG.replacen("{\n", "{\n track_script {\n chk\n }\n", 1);
    stage.write("/run/a.conf", &format!("{script}{tracking}"));
    let output =
        |text| shell(stage, "cat > chk; chmod +x chk; standfast check a.conf || true", text);
    let windows = output("#!/bin/sh\r\nexit 0\r\n");
    assert!(windows.contains("/run/chk needs /bin/sh\\r, which does not exist"), "{windows}");
    assert!(output("#! /usr/bin/nothing -e\n").contains("SF0710"));
    assert!(!output("#! /bin/sh -e\n").contains("SF0710"));
    let late = output("# a check\n#!/bin/bash\n[[ -d /etc ]]\n");
    assert!(late.contains("warning[SF0710]: /run/chk does not start with `#!`"), "{late}");
    let program = shell(stage, "cp /bin/true chk; standfast check a.conf || true", "");
    assert!(!program.contains("SF0710"), "{program}");
    // A user who switches programs without running `check` gets the warning in the log, once per file.
    shell(stage, "echo true > plain; chmod +x plain", "");
    let notify = "{\n notify /run/plain root\n notify_stop /run/plain root\n";
    stage.start(&format!("{script}{}", tracking.replacen("{\n", notify, 1)));
    stage.wait_line("/run/plain does not start with `#!`");
    assert_eq!(stage.lines("does not start with"), 1);
}

fn pipes(stage: &mut Stage) {
    stage.write("/run/a.conf", CONFIG);
    let bad = CONFIG.replace("priority", "prioritty");
    let output = shell(stage, "standfast check - && echo fine", CONFIG);
    assert!(output.contains("<stdin>: ") && output.ends_with("fine\n"), "{output}");
    let output = shell(stage, "standfast check - || echo $?", &bad);
    assert!(output.contains("--> <stdin>:") && output.ends_with("2\n"), "{output}");
    let output = shell(stage, "standfast check --pair a.conf <(sed s/200/150/ a.conf)", "");
    assert!(output.contains("together: no conflicts"), "{output}");
}

fn both_files(stage: &mut Stage) {
    let proxy = "defaults\n mode tcp\n timeout client 1m\n timeout connect 5s\n timeout server 1m\n\
                 listen db\n bind 198.51.100.77:3030\n server a 198.51.100.1:3306 check\n";
    stage.write("/run/n1/keepalived.conf", CONFIG);
    stage.write("/run/n1/haproxy.cfg", proxy);
    let output = text(&stage.run("standfast", &["check", "n1"]).stdout);
    assert!(output.contains("warning[ST0102]"), "{output}");
    let virtual_ip = VIP.to_string();
    stage.write("/run/n1/haproxy.cfg", &proxy.replace("198.51.100.77", &virtual_ip));
    for words in [&["check", "n1"][..], &["check", "n1/haproxy.cfg"]] {
        let output = text(&stage.run("standfast", words).stdout);
        assert!(!output.contains("no interface has") && !output.contains("ST0102"), "{output}");
    }
    assert!(text(&stage.run("standfast", &["explain", "ST0102"]).stdout).contains("bind-nowhere"));
}

fn fix(stage: &mut Stage) {
    let bad = CONFIG.replace("priority", "prioritty");
    stage.write("/run/f.conf", &bad);
    let run = |words: &[&str]| {
        let words: Vec<&str> =
            ["check", "--fix", "f.conf"].into_iter().chain(words.iter().copied()).collect();
        stage.run("standfast", &words)
    };
    let output = run(&["--dry-run"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stdout).contains("priority 200"), "{}", text(&output.stdout));
    assert_eq!(run(&[]).status.code(), Some(1), "no terminal for confirmation");
    assert_eq!(stage.lab.read(1, "/run/f.conf"), bad);
    assert_eq!(run(&["--yes"]).status.code(), Some(0));
    assert!(stage.lab.read(1, "/run/f.conf").contains("priority 200"));
}

fn dump_files(stage: &mut Stage) {
    stage.start(CONFIG);
    let pid = stage.daemon().pid();
    let wait = |path: &str, part: &str| until_has(part, || stage.lab.read(1, path));
    send(pid, Signal::SIGUSR1);
    wait("/tmp/keepalived.data", "VRRP Instance = A");
    send(pid, Signal::SIGUSR2);
    wait("/tmp/keepalived.stats", "VRRP Instance: A");
    // Real-time signals, by the numbers that `--signum` prints.
    let by_number = |number: &str| {
        let words = format!("kill -{number} {pid}");
        stage.shell(&words);
    };
    by_number("36");
    wait("/tmp/keepalived.json", "\"iname\"");
    by_number("63");
    assert_eq!(stage.stop(), 0);
    stage.wait_no_vip();
}

fn instance_dump(stage: &mut Stage) {
    stage.start(&format!("instance blue\nglobal_defs {{\n data_use_instance\n}}\n{CONFIG}"));
    send(stage.daemon().pid(), Signal::SIGUSR1);
    until("the dump has the instance's name", || stage.exists("/tmp/keepalived.blue.data"));
}

fn dump_conf(stage: &mut Stage) {
    stage.launch(CONFIG, &["-d"]);
    stage.wait_line("Startup complete");
    assert_eq!(stage.lines("VRRP Instance = A"), 1);
    assert_eq!(stage.lines("Virtual Router ID = 51"), 1);
}

fn word_in_a_file(stage: &mut Stage) {
    stage.write("/run/maintenance", "yes\n");
    let file = "track_file f {\n file /run/maintenance\n weight 0\n}\n";
    let tracking = CONFIG.replace("version 3", "version 3\n track_file {\n f\n }");
    stage.launch(&format!("{file}{tracking}"), &["-D"]);
    stage.wait_line("track_file f: /run/maintenance: the file does not contain a number");
}

fn queries(stage: &mut Stage) {
    stage.start(CONFIG);
    stage.wait_line("Entering MASTER STATE");
    let status = stage.run("standfast", &["status"]);
    assert!(text(&status.stdout).contains("MASTER"), "{}", text(&status.stdout));
    let explained = stage.run("standfast", &["explain", "A"]);
    assert!(text(&explained.stdout).contains("MASTER"), "{}", text(&explained.stdout));
    for line in text(&status.stdout).lines().chain(text(&explained.stdout).lines()) {
        assert!(line.chars().count() <= 100, "{line}");
    }
    assert_eq!(stage.query(&["explain", "A"])["name"], "A");
    let by_address = stage.run("standfast", &["explain", "198.51.100.100:80"]);
    assert!(text(&by_address.stdout).starts_with("A is MASTER"), "{}", text(&by_address.stderr));
    let unknown = stage.run("standfast", &["explain", "B"]);
    assert_eq!(unknown.status.code(), Some(1));
    assert!(text(&unknown.stderr).contains("available: A"));
    let events = stage.run("standfast", &["events", "A", "--json"]);
    let events = text(&events.stdout);
    assert!(events.lines().count() > 0);
    for line in events.lines() {
        let record: serde_json::Value = serde_json::from_str(line).expect("JSON in each line");
        assert_eq!(record["subject"], "A");
    }
}

fn handover(stage: &mut Stage) {
    let slow = slow_config();
    stage.start(&format!("{slow}vrrp_sync_group G {{\n group {{\n A\n }}\n}}\n"));
    // There is no other node to take over.
    stage.wait_advert();
    let output = stage.run("standfast", &["handover", "A"]);
    assert_eq!(output.status.code(), Some(1));
    let printed = text(&output.stderr);
    assert!(
        printed.contains("no node took over within") && printed.contains("A stays MASTER"),
        "{printed}"
    );
    stage.wait_line("handover failed");
    assert_eq!(stage.removals(), 0);
    // A sync group's name selects its members.
    let printed = text(&stage.run("standfast", &["handover", "G"]).stderr);
    assert!(printed.contains("A stays MASTER"), "{printed}");
    let printed = text(&stage.run("standfast", &["explain", "G"]).stdout);
    assert!(
        printed.starts_with("G is MASTER: a sync group of A\n\nA is MASTER since"),
        "{printed}"
    );

    stage.start_second(&slow.replace("200", "100"));
    // The second node is certainly BACKUP once it has received an advert.
    stage.wait_advert();
    let output = stage.run("standfast", &["handover", "A"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let printed = text(&output.stdout);
    assert!(printed.contains(" took over after ") && printed.ends_with("s\n"), "{printed}");
    stage.wait_no_vip();
    assert!(stage.lab.holds(2, VIP), "there is a gap");
    assert_eq!(text(&stage.run("standfast", &["handover", "A"]).stdout), "A is handed over\n");
    let since = stage.lab.now();
    let output = stage.run("standfast", &["handover", "A", "--undo"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let back = stage.lab.wait_address(1, VIP, true, since, LIMIT);
    assert!(back.is_some(), "the node has not rejoined the election");
    assert_eq!(text(&output.stdout), "A has rejoined the election\n");
    let again = stage.run("standfast", &["handover", "A", "--undo"]);
    assert!(again.status.success(), "{}", text(&again.stderr));
    assert_eq!(text(&again.stdout), "A is not handed over on this node\n");
    stage.wait_line("command: undo the handover of A");
    assert_eq!(stage.lines("command: A takes part"), 0, "a command is logged as its result");
    let output = stage.run("standfast", &["handover", "B"]);
    assert_eq!(output.status.code(), Some(1));
}

fn handover_to_failing_node(stage: &mut Stage) {
    let slow = slow_config();
    let config = |priority: &str, check: &str| {
        let tracks = format!("track_script {{\n c\n }}\n priority {priority}");
        format!("vrrp_script c {{\n script /bin/{check}\n user root\n weight -60\n}}\n")
            + &slow.replace("priority 200", &tracks)
    };
    let small = "vrrp_script d {\n script /bin/true\n user root\n weight -10\n}\n";
    stage.start(&(small.to_owned() + &config("200", "true").replace("\n c\n", "\n c\n d\n")));
    for (base, check, priority, warns) in [
        ("150", "false", 90, true),
        ("150", "true", 150, false),
        ("190", "true", 190, false),
        // High enough for a healthy node, but lower than before by more than the small weight.
        ("170", "true", 170, true),
    ] {
        stage.start_second(&config(base, check));
        let result = stage.lab.daemon(2).wait_line("VRRP_Script(c)", Duration::ZERO, LIMIT);
        assert!(result.is_some());
        stage.wait_advert();
        let output = text(&stage.run("standfast", &["handover", "A"]).stdout);
        assert!(output.contains("took over"), "{output}");
        assert_eq!(
            output.contains(&format!("warning: its priority is {priority}")),
            warns,
            "{output}"
        );
        let since = stage.lab.now();
        stage.lab.daemon(2).signal(Signal::SIGTERM);
        assert!(stage.lab.daemon(2).wait_exit(LIMIT).is_some());
        stage.wait_line_since("Entering MASTER STATE", since);
    }
}

fn odd_socket(stage: &mut Stage) {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::{SocketAddr, UnixListener};

    stage.start(CONFIG);
    let name = SocketAddr::from_abstract_name(b"\xff").expect("a name");
    let _socket = stage.lab.node(1).run(move || UnixListener::bind_addr(&name)).expect("a socket");
    let output = stage.run("standfast", &["reload", "--pid-file", "/run/keepalived.pid"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
}

fn deleted_socket(stage: &mut Stage) {
    stage.start(CONFIG);
    stage.query(&["status"]);
    std::fs::remove_dir_all(stage.lab.node(1).outer_path("/run/standfast"))
        .expect("an existing file");
    let output = text(&stage.run("standfast", &["status"]).stderr);
    assert!(output.contains("was deleted") && output.contains("kill -HUP"), "{output}");
    stage.reload(CONFIG);
    until("the API responds", || stage.try_query(&["status"]));
}

fn taken_port(stage: &mut Stage) {
    let other =
        stage.lab.node(1).run(|| std::net::UdpSocket::bind("0.0.0.0:8784")).expect("a port");
    stage.start(&CONFIG.replace("advert_int 0.1", "advert_int 1\n fast_takeover on"));
    let is_reported =
        || text(&stage.run("standfast", &["status"]).stdout).contains("UDP port 8784");
    assert!(is_reported());
    drop(other);
    until("the notice disappears", || !is_reported());
}

fn partial_handover(stage: &mut Stage) {
    let slow = slow_config();
    let second = slow.replace(" A ", " B ").replace("id 51", "id 52").replace(".100/", ".101/");
    stage.start(&format!("{slow}{second}vrrp_sync_group G {{\n group {{\n A\n B\n }}\n}}\n"));
    stage.start_second(&slow.replace("200", "150"));
    stage.wait_advert();
    let output = text(&stage.run("standfast", &["handover", "G"]).stderr);
    assert!(output.contains("B was released") && output.contains("--undo"), "{output}");
    let again = stage.run("standfast", &["handover", "G"]);
    assert!(!again.status.success() && text(&again.stderr).contains("B was released"), "{again:?}");
    let status = || text(&stage.run("standfast", &["status"]).stdout);
    until_has("B: receives no adverts", status);
}

fn two_masters(stage: &mut Stage) {
    let hmac = |secret: &str| {
        let block = format!("advert_int 0.1\n auth_hmac {{\n key 1 {secret}\n }}");
        CONFIG.replace("advert_int 0.1", &block)
    };
    stage.start(&hmac("0123456789abcdef0123456789abcdef"));
    let fine = stage.run("standfast", &["status"]);
    assert_eq!(fine.status.code(), Some(0), "{}", text(&fine.stdout));
    stage.start_second(&hmac("fedcba9876543210fedcba9876543210"));
    let split = || {
        let status = stage.run("standfast", &["status"]);
        (status.status.code() == Some(3)).then(|| text(&status.stdout))
    };
    let output = until("the status reports two masters", split);
    let second = output.lines().nth(1).expect("several lines");
    assert!(second.starts_with("! A: two nodes are MASTER, for "), "{output}");
    let words: Vec<&str> = output.split_whitespace().collect();
    assert!(words.join(" ").contains("wrong auth_hmac code"), "{output}");
}

fn no_daemon(stage: &mut Stage) {
    let output = stage.run("standfast", &["status"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("Is the daemon running"));
}

fn other_format(stage: &mut Stage) {
    for line in [
        "198.51.100.9:41230 [24/Dec/2026:06:16:16.264] web slow/s1 0/0/0/-1/1001 504 198 - - sH--",
        r#"{"client":"198.51.100.9","method":"POST","status":504,"state":"sH--"}"#,
    ] {
        let printed = text(&stage.run("standfast", &["explain", line]).stdout);
        assert!(
            printed.starts_with("sH--: the server did not respond in time"),
            "{line}: {printed}"
        );
    }
    for line in
        ["198.51.100.9 web slow/s1 504 GET /", "198.51.100.9 web slow/s1 504 sH-- GET /cD--"]
    {
        let output = stage.run("standfast", &["explain", line]);
        assert_eq!(output.status.code(), Some(1), "{line}");
        assert!(text(&output.stderr).contains("pass only its termination state"), "{line}");
    }
    for (argument, hint) in [
        ("503", "standfast tail --status 503"),
        ("Server app/web1 is DOWN, reason: Layer4 timeout", "pass only the name"),
    ] {
        let printed = text(&stage.run("standfast", &["explain", argument]).stderr);
        assert!(printed.contains(hint), "{argument}: {printed}");
    }
}
