//! A check's state survives a new schedule, a move within the file and a process restart. Also
//! covers checks that cannot run.

use standfast_ipvs::core::Weight;

use crate::harness::{Harness, rs, rs_with, vs, vs_on};
use crate::{A, B};

fn resumed(harness: &Harness) -> Vec<Option<bool>> {
    harness.checks.values().map(|request| request.resumed).collect()
}

#[test]
fn changed_schedule_or_logging_keeps_server_states() {
    let text = |global: &str, more: &str, schedule: &str| {
        let script = format!("MISC_CHECK {{\n misc_path /bin/true\n misc_dynamic\n{schedule} }}");
        format!(
            "global_defs {{\n{global}}}\n{}{}",
            vs(&format!(
                "sorry_server 203.0.113.99 80\n{more}\n{}",
                rs_with(11, "", &format!("TCP_CHECK {{\n{schedule} }}"))
            )),
            vs_on(
                "198.51.100.2 80",
                &format!("{more}\n{}{}", rs_with(12, "", &script), rs(13, ""))
            )
        )
    };
    for (global, more, schedule) in [
        ("", "delay_loop 3", ""),
        ("", "alpha\n delay_loop 3", ""),
        ("", "", " retry 7\n"),
        ("", "", " delay_before_retry 7\n warmup 1\n"),
        ("checker_log_all_failures\n", "", ""),
        ("", "virtualhost example.com", ""),
    ] {
        let mut harness = Harness::new(&text("", "", ""));
        harness.down(A, 0);
        harness.report_weight(B, 0, Some(Weight::Set(0)));
        let table = harness.table();
        assert!(table.contains(&"-> 203.0.113.99:80 1".to_owned()), "{table:?}");
        assert!(table.contains(&format!("-> {B} 0")), "{table:?}");
        harness.take_full_log();
        harness.changed = 0;
        harness.reload(&text(global, more, schedule));
        assert_eq!((harness.table(), harness.changed), (table, 0), "{global}{more}{schedule}");
        assert_eq!(harness.take_full_log(), [""; 0], "{global}{more}{schedule}");
        harness.up(A, 0);
        assert!(harness.table().contains(&format!("-> {A} 1")));
    }
}

#[test]
fn restarted_check_resumes_with_its_last_result() {
    let text = |more: &str| vs(&format!("{more}\n{}{}{}", rs(11, ""), rs(12, ""), rs(13, "")));
    let mut harness = Harness::new(&text(""));
    harness.down(A, 0);
    harness.up(B, 0);
    harness.reload(&text("delay_loop 3"));
    assert_eq!(resumed(&harness), [Some(false), Some(true), None]);
}

#[test]
fn changed_credentials_or_http_version_keep_a_dead_server_down() {
    let (script, web) = ("MISC_CHECK {\n misc_path /a\n }", "SSL_GET {\n url {\n path /\n }\n }");
    let text = |global: &str, check: &str| format!("{global}\n{}", vs(&rs_with(11, "", check)));
    for (before, after) in [
        (script, text("global_defs {\n script_user nobody\n}", script)),
        (web, text("SSL {\n certificate /new.pem\n key /new.key\n password x\n}", web)),
        (web, text("SSL {\n ca /ca.pem\n verify\n}", web)),
        (web, text("", &web.replace("url", "http_protocol 1.1\n url"))),
    ] {
        let mut harness = Harness::new(&text("", before));
        harness.down(A, 0);
        harness.take_full_log();
        harness.reload(&after);
        assert_eq!((harness.servers(), resumed(&harness)), (vec![], vec![Some(false)]), "{after}");
        assert_eq!(harness.take_full_log(), [""; 0], "{after}");
    }
}

#[test]
fn nearly_equal_check_keeps_its_result() {
    let (tcp, web) = ("TCP_CHECK {\n }", "SSL_GET {\n url {\n path /\n }\n }");
    let text = |more: &str, check: &str| {
        vs(&format!("{more}\n{}{}", rs_with(11, "", check), rs_with(12, "", check)))
    };
    for (before, after) in [
        (text("", tcp), text("", "TCP_CHECK {\n connect_port 80\n }")),
        (text("", web), text("virtualhost example.com", web)),
        (text("virtualhost example.net", web), text("virtualhost example.com", web)),
        (text("", web), text("", &web.replace("url", "enable_sni\n url"))),
        (text("", web), text("", &web.replace("path", "status_code 200-299\n path"))),
        (text("", "UDP_CHECK {\n }"), text("", "UDP_CHECK {\n payload 01\n }")),
    ] {
        let mut harness = Harness::new(&before);
        harness.down(A, 0);
        harness.up(B, 0);
        for next in [&after, &before] {
            harness.reload(next);
            assert_eq!(harness.servers(), [format!("{B} 1")], "{next}");
            assert_eq!(resumed(&harness), [Some(false), Some(true)], "{next}");
        }
    }
}

