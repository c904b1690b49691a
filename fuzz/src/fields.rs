//! Header values and request targets, as rules modify them: nothing panics, the change is applied,
//! and the rest is preserved.
//!
//! Input: a selector, then the text.

use http::forwarded::{self, Forwarded};
use http::{cookie, date, list, url};

pub fn run(data: &[u8]) {
    let Some((&which, text)) = data.split_first() else { return };
    match which % 5 {
        0 => cookies(text),
        1 => target(text),
        2 => {
            let valid = forwarded::is_valid(text);
            assert!(
                !valid
                    || text
                        .split(|&byte| byte == b',')
                        .all(|it| { Forwarded::parse(it.trim_ascii()).is_some() })
            );
            let _ = (forwarded::is_host(text), forwarded::is_obfuscated(text));
        }
        3 => {
            let rest = list::without(text, &[b"close", b"a"]);
            assert!(!list::has(&rest, b"Close") && !list::has(&rest, b"a"));
            let left = |word: &&[u8]| !list::has(b"close, a", word);
            assert!(list::words(text).filter(left).eq(list::words(&rest)));
        }
        _ => {
            if let Some(second) = date::read(text) {
                assert_eq!(date::read(&date::text(second)), Some(second));
            }
        }
    }
}

fn cookies(header: &[u8]) {
    let others = |header: &[u8]| {
        let all = cookie::all(header).filter(|cookie| cookie.name != b"S");
        all.map(|cookie| (cookie.name.to_vec(), cookie.value.to_vec())).collect::<Vec<_>>()
    };
    let has = cookie::find(header, b"S").is_some();
    let removed = cookie::remove(header, b"S");
    assert_eq!(removed.is_some(), has);
    if let Some(rest) = removed {
        assert_eq!(cookie::find(&rest, b"S"), None);
        assert_eq!(others(&rest), others(header));
    }
    if let Some(changed) = cookie::replace(header, b"S", |_| b"new") {
        assert_eq!(cookie::find(&changed, b"S"), Some(&b"new"[..]));
        assert_eq!(others(&changed), others(header));
    }
    if let Some(set) = cookie::set_cookie(header) {
        let changed = cookie::replace_set(header, b"new").expect("a cookie");
        let now = cookie::set_cookie(&changed).expect("the cookie remains");
        assert_eq!((now.name, now.value), (set.name, &b"new"[..]));
    }
}

fn target(target: &[u8]) {
    for how in [
        "fragment-strip",
        "fragment-encode",
        "path-merge-slashes",
        "path-strip-dot",
        "path-strip-dotdot",
        "percent-to-uppercase",
        "query-sort-by-name",
    ] {
        for strong in [false, true] {
            let Some(once) = url::normalize(target, how, strong) else { continue };
            assert_eq!(url::normalize(&once, how, strong), Some(once), "{how}");
        }
    }
    let _ = url::normalize(target, "percent-decode-unreserved", true);
    let rest = url::path_and_query(target);
    assert!(target.ends_with(rest));
    let count = url::parameters(target, b'&').count();
    assert!(count <= target.len());
}
