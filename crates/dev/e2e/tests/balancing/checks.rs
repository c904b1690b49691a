//! Each check against a server that fails and recovers in each way that it can.
//!
//! A timeout is short only where a scenario waits for it: the emulated machine can stall for seconds.

use lab::journal::wait_until;

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::harness::{GLOBAL, Harness, LIMIT};
use crate::balancing::server::{Behavior, Tcp, Udp, http};

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::new("tcp", tcp),
        Scenario::new("http_status", http_status),
        Scenario::new("http_body", http_body),
        Scenario::new("http_several_urls", http_urls),
        Scenario::new("http_regex", http_regex).standfast_only(),
        Scenario::new("http_no_regex", http_no_regex).standfast_only(),
        Scenario::new("http_connections", http_connections),
        Scenario::new("ssl", ssl),
        Scenario::new("smtp", smtp),
        Scenario::new("dns", dns),
        Scenario::new("udp", udp),
        Scenario::new("udp_with_reply", udp_reply),
        Scenario::new("ping", ping),
        Scenario::new("misc", misc),
        Scenario::new("misc_dynamic", misc_dynamic),
        Scenario::new("file", file),
        Scenario::new("two_checks_of_one_server", two_checks),
        Scenario::new("retries", retries),
        Scenario::new("elsewhere", other_address),
        Scenario::new("lenient", lenient).standfast_only(),
        Scenario::new("failure_is_explained", explained).standfast_only(),
    ]
}

/// One real server that is checked every second. It is down until its first check.
struct CheckedServer {
    downs: usize,
    ups: usize,
}

const RS: &str = "RS [203.0.113.11]:tcp:80 [198.51.100.100]:tcp:80";
const LINE: &str = "-r 203.0.113.11:80 -m -w 9";

impl CheckedServer {
    /// Starts the daemon with `check` as the real server's checks. `before` goes at the top of the file.
    fn start(harness: &mut Harness, before: &str, check: &str) -> Self {
        Self::start_with(harness, "alpha", before, check)
    }

    /// As [`CheckedServer::start`], with `start` instead of `alpha`.
    fn start_with(harness: &mut Harness, start: &str, before: &str, check: &str) -> Self {
        let block = format!(
            "weight 9\n    notify_up \"/run/notify.sh up 'a b' c\"\n    \
             notify_down \"/run/notify.sh down\"\n    {check}"
        );
        let settings = format!(
            "delay_loop 1\n  lb_algo rr\n  lb_kind NAT\n  protocol TCP\n  {start}\n  warmup 0"
        );
        let virtual_server =
            server("198.51.100.100 80", &settings, &real("203.0.113.11 80", &block));
        harness.start(&format!("{GLOBAL}{before}{virtual_server}"));
        Self { downs: 0, ups: 0 }
    }

    /// Waits until the check passes and the server is added.
    #[track_caller]
    fn expect_up(&mut self, harness: &mut Harness, why: &str) {
        self.ups += 1;
        harness.wait_for_fifo(&format!("{RS} UP"), self.ups);
        harness.wait_for_entry(LINE);
        harness.note(format!("up: {why}"));
    }

    /// Waits until the check fails and the server is removed.
    #[track_caller]
    fn expect_down(&mut self, harness: &mut Harness, why: &str) {
        self.downs += 1;
        harness.wait_for_fifo(&format!("{RS} DOWN"), self.downs);
        harness.wait_for_no_entry("203.0.113.11");
        harness.note(format!("down: {why}"));
    }

    /// Asserts that the state does not change during the next checks.
    #[track_caller]
    fn expect_no_change(&self, harness: &mut Harness, why: &str) {
        harness.wait_quiet_period();
        let fifo = harness.fifo();
        let count = |end: &str| fifo.iter().filter(|line| **line == format!("{RS} {end}")).count();
        assert_eq!((count("UP"), count("DOWN")), (self.ups, self.downs), "{why}: stays as it was");
        harness.note(format!("stays: {why}"));
    }

