//! The program under rlimits for memory and CPU time: oversized input is refused, and overload is survived.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use lab::journal::wait_until;
use nix::sched::CloneFlags;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tempfile::TempDir;

/// The bound of every wait.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The limits of a check. An unoptimised build needs a few seconds; quadratic work would need hours.
const CHECK_LIMITS: &str = "ulimit -v 1048576 && ulimit -t 60";

const HAPROXY: (&str, &str) = ("haproxy", "-c");
const KEEPALIVED: (&str, &str) = ("keepalived", "-t");

const LISTENER: &str = "frontend f\n timeout client 1s\n bind 127.0.0.1:8080\n";

const PROXY: &str = "\
global
    nbthread 2
    maxconn 4000
frontend f
    mode http
    timeout client 5m
    bind 127.0.0.1:8080 backlog 4096
    http-request return status 200
";

const MASTER: &str = "-W -db -S unix@master";
/// Loads the file of [`write_script`].
const LUA: &str = "global\n lua-load large.lua\n";
/// The preface, and an empty SETTINGS frame.
const H2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

const ROUTER: &str = "\
vrrp_instance A {
    interface eth0
    virtual_router_id 51
    version 3
    advert_int 0.1
    virtual_ipaddress {
        198.51.100.100/24
    }
}
";

#[test]
fn a_wrong_file_of_42_megabytes_is_refused() {
    let junk = "nonsense here\n".repeat(3_000_000);
    let (status, output) = check(HAPROXY, &junk);
    assert_eq!(status, 1);
    assert_eq!(output.matches("unknown keyword 'nonsense'").count(), 10_000);
    assert!(output.contains("main:10001] : the configuration has more than 10000 errors"));

    let too_many = "the configuration has more than 2000000 words";
    assert_refused(HAPROXY, &format!("global\n{junk}"), too_many);
    assert_refused(KEEPALIVED, &junk, too_many);
}

#[test]
fn reading_stops_after_ten_thousand_errors() {
    let too_many = "the configuration has more than 10000 errors";
    let junk = "x\n".repeat(200_000);
    assert_refused(HAPROXY, &format!("global\n{junk}"), too_many);
    assert_refused(HAPROXY, &".endif\n".repeat(200_000), too_many);
    assert_refused(KEEPALIVED, &junk, too_many);
    assert_refused(KEEPALIVED, &"}\n".repeat(200_000), too_many);
}

#[test]
fn unclosed_braces_are_refused() {
    for line in ["{\n", "x {\n", "vrrp_instance A {\n", "virtual_server 198.51.100.1 80 {\n"] {
        assert_refused(KEEPALIVED, &line.repeat(200_000), "more than 10000 errors");
    }
}

#[test]
fn one_line_has_a_hundred_findings_of_a_kind() {
    let (status, output) = check(KEEPALIVED, &format!("{}\n", "x { ".repeat(5000)));
    assert_eq!(status, 5);
    assert_eq!(output.matches("unexpected `{`").count(), 100);
    assert!(output.contains("further findings of this kind on this line are omitted"));
}

#[test]
fn a_flood_of_warnings_hides_no_other_finding() {
    let flood = format!("global\n{}", " maxconn 100\n".repeat(30_001));
    let (status, output) = check(HAPROXY, &format!("{flood}{LISTENER} fullconn 5\n"));
    assert_eq!(status, 0);
    assert_eq!(output.matches("'maxconn' already specified").count(), 10_000);
    assert!(output.contains("main:10003] : further findings of this kind omitted: 20000"));
    assert!(output.contains("'fullconn' ignored"));
    assert_refused(HAPROXY, &format!("{flood}{LISTENER} nonsense\n"), "unknown keyword 'nonsense'");

    let flood = "include missing\n".repeat(10_500);
    let (status, output) = check(KEEPALIVED, &format!("{flood}includea missing\n"));
    assert_eq!(status, 6);
    assert!(output.contains("Line 10501) no file matches"), "{output}");
}

#[test]
fn conditionals_nest_a_hundred_levels() {
    let nested = |n| format!("{}{LISTENER}{}", ".if 1\n".repeat(n), ".endif\n".repeat(n));
    assert_eq!(check(HAPROXY, &nested(100)).0, 0);
    for levels in [101, 400_000] {
        assert_refused(HAPROXY, &nested(levels), "main:101] : '.if' is nested deeper than 100");
    }
}

