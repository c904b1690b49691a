//! Tests of the objects without other roles: ordering, search, traps, and removal of secrets.

use std::rc::Rc;

use agentx::{Oid, Range, Value, VarBind};
use control::balancing::{Health, RealServer, Settings, VirtualServer};
use control::snapshot::{Instance, Interface, Item, Snapshot, State};
use control::{Balancing, Record, Severity, Timestamp};
use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::model::Model;
use keepalived_conf::passing::{Share, decode, encode};

use super::{Mib, MibData, Transitions, keepalived, rfc2787, rfc6527, subtrees};

const CONFIG: &str = "
global_defs {
    router_id here
    notification_email {
        one@example.com
        two@example.com
    }
    enable_snmp_vrrp
    enable_snmp_checker
    enable_snmp_rfc
    enable_traps
}
vrrp_instance A {
    interface eth0
    virtual_router_id 51
    priority 120
    authentication {
        auth_type PASS
        auth_pass hush
    }
    virtual_ipaddress {
        198.51.100.9
        198.51.100.10
    }
    notify_master \"/bin/say it\" root
}
vrrp_sync_group G {
    group {
        A
    }
}
virtual_server 198.51.100.9 80 {
    protocol TCP
    sorry_server 192.0.2.9 80
    real_server 192.0.2.1 80 {
        snmp_name first
    }
}
virtual_server fwmark 5 {
    real_server 192.0.2.1 80 {
    }
}
virtual_server fwmark 5 {
    real_server 2001:db8::1 80 {
    }
}
";

/// The configuration as the role gets it.
fn model() -> Model {
    let loaded = keepalived_conf::load_text(CONFIG, &keepalived_conf::Options::default());
    let mut bytes = Vec::new();
    encode(&lower(&loaded.tree, &BuiltinNames).model, Share::Redacted, &mut bytes).unwrap();
    assert!(!bytes.windows(4).any(|bytes| bytes == b"hush"));
    decode(&bytes).unwrap()
}

fn mib() -> Mib {
    let addresses = ["198.51.100.9", "198.51.100.10"];
    let item = |text: &str| Item { text: text.to_owned(), set: true, ..Item::default() };
    let instance = Instance {
        name: "A".to_owned(),
        state: State::Master,
        source: "198.51.100.1".parse().ok(),
        addresses: addresses.map(item).to_vec(),
        ..Instance::default()
    };
    let interface = Interface { name: "eth0".to_owned(), index: Some(3), ..Interface::default() };
    let failover =
        Snapshot { instances: vec![instance], interfaces: vec![interface], ..Snapshot::default() };
    Mib::new(MibData {
        model: Rc::new(model()),
        failover: Some(failover),
        balancing: None,
        uptime: (Timestamp::from_micros(9_000_000), 500),
    })
}

#[test]
fn walk_returns_every_object_once_and_in_order() {
    let mib = mib();
    let mut range = Range { start: Oid::from([1, 3]), included: true, end: Oid::default() };
    let mut walked: Vec<VarBind> = Vec::new();
    loop {
        let next = mib.next(&range);
        if next.value == Value::EndOfMibView {
            assert_eq!(next.name, range.start);
            break;
        }
        assert!(walked.last().is_none_or(|last| last.name < next.name), "{next:?}");
        assert_eq!(mib.get(&next.name), next.value);
        assert!(subtrees(&mib.data.model.global.snmp).iter().any(|it| next.name.starts_with(it)));
        (range.start, range.included) = (next.name.clone(), false);
        walked.push(next);
    }
    let has = |name: &[u32]| walked.iter().any(|it| it.name[..] == *name);
    // The recipient table lies between the other mail objects.
    for name in [keepalived![1, 3, 4, 0], keepalived![1, 3, 6, 0]] {
        assert_eq!(has(&name), name[11] == 6, "{name:?}");
    }
    assert!(has(&keepalived![1, 3, 5, 1, 2, 2]));
    assert!(has(&rfc2787![1, 4, 1, 2, 3, 51, 198, 51, 100, 10]));
    assert!(has(&rfc6527![1, 1, 2, 1, 2, 3, 51, 1, 198, 51, 100, 10]));
    assert!(has(&keepalived![3, 4, 1, 2, 1, 1]));
}

#[test]
fn range_ends_and_missing_objects_return_the_right_exceptions() {
    let mib = mib();
    let start = Oid::from(keepalived![2, 3, 1, 2, 1]);
    let included = Range { start: start.clone(), included: true, end: Oid::default() };
    assert_eq!(mib.next(&included).value, Value::Octets(b"A".to_vec()));
    let closed = Range { end: Oid::from(keepalived![2, 3, 1, 3]), included: false, ..included };
    assert_eq!(mib.next(&closed), VarBind { name: start, value: Value::EndOfMibView });
    assert_eq!(mib.get(&keepalived![2, 3, 1, 2, 9]), Value::NoSuchInstance);
    assert_eq!(mib.get(&keepalived![2, 3, 1, 99, 1]), Value::NoSuchObject);
}