#[test]
fn a_new_check_does_not_take_the_result_of_a_similar_one_that_stays() {
    let udp = |payload: &str| format!("UDP_CHECK {{\n payload {payload}\n }}\n");
    let mut harness = Harness::new(&vs(&rs_with(11, "", &udp("01"))));
    harness.down(A, 0);
    harness.reload(&vs(&rs_with(11, "", &[udp("02"), udp("01")].concat())));
    assert_eq!((harness.servers(), resumed(&harness)), (vec![], vec![None, None]));
}

#[test]
fn different_check_starts_without_a_result() {
    let text = |check: &str| vs(&rs_with(11, "", check));
    for (before, after) in [
        ("TCP_CHECK {\n }", "TCP_CHECK {\n connect_port 81\n }"),
        ("TCP_CHECK {\n }", "TCP_CHECK {\n bindto 198.51.100.9\n }"),
        ("TCP_CHECK {\n }", "PING_CHECK {\n }"),
        ("MISC_CHECK {\n misc_path \"/a b\"\n }", "MISC_CHECK {\n misc_path \"/a c\"\n }"),
        ("HTTP_GET {\n url {\n path /a\n }\n }", "HTTP_GET {\n url {\n path /b\n }\n }"),
    ] {
        let mut harness = Harness::new(&text(before));
        harness.down(A, 0);
        harness.reload(&text(after));
        assert_eq!(resumed(&harness), [None], "{after}");
    }
}

#[test]
fn renamed_file_or_session_keeps_a_dead_server_down() {
    for (block, check) in [
        ("track_file NAME {\n file /run/out\n}\n", "FILE_CHECK {\n track_file NAME\n }"),
        ("bfd_instance NAME {\n neighbor_ip 203.0.113.2\n}\n", "BFD_CHECK {\n name NAME\n }"),
    ] {
        let text = block.to_owned() + &vs(&(rs_with(11, "", check) + &rs_with(12, "", check)));
        let mut harness = Harness::new(&text.replace("NAME", "old"));
        harness.down(A, 0);
        harness.up(B, 0);
        harness.take_full_log();
        harness.reload(&text.replace("NAME", "new"));
        assert_eq!(harness.servers(), [format!("{B} 1")], "{check}");
        harness.down(A, 0);
        harness.up(B, 0);
        assert_eq!(harness.take_log(), [""; 0], "{check}");
        harness.up(A, 0);
        assert_eq!(harness.servers().len(), 2, "{check}");
    }
}

#[test]
fn down_server_stays_down_when_it_moves() {
    let group = |name: &str, host: u8, servers: &str| {
        let at = format!("group {name}");
        format!(
            "virtual_server_group {name} {{\n 198.51.100.{host} 80\n}}\n{}",
            vs_on(&at, servers)
        )
    };
    let (a, b, c) = (rs(11, ""), rs(12, ""), rs(13, ""));
    let first = |servers: &str| vs_on("198.51.100.1 80", servers);
    let second = |servers: &str| vs_on("198.51.100.2 80", servers);
    let before = format!("{}{}", first(&format!("{a}{b}")), second(&c));
    for after in [
        format!("{}{}", first(&b), second(&format!("{a}{c}"))),
        format!("{}{}", second(&format!("{a}{c}")), first(&b)),
        group("G", 3, &format!("{a}{b}{c}")),
        format!("{}{}", first(&format!("alpha\n{b}")), group("G", 3, &format!("alpha\n{a}{c}"))),
    ] {
        let mut harness = Harness::new(&before);
        harness.down(A, 0);
        harness.up(B, 0);
        harness.up("203.0.113.13:80", 0);
        harness.take_log();
        let saved = harness.core.save();
        let successor = Harness::resumed(&after, &saved, harness.now);
        harness.reload(&after);
        assert!(harness.take_log().iter().any(|line| {
            line.starts_with("fifo RS [203.0.113.11]:tcp:80") && line.ends_with("DOWN")
        }));
        for mut harness in [harness, successor] {
            let mut servers = harness.servers();
            servers.sort_unstable();
            assert_eq!(servers, [format!("{B} 1"), "203.0.113.13:80 1".to_owned()], "{after}");
            harness.up(A, 0);
            assert_eq!(harness.servers().len(), 3);
        }
    }
}

