//! Tests of what a new generation shares with the previous one.

use std::path::PathBuf;

use haproxy_cfg::{Memory, Options};
use proxy_io::timer::Cancellation as _;
use proxy_select::health;
use proxy_select::select::{Assignment, SelectionCriteria};

use super::*;
use crate::state::ServerState;

fn generation(text: &str, before: Option<&Generation>) -> Generation {
    generation_of(Memory::new().with("h.cfg", text), before)
}

fn generation_of(files: Memory, before: Option<&Generation>) -> Generation {
    let loaded = haproxy_cfg::load(&[PathBuf::from("h.cfg")], &Options::default(), &files);
    let config = Arc::new(loaded.config.expect("a configuration"));
    Generation::new(config, Arc::new(Process::new(None)), before, 1)
}

/// The frontend, the backend, and the backend's server.
fn parts(generation: &Generation) -> (&ProxyState, &ProxyState, &ServerState) {
    let back = generation.backend("x").unwrap();
    (generation.frontend("x").unwrap(), back, &back.servers[0])
}

#[test]
fn a_state_file_gives_servers_with_names_their_address_and_port() {
    let text = "global\n server-state-file state\nresolvers r\n nameserver n 192.0.2.9:53\n\
            backend x\n load-server-state-from-file global\n\
             server s _http._tcp.example resolvers r\n server t t.invalid:80 init-addr last,192.0.2.3\n";
    let state = "1\n1 x 1 s 192.0.2.7 2 0 1 1 9 1 0 2 0 0 0 0 - 8080 _http._tcp.example 0 0 - - 0\n\
                 1 x 2 t 192.0.2.7 2 0 1 1 9 1 0 2 0 0 0 0 t.invalid 81 - 0 0 - - 0\n";
    let started = generation_of(Memory::new().with("h.cfg", text).with("state", state), None);
    crate::build::restore::restore(&started, None);
    let reloaded = started.next((*started.config).clone(), Cause::Reload, None);
    for generation in [started, reloaded] {
        let addresses: Vec<_> = generation.servers().map(|it| it.address()).collect();
        assert_eq!(addresses, ["192.0.2.7:8080", "192.0.2.7:81"].map(|it| it.parse().ok()));
        assert_eq!(lock(&generation.proxies[0].pool).usable().0, 2);
    }
}

/// The state format of the released version, with its column `scripted` and the bits that are unused now.
#[test]
fn states_of_an_earlier_version_are_read() {
    let generation =
        generation("backend x\n server s 192.0.2.1:80 agent-check agent-port 9\n", None);
    let states = "1\n1 x 1 s 192.0.2.4 0 8 0 1 0 1 0 0 0 22 0 0 - 84 - 0 0 - - 9 \
                  192.0.2.1:80 122 80 0 0 - - 3\n";
    crate::build::restore::restore(&generation, Some(states));
    let (proxy, server) = (&generation.proxies[0], &generation.proxies[0].servers[0]);
    assert_eq!(server.address(), "192.0.2.4:84".parse().ok());
    assert_eq!(lock(&proxy.pool).member(0).unwrap().weight, 0);
    let health = lock(&server.health);
    assert_eq!((health.status().as_str(), health.is_drained()), ("DOWN (agent)", true));
}

#[test]
fn a_frontend_and_a_backend_of_one_name_keep_separate_state() {
    let front = " mode http\n bind 192.0.2.1:80\n";
    let back = " stick-table type ip size 9\n server s 192.0.2.2:80\n";
    let two = format!("frontend x\n{front} default_backend x\nbackend x\n mode http\n{back}");
    let one = format!("listen x\n{front}{back}");
    let mut before = generation(&two, None);
    for text in [format!("{two} server t 192.0.2.3:80\n"), one, two] {
        let after = generation(&text, Some(&before));
        let ((old_front, old_back, old), (front, back, new)) = (parts(&before), parts(&after));
        assert!(new.is(old) && Arc::ptr_eq(&new.health, &old.health), "{text}");
        assert!(Arc::ptr_eq(&back.pool, &old_back.pool), "{text}");
        assert!(Arc::ptr_eq(&after.tables["x"], &before.tables["x"]), "{text}");
        assert!(Arc::ptr_eq(&front.front, &old_front.front), "{text}");
        assert!(Arc::ptr_eq(&front.paused, &old_front.paused), "{text}");
        before = after;
    }
    let (front, back, _) = parts(&before);
    assert!(!Arc::ptr_eq(&front.pool, &back.pool));
}

