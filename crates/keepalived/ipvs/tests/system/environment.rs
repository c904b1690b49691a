//! The role and its environment: files, scripts, local addresses and IPVS availability.

use std::net::SocketAddr;

use control::api::{Reply, Request as ApiRequest, ServerRequest};
use control::balancing::Health;
use netlink::ipvs::{IpvsKernel as _, Request, Service, SyncRole, Timeouts};

use crate::support::{ServerCommand, Setup, eventually};

const VIP: &str = "TCP 198.51.100.1:80";

fn at(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn web(vip: &str, more: &str, of_server: &str) -> String {
    format!(
        "virtual_server {vip} 80 {{\n protocol TCP\n lb_algo rr\n delay_loop 0.05\n warmup 0\n \
         {more}\n real_server 203.0.113.2 80 {{\n weight 10\n {of_server}\n }}\n}}\n"
    )
}

#[test]
fn a_tracked_file_changes_the_weight() {
    let mut setup = Setup::new("");
    let file = setup.path("load");
    std::fs::write(&file, "-3\n").unwrap();
    setup.text = format!(
        "track_file load {{\n file {}\n weight 2\n}}\n{}",
        file.display(),
        web("198.51.100.1", "", "FILE_CHECK {\n track_file load\n }")
    );
    let balancer = setup.start();
    balancer.await_table(VIP, &[(at("203.0.113.2:80"), 4)]);
    std::fs::write(&file, "5\n").unwrap();
    balancer.await_table(VIP, &[(at("203.0.113.2:80"), 20)]);
    let status = balancer.status();
    let real = &status.virtual_servers[0].real_servers[0];
    assert_eq!((real.weight.configured, real.weight.checks, real.weight.effective), (10, 10, 20));
}

#[test]
fn server_disabled_by_a_file_is_never_in_the_table() {
    let mut setup = Setup::new("");
    let path = setup.path("out");
    std::fs::write(&path, "1\n").unwrap();
    let file =
        |name: &str| format!("track_file {name} {{\n file {}\n weight 0\n}}\n", path.display());
    let service =
        |vip: &str, name: &str| web(vip, "", &format!("FILE_CHECK {{\n track_file {name}\n }}"));
    let first = file("a") + &service("198.51.100.1", "a");
    setup.text.clone_from(&first);
    let balancer = setup.start();
    // Each service takes one request; its server takes none.
    let requests = || balancer.kernel.lock().counts().requests;
    assert_eq!(requests(), 1);
    let known_file = first + &service("198.51.100.2", "a");
    balancer.reload(&known_file, 2);
    assert_eq!(requests(), 2);
    balancer.reload(&(known_file + &file("b") + &service("198.51.100.3", "b")), 3);
    assert_eq!(requests(), 3);
    std::fs::write(&path, "0\n").unwrap();
    balancer.await_table(VIP, &[(at("203.0.113.2:80"), 10)]);
}

#[test]
fn a_new_check_does_not_get_the_value_of_a_former_path() {
    let mut setup = Setup::new("");
    let [old, new] = [("old", "0"), ("new", "1")].map(|(name, value)| {
        let path = setup.path(name);
        std::fs::write(&path, value).unwrap();
        format!("track_file f {{\n file {}\n weight 0\n}}\n", path.display())
    });
    let service = |vip: &str| web(vip, "", "FILE_CHECK {\n track_file f\n }");
    setup.text = old + &service("198.51.100.1");
    let balancer = setup.start();
    balancer.await_table(VIP, &[(at("203.0.113.2:80"), 10)]);
    let before = balancer.kernel.lock().counts().requests;
    // Use another server: the same one would inherit its result from the first service.
    let second = service("198.51.100.2").replace("203.0.113.2", "203.0.113.3");
    balancer.reload(&(new + &service("198.51.100.1") + &second), 2);
    balancer.await_table(VIP, &[]);
    // The new service is added without its server, and the old service loses its server.
    assert_eq!(balancer.kernel.lock().counts().requests - before, 2);
}

#[test]
fn only_the_start_of_the_daemon_overwrites_a_tracked_file() {
    for (restarts, weight) in [(0, 11), (1, 7)] {
        let mut setup = Setup::new("");
        let file = setup.path("load");
        std::fs::write(&file, "-3\n").unwrap();
        setup.restarts = restarts;
        setup.text = format!(
            "track_file load {{\n file {}\n init_file 1 overwrite\n}}\n{}",
            file.display(),
            web("198.51.100.1", "", "FILE_CHECK {\n track_file load\n }")
        );
        setup.start().await_table(VIP, &[(at("203.0.113.2:80"), weight)]);
    }
}

#[test]
fn reload_reads_ssl_files_again() {
    let mut setup = Setup::new("");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, file) = (listener.local_addr().unwrap().port(), setup.path("client.pem"));
    let check = format!(
        "SSL_GET {{\n connect_ip 127.0.0.1\n connect_port {port}\n url {{\n path /\n }}\n }}"
    );
    let ssl = format!("SSL {{\n certificate {}\n}}\n", file.display());
    let text = ssl + &web("198.51.100.1", "", &check);
    setup.text.clone_from(&text);
    let balancer = setup.start();
    let await_status = |what: &str| {
        eventually(what, || format!("{:?}", balancer.status()).contains(what).then_some(()));
    };
    std::thread::spawn(move || listener.incoming().for_each(drop));
    await_status("cannot read");
    std::fs::write(&file, "something else").unwrap();
    balancer.reload(&text, 2);
    await_status("contains no PEM certificate");
}

