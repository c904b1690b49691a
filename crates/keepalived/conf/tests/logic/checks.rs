//! The semantic checks: each mistake is reported, with the right span.

use std::path::Path;

use findings::Severity;
use findings::files::MemoryFiles;
use findings::render::{Style, text};
use findings::source::SourceMap;
use keepalived_conf::checks::{
    self, Environment, Interface, NoEnvironment, Script, ScriptFinding, ScriptProblem,
};
use keepalived_conf::diagnostic::{Code, Diagnostic};
use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::model::{Command, Global, Network};
use keepalived_conf::{Options, load};

fn check(input: &str, environment: &dyn Environment) -> (Vec<Diagnostic>, SourceMap) {
    let path = Path::new("/k.conf");
    let loaded = load(&MemoryFiles::new().with(path, input), path, &Options::default());
    let lowered = lower(&loaded.tree, &BuiltinNames);
    let mut found = checks::check(&loaded.tree, &lowered.model, &loaded.sources, environment);
    // Some advice is produced during lowering.
    found.extend(lowered.diagnostics.into_iter().filter(|d| matches!(d.code, Code::Balancing(_))));
    (found, loaded.sources)
}

/// The name of each finding, with the text that it points at.
fn found_with(input: &str, environment: &dyn Environment) -> Vec<String> {
    let (found, sources) = check(input, environment);
    found
        .iter()
        .map(|d| match &d.primary {
            Some(label) => format!("{}: {}", d.code.name(), sources.text(label.span)),
            None => d.code.name().to_owned(),
        })
        .collect()
}

fn found(input: &str) -> Vec<String> {
    found_with(input, &NoEnvironment)
}

/// A valid instance with additional lines.
fn instance(lines: &str) -> String {
    format!(
        "vrrp_instance V {{\n interface eth0\n virtual_router_id 7\n \
         virtual_ipaddress {{\n 192.0.2.9/32\n }}\n{lines}\n}}\n"
    )
}

const SCRIPT: &str = "vrrp_script s {\n script /bin/s\n weight -20\n}\n";

#[test]
fn valid_file_has_no_findings() {
    assert_eq!(found(&instance("priority 150")), Vec::<String>::new());
    let tracked = format!("{SCRIPT}{}", instance("track_script {\n s\n }"));
    assert_eq!(found(&tracked), Vec::<String>::new());
}

#[test]
fn proxy_check_that_matches_the_daemon_is_reported() {
    struct Linked;
    impl Environment for Linked {
        fn script_text(&self, program: &Path) -> Option<String> {
            let text = match program.to_str()? {
                "/by-path" => "#!/bin/sh\n[ -n \"$(pidof -s /sbin/haproxy)\" ] || exit 1\n",
                "/by-name" => "# pidof /sbin/haproxy\npidof haproxy && /sbin/haproxy -c\n",
                _ => return None,
            };
            Some(text.to_owned())
        }

        fn is_daemon_file(&self, path: &Path) -> bool {
            path.starts_with("/sbin")
        }
    }
    for (line, is_reported) in [
        ("pidof /sbin/haproxy", true),
        ("/usr/bin/killall -q -0 /sbin/haproxy-internal", true),
        ("/bin/sh -c 'pidof /sbin/haproxy>/dev/null'", true),
        ("/by-path", true),
        ("/by-name", false),
        ("pidof /own/haproxy", false),
        ("pidof /sbin/keepalived", false),
        ("pgrep -f /sbin/haproxy", false),
    ] {
        let script = SCRIPT.replace("/bin/s", &format!("\"{line}\""));
        let found = found_with(&(script + &instance("track_script {\n s\n }")), &Linked);
        let names = |it: &String| it.starts_with("check-finds-daemon") && it.contains(line);
        assert_eq!(found.iter().any(names), is_reported, "{line}: {found:?}");
    }
}

#[test]
fn script_security_fix_keeps_users_and_conditions() {
    struct WithDefaultUser;
    impl Environment for WithDefaultUser {
        fn script(&self, command: &Command, _: &Global) -> Option<Script> {
            Some(Script { as_root: command.user.is_some(), findings: Vec::new() })
        }
    }
    let input = format!("@^other {SCRIPT}{}", instance("notify /bin/n root"));
    let (found, _) = check(&input, &WithDefaultUser);
    let edit = found.iter().find_map(|it| it.suggestion.as_ref()).unwrap();
    assert_eq!(edit.replacement, "global_defs {\n    enable_script_security\n}\n\n");
    assert_eq!(edit.span.start, 0);
}

