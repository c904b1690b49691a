//! Reproduces common incidents and checks that `standfast doctor` reports the cause first, with a command to fix it.

use std::process::Command;

use lab::journal::{satisfies, wait_until};
use nix::sys::signal::Signal;

use crate::Test;
use crate::stage::{CONFIG, ChildGuard, LIMIT, Stage, VIP, send, text, until, until_has};

pub(crate) const TESTS: &[Test] = &[
    ("a_firewall_that_drops_vrrp", firewall),
    ("a_firewall_that_drops_outgoing_adverts", outgoing_firewall),
    ("an_address_of_two_machines", duplicate),
    ("an_interface_that_is_down", interface),
    ("a_default_route_that_is_gone", gateway),
    ("a_directory_that_the_service_creates", folder),
    ("a_suspended_daemon", suspended),
    ("a_proxy_without_its_socket", unreachable),
    ("a_proxy_under_a_link_with_a_name_of_its_own", linked),
    ("a_proxy_that_hangs_where_no_daemon_runs", hanging),
    #[cfg(feature = "lua")]
    ("a_proxy_with_a_stalled_thread", stalled),
    ("a_master_without_its_proxy", missing),
    ("a_master_whose_proxy_was_stopped", stopped),
    ("keepalived_itself_beside_our_proxy", original),
    ("haproxy_itself_where_no_daemon_runs", original_proxy),
    ("an_owner_keeps_its_address", owner),
    ("two_masters_with_the_same_virtual_mac", same_virtual_mac),
    ("another_proxy_with_a_task_of_its_own", neighbour),
    ("a_keepalived_with_addresses_of_its_own", other_router),
    ("forwarding_keeps_the_advertised_default_route", forwarding),
    ("a_configuration_that_cannot_serve_clients", cannot_serve),
    ("a_missing_file_of_the_service", missing_file),
    ("no_advice_to_delete_the_only_address", only_address),
    ("a_rule_of_iptables_in_another_table", mangle),
    ("the_interface_of_an_address_is_down", device),
    ("no_advice_to_overwrite_a_token", token),
    ("a_check_by_a_path_that_leads_to_the_daemon_is_named", linked_proxy),
    ("expired_certificates_and_revocation_lists", expired),
    ("a_healthy_machine", healthy),
];

const PATH: &str = "/run/k.conf";

/// The names of the errors that `doctor` reports, in its order.
fn errors(stage: &Stage) -> Vec<String> {
    stage.write(PATH, CONFIG);
    let output = stage.run("standfast", &["doctor", "--json", PATH]);
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let findings = json["findings"].as_array().expect("a list");
    let errors: Vec<_> = findings.iter().filter(|it| it["severity"] == "error").collect();
    assert_eq!(output.status.code(), Some(if errors.is_empty() { 0 } else { 2 }), "{json:#}");
    assert!(errors.iter().all(|it| it["remedy"][0].is_string()), "{json:#}");
    errors.iter().map(|it| it["name"].as_str().expect("a name").to_owned()).collect()
}

/// Waits until a proxy responds for this section and has its process name, which it takes only when it serves.
fn wait_serving(stage: &Stage, proxy: &ChildGuard, section: &str) {
    until("a response", || stage.try_query(&["explain", section]));
    let has_name = || sys::process::name_of(proxy.0.id()).filter(|it| it.starts_with("haproxy"));
    until("the proxy has its process name", has_name);
}