/// Writes a shell script and returns its path.
fn script(setup: &Setup, name: &str, text: &str) -> String {
    let path = setup.path(name);
    testkit::write_script(&path, &format!("#!/bin/sh\n{text}\n"));
    path.display().to_string()
}

#[test]
fn misc_check_results_run_notify_scripts() {
    let mut setup = Setup::new("");
    let (state, log) = (setup.path("state"), setup.path("log"));
    // Write the status atomically: the check would read an empty file as status 0.
    let draft = setup.path("draft");
    let set_status = |status: &str| {
        std::fs::write(&draft, status).unwrap();
        std::fs::rename(&draft, &state).unwrap();
    };
    set_status("0");
    let check = script(&setup, "check", &format!("exit $(cat {})", state.display()));
    let notify = script(&setup, "notify", &format!("echo \"$@\" >> {}", log.display()));
    let user = if nix::unistd::geteuid().is_root() { "script_user root" } else { "" };
    setup.text = format!(
        "global_defs {{\n {user}\n}}\n{}",
        web(
            "198.51.100.1",
            &format!("quorum_up \"{notify} quorum up\"\n quorum_down \"{notify} quorum down\""),
            &format!(
                "notify_up \"{notify} server up\"\n notify_down \"{notify} server down\"\n MISC_CHECK \
                 {{\n misc_path {check}\n misc_timeout 10\n misc_dynamic\n }}"
            )
        )
    );
    let balancer = setup.start();
    let server = at("203.0.113.2:80");
    balancer.await_table(VIP, &[(server, 10)]);
    set_status("7");
    balancer.await_table(VIP, &[(server, 5)]);
    set_status("1");
    balancer.await_table(VIP, &[]);
    set_status("0");
    balancer.await_table(VIP, &[(server, 10)]);
    let lines = eventually("all scripts have run", || {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        let lines: Vec<String> = text.lines().map(str::to_owned).collect();
        (lines.len() == 5).then_some(lines)
    });
    // Scripts for one subject run in order; those for the server and for the quorum run concurrently.
    let about = |what: &str| -> Vec<&str> {
        lines.iter().filter_map(|line| line.strip_prefix(what)).collect()
    };
    assert_eq!(about("quorum "), ["up", "down", "up"]);
    assert_eq!(about("server "), ["down", "up"]);
}

#[test]
fn scripts_of_a_removed_virtual_server_end_before_those_of_a_new_one() {
    let mut setup = Setup::new("");
    let log = setup.path("log");
    let slowly = format!("[ $1 = up ] || sleep 0.2\necho $1 >> {}", log.display());
    let notify = script(&setup, "notify", &slowly);
    let user = if nix::unistd::geteuid().is_root() { "script_user root" } else { "" };
    let scripts = format!("quorum_up \"{notify} up\"\n quorum_down \"{notify} down\"");
    let text = |vip| format!("global_defs {{\n {user}\n}}\n{}", web(vip, &scripts, ""));
    setup.text = text("198.51.100.1");
    let balancer = setup.start();
    balancer.reload(&text("198.51.100.2"), 2);
    let lines = eventually("all scripts have run", || {
        std::fs::read_to_string(&log).ok().filter(|text| text.lines().count() == 3)
    });
    assert_eq!(lines, "up\ndown\nup\n");
}