fn event(subject: &str, kind: &str, from: &str, to: &str) -> Record {
    Record {
        seq: 1,
        time: Timestamp::default(),
        severity: Severity::Info,
        subject: Some(subject.to_owned()),
        kind: kind.to_owned(),
        from: Some(from.to_owned()),
        to: Some(to.to_owned()),
        message: String::new(),
        cause: None,
        hint: None,
    }
}

/// Both are up again when the traps are created.
#[test]
fn server_traps_report_the_state_of_the_event_for_both_mark_families() {
    let marked = |name: &str, ip_version, server: &str| VirtualServer {
        name: name.to_owned(),
        state: Health::Up,
        settings: Settings { mark: Some(5), ip_version, ..Settings::default() },
        real_servers: vec![RealServer {
            name: server.to_owned(),
            address: server.parse().ok(),
            state: Health::Up,
            ..RealServer::default()
        }],
        ..VirtualServer::default()
    };
    let virtual_servers =
        vec![marked("FWM 5", 4, "192.0.2.1:80"), marked("FWM 5 IPv6", 6, "[2001:db8::1]:80")];
    let balancing = Some(Balancing { virtual_servers, ..Balancing::default() });
    let mib = Mib::new(MibData { balancing, ..mib().data });
    for (subject, kind, status, count) in [
        ("[2001:db8::1]:80 of FWM 5 IPv6", "server-down", keepalived![3, 4, 1, 6], 10),
        ("FWM 5", "quorum-lost", keepalived![3, 3, 1, 23], 8),
    ] {
        let traps = mib.traps(&event(subject, kind, "UP", "DOWN"));
        let [trap] = &traps[..] else { panic!("{traps:?}") };
        let down = VarBind { name: status.into(), value: Value::Integer(2) };
        assert!(trap.values.contains(&down) && trap.values.len() == count, "{trap:?}");
    }
}

#[test]
fn traps_match_keepalived() {
    let mib = mib();
    let event = event("A", "transition", "BACKUP", "MASTER");
    let traps = Transitions::default().traps(&event, &mib.data.model);
    let [trap, of_group] = &traps[..] else { panic!("{traps:?}") };
    assert_eq!(of_group.name, Oid::from(keepalived![2, 10, 0, 1]));
    assert_eq!(trap.name, Oid::from(keepalived![2, 10, 0, 2]));
    let values: Vec<_> = trap.values.iter().map(|it| &it.value).collect();
    let text = |text: &str| Value::Octets(text.as_bytes().to_vec());
    assert_eq!(values, [&text("A"), &Value::Integer(2), &Value::Integer(1), &text("here")]);
    let master = Value::Address([198, 51, 100, 1].into());
    let [old, new] = &mib.traps(&event)[..] else { panic!() };
    assert_eq!(old.values, [VarBind { name: rfc2787![1, 3, 1, 7, 3, 51].into(), value: master }]);
    assert_eq!(new.name, Oid::from(rfc6527![0, 1]));
    assert_eq!(mib.shutdown_traps()[0].values[1].value, Value::Integer(5));
}

#[test]
fn restored_group_sends_its_trap_again() {
    let (whole, mut without_group, mut without_traps) = (model(), model(), model());
    without_group.sync_groups.clear();
    without_traps.global.snmp.traps = false;
    let event = event("A", "transition", "BACKUP", "MASTER");
    for (between, count) in [(&whole, 1), (&without_group, 2), (&without_traps, 2)] {
        let mut transitions = Transitions::default();
        assert_eq!(transitions.traps(&event, &whole).len(), 2);
        transitions.prune(between);
        transitions.prune(&whole);
        assert_eq!(transitions.traps(&event, &whole).len(), count);
    }
}

#[test]
fn group_reports_its_next_fault_after_a_failed_member_left() {
    let (mut before, after) = (model(), model());
    before.sync_groups[0].members.push("B".into());
    let fault = |name| event(name, "transition", "BACKUP", "FAULT");
    let mut transitions = Transitions::default();
    for event in [fault("B"), fault("A"), event("A", "transition", "FAULT", "BACKUP")] {
        transitions.traps(&event, &before);
    }
    assert!(transitions.regroup(&before).is_empty());
    transitions.prune(&after);
    let [trap] = &transitions.regroup(&after)[..] else { panic!() };
    assert_eq!(trap.values[1].value, Value::Integer(1));
    assert!(transitions.regroup(&after).is_empty());
    assert_eq!(transitions.traps(&fault("A"), &after).len(), 2);
}
