//! Lists that are changed while they are in use.

use super::*;

fn list(patterns: &[(&str, &str)]) -> Arc<Reference> {
    let patterns = patterns.iter().map(|(k, v)| ((*k).to_owned(), Some((*v).to_owned())));
    Arc::new(Reference::new(Some(3), Some("m".to_owned()), String::new(), true, patterns))
}

fn value(patterns: &Patterns, text: &str) -> Option<String> {
    let value =
        patterns.find(&Value::text(text.as_bytes()), Entry::value).expect("no error").flatten();
    value.map(String::from)
}

fn replace(list: &Reference, patterns: &[(&str, &str)]) {
    let entries = patterns.iter().map(|(key, value)| list.prepare(key, Some(value)));
    list.replace(entries.collect::<Result<_, _>>().expect("patterns")).expect("patterns");
}

#[test]
fn changes_are_seen_by_all_methods() {
    let list = list(&[("/a", "1"), ("/a/b", "2")]);
    let patterns =
        |method, fold| Patterns::of_lists(method, fold, vec![Arc::clone(&list)]).expect("patterns");
    let (exact, begin) = (patterns(Method::Str, false), patterns(Method::Beg, true));
    assert_eq!(value(&exact, "/a").as_deref(), Some("1"));
    assert_eq!(value(&begin, "/A/b/c").as_deref(), Some("2"), "the longest prefix wins");
    list.add("/a/b/c", Some("3")).expect("a pattern");
    assert_eq!(value(&begin, "/a/b/c").as_deref(), Some("3"));
    assert_eq!(value(&exact, "/a/b/c").as_deref(), Some("3"));
    assert_eq!(list.set("4", Which::Key("/a")), 1);
    assert_eq!(value(&exact, "/a").as_deref(), Some("4"));
    assert_eq!(list.remove(Which::Key("/a")), 1);
    assert_eq!(value(&exact, "/a"), None);
    assert_eq!(value(&begin, "/ab"), None);
    assert_eq!(list.entry_count(), 2);
    replace(&list, &[("x", "5")]);
    assert_eq!((value(&exact, "x").as_deref(), value(&exact, "/a/b")), (Some("5"), None));
}

#[test]
fn loaded_and_added_networks_are_both_found() {
    let list = list(&[("198.51.100.0/24", "1"), ("2001:db8::/32", "2")]);
    let networks =
        Patterns::of_lists(Method::Ip, false, vec![Arc::clone(&list)]).expect("networks");
    list.ensure("203.0.113.1", Some("3")).expect("an address");
    let found = ["198.51.100.7", "2001:db8::7", "203.0.113.1"].map(|it| value(&networks, it));
    assert_eq!(found, ["1", "2", "3"].map(|it| Some(it.to_owned())));
}

/// A rule that runs for each request must not add the same client each time.
#[test]
fn ensure_does_not_duplicate_entries() {
    let list = list(&[("/a", "1")]);
    let exact = Patterns::of_lists(Method::Str, false, vec![Arc::clone(&list)]).expect("patterns");
    for _ in 0..3 {
        list.ensure("/a", Some("2")).expect("a pattern");
        list.ensure("/b", Some("3")).expect("a pattern");
    }
    assert_eq!(list.entry_count(), 2);
    assert_eq!(
        (value(&exact, "/a").as_deref(), value(&exact, "/b").as_deref()),
        (Some("2"), Some("3"))
    );
}

#[test]
fn entries_are_found_by_key_and_by_id_after_each_kind_of_change() {
    let list = list(&[("a", "1"), ("b", "2"), ("a", "3")]);
    let exact = Patterns::of_lists(Method::Str, false, vec![Arc::clone(&list)]).expect("patterns");
    let ids = || list.entries().map(|entry| entry.id).collect::<Vec<_>>();
    assert_eq!(list.set("4", Which::Key("a")), 2);
    list.add("a", Some("5")).expect("a pattern");
    assert_eq!((list.remove(Which::Id(1)), list.remove(Which::Id(1))), (1, 0));
    assert_eq!((value(&exact, "a").as_deref(), ids()), (Some("4"), vec![2, 3, 4]));
    assert_eq!(list.lookup("a")[0].2.as_ref().map(|entry| entry.id), Some(3));
    assert_eq!((list.remove(Which::Key("a")), list.remove(Which::Key("a"))), (2, 0));
    replace(&list, &[("c", "6")]);
    assert_eq!((list.set("7", Which::Key("b")), list.set("7", Which::Key("c"))), (0, 1));
    assert_eq!((value(&exact, "c").as_deref(), ids()), (Some("7"), vec![5]));
}