    /// Notes all FIFO lines and script calls, and stops the daemon.
    fn finish(self, harness: &mut Harness) {
        harness.note_settled("scripts, sorted", |harness| harness.sorted_scripts(0));
        harness.note_settled("FIFO", Harness::fifo);
        harness.stop();
    }
}

/// Makes the real server drop all TCP, UDP and ICMP packets, or accept them again.
fn drop_packets(harness: &Harness, is_dropping: bool) {
    let rules = if is_dropping {
        "table inet block {\n chain in {\n  type filter hook input priority 0;\n  \
         iifname back meta l4proto { tcp, udp, icmp } drop\n }\n}\n"
    } else {
        "delete table inet block\n"
    };
    harness.farm().real(1).run_with_input(&["nft", "-f", "-"], rules).expect("nft");
}

fn tcp(harness: &mut Harness) {
    harness.build(1);
    let port = Tcp::serve(harness.farm().real(1), "0.0.0.0:80", Behavior::Close);
    let mut checked = CheckedServer::start(harness, "", "TCP_CHECK {\n connect_timeout 4\n }");
    checked.expect_up(harness, "the port is open");
    drop(port);
    checked.expect_down(harness, "connection refused");
    let port = Tcp::serve(harness.farm().real(1), "0.0.0.0:80", Behavior::Reset);
    checked.expect_up(harness, "the port is open, although connections are reset");
    drop_packets(harness, true);
    checked.expect_down(harness, "no response");
    drop_packets(harness, false);
    checked.expect_up(harness, "responds again");
    harness.farm().real(1).command("ip addr del 203.0.113.11/24 dev back").expect("ip");
    harness.run("ip neigh flush dev back");
    checked.expect_down(harness, "the host is gone");
    harness.farm().real(1).command("ip addr add 203.0.113.11/24 dev back").expect("ip");
    checked.expect_up(harness, "the host is back");
    checked.finish(harness);
    drop(port);
}

fn http_status(harness: &mut Harness) {
    harness.build(1);
    let good = http("200 OK", "hello");
    let server = Tcp::serve(harness.farm().real(1), "0.0.0.0:80", Behavior::Respond(good.clone()));
    let check = "HTTP_GET {\n url {\n path /\n }\n connect_timeout 60\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "200");
    for status in ["503 Service Unavailable", "404 Not Found", "302 Found"] {
        server.set_behavior(Behavior::Respond(http(status, "")));
        checked.expect_down(harness, status);
        server.set_behavior(Behavior::Respond(good.clone()));
        checked.expect_up(harness, "200 again");
    }
    server.set_behavior(Behavior::Respond(http("204 No Content", "")));
    checked.expect_no_change(harness, "204");
    checked.finish(harness);
}

/// Responses that Keepalived 2.2.7 treats as failures.
fn lenient(harness: &mut Harness) {
    harness.build(1);
    let minimal = Behavior::Respond(b"HTTP/1.0 200\r\n\r\n".to_vec());
    let server = Tcp::serve(harness.farm().real(1), "0.0.0.0:80", minimal);
    let several = vec!["220-mail.example.test\r\n220 ESMTP", "250-hello\r\n250 SIZE", "221 bye"];
    let mail = Tcp::serve(harness.farm().real(1), "0.0.0.0:25", Behavior::Dialogue(several));
    let check = "HTTP_GET {\n url {\n path /\n }\n connect_timeout 60\n }\n    \
                 SMTP_CHECK {\n connect_port 25\n connect_timeout 60\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "200 without a reason, replies of several lines");
    checked.expect_no_change(harness, "further checks");
    checked.finish(harness);
    assert!(server.count() > 1 && mail.count() > 1, "both were checked");
}

