//! Compares responses with those of HAProxy 2.6.12 for the same configuration and commands.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::Level;
use haproxy_cfg::{Memory, Options};
use proxy_core::state::{Generation, health};
use proxy_io::lock::lock;
use proxy_transport::listen::Listeners;

use super::connection::Session;
use super::*;
use crate::running::{Running, Token};

struct MockProxy {
    generation: Arc<Generation>,
    /// The active configuration, which a reload may have replaced since.
    active_config: Mutex<Config>,
    /// How often the threads were waited for.
    waits: Mutex<u32>,
}

impl Running for MockProxy {
    fn generation(&self) -> Arc<Generation> {
        Arc::clone(&self.generation)
    }

    fn listeners(&self) -> Listeners {
        Listeners::default()
    }

    fn try_apply(&self, _: Config, _: u64) -> bool {
        true
    }

    fn modify_config(&self, change: &mut dyn FnMut(&mut Config)) -> Result<(), String> {
        change(&mut lock(&self.active_config));
        Ok(())
    }

    fn connections_per_thread(&self) -> Vec<u32> {
        vec![2, 0]
    }

    fn sync_threads(&self, _: Token) {
        *lock(&self.waits) += 1;
    }
}

fn proxy(text: &str) -> MockProxy {
    let path = PathBuf::from("h.cfg");
    let here = Memory::new().with(&path, text).with("ip.map", "10.0.0.0/8 a\n192.168.1.1 b c\n");
    let here = here.with_variable("STANDFAST_HAPROXY_VERSION", "2.6");
    let loaded = haproxy_cfg::load(&[path], &Options::default(), &here);
    let errors: Vec<_> = loaded.findings.iter().map(|it| it.message.as_str()).collect();
    let config = loaded.config.unwrap_or_else(|| panic!("{errors:?}"));
    let process = Arc::new(crate::new_process());
    let generation = Arc::new(Generation::new(Arc::new(config), process, None, 1));
    let active_config = Mutex::new((*generation.config).clone());
    MockProxy { generation, active_config, waits: Mutex::default() }
}

#[test]
fn certificate_commands_wait_for_the_threads() {
    use std::io::Write as _;
    for (line, waits) in
        [("commit ssl cert a", 1), ("add ssl crt-list l a", 1), ("set weight b/s 2", 0)]
    {
        let proxy = proxy("backend b\n server s 192.0.2.1:80\n");
        let (mut client, ours) = StdUnixStream::pair().unwrap();
        writeln!(client, "{line}").unwrap();
        client.shutdown(std::net::Shutdown::Write).unwrap();
        proxy_io::runtime::runtime().unwrap().block_on(serve_master_client(ours, &proxy)).unwrap();
        assert_eq!(*lock(&proxy.waits), waits, "{line}");
    }
}

#[test]
fn a_command_during_a_reload_does_not_undo_it() {
    let front = "frontend f\n mode http\n bind 192.0.2.1:80\n";
    let before = proxy(front);
    let after = proxy(&format!("{front}backend new\n mode http\n"));
    *lock(&before.active_config) = after.active_config.into_inner().unwrap();
    assert_eq!(run_command(&before, Level::Admin, "shutdown frontend f"), "");
    let config = lock(&before.active_config);
    let names = config.proxies.iter().map(|proxy| (&*proxy.name, proxy.binds.len()));
    assert_eq!(names.collect::<Vec<_>>(), [("f", 0), ("new", 0)]);
}

/// After two concurrent commands, the pool must agree with the server's final health state.
#[test]
fn concurrent_commands_keep_pool_and_health_consistent() {
    let proxy = proxy("backend b\n server s 192.0.2.1:80\n");
    let back = &proxy.generation.proxies[0];
    let server = &back.servers[0];
    let barrier = std::sync::Barrier::new(2);
    let command = |command: proxy_select::health::AdminCommand| {
        let event = proxy_select::health::Event::Command(command);
        health::report_event(&proxy.generation, back, server, event, None);
    };
    use proxy_select::health::AdminCommand::{Drain, Maintain, Ready};
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..5000 {
                barrier.wait();
                command(Maintain);
                barrier.wait();
            }
        });
        for round in 0..5000 {
            barrier.wait();
            command(Drain);
            barrier.wait();
            let known = lock(&back.pool).member(0).map(|member| member.usable);
            assert_eq!(known, Some(lock(&server.health).usable()), "{round}");
            command(Ready);
        }
    });
}