fn firewall(stage: &mut Stage) {
    let node = stage.lab.node(1);
    let rules = "table inet filter {\n chain input {\n type filter hook input priority 0; policy drop;\n \
                 ct state established,related accept\n tcp dport 22 accept\n }\n}\n";
    node.run_with_input(&["nft", "-f", "-"], rules).expect("nft");
    assert_eq!(errors(stage).first().map(String::as_str), Some("firewall-drops-vrrp"));
    let remedy = "nft insert rule inet filter input meta l4proto 112 accept";
    stage.lab.node(1).command(remedy).expect("the command that it names");
    assert!(errors(stage).is_empty());
    let text = format!("listen web\n bind :80,:443,:8404,{VIP}:3306\n");
    let rule = "nft insert rule inet filter input ip saddr 203.0.113.0/24 tcp dport 80 accept";
    stage.lab.node(1).command(rule).expect("nft");
    let report = with_proxy(stage, &text);
    let is_closed = |port| report.contains(&format!("drops connections to {VIP}:{port}:"));
    assert_eq!([80, 443, 8404, 3306].map(is_closed), [false, true, false, true], "{report}");
    assert!(report.contains("--add-port=443/tcp") && !report.contains("--reload"), "{report}");

    assert!(!report.contains("8784/udp"), "no fast takeover: {report}");
    let slow = CONFIG.replace("advert_int 0.1", "advert_int 1\n fast_takeover on");
    for (port, more) in [(8784, ""), (3784, "bfd_instance B {\n neighbor_ip 198.51.100.2\n}\n")] {
        stage.write(PATH, &format!("{more}{slow}"));
        let report =
            || crate::stage::text(&stage.run("standfast", &["doctor", "--json", PATH]).stdout);
        assert!(report().contains(&format!("ufw allow {port}/udp")), "{}", report());
        let rule = format!("nft insert rule inet filter input udp dport {port} ip ttl 255 accept");
        stage.lab.node(1).command(&rule).expect("nft");
        assert!(!report().contains("/udp"), "{}", report());
    }

    stage.write(PATH, "announce_instance web {\n virtual_ipaddress {\n 203.0.113.80\n }\n}\n");
    stage.write("/run/announced.cfg", "listen web\n bind :80,:443\n");
    let output = stage.run("standfast", &["doctor", "--json", PATH, "/run/announced.cfg"]);
    let report = String::from_utf8_lossy(&output.stdout);
    let is_closed = |port| report.contains(&format!("drops connections to 203.0.113.80:{port}:"));
    assert_eq!([80, 443].map(is_closed), [false, true], "{report}");
}

fn outgoing_firewall(stage: &mut Stage) {
    stage.start(CONFIG);
    stage.wait_advert();
    let node = stage.lab.node(1);
    let wait_for_check = |wanted: &str| {
        let report = || text(&stage.run("standfast", &["status", "--check"]).stdout);
        until_has(wanted, report);
    };
    wait_for_check("OK: ");
    let rules = "table inet filter {\n chain output {\n \
                 type filter hook output priority 0; policy drop;\n }\n}\n";
    node.run_with_input(&["nft", "-f", "-"], rules).expect("nft");
    wait_for_check("CRITICAL: A: the firewall drops outgoing adverts");
    node.command("nft delete table inet filter").expect("nft");
    wait_for_check("OK: ");
}

fn duplicate(stage: &mut Stage) {
    for number in [1, 2] {
        let line = format!("ip address add {VIP}/32 dev eth0");
        stage.lab.node(number).command(&line).expect("an address");
    }
    assert_eq!(errors(stage), ["duplicate-address"]);
}

fn interface(stage: &mut Stage) {
    stage.lab.node(1).command("ip link set eth0 down").expect("ip");
    assert_eq!(errors(stage).first().map(String::as_str), Some("interface-down"));
}

fn gateway(stage: &mut Stage) {
    stage.write(PATH, CONFIG);
    let run = |line: &str| stage.lab.node(1).command(line).expect(line);
    let report = || text(&stage.run("standfast", &["doctor", PATH]).stdout);
    run("mkdir -p /run/etc/network/interfaces.d");
    run("mount --bind /run/etc /etc");
    // A machine does not have to have a default route.
    let unused = "iface eth1 inet static\n gateway 203.0.113.254\n# gateway 198.51.100.253\n";
    stage.write("/run/etc/network/interfaces", unused);
    assert!(!report().contains("no-default-route"), "{}", report());
    let used = "iface eth0 inet static\n\tgateway 198.51.100.254\n";
    stage.write("/run/etc/network/interfaces.d/eth0", used);
    let remedy = "ip route add default via 198.51.100.254 dev eth0";
    assert!(report().contains("no-default-route") && report().contains(remedy), "{}", report());
    run(remedy);
    assert!(!report().contains("no-default-route"), "{}", report());
    run("ip route del default");
    run("ip route add 0.0.0.0/1 via 198.51.100.254");
    run("ip route add 128.0.0.0/1 via 198.51.100.254");
    assert!(!report().contains("no-default-route"), "{}", report());
}