fn http_body(harness: &mut Harness) {
    harness.build(1);
    let good = http("201 Created", "all is well");
    let server = Tcp::serve(harness.farm().real(1), "0.0.0.0:80", Behavior::Respond(good.clone()));
    // The MD5 of "all is well".
    let digest = md5(harness, "all is well");
    let check = format!(
        "HTTP_GET {{\n http_protocol 1.1\n url {{\n path /digest\n digest {digest}\n \
         status_code 201\n }}\n connect_timeout 60\n retry 0\n }}"
    );
    let mut checked = CheckedServer::start(harness, "", &check);
    checked.expect_up(harness, "the digest is right");
    server.set_behavior(Behavior::Respond(http("201 Created", "all is bad")));
    checked.expect_down(harness, "another digest");
    server.set_behavior(Behavior::Respond(good.clone()));
    checked.expect_up(harness, "the digest is right again");
    server.set_behavior(Behavior::Respond(http("200 OK", "all is well")));
    checked.expect_down(harness, "another status");
    server.set_behavior(Behavior::Respond(good));
    checked.expect_up(harness, "the status is right again");
    checked.finish(harness);
}

/// The MD5 digest of `text`, from `md5sum`.
fn md5(harness: &Harness, text: &str) -> String {
    let sum = harness.farm().director().run_with_input(&["md5sum"], text).expect("md5sum");
    sum.split_whitespace().next().expect("a sum").to_owned()
}

fn http_urls(harness: &mut Harness) {
    harness.build(1);
    let (yes, no) = (http("200 OK", "fine"), http("500 Broken", ""));
    let by_path =
        |a: &[u8], b: &[u8]| Behavior::RespondByPath(vec![("/a", a.to_vec()), ("/b", b.to_vec())]);
    let server = Tcp::serve(harness.farm().real(1), "0.0.0.0:80", by_path(&yes, &no));
    let check = "HTTP_GET {\n url {\n path /a\n status_code 200\n }\n \
                 url {\n path /b\n status_code 500-599\n }\n connect_timeout 60\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "both are right");
    server.set_behavior(by_path(&no, &no));
    checked.expect_down(harness, "the first is wrong");
    server.set_behavior(by_path(&yes, &no));
    checked.expect_up(harness, "the first is right");
    server.set_behavior(by_path(&yes, &yes));
    checked.expect_down(harness, "the second is wrong");
    server.set_behavior(by_path(&yes, &no));
    checked.expect_up(harness, "both are right again");
    checked.finish(harness);
}

fn http_regex(harness: &mut Harness) {
    harness.build(1);
    let server = Tcp::serve(
        harness.farm().real(1),
        "0.0.0.0:80",
        Behavior::Respond(http("200 OK", "fine: 42")),
    );
    let check = "HTTP_GET {\n url {\n path /\n regex \"fine: [0-9]+\"\n }\n \
                 connect_timeout 60\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "matches");
    server.set_behavior(Behavior::Respond(http("200 OK", "fine: none")));
    checked.expect_down(harness, "does not match");
    server.set_behavior(Behavior::Respond(http("200 OK", "now fine: 7")));
    checked.expect_up(harness, "matches again");
    checked.finish(harness);
}

fn http_no_regex(harness: &mut Harness) {
    harness.build(1);
    let server =
        Tcp::serve(harness.farm().real(1), "0.0.0.0:80", Behavior::Respond(http("200 OK", "fine")));
    let check = "HTTP_GET {\n url {\n path /\n regex broken\n regex_no_match\n }\n \
                 connect_timeout 60\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "does not match");
    server.set_behavior(Behavior::Respond(http("200 OK", "is broken")));
    checked.expect_down(harness, "matches");
    server.set_behavior(Behavior::Respond(http("200 OK", "is fixed")));
    checked.expect_up(harness, "does not match again");
    checked.finish(harness);
}

fn http_connections(harness: &mut Harness) {
    harness.build(1);
    let good = Behavior::Respond(http("200 OK", "hello"));
    let server = Tcp::serve(harness.farm().real(1), "0.0.0.0:80", good.clone());
    let check = "HTTP_GET {\n url {\n path /\n }\n connect_timeout 4\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "200");
    for (why, behavior) in [
        ("closes without a response", Behavior::Close),
        ("resets", Behavior::Reset),
        ("never responds", Behavior::Silent),
        ("sends another protocol", Behavior::Send(b"SSH-2.0-nonsense\r\n".to_vec())),
    ] {
        server.set_behavior(behavior);
        checked.expect_down(harness, why);
        server.set_behavior(good.clone());
        checked.expect_up(harness, "200 again");
    }
    drop(server);
    checked.expect_down(harness, "connection refused");
    let server = Tcp::serve(harness.farm().real(1), "0.0.0.0:80", good);
    checked.expect_up(harness, "200 at last");
    checked.finish(harness);
    drop(server);
}

