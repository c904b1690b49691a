//! Tests of storage and eviction.

use std::time::Duration;

use haproxy_cfg::{Memory, Options};
use http::Version;

use super::policy::digest;
use super::*;
use crate::build::Cause;
use crate::state::{Generation, Process};

const NOW: u64 = 784_111_777;

fn cache(blocks: usize, process_vary: bool) -> Arc<Cache> {
    clock::tick();
    Arc::new(Cache::new(Arc::new(Settings {
        name: "small".into(),
        size: blocks * BLOCK,
        max_object_size: blocks * BLOCK / 2,
        max_age: Duration::from_secs(60),
        process_vary,
        variants: 2,
        stores_more: false,
    })))
}

fn response(headers: &[(&str, &str)]) -> Head {
    let mut head = Head::response(200, b"OK", Version::Http11);
    head.add(b"cache-control", b"max-age=10");
    headers.iter().for_each(|(name, value)| head.add(name.as_bytes(), value.as_bytes()));
    head
}

/// Starts to store a response for a URL.
fn copy(cache: &Arc<Cache>, url: &str) -> Option<CacheWriter> {
    cache.start_writing(digest(&[url.as_bytes()]), None, None, &response(&[]), NOW)
}

/// Stores a response with a body of this length.
fn put(cache: &Arc<Cache>, url: &str, length: usize) {
    let mut writer = copy(cache, url).unwrap();
    writer.set_framing(Framing::Length(length as u64));
    writer.add(&vec![b'x'; length]);
    writer.finish();
}

fn find(cache: &Cache, url: &str) -> Option<Arc<Object>> {
    cache.find(&digest(&[url.as_bytes()]), None, None)
}

fn taken(cache: &Cache) -> usize {
    cache.budget.taken.load(Ordering::Relaxed)
}

#[test]
fn a_reload_empties_the_caches_of_the_old_generation() {
    let files = Memory::new().with("h.cfg", "cache small\n total-max-size 1\n");
    let config = || haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files).config;
    clock::tick();
    let before =
        Generation::new(Arc::new(config().unwrap()), Arc::new(Process::new(None)), None, 1);
    let cache = &before.caches["small"];
    put(cache, "a", 3000);
    before.release_resources_not_in(&before);
    assert_ne!(taken(cache), 0);
    before.release_resources_not_in(&before.next(config().unwrap(), Cause::Reload, None));
    assert_eq!(taken(cache), 0);
}

#[test]
fn only_whole_responses_are_found() {
    let cache = cache(64, false);
    let mut writer = copy(&cache, "a").unwrap();
    assert!(copy(&cache, "a").is_none(), "two copies of one response");
    writer.set_framing(Framing::Chunked);
    writer.add(b"one");
    assert!(find(&cache, "a").is_none());
    drop(writer);
    assert!(find(&cache, "a").is_none());
    assert_eq!(taken(&cache), 0);
    put(&cache, "a", 3);
    assert_eq!(find(&cache, "a").unwrap().body, b"xxx");
}

#[test]
fn invalidation_discards_a_response_in_progress() {
    let cache = cache(64, false);
    let old = copy(&cache, "a").unwrap();
    cache.invalidate(&digest(&[b"a"]));
    let new = copy(&cache, "a").unwrap();
    old.finish();
    assert!(find(&cache, "a").is_none());
    new.finish();
    assert!(find(&cache, "a").is_some());
}

#[test]
fn the_least_recently_used_object_is_evicted() {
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
fn an_object_being_sent_keeps_its_blocks() {
    let cache = cache(10, false);
    put(&cache, "a", 3000);
    put(&cache, "b", 3000);
    let sent = [find(&cache, "a"), find(&cache, "b")];
    put(&cache, "c", 3000);
    assert!(find(&cache, "c").is_none());
    // The object can no longer be found, but it still occupies its blocks.
    cache.invalidate(&digest(&[b"a"]));
    assert_eq!(taken(&cache), 8);
    drop(sent);
    assert_eq!(taken(&cache), 4);
    put(&cache, "c", 3000);
    assert!(find(&cache, "b").is_some() && find(&cache, "c").is_some());
}

#[test]
fn large_responses_are_not_kept() {
    let cache = cache(10, false);
    let max_length = 5 * BLOCK - copy(&cache, "a").unwrap().object.as_ref().unwrap().size();
    for (length, kept) in [(max_length, true), (max_length + 1, false)] {
        cache.invalidate(&digest(&[b"a"]));
        put(&cache, "a", length);
        assert_eq!(find(&cache, "a").is_some(), kept, "{length}");
        // With unknown length, in chunks.
        cache.invalidate(&digest(&[b"a"]));
        let mut writer = copy(&cache, "a").unwrap();
        writer.set_framing(Framing::UntilClose);
        vec![b'x'; length].chunks(100).for_each(|piece| writer.add(piece));
        writer.finish();
        assert_eq!(find(&cache, "a").is_some(), kept, "{length} in pieces");
    }
    assert_eq!(taken(&cache), 0);
}

#[test]
fn variants_per_url_are_limited() {
    let cache = cache(64, true);
    let accepts = |referer: &str| {
        let mut request = Head::request(b"GET", b"/", Version::Http11);
        request.add(b"referer", referer.as_bytes());
        Some(Accepts::of(&request))
    };
    let key = digest(&[b"a"]);
    let put = |referer| {
        let response = response(&[("vary", "referer")]);
        let writer = cache.start_writing(key, accepts(referer), None, &response, NOW);
        writer.map(CacheWriter::finish).is_some()
    };
    assert_eq!(["1", "2", "3", "2"].map(put), [true, true, false, true]);
    let found = |referer| cache.find(&key, accepts(referer), None).is_some();
    assert_eq!(["1", "2", "3"].map(found), [true, true, false]);
    // A response without `Vary` replaces all variants.
    cache.start_writing(key, accepts("1"), None, &response(&[]), NOW).unwrap().finish();
    assert!(found("3"));
}