#[test]
fn a_virtual_server_that_moves_stays_up_within_its_hysteresis() {
    let script = "MISC_CHECK {\n misc_path /bin/true\n misc_dynamic\n }";
    let servers = format!("{}{}{}", rs_with(11, "", script), rs(12, ""), rs(13, ""));
    let body = format!("quorum 2\nhysteresis 1\nsorry_server 203.0.113.99 80\n{servers}");
    for fails in [true, false] {
        let mut harness = Harness::new(&vs(&body));
        if fails {
            harness.down(A, 0);
        } else {
            harness.report_weight(A, 0, Some(Weight::Set(0)));
        }
        let serving = harness.servers();
        assert!(serving.contains(&format!("{B} 1")), "{serving:?}");
        harness.take_log();
        harness.reload(&vs_on("198.51.100.2 80", &body));
        assert_eq!(harness.servers(), serving);
        assert!(harness.take_log().iter().any(|line| line == "run quorum_up"));
    }
}

#[test]
fn servers_that_move_to_a_virtual_server_that_is_down_bring_it_up_within_its_hysteresis() {
    let pool = [11, 12, 13].map(|n| rs(n, "")).concat();
    let dead = [21, 22, 23].map(|n| rs(n, "")).concat();
    let text = |servers: &str| {
        vs(&format!("quorum 2\nhysteresis 1\nsorry_server 203.0.113.99 80\n{servers}"))
    };
    let third = "203.0.113.13:80";
    let mut harness = Harness::new(&[text(&dead), vs_on("198.51.100.2 80", &pool)].concat());
    for server in [A, "203.0.113.21", "203.0.113.22", "203.0.113.23"] {
        harness.down(server, 0);
    }
    harness.reload(&text(&pool));
    assert_eq!(harness.servers(), [format!("{B} 1"), format!("{third} 1")]);
    // From now on the dead server does not count.
    harness.down(B, 0);
    harness.down(third, 0);
    harness.up(B, 0);
    harness.up(third, 0);
    harness.reload(&text(&format!("delay_loop 3\n{pool}")));
    assert_eq!(harness.servers(), ["203.0.113.99:80 1"]);
}

#[test]
fn new_virtual_server_with_known_dead_servers_is_reported_down() {
    let mut harness = Harness::new(&vs(&rs(11, "")));
    harness.down(A, 0);
    harness.take_log();
    harness.reload(&vs_on("198.51.100.2 80", &rs(11, "")));
    let mut log = harness.take_log();
    log.retain(|line| line.starts_with("fifo VS"));
    assert_eq!(log, ["fifo VS [198.51.100.2]:tcp:80 DOWN"]);
}

#[test]
fn with_alpha_a_moved_server_is_reported_down_then_up() {
    let text = |first: &str, second: &str| {
        let at = |address, servers| vs_on(address, &format!("alpha\n{}{servers}", rs(12, "")));
        format!("{}{}", at("198.51.100.1 80", first), at("198.51.100.2 80", second))
    };
    let mut harness = Harness::new(&text("", &rs(11, "")));
    harness.up(A, 0);
    harness.take_log();
    harness.reload(&text(&rs(11, ""), ""));
    let log = harness.take_log();
    let about = log.iter().filter_map(|line| line.strip_prefix("fifo RS [203.0.113.11]:tcp:80 "));
    assert_eq!(
        about.collect::<Vec<_>>(),
        ["[198.51.100.2]:tcp:80 DOWN", "[198.51.100.1]:tcp:80 UP"]
    );
}

#[test]
fn down_server_stays_down_when_replaced_by_a_name() {
    let mut harness = Harness::new(&vs(&format!("{}{}", rs(11, ""), rs(12, ""))));
    harness.down(A, 0);
    harness.reload(&vs(" real_server web.example.com 80 {\n TCP_CHECK {\n }\n }\n"));
    harness.resolve_to("web.example.com", &["203.0.113.11", "203.0.113.12"]);
    assert_eq!(harness.servers(), [format!("{B} 1")]);
    // DNS may return other addresses each time: the server is not reported again, and gets no clients.
    harness.take_log();
    harness.resolve_to("web.example.com", &["203.0.113.12"]);
    harness.resolve_to("web.example.com", &["203.0.113.11", "203.0.113.12"]);
    assert_eq!(harness.servers(), [format!("{B} 1")]);
    let log = harness.take_log();
    assert!(log.iter().all(|line| !line.starts_with("fifo")), "{log:?}");
    harness.up(A, 0);
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")]);
}