fn run_command(proxy: &MockProxy, level: Level, line: &str) -> String {
    let mut session = Session::new(level, Duration::ZERO);
    let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
    command::run(&words, None, &mut session, proxy)
}

#[test]
fn a_frontend_with_maxconn_zero_accepts_no_clients() {
    let proxy = proxy("frontend f\n mode http\n bind 192.0.2.1:80\n");
    let limit = || {
        let table = run_command(&proxy, Level::User, "show stat f 1 -1");
        table.lines().nth(1).and_then(|line| line.split(',').nth(6)).map(str::to_owned)
    };
    assert_eq!(run_command(&proxy, Level::Admin, "set maxconn frontend f 7"), "");
    assert_eq!(limit().as_deref(), Some("7"));
    assert_eq!(run_command(&proxy, Level::Admin, "set maxconn frontend f 0"), "");
    assert_eq!(limit().as_deref(), Some("0"));
    let maxconn = proxy.generation.proxies[0].maxconn.load(std::sync::atomic::Ordering::Relaxed);
    assert_eq!(maxconn, proxy_core::state::NO_CLIENTS, "0 is no limit in the file");
}

#[test]
fn a_payload_is_added_up_to_a_key_without_value() {
    let front = "frontend f\n mode http\n bind 192.0.2.1:80\n";
    let proxy = proxy(&format!("{front} http-request set-header x %[src,map_ip(ip.map)]\n"));
    let words = ["add", "map", "ip.map"].map(str::to_owned);
    let mut session = Session::new(Level::Admin, Duration::ZERO);
    let lines = "10.1.0.1 x\n10.1.0.2\n10.1.0.3 z\n";
    let response = command::run(&words, Some(lines), &mut session, &proxy);
    assert_eq!(response, "Missing value for key '10.1.0.2'.\n");
    assert_eq!(run_command(&proxy, Level::User, "show map ip.map").lines().count(), 3);
}

#[test]
fn an_abandoned_transaction_does_not_block_other_files() {
    let proxy = proxy("global\n");
    let pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    for name in ["a", "b"] {
        run_command(&proxy, Level::Admin, &format!("new ssl ca-file {name}"));
        let words = ["set", "ssl", "ca-file", name].map(str::to_owned);
        let mut session = Session::new(Level::Admin, Duration::ZERO);
        let response = command::run(&words, Some(pem), &mut session, &proxy);
        assert_eq!(response, format!("transaction created for CA {name}!\n"));
    }
    for name in ["b", "a"] {
        let response = run_command(&proxy, Level::Admin, &format!("commit ssl ca-file {name}"));
        assert_eq!(response, format!("Committing {name}\nSuccess!\n"));
    }
}

#[track_caller]
fn compare(proxy: &MockProxy, exchanges: &[(&str, &str)]) {
    for (line, response) in exchanges {
        assert_eq!(run_command(proxy, Level::Admin, line), *response, "{line}");
    }
}

const OBJECTS: &str = include_str!("../stats/tests/objects.cfg");

#[test]
fn the_state_of_servers_is_written_as_haproxy_does() {
    let theirs = include_str!("../stats/tests/haproxy-2.6.12.state").trim_end();
    let ours = run_command(&proxy(OBJECTS), Level::User, "show servers state");
    // The time since the last change varies between runs.
    let without_time = |text: &str| {
        let lines = text.trim_end().lines().map(|line| {
            let words = line.split(' ').enumerate();
            words.map(|(at, word)| if at == 9 { "T" } else { word }).collect::<Vec<_>>().join(" ")
        });
        lines.collect::<Vec<_>>()
    };
    assert_eq!(without_time(&ours), without_time(theirs));
}

#[test]
fn server_state_shows_explicit_ids_and_srv_records() {
    let proxy = proxy(
        "defaults\n timeout client 1s\n timeout server 1s\n timeout connect 1s\n\
         resolvers r\n nameserver a 127.0.0.1:53\n\
         backend be\n id 70\n server a 127.0.0.1:1 id 9\n server b 127.0.0.1:2\n \
         server-template w 1 _http._tcp.example.com resolvers r init-addr none\n",
    );
    let text = run_command(&proxy, Level::User, "show servers state");
    let ends: Vec<_> = text.lines().skip(2).map(|line| line.splitn(16, ' ').last()).collect();
    let expected =
        ["1 1 - 1 - 0 0 - - 0", "1 0 - 2 - 0 0 - - 0", "1 0 - 0 _http._tcp.example.com 0 0 - - 0"];
    assert_eq!(ends, expected.map(Some));
}