#[test]
fn a_reload_resets_a_template_server_that_a_command_has_filled() {
    let text = "backend x\n server-template s 2 0.0.0.0:80 disabled\n";
    let before = generation(text, None);
    let old = &before.proxies[0].servers;
    *old[0].address.write().unwrap() = Some("192.0.2.5:80".parse().unwrap());
    let after = before.next((*generation(text, None).config).clone(), Cause::Reload, None);
    let new = &after.proxies[0].servers;
    assert_eq!(new[0].address(), None);
}

#[test]
fn the_index_of_backends_is_shared_while_it_is_unchanged() {
    let before = generation("backend x\nbackend y\n", None);
    let same = generation("backend x\n server s 192.0.2.2:80\nbackend y\n", Some(&before));
    assert!(same.index.shares_names_with(&before.index));
    assert_eq!(generation("backend y\nbackend x\n", Some(&before)).backend_index("x"), Some(1));
}

#[test]
fn adding_and_deleting_backends_leaves_the_other_proxies_shared() {
    let backends: String = (0..300).map(|number| format!("backend b{number}\n")).collect();
    let loaded = generation(&format!("defaults d\n{backends}"), None);
    let mut now = loaded.clone();
    let mut apply = |change: &dyn Fn(&mut Config)| {
        let mut config = (*now.config).clone();
        change(&mut config);
        let next = now.next(config, Cause::Command, None);
        assert!(next.parts_not_in(Some(&now)).count() + now.parts_not_in(Some(&next)).count() == 1);
        assert!(next.index.shares_names_with(&loaded.index));
        now = next;
    };
    let add = |name, id| {
        move |config: &mut Config| {
            let mode = haproxy_cfg::model::proxy::Mode::Tcp;
            let (proxy, _) = config.templates["d"].instantiate(name, mode).unwrap();
            config.add_proxy(Proxy { id, ..proxy });
        }
    };
    apply(&|config| drop(config.proxies.remove(299)));
    apply(&add("new", 400));
    apply(&|config| drop(config.proxies.remove(7)));
    apply(&add("b7", 401));
    apply(&add("gone", 402));
    apply(&|config| drop(config.proxies.remove(300)));
    let indexes = ["b6", "b8", "b299", "new", "b7", "gone"].map(|name| now.backend_index(name));
    assert_eq!(indexes, [Some(6), Some(7), None, Some(298), Some(299), None]);
    assert_eq!([9, 10, 401, 402].map(|id| now.proxy_with_id(id)), [None, Some(7), Some(299), None]);
}

#[test]
fn the_bytes_of_a_removed_frontend_stay_in_the_total() {
    let kept = "frontend a\n bind :80\n";
    let before = generation(&format!("{kept}frontend b\n bind :81\n"), None);
    for proxy in &before.proxies {
        proxy.front.bytes_out.store(5, std::sync::atomic::Ordering::Relaxed);
    }
    let after = before.next((*generation(kept, None).config).clone(), Cause::Reload, None);
    after.process.activity.carry_over(&before, &after);
    assert_eq!(crate::state::activity::sent(&after), 10);
}

#[test]
fn an_older_generation_finds_servers_by_name_after_a_deletion() {
    let kept = " server b 192.0.2.2:80 weight 7\n";
    let before = generation(&format!("backend x\n server a 192.0.2.1:80\n{kept}"), None);
    let _after = generation(&format!("backend x\n{kept}"), Some(&before));
    let seen = |name| sample::inputs::ProcessView::server(&before, "x", name).unwrap();
    assert!(seen("b").up && !seen("a").up);
    assert_eq!(seen("b").weight, 7);
}