fn ssl(harness: &mut Harness) {
    // The first random number of a process takes many seconds in the emulated machine: ours here, and the
    // daemon's within `connect_timeout`.
    let random = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    random.fill(&mut [0]).expect("a random number");
    harness.build(1);
    let good = Behavior::RespondOverTls(http("200 OK", "hello"));
    let server = Tcp::serve(harness.farm().real(1), "0.0.0.0:80", good.clone());
    let check = "SSL_GET {\n enable_sni\n url {\n path /\n virtualhost www.example.test\n }\n \
                 connect_timeout 60\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "200");
    for (why, behavior) in [
        ("503", Behavior::RespondOverTls(http("503 Busy", ""))),
        ("does not speak TLS", Behavior::Send(b"HTTP/1.0 200 OK\r\n\r\n".to_vec())),
        ("closes", Behavior::Close),
    ] {
        server.set_behavior(behavior);
        checked.expect_down(harness, why);
        server.set_behavior(good.clone());
        checked.expect_up(harness, "200 again");
    }
    checked.finish(harness);
}

fn smtp(harness: &mut Harness) {
    harness.build(1);
    let good = Behavior::Dialogue(vec!["220 mail.example.test ESMTP", "250 hello", "221 bye"]);
    let server = Tcp::serve(harness.farm().real(1), "0.0.0.0:80", good.clone());
    let check = "SMTP_CHECK {\n helo_name me.example.test\n connect_timeout 4\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "220, 250");
    for (why, behavior) in [
        ("554 instead of a greeting", Behavior::Dialogue(vec!["554 no service"])),
        ("HELO refused", Behavior::Dialogue(vec!["220 hello", "550 who are you", "221 bye"])),
        ("closes", Behavior::Close),
        ("sends nothing", Behavior::Silent),
    ] {
        server.set_behavior(behavior);
        checked.expect_down(harness, why);
        server.set_behavior(good.clone());
        checked.expect_up(harness, "220, 250 again");
    }
    checked.finish(harness);
}

/// A DNS response to `query` with this RCODE. It repeats the question section.
fn dns_response(query: &[u8], code: u8) -> Option<Vec<u8>> {
    let mut response = query.to_vec();
    *response.get_mut(2)? |= 0x80;
    *response.get_mut(3)? = 0x80 | code;
    Some(response)
}

fn dns(harness: &mut Harness) {
    harness.build(1);
    let server = Udp::serve(harness.farm().real(1), "0.0.0.0:53", |it| dns_response(it, 0));
    let check = "DNS_CHECK {\n type A\n name www.example.test\n connect_port 53\n \
                 connect_timeout 4\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "a response");
    server.set_behavior(|it| dns_response(it, 2));
    checked.expect_down(harness, "SERVFAIL");
    server.set_behavior(|it| dns_response(it, 0));
    checked.expect_up(harness, "a response again");
    server.set_behavior(|it| dns_response(it, 3));
    checked.expect_down(harness, "NXDOMAIN");
    server.set_behavior(|it| dns_response(it, 0));
    checked.expect_up(harness, "a response once more");
    server.set_behavior(|_| None);
    checked.expect_down(harness, "no response");
    server.set_behavior(|it| dns_response(it, 0));
    checked.expect_up(harness, "a response at last");
    drop(server);
    checked.expect_down(harness, "the port is closed");
    checked.finish(harness);
}