#[test]
fn servers_that_a_name_replaces_serve_until_it_is_looked_up() {
    let staying = |harness: &Harness| -> Vec<String> {
        let (_, entry) = harness.core.desired().services().next().unwrap();
        entry.undecided().iter().map(ToString::to_string).collect()
    };
    for is_found in [true, false] {
        let mut harness = Harness::new(&vs(&format!("{}{}", rs(11, ""), rs(12, ""))));
        harness.down(A, 0);
        harness.reload(&vs(" real_server web.example.com 80 {\n TCP_CHECK {\n }\n }\n"));
        assert_eq!(staying(&harness), [B]);
        if is_found {
            harness.resolve_to("web.example.com", &["203.0.113.13"]);
        } else {
            harness.fail_lookup("web.example.com");
        }
        assert!(staying(&harness).is_empty());
    }
}

#[test]
fn with_alpha_a_server_that_returns_to_dns_is_checked_first() {
    let name = " real_server web.example.com 80 {\n TCP_CHECK {\n }\n }\n";
    let mut harness = Harness::new(&vs(&format!("alpha\n{name}")));
    let both = ["203.0.113.11", "203.0.113.12"];
    harness.resolve_to("web.example.com", &both);
    harness.up(A, 0);
    harness.up(B, 0);
    harness.resolve_to("web.example.com", &both[1..]);
    // Its state may have changed while it was absent.
    harness.resolve_to("web.example.com", &both);
    assert_eq!(harness.servers(), [format!("{B} 1")]);
    harness.up(A, 0);
    assert_eq!(harness.servers(), [format!("{A} 1"), format!("{B} 1")]);
}

#[test]
fn restart_remembers_down_servers_that_left_dns() {
    for alpha in ["", "alpha\n"] {
        let text =
            vs(&format!("{alpha} real_server web.example.com 80 {{\n TCP_CHECK {{\n }}\n }}\n"));
        let mut harness = Harness::new(&text);
        let both = ["203.0.113.11", "203.0.113.12"];
        harness.resolve_to("web.example.com", &both);
        harness.down(A, 0);
        harness.up(B, 0);
        harness.resolve_to("web.example.com", &both[1..]);
        let mut successor = Harness::resumed(&text, &harness.core.save(), harness.now);
        successor.resolve_to("web.example.com", &both);
        assert_eq!(successor.servers(), [format!("{B} 1")], "{alpha}");
        successor.down(A, 0);
        let log = successor.take_log();
        assert!(log.iter().all(|line| !line.starts_with("fifo")), "{alpha}{log:?}");
        successor.up(A, 0);
        assert_eq!(successor.servers(), [format!("{A} 1"), format!("{B} 1")], "{alpha}");
    }
}

#[test]
fn most_recent_servers_that_left_dns_are_remembered() {
    let mut harness =
        Harness::new(&vs(" real_server web.example.com 80 {\n TCP_CHECK {\n }\n }\n"));
    let many: Vec<String> = (0..512).map(|n| format!("10.9.{}.{}", n / 256, n % 256)).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let first = ["10.0.0.1", "203.0.113.12"];
    harness.resolve_to("web.example.com", &[&many[..], &first].concat());
    harness.resolve_to("web.example.com", &first);
    // Its address is lower than those of the others.
    harness.down("10.0.0.1:80", 0);
    harness.resolve_to("web.example.com", &first[1..]);
    harness.resolve_to("web.example.com", &first);
    assert_eq!(harness.servers(), [format!("{B} 1")]);
}

#[test]
fn restart_with_changed_checks_keeps_server_states() {
    let text = |checks: &str| {
        vs(&format!("alpha\n{}{}", rs_with(11, "", checks), rs_with(12, "", checks)))
    };
    let mut harness = Harness::new(&text("TCP_CHECK {\n }\n PING_CHECK {\n }"));
    harness.all_up(A);
    harness.all_up(B);
    harness.down(A, 0);
    let saved = harness.core.save();
    let more = text("PING_CHECK {\n }\n SMTP_CHECK {\n }\n TCP_CHECK {\n retry 3\n }");
    let mut successor = Harness::resumed(&more, &saved, harness.now);
    assert_eq!(successor.servers(), [format!("{B} 1")]);
    assert_eq!(successor.take_log(), [""; 0]);
    assert_eq!(resumed(&successor), [Some(true), None, Some(false), Some(true), None, Some(true)]);
    // The check that had failed is gone.
    let successor = Harness::resumed(&text("PING_CHECK {\n }"), &saved, harness.now);
    assert_eq!(successor.servers(), [format!("{A} 1"), format!("{B} 1")]);
}

#[test]
fn restart_without_alpha_adds_servers_without_a_result() {
    let text = |more: &str| vs(&format!("{more}\n{}{}", rs(11, ""), rs(12, "")));
    let mut harness = Harness::new(&text("alpha"));
    harness.down(A, 0);
    let successor = Harness::resumed(&text(""), &harness.core.save(), harness.now);
    assert_eq!(successor.servers(), [format!("{B} 1")]);
}