#[test]
fn only_a_reload_lets_one_check_bring_a_server_up() {
    for (cause, expected) in [(Cause::Command, false), (Cause::Reload, true)] {
        let text = "backend x\n server s 192.0.2.1:80 check rise 5\n";
        let before = generation(text, None);
        let failed = health::Event::Check(health::Outcome::Failed);
        lock(&before.proxies[0].servers[0].health).handle(failed, time());
        let after = before.next((*generation(text, None).config).clone(), cause, None);
        assert_eq!(
            lock(&after.proxies[0].servers[0].health).has_fast_rise(),
            expected,
            "{cause:?}"
        );
    }
}

#[test]
fn a_server_with_newly_added_ssl_ignores_the_cleartext_port_of_the_state_file() {
    let text = "global\n server-state-file state\nbackend x\n load-server-state-from-file global\n \
                server s 192.0.2.1:443 ssl verify none\n";
    for (tls, port) in [(-1, 443), (0, 443), (1, 80)] {
        let state = format!("1\n1 x 1 s 192.0.2.1 2 0 1 1 9 1 0 2 0 0 0 0 - 80 - {tls} 0 - - 0\n");
        let started = generation_of(Memory::new().with("h.cfg", text).with("state", state), None);
        crate::build::restore::restore(&started, None);
        assert_eq!(started.proxies[0].servers[0].port(), port, "{tls}");
    }
}

#[test]
fn a_hard_stop_distinguishes_old_sessions_from_new_ones_after_many_commands() {
    let generation = generation("backend x\n server s 192.0.2.5:80\n", None);
    let clients = &generation.process.clients;
    let enter =
        |generation_id| clients.register(generation_id, &generation.proxies[0], None, None, 0);
    let started_at = proxy_io::clock::now();
    let (old, new) = (enter(1), enter(80_000));
    assert!((started_at..=proxy_io::clock::now()).contains(&new.since()));
    assert_eq!(clients.hard_stop(Some(40_000)), 1);
    assert_eq!((old.cause(), new.cause()), (Some(sample::termination::Cause::Killed), None));
}

#[test]
fn a_new_server_starts_with_its_state_from_the_state_file() {
    let text = "global\n server-state-file state\nbackend x\n load-server-state-from-file global\n server s 192.0.2.1:80\n";
    let state = "1\n1 x 2 t 192.0.2.2 0 1 1 1 9 1 0 0 0 0 0 0 - 80 - 0 0 - - 0\n";
    let [before, new] = ["", " server t 192.0.2.2:80\n"].map(|more| {
        generation_of(
            Memory::new().with("h.cfg", format!("{text}{more}")).with("state", state),
            None,
        )
    });
    let after = before.next((*new.config).clone(), Cause::Reload, None);
    assert_eq!(lock(&after.proxies[0].pool).usable(), (1, 0));
}

#[test]
fn a_new_server_gets_no_client_before_its_saved_and_tracked_state_apply() {
    let state = "1\n1 x 2 light 192.0.2.2 2 0 0 1 9 1 0 2 0 0 0 0 - 80 - 0 0 - - 0\n";
    let with = |more: &str| {
        let text = format!(
            "global\n server-state-file state\nbackend x\n load-server-state-from-file global\n \
             server s 192.0.2.1:80\n{more}\nbackend y\n server off 192.0.2.3:80 check disabled\n"
        );
        generation_of(Memory::new().with("h.cfg", text).with("state", state), None)
    };
    for (line, serves) in [
        (" server t 192.0.2.2:80", true),
        (" server t 192.0.2.2:80 track y/off", false),
        (" server light 192.0.2.2:80", false),
    ] {
        let before = with("");
        let after = before.next((*with(line).config).clone(), Cause::Reload, None);
        let assign = || lock(&after.proxies[0].pool).assign(&SelectionCriteria::default(), time());
        assert_eq!((0..4).any(|_| assign() == Assignment::Server(1)), serves, "{line}");
    }
}

