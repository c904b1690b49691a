use control::drift::Digest;

use super::*;

fn node(number: u8, state: State, priority: u8) -> Node {
    let router = Router {
        name: "WEB".into(),
        vrid: 51,
        ip_version: 4,
        state: Some(state),
        priority,
        ..Router::default()
    };
    let serving = Serving {
        proxy: ProxyState::Running,
        frontends: vec!["www".into()],
        backends: vec!["app".into()],
        virtual_servers: vec!["dns".into()],
    };
    let items = vec![
        item(ItemKind::Section, "backend app", 1),
        item(ItemKind::Certificate, "www.pem", 2),
        item(ItemKind::Map, "hosts.map", 3),
    ];
    Node {
        name: format!("lb{number}"),
        address: (number > 1).then_some([198, 51, 100, number].into()),
        listed: number > 1,
        version: "1".into(),
        routers: vec![router],
        serving: Some(serving),
        digests: Some(Digests { key: Digest(7), items }),
        ..Node::default()
    }
}

fn item(kind: ItemKind, name: &str, digest: u64) -> Item {
    Item { kind, name: name.into(), digest: Some(Digest(digest)), neutral: None }
}

/// A master and its standby, which is changed.
fn pair(change: impl FnOnce(&mut Node)) -> [Node; 2] {
    let mut standby = node(2, State::Backup, 100);
    change(&mut standby);
    [node(1, State::Master, 150), standby]
}

fn found(nodes: &[Node]) -> Vec<String> {
    of(nodes).iter().map(|it| format!("{}: {}: {}", it.subject, it.what, it.why)).collect()
}

fn items(node: &mut Node) -> &mut Vec<Item> {
    &mut node.digests.as_mut().unwrap().items
}

fn serving(node: &mut Node) -> &mut Serving {
    node.serving.as_mut().unwrap()
}

#[test]
fn each_difference_names_its_node_and_item() {
    assert_eq!(found(&pair(|_| {})), [""; 0]);
    let nodes = pair(|it| {
        items(it)[0].digest = Some(Digest(9));
        items(it)[1].name = "new.pem".into();
        items(it)[2].digest = Some(Digest(9));
        it.version = "2".into();
    });
    let expected = [
        "lb2: the version of Standfast differs: it runs 2, and lb1 runs 1",
        "lb2: haproxy.cfg differs from lb1: backend app",
        "lb2: a certificate differs from lb1: new.pem (only on lb2), www.pem (only on lb1)",
        "lb2: a map or ACL file differs from lb1: hosts.map",
    ];
    assert_eq!(found(&nodes), expected);
}

#[test]
fn what_cannot_be_compared_is_no_difference() {
    assert_eq!(found(&pair(|it| items(it)[1].digest = None)), [""; 0]);
    assert_eq!(found(&pair(|it| it.digests = None)), [""; 0]);
    assert_eq!(found(&pair(|it| serving(it).proxy = ProxyState::Unknown)), [""; 0]);
    let stranger = pair(|it| {
        (it.listed, it.version, it.serving) = (false, "2".into(), Some(Serving::default()));
    });
    assert_eq!(found(&stranger), [""; 0]);
    let kinds = |nodes: &[Node]| of(nodes).iter().filter_map(|it| it.kind).collect::<Vec<_>>();
    let old =
        Node { listed: true, too_old: true, silent: Some("too old".into()), ..Node::default() };
    assert_eq!(kinds(&pair(|it| *it = old)), [Kind::OtherVersion]);
    assert_eq!(kinds(&pair(|it| it.digests = Some(Digests::default()))), [Kind::OtherToken]);
}

#[test]
fn an_override_on_one_node_is_named() {
    let mut nodes =
        pair(|it| it.overrides = Some(vec!["drain app/a".into(), "drain app/b".into()]));
    assert_eq!(found(&nodes), [""; 0]);
    nodes[0].overrides = Some(vec!["drain app/b".into()]);
    assert_eq!(found(&nodes), ["lb2: server overrides differ from lb1: drain app/a (only on lb2)"]);
}

#[test]
fn different_files_are_intended_during_an_apply() {
    let nodes = pair(|it| {
        items(it).pop();
        (it.applying, it.version) = (true, "2".into());
    });
    let weights: Vec<_> = of(&nodes).iter().map(|it| it.weight).collect();
    assert_eq!(weights, [Weight::Degraded, Weight::Intended]);
}

#[test]
fn a_wrong_clock_is_reported() {
    let nodes = pair(|it| it.clock_offset = Some(-3600.0));
    assert_eq!(found(&nodes), ["lb2: the clock is 60 min behind that of lb1: "]);
}

#[test]
fn a_standby_that_could_not_serve_is_reported_on_both_nodes_and_refused() {
    type Change = fn(&mut Node);
    let cases: [(Change, &str); 7] = [
        (|it| serving(it).proxy = ProxyState::Absent, "its proxy is not running"),
        (|it| serving(it).proxy = ProxyState::Stopping, "its proxy is stopping"),
        (|it| serving(it).proxy = ProxyState::Stalled, "its proxy is stalled"),
        (|it| serving(it).frontends.clear(), "it lacks frontend www"),
        (|it| serving(it).backends.clear(), "it has no usable server in backend app"),
        (|it| serving(it).virtual_servers.clear(), "it has no usable server in virtual server dns"),
        (|it| it.routers[0].state = Some(State::Fault), "WEB is in FAULT"),
    ];
    for (change, reason) in cases {
        let mut nodes = pair(change);
        let expected = [format!("lb2: the standby could not serve: {reason}")];
        assert_eq!(found(&nodes), expected);
        assert_eq!(objection(&nodes, "WEB"), Some(format!("lb2 could not serve: {reason}")));
        nodes.reverse();
        (nodes[0].listed, nodes[1].listed) = (false, true);
        assert_eq!(found(&nodes), expected);
        assert_eq!(objection(&nodes, "WEB"), None);
    }
}

#[test]
fn what_fails_on_the_master_too_is_no_objection() {
    let mut nodes = pair(|it| it.serving = Some(Serving::default()));
    nodes[0].serving = Some(Serving::default());
    assert_eq!((found(&nodes), objection(&nodes, "WEB")), (vec![], None));
}

#[test]
fn the_successor_is_the_node_that_would_win() {
    let is_refused = |third: Node| {
        let [master, broken] = pair(|it| serving(it).backends.clear());
        objection(&[master, broken, third], "WEB").is_some()
    };
    assert!(is_refused(node(3, State::Backup, 90)));
    assert!(!is_refused(node(3, State::Backup, 110)));
    assert!(!is_refused(node(3, State::Backup, 100)), "the higher address wins");
    assert!(is_refused(node(3, State::Fault, 110)));
    let mut handed_over = node(3, State::Backup, 110);
    handed_over.routers[0].handed_over = true;
    assert!(is_refused(handed_over));
}

#[test]
fn an_unknown_successor_is_no_objection() {
    let silent = Node { silent: Some("timed out".into()), ..Node::default() };
    let [master, faulty] = pair(|it| it.routers[0].state = Some(State::Fault));
    assert_eq!(objection(&[master.clone(), silent.clone()], "WEB"), None);
    assert_eq!(objection(&[master, faulty, silent], "WEB"), None);
}

#[test]
fn certificate_that_one_node_has_obtained_itself_is_no_drift() {
    let issued = Item { digest: None, ..item(ItemKind::Certificate, "certs/acme.pem", 0) };
    assert_eq!(found(&pair(|it| items(it).push(issued))), [""; 0]);
}
