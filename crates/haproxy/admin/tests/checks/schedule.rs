//! When health checks run, how long they may take, and when their results count.

use crate::fixture::{CHECK, respond, returning, simulate, simulate_with};
use crate::harness::{GET, OK, VERSION_2_6, listen};

#[test]
fn a_server_and_its_tracker_go_down_after_fall_checks_and_come_back_after_rise() {
    let lines = "option httpchk
        server s1 192.0.2.1:80 check inter 3s fastinter 100 downinter 7s rise 2 fall 2
        server s2 192.0.2.9:80 backup\n backend other\n server t 192.0.2.9:80 track fe/s1";
    simulate(lines, async |mut proxy| {
        respond(&mut proxy.s1, 0, "200 OK").await;
        respond(&mut proxy.s1, 3000, "503 No").await;
        proxy.logged(3099, &[]).await;
        respond(&mut proxy.s1, 3100, "503 No").await;
        let down = [
            "<1>Server fe/s1 is DOWN, reason: Layer7 wrong status, code: 503, info: \"No\", check duration: 0ms. \
             0 active and 1 backup servers left. Running on backup. 0 sessions active, 0 requeued, \
             0 remaining in queue.",
            "<1>Server other/t is DOWN via fe/s1. 0 active and 0 backup servers left. 0 sessions active, \
             0 requeued, 0 remaining in queue.",
            "<0>backend other has no server available!",
        ];
        proxy.logged(3101, &down).await;
        respond(&mut proxy.s1, 10_100, "200 OK").await;
        proxy.logged(10_199, &[]).await;
        respond(&mut proxy.s1, 10_200, "200 OK").await;
        let up = [
            "<5>Server fe/s1 is UP, reason: Layer7 check passed, code: 200, check duration: 0ms. \
             1 active and 1 backup servers online. 0 sessions requeued, 0 total in queue.",
            "<5>Server other/t is UP via fe/s1. 1 active and 0 backup servers online. 0 sessions requeued, \
             0 total in queue.",
        ];
        proxy.logged(10_201, &up).await;
        proxy.s1.accept(13_200).await;
    });
}

#[test]
fn first_checks_are_spread_over_fastinter_or_over_downinter_if_a_state_file_says_down() {
    let state = "1\n3 back 1 a 192.0.2.1 0 0 1 1 5 8 2 0 6 0 0 0 - 80 - 0 0 - - 0\n";
    let lines = returning("%[nbsrv(dead)] %[nbsrv(back)]")
        + "backend dead\n default-server check inter 1h fastinter 1500ms
        server a 192.0.2.9:80\n server b 192.0.2.9:80
        backend back\n load-server-state-from-file global
        server a 192.0.2.1:80 check inter 1h downinter 500ms rise 1";
    simulate_with("server-state-file file", state, &lines, async |proxy| {
        // A third of 1500 ms, and two thirds of the shortest spread, which is a second.
        for (time, up) in [(1, "1 0"), (499, "1 0"), (501, "0 0"), (665, "0 0"), (667, "0 1")] {
            assert_eq!(proxy.fetch(time).await, up, "at {time}");
        }
    });
}

#[test]
fn timeout_check_shortens_a_check_except_in_version_2_6() {
    for (version, end) in [("", 100), (VERSION_2_6, 5000)] {
        let lines = "timeout check 100\n option httpchk\n server s 192.0.2.1:80 check inter 5s";
        simulate_with(version, "", lines, async move |mut proxy| {
            proxy.s1.receive(0, CHECK).await.expect_close(end).await;
            let stat = proxy.stat(end, "status,check_status,check_duration").await;
            assert_eq!(stat, [format!("DOWN,L7TOUT,{end}")]);
        });
    }
}

#[test]
fn each_connection_of_a_check_has_the_whole_interval() {
    let lines = "tcp-check connect\n tcp-check expect string ok\n".repeat(4)
        + "option tcp-check\n option log-health-checks\n server a 192.0.2.1:80 check inter 1100ms";
    simulate(&lines, async |mut proxy| {
        for time in [0, 300, 600, 900] {
            proxy.s1.accept(time).await.send(time + 300, "ok").await;
        }
        let line = "<5>Health check for server fe/a succeeded, reason: Layer7 check passed, code: 0, \
            info: \"(tcp-check)\", check duration: 1200ms, status: 3/3 UP.";
        proxy.logged(1201, &[line]).await;
    });
}

#[test]
fn a_check_that_fails_at_the_previous_address_of_a_server_does_not_count() {
    simulate("option httpchk\n server s 192.0.2.1:80 check inter 1s", async |mut proxy| {
        let (check, mut s2) = (proxy.s1.receive(0, CHECK).await, listen("192.0.2.2:81"));
        let response = proxy.command(100, "set server fe/s addr 192.0.2.2 port 81").await;
        assert!(response.contains("port changed"), "{response}");
        check.close(200).await;
        let _check = s2.receive(200, CHECK).await;
        assert_eq!(proxy.stat(201, "status").await, ["UP 1/3"]);
    });
}

#[test]
fn a_check_that_passes_between_two_traffic_errors_resets_their_count() {
    const ERROR: &str = "HTTP/1.1 500 No\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    let lines =
        "option httpchk\n default-server inter 200 fall 100 error-limit 2 on-error mark-down
        server s 192.0.2.1:80 check port 81 observe layer7";
    simulate(lines, async |mut proxy| {
        let mut checks = listen("192.0.2.1:81");
        for (time, error) in [(0, 100), (200, 300)] {
            respond(&mut checks, time, "200 OK").await;
            let (mut client, mut server) = proxy.forward(error, GET).await;
            server.send(error, ERROR).await;
            client.response(error, 500).await;
        }
        let (mut client, mut server) = proxy.forward(310, GET).await;
        server.send(310, ERROR).await;
        client.response(310, 500).await;
        proxy.request(320, GET).await.response(320, 503).await;
    });
}

#[test]
fn slow_start_raises_maxconn_for_a_request_that_waits() {
    simulate("server s 192.0.2.1:80 maxconn 2 slowstart 2s disabled", async |mut proxy| {
        proxy.command(0, "enable server fe/s").await;
        let _first = proxy.forward(0, GET).await;
        let mut second = proxy.request(0, GET).await;
        proxy.s1.receive(2000, GET).await.send(2000, OK).await;
        second.expect(2000, OK).await;
    });
}
