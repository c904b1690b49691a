//! SIGHUP: a valid file is applied, and an invalid one changes nothing.

use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::Test;
use crate::secrets::on_terminal;
use crate::stage::{CONFIG, CONFIG_PATH, LIMIT, Stage, VIP, deny, send, text, until};

pub(crate) const TESTS: &[Test] = &[
    ("valid_file_applies_only_the_difference", good),
    ("a_bad_file_changes_nothing", bad),
    ("the_last_included_file_can_be_removed", last_included),
    ("a_failed_check_is_run_again_at_once", failed_check),
    ("a_removed_instance_with_the_name_of_its_group_has_its_own_scripts", same_name_as_group),
    ("instances_that_swap_their_names_keep_their_histories", swapped_names),
    ("a_vmac_stays_when_an_earlier_instance_is_added_or_removed", kept_vmac),
    ("errors_tolerated_at_start_are_tolerated_at_reload", old_mistakes),
    ("errors_tolerated_at_start_do_not_block_a_rollback", rollback),
    ("a_query_that_cannot_be_watched_leaves_no_process", unwatched_query),
    ("rapid_reloads_end_with_the_last_file", storm),
    ("each_configuration_is_saved", saved),
    ("unchangeable_settings_are_refused", unchangeable),
    ("reload_command_reports_the_changes_and_the_result", command),
    ("a_dry_run_notices_other_secrets", other_secrets),
    ("a_second_token_in_place_of_its_file_is_refused", second_token),
    ("a_plan_finds_included_files_however_they_are_named", planned_includes),
    ("reload_check_config_and_reload_file_are_written", check_log),
    ("reload_time_file_schedules_a_reload", at_a_time),
    ("newly_tracked_failure_applies_immediately", tracks_what_is_down),
    ("the_umask_follows_the_file", |stage| umask(stage, &[], [0o077, 0o027])),
    ("the_umask_of_the_command_line_takes_precedence", |stage| {
        umask(stage, &["-u", "022"], [0o022; 2]);
    }),
];

const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 101));

fn with_other() -> String {
    CONFIG.replace("100.100/24\n", "100.100/24\n 198.51.100.101/24\n")
}

fn kept_vmac(stage: &mut Stage) {
    let alone = CONFIG.replace("version 3", "version 3\n use_vmac");
    let six = alone.replace("instance A", "instance B").replace("198.51.100.100/24", "fe80::9/64");
    let both = format!("{six}{alone}");
    stage.start(&both);
    let reload = || assert!(stage.run("standfast", &["reload"]).status.success());
    for config in [&alone, &both, &format!("{alone}{six}")] {
        stage.write(CONFIG_PATH, config);
        reload();
        let role = stage.wait_pid("/run/vrrp.pid");
        send(role, Signal::SIGKILL);
        let is_new = || stage.wait_pid("/run/vrrp.pid") != role;
        until("another process", is_new);
    }
    reload();
    let held = stage.lab.node(1).command("ip -4 address show vrrp1.51").expect("its VMAC");
    assert!(held.contains("198.51.100.100"), "{held}");
    assert_eq!(stage.removals(), 0);
}

fn unwatched_query(stage: &mut Stage) {
    stage.start(CONFIG);
    let supervisor = stage.wait_pid("/run/keepalived.pid");
    let shortage = deny(supervisor, "epoll_ctl");
    stage.reload(&CONFIG.replace("version 3", "version 3\n notify /bin/true"));
    stage.wait_line("cannot look up scripts");
    drop(shortage);

    let role = stage.wait_pid("/run/vrrp.pid").to_string();
    let path = format!("/proc/{supervisor}/task/{supervisor}/children");
    let is_alone = || (std::fs::read_to_string(&path).ok()?.trim() == role).then_some(());
    until("no other child", is_alone);
}

fn swapped_names(stage: &mut Stage) {
    let failing = CONFIG.replace("id 51", "id 52").replace("100.100/", "100.101/");
    let failing = failing.replace("state BACKUP", "track_script {\n no\n }");
    let config = |good, bad| {
        let named =
            |text: &str, name: &str| text.replace("instance A", &format!("instance {name}"));
        let script = "vrrp_script no {\n script /bin/false\n}\n";
        format!("{script}{}{}", named(CONFIG, good), named(&failing, bad))
    };
    stage.start(&config("A", "B"));
    stage.wait_line("(B) Entering FAULT STATE");
    let since = stage.reload(&config("B", "A"));
    stage.wait_line_since("Reload complete", since);
    let assert_histories = || {
        for (name, state) in [("A", "Entering FAULT"), ("B", "Entering MASTER")] {
            let output = stage.query(&["explain", name]).to_string();
            assert!(output.contains(state), "{output}");
        }
    };
    assert_histories();
    send(stage.wait_role(None), Signal::SIGKILL);
    stage.wait_line_since("Startup complete", since);
    assert_histories();
}

