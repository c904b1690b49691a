//! Lowering: defaults, constraints between settings, and findings.

mod addresses;
mod order;
mod tracking;
mod typos;

use std::net::IpAddr;
use std::time::Duration;

use findings::files::MemoryFiles;
use keepalived_conf::diagnostic::{Class, Code, Language};
use keepalived_conf::lower::{BuiltinNames, Lowered, lower};
use keepalived_conf::model::track::ParamMatch;
use keepalived_conf::model::vrrp::{Auth, Transport, Version};
use keepalived_conf::model::{Family, Instance, Origin, Tracked};
use keepalived_conf::{Options, load, load_text};

fn read(text: &str) -> Lowered {
    let loaded = load_text(text, &Options::default());
    assert!(loaded.diagnostics.is_empty(), "{:?}", loaded.diagnostics);
    lower(&loaded.tree, &BuiltinNames)
}

/// A router on eth0 with an address and these lines.
fn router(lines: &str) -> String {
    format!(
        "vrrp_instance V {{\n interface eth0\n virtual_router_id 5\n {lines}\n \
         virtual_ipaddress {{\n 192.0.2.1/24\n }}\n}}\n"
    )
}

fn instance(lines: &str) -> (Instance, Vec<Language>) {
    let lowered = read(&router(lines));
    let codes = codes(&lowered);
    (lowered.model.vrrp.into_iter().next().expect("an instance"), codes)
}

