//! Scripts, files and processes that are tracked: their weights and their users.

use super::*;

#[test]
fn arguments_of_a_process_are_compared_if_there_are_any() {
    let matched = |lines: &str| {
        let lowered = read(&format!("vrrp_track_process p {{\n process {lines}\n}}\n"));
        lowered.model.track_processes[0].param_match
    };
    assert_eq!(matched("sleep"), None);
    assert_eq!(matched("sleep 100"), Some(ParamMatch::Exact));
    assert_eq!(matched("sleep 100\n param_match partial"), Some(ParamMatch::Partial));
}

#[test]
fn weights_of_references() {
    let text = "vrrp_script a {\n script /bin/true\n weight 5 reverse\n}\n".to_owned()
        + &router(
            "track_script {\n a weight -9\n }\ntrack_interface {\n eth1 weight 500\n eth2 weight 4 reverse\n eth0\n eth3 weight=5\n }",
        );
    let lowered = read(&text);
    let tracks = &lowered.model.vrrp[0].tracks;
    let script = tracks.scripts[0].weight;
    assert_eq!((script.value, script.reverse), (-9, true));
    let names: Vec<_> = tracks.interfaces.iter().map(|t| (&*t.name, t.weight.value)).collect();
    assert_eq!(names, [("eth1", 0), ("eth2", 4)]);
    assert_eq!(
        codes(&lowered),
        [Language::OutOfRange, Language::UnknownOption, Language::NoEffect]
    );
}

#[test]
fn reference_that_keepalived_ignores_is_not_tracked() {
    let defined = "vrrp_script a {\n script /bin/true\n}\ntrack_file f {\n file /run/f\n}\n";
    for (list, line, is_tracked) in [
        ("track_interface", "eth1 reverse", false),
        ("track_script", "a noreverse", false),
        ("track_script", "a reverse weight 5", false),
        ("track_file", "f weight 5 revers", false),
        ("track_file", "f weight 5 reverse please", true),
        ("track_script", "a weight 5 revers", true),
    ] {
        let lowered = read(&(defined.to_owned() + &router(&format!("{list} {{\n {line}\n }}"))));
        let tracks = &lowered.model.vrrp[0].tracks;
        let tracked = tracks.interfaces.len() + tracks.scripts.len() + tracks.files.len();
        assert_eq!((tracked, codes(&lowered).len()), (usize::from(is_tracked), 1), "{line}");
    }
}

#[test]
fn typos_in_a_tracked_file_are_read_as_in_keepalived() {
    for (defined, line) in [("weight --20", "f"), ("weight 9", "f weight high")] {
        let file =
            format!("track_file f {{\n file /run/f\n {defined}\n init_file 1 overwite\n}}\n");
        let lowered = read(&(file + &router(&format!("track_file {{\n {line}\n }}"))));
        assert_eq!(lowered.model.vrrp[0].tracks.files[0].weight.value, 0, "{defined}");
        assert_eq!(lowered.model.track_files[0].init.as_ref().map(|init| init.value), Some(1));
        assert_eq!(codes(&lowered), [Language::BadNumber; 2]);
    }
}

#[test]
fn weight_254_of_old_versions_is_clamped() {
    let script = "vrrp_script a {\n script /bin/true\n}\n".to_owned();
    let tracks = "track_script {\n a weight -254\n }\ntrack_interface {\n eth1 weight 254\n }";
    let lowered = read(&(script + &router(tracks)));
    let tracks = &lowered.model.vrrp[0].tracks;
    assert_eq!((tracks.scripts[0].weight.value, tracks.interfaces[0].weight.value), (-253, 253));
    assert_eq!(codes(&lowered), [Language::OutOfRange; 2]);
}

#[test]
fn an_owner_and_a_sync_group_ignore_weights() {
    let script = "vrrp_script a {\n script /bin/true\n weight 5\n}\ntrack_file f {\n file /run/f\n}\n\
                  track_file g {\n file /run/g\n weight 3\n}\nvrrp_track_process p {\n process haproxy\n \
                  weight 4\n}\n"
        .to_owned();
    let track = "track_script {\n a\n }\ntrack_interface {\n eth1 weight 5\n }\n\
                 track_file {\n f\n g\n }\ntrack_process {\n p\n }";
    let weights = |list: &[Tracked]| list.iter().map(|t| t.weight.value).collect::<Vec<_>>();
    let lowered = read(&(script.clone() + &router(&format!("priority 255\n{track}"))));
    let tracks = &lowered.model.vrrp[0].tracks;
    assert_eq!((tracks.all().count(), weights(&tracks.files)), (1, vec![0]), "1 is the default");
    for expected in ["`a` has a weight", "`f` has the default weight 1"] {
        assert!(
            lowered.diagnostics.iter().any(|it| it.message.starts_with(expected)),
            "{expected}"
        );
    }
    let group = |more: &str| {
        let second = router("").replace("instance V", "instance W").replace("_id 5", "_id 6");
        let text = format!(
            "{script}vrrp_sync_group G {{\n group {{\n V\n W\n nope\n }}\n{more}\n}}\n{}{second}",
            router(track)
        );
        read(&text).model
    };
    let plain = group("");
    assert_eq!(plain.sync_groups[0].members.len(), 2);
    let tracks = &plain.vrrp[0].tracks;
    assert_eq!((tracks.scripts.len(), weights(&tracks.files)), (0, vec![0]));
    // Keepalived applies these weights too, despite its warning.
    assert_eq!((weights(&tracks.interfaces), weights(&tracks.processes)), (vec![5], vec![4]));
    let weighted = group("sync_group_tracking_weight");
    assert_eq!(weighted.vrrp[0].tracks.scripts.len(), 1);
}