#[test]
fn server_commands_match_haproxy() {
    compare(
        &proxy(OBJECTS),
        &[
            ("get weight app/s1", "10 (initial 10)\n"),
            ("set server app/s1 weight 50%", ""),
            ("get weight app/s1", "5 (initial 10)\n"),
            (
                "set server app/s1 weight 300",
                "Absolute weight can only be between 0 and 256 inclusive.\n",
            ),
            ("set server app/s9 state maint", "No such server.\n"),
            ("set server nope/s1 state maint", "No such backend.\n"),
            ("set server app state maint", "Require 'backend/server'.\n"),
            (
                "set server app/s1 state foo",
                "'set server <srv> state' expects 'ready', 'drain' and 'maint'.\n",
            ),
            ("set server app/s1 agent up", "agent checks are not enabled on this server.\n"),
            (
                "set server app/s1 addr 127.0.0.2 port 21181",
                "IP changed from '127.0.0.1' to '127.0.0.2', no need to change the port by 'stats socket \
                 command'\n",
            ),
            ("set server app/s1 addr foo", "Invalid addr 'foo' by 'stats socket command'\n"),
            ("show backend", "# name\napp\nempty\ndb\n"),
            ("show servers state nope", "Can't find backend.\n"),
            ("show stat nope 1 1", "No such proxy.\n"),
            ("del server app/s1", "Only servers in maintenance mode can be deleted.\n"),
        ],
    );
}

#[test]
fn added_servers_are_validated_as_in_haproxy() {
    let proxy = proxy(
        "defaults\n timeout client 1s\n timeout server 1s\n timeout connect 1s\n\
         frontend f\n bind 127.0.0.1:21190\n acl full srv_sess_rate(be/named) gt 5\n default_backend be\n\
         backend be\n server s1 127.0.0.1:1 check\n server s2 127.0.0.1:2\n server named 127.0.0.1:3\n \
         use-server s2 if { src 127.0.0.1 }\n\
         backend fixed\n balance static-rr\n server s1 127.0.0.1:1\n",
    );
    let tied = "This server cannot be removed at runtime due to other configuration elements pointing to it.\n";
    compare(
        &proxy,
        &[
            ("add server be/d", "'server' expects <name> and <addr>[:<port>] as arguments.\n"),
            (
                "add server be/d 127.0.0.1:1 redir /x",
                "'redir' option is not accepted for dynamic server\n",
            ),
            ("add server be/d 127.0.0.1:1 weight 3 track s1", "New server registered.\n"),
            (
                "add server be/d 127.0.0.1:1 track s2",
                "unable to use be/s2 for tracking as it does not have any check nor agent enabled.\n",
            ),
            (
                "add server be/d 127.0.0.1:1 track zz",
                "unable to find required server 'zz' for tracking.\n",
            ),
            (
                "add server be/s1 127.0.0.1:1",
                "Already exists a server with the same name in backend.\n",
            ),
            ("add server be/d 127.0.0.1:1 proto h2", "MUX protocol is not usable for server.\n"),
            (
                "add server fixed/d 127.0.0.1:1",
                "Backend must use a dynamic load balancing to support dynamic servers.\n",
            ),
            ("add server f/d 127.0.0.1:1", "No such backend.\n"),
            ("del server be/s2", tied),
            ("del server be/named", tied),
            ("del server be/s1", "Only servers in maintenance mode can be deleted.\n"),
        ],
    );
}