#[test]
fn unused_names_are_reported() {
    assert_eq!(found(&format!("{SCRIPT}{}", instance(""))), ["unused-name: s"]);
    let file = "track_file f {\n file /run/f\n}\n";
    assert_eq!(found(&format!("{file}{}", instance(""))), ["unused-name: f"]);
    let misspelt = "vrrp_script check_web {\n script /bin/s\n}\n".to_owned()
        + &instance("track_script {\n chk_web\n }");
    assert_eq!(found(&misspelt), Vec::<String>::new());
    // The reference is invalid for another reason, and is reported there.
    let late = format!("{}{SCRIPT}", instance("track_script {\n s\n }"));
    assert_eq!(found(&late), Vec::<String>::new());
}

#[test]
fn address_in_two_instances_is_reported() {
    let two = instance("")
        + "vrrp_instance W {\n interface eth1\n virtual_router_id 8\n virtual_ipaddress {\n 192.0.2.9/32\n }\n}\n";
    assert_eq!(found(&two), ["shared-address: 192.0.2.9/32"]);
}

#[test]
fn ineffective_weights_are_reported() {
    let with = |lines: &str| found(&format!("{SCRIPT}{}", instance(lines)));
    assert_eq!(with("nopreempt\n track_script {\n s\n }"), ["weight-with-nopreempt: s"]);
    assert_eq!(with("nopreempt\n track_script {\n s weight 5\n }"), ["weight-with-nopreempt: 5"]);
    assert_eq!(with("nopreempt\n track_script {\n s weight 0\n }"), Vec::<String>::new());
    assert_eq!(
        with("priority 254\n track_script {\n s weight 5\n }"),
        ["weight-without-effect: 5"]
    );
    assert_eq!(with("priority 10\n track_script {\n s\n }"), ["weight-without-effect: s"]);
    // With `reverse`, 20 is subtracted while the script succeeds.
    assert_eq!(
        with("priority 10\n track_script {\n s weight 20 reverse\n }"),
        ["weight-without-effect: 20"]
    );
    assert_eq!(
        with("priority 10\n track_script {\n s weight -20 reverse\n }"),
        Vec::<String>::new()
    );
}

#[test]
fn implicit_owner_and_slow_adverts_are_reported() {
    assert_eq!(found(&instance("state MASTER")), ["state-master-without-priority: MASTER"]);
    assert_eq!(found(&instance("state MASTER\n priority 255")), Vec::<String>::new());
    assert_eq!(found(&instance("advert_int 20")), ["slow-adverts: 20"]);
}

#[test]
fn differing_sync_group_members_are_reported() {
    let group = "vrrp_sync_group G {\n group {\n V\n W\n }\n}\n";
    let other = |lines: &str| {
        format!(
            "{group}{}vrrp_instance W {{\n interface eth1\n virtual_router_id 8\n \
             virtual_ipaddress {{\n 192.0.2.10/32\n }}\n{lines}\n}}\n",
            instance("")
        )
    };
    assert_eq!(found(&other("")), Vec::<String>::new());
    assert_eq!(found(&other("advert_int 2")), ["sync-group-differs: 2"]);
    assert_eq!(found(&other("nopreempt")), ["sync-group-differs: nopreempt"]);
}

/// A machine with eth0 only.
struct Machine {
    script: Script,
}

impl Machine {
    fn new() -> Self {
        Self { script: Script::default() }
    }

    fn with(problem: ScriptProblem) -> Self {
        let finding =
            ScriptFinding { problem, message: "it is bad".into(), remedy: "Fix it.".into() };
        Self { script: Script { as_root: true, findings: vec![finding] } }
    }
}

impl Environment for Machine {
    fn interface(&self, name: &str) -> Interface {
        if name != "eth0" {
            return Interface::Missing;
        }
        let network = |address: &str, prefix| Network {
            address: address.parse().expect("an address"),
            prefix,
        };
        Interface::Present {
            addresses: vec![
                network("192.0.2.1", 24),
                network("2001:db8::1", 64),
                network("fe80::1", 64),
            ],
        }
    }

    fn script(&self, _: &Command, _: &Global) -> Option<Script> {
        Some(self.script.clone())
    }