fn udp(harness: &mut Harness) {
    harness.build(1);
    let server = Udp::serve(harness.farm().real(1), "0.0.0.0:5000", |_| None);
    let check = "UDP_CHECK {\n connect_port 5000\n connect_timeout 4\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "no ICMP error");
    drop(server);
    checked.expect_down(harness, "the port is closed");
    let server = Udp::serve(harness.farm().real(1), "0.0.0.0:5000", |_| None);
    checked.expect_up(harness, "no ICMP error again");
    assert!(server.count() > 0, "a datagram came");
    checked.finish(harness);
}

fn udp_reply(harness: &mut Harness) {
    harness.build(1);
    let server = Udp::serve(harness.farm().real(1), "0.0.0.0:5000", |_| Some(vec![1, 2, 0x3f, 4]));
    let check = "UDP_CHECK {\n connect_port 5000\n payload 00ff10\n require_reply 01 02 XF 04\n \
                 min_reply_length 4\n max_reply_length 8\n connect_timeout 4\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "the reply matches");
    let bad: [(&str, crate::balancing::server::Reply); 4] = [
        ("another reply", |_| Some(vec![1, 3, 0x3f, 4])),
        ("a reply that is too short", |_| Some(vec![1, 2])),
        ("a reply that is too long", |_| Some(vec![1, 2, 0x3f, 4, 5, 6, 7, 8, 9, 10])),
        ("no reply", |_| None),
    ];
    for (why, reply) in bad {
        server.set_behavior(reply);
        checked.expect_down(harness, why);
        server.set_behavior(|sent| (sent == [0, 0xff, 0x10]).then(|| vec![1, 2, 0x7f, 4]));
        checked.expect_up(harness, "the reply matches again");
    }
    checked.finish(harness);
}

fn ping(harness: &mut Harness) {
    harness.build(1);
    let mut checked =
        CheckedServer::start(harness, "", "PING_CHECK {\n connect_timeout 4\n retry 0\n }");
    checked.expect_up(harness, "responds");
    drop_packets(harness, true);
    checked.expect_down(harness, "does not respond");
    drop_packets(harness, false);
    checked.expect_up(harness, "responds again");
    checked.finish(harness);
}

/// Installs a check script that exits with the status in `/run/code`, or hangs.
fn install_check_script(harness: &Harness, first: &str) {
    let director = harness.farm().director();
    let script = "#!/bin/sh\nread code </run/code\n[ $code = hang ] && exec sleep 60\nexit $code\n";
    director.write("/run/check.sh", script).expect("a script");
    director.write("/run/code", &format!("{first}\n")).expect("a file");
}

fn set_exit_status(harness: &Harness, code: &str) {
    harness.farm().director().write("/run/code", &format!("{code}\n")).expect("a file");
}

fn misc(harness: &mut Harness) {
    harness.build(1);
    install_check_script(harness, "0");
    let check =
        "MISC_CHECK {\n misc_path \"/run/check.sh 'an argument'\"\n misc_timeout 8\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "0");
    for bad in ["1", "2", "77", "hang"] {
        set_exit_status(harness, bad);
        checked.expect_down(harness, bad);
        set_exit_status(harness, "0");
        checked.expect_up(harness, "0 again");
    }
    checked.finish(harness);
}

fn misc_dynamic(harness: &mut Harness) {
    harness.build(1);
    install_check_script(harness, "0");
    let check =
        "MISC_CHECK {\n misc_path /run/check.sh\n misc_timeout 60\n misc_dynamic\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "0");
    for (status, weight) in [("12", 10), ("2", 0), ("255", 253), ("0", 9)] {
        set_exit_status(harness, status);
        harness.wait_for_entry(&format!("-r 203.0.113.11:80 -m -w {weight}"));
        harness.note(format!("status {status}: weight {weight}"));
    }
    set_exit_status(harness, "1");
    checked.expect_down(harness, "1");
    set_exit_status(harness, "0");
    checked.expect_up(harness, "0 again");
    checked.finish(harness);
}