#[test]
fn change_invalidates_the_cached_results_of_a_long_list() {
    let many: Vec<_> = (0..100).map(|number| format!("^/{number}/")).collect();
    let list = list(&many.iter().map(|it| (it.as_str(), "old")).collect::<Vec<_>>());
    let patterns = Patterns::of_lists(Method::Reg, false, vec![Arc::clone(&list)]).expect("some");
    for _ in 0..2 {
        assert_eq!(value(&patterns, "/99/x").as_deref(), Some("old"));
        assert_eq!(value(&patterns, "/new/x"), None);
    }
    list.add("^/new/", Some("new")).expect("a pattern");
    assert_eq!(value(&patterns, "/new/x").as_deref(), Some("new"));
    assert_eq!(list.set("newer", Which::Key("^/new/")), 1);
    assert_eq!(value(&patterns, "/new/x").as_deref(), Some("newer"));
    assert_eq!(list.remove(Which::Key("^/99/")), 1);
    assert_eq!(value(&patterns, "/99/x"), None);
}

#[test]
fn invalid_pattern_leaves_the_list_unchanged() {
    let list = list(&[("10.0.0.0/8", "a")]);
    let nets = Patterns::of_lists(Method::Ip, false, vec![Arc::clone(&list)]).expect("networks");
    assert!(list.add("ten", None).is_err());
    assert!(list.prepare("ten", None).is_err());
    assert_eq!(list.entry_count(), 1);
    assert_eq!(value(&nets, "10.1.1.1").as_deref(), Some("a"));
    replace(&list, &[]);
    assert_eq!(value(&nets, "10.1.1.1"), None);
}