    fn token(&self, path: &Path) -> Option<String> {
        (path == Path::new("/missing")).then(|| "it does not exist".to_owned())
    }

    fn mode(&self, _: &Path) -> Option<u32> {
        Some(0o644)
    }
}

fn with_vip(vip: &str, lines: &str) -> String {
    format!(
        "vrrp_instance V {{\n interface eth0\n virtual_router_id 7\n \
         virtual_ipaddress {{\n {vip}\n }}\n{lines}\n}}\n"
    )
}

#[test]
fn addresses_are_checked_against_the_interface() {
    let on_host = |vip: &str| found_with(&with_vip(vip, ""), &Machine::new());
    assert_eq!(on_host("192.0.2.9/24"), Vec::<String>::new());
    assert_eq!(on_host("192.0.2.9/32"), Vec::<String>::new());
    assert_eq!(on_host("192.0.2.9"), ["no-mask: 192.0.2.9"]);
    assert_eq!(on_host("192.0.2.9/16"), ["mask-differs: 192.0.2.9/16"]);
    assert_eq!(on_host("198.51.100.9/24"), ["outside-subnets: 198.51.100.9/24"]);
    assert_eq!(on_host("192.0.2.255/24"), ["not-a-host-address: 192.0.2.255/24"]);
    assert_eq!(on_host("192.0.2.0/24"), ["not-a-host-address: 192.0.2.0/24"]);
    assert_eq!(on_host("192.0.2.1/24"), ["vip-is-own-address: 192.0.2.1/24"]);
    assert_eq!(
        on_host("127.0.0.1/32"),
        ["special-address: 127.0.0.1/32", "outside-subnets: 127.0.0.1/32"]
    );
    assert_eq!(on_host("2001:db8::9/64"), ["first-not-link-local: 2001:db8::9/64"]);
    assert_eq!(on_host("fe80::9/64\n 2001:db8::9/64"), Vec::<String>::new());
    // Keepalived warns in strict mode, so the finding then affects the status of -t.
    let warns = |lines: &str| {
        let text = with_vip("2001:db8::9/64", lines);
        let (findings, _) = check(&text, &Machine::new());
        findings.iter().any(|f| f.severity == Severity::Warning && f.message.contains("link-local"))
    };
    assert!(warns("strict_mode on"));
    assert!(!warns("strict_mode off"));
    let owner = with_vip("192.0.2.1/24", "priority 255");
    assert_eq!(found_with(&owner, &Machine::new()), Vec::<String>::new());
    // Without host information, subnets are not checked.
    assert_eq!(found(&with_vip("198.51.100.9/24", "")), Vec::<String>::new());
}

#[test]
fn missing_bind_interface_is_reported() {
    let report = |name: &str| {
        let text = format!(
            "virtual_server 192.0.2.9 80 {{\n protocol TCP\n real_server 192.0.2.3 80 {{\n \
             PING_CHECK {{\n bind_if {name}\n }}\n }}\n}}\n"
        );
        found_with(&text, &Machine::new()).iter().any(|it| it.starts_with("no-such-interface"))
    };
    assert!(report("eth7") && !report("eth0"));
}

#[test]
fn missing_interfaces_of_groups_announcements_and_vrfs_are_reported() {
    let track = "track_interface {\n eth7\n }";
    let unicast = instance("unicast_src_ip 192.0.2.1\n unicast_peer {\n 192.0.2.2\n }");
    for input in [
        format!("vrrp_sync_group G {{\n group {{\n V\n }}\n {track}\n}}\n{}", instance("")),
        format!("announce_instance A {{\n virtual_ipaddress {{\n 192.0.2.9\n }}\n {track}\n}}\n"),
        unicast.replace("interface eth0", "vrf eth7").replace("/32", "/32 dev eth0"),
    ] {
        let found = found_with(&input, &Machine::new());
        assert!(found.iter().any(|it| it == "no-such-interface: eth7"), "{input}: {found:?}");
        // A reload is validated against this list.
        let loaded = keepalived_conf::load_text(&input, &Options::default());
        assert!(lower(&loaded.tree, &BuiltinNames).model.interfaces().contains(&"eth7"), "{input}");
    }
}