fn file(harness: &mut Harness) {
    harness.build(1);
    let director = harness.farm().director();
    director.write("/run/value", "0\n").expect("a file");
    let track = "track_file F {\n  file /run/value\n  weight 1\n}\n";
    let check = "FILE_CHECK {\n track_file F\n weight 2\n }";
    // With alpha, Keepalived would add the server without a notification.
    let checked = CheckedServer::start_with(harness, "", track, check);
    harness.wait_for_entry("-r 203.0.113.11:80 -m -w 9");
    for (value, weight) in [("5", 19), ("-3", 3), ("-200", 0), ("1", 11), ("0", 9)] {
        // Write in place instead of renaming, as users do.
        let path = harness.farm().director().outer_path("/run/value");
        std::fs::write(path, format!("{value}\n")).expect("write the file");
        harness.wait_for_entry(&format!("-r 203.0.113.11:80 -m -w {weight}"));
        harness.note(format!("value {value}: weight {weight}"));
    }
    checked.finish(harness);
}

fn two_checks(harness: &mut Harness) {
    harness.build(1);
    install_check_script(harness, "0");
    let server = Tcp::serve(harness.farm().real(1), "0.0.0.0:80", Behavior::Close);
    let check = "TCP_CHECK {\n connect_timeout 60\n retry 0\n }\n    \
                 MISC_CHECK {\n misc_path /run/check.sh\n misc_timeout 60\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "both pass");
    set_exit_status(harness, "1");
    checked.expect_down(harness, "one fails");
    drop(server);
    checked.expect_no_change(harness, "both fail");
    set_exit_status(harness, "0");
    checked.expect_no_change(harness, "the other fails");
    let server = Tcp::serve(harness.farm().real(1), "0.0.0.0:80", Behavior::Close);
    checked.expect_up(harness, "both pass again");
    checked.finish(harness);
    drop(server);
}

/// The server counts its failures itself, because this thread may be delayed for seconds.
fn retries(harness: &mut Harness) {
    harness.build(1);
    let [good, bad] = ["200 OK", "500 No"].map(|status| Behavior::Respond(http(status, "")));
    let bad_for = |count| Behavior::First(count, Box::new((bad.clone(), good.clone())));
    let server = Tcp::serve(harness.farm().real(1), "0.0.0.0:80", good.clone());
    let check = "HTTP_GET {\n url {\n path /\n }\n connect_timeout 60\n retry 3\n \
                 delay_before_retry 1\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "200");
    server.set_behavior(bad_for(3));
    let before = server.count();
    let seen = wait_until(LIMIT, || (server.count() > before + 3).then_some(()));
    assert!(seen.is_some(), "checked four times");
    checked.expect_no_change(harness, "500 three times, then 200");
    server.set_behavior(bad_for(4));
    checked.downs += 1;
    harness.wait_for_fifo(&format!("{RS} DOWN"), checked.downs);
    checked.expect_up(harness, "500 four times, then 200 once");
    checked.finish(harness);
}

fn other_address(harness: &mut Harness) {
    harness.build(2);
    let server = Tcp::serve(harness.farm().real(2), "203.0.113.12:8081", Behavior::Close);
    let check = "TCP_CHECK {\n connect_ip 203.0.113.12\n connect_port 8081\n \
                 bindto 203.0.113.1\n connect_timeout 60\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "the other host's port is open");
    drop(server);
    checked.expect_down(harness, "the other host's port is closed");
    checked.finish(harness);
}

fn explained(harness: &mut Harness) {
    harness.build(1);
    let server =
        Tcp::serve(harness.farm().real(1), "0.0.0.0:80", Behavior::Respond(http("200 OK", "")));
    let check = "HTTP_GET {\n url {\n path /\n }\n connect_timeout 60\n retry 0\n }";
    let mut checked = CheckedServer::start(harness, "", check);
    checked.expect_up(harness, "200");
    server.set_behavior(Behavior::Respond(http("503 Busy", "")));
    checked.expect_down(harness, "503");
    harness.wait_for_log("HTTP 503, expected 200-299, from 203.0.113.11:80 after ");
    drop(server);
    harness.until("the new reason is reported", || {
        harness.try_command("server list --json").filter(|list| list.contains("refused"))
    });
    checked.finish(harness);
}