/// The codes of the findings that Keepalived also reports.
fn codes(lowered: &Lowered) -> Vec<Language> {
    lowered
        .diagnostics
        .iter()
        .filter(|d| d.class != Class::Unnoticed)
        .filter_map(|d| match d.code {
            Code::Language(code) => Some(code),
            _ => None,
        })
        .collect()
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[test]
fn defaults() {
    let (i, reported) = instance("");
    assert_eq!(reported, []);
    assert_eq!(
        (i.priority.get(), i.version, i.state_master, i.preempt),
        (100, Version::V2, false, true)
    );
    assert_eq!(i.advert_interval, ms(1000));
    assert_eq!(i.transport, Transport::Multicast { group: "224.0.0.18".parse().unwrap() });
    assert_eq!((i.ttl, i.down_timer_adverts, i.accept), (255, 3, true));
    assert_eq!((i.garp.delay, i.garp.repeat, i.garp.lower_prio_repeat), (ms(5000), 5, 5));
    assert_eq!(i.vips[0].interface.as_deref(), Some("eth0"));
    assert!(
        i.origin("priority").is_default() && i.origin("virtual_router_id").written_at().is_some()
    );
}

#[test]
fn state_master_without_priority_is_the_owner() {
    assert_eq!(instance("state MASTER").0.priority.get(), 255);
    assert_eq!(instance("state MASTER\npriority 150").0.priority.get(), 150);
    let (i, reported) = instance("state MASTER\npriority 300");
    assert_eq!((i.priority.get(), reported), (100, vec![Language::OutOfRange]));
}

#[test]
fn invalid_values_fall_back_to_defaults() {
    for (line, code) in [
        ("priority 0", Language::OutOfRange),
        ("priority 12a", Language::BadNumber),
        ("priority 0x10", Language::BadNumber),
        ("state SLAVE", Language::UnknownWord),
        ("version 4", Language::OutOfRange),
        ("advert_int 1x", Language::BadNumber),
        ("advert_int 300", Language::OutOfRange),
        ("advert_int -1", Language::BadNumber),
        ("smtp_alert TRUE", Language::BadBoolean),
        ("unicast_src_ip host.example", Language::BadAddress),
        ("mcast_dst_ip 192.0.2.1", Language::BadAddress),
        ("unknown_word 5", Language::UnknownKeyword),
    ] {
        let (i, reported) = instance(line);
        assert!(reported.contains(&code), "{line}: {reported:?}");
        assert_eq!((i.priority.get(), i.version), (100, Version::V2), "{line}");
        assert_eq!(i.advert_interval, ms(1000), "{line}");
    }
    let (i, reported) = instance("priority +5");
    assert_eq!((i.priority.get(), reported), (5, vec![]));
}

#[test]
fn a_missing_argument_is_fatal() {
    let lowered = read(&router("priority"));
    let fatal: Vec<_> = lowered.diagnostics.iter().filter(|d| d.class == Class::Fatal).collect();
    assert_eq!(fatal.len(), 1);
    assert_eq!(fatal[0].code, Code::Language(Language::MissingArgument));
    // For some keywords it is not fatal.
    let lowered = read("global_defs {\n router_id\n}\n");
    assert!(lowered.diagnostics.iter().all(|d| d.class == Class::Complaint));
}

#[test]
fn intervals_are_rounded_to_the_resolution_of_adverts() {
    for (lines, interval, is_reported) in [
        ("advert_int 2", 2000, false),
        ("advert_int 1.4", 1000, true),
        ("advert_int 1.5", 2000, true),
        ("advert_int 0.3", 1000, true),
        ("version 3\nadvert_int 0.5", 500, false),
        ("version 3\nadvert_int 1.234", 1230, true),
        ("version 3\nadvert_int 50", 40_950, true),
        ("advert_int 1.0000000", 1000, true),
    ] {
        let (i, reported) = instance(lines);
        assert_eq!(i.advert_interval, ms(interval), "{lines}");
        assert_eq!(!reported.is_empty(), is_reported, "{lines}: {reported:?}");
    }
}

#[test]
fn conflicting_preemption_settings_are_dropped() {
    let preempt = |lines: &str| {
        let (i, reported) = instance(lines);
        (i.preempt, i.preempt_delay, reported.len())
    };
    assert_eq!(preempt("nopreempt"), (false, ms(0), 0));
    assert_eq!(preempt("nopreempt\npreempt"), (true, ms(0), 0));
    assert_eq!(preempt("preempt_delay 4.5"), (true, ms(4500), 0));
    assert_eq!(preempt("state MASTER\npriority 100\nnopreempt"), (true, ms(0), 1));
    assert_eq!(preempt("priority 255\nnopreempt"), (true, ms(0), 1));
    assert_eq!(preempt("nopreempt\npreempt_delay 5"), (false, ms(0), 1));
    assert_eq!(preempt("state MASTER\npriority 100\npreempt_delay 5"), (true, ms(0), 1));
}

#[test]
fn global_settings_are_inherited_regardless_of_position() {
    let text = router("garp_master_delay 7")
        + "global_defs {\n vrrp_version 3\n vrrp_garp_master_repeat 2\n vrrp_garp_master_delay 9\n \
           vrrp_garp_lower_prio_delay 4\n vrrp_mcast_group4 224.0.0.99\n}\n\
           global_defs {\n vrrp_garp_master_repeat 3\n smtp_alert\n smtp_alert_vrrp off\n}\n";
    let i = &read(&text).model.vrrp[0];
    assert_eq!(i.version, Version::V3);
    assert!(matches!(i.origin("version"), Origin::Inherited(_)));
    assert_eq!((i.garp.delay, i.garp.repeat), (ms(7000), 3));
    assert_eq!((i.garp.lower_prio_delay, i.garp.lower_prio_repeat), (ms(4000), 3));
    // The `lower_prio` settings default to the global ones, not to the instance's.
    let own = instance("garp_master_delay 2\ngarp_master_repeat 9").0;
    assert_eq!((own.garp.lower_prio_delay, own.garp.lower_prio_repeat), (ms(5000), 5));
    assert_eq!(i.transport, Transport::Multicast { group: "224.0.0.99".parse().unwrap() });
    assert!(!i.smtp_alert);
}

#[test]
fn min_garp_keeps_explicit_settings() {
    let text = "global_defs {\n vrrp_min_garp\n vrrp_garp_master_repeat 4\n}\n".to_owned();
    let i = &read(&(text + &router(""))).model.vrrp[0];
    assert_eq!((i.garp.delay, i.garp.repeat), (ms(0), 4));
}

#[test]
fn the_first_address_decides_the_family() {
    let text = "vrrp_instance V {\n interface eth0\n virtual_router_id 5\n virtual_ipaddress {\n \
                2001:db8::1/64\n 192.0.2.1/24\n }\n virtual_ipaddress_excluded {\n 192.0.2.2\n }\n}\n";
    let lowered = read(text);
    assert_eq!(codes(&lowered), [Language::FamilyMismatch]);
    let i = &lowered.model.vrrp[0];
    assert_eq!((i.family, i.version, i.vips.len()), (Family::V6, Version::V3, 1));
    assert_eq!(i.excluded[0].ip(), "192.0.2.2".parse::<IpAddr>().unwrap());
    assert_eq!(i.transport, Transport::Multicast { group: "ff02::12".parse().unwrap() });
    // The source address comes before the virtual addresses.
    let (i, reported) = instance("unicast_src_ip 2001:db8::9");
    assert_eq!(i.family, Family::V6);
    assert!(
        reported.contains(&Language::FamilyMismatch) && i.vips.is_empty() && i.broken.is_some()
    );
}

#[test]
fn bindto_of_the_other_family_is_reported() {
    let reported = |lines| {
        let usual = "protocol TCP\n lb_algo rr\n lb_kind DR";
        let server = format!("real_server 2001:db8::2 80 {{\n TCP_CHECK {{\n{lines}\n }}\n }}");
        codes(&read(&format!("virtual_server 2001:db8::1 80 {{\n {usual}\n {server}\n}}\n")))
    };
    assert_eq!(reported("bindto 192.0.2.1"), [Language::FamilyMismatch]);
    assert_eq!(reported("bindto 192.0.2.1\n connect_ip 192.0.2.2"), []);
}

#[test]
fn ipv6_uses_version_2_only_if_explicit() {
    let text = "vrrp_instance V {\n interface eth0\n version 2\n virtual_router_id 5\n \
                virtual_ipaddress {\n fe80::5\n }\n}\n";
    let lowered = read(text);
    assert_eq!(lowered.model.vrrp[0].version, Version::V2);
    // We warn about it, but Keepalived does not.
    assert_eq!(codes(&lowered), []);
    assert_eq!(lowered.diagnostics[0].code, Language::Conflict.into());
    let lowered = read(&text.replace(" version 2\n", ""));
    assert_eq!(lowered.model.vrrp[0].version, Version::V3);
    assert!(lowered.diagnostics.is_empty());
}

#[test]
fn version_3_needs_an_address() {
    let bare = |version: u8, more: &str| {
        let text = format!(
            "vrrp_instance V {{\n interface eth0\n virtual_router_id 5\n version {version}\n {more}\n}}\n"
        );
        let lowered = read(&text);
        (lowered.model.vrrp[0].broken.is_some(), lowered.diagnostics.len())
    };
    assert_eq!(bare(2, ""), (false, 1));
    assert_eq!(bare(3, ""), (true, 1));
    assert_eq!(bare(3, "no_virtual_ipaddress"), (false, 0));
}

#[test]
fn router_id_and_interface_are_required() {
    let lowered = read("vrrp_instance V {\n interface eth0\n}\n");
    assert!(lowered.model.vrrp.is_empty());
    assert_eq!(codes(&lowered), [Language::Incomplete]);
    let lowered = read("vrrp_instance V {\n interface eth0\n virtual_router_id 300\n}\n");
    assert_eq!(codes(&lowered), [Language::OutOfRange, Language::Incomplete]);
    let lowered = read("vrrp_instance V {\n virtual_router_id 3\n}\n");
    assert_eq!(codes(&lowered), [Language::Incomplete]);
    let lowered = read("vrrp_instance V {\n interface lo\n virtual_router_id 3\n}\n");
    assert!(lowered.model.vrrp.is_empty());
    assert_eq!(codes(&lowered), [Language::NoEffect, Language::Incomplete]);
    let lowered = read(
        "vrrp_instance V {\n virtual_router_id 3\n unicast_peer {\n 192.0.2.2\n }\n \
         virtual_ipaddress {\n 192.0.2.7 dev eth1\n 192.0.2.8\n }\n}\n",
    );
    assert_eq!(lowered.model.vrrp[0].vips.len(), 1, "the one without dev has no interface");
    assert_eq!(codes(&lowered), [Language::Incomplete]);
}

#[test]
fn authentication() {
    let auth = |lines: &str| {
        let (i, reported) = instance(lines);
        (i.settings.auth, reported)
    };
    let block =
        |t: &str, p: &str| format!("authentication {{\n auth_type {t}\n auth_pass {p}\n }}");
    let (pass, reported) = auth(&block("PASS", "12345678"));
    assert!(matches!(&pass, Auth::Pass(s) if s.bytes() == b"12345678"));
    assert_eq!(reported, []);
    assert!(!format!("{pass:?}").contains("1234"), "a secret is not shown");
    let (pass, reported) = auth(&block("PASS", "123456789"));
    assert!(matches!(pass, Auth::Pass(s) if s.bytes() == b"12345678"));
    assert_eq!(reported, [Language::PasswordTruncated]);
    assert!(matches!(auth(&block("AH", "x")).0, Auth::Ah(_)));
    let (pass, _) = auth(&format!("{}\nauthentication {{\n auth_pass y\n }}", block("PASS", "x")));
    assert!(matches!(pass, Auth::Pass(s) if s.bytes() == b"y"), "a second block adds to the first");
    assert_eq!(
        auth("authentication {\n auth_type PASS\n }"),
        (Auth::None, vec![Language::Incomplete])
    );
    assert_eq!(auth(&block("MD5", "x")), (Auth::None, vec![Language::UnknownWord]));
    assert_eq!(
        auth(&format!("version 3\n{}", block("PASS", "x"))),
        (Auth::None, vec![Language::Conflict])
    );
    let (i, _) = instance(&format!("state MASTER\npriority 100\n{}", block("AH", "x")));
    assert!(!i.state_master, "sequence numbers are learnt first");
    let (i, _) = instance(&format!("state MASTER\npriority 100\nnopreempt\n{}", block("AH", "x")));
    assert!(!i.preempt, "it begins as BACKUP");
}

#[test]
fn auth_hmac() {
    let key = "0123456789abcdef0123456789abcdef";
    let (i, reported) = instance(&format!(
        "advert_int 4\nauth_hmac {{\n key 1 {key}\n key 2 hex:{key}{key}\n active_key 2\n mode permissive\n }}"
    ));
    assert_eq!(reported, []);
    let Auth::Hmac(hmac) = i.settings.auth else { panic!("hmac") };
    assert_eq!((hmac.active_key.get(), hmac.time_window), (2, ms(12_000)));
    let (i, reported) = instance("auth_hmac {\n key 1 short\n }");
    assert_eq!(
        (i.settings.auth, reported),
        (Auth::None, vec![Language::OutOfRange, Language::Incomplete])
    );
}

#[test]
fn a_password_keeps_bytes_that_are_not_utf8() {
    let block = router("authentication {\n auth_type PASS\n auth_pass $WORD\n }");
    let text = [b"$WORD=gr\xfc\xdf\xc3\xa4\xe2\x82x\n", block.as_bytes()].concat();
    let loaded = load(&MemoryFiles::new().with("/f", text), "/f".as_ref(), &Options::default());
    let auth = &lower(&loaded.tree, &BuiltinNames).model.vrrp[0].settings.auth;
    assert!(matches!(auth, Auth::Pass(it) if it.bytes() == b"gr\xfc\xdf\xc3\xa4\xe2\x82"));
}

#[test]
fn strict_mode() {
    let (i, reported) = instance(
        "strict_mode\nstate MASTER\npriority 100\npreempt_delay 5\ndown_timer_adverts 5\naccept\n\
         garp_lower_prio_repeat 3\nlower_prio_no_advert off\nauthentication {\n auth_type PASS\n auth_pass x\n }",
    );
    assert!(
        reported.iter().all(|c| matches!(c, Language::Strict | Language::Conflict)),
        "{reported:?}"
    );
    assert_eq!(reported.len(), 7);
    assert_eq!((i.state_master, i.preempt_delay, i.down_timer_adverts), (false, ms(0), 3));
    assert_eq!((i.accept, i.garp.lower_prio_repeat, i.lower_prio_no_advert), (false, 0, true));
    assert!(i.owner_ignore_adverts && i.auth == Auth::None);
    let (i, reported) = instance("strict_mode\nstate MASTER");
    assert_eq!((reported, i.is_owner(), i.accept), (vec![], true, true));
}

#[test]
fn unicast() {
    let (i, reported) = instance(
        "unicast_src_ip 192.0.2.9\nunicast_ttl 5\nunicast_peer {\n 192.0.2.2\n 192.0.2.3 min_ttl 254\n }",
    );
    assert_eq!(reported, []);
    let Transport::Unicast { peers } = &i.transport else { panic!("unicast") };
    assert_eq!((peers.len(), peers[1].min_ttl, i.ttl), (2, Some(254), 5));
    assert_eq!(i.source, Some("192.0.2.9".parse().unwrap()));
    assert!(i.check_unicast_src, "a TTL limit implies it");
    let (i, reported) = instance("unicast_src_ip 192.0.2.9");
    assert!(!i.transport.is_unicast());
    assert_eq!(reported, [Language::Conflict]);
    let (i, reported) = instance("unicast_src_ip 0.0.0.0\nunicast_peer {\n 192.0.2.2\n }");
    assert_eq!((i.source, reported), (None, vec![]), "any address");
    let (i, _) = instance("unicast_src_ip 192.0.2.9\nunicast_fault_no_peer");
    assert_eq!(i.transport, Transport::Unicast { peers: vec![] });
    let (i, reported) = instance("use_vmac\nunicast_peer {\n 192.0.2.2\n }");
    assert_eq!((i.vmac_xmit_base, reported), (true, vec![Language::Conflict]));
}

#[test]
fn definition_before_use() {
    let script = "vrrp_script chk {\n script /bin/true\n weight 5\n}\n";
    let early = read(&(script.to_owned() + &router("track_script {\n chk\n }")));
    let tracked = &early.model.vrrp[0].tracks.scripts;
    assert_eq!((tracked.len(), tracked[0].weight.value), (1, 5));
    let late = read(&(router("track_script {\n chk\n }") + script));
    assert_eq!(codes(&late), [Language::DefinedLater]);
    assert!(late.model.vrrp[0].tracks.scripts.is_empty());
    assert_eq!(late.diagnostics[0].secondary.len(), 1, "it shows the definition");
    let near = read(&(script.to_owned() + &router("track_script {\n chkk\n }")));
    assert_eq!(codes(&near), [Language::UnknownName]);
    assert_eq!(near.diagnostics[0].suggestion.as_ref().unwrap().replacement, "chk");
}

#[test]
fn fast_takeover_is_off_unless_the_file_turns_it_on() {
    let is_fast = |before: &str, lines: &str| {
        read(&(before.to_owned() + &router(lines))).model.vrrp[0].fast_takeover
    };
    let for_all = "global_defs {\n vrrp_fast_takeover on\n}\n";
    assert!(!is_fast("", ""));
    assert!(is_fast("", "fast_takeover on"));
    assert!(is_fast("", "down_timer_adverts 4\nfast_takeover"));
    assert!(is_fast(for_all, ""));
    assert!(!is_fast(for_all, "fast_takeover off"));
}

#[test]
fn the_deadline_of_a_drain_is_five_minutes_unless_the_file_sets_it() {
    let seconds = |before: &str, lines: &str| {
        read(&(before.to_owned() + &router(lines))).model.vrrp[0].drain_deadline.as_secs()
    };
    let for_all = "global_defs {\n vrrp_drain_deadline 20\n}\n";
    assert_eq!(seconds("", ""), 300);
    assert_eq!(seconds(for_all, ""), 20);
    assert_eq!(seconds(for_all, "drain_deadline 0"), 0);
}

#[test]
fn duplicates() {
    let lowered = read(&(router("") + &router("priority 9")));
    assert_eq!((lowered.model.vrrp.len(), codes(&lowered)), (1, vec![Language::DuplicateName]));
    let other = router("").replace("instance V", "instance W");
    let lowered = read(&(router("") + &other));
    assert_eq!(codes(&lowered), [Language::DuplicateVrid]);
    let faults: Vec<_> = lowered.model.vrrp.iter().map(|i| i.broken.is_some()).collect();
    assert_eq!(faults, [false, true]);
    let elsewhere = other.replace("eth0", "eth1");
    assert_eq!(codes(&read(&(router("") + &elsewhere))), []);
    let (i, reported) = instance("notify_master /bin/a\nnotify_master /bin/b");
    assert_eq!(reported, [Language::DuplicateEntry]);
    assert_eq!(i.notify.master.unwrap().program(), "/bin/a");
}

#[test]
fn duplicate_vrid_without_an_interface_causes_fault() {
    let texts = ["red", "blue"].map(|vrf| {
        format!(
            "vrrp_instance {vrf} {{\n vrf {vrf}\n virtual_router_id 5\n unicast_src_ip 192.0.2.1
 unicast_peer {{\n 192.0.2.2\n }}\n}}\n"
        )
    });
    let lowered = read(&texts.concat());
    let reported = "`red` and `blue` are both IPv4 virtual router 5 without an interface";
    assert_eq!(lowered.model.vrrp[1].broken.as_deref(), Some(reported));
}

