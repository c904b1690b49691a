use std::io::{BufRead as _, BufReader, Write as _};
use std::time::Instant;

use haproxy_cfg::Memory;

use super::*;

/// `more`: further lines of its only section.
fn config_of(name: &str, more: &str) -> Config {
    let text = format!(
        "global\n nbthread 1\nlisten l\n bind abns@{name}-{}\n server s 192.0.2.1:80\n{more}",
        std::process::id()
    );
    let here = Memory::new().with("/cfg", text);
    let loaded = haproxy_cfg::load(&["/cfg".into()], &haproxy_cfg::Options::default(), &here);
    loaded.config.unwrap()
}

fn start(name: &str) -> Proxy {
    start_with(config_of(name, ""))
}

fn start_with(config: Config) -> Proxy {
    let listeners = crate::listen::bind(&config).unwrap();
    let options = Options { quiet: true, ..Options::default() };
    Proxy::start(config, options, listeners).unwrap()
}

/// What the proxy says to a client that watches this part.
fn watch(mut client: &UnixStream, part: &str) -> String {
    writeln!(client, r#"{{"request":"watch","parts":["{part}"]}}"#).unwrap();
    BufReader::new(client).lines().next().unwrap().unwrap()
}

#[test]
fn a_new_socket_for_watchers_closes_the_old_one_but_not_its_connections() {
    let (proxy, folder) = (start("watched"), tempfile::tempdir().unwrap());
    let [old, _new] = ["old", "new"].map(|name| {
        let path = folder.path().join(name);
        proxy.be_watched(UnixListener::bind(&path).unwrap()).unwrap();
        let client = UnixStream::connect(path).unwrap();
        assert!(watch(&client, "haproxy").contains("serving"));
        client
    });
    assert!(UnixStream::connect(folder.path().join("old")).is_err());
    assert!(watch(&old, "haproxy").contains("serving"));
}

#[test]
fn a_change_that_is_under_way_does_not_undo_a_stop() {
    let proxy = start("stop");
    let (world, began) = (proxy.world(), Instant::now());
    let until = |holds: &dyn Fn() -> bool| {
        while !holds() {
            assert!(began.elapsed() < Duration::from_secs(20), "it does not happen");
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    let (begin, begun) = channel();
    let mut change = |config: &mut Config| {
        Arc::make_mut(&mut config.proxies[0]).retries = 1;
        begin.send(()).unwrap();
    };
    std::thread::scope(|threads| {
        // The change has to wait for this after it has taken the sockets.
        let _pool = lock(&world.proxies[0].pool);
        threads.spawn(|| proxy.0.amend(&mut change).unwrap());
        begun.recv().unwrap();
        threads.spawn(|| proxy.soft_stop());
        until(&|| world.process.stopping.load(Ordering::Relaxed));
    });
    assert!(lock(&proxy.0.listeners).iter().next().is_none());
    until(&|| proxy.is_idle());
}

#[test]
fn an_address_that_is_ordered_during_a_reload_is_set_after_it() {
    let proxy = start("move");
    let (mut client, ours) = UnixStream::pair().unwrap();
    let alone = lock(&proxy.0.changing);
    proxy.answer(ours);
    writeln!(client, "set server l/s addr 192.0.2.2").unwrap();
    let answer = |patience| {
        client.set_read_timeout(Some(patience)).unwrap();
        BufReader::new(&client).lines().next().unwrap()
    };
    assert!(answer(Duration::from_millis(200)).is_err());
    let (config, listeners) = ((*proxy.world().config).clone(), lock(&proxy.0.listeners).clone());
    proxy.0.go_over(config, listeners, Cause::Reload, None).unwrap();
    drop(alone);
    assert!(answer(Duration::from_secs(20)).unwrap().contains("IP changed"));
}

/// A backend that loses these lines gets a new pool.
const NAMED_SERVER: &str = " use-server x if FALSE\n server x 192.0.2.9:80\n";

#[test]
fn what_a_script_orders_during_a_reload_reaches_the_next_configuration() {
    let proxy = start_with(config_of("script", NAMED_SERVER));
    let _alone = lock(&proxy.0.changing);
    let old = proxy.world();
    let new = old.next(config_of("script", ""), Cause::Reload, None);
    for order in ["set weight l/s 7", "set maxconn server l/s 8", "set server l/s addr 192.0.2.2"] {
        let words: Vec<_> = order.split(' ').map(str::to_owned).collect();
        api::say(&words, None, old.loaded, &Handle(Arc::clone(&proxy.0)));
    }
    let member = *lock(&new.proxies[0].pool).member(0).unwrap();
    assert_eq!((member.weight, member.maxconn), (7, 8));
    assert_eq!(new.proxies[0].servers[0].address().unwrap().to_string(), "192.0.2.2:80");
}

#[test]
fn a_weight_or_limit_that_is_ordered_during_a_reload_reaches_a_new_pool() {
    for (name, order) in [("weight", "set weight"), ("limit", "set maxconn server")] {
        let (proxy, began) = (start_with(config_of(name, NAMED_SERVER)), Instant::now());
        let is_set = || {
            let member = *lock(&proxy.world().proxies[0].pool).member(0).unwrap();
            member.weight == 7 || member.maxconn == 7
        };
        let (mut client, ours) = UnixStream::pair().unwrap();
        let alone = lock(&proxy.0.changing);
        let old = proxy.world();
        let new = old.next(config_of(name, ""), Cause::Reload, None);
        assert!(!Arc::ptr_eq(&old.proxies[0].pool, &new.proxies[0].pool));
        proxy.answer(ours);
        writeln!(client, "{order} l/s 7").unwrap();
        while !is_set() {
            assert!(began.elapsed() < Duration::from_secs(20), "it does not happen");
            std::thread::sleep(Duration::from_millis(1));
        }
        *proxy.0.world.write().unwrap() = Arc::new(new);
        drop(alone);
        client.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        BufReader::new(&client).read_line(&mut String::new()).unwrap();
        assert!(is_set(), "{order}");
    }
}

#[test]
fn quick_changes_of_what_is_watched_are_no_standstill() {
    let (proxy, folder) = (start("changes"), tempfile::tempdir().unwrap());
    let path = folder.path().join("socket");
    proxy.be_watched(UnixListener::bind(&path).unwrap()).unwrap();
    let client = UnixStream::connect(path).unwrap();
    assert!((0..20).all(|it| !watch(&client, &format!("backend b{it}")).contains("stalled")));
}

#[cfg(feature = "lua")]
#[test]
fn a_start_and_a_reload_wait_for_the_first_orders_of_scripts() {
    let [old, new] = ["a", "b"].map(|name| {
        let text = format!(
            "global\n nbthread 1\n lua-load /lua\nlisten l\n bind abns@init-{}\n server {name} 192.0.2.1:80\n",
            std::process::id()
        );
        let script =
            format!("core.register_init(function() core.backends.l.servers.{name}:set_maint() end)");
        let here = Memory::new().with("/cfg", text).with("/lua", script);
        haproxy_cfg::load(&["/cfg".into()], &haproxy_cfg::Options::default(), &here).config.unwrap()
    });
    let has_waited = |proxy: &Proxy, since: Instant| {
        lock(&proxy.world().proxies[0].servers[0].health).is_maintained()
            || since.elapsed() >= script::task::HEAD_START
    };
    let listeners = crate::listen::bind(&old).unwrap();
    let options = Options { quiet: true, ..Options::default() };
    let began = Instant::now();
    let proxy = Proxy::start(old, options, listeners.clone()).unwrap();
    assert!(has_waited(&proxy, began));
    let began = Instant::now();
    proxy.reload(new, listeners, None, Cause::Reload).unwrap();
    assert!(has_waited(&proxy, began));
}
