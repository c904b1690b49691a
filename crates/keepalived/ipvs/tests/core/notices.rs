//! Scripts, FIFO lines, mail, events and the snapshot. The sequences named "as 2.2.7" were observed with Keepalived
//! 2.2.7 on a kernel with IPVS.

use control::balancing::Health;
use standfast_ipvs::core::Input;

use crate::harness::{Harness, OperatorCommand, rs, rs_with, secs, vs};
use crate::{A, B, VS, two};

#[test]
fn rs_init_notifies_reports_servers_that_start_up_as_2_2_7() {
    let mut harness = Harness::new(&format!("global_defs {{\n rs_init_notifies\n}}\n{}", two("")));
    let fifo: Vec<_> =
        harness.take_log().into_iter().filter(|line| line.starts_with("fifo")).collect();
    assert_eq!(
        fifo,
        [
            "fifo RS [203.0.113.11]:tcp:80 [198.51.100.1]:tcp:80 UP",
            "fifo RS [203.0.113.12]:tcp:80 [198.51.100.1]:tcp:80 UP",
            "fifo VS [198.51.100.1]:tcp:80 UP",
        ]
    );
}

#[test]
fn stop_without_omega_sends_no_notifications_as_2_2_7() {
    let mut harness = Harness::new(&two("inhibit_on_failure"));
    harness.down(B, 0);
    harness.take_log();
    harness.stop();
    assert_eq!(
        harness.take_log(),
        [
            "Shutting down service [203.0.113.11]:tcp:80 from VS [198.51.100.1]:tcp:80",
            "Shutting down (inhibited) service [203.0.113.12]:tcp:80 from VS [198.51.100.1]:tcp:80",
        ]
    );
    assert!(harness.table().is_empty() && harness.checks.is_empty());
    harness.input(Input::Address { ip: "198.51.100.1".parse().unwrap(), present: true });
    harness.command(VS, A, OperatorCommand::Disable);
    assert!(harness.take_log().is_empty());
}

#[test]
fn stop_with_omega_sends_all_notifications_as_2_2_7() {
    let mut harness = Harness::new(&two("omega\nsmtp_alert"));
    harness.down(B, 0);
    harness.take_log();
    harness.stop();
    assert_eq!(
        harness.take_log(),
        [
            "Shutting down service [203.0.113.11]:tcp:80 from VS [198.51.100.1]:tcp:80",
            "run down 11",
            "fifo RS [203.0.113.11]:tcp:80 [198.51.100.1]:tcp:80 DOWN",
            "Shutting down service [203.0.113.12]:tcp:80 from VS [198.51.100.1]:tcp:80",
            "VS [198.51.100.1]:tcp:80 is down",
            "run quorum_down",
            "fifo VS [198.51.100.1]:tcp:80 DOWN",
            "mail Virtualserver [198.51.100.1]:tcp:80 - DOWN: => Lost quorum 1+0=1 <= 0 <=",
        ]
    );
}

#[test]
fn stop_with_keep_leaves_the_table() {
    let mut harness = Harness::new(&two("omega"));
    harness.take_log();
    harness.input(Input::Stop { keep: true });
    assert!(harness.stopped && harness.take_log().is_empty());
    assert_eq!(harness.servers().len(), 2);
    assert!(harness.checks.is_empty());
}

#[test]
fn mail_is_sent_for_each_check_unless_no_checker_emails() {
    let server = rs_with(11, "", "TCP_CHECK {\n }\n PING_CHECK {\n }");
    let text = vs(&server.replace("smtp_alert off", ""));
    let mails = |harness: &mut Harness| -> Vec<String> {
        harness.take_full_log().into_iter().filter(|line| line.starts_with("mail")).collect()
    };
    let mut harness = Harness::new(&text);
    assert!(mails(&mut harness).is_empty());
    harness.up(A, 0);
    assert!(mails(&mut harness).is_empty(), "it was up");
    harness.down(A, 0);
    let subject = "Realserver [203.0.113.11]:tcp:80 of virtual server [198.51.100.1]:tcp:80";
    assert_eq!(
        mails(&mut harness),
        [format!(
            "mail {subject} - DOWN: => TCP CHECK failed on service <=\nconnection refused by {A}"
        )]
    );
    harness.down(A, 1);
    assert_eq!(mails(&mut harness).len(), 1);
    harness.up(A, 0);
    assert_eq!(mails(&mut harness).len(), 1);
    harness.up(A, 1);
    assert_eq!(
        mails(&mut harness),
        [format!("mail {subject} - UP: => ICMP CHECK succeed on service <=")]
    );
    harness.reload(&format!("global_defs {{\n no_checker_emails\n}}\n{text}"));
    harness.down(A, 0);
    assert_eq!(mails(&mut harness).len(), 1);
    harness.down(A, 1);
    assert!(mails(&mut harness).is_empty());
    harness.up(A, 1);
    harness.up(A, 0);
    assert_eq!(mails(&mut harness).len(), 1);
    harness.reload(&vs(&rs(12, "")));
    assert_eq!(mails(&mut harness), [format!("mail {subject} - DOWN: => Removing <=")]);
}

