//! The role and its environment: files, scripts, local addresses and IPVS availability.

use std::net::SocketAddr;

use control::api::{Reply, Request as Ask, ServerRequest};
use control::balancing::Health;
use netlink::ipvs::{IpvsKernel as _, Request, Service, SyncRole, Timeouts};

use crate::support::{Scene, ServerCommand, eventually};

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
    let mut scene = Scene::new("");
    let file = scene.path("load");
    std::fs::write(&file, "-3\n").unwrap();
    scene.text = format!(
        "track_file load {{\n file {}\n weight 2\n}}\n{}",
        file.display(),
        web("198.51.100.1", "", "FILE_CHECK {\n track_file load\n }")
    );
    let stage = scene.start();
    stage.await_table(VIP, &[(at("203.0.113.2:80"), 4)]);
    std::fs::write(&file, "5\n").unwrap();
    stage.await_table(VIP, &[(at("203.0.113.2:80"), 20)]);
    let status = stage.status();
    let real = &status.virtual_servers[0].real_servers[0];
    assert_eq!((real.weight.configured, real.weight.checks, real.weight.effective), (10, 10, 20));
}

#[test]
fn a_server_that_a_file_keeps_out_is_never_in_the_table() {
    let mut scene = Scene::new("");
    let path = scene.path("out");
    std::fs::write(&path, "1\n").unwrap();
    let file =
        |name: &str| format!("track_file {name} {{\n file {}\n weight 0\n}}\n", path.display());
    let service =
        |vip: &str, name: &str| web(vip, "", &format!("FILE_CHECK {{\n track_file {name}\n }}"));
    let first = file("a") + &service("198.51.100.1", "a");
    scene.text.clone_from(&first);
    let stage = scene.start();
    // Each service takes one request; its server takes none.
    let requests = || stage.kernel.lock().counts().requests;
    assert_eq!(requests(), 1);
    let known_file = first + &service("198.51.100.2", "a");
    stage.reload(&known_file, 2);
    assert_eq!(requests(), 2);
    stage.reload(&(known_file + &file("b") + &service("198.51.100.3", "b")), 3);
    assert_eq!(requests(), 3);
    std::fs::write(&path, "0\n").unwrap();
    stage.await_table(VIP, &[(at("203.0.113.2:80"), 10)]);
}

#[test]
fn a_new_check_does_not_get_the_value_of_a_former_path() {
    let mut scene = Scene::new("");
    let [old, new] = [("old", "0"), ("new", "1")].map(|(name, value)| {
        let path = scene.path(name);
        std::fs::write(&path, value).unwrap();
        format!("track_file f {{\n file {}\n weight 0\n}}\n", path.display())
    });
    let service = |vip: &str| web(vip, "", "FILE_CHECK {\n track_file f\n }");
    scene.text = old + &service("198.51.100.1");
    let stage = scene.start();
    stage.await_table(VIP, &[(at("203.0.113.2:80"), 10)]);
    let before = stage.kernel.lock().counts().requests;
    // Use another server: the same one would inherit its result from the first service.
    let second = service("198.51.100.2").replace("203.0.113.2", "203.0.113.3");
    stage.reload(&(new + &service("198.51.100.1") + &second), 2);
    stage.await_table(VIP, &[]);
    // The new service is added without its server, and the old service loses its server.
    assert_eq!(stage.kernel.lock().counts().requests - before, 2);
}

#[test]
fn only_the_start_of_the_daemon_overwrites_a_tracked_file() {
    for (restarts, weight) in [(0, 11), (1, 7)] {
        let mut scene = Scene::new("");
        let file = scene.path("load");
        std::fs::write(&file, "-3\n").unwrap();
        scene.restarts = restarts;
        scene.text = format!(
            "track_file load {{\n file {}\n init_file 1 overwrite\n}}\n{}",
            file.display(),
            web("198.51.100.1", "", "FILE_CHECK {\n track_file load\n }")
        );
        scene.start().await_table(VIP, &[(at("203.0.113.2:80"), weight)]);
    }
}