/// The JSON report of `doctor` with this haproxy.cfg too.
fn with_proxy(stage: &Stage, text: &str) -> String {
    stage.write(PATH, CONFIG);
    stage.write("/run/h.cfg", text);
    crate::stage::text(&stage.run("standfast", &["doctor", "--json", PATH, "/run/h.cfg"]).stdout)
}

fn folder(stage: &mut Stage) {
    let text = "global\n stats socket /run/haproxy/admin.sock\nlisten web\n bind :80\n";
    assert!(with_proxy(stage, text).contains("missing-folder"));
    std::fs::create_dir_all(stage.lab.node(1).outer_path("/run/systemd/system")).expect("a folder");
    assert!(!with_proxy(stage, text).contains("missing-folder"));
}

fn suspended(stage: &mut Stage) {
    stage.start(CONFIG);
    assert!(errors(stage).is_empty());
    send(stage.daemon().pid(), Signal::SIGSTOP);
    let found = wait_until(LIMIT, || errors(stage).into_iter().next());
    let status = text(&stage.run("standfast", &["status"]).stderr);
    stage.wait_advert();
    stage.daemon().signal(Signal::SIGCONT);
    assert!(status.contains("Its roles keep their addresses"), "{status}");
    assert_eq!(found.as_deref(), Some("daemon-reports"));
}

fn unreachable(stage: &mut Stage) {
    unreachable_as(stage, "haproxy");
}

fn linked(stage: &mut Stage) {
    // An exporter is not a proxy, so it is not a conflict.
    stage.lab.node(1).command("cp /bin/sleep /run/haproxy_exporter").expect("a program");
    let _other = ChildGuard(stage.spawn("../haproxy_exporter", &["60"], &[]));
    unreachable_as(stage, "haproxy-internal");
}

fn unreachable_as(stage: &mut Stage, name: &str) {
    stage.start(CONFIG);
    stage.write("/run/h.cfg", "listen web\n bind :80\n");
    // A symlink, as in the packages, so that the program is recognised as Standfast.
    stage.lab.node(1).command(&format!("ln -s lab/standfast /run/{name}")).expect("a link");
    let proxy = ChildGuard(stage.spawn(&format!("../{name}"), &["-W", "-f", "/run/h.cfg"], &[]));
    let socket =
        stage.lab.node(1).outer_path(&format!("/run/standfast/proxy-{}.sock", proxy.0.id()));
    until("its socket", || socket.exists());
    let comm = format!("/proc/{}/comm", proxy.0.id());
    let has_name = || std::fs::read_to_string(&comm).ok().filter(|it| it.starts_with("haproxy"));
    until("the proxy is serving", has_name);
    // Prevent the master from recreating the socket.
    let hidden = socket.with_file_name(format!(".proxy-{}.sock", proxy.0.id()));
    std::fs::create_dir(hidden).expect("a folder");
    std::fs::remove_file(&socket).expect("its socket");
    assert_eq!(until("an error", || errors(stage).into_iter().next()), "proxy-socket-gone");
    assert!(!errors(stage).contains(&"both-run".to_owned()));
    let report = text(&stage.run("standfast", &["top"]).stdout);
    assert!(report.contains("cannot be reached") && report.contains("its socket"), "{report}");
}

fn other_router(stage: &mut Stage) {
    stage.write(PATH, CONFIG);
    stage.write("/run/o.conf", "");
    for line in [
        "mkdir /run/ours",
        "ln -s ../lab/standfast /run/ours/keepalived",
        "cp /usr/bin/tail /run/keepalived",
    ] {
        stage.lab.node(1).command(line).expect(line);
    }
    let _ours = ChildGuard(stage.spawn("../ours/keepalived", &["-n", "-f", PATH], &[]));
    // This process has the name and the command line of the original Keepalived.
    let _other = ChildGuard(stage.spawn("../keepalived", &["-f", "/run/o.conf"], &[]));
    let is_rival = |text: &str| {
        stage.write("/run/o.conf", text);
        crate::stage::text(&stage.run("standfast", &["doctor", PATH]).stdout).contains("both-run")
    };
    until("the same address", || is_rival(CONFIG));
    let apart = CONFIG.replace(&VIP.to_string(), "203.0.113.9");
    assert!(!is_rival(&apart));
    assert!(is_rival(&format!("{apart}\ninclude more.conf\n")));
}