#[test]
fn unknown_and_obsolete_keywords_get_help() {
    let help =
        |text: &str| read(text).diagnostics.iter().flat_map(|d| d.help.clone()).collect::<String>();
    assert!(help("vvrp_script a {\n}\n").contains("vrrp_script"));
    let assigned = read("vrrp_script a {\n script /bin/true\n weight=5\n}\n");
    assert_eq!(assigned.diagnostics[0].suggestion.as_ref().unwrap().replacement, "weight 5");
    assert!(help(&router("prеempt")).contains("non-Latin letters"));
    assert!(help("delay_loop 5\n").contains("virtual_server"));
    assert!(help("virtual_server 192.0.2.1 80 {\n nat_mask 255.0.0.0\n}\n").contains("remove it"));
}

#[test]
fn each_path_of_global_defs_has_its_own_field() {
    let path = |keyword: &str| format!("/x/{keyword}");
    let keywords = [
        "config_save_dir",
        "iproute_etc_dir",
        "iproute_usr_dir",
        "json_dump_file",
        "reload_time_file",
        "state_dump_file",
        "stats_dump_file",
        "tmp_config_directory",
    ];
    let lines = keywords.map(|keyword| format!("{keyword} {}\n", path(keyword))).concat();
    let global = read(&format!("global_defs {{\n{lines}}}\n")).model.global;
    let fields = [
        global.config_save_dir,
        global.iproute_etc_dir,
        global.iproute_usr_dir,
        global.dumps.json,
        global.reload.time_file,
        global.dumps.state,
        global.dumps.stats,
        global.tmp_config_directory,
    ];
    assert_eq!(fields, keywords.map(|keyword| Some(path(keyword).into())));
}