#[test]
fn acls_nest_a_hundred_levels_in_either_order() {
    let lines = |n| (1..n).map(|i| format!(" acl a{i} acl(a{})\n", i - 1));
    let with = |lines: String| format!("{LISTENER} acl a0 always_true\n{lines}");
    assert_eq!(check(HAPROXY, &with(lines(100).collect())).0, 0);
    assert_eq!(check(HAPROXY, &with(lines(100).rev().collect())).0, 0);
    for text in [lines(101).collect(), lines(101).rev().collect(), lines(100_000).rev().collect()] {
        assert_refused(HAPROXY, &with(text), "'acl()' is nested deeper than 100");
    }
}

#[test]
fn long_lines_are_refused() {
    let line = format!("{}\n", "a { ".repeat(5_000_000));
    assert_refused(HAPROXY, &line, "the line is longer than 1024 KiB");
    assert_refused(KEEPALIVED, &line, "the line is longer than 64 KiB");
}

#[test]
fn the_size_limit_applies_to_all_files_together() {
    let folder = TempDir::new().unwrap();
    let comments = format!("#{}\n", "x".repeat(1022)).repeat(33 << 10);
    for name in ["a", "b"] {
        fs::write(folder.path().join(name), &comments).unwrap();
    }
    fs::write(folder.path().join("main"), "include a\ninclude b\n").unwrap();
    for (name, options, status) in [("haproxy", "-c -f a -f b", 1), ("keepalived", "-t -f main", 4)]
    {
        let mut program = Program::start(&folder, CHECK_LIMITS, name, options);
        assert_eq!(program.wait(), status);
        assert!(program.output().contains("the configuration is larger than 64 MiB"));
    }
}

#[test]
fn long_lists_below_the_limits_are_accepted() {
    let lines = |line: fn(u32) -> String| (1..=100_000).map(line).collect::<String>();
    let users = lines(|i| format!(" user u{i} insecure-password p\n"));
    let acls = lines(|i| format!(" acl a{i} always_true\n"));
    for text in [format!("{LISTENER}userlist l\n{users}"), format!("{LISTENER}{acls}")] {
        assert_eq!(check(HAPROXY, &text).0, 0);
    }
}

#[test]
fn the_daemon_does_not_run_part_of_a_configuration() {
    isolated(|| {
        for excess in ["x\n".repeat(10_001), "~SEQ(i,2000000000) @nobody x\n".to_owned()] {
            let mut daemon = run("true", "keepalived", "-n -l", &format!("{excess}{ROUTER}"));
            assert_eq!(daemon.0.wait(), 2);
        }
    });
}

#[test]
fn small_configurations_start_under_an_address_space_limit() {
    isolated(|| {
        for megabytes in [192, 256, 320, 384, 448] {
            let limit = format!("ulimit -v {}", megabytes << 10);
            let (proxy, _folder) = run(&limit, "haproxy", "-W -db", PROXY);
            assert!(wait_until(TIMEOUT, request).is_some(), "{limit}: {}", proxy.output());
            let (daemon, _folder) = run(&limit, "keepalived", "-n -l", ROUTER);
            daemon.wait_for("Entering MASTER STATE");
            for output in [proxy.output(), daemon.output()] {
                let mut failures = ["alloc", "ALERT", "os error"].into_iter();
                assert!(!failures.any(|it| output.contains(it)), "{limit}: {output}");
            }
        }
    });
}

/// Each client with an incomplete request holds a buffer of 64 KiB: 3,000 of them exceed each of the limits.
#[test]
fn the_proxy_survives_more_clients_than_its_memory_allows() {
    sys::limits::raise_descriptors(8192).unwrap();
    isolated(|| {
        for (limit, options, source) in [
            ("ulimit -v 196608", "-db", "192 MiB (ulimit -v, LimitAS=)"),
            ("ulimit -d 65536", "-db", "64 MiB (ulimit -d, LimitDATA=)"),
            ("true", "-db -m 64", "64 MiB (option -m)"),
        ] {
            let (mut proxy, _folder) = run(limit, "haproxy", options, PROXY);
            wait_until(TIMEOUT, request).expect("a response");
            // All connect before any sends, so that many are accepted while they cost nothing.
            let mut clients: Vec<_> = (0..3000).map(|_| connect().expect("a connection")).collect();
            for client in &mut clients {
                client.write_all(b"GET / HTTP/1.1\r\n").unwrap();
            }
            proxy.wait_for(&format!("memory limit of {source} is nearly reached"));
            drop(clients);
            assert!(wait_until(TIMEOUT, request).is_some(), "{}", proxy.output());
            assert!(proxy.child.try_wait().unwrap().is_none(), "{}", proxy.output());
        }
    });
}

