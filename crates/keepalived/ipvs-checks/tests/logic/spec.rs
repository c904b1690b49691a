//! Conversion of configuration keywords to checks.

use std::net::SocketAddr;
use std::time::Duration;

use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::model::checker::{Checker, CheckerKind, File};
use keepalived_conf::{Options, load_text};
use probe::Target;
use sys::script::ScriptCommand;

/// The checks of a real server at 198.51.100.11:80 that has these lines.
fn checks(lines: &str) -> Vec<Option<Checker>> {
    let text = format!(
        "track_file f {{\n file /tmp/f\n weight 3\n}}\n\
         virtual_server 203.0.113.1 80 {{\n protocol TCP\n delay_loop 7\n virtualhost vs.example\n \
         real_server 198.51.100.11 80 {{\n {lines}\n }}\n}}\n"
    );
    let loaded = load_text(&text, &Options::default());
    let model = lower(&loaded.tree, &BuiltinNames).model;
    let virtual_server = model.virtual_servers.first().expect("a virtual server");
    let real = &virtual_server.real_servers[0];
    let script = ScriptCommand::new("/bin/true");
    let server = real.address().expect("an address");
    real.checkers.iter().map(|checker| checker.of_server(server, Some(&script))).collect()
}

fn check(lines: &str) -> Checker {
    checks(lines).remove(0).expect("a check")
}

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

#[test]
fn check_targets_its_real_server() {
    let check = check("TCP_CHECK { }");
    assert_eq!(check.kind, CheckerKind::Tcp(Target::new(address("198.51.100.11:80"))));
    let schedule = check.schedule;
    assert_eq!(schedule.delay_loop, Duration::from_secs(7));
    assert_eq!(schedule.warmup, Duration::from_secs(7));
    assert_eq!((schedule.retry, schedule.delay_before_retry), (1, Duration::from_secs(1)));
    assert_eq!((schedule.alpha, schedule.steps), (false, 1));
    assert!(schedule.retry_when_down && !schedule.from_start);
}

#[test]
fn destination_and_source_can_be_configured() {
    let check = check(
        "TCP_CHECK {\n connect_ip 2001:db8::7\n connect_port 81\n bindto 2001:db8::1\n \
         bind_port 99\n bind_if lo\n connect_timeout 2.5\n fwmark 5\n alpha\n}",
    );
    let CheckerKind::Tcp(target) = check.kind else { panic!("{:?}", check.kind) };
    assert_eq!(target.to, address("[2001:db8::7]:81"));
    assert_eq!(target.bind_address, Some("2001:db8::1".parse().unwrap()));
    assert_eq!((target.bind_port, target.mark), (Some(99), Some(5)));
    assert_eq!(target.interface.as_deref(), Some("lo"));
    assert_eq!(target.timeout, Duration::from_millis(2_500));
    assert!(check.schedule.alpha);
}

#[test]
fn bindto_of_the_other_family_is_ignored() {
    assert_eq!(check("TCP_CHECK {\n bindto 2001:db8::1\n}"), check("TCP_CHECK { }"));
    let with = |line| check(&format!("TCP_CHECK {{\n connect_ip 2001:db8::7\n {line}\n}}"));
    assert_eq!(with("bindto 198.51.100.1"), with(""));
}

#[test]
fn invalid_dns_name_is_ignored() {
    let with = |line| check(&format!("DNS_CHECK {{\n {line}\n}}"));
    assert_eq!(with("name .example.com"), with(""));
    assert_eq!(with("name example..com"), with(""));
    assert_ne!(with("name 0/25.2.0.192.in-addr.arpa."), with(""));
}

#[test]
fn a_reply_is_required_even_if_its_pattern_is_wrong() {
    let with = |line| check(&format!("UDP_CHECK {{\n {line}\n}}"));
    assert_eq!(with("require_reply yes"), with("require_reply"));
}

