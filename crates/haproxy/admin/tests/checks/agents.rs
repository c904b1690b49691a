//! Agent checks: their interval and timeout, and what a reload leaves of their reports.

use crate::fixture::{NO_SPREAD, report, returning, simulate, simulate_with};
use crate::harness::listen;

#[test]
fn an_agent_is_queried_at_its_interval_and_obeyed() {
    let lines =
        "server s 192.0.2.1:9 weight 10 agent-check agent-port 80 agent-inter 1s agent-send hi";
    simulate(lines, async |mut proxy| {
        let down =
            "DOWN, reason: Layer7 wrong status, code: 0, info: \"via agent : down (disk full)\"";
        for (time, words, logged) in [
            (0, "drain 50%\n", "enters drain state. 0 active"),
            (1000, "ready\n", "is UP (leaving forced drain)."),
            (2000, "down # disk full\n", down),
            (3000, "up\n", "UP, reason: Layer7 check passed, code: 0, info: \"via agent : up\""),
        ] {
            proxy.s1.receive(time, "hi").await.send(time, words).await;
            let log = proxy.log(time + 1).await;
            assert!(log[0].contains("Server fe/s ") && log[0].contains(logged), "{log:?}");
        }
        assert_eq!(proxy.command(3001, "get weight fe/s").await, "5 (initial 10)\n");
    });
}

#[test]
fn addr_port_and_timeout_check_apply_to_an_agent_and_inter_does_not() {
    for lines in [
        "timeout check 5s\n server s 192.0.2.9:9 agent-check addr 192.0.2.1 port 80 agent-inter 100",
        "server s 192.0.2.1:9 agent-check agent-port 80 inter 100",
    ] {
        simulate(lines, async |mut proxy| {
            let mut agent = proxy.s1.accept(0).await;
            agent.send(200, "drain\n").await;
            agent.expect_close(200).await;
            assert_eq!(proxy.stat(200, "status").await, ["DRAIN (agent)"]);
        });
    }
}

#[test]
fn an_agent_that_keeps_clients_away_is_queried_at_once_after_a_reload() {
    for (words, stat) in
        [("down", "DOWN (agent),1"), ("drain", "DRAIN (agent),1"), ("0%", "no check,0")]
    {
        let lines = "server s 192.0.2.1:9 agent-check agent-port 80 agent-inter 1h";
        simulate(lines, async move |mut proxy| {
            report(&mut proxy.s1, 0, words).await;
            assert_eq!(proxy.stat(1, "status,weight").await, [stat]);
            proxy.reload(100).await;
            report(&mut proxy.s1, 100, "up").await;
            assert_eq!(proxy.stat(101, "status,weight").await, ["no check,1"]);
        });
    }
}

#[test]
fn the_maxconn_of_an_agent_ends_with_a_reload() {
    let lines = returning("%[srv_conn_free(fe/a)]")
        + "server a 192.0.2.1:9 maxconn 100 agent-check agent-inter 50 agent-port 80";
    simulate(&lines, async |mut proxy| {
        report(&mut proxy.s1, 0, "maxconn:1").await;
        assert_eq!(proxy.fetch(1).await, "1");
        proxy.edit("agent-port 80", "agent-port 81");
        proxy.reload(10).await;
        report(&mut listen("192.0.2.1:81"), 10, "up").await;
        assert_eq!(proxy.fetch(11).await, "100");
    });
}

#[test]
fn a_disabled_server_stays_out_when_a_reload_removes_its_agent() {
    let lines = returning("%[srv_conn_free(fe/a)] %[nbsrv(fe)]")
        + "server a 192.0.2.1:9 disabled agent-check agent-port 80";
    simulate(&lines, async |mut proxy| {
        report(&mut proxy.s1, 0, "maint maxconn:7").await;
        assert_eq!(proxy.fetch(1).await, "7 0");
        proxy.edit("agent-check agent-port 80", "");
        proxy.reload(10).await;
        assert_eq!(proxy.fetch(11).await, "-1 0");
    });
}

#[test]
fn the_report_of_an_agent_that_has_stopped_ends_with_a_reload() {
    let lines =
        returning("%[nbsrv(fe)]") + "server a 192.0.2.1:9 agent-check agent-inter 50 agent-port 1";
    simulate(&lines, async |mut proxy| {
        assert_eq!(proxy.fetch(1).await, "1");
        proxy.command(10, "set server fe/a agent-port 80").await;
        report(&mut proxy.s1, 50, "down drain 0%").await;
        assert_eq!(proxy.fetch(51).await, "0");
        proxy.reload(60).await;
        assert_eq!(proxy.fetch(61).await, "1");
    });
}

#[test]
fn a_reload_that_removes_the_last_server_brings_back_those_with_an_agent() {
    let lines = returning("%[nbsrv(fe)]")
        + "server blue 192.0.2.9:9\n default-server agent-check agent-inter 50 agent-port 80
        server ordered 192.0.2.9:9\n server drained 192.0.2.1:9\n server emptied 192.0.2.2:9";
    simulate_with(NO_SPREAD, "", &lines, async |mut proxy| {
        report(&mut listen("192.0.2.2:80"), 0, "0%").await;
        report(&mut proxy.s1, 0, "drain").await;
        assert_eq!(proxy.fetch(1).await, "2");
        proxy
            .command(
                1,
                "set weight fe/ordered 0; disable agent fe/drained; disable agent fe/emptied",
            )
            .await;
        assert_eq!(proxy.command(1, "get weight fe/ordered").await, "0 (initial 1)\n");
        assert_eq!(proxy.fetch(1).await, "1");
        proxy.edit("server blue 192.0.2.9:9", "");
        proxy.reload(10).await;
        assert_eq!(proxy.fetch(11).await, "3");
    });
}
