//! Compares results with those of PCRE2 10.42, and tests the errors for unsupported patterns.

use proptest::strategy::Strategy;

use super::*;

fn regex(pattern: &str, options: &str) -> Pattern {
    Pattern {
        text: pattern.to_owned(),
        options: options.split_whitespace().map(str::to_owned).collect(),
        ..Pattern::default()
    }
}

fn find(pattern: &str, options: &str, text: &[u8]) -> Option<usize> {
    let expression = Expression::new(&regex(pattern, options));
    let expression = expression.unwrap_or_else(|error| panic!("{pattern}: {error}"));
    let found = expression.find(text).unwrap_or_else(|_| panic!("{pattern}: too many steps"));
    assert_eq!(expression.matches(text), Ok(found.is_some()), "{pattern}");
    if let Ok(scanned) = expression.scan(text).map(|it| it.after(0).next()) {
        assert!(scanned == found || expression.options.firstline, "{pattern}: {scanned:?}");
    }
    found
}

#[test]
fn literal_prefix_is_extracted() {
    let cases = [
        ("^/api/v[0-9]", "/api/v"),
        (r"^www\.example\.com\.?(:[0-9]+)?$", "www.example.com"),
        ("^ab+c", "ab"),
        ("^ab*c", "a"),
        ("^ab{0}c", "a"),
        ("^ab|c", ""),
        ("ab", ""),
        (r"^a\d", "a"),
    ];
    for (pattern, prefix) in cases {
        assert_eq!(literal_prefix(pattern, Options::default()), prefix.as_bytes(), "{pattern}");
        assert_eq!(
            literal_prefix(pattern, Options::of(&["caseless".to_owned()])),
            b"",
            "{pattern}"
        );
    }
}