#[test]
fn a_backend_that_is_enabled_has_the_weights_of_the_state_file() {
    let text = "global\n server-state-file state\nbackend x\n load-server-state-from-file global\n \
                server light 192.0.2.1:80\n server s 192.0.2.2:80\n";
    let state = "1\n1 x 1 light 192.0.2.1 2 0 0 1 9 1 0 2 0 0 0 0 - 80 - 0 0 - - 0\n";
    let [before, new] = [" disabled\n", ""].map(|more| {
        generation_of(
            Memory::new().with("h.cfg", format!("{text}{more}")).with("state", state),
            None,
        )
    });
    let after = before.next((*new.config).clone(), Cause::Reload, None);
    for _ in 0..4 {
        assert_eq!(
            lock(&after.proxies[0].pool).assign(&SelectionCriteria::default(), time()),
            Assignment::Server(1)
        );
    }
}

/// The generation after a command has edited the servers of the proxy at `index`.
fn edited(
    before: &Generation,
    index: usize,
    edit: impl FnOnce(&mut SharedList<Arc<Server>>),
) -> Generation {
    let mut config = (*before.config).clone();
    edit(&mut Arc::make_mut(&mut config.proxies[index]).servers);
    before.next(config, Cause::Command, None)
}

#[test]
fn a_command_replaces_only_the_backend_and_server_that_it_concerns() {
    let backend = |number| format!("backend b{number}\n server-template s 2 192.0.2.1:80\n");
    let before = generation(&(0..300).map(backend).collect::<Vec<_>>().concat(), None);
    let after = edited(&before, 123, |servers| Arc::make_mut(&mut servers[1]).check.port = Some(7));
    for (one, other) in [(&before, &after), (&after, &before)] {
        let parts: Vec<_> = one.parts_not_in(Some(other)).collect();
        let [(proxy, servers)] = &parts[..] else { panic!("{} proxies differ", parts.len()) };
        assert_eq!((&*proxy.config.name, &*servers[0].config.name), ("b123", "s2"));
        assert_eq!(servers.len(), 1);
    }
    let (head, tail) = after.proxies.shared_ends(&before.proxies);
    assert!(head + tail >= 300 - 64);
    assert_eq!(after.proxy_with_id(125), Some(123));
}

#[test]
fn the_indexes_of_servers_follow_commands() {
    let text =
        "backend x\n server-template s 80 192.0.2.1:80\nbackend y\n server t 192.0.2.2:80 check\n";
    let (mut now, mut random) = (generation(text, None), fastrand::Rng::with_seed(1));
    for step in 0..300 {
        let id = now.proxies[0].unused_server_id();
        now = edited(&now, 0, |servers| match (random.u8(..3), random.usize(..servers.len())) {
            (0, index) => drop(servers.remove(index)),
            (1, index) => Arc::make_mut(&mut servers[index]).check.port = Some(7),
            _ => {
                let track = (step % 2 == 0).then(|| ("y".into(), "t".into()));
                let name = format!("n{step}").into();
                servers.push(Arc::new(Server { id, name, track, ..Server::default() }));
            }
        });
        let (proxy, lines) = (&now.proxies[0], &now.config.proxies[0].servers);
        for (index, line) in lines.iter().enumerate() {
            assert_eq!(proxy.server_index(&line.name), Some(index));
            assert_eq!(proxy.server_with_id(line.id), Some(index));
            assert!(Arc::ptr_eq(&lock(&proxy.pool).handle(index).unwrap().config, line));
        }
        let unused = (1..1000).find(|id| lines.iter().all(|it| it.id != *id));
        assert_eq!(Some(proxy.unused_server_id()), unused);
        let tracking = lines.iter().filter(|it| it.track.is_some()).map(|it| it.id);
        assert!(now.followers("y", "t").iter().map(|(_, it)| it.config.id).eq(tracking));
    }
}

#[test]
fn backends_that_name_the_same_error_file_share_it() {
    let text = "defaults\n mode http\nbackend x\n errorfile 503 e\nbackend y\n errorfile 502 e\n";
    let files = Memory::new().with("h.cfg", text).with("e", "HTTP/1.1 503 No\r\n\r\n");
    let config = generation_of(files, None).config;
    let [one, other] = [0, 1].map(|index| match &config.proxies[index].errors[0].1.content {
        haproxy_cfg::model::action::Content::Raw(response) => response,
        other => panic!("{other:?}"),
    });
    assert!(Arc::ptr_eq(one, other));
}
