//! Health checks across reloads.

use crate::fixture::{NO_SPREAD, report, respond, returning, simulate, simulate_with};
use crate::harness::{GET, OK, get, listen};

#[test]
fn a_check_that_a_reload_has_brought_forward_is_not_postponed_by_the_next_reloads() {
    let lines = "option httpchk\n default-server check inter 1h fall 1
        server first 192.0.2.9:80\n server s 192.0.2.1:80";
    simulate_with("max-spread-checks 1s", "", lines, async |mut proxy| {
        respond(&mut proxy.s1, 500, "200 OK").await;
        assert_eq!(proxy.stat(501, "check_status").await[1], "L7OK");
        proxy.edit("inter 1h", "inter 400");
        for time in (1000..1125).step_by(20) {
            proxy.reload(time).await;
        }
        respond(&mut proxy.s1, 1125, "500 No").await;
        assert_eq!(proxy.stat(1126, "status").await[1], "DOWN");
    });
}

#[test]
fn the_third_attempt_of_a_check_ends_although_reloads_come_faster() {
    let lines = "option httpchk\n default-server check inter 600 fall 1
        server first 192.0.2.1:80\n server second 192.0.2.1:80";
    simulate(lines, async |mut proxy| {
        let mut down = Vec::new();
        for time in (30..900).step_by(30) {
            proxy.reload(time).await;
            let log = proxy.log(time + 1).await;
            down.extend(
                log.iter().filter_map(|it| Some(format!("{time} {}", it.split_once(", ")?.0))),
            );
        }
        // The attempts start at 0, 30 and 60, and at 90, 120 and 150: by then `second` is the only new check.
        assert_eq!(down, ["660 <1>Server fe/first is DOWN", "750 <1>Server fe/second is DOWN"]);
    });
}

#[test]
fn with_the_same_check_shutdown_sessions_ends_the_sessions_from_before_a_reload() {
    let lines = "option httpchk
        server s 192.0.2.1:80 check inter 500 fall 1 port 81 on-marked-down shutdown-sessions";
    simulate(lines, async |mut proxy| {
        let mut checks = listen("192.0.2.1:81");
        respond(&mut checks, 0, "200 OK").await;
        let (_client, mut server) = proxy.forward(10, GET).await;
        proxy.reload(100).await;
        respond(&mut checks, 100, "200 OK").await;
        respond(&mut checks, 600, "503 No").await;
        server.expect_close(600).await;
    });
}

#[test]
fn with_another_check_shutdown_sessions_spares_the_sessions_from_before_a_reload() {
    let lines = "use_backend follows if { path /follows }
        server s 192.0.2.1:80 check inter 100 fall 1 port 81 on-marked-down shutdown-sessions
        backend follows\n server s 192.0.2.1:80 track fe/s on-marked-down shutdown-sessions";
    simulate(lines, async |mut proxy| {
        let _checks = listen("192.0.2.1:81");
        let sessions = [proxy.forward(10, GET).await, proxy.forward(10, &get("/follows")).await];
        proxy.edit("port 81", "port 1");
        proxy.reload(50).await;
        assert_eq!(proxy.stat(51, "status").await, ["DOWN", "DOWN"]);
        for (mut client, mut server) in sessions {
            server.send(500, OK).await;
            client.response(500, 200).await;
        }
    });
}

#[test]
fn a_reload_that_corrects_a_check_ends_the_nolb_of_disable_on_404() {
    let lines = "option httpchk /wrong\n http-check disable-on-404
        server s 192.0.2.1:80 check inter 1h weight 100 slowstart 1h";
    simulate(lines, async |mut proxy| {
        proxy.s1.receive(0, "OPTIONS /wrong ").await.send(0, "HTTP/1.0 404 No\r\n\r\n").await;
        assert_eq!(proxy.stat(1, "status").await, ["NOLB"]);
        proxy.edit("/wrong", "/");
        proxy.reload(100).await;
        respond(&mut proxy.s1, 100, "200 OK").await;
        assert_eq!(proxy.stat(101, "status,weight").await, ["UP,100"]);
    });
}

#[test]
fn servers_that_a_reload_brings_back_through_track_or_an_agent_have_no_slow_start() {
    let lines =
        "default-server weight 100 slowstart 1h\n server follower 192.0.2.9:9 track checked/s
        server queried 192.0.2.2:9 agent-check agent-port 80 agent-inter 500
        backend checked\n option httpchk\n server s 192.0.2.1:80 check inter 50";
    simulate(lines, async |mut proxy| {
        report(&mut listen("192.0.2.2:80"), 0, "down").await;
        respond(&mut proxy.s1, 25, "500 No").await;
        assert_eq!(proxy.stat(26, "status").await, ["DOWN", "DOWN (agent)", "DOWN"]);
        proxy.edit("option httpchk", "");
        proxy.edit("agent-port 80", "agent-port 81");
        proxy.reload(30).await;
        report(&mut listen("192.0.2.2:81"), 30, "up").await;
        proxy.s1.accept(55).await;
        assert_eq!(proxy.stat(56, "status,weight").await, ["UP,100", "no check,100", "UP,1"]);
    });
}

#[test]
fn a_reload_that_removes_the_last_server_ends_commands_about_the_health_of_the_others() {
    let lines = returning("%[nbsrv(fe)] %[nbsrv(other)]")
        + "server last 192.0.2.9:1\n server down 192.0.2.9:2\n server stopping 192.0.2.9:3
        server unchecked 192.0.2.1:80 check
        backend other\n server last 192.0.2.9:1\n server dead 192.0.2.9:2 check inter 100 fall 10000";
    simulate_with(NO_SPREAD, "", &lines, async |mut proxy| {
        let commands = "set server fe/down health down; set server fe/stopping health stopping
            ; disable health fe/unchecked; set server fe/unchecked health down
            ; disable health other/dead; set server other/dead health down; show servers state";
        let states = proxy.command(1, commands).await;
        assert!(
            states.contains(" unchecked 192.0.2.1 0 ") && states.contains(" dead 192.0.2.9 0 ")
        );
        assert_eq!(proxy.fetch(1).await, "1 1");
        proxy.edit("server last 192.0.2.9:1", "");
        proxy.reload(10).await;
        // One failed check is enough for a server that is really dead.
        assert_eq!(proxy.fetch(11).await, "3 0");
        assert_eq!(proxy.stat(11, "svname,status").await[2], "unchecked,UP");
    });
}