/// Matches Keepalived 2.2.7, as observed through its FIFO.
#[test]
fn members_inherit_notify_priority_changes_from_their_group() {
    let is_reported = |global: &str, group: &str, member: &str| {
        let instance = |name: &str, id: u8, line: &str| {
            format!(
                "vrrp_instance {name} {{\n interface eth0\n virtual_router_id {id}\n {line}\n \
                 virtual_ipaddress {{\n 192.0.2.{id}/24\n }}\n}}\n"
            )
        };
        let lowered = read(&format!(
            "global_defs {{\n {global}\n}}\nvrrp_sync_group G {{\n group {{\n A\n B\n }}\n {group}\n}}\n{}{}",
            instance("A", 5, member),
            instance("B", 6, ""),
        ));
        lowered.model.vrrp[0].notify_priority_changes
    };
    assert!(is_reported("", "notify_priority_changes", ""));
    assert!(is_reported("vrrp_notify_priority_changes", "", ""));
    assert!(!is_reported("vrrp_notify_priority_changes", "notify_priority_changes off", ""));
    assert!(!is_reported("", "notify_priority_changes", "notify_priority_changes off"));
    assert!(is_reported("", "notify_priority_changes off", "notify_priority_changes"));
}

#[test]
fn suffix_after_a_number_is_ignored() {
    let text = |script: &str, weight: &str| {
        let tracking = router(&format!("track_interface {{\n eth1 weight {weight}\n }}"));
        format!("vrrp_script s {{\n script /bin/true\n {script}\n}}\n{tracking}")
    };
    let written = read(&text("interval 5s\n timeout 4s\n weight -20;\n fall 2//twice", "-9.5"));
    assert_eq!(codes(&written), [Language::BadNumber; 5]);
    assert_eq!(
        written.model,
        read(&text("interval 5\n timeout 4\n weight -20\n fall 2", "-9")).model
    );
    // A node with Keepalived ignores these lines, and both must agree.
    let (ignored, _) = instance("priority 150;\n advert_int 2s");
    assert_eq!((ignored.priority.get(), ignored.advert_interval), (100, Duration::from_secs(1)));
}