#[test]
fn missing_interfaces_are_reported() {
    let other = instance("").replace("eth0", "eth7");
    assert_eq!(found_with(&other, &Machine::new()), ["no-such-interface: eth7"]);
    let dynamic = format!("global_defs {{\n dynamic_interfaces\n}}\n{other}");
    let (found, _) = check(&dynamic, &Machine::new());
    assert_eq!(found[0].severity, findings::Severity::Advice);

    let statics = "static_ipaddress {\n 192.0.2.9/32 dev eth8\n}\n\
                   static_routes {\n 198.51.100.0/24 dev eth9\n}\n";
    assert_eq!(
        found_with(statics, &Machine::new()),
        ["no-such-interface: eth8", "no-such-interface: 198.51.100.0/24 dev eth9"]
    );
    let route = |dev| instance(&format!("virtual_routes {{\n 198.51.100.0/24 dev {dev}\n }}"));
    let missing = ["no-such-interface: 198.51.100.0/24 dev eth9"];
    assert_eq!(found_with(&route("eth9"), &Machine::new()), missing);
    let rule = |more| instance(&format!("virtual_rules {{\n iif eth9 table 7{more}\n }}"));
    assert_eq!(found_with(&rule(""), &Machine::new()), ["no-such-interface: iif eth9 table 7"]);
    assert_eq!(found_with(&rule(" no_track"), &Machine::new()).len(), 1);
    // The virtual router creates this interface.
    let own = route("vrrp.7").replace("interface eth0", "interface eth0\n use_vmac vrrp.7");
    assert_eq!(found_with(&own, &Machine::new()), Vec::<String>::new());
}

#[test]
fn own_address_as_peer_and_missing_source_are_reported() {
    let peers = |lines: &str| found_with(&instance(lines), &Machine::new());
    assert_eq!(
        peers("unicast_src_ip 192.0.2.1\n unicast_peer {\n 192.0.2.2\n }"),
        Vec::<String>::new()
    );
    assert_eq!(
        peers("unicast_src_ip 192.0.2.1\n unicast_peer {\n 192.0.2.1\n 192.0.2.2\n }"),
        ["own-address-among-peers: 192.0.2.1"]
    );
    assert_eq!(
        peers("unicast_src_ip 192.0.2.77\n unicast_peer {\n 192.0.2.2\n }"),
        ["source-not-present: 192.0.2.77"]
    );
    // The comparison with the source address needs no host information.
    let lines = "unicast_src_ip 192.0.2.5\n unicast_peer {\n 192.0.2.5\n }";
    assert_eq!(found(&instance(lines)), ["own-address-among-peers: 192.0.2.5"]);
}

#[test]
fn a_missing_script_of_an_announcement_is_found() {
    let announcement =
        "announce_instance A {\n virtual_ipaddress {\n 192.0.2.9\n }\n track_script {\n s\n }\n}\n";
    let found =
        found_with(&format!("{SCRIPT}{announcement}"), &Machine::with(ScriptProblem::NotRunnable));
    assert_eq!(found, ["script-not-runnable: /bin/s"]);
}

/// `--fix` would apply the suggestion and change the secret.
#[test]
fn punctuation_in_a_secret_is_not_reported() {
    for line in ["smtp_login me abc;", "smtp_login me \u{440}ass", "webhook https://a.example/b,"] {
        let input = format!("global_defs {{\n {line}\n}}\n{}", instance(""));
        assert_eq!(found(&input), Vec::<String>::new());
    }
}

#[test]
fn script_problems_on_the_host_are_reported() {
    use keepalived_conf::verdict::exit_status;
    let tracked = format!("{SCRIPT}{}", instance("track_script {\n s\n }"));
    let notify = instance("notify /bin/n");
    let status = |input: &str, problem| exit_status(&check(input, &Machine::with(problem)).0);
    assert_eq!(
        found_with(&tracked, &Machine::with(ScriptProblem::NotRunnable)),
        ["script-not-runnable: /bin/s"]
    );
    let liveness = tracked.replace("/bin/s", "/sbin/pidof nginx");
    assert_eq!(
        found_with(&liveness, &Machine::with(ScriptProblem::NotRunnable)),
        ["script-not-runnable: /sbin/pidof"],
        "a missing program is not replaced by the built-in check"
    );
    assert_eq!(status(&tracked, ScriptProblem::NotRunnable), 5);
    assert_eq!(status(&notify, ScriptProblem::NotRunnable), 0);
    let checker = "virtual_server 192.0.2.9 80 {\n lb_algo rr\n lb_kind NAT\n protocol TCP\n \
                   real_server 192.0.2.2 80 {\n MISC_CHECK {\n misc_path /bin/s\n }\n }\n}\n";
    assert_eq!(status(checker, ScriptProblem::NotRunnable), 0);
    assert_eq!(
        found_with(&notify, &Machine::with(ScriptProblem::Insecure)),
        ["insecure-script: /bin/n", "no-script-security: /bin/n"]
    );
    assert_eq!(status(&notify, ScriptProblem::Insecure), 6);
    let secure = format!("global_defs {{\n enable_script_security\n}}\n{notify}");
    assert_eq!(
        found_with(&secure, &Machine::with(ScriptProblem::Insecure)),
        ["insecure-script: /bin/n"]
    );
    assert_eq!(status(&secure, ScriptProblem::Insecure), 5);
    assert_eq!(status(&secure, ScriptProblem::Remark), 0);
}

