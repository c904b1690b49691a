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
    let listeners = proxy_transport::listen::bind(&config).unwrap();
    let options = Options { quiet: true, ..Options::default() };
    Proxy::start(config, options, listeners).unwrap()
}

/// The proxy's response to a client that watches this part.
fn watch(mut client: &UnixStream, part: &str) -> String {
    writeln!(client, r#"{{"request":"watch","parts":["{part}"]}}"#).unwrap();
    BufReader::new(client).lines().next().unwrap().unwrap()
}

#[test]
fn a_new_socket_for_watchers_closes_the_old_one_but_not_its_connections() {
    let (proxy, folder) = (start("watched"), tempfile::tempdir().unwrap());
    let [old, _new] = ["old", "new"].map(|name| {
        let path = folder.path().join(name);
        proxy.serve_watchers(UnixListener::bind(&path).unwrap()).unwrap();
        let client = UnixStream::connect(path).unwrap();
        assert!(watch(&client, "haproxy").contains("serving"));
        client
    });
    assert!(UnixStream::connect(folder.path().join("old")).is_err());
    assert!(watch(&old, "haproxy").contains("serving"));
}

#[test]
fn real_time_a_change_that_is_under_way_does_not_undo_a_stop() {
    let proxy = start("stop");
    let (generation, started) = (proxy.generation(), Instant::now());
    let until = |holds: &dyn Fn() -> bool| {
        while !holds() {
            assert!(
                started.elapsed() < Duration::from_secs(20),
                "timed out waiting for the condition"
            );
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
        let _pool = lock(&generation.proxies[0].pool);
        threads.spawn(|| proxy.0.amend(&mut change).unwrap());
        begun.recv().unwrap();
        threads.spawn(|| proxy.soft_stop());
        until(&|| generation.process.stopping.load(Ordering::Relaxed));
    });
    assert!(lock(&proxy.0.listeners).iter().next().is_none());
    until(&|| proxy.is_idle());
}

#[test]
fn a_script_from_before_a_reload_does_not_change_the_new_generation() {
    let proxy = start("script");
    let (old, listeners) = (proxy.generation(), lock(&proxy.0.listeners).clone());
    proxy.reload(config_of("script", ""), listeners, None, Cause::Reload).unwrap();
    let new = proxy.generation();
    for (loaded, expected) in [(old.loaded_id, 1), (new.loaded_id, 7)] {
        let words = ["set", "weight", "l/s", "7"].map(str::to_owned);
        api::run_for_script(&words, None, loaded, &Handle(Arc::clone(&proxy.0)));
        assert_eq!(lock(&new.proxies[0].pool).member(0).unwrap().weight, expected);
    }
}

#[test]
fn rapid_watch_requests_are_not_reported_as_a_stall() {
    let (proxy, folder) = (start("changes"), tempfile::tempdir().unwrap());
    let path = folder.path().join("socket");
    proxy.serve_watchers(UnixListener::bind(&path).unwrap()).unwrap();
    let client = UnixStream::connect(path).unwrap();
    assert!((0..20).all(|it| !watch(&client, &format!("backend b{it}")).contains("stalled")));
}

#[cfg(feature = "lua")]
#[test]
fn real_time_start_and_reload_wait_for_the_first_commands_of_scripts() {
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
        lock(&proxy.generation().proxies[0].servers[0].health).is_maintained()
            || since.elapsed() >= script::task::START_TIMEOUT
    };
    let listeners = proxy_transport::listen::bind(&old).unwrap();
    let options = Options { quiet: true, ..Options::default() };
    let started = Instant::now();
    let proxy = Proxy::start(old, options, listeners.clone()).unwrap();
    assert!(has_waited(&proxy, started));
    let started = Instant::now();
    proxy.reload(new, listeners, None, Cause::Reload).unwrap();
    assert!(has_waited(&proxy, started));
}