#[test]
fn mac_with_trailing_colon_and_native_ipv6_are_accepted() {
    assert_eq!(instance("use_vmac 02:00:00:00:07:"), instance("use_vmac 02:00:00:00:07:05"));
    let text = "vrrp_instance V {\n interface eth0\n virtual_router_id 5\n native_ipv6\n no_virtual_ipaddress\n}\n";
    assert_eq!(read(text).model.vrrp[0].family, Family::V6);
}

#[test]
fn later_state_backup_does_not_override_master() {
    let (twice, reported) = instance("state MASTER\n state BACKUP");
    assert_eq!((twice.state_master, twice.priority.get()), (true, 255));
    assert_eq!(reported, [Language::Conflict]);
}

#[test]
fn a_range_may_have_one_address() {
    let lowered = read("virtual_server_group g {\n 192.0.2.1-192.0.2.1 80\n}\n");
    assert_eq!(lowered.model.virtual_server_groups[0].entries.len(), 1);
}

#[test]
fn duplicate_script_and_extra_block_argument_do_not_block_a_reload() {
    let script = "vrrp_script s {\n script /bin/true\n}\n";
    for text in [&*script.repeat(2), "global_defs lb1 {\n}\n"] {
        let lowered = read(text);
        assert_eq!((lowered.diagnostics.len(), codes(&lowered)), (1, vec![]), "{text}");
    }
}