#[test]
fn a_template_becomes_the_whole_value() {
    let regex = Regex::new(r"^/(\w+)/(.*)$", false).expect("an expression");
    let new = regex.replace_all_of(b"/a/b", br"/\2/\1\x2f\\");
    assert_eq!(new, Ok(Some(br"/b/a/\".to_vec())));
    assert_eq!(regex.replace_all_of(b"x", b"y"), Ok(None));
}

/// Patterns also arrive through the runtime API, so none may overflow an integer or the stack.
#[test]
fn extreme_number_patterns_do_not_overflow() {
    let list = list(&[]);
    let numbers = Patterns::of_lists(Method::Int, false, vec![Arc::clone(&list)]).expect("none");
    let spaces = " ".repeat(100_000);
    for odd in
        [spaces.as_str(), "gt", "gt ", "1.9223372036854775807", "9999999999999999.0", "x 5", ":x"]
    {
        assert!(list.add(odd, None).is_err(), "{odd}");
    }
    for fine in ["gt 9223372036854775807", "lt -9223372036854775808", "3.1", "ge 5", ":80", ":"] {
        list.add(fine, None).expect(fine);
    }
    assert_eq!(numbers.matches(&Value::Int(7)), Ok(true));
}

#[test]
fn an_operator_does_not_change_a_range() {
    let numbers =
        Patterns::of_lists(Method::Int, false, vec![list(&[("gt 5:10", "")])]).expect("a range");
    let found = [4, 5, 10, 11].map(|number| numbers.matches(&Value::Int(number)));
    assert_eq!(found, [false, true, true, false].map(Ok));
}

#[test]
fn entries_are_listed_across_pages() {
    let keys: Vec<_> = (0..1000).map(|number| number.to_string()).collect();
    let list = list(&keys.iter().map(|key| (key.as_str(), "")).collect::<Vec<_>>());
    let entries = list.entries();
    list.add("late", None).expect("a pattern");
    assert_eq!(entries.map(|entry| entry.key.to_string()).collect::<Vec<_>>(), keys);
}

/// How well a key matches a text, by the definition of the method. The first key with the highest score is found.
fn score(method: Method, fold: bool, key: &str, text: &str) -> Option<usize> {
    let folded = |text: &str| if fold { text.to_ascii_lowercase() } else { text.to_owned() };
    let (key, text) = (folded(key), folded(text));
    let is_word = |delimiters: &[char]| {
        let word = key.trim_matches(delimiters);
        let mut starts = (0..text.len()).filter(|at| *at == 0 || text[..*at].ends_with(delimiters));
        !word.is_empty()
            && starts.any(|at| {
                text[at..]
                    .strip_prefix(word)
                    .is_some_and(|it| it.is_empty() || it.starts_with(delimiters))
            })
    };
    let matches = match method {
        Method::Beg => return text.starts_with(&key).then_some(key.len()),
        Method::Ip => {
            let contains = key.parse::<Net>().ok()?.contains(text.parse().ok()?);
            return key.split_once('/')?.1.parse().ok().filter(|_| contains);
        }
        Method::Str => key == text,
        Method::End => text.ends_with(&key),
        Method::Sub => !key.is_empty() && text.contains(&key),
        Method::Dir => is_word(&['/', '?']),
        Method::Dom => is_word(&['/', '?', '.', ':']),
        Method::Reg => {
            // The keys have no syntax but `.`.
            let fits = |part: &[u8]| key.bytes().zip(part).all(|(a, b)| a == b'.' || a == *b);
            key.is_empty() || text.as_bytes().windows(key.len()).any(fits)
        }
        _ => {
            let (from, to) = numbers::range(&key)?;
            (from..=to).contains(&text.parse().ok()?)
        }
    };
    matches.then_some(0)
}

#[test]
fn each_method_agrees_with_a_linear_search_through_random_changes() {
    use Method::{Beg, Dir, Dom, End, Int, Ip, Reg, Str, Sub};
    let methods = [Str, Beg, End, Sub, Dir, Dom, Reg, Ip, Int];
    for (seed, method) in (0..8).flat_map(|seed| methods.map(|method| (seed, method))) {
        let (mut random, fold) = (fastrand::Rng::with_seed(seed), seed % 2 == 1);
        let word = |random: &mut fastrand::Rng, is_key: bool| match method {
            Ip if is_key => format!("10.0.0.{}/{}", random.u8(..64), random.u8(27..=32)),
            Ip => format!("10.0.0.{}", random.u8(..64)),
            Int if is_key && random.bool() => format!("{0}:{0}0", random.u8(..9)),
            Int => random.u8(..99).to_string(),
            _ => {
                let shortest = if random.u8(..50) == 0 { 0 } else { 2 };
                let length = random.usize(shortest..if is_key { 6 } else { 9 });
                (0..length).filter_map(|_| random.choice(['a', 'a', 'A', 'b', '/', '.'])).collect()
            }
        };
        // The last seeds start with a list that is too long for a snapshot.
        let loaded = if seed < 6 || method == Reg { seed * 5 } else { 1100 };
        let mut model: Vec<_> = (1..=loaded).map(|id| (id, word(&mut random, true))).collect();
        let list = list(&model.iter().map(|(_, key)| (key.as_str(), "")).collect::<Vec<_>>());
        let patterns = Patterns::of_lists(method, fold, vec![Arc::clone(&list)]).expect("valid");
        for id in loaded + 1..loaded + 200 {
            for text in [word(&mut random, false), word(&mut random, false)] {
                let scores = model.iter().rev();
                let scores =
                    scores.filter_map(|(id, key)| Some((score(method, fold, key, &text)?, *id)));
                let expected = scores.max_by_key(|(score, _)| *score).map(|(_, id)| id);
                let found = patterns.find(&Value::text(text.as_bytes()), |entry| entry.id);
                assert_eq!(found, Ok(expected), "{method:?} {seed} {text}");
            }
            let key = word(&mut random, true);
            if random.u8(..100) == 0 {
                replace(&list, &[(&key, "")]);
                model.clear();
            } else {
                list.add(&key, None).expect("valid");
            }
            model.push((id, key));
            let (id, key) = model[random.usize(..model.len())].clone();
            let which = [Which::Id(id), Which::Key(&key), Which::Key("missing")][random.usize(..3)];
            let gone = model.extract_if(.., |it| match which {
                Which::Id(id) => it.0 == id,
                Which::Key(key) => it.1 == key,
            });
            assert_eq!(list.remove(which), gone.count(), "{method:?} {seed} {which:?}");
        }
        assert!(list.entries().map(|entry| entry.id).eq(model.iter().map(|(id, _)| *id)));
    }
}
