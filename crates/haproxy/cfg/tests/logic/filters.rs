//! Parsing and findings of `cache` and `filter spoe`.

use std::path::PathBuf;
use std::time::Duration;

use haproxy_cfg::model::spoe::Event;
use haproxy_cfg::{Loaded, Memory, Options, Verdict, load};

const PROXIES: &str = "defaults\n mode http\n timeout client 1m\n timeout connect 5s\n timeout server 1m\n\
     backend agents\n mode tcp\n server a 198.51.100.1:9\n";

/// Reads a frontend with these lines, other sections, and the file of an engine.
fn read(lines: &str, sections: &str, engine: &str) -> Loaded {
    let front = format!(
        "{PROXIES}frontend web\n bind :80\n default_backend be\n{lines}\nbackend be\n \
         server s 198.51.100.2:80\n{sections}\n"
    );
    let environment = Memory::new().with("a.cfg", front).with("engine", engine);
    load(&[PathBuf::from("a.cfg")], &Options::default(), &environment)
}

#[test]
fn cache_defaults_match_haproxy() {
    let uses = " http-request cache-use small\n http-response cache-store small if TRUE";
    let loaded = read(uses, "cache small\n total-max-size 4\n max-age 240", "");
    assert_eq!((loaded.lines(1).as_str(), loaded.verdict()), ("", Verdict::Valid));
    let cache = &loaded.config.unwrap().caches[0];
    assert_eq!((cache.size, cache.max_object_size), (4 << 20, 16384));
    assert_eq!(
        (cache.max_age, cache.process_vary, cache.variants),
        (Duration::from_secs(240), false, 10)
    );
}

#[test]
fn invalid_caches_are_rejected() {
    for (lines, sections, expected) in [
        ("", "cache c", "Size not specified for cache 'c'"),
        ("", "cache c\n total-max-size 4096", "must be between 0 and 4095"),
        ("", "cache c\n total-max-size 1\n max-object-size 524289", "limited to an half"),
        ("", "cache c\n total-max-size 1\ncache c\n total-max-size 1", "Duplicate cache name 'c'"),
        (" http-request cache-use c", "", "unable to find the cache 'c'"),
        (" filter cache c", "", "unable to find the cache 'c'"),
    ] {
        let loaded = read(lines, sections, "");
        assert!(loaded.lines(1).contains(expected), "{expected}: {}", loaded.lines(1));
        assert_eq!(loaded.verdict(), Verdict::Invalid);
    }
    // HAProxy reads the leading digits without a warning.
    let loaded = read("", "cache c\n total-max-size 1\n max-age 5m", "");
    assert!(loaded.lines(1).contains("'5m' is read as 5"), "{}", loaded.lines(1));
    assert_eq!(loaded.verdict(), Verdict::Valid);
}

const ENGINE: &str = "[one]\nspoe-agent reporter\n messages hello\n groups more\n option var-prefix t\n \
     option set-on-error failed\n no option send-frag-payload\n timeout processing 10ms\n \
     use-backend agents\nspoe-message hello\n acl local src 127.0.0.0/8\n args from=src path\n \
     event on-frontend-http-request unless local\nspoe-message long\n args body=req.body\n\
     spoe-group more\n messages long\n[two]\nunknown keyword\n";

#[test]
fn an_engine_reads_only_its_scope_of_the_file() {
    let lines = " filter spoe engine one config engine\n http-request send-spoe-group one more";
    let loaded = read(lines, "", ENGINE);
    assert_eq!((loaded.lines(1).as_str(), loaded.verdict()), ("", Verdict::Valid));
    let config = loaded.config.unwrap();
    let engine = &config.proxies[1].engines[0];
    assert_eq!((&*engine.name, &*engine.agent, &*engine.backend), ("one", "reporter", "agents"));
    assert_eq!(engine.timeouts, [None, None, Some(Duration::from_millis(10))]);
    assert_eq!(engine.error.as_ref().unwrap().to_string(), "txn.t.failed");
    assert!(!engine.fragments);
    let hello = &engine.messages[0];
    let names: Vec<_> = hello.arguments.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["from", ""]);
    assert!(matches!(hello.event, Some((Event::FrontendHttp, Some(_)))));
    assert_eq!((&*engine.groups[0].0, &*engine.groups[0].1[0].name), ("more", "long"));
}

#[test]
fn an_argument_name_may_contain_any_character() {
    let engine = ENGINE.replace("from=src path", "tcp:src/ip=src str(a=b)");
    let config = read(" filter spoe engine one config engine", "", &engine).config.unwrap();
    let arguments = &config.proxies[1].engines[0].messages[0].arguments;
    assert_eq!([&*arguments[0].0, &*arguments[1].0], ["tcp:src/ip", ""]);
}

#[test]
fn an_spoe_file_supports_conditional_blocks() {
    let filter = " filter spoe engine one config engine";
    let block =
        ".if defined(SLOW)\n timeout processing 5s\n.else\n timeout processing 20ms\n.endif";
    let engine = ENGINE.replace("timeout processing 10ms", block);
    let config = read(filter, "", &engine).config.unwrap();
    assert_eq!(config.proxies[1].engines[0].timeouts[2], Some(Duration::from_millis(20)));
    let output = read(filter, "", &engine.replace(".endif", "")).lines(1);
    assert!(output.contains("'.if' without '.endif'"), "{output}");
}

#[test]
fn engine_errors_are_reported_with_their_line() {
    let filter = " filter spoe engine one config engine";
    let changed = |from: &str, to: &str| read(filter, "", &ENGINE.replace(from, to)).lines(1);
    for (from, to, expected) in [
        ("use-backend agents", "use-backend missing", "unknown backend 'missing'"),
        ("use-backend agents", "use-backend be", "must not be in mode http"),
        ("messages hello", "messages missing", "message 'missing' is not defined"),
        ("from=src", "from=sorc", "[engine:12]"),
        ("timeout processing", "timeout unknown", "[engine:8]"),
        ("[one]", "[other]", "no 'spoe-agent' section found"),
    ] {
        assert!(changed(from, to).contains(expected), "{expected}: {}", changed(from, to));
    }
    for (lines, expected) in [
        (" filter spoe", "expects config <file>"),
        (" filter spoe config missing", "error opening file 'missing'"),
        (" http-request send-spoe-group one more", "unable to find SPOE group 'more'"),
    ] {
        let output = read(lines, "", ENGINE).lines(1);
        assert!(output.contains(expected), "{expected}: {output}");
    }
    let both = format!("{filter}\n http-request cache-use c");
    let output = read(&both, "cache c\n total-max-size 1", ENGINE).lines(1);
    assert!(
        output.contains("require an explicit filter declaration to use the cache 'c'"),
        "{output}"
    );
}