fn hanging(stage: &mut Stage) {
    stage.write("/run/h.cfg", "listen web\n bind :80\n");
    let proxy = ChildGuard(stage.spawn("haproxy", &["-f", "/run/h.cfg"], &[]));
    wait_serving(stage, &proxy, "web");
    send(proxy.0.id().try_into().expect("a pid"), Signal::SIGSTOP);
    for words in [&["doctor", "/run/h.cfg"][..], &["top"], &["explain", "web"], &["tail"]] {
        let output = stage.run("standfast", words);
        let report = text(&output.stdout) + &text(&output.stderr);
        assert!(report.contains("does not respond"), "{words:?}: {report}");
        assert!(
            report.split_once("passed: ").is_none_or(|(_, fine)| !fine.contains("proxy")),
            "{report}"
        );
    }
}

#[cfg(feature = "lua")]
fn stalled(stage: &mut Stage) {
    stage.lab.node(1).command("mkfifo /run/disk").expect("a FIFO");
    let action = "core.register_action('read', {'tcp-req'}, function() io.open('/run/disk') end)";
    stage.write("/run/h.lua", action);
    stage.write(
        "/run/h.cfg",
        "global\n nbthread 1\n lua-load /run/h.lua\nlisten web\n bind :80\n tcp-request content lua.read\n",
    );
    let _proxy = ChildGuard(stage.spawn("haproxy", &["-f", "/run/h.cfg"], &[]));
    // The first client blocks the proxy's only thread.
    let connect = || stage.lab.node(1).run(|| std::net::TcpStream::connect(("127.0.0.1", 80)));
    let _client = until("the proxy listens", || connect().ok());
    let doctor = || text(&stage.run("standfast", &["doctor", "/run/h.cfg"]).stdout);
    until_has("a proxy thread is stalled", doctor);
}

fn missing(stage: &mut Stage) {
    stage.start(CONFIG);
    let status = || text(&stage.run("standfast", &["status"]).stdout);
    stage.write("/run/h.cfg", "listen web\n bind :80\n");
    let proxy = ChildGuard(stage.spawn("haproxy", &["-W", "-f", "/run/h.cfg"], &[]));
    until_has("the proxy started", || text(&stage.run("standfast", &["events"]).stdout));
    assert!(!status().contains("! haproxy"), "{}", status());
    drop(proxy);
    until_has("! haproxy: the proxy cannot be reached", status);
    // After a switch back to HAProxy, another program of this name serves.
    stage.lab.node(1).command("cp /bin/sleep /run/haproxy").expect("a program");
    let _original = ChildGuard(stage.spawn("../haproxy", &["60"], &[]));
    until("no error is left", || errors(stage).is_empty());
    let plan = text(&stage.run("standfast", &["plan", "/run/h.cfg"]).stdout);
    assert!(plan.contains("original HAProxy is running") && !plan.contains("nothing is"), "{plan}");
    assert!(!status().contains("! haproxy"), "{}", status());
}

fn original(stage: &mut Stage) {
    stage.write(PATH, CONFIG);
    stage.write("/run/h.cfg", "listen web\n bind :80\n");
    let _proxy = ChildGuard(stage.spawn("haproxy", &["-W", "-f", "/run/h.cfg"], &[]));
    stage.lab.node(1).command("cp /bin/sleep /run/keepalived").expect("a program");
    let _original = ChildGuard(stage.spawn("../keepalived", &["60"], &[]));
    let plan = || text(&stage.run("standfast", &["plan", PATH]).stdout);
    until_has("original Keepalived is running", plan);
    let status = text(&stage.run("standfast", &["status"]).stderr);
    assert!(status.contains("original Keepalived is running"), "{status}");
}

