//! Tests of storage and eviction.

use std::time::Duration;

use haproxy_cfg::{Memory, Options};
use http::Version;

use super::policy::digest;
use super::*;
use crate::build::Cause;
use crate::state::{Process, World};

const NOW: u64 = 784_111_777;

fn cache(blocks: usize, varies: bool) -> Arc<Cache> {
    clock::tick();
    Arc::new(Cache::new(Arc::new(Settings {
        name: "small".into(),
        size: blocks * BLOCK,
        largest: blocks * BLOCK / 2,
        longest: Duration::from_secs(60),
        varies,
        variants: 2,
        keeps_more: false,
    })))
}

fn response(fields: &[(&str, &str)]) -> Head {
    let mut head = Head::response(200, b"OK", Version::Http11);
    head.add(b"cache-control", b"max-age=10");
    fields.iter().for_each(|(name, value)| head.add(name.as_bytes(), value.as_bytes()));
    head
}

/// Starts to store a response for a URL.
fn copy(cache: &Arc<Cache>, url: &str) -> Option<Copying> {
    cache.copy(digest(&[url.as_bytes()]), None, None, &response(&[]), NOW)
}

/// Stores a response with a body of this length.
fn put(cache: &Arc<Cache>, url: &str, length: usize) {
    let mut copying = copy(cache, url).unwrap();
    copying.begin(Framing::Length(length as u64));
    copying.add(&vec![b'x'; length]);
    copying.finish();
}

fn find(cache: &Cache, url: &str) -> Option<Arc<Object>> {
    cache.find(&digest(&[url.as_bytes()]), None, None)
}

fn taken(cache: &Cache) -> usize {
    cache.room.taken.load(Ordering::Relaxed)
}

#[test]
fn a_configuration_that_a_client_holds_after_a_reload_has_no_objects() {
    let files = Memory::new().with("h.cfg", "cache small\n total-max-size 1\n");
    let config = || haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files).config;
    clock::tick();
    let before = World::new(Arc::new(config().unwrap()), Arc::new(Process::new(None)), None, 1);
    let cache = &before.caches["small"];
    put(cache, "a", 3000);
    before.close_what_is_not_in(&before);
    assert_ne!(taken(cache), 0);
    before.close_what_is_not_in(&before.next(config().unwrap(), Cause::Reload, None));
    assert_eq!(taken(cache), 0);
}

#[test]
fn only_whole_responses_are_found() {
    let cache = cache(64, false);
    let mut copying = copy(&cache, "a").unwrap();
    assert!(copy(&cache, "a").is_none(), "two copies of one response");
    copying.begin(Framing::Chunked);
    copying.add(b"one");
    assert!(find(&cache, "a").is_none());
    drop(copying);
    assert!(find(&cache, "a").is_none());
    assert_eq!(taken(&cache), 0);
    put(&cache, "a", 3);
    assert_eq!(find(&cache, "a").unwrap().body, b"xxx");
}

#[test]
fn a_change_while_a_response_comes_makes_it_useless() {
    let cache = cache(64, false);
    let old = copy(&cache, "a").unwrap();
    cache.forget(&digest(&[b"a"]));
    let new = copy(&cache, "a").unwrap();
    old.finish();
    assert!(find(&cache, "a").is_none());
    new.finish();
    assert!(find(&cache, "a").is_some());
}

#[test]
fn what_was_used_longest_ago_makes_way() {
    let cache = cache(10, false);
    put(&cache, "a", 3000);
    put(&cache, "b", 3000);
    assert_eq!(taken(&cache), 8);
    drop(find(&cache, "a"));
    put(&cache, "c", 3000);
    assert!(find(&cache, "b").is_none());
    assert!(find(&cache, "a").is_some() && find(&cache, "c").is_some());
    assert_eq!(taken(&cache), 8);
}

#[test]
fn what_is_being_sent_keeps_its_room() {
    let cache = cache(10, false);
    put(&cache, "a", 3000);
    put(&cache, "b", 3000);
    let sent = [find(&cache, "a"), find(&cache, "b")];
    put(&cache, "c", 3000);
    assert!(find(&cache, "c").is_none());
    // The object can no longer be found, but it still occupies its blocks.
    cache.forget(&digest(&[b"a"]));
    assert_eq!(taken(&cache), 8);
    drop(sent);
    assert_eq!(taken(&cache), 4);
    put(&cache, "c", 3000);
    assert!(find(&cache, "b").is_some() && find(&cache, "c").is_some());
}

#[test]
fn large_responses_are_not_kept() {
    let cache = cache(10, false);
    let most = 5 * BLOCK - copy(&cache, "a").unwrap().object.as_ref().unwrap().size();
    for (length, kept) in [(most, true), (most + 1, false)] {
        cache.forget(&digest(&[b"a"]));
        put(&cache, "a", length);
        assert_eq!(find(&cache, "a").is_some(), kept, "{length}");
        // With unknown length, in chunks.
        cache.forget(&digest(&[b"a"]));
        let mut copying = copy(&cache, "a").unwrap();
        copying.begin(Framing::UntilClose);
        vec![b'x'; length].chunks(100).for_each(|piece| copying.add(piece));
        copying.finish();
        assert_eq!(find(&cache, "a").is_some(), kept, "{length} in pieces");
    }
    assert_eq!(taken(&cache), 0);
}

#[test]
fn a_url_has_so_many_variants_and_no_more() {
    let cache = cache(64, true);
    let accepts = |referer: &str| {
        let mut request = Head::request(b"GET", b"/", Version::Http11);
        request.add(b"referer", referer.as_bytes());
        Some(Accepts::of(&request))
    };
    let key = digest(&[b"a"]);
    let put = |referer| {
        let response = response(&[("vary", "referer")]);
        let copying = cache.copy(key, accepts(referer), None, &response, NOW);
        copying.map(Copying::finish).is_some()
    };
    assert_eq!(["1", "2", "3", "2"].map(put), [true, true, false, true]);
    let found = |referer| cache.find(&key, accepts(referer), None).is_some();
    assert_eq!(["1", "2", "3"].map(found), [true, true, false]);
    // A response without `Vary` replaces all variants.
    cache.copy(key, accepts("1"), None, &response(&[]), NOW).unwrap().finish();
    assert!(found("3"));
}