#[test]
fn real_server_without_a_block_is_accepted() {
    let text = "virtual_server 192.0.2.1 80 {\n real_server 192.0.2.9 80\n}\n";
    let lowered = lower(&load_text(text, &Options::default()).tree, &BuiltinNames);
    assert_eq!(lowered.model.virtual_servers[0].real_servers.len(), 1);
}

#[test]
fn a_caret_in_an_include_leaves_files_out() {
    let files = MemoryFiles::new()
        .with("/main", "include /d/[^_]*\n")
        .with("/d/a", router("priority 7"))
        .with("/d/_a", router("priority 8"));
    let loaded = load(&files, "/main".as_ref(), &Options::default());
    assert_eq!(lower(&loaded.tree, &BuiltinNames).model.vrrp[0].priority.get(), 7);
}

#[test]
fn time_may_have_a_seconds_suffix() {
    let lowered = read("vrrp_script s {\n script /bin/true\n timeout 5sec\n}\n");
    assert_eq!(lowered.model.scripts[0].timeout, Duration::from_secs(5));
}

/// Matches the passwords that Keepalived 2.2.7 sends.
#[test]
fn only_quotes_protect_a_comment_character_in_a_password() {
    let sent = |password: &str| {
        let lines = format!("authentication {{\n auth_type PASS\n auth_pass {password}\n }}");
        instance(&lines).0.auth.clone()
    };
    for password in [r"ab\#cd", r"ab\!cd", "ab${_HASH}cd"] {
        assert_eq!(sent(password), sent("ab"), "{password}");
    }
    assert_ne!(sent("\"ab#cd\""), sent("ab"));
    assert_eq!(sent("\"ab${_HASH}cd\""), sent("\"ab#cd\""));
}