#[test]
fn script_mistakes_are_reported_without_host_information() {
    let script = |line: &str| {
        let block = format!("vrrp_script s {{\n script {line}\n}}\n");
        found(&format!("{block}{}", instance("track_script {\n s\n }")))
    };
    assert_eq!(script("\"/bin/s -x 1\""), Vec::<String>::new());
    assert_eq!(script("\"pidof nginx\""), ["script-answered: \"pidof nginx\""]);
    assert_eq!(script("./s.sh"), ["relative-script: ./s.sh"]);
    let liveness = "\"killall -0 haproxy\"";
    let builtin = format!("script-answered: {liveness}");
    assert_eq!(script(liveness), [builtin.as_str()]);
    assert_eq!(script(&format!("{liveness}\n user root")), [builtin.as_str()]);
    let refused = format!("signal-as-other-user: {liveness}");
    assert_eq!(script(&format!("{liveness}\n user nobody")), [refused, builtin]);
    assert_eq!(script("\"killall -1 haproxy\"\n user nobody"), Vec::<String>::new());
    assert_eq!(script("\"/bin/s || exit 1\""), ["shell-syntax: ||"]);
    assert_eq!(script("\"/bin/sh -c '/bin/s || exit 1'\""), Vec::<String>::new());
    assert_eq!(script("\"/bin/s > /dev/null\""), ["shell-syntax: >"]);
    assert_eq!(script("\"/bin/s $HOME\""), ["shell-syntax: $HOME"]);
    assert_eq!(script("\"if true; then\""), ["shell-syntax: \"if true; then\""]);
    assert_eq!(script("\"/bin/s\"\n interval 2\n timeout 5"), ["script-timeout: 5"]);
    for differs in [r#""/bin/s 'up\\s'""#, r#""/bin/s \"status\":\"ok\"""#] {
        assert_eq!(script(differs), [format!("script-backslashes: {differs}")]);
    }
    for same in [r#""/bin/s '\"status\":\"ok\"'""#, r#""/bin/s \x41 'a\tb'""#] {
        assert_eq!(script(same), Vec::<String>::new(), "{same}");
    }
}

#[test]
fn placeholders_and_stray_characters_are_reported() {
    assert_eq!(found(&instance("interface <interface>")), ["placeholder: <interface>"]);
    assert_eq!(found(&instance("priority {{ prio }}")), ["placeholder: {{ prio }}"]);
    assert_eq!(found(&instance("priority YOUR_PRIORITY")), ["placeholder: YOUR_PRIORITY"]);
    assert_eq!(
        found(&with_vip("192.0.2.9/32\n KEEPALIVE_VIP", "")),
        ["placeholder: KEEPALIVE_VIP"]
    );
    assert_eq!(found(&instance("state BACKUP;")), ["trailing-punctuation: BACKUP;"]);
    assert_eq!(found(&instance("priority = 100")), ["equals-sign: ="]);
    assert_eq!(found(&instance("priority: 100")), ["equals-sign: priority:"]);
    assert_eq!(found(&instance("state МASTER")), ["foreign-letters: МASTER"]);
    assert_eq!(found(&instance("priority 100，x")), ["foreign-punctuation: 100，x"]);
    assert_eq!(found(&instance("state BACKUP priority 100")), ["keywords-on-one-line: priority"]);
    assert_eq!(
        found(&instance("authentication {\n auth_type PASS\n auth_pass a;b,\n }")),
        Vec::<String>::new()
    );
}