#[test]
fn checks_are_suspended_while_the_address_is_not_local() {
    let check = "TCP_CHECK {\n connect_timeout 1\n connect_ip 127.0.0.1\n connect_port 1\n }";
    let text = web("127.0.0.1", "ha_suspend", check) + &web("198.51.100.1", "ha_suspend", check);
    let balancer = Setup::new(&text).start();
    // Port 1 is closed, so the server is removed where the address is local.
    balancer.await_table("TCP 127.0.0.1:80", &[]);
    let status = balancer.status();
    let [here, elsewhere] = &status.virtual_servers[..] else { panic!("{status:?}") };
    assert_eq!((here.suspended, here.real_servers[0].state), (false, Health::Down));
    assert_eq!((elsewhere.suspended, elsewhere.real_servers[0].checks[0].suspended), (true, true));
    assert_eq!(balancer.table(VIP), Some(vec![("203.0.113.2:80".to_owned(), 10)]));
}

#[test]
fn timeouts_and_sync_daemons_follow_the_configuration() {
    let text =
        "global_defs {\n lvs_timeouts tcp 900 tcpfin 60 udp 30\n lvs_sync_daemon lo id 7\n}\n";
    let setup = Setup::new(&(text.to_owned() + &web("198.51.100.1", "", "")));
    let before = setup.kernel.lock().timeouts().unwrap();
    let balancer = setup.start();
    let timeouts = balancer.kernel.lock().timeouts().unwrap();
    assert_eq!(timeouts, Timeouts { tcp: 900, tcp_fin: 60, udp: 30 });
    let mut daemons: Vec<_> = balancer
        .kernel
        .lock()
        .daemons()
        .unwrap()
        .into_iter()
        .map(|d| (d.role, d.sync_id))
        .collect();
    daemons.sort_unstable();
    assert_eq!(daemons, [(SyncRole::Master, 7), (SyncRole::Backup, 7)]);
    assert_eq!(balancer.status().ipvs.sync_daemons, ["master lo 7", "backup lo 7"]);
    balancer.reload(&web("198.51.100.1", "", ""), 2);
    assert!(balancer.kernel.lock().daemons().unwrap().is_empty());
    assert_eq!(balancer.kernel.lock().timeouts().unwrap(), before);
    balancer.reload(&(text.to_owned() + &web("198.51.100.1", "", "")), 3);
    assert_eq!(balancer.kernel.lock().daemons().unwrap().len(), 2);
    assert!(balancer.stop().lock().daemons().unwrap().is_empty());
}

#[test]
fn reload_restores_externally_changed_timeouts() {
    let text =
        "global_defs {\n lvs_timeouts tcp 7200\n}\n".to_owned() + &web("198.51.100.1", "", "");
    let balancer = Setup::new(&text).start();
    let theirs = Timeouts { tcp: 5, tcp_fin: 6, udp: 7 };
    assert_eq!(balancer.kernel.lock().apply(&[Request::SetTimeouts(theirs)]), [Ok(())]);
    balancer.reload(&text, 2);
    let timeouts = balancer.kernel.lock().timeouts().unwrap();
    assert_eq!(timeouts, Timeouts { tcp: 7200, ..theirs });
}

#[test]
fn sync_daemons_of_an_instance_are_left_to_the_failover_role() {
    let text = "global_defs {\n lvs_sync_daemon lo VI_1 id 7\n}\nvrrp_instance VI_1 {\n interface \
                lo\n virtual_router_id 51\n virtual_ipaddress {\n 198.51.100.7\n }\n}\n";
    let balancer = Setup::new(&(text.to_owned() + &web("198.51.100.1", "", ""))).start();
    assert!(balancer.kernel.lock().daemons().unwrap().is_empty());
    let both = "global_defs {\n lvs_sync_daemon lo id 7\n}\n".to_owned();
    balancer.reload(&(both + &web("198.51.100.1", "", "")), 2);
    assert_eq!(balancer.kernel.lock().daemons().unwrap().len(), 2);
    // From here on the failover role manages them, and stops those that it does not need.
    balancer.reload(&(text.to_owned() + &web("198.51.100.1", "", "")), 3);
    assert_eq!(balancer.kernel.lock().daemons().unwrap().len(), 2);
}

