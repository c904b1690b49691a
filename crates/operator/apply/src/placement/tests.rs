use super::*;

const CFG: &str = "global\n maxconn 10\n";
const CONF: &str = "vrrp_instance A {\n priority 100\n}\n";
const SHARED: &str = "vrrp_instance A {\n @lb1 priority 150\n}\n";
const HAPROXY: &str = "/etc/haproxy/haproxy.cfg";
const KEEPALIVED: &str = "/etc/keepalived/keepalived.conf";
const MAP: &str = "/etc/haproxy/hosts.map";
const ACME: &str = "/etc/haproxy/acme.pem";

/// lb1, which has a newer map, an ACME certificate and a new certificate in a directory.
struct Lb1;

impl Machine for Lb1 {
    fn file(&self, path: &Path) -> Result<Option<NewFile>, String> {
        let has = [MAP, ACME, "/etc/certs/new.pem", "/etc/same.acl"]
            .iter()
            .any(|it| path == Path::new(it));
        Ok(has.then(|| file("local")))
    }

    fn entries(&self, folder: &Path) -> Vec<PathBuf> {
        Vec::from_iter(folder.ends_with("certs").then(|| folder.join("new.pem")))
    }

    fn name(&self) -> &str {
        "lb1"
    }

    fn own_keepalived_conf(&self) -> &Path {
        Path::new(KEEPALIVED)
    }
}

fn file(text: &str) -> NewFile {
    NewFile { content: text.as_bytes().to_vec().into(), mode: 0o644 }
}

/// `conf` is the digest of the node's keepalived.conf.
fn node(name: &str, conf: &str) -> Node {
    let listed = |path: &str| Listed {
        real: path.into(),
        is_configuration: [HAPROXY, KEEPALIVED].contains(&path),
        is_protected: path == ACME,
        on_disk: (path == "/etc/same.acl").then(|| file("local").content.digest()),
        running: Some(conf.to_owned()),
        expires: None,
    };
    let service = |kind, paths: &[&str], folders: &[&str]| Inventory {
        kind,
        is_running: true,
        main: Some(paths[0].into()),
        files: paths.iter().map(|it| (it.into(), listed(it))).collect(),
        folders: folders.iter().map(|it| (it.into(), listed(it))).collect(),
    };
    let names = [name.to_owned()].into();
    let mut node = Node { label: name.into(), names, is_local: name == "lb1", ..Node::default() };
    let files = [HAPROXY, MAP, ACME, "/etc/same.acl", "/etc/a/twice.pem", "/etc/b/twice.pem"];
    node.update(vec![
        service(Kind::Proxy, &files, &["/etc/certs"]),
        service(Kind::Daemon, &[KEEPALIVED], &[]),
    ]);
    node
}

/// Each placed file as `NODE DESTINATION SOURCE`, or the error. Files in `checkout` are given as that directory.
fn placed_on(nodes: &[Node], arguments: &[(&str, &str)]) -> Result<Vec<String>, String> {
    let source = |&(argument, text): &(&str, &str)| {
        let (node, path) =
            argument.split_once('=').map_or((None, argument), |(a, b)| (Some(a.into()), b));
        let absolute = Path::new("/home").join(path);
        Source {
            given: path.into(),
            real: absolute.clone(),
            argument: absolute.clone(),
            absolute,
            node,
            is_optional: path.starts_with("checkout/"),
            file: file(text),
        }
    };
    let sources: Vec<_> = arguments.iter().map(source).collect();
    let placements = place(&sources, nodes, &Lb1)?;
    // After the staging, the proxy reads the new files in its directory.
    let mut staged = nodes.to_vec();
    for (node, placement) in staged.iter_mut().zip(&placements) {
        let new =
            placement.keys().filter(|it| it.starts_with("/etc/certs") && it.extension().is_some());
        node.services[0].files.extend(new.map(|it| (it.clone(), Listed::default())));
    }
    verify(&sources, &staged, &placements)?;
    let lines = nodes.iter().zip(placements).flat_map(|(node, placement)| {
        placement.into_iter().map(|(path, it)| {
            let source = it.source.map_or("-", |index| arguments[index].0);
            format!("{} {} {source}", node.label, path.file_name().unwrap().display())
        })
    });
    Ok(lines.collect())
}

fn placed(arguments: &[(&str, &str)]) -> Result<Vec<String>, String> {
    placed_on(&[node("lb1", "a"), node("lb2", "b")], arguments)
}

#[test]
fn haproxy_cfg_brings_the_files_that_differ_and_are_not_protected() {
    let all = placed_on(&[node("lb2", "")], &[("new.cfg", CFG)]).unwrap();
    assert_eq!(all, ["lb2 new.pem -", "lb2 haproxy.cfg new.cfg", "lb2 hosts.map -"]);
    let all = placed_on(&[node("lb2", "")], &[("new.cfg", CFG), ("hosts.map", "a b")]).unwrap();
    assert_eq!(all[2], "lb2 hosts.map hosts.map");
}