#[test]
fn mail_secret_and_strict_mode_problems_are_reported() {
    let global = |lines: &str, body: &str| format!("global_defs {{\n{lines}\n}}\n{body}");
    assert_eq!(found(&instance("smtp_alert")), ["mail-without-recipients: smtp_alert"]);
    let mail = "notification_email {\n a@b\n }\n smtp_server 192.0.2.3";
    assert_eq!(found(&global(mail, &instance("smtp_alert"))), Vec::<String>::new());
    assert_eq!(found(&global(mail, &instance(""))), ["mail-unused: notification_email"]);
    let pass = |word: &str| {
        instance(&format!("authentication {{\n auth_type PASS\n auth_pass {word}\n }}"))
    };
    assert_eq!(found(&pass("1111")), ["weak-password: 1111"]);
    assert_eq!(found(&pass("Tr1cky")), Vec::<String>::new());
    assert_eq!(found_with(&pass("Tr1cky"), &Machine::new()), ["readable-secret: Tr1cky"]);
    assert_eq!(found(&global("vrrp_strict", &instance(""))), ["strict-drops-traffic: vrrp_strict"]);
    assert_eq!(found("global_defs {\n}\n"), ["nothing-to-run"]);
    let tokens = global("api_token /missing\napi_read_token /there", &instance(""));
    assert_eq!(found_with(&tokens, &Machine::new()), ["unusable-token: /missing"]);
    let limited = "api_backend_token /there app\napi_backend_token /missing app api";
    let limited = global(limited, &instance(""));
    assert_eq!(found_with(&limited, &Machine::new()), ["unusable-token: /missing"]);
}

#[test]
fn a_token_in_place_of_its_file_is_reported() {
    struct NoFiles;
    impl Environment for NoFiles {
        fn token(&self, _: &Path) -> Option<String> {
            Some("it is missing".to_owned())
        }
    }
    let (found, sources) = check("global_defs {\n api_token abc/def=\n}\n", &NoFiles);
    let report: String = found.iter().map(|it| text(it, &sources, Style::default())).collect();
    assert!(report.contains("into a file"), "{report}");
}

#[test]
fn strict_mode_finding_mentions_related_settings() {
    let reported = |globals: &str, lines: &str| {
        let input = format!("global_defs {{\n vrrp_strict\n {globals}\n}}\n{}", instance(lines));
        let (found, _) = check(&input, &NoEnvironment);
        format!("{:?}", found.iter().find(|it| it.code.name() == "strict-drops-traffic").unwrap())
    };
    assert!(reported("vrrp_iptables", "").contains("Keepalived 1.3"));
    assert!(!reported("vrrp_iptables INPUT", "").contains("Keepalived 1.3"));
    let password = "authentication {\n auth_type PASS\n auth_pass Tr1cky\n }";
    assert!(reported("", password).contains("remove `authentication`"));
    assert!(!reported("", "").contains("remove `authentication`"));
}

#[test]
fn weight_in_only_one_sync_group_member_is_reported() {
    let track = "track_script {\n s\n }";
    let group = |of_group: &str, first: &str, second: &str| {
        let second =
            instance(second).replace(" V ", " W ").replace("id 7", "id 8").replace(".9/", ".10/");
        found(&format!(
            "{SCRIPT}vrrp_sync_group G {{\n group {{\n V\n W\n }}\n sync_group_tracking_weight\n{of_group}\n}}\n{}{second}",
            instance(first)
        ))
    };
    assert_eq!(group("", track, ""), ["weight-of-one-member: s"]);
    for (of_group, first, second) in [("", track, track), (track, "", ""), (track, track, "")] {
        assert_eq!(group(of_group, first, second), Vec::<String>::new());
    }
    assert_eq!(group(track, "nopreempt", "nopreempt"), ["weight-with-nopreempt: s"; 2]);
}