#[test]
fn flush_removes_foreign_services_only_at_start_and_stop() {
    let setup = Setup::new(
        &("global_defs {\n lvs_flush\n lvs_flush_on_stop\n}\n".to_owned()
            + &web("198.51.100.1", "", "")),
    );
    let foreign =
        || Request::NewService("TCP 198.51.100.99:80".parse().unwrap(), Service::new("wlc"));
    assert_eq!(setup.kernel.lock().apply(&[foreign()]), [Ok(())]);
    let balancer = setup.start();
    assert_eq!(balancer.kernel.lock().contents().len(), 1);
    balancer.change_externally(foreign());
    assert!(matches!(balancer.request(&ServerRequest::Retry), Reply::Done(_)));
    assert_eq!(balancer.kernel.lock().contents().len(), 2);
    assert!(balancer.stop().lock().contents().is_empty());
}

#[test]
fn without_virtual_servers_nothing_is_flushed() {
    let global = "global_defs {\n lvs_flush\n lvs_flush_on_stop\n lvs_sync_daemon lo\n}\n";
    let setup = Setup::new(global);
    let foreign = Request::NewService("TCP 198.51.100.99:80".parse().unwrap(), Service::new("wlc"));
    assert_eq!(setup.kernel.lock().apply(&[foreign]), [Ok(())]);
    let balancer = setup.start();
    assert_eq!(balancer.kernel.lock().contents().len(), 1);
    balancer.reload(&(global.to_owned() + &web("198.51.100.1", "", "")), 2);
    balancer.reload(global, 3);
    assert_eq!(balancer.stop().lock().contents().len(), 1);
}

#[test]
fn override_survives_a_reload_and_the_conflict_is_reported() {
    let text = |weight: u32| web("198.51.100.1", "", &format!("weight {weight}"));
    let balancer = Setup::new(&text(3)).start();
    let server = at("203.0.113.2:80");
    let command = ServerCommand::Weight { weight: Some(7) };
    assert!(matches!(balancer.server(command, "all", "all"), Reply::Done(_)));
    balancer.await_table(VIP, &[(server, 7)]);
    balancer.reload(&text(4), 2);
    assert_eq!(balancer.table(VIP), Some(vec![(server.to_string(), 7)]));
    let Reply::Records(records) = balancer.request(&ApiRequest::History { subject: None }) else {
        panic!("no records")
    };
    assert!(records.iter().any(|record| record.kind == "override-conflict"), "{records:?}");
    let command = ServerCommand::Weight { weight: None };
    assert!(matches!(balancer.server(command, "all", "all"), Reply::Done(_)));
    balancer.await_table(VIP, &[(server, 4)]);
    assert!(matches!(balancer.server(command, "all", "all"), Reply::Done(_)));
}

#[test]
fn a_module_that_failed_to_load_is_soon_tried_again() {
    let mut setup = Setup::new(&web("198.51.100.1", "", ""));
    setup.loads_needed = 2;
    setup.start().await_table(VIP, &[(at("203.0.113.2:80"), 10)]);
}

#[test]
fn cleanup_runs_quorum_down_unless_the_stop_already_did() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let settings = format!("omega\n quorum_down \"/bin/touch {}\"", log.display());
    let text = web("198.51.100.1", &settings, "");
    let clean_up_after = |store: &std::path::Path| {
        let setup = Setup::new(&text);
        std::fs::copy(store, setup.path("store")).unwrap();
        setup.release();
        std::fs::remove_file(&log).is_ok()
    };
    let balancer = Setup::new(&text).start();
    let (store, _directory) = (balancer.path("store"), balancer.directory.clone());
    assert!(clean_up_after(&store), "as if it had been killed");
    balancer.stop();
    std::fs::remove_file(&log).unwrap();
    assert!(!clean_up_after(&store));
}
