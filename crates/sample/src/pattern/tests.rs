//! Lists that are changed while they are in use.

use super::*;

fn list(patterns: &[(&str, &str)]) -> Arc<Reference> {
    let patterns = patterns.iter().map(|(k, v)| ((*k).to_owned(), Some((*v).to_owned())));
    Arc::new(Reference::new(Some(3), Some("m".to_owned()), String::new(), true, patterns))
}

fn value(patterns: &Patterns, text: &str) -> Option<String> {
    let value =
        patterns.find(&Value::text(text.as_bytes()), Entry::value).expect("no error").flatten();
    value.map(|value| String::from_utf8_lossy(&value).into_owned())
}

#[test]
fn changes_are_seen_by_all_methods() {
    let list = list(&[("/a", "1"), ("/a/b", "2")]);
    let patterns =
        |method, fold| Patterns::of_lists(method, fold, vec![Arc::clone(&list)]).expect("patterns");
    let (exact, begin) = (patterns(Method::Str, false), patterns(Method::Beg, true));
    assert_eq!(value(&exact, "/a").as_deref(), Some("1"));
    assert_eq!(value(&begin, "/A/b/c").as_deref(), Some("2"), "the longest counts");
    list.add("/a/b/c", Some("3")).expect("a pattern");
    assert_eq!(value(&begin, "/a/b/c").as_deref(), Some("3"));
    assert_eq!(value(&exact, "/a/b/c").as_deref(), Some("3"));
    assert_eq!(list.set("4", Which::Key("/a")), 1);
    assert_eq!(value(&exact, "/a").as_deref(), Some("4"));
    assert_eq!(list.remove(Which::Key("/a")), 1);
    assert_eq!(value(&exact, "/a"), None);
    assert_eq!(value(&begin, "/ab"), None);
    assert_eq!(list.entries().len(), 2);
    list.replace([("x".to_owned(), Some("5".to_owned()))]).expect("patterns");
    assert_eq!((value(&exact, "x").as_deref(), value(&exact, "/a/b")), (Some("5"), None));
}

#[test]
fn networks_outlast_the_change_to_a_keyed_hash() {
    let list = list(&[("198.51.100.0/24", "1"), ("2001:db8::/32", "2")]);
    let networks =
        Patterns::of_lists(Method::Ip, false, vec![Arc::clone(&list)]).expect("networks");
    list.ensure("203.0.113.1", Some("3")).expect("an address");
    let found = ["198.51.100.7", "2001:db8::7", "203.0.113.1"].map(|it| value(&networks, it));
    assert_eq!(found, ["1", "2", "3"].map(|it| Some(it.to_owned())));
}

/// A rule that is run for each request of somebody must not add him each time.
#[test]
fn what_is_there_is_not_added_again() {
    let list = list(&[("/a", "1")]);
    let exact = Patterns::of_lists(Method::Str, false, vec![Arc::clone(&list)]).expect("patterns");
    for _ in 0..3 {
        list.ensure("/a", Some("2")).expect("a pattern");
        list.ensure("/b", Some("3")).expect("a pattern");
    }
    assert_eq!(list.entries().len(), 2);
    assert_eq!(
        (value(&exact, "/a").as_deref(), value(&exact, "/b").as_deref()),
        (Some("2"), Some("3"))
    );
}

#[test]
fn entries_are_found_by_key_and_by_id_after_each_kind_of_change() {
    let list = list(&[("a", "1"), ("b", "2"), ("a", "3")]);
    let exact = Patterns::of_lists(Method::Str, false, vec![Arc::clone(&list)]).expect("patterns");
    let ids = || list.entries().iter().map(|entry| entry.id).collect::<Vec<_>>();
    assert_eq!(list.set("4", Which::Key("a")), 2);
    list.add("a", Some("5")).expect("a pattern");
    assert_eq!((list.remove(Which::Id(1)), list.remove(Which::Id(1))), (1, 0));
    assert_eq!((value(&exact, "a").as_deref(), ids()), (Some("4"), vec![2, 3, 4]));
    assert_eq!(list.look("a")[0].2.as_ref().map(|entry| entry.id), Some(3));
    assert_eq!((list.remove(Which::Key("a")), list.remove(Which::Key("a"))), (2, 0));
    list.replace([("c".to_owned(), Some("6".to_owned()))]).expect("patterns");
    assert_eq!((list.set("7", Which::Key("b")), list.set("7", Which::Key("c"))), (0, 1));
    assert_eq!((value(&exact, "c").as_deref(), ids()), (Some("7"), vec![5]));
}

#[test]
fn long_lists_answer_anew_after_a_change() {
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
fn what_a_method_cannot_use_changes_nothing() {
    let list = list(&[("10.0.0.0/8", "a")]);
    let nets = Patterns::of_lists(Method::Ip, false, vec![Arc::clone(&list)]).expect("networks");
    assert!(list.add("ten", None).is_err());
    assert!(list.replace([("10.0.0.1".to_owned(), None), ("ten".to_owned(), None)]).is_err());
    assert_eq!(list.entries().len(), 1);
    assert_eq!(value(&nets, "10.1.1.1").as_deref(), Some("a"));
    list.replace([]).expect("no patterns");
    assert_eq!(value(&nets, "10.1.1.1"), None);
}

#[test]
fn a_template_becomes_the_whole_value() {
    let regex = Regex::new(r"^/(\w+)/(.*)$", false).expect("an expression");
    let new = regex.replace_all_of(b"/a/b", br"/\2/\1\x2f\\");
    assert_eq!(new, Ok(Some(br"/b/a/\".to_vec())));
    assert_eq!(regex.replace_all_of(b"x", b"y"), Ok(None));
}

/// They come over the runtime API too: none may overflow a number or the stack.
#[test]
fn numbers_may_be_as_odd_as_they_like() {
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