fn original_proxy(stage: &mut Stage) {
    stage.write("/run/h.cfg", "listen web\n bind :80\n");
    stage.lab.node(1).command("cp /bin/sleep /run/haproxy").expect("a program");
    let _original = ChildGuard(stage.spawn("../haproxy", &["60"], &[]));
    let plan = || text(&stage.run("standfast", &["plan", "/run/h.cfg"]).stderr);
    until_has("original HAProxy is running", plan);
}

fn stopped(stage: &mut Stage) {
    stage.start(CONFIG);
    stage.write("/run/h.cfg", "listen web\n bind :80\n");
    let proxy = ChildGuard(stage.spawn("haproxy", &["-W", "-f", "/run/h.cfg"], &[]));
    wait_serving(stage, &proxy, "web");
    let top = || text(&stage.run("standfast", &["top"]).stdout);
    assert!(!top().contains("was stopped"), "{}", top());
    send(proxy.0.id().try_into().expect("a pid"), Signal::SIGTERM);
    let stopped = "was stopped, and this node is MASTER";
    until_has(stopped, top);
    // Not an error, because no enabled service should run the proxy.
    assert!(errors(stage).is_empty());
    // After a switch back to HAProxy, another program of this name serves. One in a container does not count.
    stage.lab.node(1).command("cp /bin/sleep /run/haproxy").expect("a program");
    let unshare = || Command::new("unshare").args(["--net", "/run/haproxy", "60"]).spawn();
    let apart = ChildGuard(stage.lab.node(1).run(unshare).expect("a started process"));
    let is_named = || sys::process::name_of(apart.0.id()).filter(|name| name == "haproxy");
    until("the program runs", is_named);
    assert!(top().contains(stopped), "{}", top());
    let _original = ChildGuard(stage.spawn("../haproxy", &["60"], &[]));
    until("the notice disappears", || satisfies(top(), |it| !it.contains(stopped)));
}

fn owner(stage: &mut Stage) {
    let config = CONFIG.replace("priority 200", "priority 255").replace(".100/24", ".1/24");
    stage.write(PATH, &config);
    stage.launch(&config, &[]);
    stage.wait_advert();
    stage.lab.node(2).command("ip address add 198.51.100.1/32 dev eth0").expect("a second MASTER");
    let report = text(&stage.run("standfast", &["doctor", PATH]).stdout);
    assert!(report.contains("duplicate-address"), "{report}");
    assert!(!report.contains("address del") && !report.contains("no-address"), "{report}");
}

fn same_virtual_mac(stage: &mut Stage) {
    stage.write(PATH, &CONFIG.replace("198.51.100.100/24", "2001:db8::100/64"));
    let report = text(&stage.run("standfast", &["doctor", PATH]).stdout);
    assert!(report.contains("not checked: duplicate addresses"), "{report}");
    stage.start(&CONFIG.replace("version 3", "version 3\n use_vmac"));
    assert!(errors(stage).is_empty());
    for line in [
        "ip link add twin link eth0 address 00:00:5e:00:01:33 up type macvlan",
        "ip address add 198.51.100.100/32 dev twin",
        "sysctl -w net.ipv4.conf.eth0.arp_ignore=1",
    ] {
        stage.lab.node(2).command(line).expect(line);
    }
    assert_eq!(errors(stage), ["duplicate-address"]);
}