#[test]
fn responses_show_their_severity_on_request() {
    let proxy = proxy(OBJECTS);
    let mut session = Session::new(Level::Admin, Duration::ZERO);
    let mut run = |line: &str| {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        command::run(&words, None, &mut session, &proxy)
    };
    for (line, response) in [
        ("set severity-output loud", "one of 'none', 'number', 'string' is a required argument\n"),
        ("set severity-output number", ""),
        ("get weight app/s9", "[3]: No such server.\n"),
        ("get weight app/s1", "10 (initial 10)\n"),
        ("set severity-output string", ""),
        ("show cli level", "[info]: admin\n"),
        ("set var proc.x int(5)", "[err]: This command is restricted to experimental mode only.\n"),
        ("experimental-mode on", ""),
        ("set var proc.x int(5),add(2)", ""),
        ("get var proc.x", "proc.x: type=sint value=<7>\n"),
        ("set var proc.x fmt a%[int(3)]", ""),
        ("get var proc.x", "proc.x: type=str value=<a3>\n"),
    ] {
        assert_eq!(run(line), response, "{line}");
    }
}

#[test]
fn frontend_and_limit_commands_match_haproxy() {
    compare(
        &proxy(OBJECTS),
        &[
            ("disable frontend web", ""),
            ("disable frontend web", "All sockets are already disabled.\n"),
            ("enable frontend web", ""),
            ("disable frontend nope", "No such frontend.\n"),
            ("set maxconn global 9999", "Value out of range.\n"),
            ("set maxconn frontend web 5", ""),
            ("set rate-limit sessions global 100", ""),
            ("set rate-limit sessions global", "Expects an integer value.\n"),
            ("show resolvers nope", "Can't find that resolvers section\n"),
            ("shutdown session 0x1", "No such session (use 'show sess').\n"),
            ("get var proc.x", "Variable not found.\n"),
        ],
    );
}

#[test]
fn name_servers_have_statistics_too() {
    let proxy = proxy("resolvers r\n nameserver n1 127.0.0.1:5399\n");
    let run = |line| run_command(&proxy, Level::User, line);
    let head = "# id,pid,sent,send_error,valid,update,cname,cname_error,any_err,nx,timeout,refused,other,\
                invalid,too_big,truncated,outdated,\n";
    let line = "n1,r,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,\n";
    assert_eq!(run("show stat domain resolvers"), format!("{head}{line}"));
    let typed = "N.0.id:CGP:str:n1\nN.1.pid:CGP:str:r\nN.2.sent:MGP:u64:0\n";
    assert!(run("show stat domain resolvers typed").starts_with(typed));
    assert_eq!(run("show stat domain proxy"), run("show stat"));
    assert_eq!(run("show stat domain dns"), "Invalid statistics domain.\n");
    assert!(run("show resolvers r").contains("\n  snd_error:   0\n  valid:       0\n"));
}

/// Commands with the level that they need in files for HAProxy 2.6, for 2.7 to 3.3, and for later versions.
const LEVELS: &[([Level; 3], &str)] = {
    use Level::{Admin, Operator, User};
    &[
        (
            [User; 3],
            "dump stats-file, echo, get weight, help, prompt, quit, set anon off, set severity-output, \
             set timeout, show anon, show backend, show cli level, show cli sockets, show events, \
             show info, show peers, show pools, show resolvers, show schema json, show servers conn, \
             show servers state, show ssl providers, show ssl sni, show stat, show table, show table st, \
             show tasks, show threads, show trace, show version, user",
        ),
        ([User, Operator, Operator], "show activity"),
        (
            [User, User, Admin],
            "get acl, get map, show acl, show map, show ssl ocsp-response, show ssl ocsp-updates, \
             show tls-keys",
        ),
        (
            [Operator; 3],
            "clear counters, clear table, get var, operator, set table, show env, show errors, \
             show events ring, show fd, show libs, show quic, show sess, show ssl ca-file, show ssl cert, \
             show ssl crl-file, show ssl jwt, show startup-logs, show table st key 192.0.2.1, \
             show table st ptr 0x1, show trace h2, trace",
        ),
        (
            [Operator, Operator, Admin],
            "add acl, add map, clear acl, clear map, commit acl, commit map, del acl, del map, \
             prepare acl, prepare map, set map, set ssl ocsp-response, set ssl tls-key, show tls-keys *, \
             update ssl ocsp-response",
        ),
        (
            [Admin; 3],
            "abort ssl ca-file, abort ssl cert, abort ssl crl-file, acme challenge_ready, acme renew, \
             acme status, add backend, add server, add ssl ca-file, add ssl crt-list, add ssl ech, \
             add ssl jwt, clear counters all, commit ssl ca-file, commit ssl cert, commit ssl crl-file, \
             debug dev log, del backend, del server, del ssl ca-file, del ssl cert, del ssl crl-file, \
             del ssl crt-list, del ssl jwt, disable agent, disable dynamic-cookie backend, \
             disable frontend, disable health, disable server, dump ssl cert, enable agent, \
             enable dynamic-cookie backend, enable frontend, enable health, enable server, \
             experimental-mode, expert-mode, new ssl ca-file, new ssl cert, new ssl crl-file, \
             publish backend, set dynamic-cookie-key backend, set maxconn frontend, set maxconn global, \
             set maxconn server, set profiling, set rate-limit, set server, set ssl ca-file, set ssl cert, \
             set ssl crl-file, set ssl ech, set var, set weight, show cache, show profiling, \
             show ssl crt-list, show ssl ech, shutdown frontend, shutdown session, \
             shutdown sessions server, unpublish backend, wait",
        ),
    ]
};

