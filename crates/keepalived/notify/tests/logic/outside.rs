//! A failed lookup keeps its last good value.

use keepalived_conf::model::outside::{AclEntries, Kind, Metadata, MetadataError, UserEntry};
use keepalived_conf::model::{HostData, Model};
use standfast_notify::outside::{Queries, QueryResults};
use standfast_notify::resolve::Resolver;
use standfast_notify::settings::ScriptCommand;

const NOBODY: u32 = 65_534;

fn model(global: &str, script: &str) -> Model {
    let text = format!(
        "global_defs {{\n{global}\n}}\nvrrp_script c {{\n script {script}\n}}\n\
         vrrp_instance A {{\n interface eth0\n virtual_router_id 51\n version 3\n \
         auth_hmac {{\n key 1 file:/etc/key\n }}\n}}\n"
    );
    model_of(&text)
}

fn model_of(text: &str) -> Model {
    let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
    keepalived_conf::lower::lower(&loaded.tree, &keepalived_conf::lower::BuiltinNames).model
}

/// A machine with these programs and the user `nobody`.
fn machine(programs: &[&str]) -> HostData {
    let mut out = HostData {
        search_path: vec!["/bin".into(), "/sbin".into()],
        current_dir: "/".into(),
        ..HostData::default()
    };
    let entry = |kind| {
        Ok(Metadata {
            kind,
            uid: 0,
            gid: 0,
            mode: 0o755,
            listed: AclEntries::default(),
            is_bare_text: false,
        })
    };
    for directory in ["/", "/bin", "/sbin"] {
        out.files.insert(directory.into(), entry(Kind::Directory));
    }
    for name in ["/bin/check", "/sbin/check"] {
        let exists = programs.contains(&name);
        out.files.insert(
            name.into(),
            if exists { entry(Kind::File) } else { Err(MetadataError::Missing) },
        );
    }
    out.users.insert("nobody".into(), user(NOBODY));
    out.users.insert("root".into(), user(0));
    out.users.insert("keepalived_script".into(), None);
    out.keys.insert("/etc/key".into(), Ok(keepalived_conf::model::Secret::new(*b"key")));
    out
}

fn user(id: u32) -> Option<UserEntry> {
    Some(UserEntry { uid: id, gid: id, groups: Vec::new() })
}

fn settle(
    model: &Model,
    now: &HostData,
    before: &HostData,
) -> (QueryResults, Option<ScriptCommand>) {
    let settled = Queries::of(model).merge_results(now, before);
    let command = Resolver::new(model, &settled.outside).resolve(
        "script",
        &model.scripts[0].script,
        &mut Vec::new(),
    );
    (settled, command)
}

/// The user and group that run the script.
fn ids(command: &Option<ScriptCommand>) -> Option<(u32, u32)> {
    command.as_ref()?.run_as.as_ref().map(|run_as| (run_as.uid, run_as.gid))
}

#[test]
fn temporarily_missing_script_is_assumed_to_exist() {
    let model = model("script_user nobody", "/bin/check");
    let (present, missing) = (machine(&["/bin/check"]), machine(&[]));
    let (settled, command) = settle(&model, &present, &HostData::default());
    assert!(!settled.is_incomplete() && settled.kept.is_empty(), "{settled:?}");
    assert_eq!(ids(&command), Some((NOBODY, NOBODY)));
    let (settled, kept) = settle(&model, &missing, &settled.outside);
    assert_eq!(kept, command);
    assert!(settled.is_incomplete() && settled.kept.len() == 1, "{settled:?}");
    // And again, for the next reload.
    assert_eq!(settle(&model, &missing, &settled.outside).1, command);
    // A script that never existed is not assumed to exist.
    let (settled, command) = settle(&model, &missing, &HostData::default());
    assert!(settled.is_incomplete() && command.is_none());
    let check = &settled.unusable[0];
    assert_eq!(
        (&*check.what, &*check.why),
        ("the check /bin/check cannot be run", "/bin/check does not exist")
    );
}

#[test]
fn missing_untracked_script_is_marked_unused() {
    for (tracked, is_used) in [("", false), ("track_script {\n c\n }", true)] {
        let text = format!(
            "vrrp_script c {{\n script /bin/check\n user root\n}}\n\
             vrrp_instance A {{\n interface eth0\n virtual_router_id 51\n {tracked}\n}}\n"
        );
        let (settled, _) = settle(&model_of(&text), &machine(&[]), &HostData::default());
        assert!(matches!(&settled.unusable[..], [it] if it.is_used == is_used), "{settled:?}");
    }
}