fn last_included(stage: &mut Stage) {
    let main = "include /run/more/*.conf\n";
    stage.write("/run/more/a.conf", CONFIG);
    stage.start(main);
    stage.write("/run/more/a.conf", "");
    let since = stage.reload(main);
    stage.wait_line_since("Reload refused", since);
    stage.lab.node(1).command("rm /run/more/a.conf").expect("rm");
    stage.reload(main);
    stage.wait_no_vip();
}

fn failed_check(stage: &mut Stage) {
    let config = format!(
        "vrrp_script c {{\n script \"/bin/test -e /run/fixed\"\n user root\n interval 600\n}}\n{}",
        CONFIG.replace("priority", "track_script {\n c\n }\n priority")
    );
    stage.launch(&config, &[]);
    stage.wait_line("Entering FAULT STATE");
    stage.write("/run/fixed", "");
    stage.reload(&config);
    stage.wait_vip();
}

fn same_name_as_group(stage: &mut Stage) {
    let deleted = "notify_deleted \"/bin/touch /run/deleted\" root\n priority";
    let group = "vrrp_sync_group A {\n group {\n A\n }\n}\n";
    stage.start(&(CONFIG.replace("priority", deleted) + group));
    stage.reload(&CONFIG.replace(" A ", " B ").replace("id 51", "id 52"));
    until("notify_deleted runs", || stage.exists("/run/deleted"));
}

fn good(stage: &mut Stage) {
    stage.start(CONFIG);
    let since = stage.reload(&with_other());
    stage.wait_line_since("Reload complete", since);
    let added = stage.lab.wait_address(1, OTHER, true, since, LIMIT);
    assert!(added.is_some(), "the new address was not added");
    let since = stage.reload(CONFIG);
    stage.wait_line_since("Reload complete", since);
    let removed = stage.lab.wait_address(1, OTHER, false, since, LIMIT);
    assert!(removed.is_some(), "the address is still there");
    assert_eq!(stage.removals(), 0);
    let zeros = stage.lab.adverts(1, Duration::ZERO);
    assert!(zeros.iter().all(|(_, advert)| advert.priority == 200));
}

/// The file has 077, and then 027. Scripts get the umask of the processes.
fn umask(stage: &mut Stage, options: &[&str], expected: [u32; 2]) {
    let config =
        |mask| format!("global_defs {{\n umask {mask}\n notify_fifo /run/fifo\n}}\n{CONFIG}");
    let assert_umask = |stage: &Stage, mask: u32| {
        for pid in [stage.wait_pid("/run/keepalived.pid"), stage.wait_role(None)] {
            let status =
                std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a running process");
            assert!(status.contains(&format!("Umask:\t{mask:04o}")), "{status}");
        }
        let fifo = || stage.lab.node(1).outer_path("/run/fifo").metadata().ok();
        let matching = || fifo().filter(|it| it.permissions().mode() & 0o777 == 0o644 & !mask);
        until("the FIFO has its mode", || matching().ok_or_else(|| format!("{:?}", fifo())));
    };
    stage.launch(&config("077"), options);
    stage.wait_line("Startup complete");
    assert_umask(stage, expected[0]);
    let since = stage.reload(&config("027"));
    stage.wait_line_since("Reload complete", since);
    assert_umask(stage, expected[1]);
}

/// The instance tracks one thing after another, all of which are down.
fn tracks_what_is_down(stage: &mut Stage) {
    stage.lab.node(1).command("ip link add down0 type veth peer name down1").expect("ip");
    let config = |session: &str, tracker: &str, tracked: &str| {
        let tracks = format!("version 3\n {tracker} {{\n {tracked}\n }}");
        format!(
            "static_routes {{\n 203.0.113.0/24 dev down0\n}}\n\
             bfd_instance {session} {{\n neighbor_ip 198.51.100.9\n}}\n{}",
            CONFIG.replace("version 3", &tracks)
        )
    };
    stage.launch(&config("old", "track_bfd", "old"), &["-D"]);
    stage.wait_line("Startup complete");
    stage.wait_line("Entering FAULT STATE");
    for config in [
        config("new", "track_bfd", "new"),
        // No instance tracked this interface in the previous configuration.
        config("new", "track_interface", "down0"),
        config("new", "track_interface", "down1"),
        config("new", "track_bfd", "new"),
    ] {
        let since = stage.reload(&config);
        stage.wait_line_since("Reload complete", since);
        assert_eq!(stage.lines("Entering BACKUP STATE"), 0, "{config}");
    }
}