#[test]
fn every_command_needs_its_level_in_the_version_in_effect() {
    let commands =
        LEVELS.iter().flat_map(|(levels, all)| all.split(", ").map(move |it| (it, levels)));
    let commands = commands.filter(|(line, _)| cfg!(feature = "http3") || *line != "show quic");
    for words in command::all().map(|it| it.words) {
        assert!(commands.clone().any(|(line, _)| line == words), "'{words}' is not in LEVELS");
    }
    for (version, column) in [("2.6", 0), ("2.7", 1), ("3.3", 1), ("3.4", 2), ("3.5", 2)] {
        let proxy = proxy(&format!(
            "global\n setenv STANDFAST_HAPROXY_VERSION {version}\nbackend st\n stick-table type ip size 9\n"
        ));
        for (line, levels) in commands.clone() {
            for level in [Level::User, Level::Operator, Level::Admin] {
                let is_denied = run_command(&proxy, level, line) == command::DENIED;
                assert_eq!(is_denied, level < levels[column], "{version} {level:?} {line}");
            }
        }
    }
}

#[test]
fn privilege_levels_are_enforced() {
    let proxy = proxy(OBJECTS);
    assert_eq!(
        run_command(&proxy, Level::Operator, "set server app/s1 weight 1"),
        "Permission denied\n"
    );
    assert_eq!(run_command(&proxy, Level::User, "show env"), "Permission denied\n");
    let hidden = run_command(&proxy, Level::User, "show stat");
    assert!(!hidden.contains("127.0.0.1:21181"));
    assert!(run_command(&proxy, Level::Operator, "show stat").contains("127.0.0.1:21181"));
}

#[test]
fn maps_and_acls_change_as_haproxys_do() {
    let proxy = proxy(
        "defaults\n mode http\n timeout client 1s\n timeout server 1s\n timeout connect 1s\n\
         frontend f\n bind 127.0.0.1:21190\n http-request set-header x %[src,map_ip(ip.map)]\n \
         http-request deny if { path -m beg /bad }\n",
    );
    compare(
        &proxy,
        &[
            (
                "get map ip.map 10.2.3.4",
                "type=ip, case=sensitive, found=yes, idx=tree, key=\"10.0.0.0/8\", value=\"a\", type=\"str\"\n",
            ),
            ("get map ip.map 1.2.3.4", "type=ip, case=sensitive, found=no\n"),
            ("add map ip.map 11.0.0.0/8 z", ""),
            ("set map ip.map 11.0.0.0/8 q", ""),
            ("set map ip.map 12.0.0.0/8 q", "entry not found.\n"),
            ("show map ip.map", "0x1 10.0.0.0/8 a\n0x2 192.168.1.1 b c\n0x3 11.0.0.0/8 q\n"),
            ("del map ip.map 11.0.0.0/8", ""),
            ("del map ip.map 11.0.0.0/8", "Key not found.\n"),
            ("prepare map ip.map", "New version created: 1\n"),
            (
                "add map @9 ip.map 1.1.1.1 g",
                "Version number in the future, please use 'prepare map' before.\n",
            ),
            ("add map @1 ip.map 1.1.1.1 g", ""),
            ("show map @1 ip.map", "0x1 1.1.1.1 g\n"),
            ("commit map @1 ip.map", ""),
            ("get map ip.map 10.2.3.4", "type=ip, case=sensitive, found=no\n"),
            ("show map nope", "Unknown map identifier. Please use #<id> or <file>.\n"),
        ],
    );
}