#[test]
fn scripts_and_their_users() {
    let text = "global_defs {\n script_user nobody:nogroup\n}\n".to_owned()
        + &router("notify \"/bin/x 'a b' c\" root\nnotify_stop /bin/y");
    let lowered = read(&text);
    let notify = &lowered.model.vrrp[0].notify;
    assert_eq!(notify.any.as_ref().unwrap().words, ["/bin/x", "a b", "c"]);
    assert_eq!(notify.any.as_ref().unwrap().user.as_ref().unwrap().user, "root");
    let inherited = notify.stop.as_ref().unwrap().user.as_ref().unwrap();
    assert_eq!((&*inherited.user, inherited.group.as_deref()), ("nobody", Some("nogroup")));
    let (i, _) = instance("notify_master \"/bin/x 'a\"");
    assert!(i.notify.master.is_none());
}

/// With weight 0 a failure of the script would cause FAULT, possibly on all nodes at once.
#[test]
fn out_of_range_script_weight_is_clamped() {
    for (written, read_as) in [(300, 253), (-255, -253)] {
        let lowered =
            read(&format!("vrrp_script a {{\n script /bin/true\n weight {written}\n}}\n"));
        assert_eq!(lowered.model.scripts[0].weight.value, read_as);
        assert_eq!(codes(&lowered), [Language::OutOfRange]);
    }
}

/// Keepalived ignores the line. With the script's own weight, which may be 0, a failure would cause FAULT on nodes that
/// never tracked the script.
#[test]
fn a_reference_whose_first_option_is_wrong_is_not_tracked() {
    let script = "vrrp_script chk {\n script /bin/true\n}\n";
    let tracked = |line: &str| {
        let lowered =
            read(&(script.to_owned() + &router(&format!("track_script {{\n {line}\n }}"))));
        (lowered.model.vrrp[0].tracks.scripts.len(), codes(&lowered))
    };
    assert_eq!(tracked("chk weight=0"), (0, vec![Language::UnknownOption]));
    assert_eq!(tracked("chk weight").0, 0);
    assert_eq!(tracked("chk weight 5 wobble"), (1, vec![Language::UnknownOption]));
}

#[test]
fn default_script_timeout_is_at_least_a_second() {
    for (lines, millis) in
        [("interval 0.2", 1000), ("interval 1.5", 1500), ("interval 0.2\n timeout 0.1", 100)]
    {
        let lowered = read(&format!("vrrp_script s {{\n script /bin/true\n {lines}\n}}\n"));
        assert_eq!(lowered.model.scripts[0].timeout, Duration::from_millis(millis), "{lines}");
    }
}

/// Counts the findings that Keepalived runs a script as a different user.
fn users_that_differ(text: &str) -> usize {
    read(text).diagnostics.iter().filter(|it| it.code.name() == "script-user-differs").count()
}

#[test]
fn user_that_keepalived_cannot_resolve_is_reported() {
    for (user, expected) in [("1", 1), ("root:root", 1), ("root 0", 1), ("root root", 0), ("u1", 0)]
    {
        for text in [
            router(&format!("notify_master /bin/x {user}")),
            format!("vrrp_script s {{\n script /bin/x\n user {user}\n}}"),
            format!("global_defs {{\n script_user {user}\n}}"),
        ] {
            assert_eq!(users_that_differ(&text), expected, "{text}");
        }
    }
}

#[test]
fn script_above_script_user_is_reported() {
    let expected = |lines: &str| users_that_differ(&format!("global_defs {{\n{lines}\n}}"));
    assert_eq!(expected("startup_script /a\nnotify_fifo_script /b\nscript_user nobody"), 2);
    assert_eq!(expected("script_user nobody\nstartup_script /a\nscript_user nobody"), 0);
    assert_eq!(expected("startup_script /a root\nscript_user nobody"), 0);
    assert_eq!(expected("startup_script /a\nscript_user root"), 0);
}