#[test]
fn map_without_a_configuration_goes_to_all_nodes() {
    let all = placed(&[("lb1/hosts.map", "a b")]).unwrap();
    assert_eq!(all, ["lb1 hosts.map lb1/hosts.map", "lb2 hosts.map lb1/hosts.map"]);
    let all = placed(&[("hosts.map", "a b"), ("lb2=x/hosts.map", "a c")]).unwrap();
    assert_eq!(all, ["lb1 hosts.map hosts.map", "lb2 hosts.map lb2=x/hosts.map"]);
}

#[test]
fn keepalived_conf_goes_to_the_node_that_it_names() {
    for (argument, text, expected) in [
        ("lb2.conf", CONF, &["lb2"][..]),
        ("keepalived-lb2.conf", CONF, &["lb2"]),
        ("lb1/keepalived.conf", CONF, &["lb1"]),
        ("lb2=lb1.conf", CONF, &["lb2"]),
        (KEEPALIVED, CONF, &["lb1"]),
        (KEEPALIVED, SHARED, &["lb1", "lb2"]),
        ("new.conf", SHARED, &["lb1", "lb2"]),
    ] {
        let expected: Vec<_> =
            expected.iter().map(|it| format!("{it} keepalived.conf {argument}")).collect();
        assert_eq!(placed(&[(argument, text)]), Ok(expected));
    }
    let equal = [node("lb1", "a"), node("lb2", "a")];
    assert_eq!(placed_on(&equal, &[("new.conf", CONF)]).unwrap().len(), 2);
    assert_eq!(placed_on(&equal, &[(KEEPALIVED, CONF)]).unwrap().len(), 1);
}

#[test]
fn keepalived_conf_never_goes_to_another_node_by_accident() {
    let (pair, other) = ([node("lb1", "a"), node("lb2", "b")], [node("lb2", "b")]);
    for (nodes, argument) in
        [(&pair[..], "new.conf"), (&pair, "lb22.conf"), (&other, "lb1.conf"), (&other, KEEPALIVED)]
    {
        let error = placed_on(nodes, &[(argument, CONF)]).unwrap_err();
        assert!(error.contains("Write NODE=FILE"), "{argument}: {error}");
    }
}

#[test]
fn file_without_a_single_destination_is_refused() {
    for (arguments, expected) in [
        (
            &[("other.map", ".example.com a")][..],
            "no configuration on lb1, lb2 reads a file with this name",
        ),
        (&[("acme.pem", "")], "/etc/haproxy/acme.pem is maintained by the proxy"),
        (&[("twice.pem", "")], "lb1 reads both /etc/a/twice.pem and /etc/b/twice.pem"),
        (&[("a.cfg", CFG), ("b.cfg", CFG)], "a.cfg: cannot tell on which of the nodes"),
        (&[("lb1.conf", CONF), ("lb1=b.conf", CONF)], "both lb1.conf and b.conf would replace"),
        (&[("lb3=a.conf", CONF)], "lb3 is not one of the nodes (lb1, lb2)"),
        (&[("/etc/certs/.hidden", "")], "lb1: no service reads /etc/certs/.hidden"),
    ] {
        let error = placed(arguments).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn file_of_a_directory_is_installed_or_refused_unless_it_is_irrelevant() {
    const PEM: &str = "-----BEGIN CERTIFICATE-----\n";
    let all =
        [("checkout/certs/shop.pem", PEM), ("checkout/README", "text"), ("checkout/acme.pem", PEM)];
    let expected = ["lb1", "lb2"].map(|it| format!("{it} shop.pem checkout/certs/shop.pem"));
    assert_eq!(placed(&all).unwrap(), expected);
    for (arguments, expected) in [
        ([("checkout/hosts.map", "a b"), ("checkout/ssl/shop.pem", PEM)], "such as /etc/certs"),
        (
            [("checkout/a/hosts.map", "a b"), ("checkout/b/hosts.map", "a c")],
            "cannot tell on which",
        ),
    ] {
        let error = placed(&arguments).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn new_part_goes_into_its_directory_and_backups_are_skipped() {
    let mut node = node("lb1", "a");
    let folder = Listed { is_configuration: true, ..Listed::default() };
    node.services[0].folders.insert("/etc/haproxy/conf.d".into(), folder);
    let source = |path: &str, text, is_optional| Source {
        given: path.into(),
        real: path.into(),
        argument: path.into(),
        absolute: path.into(),
        node: None,
        is_optional,
        file: file(text),
    };
    for is_optional in [false, true] {
        let part = source("/home/conf.d/shop.cfg", "backend shop\n", is_optional);
        let (_, path) = destination(&part, &node).unwrap().unwrap();
        assert_eq!(path, Path::new("/etc/haproxy/conf.d/shop.cfg"));
    }
    let backup = source("/home/certs/shop.pem.bak", "-----BEGIN CERTIFICATE-----\n", true);
    for unused in [backup, source("/home/ansible.cfg", "[ssh_connection]\n", true)] {
        assert!(destination(&unused, &node).unwrap().is_none());
        assert!(is_irrelevant(&unused, std::slice::from_ref(&node)));
    }
}
