//! The whole role: real checks on the loopback interface, a kernel in memory.

use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU8, Ordering};

use control::api::{Reply, Request as ApiRequest, ServerRequest};
use control::balancing::Health;
use control::supervisor::{Dump, FromRole, ToRole};
use netlink::ipvs::{Destination, Forwarding, IpvsKernel as _, Request, Service, ServiceKey};

use crate::support;
use crate::support::{ServerCommand, Setup, eventually};

const VIP: &str = "TCP 198.51.100.1:80";

fn virtual_server(more: &str, servers: &[&str]) -> String {
    format!(
        "virtual_server 198.51.100.1 80 {{\n protocol TCP\n lb_algo rr\n delay_loop 0.05\n \
         warmup 0\n {more}\n {}\n}}\n",
        servers.join("\n ")
    )
}

fn real_server(at: SocketAddr, more: &str) -> String {
    format!("real_server {} {} {{\n {more}\n }}", at.ip(), at.port())
}

const TCP_CHECK: &str = "TCP_CHECK {\n connect_timeout 1\n retry 0\n }";

/// A listener on a unique address, so that no other test can take its port once it is closed.
fn listener() -> (TcpListener, SocketAddr) {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let host = NEXT.fetch_add(1, Ordering::Relaxed);
    let listener = TcpListener::bind((std::net::Ipv4Addr::new(127, 66, 0, host), 0)).unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

fn at(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn two() -> (SocketAddr, SocketAddr) {
    (at("203.0.113.2:80"), at("203.0.113.3:80"))
}

fn plain() -> String {
    let (a, b) = two();
    virtual_server("", &[&real_server(a, "weight 3"), &real_server(b, "")])
}

#[test]
fn table_is_filled_at_start_and_emptied_at_stop() {
    let balancer = Setup::new(&plain()).start();
    let (a, b) = two();
    balancer.await_table(VIP, &[(a, 3), (b, 1)]);
    let status = balancer.status();
    assert!(status.ipvs.available, "{status:?}");
    let web = &status.virtual_servers[0];
    assert_eq!((web.name.as_str(), web.state), ("[198.51.100.1]:tcp:80", Health::Up));
    assert_eq!((web.weight, web.services[0].set), (4, true));
    assert!(web.real_servers.iter().all(|real| real.set));
    assert!(balancer.stop().lock().contents().is_empty());
}

#[test]
fn a_server_follows_a_bfd_session() {
    let (a, b) = two();
    let check = "BFD_CHECK {\n name path\n }";
    let servers = virtual_server("", &[&real_server(a, check), &real_server(b, "")]);
    let text = format!("bfd_instance path {{\n neighbor_ip 203.0.113.2\n}}\n{servers}");
    let balancer = Setup::new(&text).start();
    for (up, table) in
        [(true, &[(a, 1), (b, 1)][..]), (false, &[(b, 1)]), (true, &[(a, 1), (b, 1)])]
    {
        balancer.send(&ToRole::Session { name: "path".into(), up }, None);
        balancer.await_table(VIP, table);
    }
}

#[test]
fn server_is_removed_while_its_check_fails() {
    let (socket, good) = listener();
    let (kept, other) = listener();
    let text = virtual_server("", &[&real_server(good, TCP_CHECK), &real_server(other, TCP_CHECK)]);
    let balancer = Setup::new(&text).start();
    balancer.await_table(VIP, &[(good, 1), (other, 1)]);
    drop(socket);
    balancer.await_table(VIP, &[(other, 1)]);
    let status = balancer.status();
    let failed = &status.virtual_servers[0].real_servers[0];
    assert_eq!(failed.state, Health::Down);
    assert!(failed.cause.contains(&format!("by {good}")), "{}", failed.cause);
    assert_eq!(failed.checks[0].target, good.to_string());
    let Reply::Records(records) =
        balancer.request(&ApiRequest::History { subject: Some(good.to_string()) })
    else {
        panic!("no records")
    };
    assert!(records.iter().any(|record| record.kind == "server-down"), "{records:?}");
    let back = TcpListener::bind(good).unwrap();
    balancer.await_table(VIP, &[(good, 1), (other, 1)]);
    drop((back, kept));
}

#[test]
fn checks_run_without_ipvs_and_retry_opens_it() {
    let (_socket, good) = listener();
    let setup = Setup::new(&virtual_server("", &[&real_server(good, TCP_CHECK)]));
    setup.ipvs.store(false, Ordering::SeqCst);
    let balancer = setup.start();
    let status = balancer.status();
    assert!(!status.ipvs.available);
    assert_eq!(status.ipvs.problem.as_deref(), Some("the kernel has no IPVS"));
    assert_eq!(status.ipvs.remedy.as_deref(), Some("modprobe ip_vs"));
    assert!(status.ipvs.retry_in.is_some());
    eventually("the check has run", || {
        let status = balancer.status();
        (status.virtual_servers[0].real_servers[0].state == Health::Up).then_some(())
    });
    assert!(matches!(balancer.request(&ServerRequest::Retry), Reply::Error(_)));
    balancer.ipvs.store(true, Ordering::SeqCst);
    assert!(matches!(balancer.request(&ServerRequest::Retry), Reply::Done(_)));
    balancer.await_table(VIP, &[(good, 1)]);
}

#[test]
fn without_ipvs_a_drain_ends_at_once() {
    let (a, b) = two();
    let setup = Setup::new(&plain());
    setup.ipvs.store(false, Ordering::SeqCst);
    let balancer = setup.start();
    let command = ServerCommand::Drain { deadline_ms: None };
    assert!(matches!(balancer.server(command, "198.51.100.1:80", "203.0.113.2"), Reply::Done(_)));
    eventually("the drain has ended", || {
        let shown = balancer.status().virtual_servers[0].real_servers[0].order;
        matches!(shown, Some(control::balancing::Override::Drain { finished: true, .. }))
            .then_some(())
    });
    balancer.ipvs.store(true, Ordering::SeqCst);
    assert!(matches!(balancer.request(&ServerRequest::Retry), Reply::Done(_)));
    balancer.await_table(VIP, &[(b, 1)]);
    assert!(matches!(balancer.server(ServerCommand::Enable, "all", "203.0.113.2"), Reply::Done(_)));
    balancer.await_table(VIP, &[(a, 3), (b, 1)]);
}

#[test]
fn reload_with_one_changed_server_sends_one_kernel_request() {
    let (a, b) = two();
    let balancer = Setup::new(&plain()).start();
    balancer.await_table(VIP, &[(a, 3), (b, 1)]);
    let before = balancer.kernel.lock().counts().requests;
    let text = virtual_server("", &[&real_server(a, "weight 4"), &real_server(b, "")]);
    balancer.reload(&text, 2);
    balancer.await_table(VIP, &[(a, 4), (b, 1)]);
    assert_eq!(balancer.kernel.lock().counts().requests - before, 1);
    balancer.reload(&text, 3);
    assert_eq!(balancer.kernel.lock().counts().requests - before, 1);
    assert_eq!(balancer.status().node.config_generation, 3);
}

#[test]
fn reload_without_virtual_servers_empties_the_table() {
    let balancer = Setup::new(&plain()).start();
    balancer.reload("global_defs {\n}\n", 2);
    eventually("no service", || balancer.table(VIP).is_none().then_some(()));
    assert!(balancer.status().virtual_servers.is_empty());
}

#[test]
fn invalid_configuration_is_rejected_and_the_running_one_stays() {
    let balancer = Setup::new(&plain()).start();
    let (a, b) = two();
    balancer.await_table(VIP, &[(a, 3), (b, 1)]);
    let damaged = b"no model";
    let file = sys::memfd::sealed("damaged", damaged).unwrap();
    balancer.send(&ToRole::Reload { generation: 2 }, Some(&file));
    let reason = keepalived_conf::passing::decode(damaged).unwrap_err().to_string();
    balancer.await_message(&FromRole::ReloadFailed { generation: 2, reason });
    // An unsealed file, which could still change, is not read.
    let open = sys::memfd::create("open").unwrap();
    balancer.send(&ToRole::Reload { generation: 3 }, Some(&open));
    let reason = sys::memfd::Mapped::of(&open).unwrap_err().to_string();
    balancer.await_message(&FromRole::ReloadFailed { generation: 3, reason });
    balancer.await_table(VIP, &[(a, 3), (b, 1)]);
    assert_eq!(balancer.status().node.config_generation, 1);
    balancer.reload(&virtual_server("", &[&real_server(a, "")]), 4);
    balancer.await_table(VIP, &[(a, 1)]);
    balancer.stop();
}

#[test]
fn services_of_others_are_left_alone() {
    let setup = Setup::new(&plain());
    let foreign: ServiceKey = "TCP 198.51.100.99:80".parse().unwrap();
    let service = Request::NewService(foreign, Service::new("wlc"));
    assert_eq!(setup.kernel.lock().apply(&[service]), [Ok(())]);
    let balancer = setup.start();
    balancer.reload(&virtual_server("", &[&real_server(two().0, "")]), 2);
    let kernel = balancer.stop();
    let kernel = kernel.lock();
    assert_eq!(kernel.contents().len(), 1);
    assert!(kernel.contents().get(&foreign).is_some());
}

#[test]
fn external_changes_are_reverted_and_reported() {
    let (a, b) = two();
    let balancer = Setup::new(&plain()).start();
    balancer.await_table(VIP, &[(a, 3), (b, 1)]);
    let key: ServiceKey = VIP.parse().unwrap();
    balancer.change_externally(Request::DelDestination(key, a));
    balancer.change_externally(Request::SetDestination(
        key,
        b,
        Destination::new(Forwarding::Nat, 9),
    ));
    assert!(matches!(balancer.request(&ServerRequest::Retry), Reply::Done(_)));
    assert_eq!(balancer.table(VIP), Some(vec![(a.to_string(), 3), (b.to_string(), 1)]));
    assert_eq!(balancer.status().ipvs.repaired, 2);
    let Reply::Records(records) = balancer.request(&ApiRequest::History { subject: None }) else {
        panic!("no records")
    };
    let repairs: Vec<_> = records.iter().filter(|record| record.kind == "repaired").collect();
    assert_eq!(repairs.len(), 2, "{records:?}");
    assert!(repairs[0].message.contains("another program removed 203.0.113.2:80"), "{repairs:?}");
}

#[test]
fn refused_requests_are_shown_and_retried() {
    let setup = Setup::new(&plain());
    setup.kernel.lock().without_scheduler("rr");
    let balancer = setup.start();
    assert_eq!(balancer.table(VIP), None);
    let refused = balancer.status().ipvs.refused;
    assert_eq!(refused.len(), 1, "{refused:?}");
    assert!(refused[0].contains("TCP 198.51.100.1:80 (rr) cannot be added"), "{refused:?}");
    // The module is loaded, without any notification.
    *balancer.kernel.lock() = netlink::ipvs::FakeIpvs::new();
    let (a, b) = two();
    balancer.await_table(VIP, &[(a, 3), (b, 1)]);
    assert!(balancer.status().ipvs.refused.is_empty());
}

#[test]
fn sync_daemon_starts_when_its_interface_appears() {
    let text = format!("global_defs {{\n lvs_sync_daemon eth1\n}}\n{}", plain());
    let setup = Setup::new(&text);
    setup.kernel.lock().with_interfaces([]);
    let balancer = setup.start();
    assert_eq!(balancer.status().ipvs.refused.len(), 2);
    balancer.kernel.lock().with_interfaces(["eth1"]);
    eventually("both daemons", || {
        (balancer.kernel.lock().daemons().unwrap().len() == 2).then_some(())
    });
}

#[test]
fn a_removal_that_fails_once_leaves_nothing_behind() {
    let balancer = Setup::new(&plain()).start();
    let (a, b) = two();
    balancer.await_table(VIP, &[(a, 3), (b, 1)]);
    for _ in 0..2 {
        let errno = nix::errno::Errno::ENOBUFS;
        balancer.kernel.lock().refuse_next(netlink::KernelError::Refused { errno, message: None });
    }
    assert!(balancer.stop().lock().contents().is_empty());
}

#[test]
fn a_check_that_cannot_run_fails_beside_a_server_that_passes() {
    let sockets = [listener(), listener(), listener()];
    let [good, without_ca, without_script] = [0, 1, 2].map(|n| sockets[n].1);
    let servers = [
        real_server(good, "TCP_CHECK {\n }"),
        real_server(without_ca, "SSL_GET {\n ca /nowhere/ca.pem\n url {\n path /\n }\n }"),
        real_server(without_script, "MISC_CHECK {\n misc_path /nowhere/check\n }"),
    ];
    let balancer = Setup::new(&virtual_server("", &servers.each_ref().map(String::as_str))).start();
    balancer.await_table(VIP, &[(good, 1)]);
}

#[test]
fn check_that_cannot_run_keeps_the_last_server() {
    let (_socket, good) = listener();
    let check = "alpha\n SSL_GET {\n ca /nowhere/ca.pem\n url {\n path /\n }\n }";
    let balancer = Setup::new(&virtual_server("", &[&real_server(good, check)])).start();
    balancer.await_table(VIP, &[(good, 1)]);
}

#[test]
fn drain_reply_explains_the_effect_of_the_scheduler() {
    for (scheduler, expected) in [("sh", "go to the other servers"), ("dh", "refused"), ("rr", "")]
    {
        let text = plain().replace("lb_algo rr", &format!("lb_algo {scheduler}"));
        let balancer = Setup::new(&text).start();
        let command = ServerCommand::Drain { deadline_ms: None };
        let Reply::Done(text) = balancer.server(command, "198.51.100.1:80", "203.0.113.2") else {
            panic!("it was refused")
        };
        assert!(text.contains(expected), "{text}");
        assert_eq!(text.contains(';'), !expected.is_empty(), "{text}");
    }
}

#[test]
fn reply_warns_when_an_override_loses_the_quorum() {
    let more = "lb_algo rr\n quorum 3\n sorry_server 203.0.113.9 80";
    let balancer = Setup::new(&plain().replace("lb_algo rr", more)).start();
    let disable = |server| match balancer.server(ServerCommand::Disable, "all", server) {
        Reply::Done(text) => text,
        other => panic!("{other:?}"),
    };
    assert!(!disable("203.0.113.3").contains("quorum"));
    let reported = disable("203.0.113.2");
    assert!(
        reported.contains("loss of quorum: [198.51.100.1]:tcp:80 (its sorry server"),
        "{reported}"
    );
}

#[test]
fn missing_scheduler_is_not_reported_again_on_retries() {
    let text = |scheduler: &str| -> String {
        let server = |n: usize| {
            let scheduler = if n < 40 { scheduler } else { "rr" };
            format!(
                "virtual_server 198.51.100.{} 80 {{\n protocol TCP\n lb_algo {scheduler}\n \
                 real_server 203.0.113.2 80 {{\n }}\n}}\n",
                n + 1
            )
        };
        (0..42).map(server).collect()
    };
    let setup = Setup::new(&text("mh"));
    setup.kernel.lock().without_scheduler("mh");
    let balancer = setup.start();
    let refusals = || {
        let Reply::Records(records) = balancer.request(&ApiRequest::History { subject: None })
        else {
            panic!("no records")
        };
        records.into_iter().filter(|record| record.kind == "kernel-refused").count()
    };
    let server = at("203.0.113.2:80");
    balancer.await_table("TCP 198.51.100.42:80", &[(server, 1)]);
    for _ in 0..4 {
        let refused = balancer.status().ipvs.refused;
        assert_eq!((refused.len(), refusals()), (17, 17), "{refused:?}");
        assert_eq!(
            refused[0],
            "the service TCP 198.51.100.1:80 (mh) cannot be added: the kernel has no scheduler mh \
             (modprobe ip_vs_mh)"
        );
        assert_eq!(refused[16], "24 more requests were refused");
        assert!(matches!(balancer.request(&ServerRequest::Retry), Reply::Done(_)));
    }
    balancer.reload(&text("wlc"), 2);
    balancer.await_table("TCP 198.51.100.1:80", &[(server, 1)]);
    assert!(balancer.status().ipvs.refused.is_empty());
    assert_eq!(refusals(), 17);
}

#[test]
fn drift_check_covers_every_service_of_a_large_table() {
    let mut text = String::new();
    for n in 1..=600 {
        let (high, low) = (n / 250, n % 250 + 1);
        text += &format!(
            "virtual_server 198.51.{high}.{low} 80 {{\n protocol TCP\n lb_algo rr\n real_server \
             203.0.113.2 80 {{\n }}\n}}\n"
        );
    }
    let balancer = Setup::new(&text).start();
    let server = at("203.0.113.2:80");
    let services = ["TCP 198.51.0.2:80", "TCP 198.51.1.1:80", "TCP 198.51.2.100:80"];
    for service in services {
        balancer.change_externally(Request::DelDestination(service.parse().unwrap(), server));
    }
    // A missing service is detected at once, whichever batch is being compared.
    let gone: ServiceKey = "TCP 198.51.2.50:80".parse().unwrap();
    balancer.change_externally(Request::DelService(gone));
    assert!(matches!(balancer.request(&ServerRequest::Retry), Reply::Done(_)));
    assert_eq!(balancer.table("TCP 198.51.2.50:80"), Some(vec![(server.to_string(), 1)]));
    eventually("all services are repaired", || {
        balancer.request(&ServerRequest::Retry);
        let right = |service: &&str| balancer.table(service) == Some(vec![(server.to_string(), 1)]);
        services.iter().all(right).then_some(())
    });
    assert_eq!(balancer.status().ipvs.repaired, 4);
}

#[test]
fn restart_after_a_kill_changes_nothing_and_sends_no_notifications() {
    let (socket, good) = listener();
    let (_other, other) = listener();
    let fifo = |setup: &Setup| {
        format!("global_defs {{\n lvs_notify_fifo {}\n}}\n", setup.path("fifo").display())
    };
    let servers =
        virtual_server("", &[&real_server(good, TCP_CHECK), &real_server(other, TCP_CHECK)]);
    let mut setup = Setup::new("");
    setup.text = fifo(&setup) + &servers;
    let balancer = setup.start();
    drop(socket);
    balancer.await_table(VIP, &[(other, 1)]);
    let command = ServerCommand::Weight { weight: Some(7) };
    assert!(matches!(
        balancer.server(command, "198.51.100.1:80", &other.to_string()),
        Reply::Done(_)
    ));
    balancer.await_table(VIP, &[(other, 7)]);
    // Start a successor on a copy of the saved state. The first process keeps running, and is ignored.
    let mut setup = Setup::new(&(fifo_text(&balancer) + &servers));
    setup.kernel = balancer.kernel.clone();
    setup.restarts = 1;
    for file in ["store", "overrides.json"] {
        std::fs::copy(balancer.path(file), setup.path(file)).unwrap();
    }
    let before = balancer.kernel.lock().counts().requests;
    let successor = setup.start();
    let status = successor.status();
    let web = &status.virtual_servers[0];
    assert_eq!(web.real_servers[0].state, Health::Down);
    let cause = &web.real_servers[0].cause;
    assert!(cause.contains(&good.to_string()), "{cause}");
    assert_eq!(web.real_servers[1].weight.effective, 7);
    assert!(web.history.is_empty(), "{:?}", web.history);
    assert_eq!(successor.kernel.lock().counts().requests, before);
    // The checks run again: the server that was down returns.
    let back = TcpListener::bind(good).unwrap();
    successor.await_table(VIP, &[(good, 1), (other, 7)]);
    drop(back);
}

fn fifo_text(balancer: &support::RunningRole) -> String {
    format!("global_defs {{\n lvs_notify_fifo {}\n}}\n", balancer.path("fifo").display())
}

#[test]
fn a_server_is_drained_until_its_connections_have_ended() {
    let (a, b) = two();
    let balancer = Setup::new(&plain()).start();
    balancer.await_table(VIP, &[(a, 3), (b, 1)]);
    let key: ServiceKey = VIP.parse().unwrap();
    balancer.kernel.lock().set_connections(key, a, 2, 1, 0);
    let command = ServerCommand::Drain { deadline_ms: None };
    assert!(matches!(balancer.server(command, "198.51.100.1:80", "203.0.113.2"), Reply::Done(_)));
    balancer.await_table(VIP, &[(a, 0), (b, 1)]);
    let status = balancer.status();
    let real = &status.virtual_servers[0].real_servers[0];
    assert!(
        matches!(real.order, Some(control::balancing::Override::Drain { finished: false, .. })),
        "{real:?}"
    );
    assert_eq!((real.connections.active, real.connections.inactive), (2, 1));
    balancer.kernel.lock().set_connections(key, a, 0, 0, 0);
    balancer.await_table(VIP, &[(b, 1)]);
    let status = balancer.status();
    let real = &status.virtual_servers[0].real_servers[0];
    assert!(matches!(real.order, Some(control::balancing::Override::Drain { finished: true, .. })));
    assert!(matches!(balancer.server(ServerCommand::Enable, "all", "203.0.113.2"), Reply::Done(_)));
    balancer.await_table(VIP, &[(a, 3), (b, 1)]);
}

#[test]
fn weight_for_all_does_not_enable_a_disabled_server() {
    let (a, b) = two();
    let balancer = Setup::new(&plain()).start();
    balancer.server(ServerCommand::Disable, "all", "203.0.113.2");
    let command = ServerCommand::Weight { weight: Some(7) };
    let reply = balancer.server(command, "all", "all");
    assert!(
        matches!(&reply, Reply::Done(text) if text.contains("still drained or disabled: [203.0.113.2]")),
        "{reply:?}"
    );
    balancer.await_table(VIP, &[(b, 7)]);
    assert!(matches!(balancer.server(command, "all", "203.0.113.2"), Reply::Done(_)));
    balancer.await_table(VIP, &[(a, 7), (b, 7)]);
}

#[test]
fn the_last_usable_real_server_needs_force_and_stays_out_after_a_restart() {
    let (a, _) = two();
    let balancer = Setup::new(&plain()).start();
    let disable = |server| balancer.command(ServerCommand::Disable, "all", server, false);
    for (server, part) in [("203.0.113.9", "there is no server"), ("all", "--force")] {
        assert!(matches!(disable(server), Reply::Error(text) if text.contains(part)), "{server}");
    }
    assert!(matches!(disable("203.0.113.3"), Reply::Done(_)));
    assert!(matches!(disable("203.0.113.2"), Reply::Error(text) if text.contains("--force")));
    let setup = Setup::new(&plain());
    std::fs::copy(balancer.path("overrides.json"), setup.path("overrides.json")).unwrap();
    assert_eq!(setup.start().table(VIP), Some(vec![(a.to_string(), 3)]));
}

#[test]
fn override_applies_only_to_the_named_protocol() {
    let (a, b) = two();
    let balancer = Setup::new(&(plain() + &plain().replace("TCP", "UDP"))).start();
    let reply = balancer.server(ServerCommand::Disable, "all", "[203.0.113.2]:udp:80");
    assert!(matches!(reply, Reply::Done(_)), "{reply:?}");
    balancer.await_table("UDP 198.51.100.1:80", &[(b, 1)]);
    balancer.await_table(VIP, &[(a, 3), (b, 1)]);
    let reply =
        balancer.server(ServerCommand::Disable, "tcp:198.51.100.1:80", "udp:203.0.113.3:80");
    assert!(matches!(reply, Reply::Error(_)), "{reply:?}");
}

#[test]
fn override_applies_to_the_mark_family_that_has_the_server() {
    let marked = |family: &str, server: &str| {
        let server = real_server(at(server), "");
        format!("virtual_server fwmark 5 {{\n ip_family {family}\n {server}\n}}\n")
    };
    let grouped = format!(
        "virtual_server_group G {{\n fwmark 6 inet6\n}}\nvirtual_server group G {{\n {}\n}}\n",
        real_server(at("[2001:db8::3]:80"), "")
    );
    let text = marked("inet", "203.0.113.2:80") + &marked("inet6", "[2001:db8::2]:80") + &grouped;
    let balancer = Setup::new(&text).start();
    for (mark, server) in [(5, "203.0.113.2"), (5, "2001:db8::2"), (6, "2001:db8::3")] {
        let reply = balancer.server(ServerCommand::Disable, &format!("fwmark:{mark}"), server);
        assert!(matches!(reply, Reply::Done(_)), "{reply:?}");
    }
    for (shown, name) in balancer.status().virtual_servers.iter().zip(["FWM 5", "FWM 5 IPv6"]) {
        assert_eq!(shown.name, name);
        let mut subjects = shown.history.iter().filter_map(|record| record.subject.as_deref());
        assert!(!shown.history.is_empty() && subjects.all(|it| it.ends_with(name)), "{shown:?}");
    }
}

#[test]
fn table_stays_with_keep_services_and_is_emptied_when_the_supervisor_exits() {
    let mut setup = Setup::new(&plain());
    setup.keep_services = true;
    let kernel = setup.start().stop();
    assert_eq!(kernel.lock().contents().len(), 1);
    let kernel = Setup::new(&plain()).start().orphan();
    assert!(kernel.lock().contents().is_empty());
}

/// The killed process has saved nothing, as when it was still filling the table.
#[test]
fn cleanup_leaves_the_same_table_as_a_stop() {
    let text = format!("global_defs {{\n lvs_sync_daemon lo\n}}\n{}", plain());
    for keep in [false, true] {
        let killed = Setup::new(&text).start();
        let mut setup = Setup::new(&text);
        (setup.kernel, setup.keep_services) = (killed.kernel.clone(), keep);
        let kernel = setup.release();
        assert_eq!(kernel.lock().contents().len(), usize::from(keep));
        assert!(kernel.lock().daemons().unwrap().is_empty());
    }
}

/// A restart with `-I` drops no client, even if servers start down and would have weight 0.
#[test]
fn inhibited_servers_keep_their_weight_until_their_first_result() {
    let [(_good, good), (gone, bad)] = [listener(), listener()];
    let text = |warmup: &str| {
        let servers = [good, bad].map(|it| real_server(it, &format!("weight 3\n {TCP_CHECK}")));
        let settings = format!("alpha\n inhibit_on_failure\n warmup {warmup}");
        virtual_server(&settings, &[&servers[0], &servers[1]])
    };
    let mut setup = Setup::new(&text("0"));
    setup.keep_services = true;
    let balancer = setup.start();
    balancer.await_table(VIP, &[(good, 3), (bad, 3)]);
    let mut setup = Setup::new(&text("4000000"));
    setup.kernel = balancer.stop();
    drop(gone);
    let balancer = setup.start();
    assert!(matches!(balancer.request(&ServerRequest::Retry), Reply::Done(_)));
    balancer.await_table(VIP, &[(good, 3), (bad, 3)]);
    balancer.reload(&text("0"), 2);
    balancer.await_table(VIP, &[(good, 3), (bad, 0)]);
}

/// A check that has no result while a test runs.
const LATE_CHECK: &str = "TCP_CHECK {\n warmup 4000000\n }";

#[test]
fn a_start_warns_only_of_servers_that_the_file_lacks() {
    let (a, b) = two();
    let text = virtual_server("alpha", &[&real_server(a, LATE_CHECK)]);
    let balancer = Setup::after(&plain(), &text).start();
    let reported = balancer.messages("strays");
    assert!(
        matches!(&reported[..], [it] if it.ends_with(&format!("without health checks: {b} of {VIP}"))),
        "{reported:?}"
    );
    balancer.await_table(VIP, &[(a, 3), (b, 1)]);
}

#[test]
fn inherited_server_is_removed_with_its_block_before_its_first_result() {
    let (a, b) = two();
    let servers = [real_server(a, LATE_CHECK), real_server(b, "")];
    let balancer =
        Setup::after(&plain(), &virtual_server("alpha", &[&servers[0], &servers[1]])).start();
    balancer.reload(&virtual_server("alpha", &[&servers[1]]), 2);
    assert_eq!(balancer.table(VIP), Some(vec![(b.to_string(), 1)]));
}

#[test]
fn inherited_servers_serve_until_their_checks_decide_the_quorum() {
    let sorry = at("203.0.113.9:80");
    for inhibit in [false, true] {
        let [(_good, good), (gone, late)] = [listener(), listener()];
        let text = |more: &str, checks: [&str; 2]| {
            let inhibits = if inhibit { "inhibit_on_failure\n sorry_server_inhibit" } else { "" };
            let more = format!("quorum 2\n sorry_server 203.0.113.9 80\n {inhibits}\n {more}");
            virtual_server(&more, &[&real_server(good, checks[0]), &real_server(late, checks[1])])
        };
        let table = |weights: [u32; 3]| -> Vec<_> {
            let all = [good, late, sorry].into_iter().zip(weights);
            all.filter(|(_, weight)| inhibit || *weight > 0).collect()
        };
        let waiting = text("alpha", [TCP_CHECK, LATE_CHECK]);
        Setup::new(&waiting).start().await_table(VIP, &table([0, 0, 1]));
        let balancer = Setup::after(&text("", ["", ""]), &waiting).start();
        eventually("the first result", || balancer.messages("server-up").pop());
        assert!(matches!(balancer.request(&ServerRequest::Retry), Reply::Done(_)));
        balancer.await_table(VIP, &table([1, 1, 0]));
        drop(gone);
        balancer.reload(&text("alpha", [TCP_CHECK, TCP_CHECK]), 2);
        balancer.await_table(VIP, &table([0, 0, 1]));
    }
}

#[test]
fn weight_or_drain_keeps_an_inherited_server_without_a_result() {
    let (a, b) = two();
    let servers = [real_server(a, LATE_CHECK), real_server(b, LATE_CHECK)];
    let text = virtual_server("alpha\n sorry_server 203.0.113.9 80", &[&servers[0], &servers[1]]);
    let balancer = Setup::after(&plain(), &text).start();
    balancer.kernel.lock().set_connections(VIP.parse().unwrap(), a, 2, 1, 0);
    let send = |command, server| {
        assert!(matches!(balancer.server(command, "all", server), Reply::Done(_)));
    };
    send(ServerCommand::Weight { weight: Some(5) }, "all");
    balancer.await_table(VIP, &[(a, 3), (b, 1)]);
    send(ServerCommand::Weight { weight: Some(0) }, "203.0.113.2");
    balancer.await_table(VIP, &[(a, 0), (b, 1)]);
    send(ServerCommand::Drain { deadline_ms: None }, "203.0.113.2");
    balancer.await_table(VIP, &[(a, 0), (b, 1)]);
    send(ServerCommand::Disable, "203.0.113.2");
    balancer.await_table(VIP, &[(b, 1)]);
}

#[test]
fn fifo_reports_servers_and_quorum_in_order() {
    use std::io::{BufRead as _, BufReader};
    let (socket, good) = listener();
    let mut setup = Setup::new("");
    let fifo = setup.path("fifo");
    setup.text = format!(
        "global_defs {{\n lvs_notify_fifo {}\n}}\n{}",
        fifo.display(),
        virtual_server("", &[&real_server(good, TCP_CHECK)])
    );
    let balancer = setup.start();
    eventually("the FIFO", || fifo.exists().then_some(()));
    let (lines, received) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let reader = BufReader::new(std::fs::File::open(&fifo).unwrap());
        for line in reader.lines().map_while(Result::ok) {
            if lines.send(line).is_err() {
                break;
            }
        }
    });
    drop(socket);
    let next = || received.recv_timeout(support::TEST_TIMEOUT).unwrap();
    assert_eq!(next(), "VS [198.51.100.1]:tcp:80 UP");
    let server = format!("[{}]:tcp:{}", good.ip(), good.port());
    assert_eq!(next(), format!("RS {server} [198.51.100.1]:tcp:80 DOWN"));
    assert_eq!(next(), "VS [198.51.100.1]:tcp:80 DOWN");
    drop(balancer);
}

#[test]
fn the_dump_omits_the_query_of_a_check() {
    let (_socket, at) = listener();
    let check = "HTTP_GET {\n url {\n path /health?token=xyz\n }\n }";
    let balancer = Setup::new(&virtual_server("", &[&real_server(at, check)])).start();
    balancer.send(&ToRole::Dump { what: Dump::Data }, None);
    let path = balancer.path("keepalived_check.data");
    eventually("the path", || {
        std::fs::read_to_string(&path).ok().filter(|text| text.contains("= /health\n"))
    });
}

#[test]
fn dump_has_the_same_labels_as_keepalived() {
    let balancer = Setup::new(&plain()).start();
    balancer.send(&ToRole::Dump { what: Dump::Data }, None);
    let path = balancer.path("keepalived_check.data");
    let text = eventually("the dump", || {
        std::fs::read_to_string(&path).ok().filter(|text| text.contains("203.0.113.3"))
    });
    for line in [
        " VS VIP = 198.51.100.1, VPORT = 80",
        "   RIP = 203.0.113.2, RPORT = 80, WEIGHT = 3 EFF WEIGHT = 3",
        "   RS set = 1",
    ] {
        assert!(text.lines().any(|l| l == line), "{line}\n{text}");
    }
}