fn neighbour(stage: &mut Stage) {
    let node = stage.lab.node(1);
    node.command("ln -s lab/standfast /run/haproxy-ours").expect("a link");
    // Another program of this name, which has the socket as its input.
    node.command("cp /bin/sleep /run/haproxy").expect("a program");
    let original = |address: &'static str| {
        ChildGuard(
            node.run(move || {
                let socket = std::os::fd::OwnedFd::from(std::net::TcpListener::bind(address)?);
                Command::new("/run/haproxy").arg("60").stdin(socket).spawn()
            })
            .expect("a started process"),
        )
    };
    let _database = original("[::]:5432");
    stage.write("/run/h.cfg", "listen web\n bind 127.0.0.1:80\n");
    let ours = ChildGuard(stage.spawn("../haproxy-ours", &["-f", "/run/h.cfg"], &[]));
    wait_serving(stage, &ours, "web");
    let _elsewhere = original("127.0.0.2:80");
    assert!(errors(stage).is_empty());
    // A second Standfast proxy shares a socket with the original HAProxy.
    let socket = node.run(|| std::net::TcpListener::bind("127.0.0.1:81")).expect("a port");
    let holder = |program: &'static str, arguments: &'static [&str]| {
        let socket = std::os::fd::OwnedFd::from(socket.try_clone().expect("a descriptor"));
        ChildGuard(
            node.run(move || Command::new(program).args(arguments).stdin(socket).spawn())
                .expect("a started process"),
        )
    };
    stage.write("/run/i.cfg", "listen shared\n bind fd@7\n");
    let second = holder("sh", &["-c", "exec /run/haproxy-ours -q -f /run/i.cfg 7<&0"]);
    let rival = holder("/run/haproxy", &["60"]);
    wait_serving(stage, &second, "shared");
    let report = text(&stage.run("standfast", &["doctor", PATH]).stdout);
    assert!(report.contains(&format!("> kill {}\n", rival.0.id())), "{report}");
}

fn forwarding(stage: &mut Stage) {
    for line in
        ["ip address replace 2001:db8::1/64 dev eth0", "sysctl -w net.ipv6.conf.eth0.accept_ra=1"]
    {
        stage.lab.node(1).command(line).expect(line);
    }
    let nat = "virtual_server 2001:db8::100 80 {\n lb_kind NAT\n protocol TCP\n real_server 2001:db8:1::5 80 {\n }\n}\n";
    stage.write(PATH, nat);
    let report = text(&stage.run("standfast", &["doctor", PATH]).stdout);
    let remedy = "sysctl -w net/ipv6/conf/eth0/accept_ra=2 net.ipv6.conf.all.forwarding=1";
    assert!(report.contains(remedy), "{report}");
}

fn cannot_serve(stage: &mut Stage) {
    let foreign_source =
        "version 3\n unicast_src_ip 198.51.100.2\n unicast_peer {\n 198.51.100.3\n }";
    for (config, words) in [
        (format!("global_defs {{\n vrrp_strict\n}}\n{CONFIG}"), "will not respond"),
        (CONFIG.replace("version 3", foreign_source), "198.51.100.2 is not an address of eth0"),
    ] {
        stage.write(PATH, &config);
        let report = text(&stage.run("standfast", &["doctor", PATH]).stdout);
        assert!(report.contains(words), "{report}");
    }
}

fn missing_file(stage: &mut Stage) {
    for line in ["mkdir -p /run/etc/default /run/etc/haproxy", "mount --bind /run/etc /etc"] {
        stage.lab.node(1).command(line).expect(line);
    }
    stage.write("/run/etc/haproxy/haproxy.cfg", "listen web\n bind :80\n");
    let statuses = || ["check", "doctor"].map(|it| stage.run("standfast", &[it]).status.code());
    assert_eq!(statuses(), [Some(0); 2]);
    stage.write("/run/etc/default/haproxy", "EXTRAOPTS=\"-f /etc/haproxy/conf.d\"\n");
    assert_eq!(statuses(), [Some(2); 2]);
    let report = text(&stage.run("standfast", &["check"]).stdout);
    assert!(report.contains("Cannot open"), "{report}");
}

fn only_address(stage: &mut Stage) {
    let config = CONFIG.replace(".100/24", ".1/24");
    stage.write(PATH, &config);
    stage.launch(&config, &[]);
    until("a response", || stage.try_query(&["status"]));
    stage.lab.node(2).command("ip address add 198.51.100.1/32 dev eth0").expect("a MASTER");
    let report = text(&stage.run("standfast", &["doctor", PATH]).stdout);
    assert!(report.contains("duplicate-address") && !report.contains("address del"), "{report}");
}