/// 600 connections with 100 unfinished requests each exceed the limit, although each connection was cheap to accept.
#[test]
fn the_proxy_refuses_more_streams_than_its_memory_allows() {
    const REFUSED_STREAM: &[u8] = &[0, 0, 0, 7];
    isolated(|| {
        let waiting = PROXY
            .replace("    http-request", "    http-request wait-for-body time 5m\n http-request");
        let (mut proxy, _folder) = run("ulimit -d 65536", "haproxy", "-db", &waiting);
        wait_until(TIMEOUT, request).expect("a response");
        let mut clients: Vec<_> = (0..600).map(|_| connect().expect("a connection")).collect();
        proxy.wait_for_descriptors(600);
        for client in &mut clients {
            client.write_all(H2_PREFACE).unwrap();
        }
        let requests: Vec<u8> = (1..200).step_by(2).flat_map(unfinished_request).collect();
        for client in &mut clients {
            client.write_all(&requests).unwrap();
        }
        proxy.wait_for("memory limit of 64 MiB (ulimit -d, LimitDATA=) is nearly reached");

        let mut received = vec![Vec::new(); clients.len()];
        let is_refusal = |it: &[u8]| it.starts_with(&[0, 0, 4, 3]) && it.ends_with(REFUSED_STREAM);
        let refusal = wait_until(TIMEOUT, || {
            for (client, received) in clients.iter_mut().zip(&mut received) {
                client.set_nonblocking(true).unwrap();
                let _ = client.read_to_end(received);
            }
            received.iter().any(|it| it.windows(13).any(is_refusal)).then_some(())
        });
        assert!(refusal.is_some(), "{}", proxy.output());
        drop(clients);
        assert!(wait_until(TIMEOUT, request).is_some(), "{}", proxy.output());
        assert!(proxy.child.try_wait().unwrap().is_none(), "{}", proxy.output());
    });
}

/// Each connection sends 2 MB of request bodies that wait in a queue, and its buffer always holds part of a frame.
#[test]
fn the_proxy_survives_more_request_bodies_than_its_memory_allows() {
    isolated(|| {
        let _silent_server = std::net::TcpListener::bind("127.0.0.1:9000").unwrap();
        let waiting = PROXY.replace("status 200", "status 200 if METH_GET")
            + " default_backend b\nbackend b\n mode http\n timeout connect 5m\n timeout server 5m\n \
               server s 127.0.0.1:9000 maxconn 1\n";
        let (mut proxy, _folder) = run("ulimit -d 65536", "haproxy", "-db", &waiting);
        wait_until(TIMEOUT, request).expect("a response");
        let ids = || (1..60).step_by(2);
        let data = |id| [&[0, 0x3e, 0x80, 0, 0, 0, 0, 0, id][..], &[b'x'; 16_000]].concat();
        let bodies: Vec<u8> = ids().flat_map(|id| data(id).repeat(4)).collect();
        let mut clients: Vec<_> = (0..40).map(|_| connect().expect("a connection")).collect();
        for client in &mut clients {
            client.write_all(H2_PREFACE).unwrap();
            client.write_all(&ids().flat_map(unfinished_request).collect::<Vec<_>>()).unwrap();
            client.write_all(&bodies[..1]).unwrap();
        }
        for client in &mut clients {
            // The proxy may close the connection.
            let _ = client.write_all(&bodies[1..bodies.len() - 1]);
        }
        proxy.wait_for("connections that need a buffer are closed");
        drop(clients);
        assert!(wait_until(TIMEOUT, request).is_some(), "{}", proxy.output());
        assert!(proxy.child.try_wait().unwrap().is_none(), "{}", proxy.output());
    });
}