#[test]
fn weight_with_nopreempt_shows_both_lines() {
    let input = format!("{SCRIPT}{}", instance("nopreempt\n track_script {\n s\n }"));
    let (found, sources) = check(&input, &NoEnvironment);
    let shown = text(&found[0], &sources, Style { colour: false, width: 80 });
    let lines: Vec<&str> = shown.lines().map(str::trim_end).collect();
    let expected = "\
warning[SF0501]: with nopreempt, the weight of `s` cannot fail over `V`
  --> /k.conf:13:2
   |
11 | nopreempt
   | --------- and a priority alone never makes a MASTER step down
12 |  track_script {
13 |  s
   |  ^ changes the priority only
   |
   = help: remove the weight (or write `weight 0`): then a failure causes
           FAULT, and another node takes over
   = help: or remove nopreempt on all nodes";
    assert_eq!(lines.join("\n"), expected);
}

/// A service whose real server holds these lines.
fn balanced(service: &str, server: &str) -> String {
    format!(
        "virtual_server 192.0.2.1 80 {{\n lb_algo rr\n lb_kind NAT\n{service}\n \
         real_server 198.51.100.9 80 {{\n{server}\n }}\n}}\n"
    )
}

#[test]
fn ineffective_health_checks_are_reported() {
    let tcp = "protocol TCP";
    assert_eq!(found(&balanced(tcp, "TCP_CHECK {\n }")), Vec::<String>::new());
    let server = "real_server 198.51.100.9 80";
    assert_eq!(found(&balanced(tcp, "")), [format!("unchecked-server: {server}")]);
    let page = "SSL_GET {\n url {\n path /\n }\n }";
    assert_eq!(found(&balanced(tcp, page)), [format!("unverified-certificate: {server}")]);
    let verified = "SSL_GET {\n verify\n url {\n path /\n }\n }";
    assert_eq!(found(&balanced(tcp, verified)), Vec::<String>::new());
    let with_ca =
        |words: &str| format!("SSL {{\n ca /ca.pem\n {words}\n}}\n{}", balanced(tcp, page));
    assert_eq!(found(&with_ca("")), [format!("unverified-certificate: {server}")]);
    assert_eq!(found(&with_ca("verify")), Vec::<String>::new());
    let crossed = "uthreshold 5\nlthreshold 9\nTCP_CHECK {\n }";
    assert_eq!(found(&balanced(tcp, crossed)), [format!("thresholds-crossed: {server}")]);
    let alone = "lthreshold 9\nTCP_CHECK {\n }";
    assert_eq!(found(&balanced(tcp, alone)), [format!("thresholds-crossed: {server}")]);
    let slow = "delay_loop 2\nTCP_CHECK {\n connect_timeout 3\n }";
    assert_eq!(found(&balanced(tcp, slow)), ["slow-check: 3"]);
    assert_eq!(
        found(&balanced("protocol UDP", "TCP_CHECK {\n }")),
        ["udp-service-checked-by-tcp: virtual_server 192.0.2.1 80"]
    );
    assert_eq!(found(&balanced("protocol UDP", "DNS_CHECK {\n }")), Vec::<String>::new());
    let once = balanced(tcp, "TCP_CHECK {\n }");
    let twice = format!("{once}{once}");
    assert_eq!(found(&twice), ["virtual-server-twice: virtual_server 192.0.2.1 80"]);
}

struct NoExpressions;

impl Environment for NoExpressions {
    fn regex(&self, regex: &probe::regex::Pattern) -> Option<String> {
        Some(format!("no {}", regex.text))
    }
}

#[test]
fn unusable_regex_is_reported() {
    let page = balanced("protocol TCP", "HTTP_GET {\n url {\n path /\n regex ok\n }\n }");
    assert_eq!(
        found_with(&page, &NoExpressions),
        ["unusable-expression: real_server 198.51.100.9 80"]
    );
}

/// Keepalived 2.2.7 advertises such addresses twice.
#[test]
fn addresses_that_an_older_keepalived_includes_twice_are_reported() {
    let reported = |main: &str| -> Vec<String> {
        let files = MemoryFiles::new()
            .with("/main", main)
            .with("/lines", "192.0.2.1/32\n192.0.2.2/32\n")
            .with("/indirect", "include lines\n")
            .with("/block", "virtual_ipaddress {\n 192.0.2.1/32\n}\n")
            .with("/whole", instance(""));
        let loaded = load(&files, Path::new("/main"), &Options::default());
        let model = lower(&loaded.tree, &BuiltinNames).model;
        let found = checks::check(&loaded.tree, &model, &loaded.sources, &NoEnvironment);
        let twice = found.iter().filter(|it| it.code.name() == "included-twice");
        twice.map(|it| loaded.sources.text(it.primary.as_ref().unwrap().span).to_owned()).collect()
    };
    let listing = |line: &str| reported(&instance(&format!("virtual_ipaddress {{{line}\n}}")));
    assert_eq!(listing("\n@^other include lines"), ["include lines"]);
    assert_eq!(listing("\n@^other include indirect"), ["include indirect"]);
    assert_eq!(listing(" include lines"), ["include lines"]);
    assert_eq!(reported(&instance("@^other include block")), ["include block"]);
    assert!(listing("\n\t include indirect").is_empty());
    assert!(listing("\n@standfast include lines").is_empty());
    // A second instance with the same name is ignored, and excluded addresses are not advertised.
    assert!(reported("@^other include whole\n").is_empty());
    assert!(
        reported(&instance("virtual_ipaddress_excluded {\n@^other include lines\n}")).is_empty()
    );
}

#[test]
fn strict_mode_that_only_an_older_keepalived_enables_is_reported() {
    let reported = |global: &str, lines: &str| {
        let found = found(&format!("global_defs {{\n {global}\n}}\n{}", instance(lines)));
        found.iter().any(|it| *it == format!("strict-in-keepalived: {global}"))
    };
    let auth = "authentication {\n auth_type PASS\n auth_pass k3x9\n }\n";
    assert!(reported("vrrp_strict false", auth) && reported("vrrp_strict True", auth));
    assert!(!reported("vrrp_strict", auth) && !reported("vrrp_strict false", ""));
    assert!(!reported("vrrp_strict false", &format!("{auth} strict_mode off")));
    assert!(reported("vrrp_strict false", "use_vmac\n vmac_xmit_base"));
    assert!(!reported("vrrp_strict", "use_vmac\n vmac_xmit_base"));
    assert!(!reported("vrrp_strict false", "use_vmac"));
}

#[test]
fn bfd_port_that_an_older_keepalived_lacks_is_reported() {
    let reported = |line: &str| {
        let text = format!("bfd_instance p {{\n neighbor_ip 203.0.113.3\n {line}\n}}\n");
        found(&text).iter().any(|it| it.starts_with("newer-bfd-port"))
    };
    assert!(reported("multihop") && !reported("multihop off") && !reported("max_hops 3"));
}

#[test]
fn adverts_that_an_older_keepalived_rejects_are_reported() {
    let reported = |text: &str| found(text).iter().any(|it| it.starts_with("newer-adverts"));
    let hmac = |mode: &str| {
        let key = "0123456789abcdef".repeat(2);
        instance(&format!("auth_hmac {{\n key 1 {key}\n active_key 1\n mode {mode}\n}}"))
    };
    assert!(
        reported(&hmac("enforce"))
            && reported(&hmac("permissive"))
            && !reported(&hmac("receive-only"))
    );
    assert!(reported(&instance("version 3\n v3_checksum_as_v2")));
    assert!(reported(&format!(
        "global_defs {{\n v3_checksum_as_v2\n}}\n{}",
        instance("version 3")
    )));
    assert!(!reported(&instance("v3_checksum_as_v2")) && !reported(&instance("version 3")));
}

#[test]
fn max_ttl_below_the_default_hop_limit_is_reported() {
    for (max, line, is_reported) in
        [(64, "", true), (255, "", false), (64, "unicast_ttl 64", false)]
    {
        let lines = format!("{line}\n unicast_peer {{\n fe80::2 max_ttl {max}\n }}");
        let reported = found(&instance(&lines).replace("192.0.2.9/32", "fe80::9/64"));
        assert_eq!(reported.iter().any(|it| it == "hop-limit-too-high: V"), is_reported, "{lines}");
    }
}

#[test]
fn missing_directory_that_causes_fault_is_reported() {
    struct NoDirectory;
    impl Environment for NoDirectory {
        fn is_missing(&self, path: &Path) -> bool {
            path == Path::new("/run/d")
        }
    }
    let is_reported = |path: &str, weight: &str| {
        let file = format!("track_file f {{\n file {path}\n weight {weight}\n}}\n");
        let reported = found_with(&(file + &instance("track_file {\n f\n }")), &NoDirectory);
        reported.iter().any(|it| it == "track-file-without-directory: f")
    };
    assert!(is_reported("/run/d/f", "0 reverse"));
    assert!(!is_reported("/run/d/f", "0"));
    assert!(!is_reported("/run/f", "0 reverse"));
}