/// Matches the passwords that Keepalived 2.2.7 sends.
#[test]
fn a_backslash_at_the_end_of_a_password_belongs_to_it() {
    let sent = |line: &str| {
        instance(&format!("authentication {{\n auth_type PASS\n {line}\n }}")).0.auth.clone()
    };
    // Only eight bytes count.
    let whole = sent(r"auth_pass 1234567\9");
    for line in [r"auth_pass 1234567\", r"auth_pass 1234567\ # x", r"@^other auth_pass 1234567\"] {
        assert_eq!(sent(line), whole, "{line}");
    }
    assert_eq!(sent(r"auth_pass 123456\\"), sent(r"auth_pass 123456\\9"));
    assert_ne!(sent("auth_pass 1234567"), whole);
}

/// Keepalived treats the word as an unknown keyword, and starts.
#[test]
fn backslash_after_a_keyword_is_not_fatal() {
    let loaded = load_text(&router("notify_fault \\\n /bin/n"), &Options::default());
    let lowered = lower(&loaded.tree, &BuiltinNames);
    assert_eq!(codes(&lowered), [Language::UnknownKeyword; 2]);
}

#[test]
fn a_sync_group_with_a_name_of_two_words_is_not_used() {
    let lowered = read(&(router("") + "vrrp_sync_group my group {\n group {\n V\n }\n}\n"));
    assert!(lowered.model.sync_groups.is_empty());
    assert_eq!(codes(&lowered), [Language::ExtraWords]);
}