fn bad(stage: &mut Stage) {
    stage.start(CONFIG);
    let role = stage.wait_role(None);
    let twice = format!("{CONFIG}{}", CONFIG.replace("instance A", "instance B"));
    let cases = [
        CONFIG.replace(" 51", " 999"),
        CONFIG.replace(" 51", ""),
        CONFIG.replace("eth0", "eth7"),
        CONFIG.replace("100.100", "100.300"),
        CONFIG.replace("priority 200", "priority 999"),
        CONFIG.replace("priority 200", "prioritty 200"),
        CONFIG.trim_end().trim_end_matches('}').to_owned(),
        twice,
        String::new(),
        "# nothing but a comment\n".to_owned(),
    ];
    for config in cases {
        let since = stage.reload(&config);
        stage.wait_line_since("Reload refused", since);
    }
    std::fs::remove_file(stage.lab.node(1).outer_path(CONFIG_PATH)).expect("an existing file");
    let since = stage.lab.now();
    stage.daemon().reload();
    stage.wait_line_since("Reload refused", since);
    let refused = &stage.query(&["status"])["node"]["config_generation"];
    assert_eq!(refused, 1);
    assert_eq!(stage.lines("Reload complete"), 0);
    assert_eq!(stage.wait_role(None), role);
    assert_eq!(stage.removals(), 0);
    // A valid file is accepted afterwards.
    let since = stage.reload(&with_other());
    assert!(stage.lab.wait_address(1, OTHER, true, since, LIMIT).is_some());
}

fn old_mistakes(stage: &mut Stage) {
    // Keepalived starts despite these errors and so does Standfast, so a reload must accept them too.
    let mistake = |config: &str| {
        let config = config.replace("100.100/24\n", "100.100/24\n 198.51.100.300/24\n");
        format!("frobnicate yes\n{config}")
    };
    stage.start(&mistake(CONFIG));
    let since = stage.reload(&mistake(&with_other()));
    stage.wait_line_since("Reload complete", since);
    assert!(stage.lab.wait_address(1, OTHER, true, since, LIMIT).is_some());
}

fn rollback(stage: &mut Stage) {
    let old = format!(
        "frobnicate yes\nvrrp_script c {{\n script /run/none.sh\n user root\n}}\n{}{}",
        CONFIG.replace("priority", "track_script {\n c\n }\n priority"),
        CONFIG.replace("instance A", "instance B").replace("eth0", "eth7").replace(".100/", ".7/")
    );
    stage.start(&old);
    // Two files without the old errors, but each with a wrong address.
    for wrong in [".10/", ".110/"] {
        let since = stage.reload(&CONFIG.replace(".100/", wrong));
        stage.wait_line_since("Reload complete", since);
    }
    stage.wait_no_vip();
    assert!(stage.run("standfast", &["upgrade"]).status.success());
    stage.write("/run/old.conf", &old);
    let plan = stage.run("standfast", &["plan", "/run/old.conf"]);
    assert!(String::from_utf8_lossy(&plan.stderr).contains("are accepted, though"));
    let since = stage.reload(&old);
    assert!(stage.lab.wait_address(1, VIP, true, since, LIMIT).is_some());
}

fn storm(stage: &mut Stage) {
    stage.start(CONFIG);
    for _ in 0..20 {
        stage.daemon().reload();
    }
    let since = stage.reload(&with_other());
    assert!(stage.lab.wait_address(1, OTHER, true, since, LIMIT).is_some());
    assert_eq!(stage.removals(), 0);
    assert_eq!(stage.stop(), 0);
}

fn saved(stage: &mut Stage) {
    let config = format!("global_defs {{\n config_save_dir /run/saved\n}}\n{CONFIG}");
    stage.start(&config);
    let since = stage.reload(&config);
    stage.wait_line_since("Reload complete", since);
    // The supervisor saves the file after it has sent it to the roles.
    let both = || {
        let files = std::fs::read_dir(stage.lab.node(1).outer_path("/run/saved")).ok()?;
        let texts = files.flatten().filter_map(|file| std::fs::read_to_string(file.path()).ok());
        (texts.collect::<Vec<_>>() == [config.as_str(), &config]).then_some(())
    };
    until("both files are saved", both);

    stage.write("/run/part.conf", CONFIG);
    let since = stage.reload(&config.replace(CONFIG, "include /run/part.conf\n"));
    stage.wait_line_since("Reload complete", since);
    let included = || {
        let files = std::fs::read_dir(stage.lab.node(1).outer_path("/run/saved")).ok()?;
        let mut texts = files.flatten().filter_map(|it| std::fs::read_to_string(it.path()).ok());
        texts.find(|it| it.starts_with("# /run/part.conf\n") && it.contains(CONFIG))
    };
    until("the included file is saved", included);
}