#[test]
fn a_user_who_cannot_be_looked_up_stays_and_is_not_replaced_by_root() {
    for (global, name) in [("script_user nobody", "nobody"), ("", "keepalived_script")] {
        let model = model(global, "/bin/check");
        let mut before = machine(&["/bin/check"]);
        before.users.insert(name.into(), user(NOBODY));
        let mut unknown = before.clone();
        unknown.users.insert(name.into(), None);
        let mut silent = before.clone();
        silent.users.clear();
        for now in [&unknown, &silent] {
            let (settled, command) = settle(&model, now, &before);
            assert_eq!(ids(&command), Some((NOBODY, NOBODY)), "{name}");
            assert!(settled.is_incomplete() && settled.kept.len() == 1, "{settled:?}");
        }
        // Without an earlier result for the user, the script is not run at all.
        assert_eq!(settle(&model, &silent, &HostData::default()).1, None);
    }
}

#[test]
fn script_that_became_unsafe_is_refused() {
    let model = model("script_user root\nenable_script_security", "/bin/check");
    let before = machine(&["/bin/check"]);
    assert!(settle(&model, &before, &HostData::default()).1.is_some());
    let mut now = before.clone();
    let check = Metadata {
        kind: Kind::File,
        uid: 0,
        gid: 0,
        mode: 0o777,
        listed: AclEntries::default(),
        is_bare_text: false,
    };
    now.files.insert("/bin/check".into(), Ok(check));
    assert_eq!(settle(&model, &now, &before).1, None);
}

#[test]
fn a_program_that_has_moved_is_found() {
    let model = model("script_user nobody", "check");
    let (before, now) = (machine(&["/bin/check"]), machine(&["/sbin/check"]));
    let (settled, command) = settle(&model, &now, &before);
    assert_eq!(command.unwrap().program, std::path::Path::new("/sbin/check"));
    assert!(!settled.is_incomplete(), "{settled:?}");
}

#[test]
fn temporarily_missing_key_is_kept() {
    let model = model("script_user nobody", "/bin/check");
    let before = machine(&["/bin/check"]);
    let mut now = before.clone();
    now.keys.insert("/etc/key".into(), Err("gone".into()));
    let (settled, _) = settle(&model, &now, &before);
    assert_eq!(settled.outside.keys, before.keys);
    assert!(settled.is_incomplete() && settled.kept[0].contains("gone"), "{settled:?}");
    assert!(settle(&model, &now, &HostData::default()).0.outside.key("/etc/key".as_ref()).is_err());
}

#[test]
fn real_system_is_queried() {
    let model = model("script_user root", "/bin/sh");
    let mut found = HostData::default();
    Queries::of(&model).run(|known| found = known.clone());
    let (settled, command) = settle(&model, &found, &HostData::default());
    assert!(command.is_some(), "{settled:?}");
    assert!(settled.is_incomplete(), "/etc/key does not exist");
}

#[test]
fn a_fifo_that_names_no_owner_belongs_to_the_user_of_scripts() {
    for (global, default_user, expected) in [
        ("notify_fifo /run/f", None, None),
        ("notify_fifo /run/f", Some(990), Some(990)),
        ("script_user nobody\nnotify_fifo /run/f", Some(990), Some(NOBODY)),
        ("script_user nobody\nnotify_fifo /run/f root", None, Some(0)),
    ] {
        // No script triggers a lookup of the user.
        let model = model(global, "/bin/check\n user root");
        let mut now = machine(&["/bin/check"]);
        now.users.insert("keepalived_script".into(), default_user.and_then(user));
        let (settled, _) = settle(&model, &now, &HostData::default());
        let fifo = model.global.notify_fifo.as_ref().unwrap();
        let config = Resolver::new(&model, &settled.outside).fifo(&model, fifo, &mut Vec::new());
        assert_eq!(config.owner, expected.map(|id| (id, id)), "{global}");
    }
}

#[test]
fn only_its_owner_may_write_to_a_fifo() {
    let model = model("umask 000\nnotify_fifo /run/f", "/bin/check");
    let fifo = model.global.notify_fifo.as_ref().unwrap();
    let config = Resolver::new(&model, &machine(&[])).fifo(&model, fifo, &mut Vec::new());
    assert_eq!(config.mode, 0o644);
}