/// The clients of one thread take most of the memory and free it, and then those of the other.
#[test]
fn memory_that_one_thread_has_freed_serves_the_other() {
    sys::limits::raise_descriptors(8192).unwrap();
    isolated(|| {
        let (proxy, _folder) = run("ulimit -d 131072", "haproxy", "-db", PROXY);
        wait_until(TIMEOUT, request).expect("a response");
        // The threads take turns.
        let mut threads = [Vec::new(), Vec::new()];
        for number in 0..2100 {
            let mut client = connect().expect("a connection");
            assert_eq!(status(&mut client), 200);
            threads[number % 2].push(client);
        }
        for clients in &mut threads {
            let (last, others) = clients.split_last_mut().unwrap();
            // An empty line may precede a request. Its start keeps a buffer of 64 KiB.
            others.iter_mut().for_each(|client| client.write_all(b"\r").unwrap());
            assert_eq!(status(last), 200, "{}", proxy.output());
            for client in others {
                client.write_all(b"\n").unwrap();
                assert_eq!(status(client), 200, "{}", proxy.output());
            }
        }
    });
}

/// Under a limit on resident memory, the pages of a surge return to the kernel although later allocations pin the heap.
#[test]
fn the_memory_of_a_surge_is_returned() {
    sys::limits::raise_descriptors(8192).unwrap();
    isolated(|| {
        let (proxy, _folder) = run("true", "haproxy", "-db -m 320", PROXY);
        wait_until(TIMEOUT, request).expect("a response");
        let resident_megabytes = || {
            let status = fs::read_to_string(format!("/proc/{}/status", proxy.child.id())).unwrap();
            let line = status.lines().find_map(|it| it.strip_prefix("RssAnon:")).unwrap();
            line.trim_end_matches("kB").trim().parse::<u32>().unwrap() >> 10
        };
        let start = format!("GET / HTTP/1.1\r\nHost: a\r\nX: {}", "x".repeat(15_000));
        let mut clients = Vec::new();
        for _ in 0..3000 {
            clients.push(connect().expect("a connection"));
            clients.last_mut().unwrap().write_all(start.as_bytes()).unwrap();
        }
        assert!(wait_until(TIMEOUT, || (resident_megabytes() > 60).then_some(())).is_some());
        clients.drain(..2990);
        assert!(wait_until(TIMEOUT, || (resident_megabytes() < 45).then_some(())).is_some());
    });
}

/// The TLS library collects a hello of up to 64 KiB in buffers of its own.
#[test]
fn the_proxy_survives_more_handshakes_than_its_memory_allows() {
    sys::limits::raise_descriptors(8192).unwrap();
    isolated(|| {
        let pem =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/format-1/acme/site.pem");
        let text = format!("{PROXY} bind 127.0.0.1:8443 backlog 4096 ssl crt {pem}\n");
        let (mut proxy, _folder) = run("ulimit -d 65536", "haproxy", "-db", &text);
        wait_until(TIMEOUT, request).expect("a response");
        // Three full records of a hello that announces 60,000 bytes.
        let mut hello = [&[22, 3, 1, 0x40, 0][..], &[0; 16_384]].concat().repeat(3);
        hello[5..9].copy_from_slice(&[1, 0, 0xea, 0x60]);
        let mut clients: Vec<_> =
            (0..1500).map(|_| TcpStream::connect("127.0.0.1:8443").unwrap()).collect();
        proxy.wait_for_descriptors(1000);
        for client in &mut clients {
            client.set_nonblocking(true).unwrap();
            let _ = client.write(&hello);
        }
        proxy.wait_for("connections that need a buffer are closed");
        drop(clients);
        assert!(wait_until(TIMEOUT, request).is_some(), "{}", proxy.output());
        assert!(proxy.child.try_wait().unwrap().is_none(), "{}", proxy.output());
    });
}

#[test]
fn a_reload_that_exceeds_the_memory_limit_is_refused() {
    let map = " http-request set-var(txn.a) path,map(large.map)\n";
    let entries: String = (0..100_000).map(|it| format!("/{it} {}\n", "x".repeat(600))).collect();
    let servers = "backend b\n server-template s 60000 127.0.0.1:9 check\n";
    isolated(|| {
        for (limit, options, source, excess) in [
            ("ulimit -d 98304", "", "96 MiB (ulimit -d, LimitDATA=)", map),
            ("ulimit -d 98304", "", "96 MiB (ulimit -d, LimitDATA=)", servers),
            ("ulimit -v 262144", "", "256 MiB (ulimit -v, LimitAS=)", LUA),
            ("true", "-m 96", "96 MiB (option -m)", map),
        ] {
            let (proxy, folder) = run(limit, "haproxy", &format!("{MASTER} {options}"), PROXY);
            let mut client = wait_until(TIMEOUT, connect).expect("a connection");
            assert_eq!(status(&mut client), 200);
            fs::write(folder.path().join("large.map"), &entries).unwrap();
            write_script(&folder, 300);
            let response = reload(&folder, &format!("{PROXY}{excess}"));
            let cause = format!("MiB that the limit of {source} allows");
            assert!(response.starts_with("Success=0") && response.contains(&cause), "{response}");
            proxy.wait_for(&cause);
            assert_eq!(status(&mut client), 200);

            let response = reload(&folder, &PROXY.replace("status 200", "status 201"));
            assert!(response.starts_with("Success=1"), "{response}");
            assert_eq!(status(&mut client), 201);
        }
    });
}