fn unchangeable(stage: &mut Stage) {
    stage.start(CONFIG);
    for word in ["instance", "net_namespace"] {
        let since = stage.reload(&format!("{word} blue\n{CONFIG}"));
        stage.wait_line_since(&format!("{word} cannot be changed"), since);
    }
    assert!(stage.lab.holds(1, VIP));
}

fn at_a_time(stage: &mut Stage) {
    const FILE: &str = "/run/at/reload";
    let config = |more: &str, text: &str| {
        format!("global_defs {{\n reload_time_file {FILE}\n {more}\n}}\n{text}")
    };
    let schedule_soon = |stage: &Stage| {
        let at = sys::clock::unix_now().as_secs() + 2;
        let text = format!("{:02}:{:02}:{:02}Z\n", at / 3600 % 24, at / 60 % 60, at % 60);
        stage.write(FILE, &text);
        stage.wait_line("Reload scheduled for");
    };
    stage.start(&config("", CONFIG));
    stage.write(CONFIG_PATH, &config("reload_repeat", &with_other()));
    // The file's directory is created after the daemon has started.
    std::fs::create_dir(stage.lab.node(1).outer_path("/run/at")).expect("a directory");
    let since = stage.lab.now();
    schedule_soon(stage);
    stage.wait_line_since("Reload complete", since);
    assert!(stage.lab.wait_address(1, OTHER, true, since, LIMIT).is_some());
    assert!(!stage.exists(FILE), "a one-time schedule is removed");
    let since = stage.lab.now();
    schedule_soon(stage);
    stage.wait_line_since("Reload complete", since);
    assert!(stage.exists(FILE), "a repeating schedule is kept");
    std::fs::remove_file(stage.lab.node(1).outer_path(FILE)).expect("an existing file");
    stage.wait_line_since("Scheduled reload cancelled", since);
}

fn command(stage: &mut Stage) {
    let run = |stage: &Stage, words: &[&str]| {
        let output = stage.run("standfast", words);
        let printed = text(&output.stdout) + &text(&output.stderr);
        (output.status.code(), printed)
    };
    stage.start(&format!("{CONFIG}nonsense\n"));
    // An error that the loaded file already has is tolerated.
    stage.write(CONFIG_PATH, &format!("{}nonsense\n", with_other()));
    let (code, plan) = run(stage, &["plan", CONFIG_PATH]);
    assert!(code == Some(2) && plan.contains("198.51.100.101 is new"), "{plan}");
    stage.write(CONFIG_PATH, &with_other());
    let (code, difference) = on_terminal(stage, "reload --dry-run");
    assert!(code == Some(0) && difference.contains("\n+ 198.51.100.101/24\n"), "{difference}");
    assert_eq!(stage.lines("Reload complete"), 0);
    assert!(run(stage, &["explain", "198.51.100.100"]).1.starts_with("A is "));
    let (code, done) = on_terminal(stage, "reload");
    assert!(code == Some(0) && done.contains("reloaded (generation 2)"), "{done}");
    assert!(done.contains("\n+ 198.51.100.101/24\n"), "{done}");
    assert!(stage.lab.wait_address(1, OTHER, true, Duration::ZERO, LIMIT).is_some());
    stage.write(CONFIG_PATH, &CONFIG.replace("priority 200", "prioritty 200"));
    for words in [&["plan", CONFIG_PATH][..], &["reload", "--dry-run"], &["reload"]] {
        let (code, refused) = run(stage, words);
        assert!(code == Some(1) && refused.contains("unknown keyword `prioritty`"), "{refused}");
    }
    assert_eq!(stage.query(&["status"])["node"]["config_generation"], 2);
    // The commands also report problems on the machine: a check that is temporarily missing, and a misspelt one.
    let check = |path: &str| {
        let script = format!("vrrp_script c {{\n script {path}\n user root\n}}\n");
        script + &CONFIG.replace("priority", "track_script {\n c\n }\n priority")
    };
    stage.write("/run/check.sh", "#!/bin/sh\nexit 0\n");
    stage.write(CONFIG_PATH, &check("/run/check.sh"));
    let (code, done) = run(stage, &["reload"]);
    assert!(code == Some(0) && !done.contains('!'), "{done}");
    std::fs::remove_file(stage.lab.node(1).outer_path("/run/check.sh")).expect("an existing file");
    for words in [&["reload", "--dry-run"][..], &["reload"]] {
        let (code, warned) = run(stage, words);
        assert!(code == Some(0) && warned.contains("! /run/check.sh: it does not"), "{warned}");
    }
    // A missing script that was accepted while nothing tracked it is refused once it is tracked.
    stage.write(CONFIG_PATH, &check("/run/chek.sh").replace("track_script {\n c\n }\n", ""));
    let (code, done) = run(stage, &["reload"]);
    assert_eq!(code, Some(0), "{done}");
    stage.write(CONFIG_PATH, &check("/run/chek.sh"));
    for words in [&["reload", "--dry-run"][..], &["reload"]] {
        let (code, refused) = run(stage, words);
        assert!(code == Some(1) && refused.contains("chek.sh does not exist"), "{refused}");
    }
}

