//! Tests of servers that are created from DNS records. No DNS query is sent.

use control::Timestamp;
use control::overrides::{Action, Override, Target};
use haproxy_cfg::{Memory, Options};
use proxy_select::select::{Assignment, SelectionCriteria};

use super::*;
use crate::build::Cause;
use crate::state::Process;

const TEMPLATE: &str = "server-template web app.example:80 resolvers dns";

fn records(numbers: &[u8]) -> Vec<Record> {
    numbers.iter().map(|it| Record { ip: [203, 0, 113, *it].into(), service: None }).collect()
}

fn start(lines: &str, numbers: &[u8]) -> Arc<Generation> {
    let text = format!("resolvers dns\n nameserver n 127.0.0.1:53\nbackend app\n {lines}\n");
    let files = Memory::new().with("/cfg", text);
    let mut config =
        haproxy_cfg::load(&["/cfg".into()], &Options::default(), &files).config.unwrap();
    expand(&mut config, |_, _| records(numbers));
    Arc::new(Generation::new(Arc::new(config), Arc::new(Process::new(None)), None, 1))
}

/// The next generation, in which no server is busy.
fn next_generation(before: &Generation, numbers: &[u8]) -> Arc<Generation> {
    let mut config = (*before.config).clone();
    let proxy = Arc::make_mut(&mut config.proxies[0]);
    let template = &proxy.server_templates[0];
    let wanted = records(numbers).into_iter().map(|it| (it.server_name(template), it)).collect();
    let difference = Difference::between(proxy, template, &wanted, |_| false).unwrap();
    proxy.servers = difference.servers.into_iter().collect();
    let next = Arc::new(before.next(config, Cause::Command, None));
    next.process.overrides.adopt(&next, Some(before));
    settle(&next, before);
    next
}

/// The name and id of the server for each of many hashes.
fn choices(generation: &Generation) -> Vec<(Name, u32)> {
    let mut pool = lock(&generation.proxies[0].pool);
    let choose = |number: u32| {
        let hash = Some(proxy_select::hash::avalanche(number));
        let criteria = SelectionCriteria { hash, ..SelectionCriteria::default() };
        let Assignment::Server(index) = pool.assign(&criteria, time()) else { panic!("no server") };
        let config = &pool.handle(index).unwrap().config;
        (Arc::clone(&config.name), config.id)
    };
    (0..500).map(choose).collect()
}

#[test]
fn nodes_with_different_histories_hash_alike() {
    for kind in ["map-based", "consistent"] {
        let lines = format!("balance source\n hash-type {kind}\n {TEMPLATE}");
        let fresh = choices(&start(&lines, &[3, 20, 100]));
        let grown = next_generation(
            &next_generation(&start(&lines, &[100, 7]), &[7, 20, 100]),
            &[100, 3, 20],
        );
        assert_eq!(choices(&grown), fresh, "{kind}");
        assert_eq!(fresh.iter().collect::<HashSet<_>>().len(), 3);
        let swept = next_generation(&grown, &[3, 20, 100]);
        assert_eq!((swept.servers().count(), choices(&swept)), (3, fresh), "{kind}");
    }
}

#[test]
fn a_consistent_hash_moves_only_the_clients_of_a_removed_server() {
    let before = start(&format!("balance source\n hash-type consistent\n {TEMPLATE}"), &[1, 2, 3]);
    let (old, new) = (choices(&before), choices(&next_generation(&before, &[2, 3])));
    for (old, new) in old.iter().zip(&new) {
        assert_eq!(old == new, &*old.0 != "web-203.0.113.1");
    }
}

#[test]
fn a_new_server_obeys_overrides_and_init_state() {
    let before = start(TEMPLATE, &[1]);
    let target = Target::Server { backend: "app".to_owned(), server: "web-203.0.113.2".to_owned() };
    let (by, node, at) = (String::new(), String::new(), Timestamp::default());
    let record =
        Override { target, action: Action::Disable, by, node, at, until: None, local: false };
    before.process.overrides.replace(vec![record], Timestamp::default());
    assert_eq!(lock(&next_generation(&before, &[1, 2, 3]).proxies[0].pool).in_use(), [0, 2]);

    let checked = start(&format!("{TEMPLATE} check init-state down"), &[]);
    assert_eq!(lock(&next_generation(&checked, &[1]).proxies[0].pool).usable(), (0, 0));
}

#[test]
fn a_draining_server_returns_with_its_record() {
    let draining = next_generation(&start(TEMPLATE, &[1, 2]), &[2]);
    assert_eq!(lock(&draining.proxies[0].pool).in_use(), [1]);
    let back = next_generation(&draining, &[1, 2]);
    assert_eq!(lock(&back.proxies[0].pool).in_use(), [0, 1]);
    assert!(back.proxies[0].servers[0].is(&draining.proxies[0].servers[0]));
}

#[test]
fn use_server_still_names_its_server() {
    let lines = format!("{TEMPLATE}\n server own 198.51.100.1:80\n use-server own if TRUE");
    let generation = next_generation(&start(&lines, &[1]), &[1, 2]);
    let proxy = &generation.config.proxies[0];
    assert!(matches!(proxy.use_server[0].0, ServerChoice::Known(0)));
    assert_eq!(&*proxy.servers[0].name, "own");
}

#[test]
fn names_have_only_plain_characters() {
    let service = Some(Service { target: r"A\032b/c.example".into(), port: 80, weight: 1 });
    let record = Record { ip: [203, 0, 113, 1].into(), service };
    let template = Server { name: "web-*".into(), ..Server::default() };
    assert_eq!(&*record.server_name(&template), "web-a_032b_c.example:80");
}