#[test]
fn a_partial_map_cannot_be_committed_after_a_reload() {
    let text =
        "frontend f\n mode http\n bind :80\n http-request set-header x %[src,map_ip(ip.map)]\n";
    let reload = |old: MockProxy| {
        let new = proxy(text);
        let (config, process) =
            (Arc::clone(&new.generation.config), Arc::clone(&old.generation.process));
        MockProxy { generation: Arc::new(Generation::new(config, process, None, 2)), ..new }
    };
    let first = ("prepare map ip.map", "New version created: 1\n");
    let refused = ("commit map @1 ip.map", "Version number out of range.\n");
    let running = proxy(text);
    compare(&running, &[first, ("add map @1 ip.map 192.0.2.1 a", "")]);
    let running = reload(running);
    compare(&running, &[refused]);
    let running = reload(running);
    compare(&running, &[("prepare map ip.map", "New version created: 2\n"), refused]);
    compare(&running, &[("add map @2 ip.map 192.0.2.1 b", ""), ("commit map @2 ip.map", "")]);
    compare(&reload(running), &[first]);
}

#[test]
fn stick_table_commands_match_haproxy() {
    let proxy = proxy("backend st\n stick-table type ip size 1k expire 10m store conn_cnt,gpc0\n");
    compare(
        &proxy,
        &[
            ("show table", "# table: st, type: ip, size:1024, used:0\n"),
            ("show table nope", "No such table\n"),
            ("set table st key 1.2.3.4 data.gpc0 5", ""),
            ("set table st key 1.2.3.4 data.foo 5", "Unknown data type\n"),
            ("show table st data.gpc0 gt 5", "# table: st, type: ip, size:1024, used:1\n"),
            ("show table st data.gpc0 lt -1", "# table: st, type: ip, size:1024, used:1\n"),
            ("show table st data.foo gt 0", "Filter entry #1: Unknown data type\n"),
            ("show table st key 9.9.9.9", ""),
        ],
    );
    assert!(
        run_command(&proxy, Level::Admin, "show table st data.gpc0 gt -1").contains("key=1.2.3.4")
    );
    let shown = run_command(&proxy, Level::Admin, "show table st data.gpc0 eq 5");
    assert!(
        shown.contains(": key=1.2.3.4 use=0 exp=") && shown.contains(" gpc0=5 conn_cnt=0"),
        "{shown}"
    );
    compare(
        &proxy,
        &[("clear table st", ""), ("show table", "# table: st, type: ip, size:1024, used:0\n")],
    );
}

/// A partial line or payload may mean something different from the complete one.
#[tokio::test]
async fn a_truncated_command_is_not_run() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let proxy = proxy(OBJECTS);
    let bind = proxy.generation.config.global.api[0].clone();
    for (text, answers) in [
        ("show cli level", false),
        ("show cli level <<\na\n", false),
        ("show cli level <<\na\n\n", true),
    ] {
        let (mut client, server) = tokio::net::UnixStream::pair().unwrap();
        client.write_all(text.as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();
        let mut response = String::new();
        let awaited = StopBlocker::new(&proxy.generation.process);
        let (read, _) = tokio::join!(
            client.read_to_string(&mut response),
            connection::serve_client(connection::Client::Unix(server), awaited, &bind, &proxy)
        );
        read.unwrap();
        assert_eq!(!response.is_empty(), answers, "{text:?}: {response}");
    }
}

/// End to end, over a socket whose client has shut down its write side.
#[tokio::test]
async fn a_half_closed_client_gets_all_responses() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let proxy = proxy(OBJECTS);
    let bind = proxy.generation.config.global.api[0].clone();
    let (mut client, server) = tokio::net::UnixStream::pair().unwrap();
    client.write_all(b"show cli level;foo\\;bar\nshow backend\n").await.unwrap();
    client.shutdown().await.unwrap();
    let mut response = String::new();
    let awaited = StopBlocker::new(&proxy.generation.process);
    let (read, result) = tokio::join!(
        client.read_to_string(&mut response),
        connection::serve_client(connection::Client::Unix(server), awaited, &bind, &proxy)
    );
    read.unwrap();
    result.unwrap();
    assert!(response.starts_with("admin\n\nUnknown command"), "{response}");
    assert!(response.ends_with("\n\n# name\napp\nempty\ndb\n\n"), "{response}");
}