#[test]
fn each_keyword_has_its_kind() {
    let all = checks(
        "TCP_CHECK { }\n UDP_CHECK { }\n PING_CHECK { }\n DNS_CHECK { }\n SMTP_CHECK { }\n \
         HTTP_GET {\n url {\n path /\n }\n}\n SSL_GET {\n url {\n path /\n }\n}\n \
         MISC_CHECK {\n misc_path /bin/true\n}\n FILE_CHECK {\n track_file f\n}",
    );
    let mut kinds = all.iter().map(|check| &check.as_ref().expect("a check").kind);
    let mut next = || kinds.next().expect("one more");
    assert!(matches!(next(), CheckerKind::Tcp(_)));
    assert!(matches!(next(), CheckerKind::Udp(_)));
    assert!(matches!(next(), CheckerKind::Ping(_)));
    assert!(matches!(next(), CheckerKind::Dns(_)));
    assert!(matches!(next(), CheckerKind::Smtp(_)));
    assert!(matches!(next(), CheckerKind::Http(http) if http.tls.is_none()));
    assert!(matches!(next(), CheckerKind::Http(http) if http.tls.is_some()));
    assert!(matches!(next(), CheckerKind::Misc(_)));
    assert!(matches!(next(), CheckerKind::File(_)));
}

#[test]
fn urls_are_steps_and_inherit_the_virtual_host() {
    let check = check("HTTP_GET {\n fast_recovery\n url {\n path /a\n }\n url {\n path /b\n }\n}");
    assert_eq!((check.schedule.steps, check.schedule.fast_recovery), (2, true));
    let CheckerKind::Http(http) = check.kind else { panic!() };
    assert_eq!(http.pages[0].host.as_deref(), Some("vs.example"));
    let own = self::check("HTTP_GET {\n virtualhost own.example\n url {\n path /\n }\n}");
    let CheckerKind::Http(http) = own.kind else { panic!() };
    assert_eq!(http.pages[0].host.as_deref(), Some("own.example"));
}

#[test]
fn smtp_hosts_replace_the_server_unless_the_check_has_its_own_target() {
    let targets = |lines: &str| {
        let CheckerKind::Smtp(smtp) = check(lines).kind else { panic!("no SMTP_CHECK") };
        smtp.targets.iter().map(|target| target.to.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(targets("SMTP_CHECK { }"), ["198.51.100.11:80"]);
    assert_eq!(
        targets("SMTP_CHECK {\n host {\n connect_port 25\n }\n host {\n connect_port 26\n }\n}"),
        ["198.51.100.11:25", "198.51.100.11:26"]
    );
    assert_eq!(
        targets("SMTP_CHECK {\n connect_port 27\n host {\n connect_port 25\n }\n}"),
        ["198.51.100.11:27", "198.51.100.11:25"]
    );
}

#[test]
fn scripts_run_from_start_to_start_and_need_a_script() {
    let lines = "MISC_CHECK {\n misc_path /bin/true\n misc_dynamic\n}";
    let check = check(lines);
    assert!(check.schedule.from_start);
    let CheckerKind::Misc(misc) = &check.kind else { panic!() };
    assert_eq!((misc.timeout, misc.dynamic), (Duration::from_secs(7), true));
    assert_eq!(check.of_server(address("198.51.100.11:80"), None), None);
}

#[test]
fn file_check_weight_defaults_to_that_of_the_file() {
    let weight = |lines: &str| {
        let CheckerKind::File(file) = check(lines).kind else { panic!() };
        *file
    };
    let file = |weight, reverse| File { file: "f".into(), weight, reverse };
    assert_eq!(weight("FILE_CHECK {\n track_file f\n}"), file(3, false));
    assert_eq!(weight("FILE_CHECK {\n track_file f\n weight -2 reverse\n}"), file(-2, true));
}

/// Comments and positions in the file do not matter; everything else does.
#[test]
fn equal_settings_give_equal_checks() {
    let one = check("HTTP_GET {\n url {\n path /a\n status_code 200\n }\n retry 3\n}");
    let same = check("# moved\n\n HTTP_GET {\n retry 3\n url {\n path /a\n status_code 200\n }\n}");
    let other = check("HTTP_GET {\n url {\n path /a\n status_code 201\n }\n retry 3\n}");
    let slower = check("HTTP_GET {\n url {\n path /a\n status_code 200\n }\n retry 4\n}");
    assert_eq!(one, same);
    assert_ne!(one, other);
    assert_ne!(one, slower);
}

/// `bind_port 80` is a common mistake for `connect_port`, and a local program may listen on that port.
#[test]
fn bind_port_is_ignored_without_bindto_as_2_2_7() {
    assert_eq!(check("TCP_CHECK {\n bind_port 80\n}"), check("TCP_CHECK { }"));
    assert_eq!(check("TCP_CHECK {\n bindto 2001:db8::1\n bind_port 80\n}"), check("TCP_CHECK { }"));
}