#[test]
fn quorum_mail_has_the_same_numbers_as_keepalived() {
    let text = two("smtp_alert\nquorum 2\nhysteresis 1\nalpha");
    let mails = |harness: &mut Harness| -> Vec<String> {
        harness.take_log().into_iter().filter(|line| line.starts_with("mail")).collect()
    };
    let mut harness = Harness::new(&text.replace("hysteresis 1", ""));
    harness.all_up(A);
    harness.all_up(B);
    let subject = "mail Virtualserver [198.51.100.1]:tcp:80";
    assert_eq!(mails(&mut harness), [format!("{subject} - UP: => Gained quorum 2+0=2 <= 2 <=")]);
    harness.reload(&text);
    harness.down(A, 0);
    assert!(mails(&mut harness).is_empty());
    harness.down(B, 0);
    assert_eq!(mails(&mut harness), [format!("{subject} - DOWN: => Lost quorum 2+1=1 <= 0 <=")]);
}

#[test]
fn snapshot_shows_states_and_causes() {
    let mut harness = Harness::new(&two("quorum 2"));
    harness.up(A, 0);
    harness.down(B, 0);
    let all = harness.core.snapshot(&mut (), harness.now);
    let vs = &all[0];
    assert_eq!((vs.state, vs.weight, vs.quorum), (Health::Down, 1, 2));
    assert_eq!(vs.cause, "total weight of active servers is 1, quorum needs 2");
    let [a, b] = &vs.real_servers[..] else { panic!("{vs:?}") };
    assert_eq!((a.state, a.weight.effective, a.set), (Health::Up, 1, true));
    assert_eq!((b.state, b.weight.effective, b.set), (Health::Down, 0, false));
    assert_eq!(b.cause, "TCP_CHECK: connection refused by 203.0.113.12:80");
    assert_eq!(
        b.scripts,
        [("notify_up".into(), "up".into()), ("notify_down".into(), "down".into())]
    );
    assert_eq!(b.checks[0].state, Health::Down);
    harness.command(VS, A, OperatorCommand::Drain { deadline: Some(secs(20)) });
    let all = harness.core.snapshot(&mut (), harness.now);
    assert_eq!(
        all[0].real_servers[0].order,
        Some(control::balancing::Override::Drain { deadline_in: Some(20.0), finished: false })
    );
}

#[test]
fn state_is_unknown_until_a_result_decides_it() {
    let state =
        |harness: &Harness| harness.core.snapshot(&mut (), harness.now)[0].real_servers[0].state;
    let checks = "TCP_CHECK {\n }\n PING_CHECK {\n }";
    for alpha in ["", "alpha"] {
        let mut harness = Harness::new(&vs(&rs_with(11, alpha, checks)));
        assert_eq!(state(&harness), Health::Unknown);
        harness.up(A, 0);
        assert_eq!(state(&harness), if alpha.is_empty() { Health::Up } else { Health::Unknown });
        harness.up(A, 1);
        assert_eq!(state(&harness), Health::Up);
        harness.down(A, 1);
        assert_eq!(state(&harness), Health::Down);
    }
}

#[test]
fn records_carry_cause_and_severity() {
    let mut harness = Harness::new(&vs(&rs(11, "")));
    harness.down(A, 0);
    let records: Vec<_> = harness.events.iter().map(standfast_ipvs::core::Event::record).collect();
    let words: Vec<_> = records.iter().map(|record| record.kind.as_str()).collect();
    assert_eq!(words, ["quorum-gained", "check-down", "server-down", "quorum-lost"]);
    assert_eq!(
        records[2].cause.as_deref(),
        Some("TCP_CHECK: connection refused by 203.0.113.11:80")
    );
    assert_eq!(
        records[2].subject.as_deref(),
        Some("[203.0.113.11]:tcp:80 of [198.51.100.1]:tcp:80")
    );
    assert_eq!((records[2].from.as_deref(), records[2].to.as_deref()), (Some("UP"), Some("DOWN")));
}

/// The dump file and SNMP have no state "unknown".
#[test]
fn server_without_a_result_is_shown_according_to_alpha() {
    for (server, check, up) in
        [("", "", true), ("alpha", "", false), ("", "alpha", false), ("alpha", "alpha off", true)]
    {
        let harness =
            Harness::new(&vs(&rs_with(11, server, &format!("TCP_CHECK {{\n {check}\n }}"))));
        let all = harness.core.snapshot(&mut (), harness.now);
        let shown = &all[0].real_servers[0];
        assert_eq!((shown.is_up(), shown.checks[0].is_up()), (up, up), "{server}, {check}");
    }
}