fn other_secrets(stage: &mut Stage) {
    let instance =
        CONFIG.replace("version 3", "authentication {\n auth_type PASS\n auth_pass first-one\n }");
    let instance =
        instance.replace("advert_int 0.1", "notify_stop \"/bin/true --password=second\" root");
    let config = format!("global_defs {{\n webhook http://127.0.0.1:9/third\n}}\n{instance}");
    stage.launch(&config, &[]);
    stage.wait_line("Startup complete");
    for (from, to, expected) in [
        ("first-one", "geheim-one", "! vrrp_instance A: authentication changes"),
        ("second", "geheim", "~ vrrp_instance A: notify_stop "),
        (
            "third",
            "geheim",
            "~ global_defs: `webhook http://127.0.0.1:9/***`: the hidden value changes",
        ),
        // Only the first eight bytes are used.
        ("first-one", "first-onx", "nothing would change"),
    ] {
        stage.write(CONFIG_PATH, &config.replace(from, to));
        let (_, output) = on_terminal(stage, "reload --dry-run");
        assert_eq!(output.matches(expected).count(), 1, "{output}");
        assert_eq!(
            output.contains("geheim"),
            from == "second",
            "only passwords are masked: {output}"
        );
    }
}

fn second_token(stage: &mut Stage) {
    let config = |more| format!("global_defs {{\n api_read_token geheim1\n{more}}}\n{CONFIG}");
    stage.start(&config(""));
    stage.write(CONFIG_PATH, &config(" api_token geheim2\n"));
    let output = stage.run("standfast", &["reload"]);
    let printed = text(&output.stdout) + &text(&output.stderr);
    let (_, reason) = printed.split_once("refused").expect("a refusal");
    assert!(reason.contains("of api_token") && !reason.contains("geheim"), "{printed}");
    assert_eq!(stage.lines("geheim"), 0);
}

fn planned_includes(stage: &mut Stage) {
    stage.write("/run/a.part", CONFIG);
    stage.start("include ./*.part\n");
    stage.write("/run/a.part", &with_other());
    stage.write("/run/new.conf", "include *.part\n");
    stage.write("/run/up.conf", "include ../run/a.part\n");
    for file in [CONFIG_PATH, "new.conf", "/run/up.conf"] {
        let output = text(&stage.run("standfast", &["plan", file]).stdout);
        assert!(
            output.starts_with("+ vrrp_instance A: 198.51.100.101 is new\n"),
            "{file}: {output}"
        );
    }
}

fn check_log(stage: &mut Stage) {
    let config = format!(
        "global_defs {{\n reload_check_config /run/check.log\n reload_file /run/reloading\n}}\n\
         {CONFIG}"
    );
    stage.start(&config);
    let since = stage.reload(&config.replace(" 51", " 999"));
    stage.wait_line_since("Reload refused", since);
    assert!(stage.lab.read(1, "/run/check.log").contains("virtual_router_id"));
    // The reload file exists during the reload, and is removed when it ends, even if the new configuration names
    // another.
    let since = stage.reload(&config.replace("/run/reloading", "/run/other"));
    stage.wait_line_since("Reload complete", since);
    assert!(!stage.lab.read(1, "/run/check.log").contains("virtual_router_id"));
    until("the former file is removed", || !stage.exists("/run/reloading"));
}