#[test]
fn a_reload_reads_the_files_of_ssl_again() {
    let mut scene = Scene::new("");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, file) = (listener.local_addr().unwrap().port(), scene.path("client.pem"));
    let check = format!(
        "SSL_GET {{\n connect_ip 127.0.0.1\n connect_port {port}\n url {{\n path /\n }}\n }}"
    );
    let ssl = format!("SSL {{\n certificate {}\n}}\n", file.display());
    let text = ssl + &web("198.51.100.1", "", &check);
    scene.text.clone_from(&text);
    let stage = scene.start();
    let says = |what: &str| {
        eventually(what, || format!("{:?}", stage.status()).contains(what).then_some(()));
    };
    std::thread::spawn(move || listener.incoming().for_each(drop));
    says("cannot read");
    std::fs::write(&file, "something else").unwrap();
    stage.reload(&text, 2);
    says("contains no PEM certificate");
}

/// Writes a shell script and returns its path.
fn script(scene: &Scene, name: &str, text: &str) -> String {
    let path = scene.path(name);
    testkit::write_script(&path, &format!("#!/bin/sh\n{text}\n"));
    path.display().to_string()
}

#[test]
fn a_script_checks_and_scripts_are_told() {
    let mut scene = Scene::new("");
    let (state, told) = (scene.path("state"), scene.path("told"));
    // Write the status atomically: the check would read an empty file as status 0.
    let draft = scene.path("draft");
    let set_status = |status: &str| {
        std::fs::write(&draft, status).unwrap();
        std::fs::rename(&draft, &state).unwrap();
    };
    set_status("0");
    let check = script(&scene, "check", &format!("exit $(cat {})", state.display()));
    let tell = script(&scene, "tell", &format!("echo \"$@\" >> {}", told.display()));
    let user = if nix::unistd::geteuid().is_root() { "script_user root" } else { "" };
    scene.text = format!(
        "global_defs {{\n {user}\n}}\n{}",
        web(
            "198.51.100.1",
            &format!("quorum_up \"{tell} quorum up\"\n quorum_down \"{tell} quorum down\""),
            &format!(
                "notify_up \"{tell} server up\"\n notify_down \"{tell} server down\"\n MISC_CHECK \
                 {{\n misc_path {check}\n misc_timeout 10\n misc_dynamic\n }}"
            )
        )
    );
    let stage = scene.start();
    let server = at("203.0.113.2:80");
    stage.await_table(VIP, &[(server, 10)]);
    set_status("7");
    stage.await_table(VIP, &[(server, 5)]);
    set_status("1");
    stage.await_table(VIP, &[]);
    set_status("0");
    stage.await_table(VIP, &[(server, 10)]);
    let lines = eventually("all scripts have run", || {
        let text = std::fs::read_to_string(&told).unwrap_or_default();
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
    let mut scene = Scene::new("");
    let told = scene.path("told");
    let slowly = format!("[ $1 = up ] || sleep 0.2\necho $1 >> {}", told.display());
    let tell = script(&scene, "tell", &slowly);
    let user = if nix::unistd::geteuid().is_root() { "script_user root" } else { "" };
    let scripts = format!("quorum_up \"{tell} up\"\n quorum_down \"{tell} down\"");
    let text = |vip| format!("global_defs {{\n {user}\n}}\n{}", web(vip, &scripts, ""));
    scene.text = text("198.51.100.1");
    let stage = scene.start();
    stage.reload(&text("198.51.100.2"), 2);
    let lines = eventually("all scripts have run", || {
        std::fs::read_to_string(&told).ok().filter(|text| text.lines().count() == 3)
    });
    assert_eq!(lines, "up\ndown\nup\n");
}

#[test]
fn checks_wait_while_the_address_is_elsewhere() {
    let check = "TCP_CHECK {\n connect_timeout 1\n connect_ip 127.0.0.1\n connect_port 1\n }";
    let text = web("127.0.0.1", "ha_suspend", check) + &web("198.51.100.1", "ha_suspend", check);
    let stage = Scene::new(&text).start();
    // Port 1 is closed, so the server is removed where the address is local.
    stage.await_table("TCP 127.0.0.1:80", &[]);
    let status = stage.status();
    let [here, elsewhere] = &status.virtual_servers[..] else { panic!("{status:?}") };
    assert_eq!((here.suspended, here.real_servers[0].state), (false, Health::Down));
    assert_eq!((elsewhere.suspended, elsewhere.real_servers[0].checks[0].suspended), (true, true));
    assert_eq!(stage.table(VIP), Some(vec![("203.0.113.2:80".to_owned(), 10)]));
}

#[test]
fn time_outs_and_daemons_are_set_and_daemons_end() {
    let text =
        "global_defs {\n lvs_timeouts tcp 900 tcpfin 60 udp 30\n lvs_sync_daemon lo id 7\n}\n";
    let scene = Scene::new(&(text.to_owned() + &web("198.51.100.1", "", "")));
    let before = scene.kernel.lock().timeouts().unwrap();
    let stage = scene.start();
    let timeouts = stage.kernel.lock().timeouts().unwrap();
    assert_eq!(timeouts, Timeouts { tcp: 900, tcp_fin: 60, udp: 30 });
    let mut daemons: Vec<_> =
        stage.kernel.lock().daemons().unwrap().into_iter().map(|d| (d.role, d.sync_id)).collect();
    daemons.sort_unstable();
    assert_eq!(daemons, [(SyncRole::Master, 7), (SyncRole::Backup, 7)]);
    assert_eq!(stage.status().ipvs.sync_daemons, ["master lo 7", "backup lo 7"]);
    stage.reload(&web("198.51.100.1", "", ""), 2);
    assert!(stage.kernel.lock().daemons().unwrap().is_empty());
    assert_eq!(stage.kernel.lock().timeouts().unwrap(), before);
    stage.reload(&(text.to_owned() + &web("198.51.100.1", "", "")), 3);
    assert_eq!(stage.kernel.lock().daemons().unwrap().len(), 2);
    assert!(stage.stop().lock().daemons().unwrap().is_empty());
}

#[test]
fn a_reload_puts_time_outs_back() {
    let text =
        "global_defs {\n lvs_timeouts tcp 7200\n}\n".to_owned() + &web("198.51.100.1", "", "");
    let stage = Scene::new(&text).start();
    let theirs = Timeouts { tcp: 5, tcp_fin: 6, udp: 7 };
    assert_eq!(stage.kernel.lock().apply(&[Request::SetTimeouts(theirs)]), [Ok(())]);
    stage.reload(&text, 2);
    let timeouts = stage.kernel.lock().timeouts().unwrap();
    assert_eq!(timeouts, Timeouts { tcp: 7200, ..theirs });
}

#[test]
fn daemons_that_follow_an_instance_are_not_ours() {
    let text = "global_defs {\n lvs_sync_daemon lo VI_1 id 7\n}\nvrrp_instance VI_1 {\n interface \
                lo\n virtual_router_id 51\n virtual_ipaddress {\n 198.51.100.7\n }\n}\n";
    let stage = Scene::new(&(text.to_owned() + &web("198.51.100.1", "", ""))).start();
    assert!(stage.kernel.lock().daemons().unwrap().is_empty());
    let both = "global_defs {\n lvs_sync_daemon lo id 7\n}\n".to_owned();
    stage.reload(&(both + &web("198.51.100.1", "", "")), 2);
    assert_eq!(stage.kernel.lock().daemons().unwrap().len(), 2);
    // From here on the failover role manages them, and stops those that it does not need.
    stage.reload(&(text.to_owned() + &web("198.51.100.1", "", "")), 3);
    assert_eq!(stage.kernel.lock().daemons().unwrap().len(), 2);
}

#[test]
fn flushing_takes_everything_with_it_at_start_and_stop_only() {
    let scene = Scene::new(
        &("global_defs {\n lvs_flush\n lvs_flush_on_stop\n}\n".to_owned()
            + &web("198.51.100.1", "", "")),
    );
    let foreign =
        || Request::NewService("TCP 198.51.100.99:80".parse().unwrap(), Service::new("wlc"));
    assert_eq!(scene.kernel.lock().apply(&[foreign()]), [Ok(())]);
    let stage = scene.start();
    assert_eq!(stage.kernel.lock().contents().len(), 1);
    stage.somebody(foreign());
    assert!(matches!(stage.ask(&ServerRequest::Retry), Reply::Done(_)));
    assert_eq!(stage.kernel.lock().contents().len(), 2);
    assert!(stage.stop().lock().contents().is_empty());
}

#[test]
fn without_virtual_servers_nothing_is_flushed() {
    let global = "global_defs {\n lvs_flush\n lvs_flush_on_stop\n lvs_sync_daemon lo\n}\n";
    let scene = Scene::new(global);
    let foreign = Request::NewService("TCP 198.51.100.99:80".parse().unwrap(), Service::new("wlc"));
    assert_eq!(scene.kernel.lock().apply(&[foreign]), [Ok(())]);
    let stage = scene.start();
    assert_eq!(stage.kernel.lock().contents().len(), 1);
    stage.reload(&(global.to_owned() + &web("198.51.100.1", "", "")), 2);
    stage.reload(global, 3);
    assert_eq!(stage.stop().lock().contents().len(), 1);
}

#[test]
fn orders_outlive_a_reload_and_a_conflict_is_told() {
    let text = |weight: u32| web("198.51.100.1", "", &format!("weight {weight}"));
    let stage = Scene::new(&text(3)).start();
    let server = at("203.0.113.2:80");
    let order = ServerCommand::Weight { weight: Some(7) };
    assert!(matches!(stage.server(order, "all", "all"), Reply::Done(_)));
    stage.await_table(VIP, &[(server, 7)]);
    stage.reload(&text(4), 2);
    assert_eq!(stage.table(VIP), Some(vec![(server.to_string(), 7)]));
    let Reply::Records(records) = stage.ask(&Ask::History { subject: None }) else {
        panic!("no records")
    };
    assert!(records.iter().any(|record| record.kind == "override-conflict"), "{records:?}");
    let order = ServerCommand::Weight { weight: None };
    assert!(matches!(stage.server(order, "all", "all"), Reply::Done(_)));
    stage.await_table(VIP, &[(server, 4)]);
    assert!(matches!(stage.server(order, "all", "all"), Reply::Done(_)));
}

#[test]
fn a_module_that_failed_to_load_is_soon_tried_again() {
    let mut scene = Scene::new(&web("198.51.100.1", "", ""));
    scene.loads_needed = 2;
    scene.start().await_table(VIP, &[(at("203.0.113.2:80"), 10)]);
}

#[test]
fn a_clean_up_runs_quorum_down_unless_the_stop_has() {
    let directory = tempfile::tempdir().unwrap();
    let told = directory.path().join("told");
    let settings = format!("omega\n quorum_down \"/bin/touch {}\"", told.display());
    let text = web("198.51.100.1", &settings, "");
    let clean_up_after = |store: &std::path::Path| {
        let scene = Scene::new(&text);
        std::fs::copy(store, scene.path("store")).unwrap();
        scene.release();
        std::fs::remove_file(&told).is_ok()
    };
    let stage = Scene::new(&text).start();
    let (store, _directory) = (stage.path("store"), stage.directory.clone());
    assert!(clean_up_after(&store), "as if it had been killed");
    stage.stop();
    std::fs::remove_file(&told).unwrap();
    assert!(!clean_up_after(&store));
}