fn mangle(stage: &mut Stage) {
    let rules = "table ip mangle {\n chain INPUT {\n type filter hook input priority -150; policy drop;\n }\n}\n";
    stage.lab.node(1).run_with_input(&["nft", "-f", "-"], rules).expect("nft");
    stage.write(PATH, CONFIG);
    let report = text(&stage.run("standfast", &["doctor", PATH]).stdout);
    assert!(report.contains("> iptables -t mangle -I INPUT -p 112 -j ACCEPT"), "{report}");
}

fn device(stage: &mut Stage) {
    stage.lab.node(1).command("ip link add inner type bridge").expect("an interface");
    for (words, is_reported) in [
        ("dev inner", true),
        ("dev inner no_track", false),
        ("\n}\ntrack_interface {\ninner", true),
        ("\n}\ntrack_interface {\ninner weight -9", false),
    ] {
        stage.write(PATH, &CONFIG.replace(".100/24", &format!(".100/24 {words}")));
        let report = text(&stage.run("standfast", &["doctor", PATH]).stdout);
        assert_eq!(report.contains("inner is administratively down"), is_reported, "{report}");
    }
}

fn token(stage: &mut Stage) {
    stage.write(PATH, &format!("global_defs {{\n api_token /run/token\n}}\n{CONFIG}"));
    let report = || text(&stage.run("standfast", &["check", PATH]).stdout);
    assert!(report().contains("> /run/token"), "{}", report());
    stage.write("/run/token", &"a".repeat(32));
    stage.lab.node(1).command("chmod 644 /run/token").expect("a mode");
    assert!(report().contains("SF0907") && !report().contains("> /run/token"), "{}", report());
}

fn linked_proxy(stage: &mut Stage) {
    stage.write("/run/check.sh", "#!/bin/sh\nkillall -0 /run/haproxy\n");
    stage.write(PATH, &format!("vrrp_script proxy {{\n script /run/check.sh\n}}\n{CONFIG}"));
    for (file, is_named) in [("/run/lab/standfast", true), ("/bin/true", false)] {
        stage.lab.node(1).command(&format!("ln -sf {file} /run/haproxy")).expect("a link");
        let report = text(&stage.run("standfast", &["check", PATH]).stdout);
        assert_eq!(report.contains("daemon by the path /run/haproxy"), is_named, "{report}");
    }
}