/// The worker holds two configurations during a reload: one of 60 MiB fits, two do not.
#[test]
fn a_reload_that_does_not_fit_beside_the_running_configuration_is_refused() {
    isolated(|| {
        let with = |code: &str| format!("{}{LUA}", PROXY.replace("200", code));
        let folder = TempDir::new().unwrap();
        write_script(&folder, 0);
        fs::write(folder.path().join("main"), with("200")).unwrap();
        let options = format!("{MASTER} -f main");
        let proxy = Program::start(&folder, "ulimit -d 131072", "haproxy", &options);
        let mut client = wait_until(TIMEOUT, connect).expect("a connection");
        assert_eq!(status(&mut client), 200);
        write_script(&folder, 60);
        let response = reload(&folder, &with("201"));
        assert!(response.starts_with("Success=1"), "{response}");

        let response = reload(&folder, &with("202"));
        let cause = "MiB are needed, and the limit of 128 MiB (ulimit -d, LimitDATA=)";
        assert!(response.starts_with("Success=0") && response.contains(cause), "{response}");
        proxy.wait_for(cause);
        assert_eq!(status(&mut client), 201);

        write_script(&folder, 10);
        let response = reload(&folder, &with("203"));
        assert!(response.starts_with("Success=1"), "{response}");
        assert_eq!(status(&mut client), 203);
    });
}

#[test]
fn the_runtime_api_does_not_fill_a_map_beyond_the_memory_limit() {
    isolated(|| {
        let rule = "http-request set-var(txn.a) path,map(virt@m)\n http-request";
        let text = format!(
            "{}global\n stats socket unix@api level admin\n",
            PROXY.replace("http-request", rule)
        );
        let (mut proxy, folder) = run("ulimit -d 65536", "haproxy", "-db", &text);
        wait_until(TIMEOUT, request).expect("a response");
        let add = |lines: usize| {
            let payload = format!("/a {}\n", "x".repeat(1000)).repeat(lines);
            command(&folder, "api", &format!("add map virt@m <<\n{payload}\n"))
        };
        assert_eq!(add(50_000).trim(), "Out of memory error.");
        assert_eq!(add(1).trim(), "");
        let refusal = (0..2000).map(|_| add(60)).find(|response| !response.trim().is_empty());
        assert_eq!(refusal.as_deref().map(str::trim), Some("Out of memory error."));
        assert_eq!(command(&folder, "api", "show map virt@m\n").trim(), "Out of memory error.");
        assert!(request().is_some() && proxy.child.try_wait().unwrap().is_none());
        command(&folder, "api", "clear map virt@m\n");
        assert_eq!(add(1000).trim(), "");
    });
}

/// The program in a process group of its own, which is killed also when the test fails.
struct Program {
    child: Child,
    output: std::path::PathBuf,
}