#[test]
fn results_match_pcre2() {
    let cases: &[(&str, &str, &[u8], Option<usize>)] = &[
        // Literal braces and brackets.
        (r#"{"status": ?"ok"}"#, "", br#"{"status": "ok"}"#, Some(0)),
        ("a{,2}", "", b"aa", None),
        ("a{,2}", "", b"a{,2}", Some(0)),
        ("x{1}", "", b"x", Some(0)),
        ("b]", "", b"ab]", Some(1)),
        ("[a[b]", "", b"[", Some(0)),
        ("[a&&b]", "", b"a", Some(0)),
        ("[]a]+", "", b"]a", Some(0)),
        ("[^]a]", "", b"]ab", Some(2)),
        ("[ #]", "extended", b"a b", Some(1)),
        ("[a b]", "extended_more", b" ", None),
        // Escapes.
        (r"\<html\>", "", b"<html>", Some(0)),
        (r"\/\-\_\ ", "", b"/-_ ", Some(0)),
        (r"\x9", "", b"a\t", Some(1)),
        (r"\071", "", b"9", Some(0)),
        (r"\0", "", b"a\0", Some(1)),
        (r"\o{101}\ca\e", "", b"A\x01\x1b", Some(0)),
        (r"\Q[a]$\E+", "", b"[a]$$", Some(0)),
        (r"[\Q]\E]", "", b"]", Some(0)),
        (r"a\hb\vc", "", b"a b\rc", Some(0)),
        (r"[\h]\R\N", "", b" \r\nx", Some(0)),
        (r"[\b]", "", b"a\x08", Some(1)),
        (r"(a)(b)\2\1", "", b"abba", Some(0)),
        (r"(a)\12", "", b"a\n", Some(0)),
        (r"(?'n'a)\k{n}(?P=n)\g{1}\g1", "", b"aaaaa", Some(0)),
        // The end of the text, with and without a trailing newline.
        ("a$", "", b"a\n", Some(0)),
        ("a$", "", b"a\n\n", None),
        ("a$", "dollar_endonly", b"a\n", None),
        ("a$", "multiline", b"a\nb", Some(0)),
        (r"a\Z", "", b"a\n", Some(0)),
        ("^$", "multiline", b"a\n", None),
        ("^$", "multiline alt_circumflex", b"a\n", Some(2)),
        ("(?m)^b", "", b"a\nb", Some(2)),
        // Options.
        ("HELLO", "caseless", b"hello", Some(0)),
        ("a.b", "", b"a\nb", None),
        ("a.b", "dotall", b"a\nb", Some(0)),
        ("a b # comment", "extended", b"ab", Some(0)),
        (r"a\ b\#", "extended", b"a b#", Some(0)),
        ("b", "firstline", b"a\nb", None),
        ("b", "firstline", b"ab\n", Some(1)),
        ("[]b", "allow_empty_class", b"]b", None),
        ("[]b]", "", b"b", Some(0)),
        ("[^]b", "allow_empty_class", b"\nb", Some(0)),
        (r"(a)(?<n>b)\1", "no_auto_capture", b"abb", Some(0)),
        (r"\u0041\x\U", "alt_bsux", b"AxU", Some(0)),
        ("(a+)(a)", "ungreedy", b"aaa", Some(0)),
        ("a", "auto_callout no_start_optimize never_ucp use_offset_limit", b"ba", Some(1)),
        // Settings end with their group.
        ("^/((?i)api)/pub", "", b"/API/pub", Some(0)),
        ("^/((?i)api)/pub", "", b"/API/PUB", None),
        ("((?-i)a)+b", "caseless", b"AaB", Some(1)),
        ("(?!(?i)x)a", "", b"A", None),
        ("((?sx) a) .", "", b"a \na b", Some(3)),
        // Bytes and characters.
        (".", "", b"\xff", Some(0)),
        ("é", "", "café".as_bytes(), Some(3)),
        ("[é]", "", b"\xa9", Some(0)),
        ("caf.$", "", "café".as_bytes(), None),
        ("caf.$", "utf", "café".as_bytes(), Some(0)),
        // A page that ends within a character, or is not UTF-8.
        (r".?^^5a\b", "utf multiline dotall", b"\xff\xff\xff\xff\xff", None),
        ("caf.(?= au)", "utf", b"caf\xe9 au lait", Some(0)),
        ("É", "utf caseless", "é".as_bytes(), Some(0)),
        (r"\w", "utf", "é".as_bytes(), None),
        (r"\w", "utf ucp", "é".as_bytes(), Some(0)),
        (r"\bé", "utf", "aé".as_bytes(), Some(1)),
        ("[[:alpha:]]", "utf ucp", "é".as_bytes(), Some(0)),
        ("[[:^alpha:]]", "utf ucp", "é1".as_bytes(), Some(2)),
        (r"^\p{L}+$", "", b"ab", Some(0)),
        (r"\p{Lu}", "", b"ab1", None),
        (r"x\p{Lu}+$", "caseless", b"Xab", None),
        (r"x\p{Lu}+$", "caseless", b"XAB", Some(0)),
        (r"x[\p{L}]+$", "caseless", b"Xab", Some(0)),
        (r"\p{Lu}", "", "é".as_bytes(), Some(0)),
        (r"[\P{L}x]", "", b"a1", Some(1)),
        (r"\pN", "", b"a1", Some(1)),
        (r"\p{^L}", "", b"a1", Some(1)),
        // Repetitions that fancy-regex would merge incorrectly.
        (r"^\d+\.?\d+$", "", b"7", None),
        (r"^\d+\.?\d+$", "", b"77", Some(0)),
        ("a{1,}-*a+(?!b)", "", b"a a-a", Some(2)),
        (r"^(?:\w+\.?\w*)+$", "", b"a..", None),
        (r"^(?:\w+(?:\.\w+)?)+$", "", b"a.b.c", None),
        (r"(?U)^\d+?\.??\d+?$", "", b"7", None),
        // A comment within a quantifier.
        ("a+(?#c)+ab?", "", b"aaa", None),
        (r"a+\E\Q\E+ab?", "", b"aaa", None),
        ("(?x)a+ #c\n +ab?", "", b"aaa", None),
        // Patterns that need backtracking.
        ("(?<=a|bc)d", "", b"bcd", Some(2)),
        ("(?!a)[ab]", "", b"ab", Some(1)),
        ("(a)?(?(1)b|c)", "", b"c", Some(0)),
        ("a++b", "", b"aab", Some(0)),
        (r"a\Kb", "", b"ab", Some(1)),
    ];
    for (pattern, options, text, wanted) in cases {
        let found = find(pattern, options, text);
        assert_eq!(
            found,
            *wanted,
            "/{pattern}/ {options} on {:?}",
            text.escape_ascii().to_string()
        );
    }
}

#[test]
fn invalid_patterns_report_their_reason() {
    for (pattern, options, wanted) in [
        ("(?=x", "", "Opening parenthesis without closing parenthesis"),
        ("(*UTF)x", "", "a verb, (*…), is not supported"),
        ("(?R)", "", "recursion is not supported"),
        ("(?|a|b)", "", "a branch reset, (?|…), is not supported"),
        (r"\p{Nothing}", "", "unknown property \\p{Nothing}"),
        ("a", "ucp", "`ucp` needs `utf`"),
        (r"\C", "never_backslash_c", "`never_backslash_c` forbids \\C"),
        (
            r"(a)\1",
            "match_unset_backref",
            "a back reference with `match_unset_backref` is not supported",
        ),
        ("[a", "", "unclosed character class `[…`"),
        ("(a)?(?(3)x|y)", "", "a condition refers to group 3, which does not exist"),
        ("(?<n'a)(?>z)?(?(5)x|y)", "", "a condition refers to group 5"),
        ("(a)?(?(1)x|y)", "no_auto_capture", "a condition refers to group 1"),
        (r"a\", "", "a trailing \\"),
        (r"\y", "", "unknown escape \\y"),
        ("(?z)", "", "unknown setting `z`"),
        ("[z-a]", "", "invalid"),
        ("*a", "", "Target of repeat operator is invalid"),
        (r"\x{110000}", "utf", "invalid code point 0x110000"),
    ] {
        let error = pattern_error(&regex(pattern, options)).unwrap_or_default();
        assert!(error.contains(wanted), "/{pattern}/ {options}: {error:?}, wanted {wanted:?}");
    }
    assert_eq!(pattern_error(&regex("(fine|well)$", "caseless utf ucp")), None);
}

#[test]
fn offsets() {
    let find = |min, max, text: &[u8]| {
        let regex = Pattern { min_offset: min, max_offset: max, ..regex("ok", "") };
        Expression::new(&regex).expect("an expression").find(text)
    };
    assert_eq!(find(0, None, b"ok ok"), Ok(Some(0)));
    assert_eq!(find(1, None, b"ok ok"), Ok(Some(3)));
    assert_eq!(find(4, None, b"ok ok"), Ok(None));
    assert_eq!(find(9, None, b"ok ok"), Ok(None));
    assert_eq!(find(0, Some(2), b"...ok"), Ok(None));
    assert_eq!(find(0, Some(3), b"...ok"), Ok(Some(3)));
    assert_eq!(find(3, Some(3), b"...ok"), Ok(Some(3)));
    assert_eq!(find(0, Some(0), b"ok"), Ok(Some(0)));
    let far = Pattern { min_offset: 1 << 20, ..regex("ok", "") };
    assert_eq!(
        pattern_error(&far).as_deref(),
        Some("only the first 1048576 bytes of a response are searched")
    );
}

#[test]
fn body_is_searched_before_the_whole_response() {
    let response = b"HTTP/1.0 200 OK\r\n\r\nHTTP";
    let at = |pattern| {
        let expression = Expression::new(&regex(pattern, "")).expect("an expression");
        expression.find_in_response(response, 19)
    };
    assert_eq!(at("^HTTP$"), Ok(Some(0)));
    assert_eq!(at("^HTTP/1"), Ok(Some(0)));
    assert_eq!(at("OK"), Ok(Some(13)));
    assert_eq!(at("KO"), Ok(None));
}

#[test]
fn headers_without_a_body_are_not_searched() {
    let expression = Expression::new(&regex("OK", "")).expect("an expression");
    assert_eq!(expression.find_in_response(b"HTTP/1.0 200 OK\r\n\r\n", 19), Ok(None));
}

#[test]
fn longest_text_without_a_match_stays_within_the_limit() {
    let text = vec![b'x'; MAX_SEARCHED];
    for pattern in ["end$", "(?<=a)b", "x(?!x)y"] {
        assert_eq!(find(pattern, "", &text), None, "{pattern}");
    }
}

#[test]
fn steps_are_limited() {
    let expression = Expression::new(&regex(r"(?=a)(a|b|ab)*\1c", "")).expect("an expression");
    assert_eq!(expression.find(&b"ab".repeat(1000)), Err(TooManySteps));
}

/// A search compiles nothing, and a client's text has the same step limit at any length.
#[test]
fn long_request_text_has_the_same_step_limit() {
    let expression = Expression::for_requests(&regex(r"(?=a)(a|b|ab)*\1c", ""));
    let expression = expression.expect("an expression");
    let long = [b"ab".repeat(8000), b"xc".to_vec()].concat();
    assert!(matches!(expression.engine(&long), Cow::Borrowed(_)));
    assert_eq!(expression.find(&long), Err(TooManySteps));
    let ordinary = Expression::for_requests(&regex("b(?=a)", "")).expect("an expression");
    assert_eq!(ordinary.groups(&long, 15_997), Ok(Some(vec![Some(15_997..15_998)])));
}

/// Without a trailing newline, `$` needs no backtracking, so paths and headers are searched in linear time.
#[test]
fn dollar_needs_no_backtracking_without_a_trailing_newline() {
    let find = |pattern: &str, text: &[u8]| {
        Expression::new(&regex(pattern, "")).expect("an expression").find(text)
    };
    let mut long = b"ab".repeat(100_000);
    assert_eq!(find("(a|b|ab)*c$", &long), Ok(None));
    assert_eq!(find("^(a|b|ab)*$", &long), Ok(Some(0)));
    long.push(b'\n');
    assert_eq!(find("ab$", &long), Ok(Some(199_998)));
    for text in ["a", "a\n", "a\n\n", "\n", "", "a\nb"] {
        let expression = Expression::new(&regex("a?$", "")).expect("an expression");
        let slow = compile(&expression.pattern, expression.options, STEPS[0]).expect("an engine");
        let slowly = expression.find_by(&slow, text.as_bytes());
        assert_eq!(expression.find(text.as_bytes()), slowly, "{text:?}");
        let is_compiled =
            expression.newline_regex.is_some_and(|newline_regex| newline_regex.get().is_some());
        assert_eq!(is_compiled, text.ends_with('\n'), "{text:?}");
    }
}

/// A client can send a trailing newline (`%0a`), and a list may have thousands of such patterns.
#[test]
fn final_dollar_needs_no_backtracking_with_a_trailing_newline() {
    let cases =
        [("^.*a$", true), ("a(/|$)", true), (r"a\s$", true), (r"a$\n$", false), (r"a\z|b$", false)];
    for (pattern, is_linear) in cases {
        let expression = Expression::for_requests(&regex(pattern, "")).expect("an expression");
        for text in ["a\n", "a\n\n", "\n", "a/\n", "b\n"].map(str::as_bytes) {
            let wanted = find(pattern, "", text).is_some();
            assert_eq!(expression.matches(text), Ok(wanted), "{pattern}");
        }
        assert_eq!(
            expression.newline_regex.is_some_and(|it| it.get().is_none()),
            is_linear,
            "{pattern}"
        );
    }
}

#[test]
fn padding_does_not_hide_a_match() {
    for (pattern, hit, miss) in [
        (r".*\.php$", "/x.php\n", "/x.html\n"),
        (r"[a-z]+\.(php|asp)(/|$)", "x.asp\n", "x.aspx\n"),
        ("(.*)/admin(?!/public)", "/admin", "/admin/public"),
        (r"\w+=(?!safe)", "a=evil", "a=safe"),
        (r".*evil\R\n", "evil\n\n", "evil\r\n"),
        (r"\w+(?<!x)!", "y!", "x!"),
    ] {
        let padded = |text| format!("{}\n{text}", "a".repeat(6000)).into_bytes();
        let expression = Expression::for_requests(&regex(pattern, "")).expect("an expression");
        assert_eq!(expression.matches(&padded(hit)), Ok(true), "{pattern}");
        assert_eq!(expression.matches(&padded(miss)), Ok(false), "{pattern}");
        let groups =
            expression.groups(&padded(hit), 0).expect("within the step limit").expect("a match");
        assert_eq!(groups[0].as_ref().map(|it| it.start), Some(6001), "{pattern}");
        assert_eq!(expression.groups(&padded(miss), 0), Ok(None), "{pattern}");
    }
    let page = format!("{}\nstatus ok\n", "x".repeat(1000));
    assert_eq!(find(".*ok$", "", page.as_bytes()), Some(1001));
}

#[test]
fn a_back_reference_is_found_in_a_long_request() {
    let expression = Expression::for_requests(&regex(r"(\d)=\1", "")).expect("an expression");
    let text = format!("{}1=1", "1".repeat(16_000)).into_bytes();
    assert_eq!(expression.matches(&text), Ok(true));
    assert_eq!(expression.find(&text), Ok(Some(16_000)));
    assert!(matches!(expression.groups(&text, 0), Ok(Some(_))));
}

#[test]
fn padding_does_not_exhaust_back_references_and_atomic_groups() {
    let padding = "a".repeat(7000);
    for (pattern, hit, miss) in [
        (r"(?<w>\w+)\s+or\s+\k<w>\b", "7 or 7", "7 or 8"),
        (r"(?>\w+)=forbidden", "x=forbidden", "x=allowed"),
        (r"\w++\.bak", "site.bak", "site.html"),
    ] {
        let expression = Expression::for_requests(&regex(pattern, "")).expect("an expression");
        for (text, wanted) in [(hit, true), (miss, false)] {
            let text = format!("{padding} ; {miss} ; {padding} ; {text} ; {padding}").into_bytes();
            assert_eq!(expression.matches(&text), Ok(wanted), "{pattern}");
            assert_eq!(expression.groups(&text, 0).map(|it| it.is_some()), Ok(wanted), "{pattern}");
        }
    }
    let negated = Expression::for_requests(&regex("(?!(?>b+)b)bb", "")).expect("an expression");
    assert_eq!(negated.find_with_fallback(b"abb", 0), Ok(Some(1)), "a negated part is not widened");
}

/// Patterns that the scanner supports.
fn regular() -> impl Strategy<Value = String> {
    let atom = r"[abB.^$]|\\[bBwWnZ]|\\xE9|\[\^?a\\xE9?\]|\(\?<[=!]a?[b.]\)";
    atom.prop_recursive(4, 16, 2, |part| {
        (part.clone(), part, 0..7, r"[*+?]\??|\{2(,3?)?\}").prop_map(|(a, b, form, times)| {
            match form {
                0 => format!("({a}|{b})"),
                1 => format!("(?={a}){b}"),
                2 => format!("{a}(?!{b})"),
                3 => format!("({a}[^b]){times}{b}"),
                4 => format!("{a}.{times}"),
                _ => a + &b,
            }
        })
    })
}

proptest::proptest! {
    #[test]
    fn scanner_agrees_with_backtracking(
        pattern in regular(),
        option in "|caseless|multiline|dotall",
        text in proptest::collection::vec(proptest::sample::select(&b"aabB \n\xE9"[..]), 1..10),
        from in 0..2_usize,
    ) {
        let expression = Expression::new(&regex(&pattern, &option)).expect("an expression");
        if let Ok(found) = expression.engine(&text).find_from_pos(&text[..], from) {
            assert_eq!(expression.scan(&text).map(|it| it.after(from).next()), Ok(found.map(|it| it.start())));
        }
    }

    // Any pattern either compiles or is rejected, without a panic.
    #[test]
    fn no_pattern_causes_a_panic(
        pattern in r"([\[\](){}|*+?^$.\\QEabkgdhRxo0-9<>='!:#\-,Pimsx é]|\(\?|\\Q|\[\[:alpha:\]){0,16}",
        option in proptest::sample::select(vec!["", "utf", "extended", "multiline", "alt_bsux", "allow_empty_class", "ungreedy", "no_auto_capture"]),
        text in proptest::collection::vec(proptest::num::u8::ANY, 0..20),
    ) {
        if let Ok(expression) = Expression::new(&regex(&pattern, option)) {
            let _ = expression.find_in_response(&text, 5);
        }
    }
}

#[test]
fn groups_have_the_right_ranges() {
    let find = |pattern: &str, text: &[u8], from| {
        let expression = Expression::new(&regex(pattern, "")).expect("an expression");
        expression.groups(text, from)
    };
    assert_eq!(
        find("(a)|(b)c", b"xbc", 0),
        Ok(Some(vec![Some(1..3), None, Some(1..2)])),
        "a group that did not participate has no range"
    );
    assert_eq!(find("a", b"aba", 1), Ok(Some(vec![Some(2..3)])));
    assert_eq!(find("^a", b"aba", 1), Ok(None), "`^` does not match at the start offset");
}