fn expired(stage: &mut Stage) {
    let script = r"set -e; cd /run; : >index; echo 01 >serial
        printf '[ca]\ndefault_ca=a\n[a]\ndatabase=index\nserial=serial\nnew_certs_dir=.\npolicy=p\n[p]\nCN=supplied\n' >ca.cnf
        new='openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
        ca='openssl ca -config ca.cnf -batch -notext -md sha256 -keyfile ca.key'
        $new -keyout ca.key -subj /CN=ca -out ca.csr
        $ca -selfsign -in ca.csr -startdate 20200101000000Z -enddate 20210101000000Z -out old.crt
        openssl req -x509 -key ca.key -subj /CN=ca -days 99 -out new.crt
        $new -keyout own.key -subj /CN=own -out own.csr
        $ca -cert new.crt -in own.csr -days 99 -out own.crt
        $ca -cert new.crt -gencrl -crl_lastupdate 20200101000000Z -crl_nextupdate 20210101000000Z -out old.crl
        $ca -cert new.crt -gencrl -crldays 9 -out new.crl
        printf '[delta]\n2.5.29.27=critical,DER:020101\n[part]\n2.5.29.28=critical,DER:30038201ff\n' >>ca.cnf
        for kind in delta part; do $ca -cert new.crt -gencrl -crldays 9 -crlexts $kind | cat old.crl - >$kind.crl; done
        cat old.crl new.crl >both.crl
        $new -x509 -keyout next.key -subj /CN=ca -days 99 -out next.crt
        printf '[key]\nauthorityKeyIdentifier=keyid:always\n' >>ca.cnf
        $ca -cert new.crt -gencrl -crlexts key -crl_lastupdate 20200101000000Z -crl_nextupdate 20210101000000Z -out keys.crl
        openssl ca -config ca.cnf -md sha256 -keyfile next.key -cert next.crt -gencrl -crlexts key -crldays 9 >>keys.crl
        cat old.crt ca.key >ended.pem; cat old.crt new.crt >both.crt
        for age in old new; do cat own.crt $age.crt own.key >$age.pem; done";
    stage.lab.node(1).run_with_input(&["sh"], script).expect("openssl");
    for (chain, list, more, expected) in [
        ("new", "new", "", [false, false]),
        ("old", "new", "", [true, false]),
        ("new", "old", "", [false, true]),
        ("new", "old", "crt-ignore-err 12", [false, false]),
        ("new", "both", "", [false, false]),
        ("new", "delta", "", [false, true]),
        ("new", "part", "", [false, true]),
    ] {
        let clients =
            format!("verify required ca-file /run/new.crt crl-file /run/{list}.crl {more}");
        let report = with_proxy(
            stage,
            &format!("listen web\n bind :443 ssl crt /run/{chain}.pem {clients}\n"),
        );
        assert_eq!(
            ["chain-expired", "revocation-list-expired"].map(|it| report.contains(it)),
            expected,
            "{report}"
        );
    }
    // The CA has a new key, `next`.
    for (files, expected) in [
        ("ca-file /run/next.crt crl-file /run/keys.crl", [false, false]),
        ("ca-file /run/next.crt ca-verify-file /run/new.crt crl-file /run/keys.crl", [true, false]),
        ("ca-file /run/next.crt crl-file /run/new.crl", [false, true]),
        ("ca-file /run/next.crt crl-file /run/new.crl crt-ignore-err 3", [false, false]),
    ] {
        let config =
            format!("listen web\n bind :443 ssl crt /run/new.pem verify required {files}\n");
        let report = with_proxy(stage, &config);
        assert_eq!(
            ["list-expired", "list-missing"].map(|it| report.contains(it)),
            expected,
            "{report}"
        );
    }
    for (verify, expected) in [("required", true), ("none", false)] {
        let server = format!("ssl verify {verify} ca-file /run/new.crt crl-file /run/old.crl");
        let report =
            with_proxy(stage, &format!("listen web\n bind :80\n server a 127.0.0.1:1 {server}\n"));
        assert_eq!(report.contains("revocation-list-expired"), expected, "{report}");
    }
    for (line, expected) in [
        ("server a 127.0.0.1:1 ssl ca-file /run/old.crt", [true, false]),
        ("server a 127.0.0.1:1 ssl ca-file /run/old.crt verify none", [false, false]),
        ("server a 127.0.0.1:1 ca-file /run/old.crt crt /run/ended.pem", [false, false]),
        ("server a 127.0.0.1:1 ssl ca-file /run/both.crt crt /run/ended.pem", [false, true]),
        ("bind :443 ssl crt /run/new.pem verify required ca-file /run/old.crt", [true, false]),
    ] {
        let report = with_proxy(stage, &format!("listen web\n bind :80\n {line}\n"));
        assert_eq!(
            ["authority-expired", "certificate-expired"].map(|it| report.contains(it)),
            expected,
            "{report}"
        );
    }
    let config = "listen web\n bind :443 ssl crt /run/new.pem verify required ca-file /run/new.crt crl-file /run/old.crl\n";
    stage.write("/run/h.cfg", config);
    let proxy = ChildGuard(stage.spawn("haproxy", &["-f", "/run/h.cfg"], &[]));
    wait_serving(stage, &proxy, "web");
    let is_reported = || with_proxy(stage, config).contains("revocation-list-not-loaded");
    assert!(!is_reported());
    stage.lab.node(1).command("cp /run/new.crl /run/old.crl").expect("a new list");
    until("doctor reports the stale list", is_reported);
}

fn healthy(stage: &mut Stage) {
    assert!(errors(stage).is_empty());
    let output = stage.run("standfast", &["doctor", PATH]);
    let report = crate::stage::text(&output.stdout);
    assert!(report.contains("passed: ") && report.contains("firewall"), "{report}");
    // What could not be checked is not reported as passed.
    stage.write("/run/h.cfg", "global\n nonsense\n");
    let report = crate::stage::text(&stage.run("standfast", &["doctor", "/run/h.cfg"]).stdout);
    assert!(report.contains("not checked: certificates"), "{report}");
}