impl Program {
    /// Starts the program under this name in `folder`, after the shell commands in `limits`.
    fn start(folder: &TempDir, limits: &str, name: &str, options: &str) -> Self {
        let (folder, output) = (folder.path(), folder.path().join("output"));
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_standfast"), folder.join(name)).unwrap();
        let file = File::create(&output).unwrap();
        let child = Command::new("sh")
            .args(["-c", &format!("ulimit -c 0 && {limits} && exec \"$PWD/{name}\" {options}")])
            .current_dir(folder)
            .env("STATE_DIRECTORY", folder)
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .process_group(0)
            .spawn();
        Self { child: child.unwrap(), output }
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    fn wait(&mut self) -> i32 {
        let status = wait_until(4 * TIMEOUT, || self.child.try_wait().unwrap()).expect("an exit");
        status.code().unwrap_or_else(|| panic!("{status}: {:.500}", self.output()))
    }

    /// Waits for the accepts. If clients sent earlier, the proxy could keep its limit by not accepting the rest.
    fn wait_for_descriptors(&self, count: usize) {
        let open = || fs::read_dir(format!("/proc/{}/fd", self.child.id())).unwrap().count();
        let reached = wait_until(TIMEOUT, || (open() >= count).then_some(()));
        assert!(reached.is_some(), "only {} descriptors: {}", open(), self.output());
    }

    fn wait_for(&self, text: &str) {
        let found = wait_until(TIMEOUT, || self.output().contains(text).then_some(()));
        assert!(found.is_some(), "no '{text}' in: {}", self.output());
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // An orderly stop also ends the helper processes, which have process groups of their own.
        for signal in [Signal::SIGTERM, Signal::SIGKILL] {
            if matches!(self.child.try_wait(), Ok(None)) {
                let _ = killpg(Pid::from_raw(self.child.id().cast_signed()), signal);
                wait_until(TIMEOUT, || self.child.try_wait().ok().flatten());
            }
        }
    }
}

fn run(limits: &str, name: &str, options: &str, text: &str) -> (Program, TempDir) {
    let folder = TempDir::new().unwrap();
    fs::write(folder.path().join("main"), text).unwrap();
    (Program::start(&folder, limits, name, &format!("{options} -f main")), folder)
}

/// The exit status and the output of a check.
fn check((name, option): (&str, &str), text: &str) -> (i32, String) {
    let (mut program, _folder) = run(CHECK_LIMITS, name, option, text);
    (program.wait(), program.output())
}

#[track_caller]
fn assert_refused(language: (&str, &str), text: &str, reason: &str) {
    let (status, output) = check(language, text);
    assert!(output.contains(reason), "{text:.40}: {output:.500}");
    assert_eq!(status, if language == HAPROXY { 1 } else { 4 }, "{text:.40}");
}

/// Runs a test with a network and a `/run` of its own.
fn isolated(test: impl FnOnce() + Send) {
    testkit::in_namespaces(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET, || {
        let setup = "mount -t tmpfs none /run && ip link add eth0 type veth peer name eth1 && \
                     ip address add 198.51.100.1/24 dev eth0 && ip link set eth0 up && ip link set eth1 up";
        assert!(Command::new("sh").args(["-c", setup]).status().unwrap().success());
        test();
    });
}

fn connect() -> Option<TcpStream> {
    TcpStream::connect_timeout(&([127, 0, 0, 1], 8080).into(), TIMEOUT).ok()
}

/// Succeeds if the proxy responds with status 200.
fn request() -> Option<()> {
    let (mut client, mut head) = (connect()?, [0; 12]);
    client.set_read_timeout(Some(TIMEOUT)).ok()?;
    client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").ok()?;
    client.read_exact(&mut head).ok()?;
    (&head == b"HTTP/1.1 200").then_some(())
}

/// The status of a response without a body, on a connection that stays open.
fn status(client: &mut TcpStream) -> u16 {
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
    let lines = BufReader::new(client).lines().map(Result::unwrap);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    head.first().expect("a response")[9..12].parse().unwrap()
}

/// A HEADERS frame for `POST http://a/`, without END_STREAM.
fn unfinished_request(id: u8) -> [u8; 15] {
    [0, 0, 6, 1, 4, 0, 0, 0, id, 0x83, 0x86, 0x84, 1, 1, b'a']
}

/// Writes a Lua script that keeps this much memory.
fn write_script(folder: &TempDir, megabytes: u32) {
    let script =
        format!("kept = {{}} for i = 1, {megabytes} * 32 do kept[i] = ('x'):rep(32768) end");
    fs::write(folder.path().join("large.lua"), script).unwrap();
}

/// Reloads with this configuration, and returns the response of the master CLI.
fn reload(folder: &TempDir, text: &str) -> String {
    fs::write(folder.path().join("main"), text).unwrap();
    command(folder, "master", "reload\n")
}

/// The response of a socket in `folder`, which may come before all of `text` is sent.
fn command(folder: &TempDir, socket: &str, text: &str) -> String {
    let connected = wait_until(TIMEOUT, || UnixStream::connect(folder.path().join(socket)).ok());
    let (mut socket, mut response) = (connected.expect("a connection"), Vec::new());
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let _ = socket.write_all(text.as_bytes());
    let _ = socket.shutdown(Shutdown::Write);
    let _ = socket.read_to_end(&mut response);
    String::from_utf8(response).unwrap()
}
