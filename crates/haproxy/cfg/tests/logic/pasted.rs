//! Pasted characters in haproxy.cfg and the files that it names, and the backends that a map selects.

use findings::Severity;
use haproxy_cfg::{Finding, Loaded, Memory, Options, Verdict, load};

/// Reads a frontend with these lines, which start on line 6. `side` is the content of the file `side`.
fn read(lines: &str, side: impl Into<Vec<u8>>) -> Loaded {
    let text = format!(
        "global\n zero-warning\nfrontend f\n mode http\n bind :80\n {lines}\n timeout client 5s\n\
         backend be_web\n mode http\n"
    );
    let files = Memory::new().with("a.cfg", text).with("side", side);
    load(&["a.cfg".into()], &Options::default(), &files)
}

/// The findings that are more than advice, as `file:line code`.
fn found(loaded: &Loaded) -> Vec<String> {
    let one = |it: &Finding| {
        let span = it.primary.as_ref().unwrap().span;
        let path = loaded.sources.file(span.file).path().display();
        format!("{path}:{} {}", loaded.sources.location(span).line, it.code.name())
    };
    loaded.findings.iter().filter(|it| it.severity > Severity::Advice).map(one).collect()
}

fn pasted(loaded: &Loaded) -> &Finding {
    loaded.findings.iter().find(|it| it.code.name() == "pasted-character").unwrap()
}

/// The line of a finding with its suggestions applied.
fn fixed(loaded: &Loaded, finding: &Finding) -> String {
    let span = finding.primary.as_ref().unwrap().span;
    let mut text = loaded.sources.file(span.file).text().to_owned();
    for edit in finding.edits().collect::<Vec<_>>().into_iter().rev() {
        text.replace_range(edit.span.start as usize..edit.span.end as usize, &edit.replacement);
    }
    text.lines().nth(loaded.sources.location(span).line as usize - 1).unwrap().trim().to_owned()
}

/// The patterns of each list that has some.
fn patterns(loaded: &Loaded) -> Vec<Vec<String>> {
    assert_eq!(loaded.verdict(), Verdict::Valid, "{}", loaded.lines(1));
    let lists = loaded.config.iter().flat_map(|it| it.lists.iter());
    let keys = lists.map(|list| list.entries().map(|it| it.key.to_string()).collect());
    keys.filter(|keys: &Vec<String>| !keys.is_empty()).collect()
}

#[test]
fn unicode_spaces_between_words_read_like_ascii_ones() {
    for space in ["\u{a0}", "\u{202f}", "\u{3000}"] {
        let clean = "http-request deny if { path_beg /x \"/admin\" /y } ";
        let loaded = read(&clean.replace(' ', space), "");
        assert_eq!(patterns(&loaded), [["/x", "/admin", "/y"]]);
        assert_eq!(found(&loaded), ["a.cfg:6 odd-space"]);
        assert_eq!(fixed(&loaded, &loaded.findings[0]), clean.trim());
    }
}

#[test]
fn other_pasted_characters_are_errors_with_a_replacement() {
    for (line, clean, name) in [
        ("acl a path \u{201c}/a\u{201d}", "acl a path \"/a\"", "a curly quote (U+201C)"),
        ("acl a path \"/a\u{201d}", "acl a path \"/a\"", "a curly quote (U+201D)"),
        ("acl a path \u{2013}i /a", "acl a path -i /a", "an en dash (U+2013)"),
        ("acl a path '/a\u{2011}b'", "acl a path '/a-b'", "a typographic dash (U+2011)"),
        ("acl a path \"/a\u{a0}b\"", "acl a path \"/a b\"", "a no-break space (U+00A0)"),
        ("acl a path /a\\\u{a0}b", "acl a path /a\\ b", "a no-break space (U+00A0)"),
        ("acl a path /a\u{200b}", "acl a path /a", "a zero-width space (U+200B)"),
        ("acl a path string \u{2014}", "acl a path string -", "an em dash (U+2014)"),
        ("stats auth me:a\u{a0}b", "stats auth me:a b", "a no-break space (U+00A0)"),
        (
            "http-check expect string a\u{2013}b",
            "http-check expect string a-b",
            "an en dash (U+2013)",
        ),
        (
            "http-request deny string \u{2013} if { path /a\u{ad} }",
            "http-request deny string \u{2013} if { path /a }",
            "a soft hyphen (U+00AD)",
        ),
    ] {
        let loaded = read(line, "");
        assert_eq!(loaded.verdict(), Verdict::Invalid);
        let expected = format!("[a.cfg:6] : {name} is not allowed here");
        assert!(loaded.public_lines(1).contains(&expected), "{}", loaded.public_lines(1));
        assert_eq!(fixed(&loaded, pasted(&loaded)), clean);
        assert!(!pasted(&loaded).is_guess, "{line}");
    }
}

#[test]
fn a_replacement_that_breaks_the_quoting_is_only_a_guess() {
    for line in ["acl a path /it\u{2019}s", "acl a path \"/\u{201c}a\u{201d}\""] {
        assert!(pasted(&read(line, "")).is_guess, "{line}");
    }
}

#[test]
fn free_text_may_contain_typographic_characters() {
    for line in [
        "description \u{201c}Shop\u{201d} \u{2013} 10\u{a0}GB",
        "http-request return content-type text/plain string \"it\u{2019}s\u{a0}down \u{2014} sorry\"",
        "http-request return content-type text/plain lf-string \u{ab}\u{a0}Bonjour\u{a0}\u{bb}",
        "maxconn 5 # \u{201c}few\u{201d}\u{a0}",
        "http-request deny if { path /a\\xe2\\x80\\x93b }",
        "http-request deny if { path /a\u{2013}b }\n # standfast: literal",
    ] {
        assert_eq!(found(&read(line, "")), [""; 0], "{line}");
    }
}

#[test]
fn header_values_are_kept_with_a_warning() {
    for value in ["\u{201c}https\u{201d}", "\"default-src \u{2018}self\u{2019}\""] {
        let loaded = read(&format!("http-request set-header X-A {value}"), "");
        assert_eq!(loaded.verdict(), Verdict::Valid);
        assert_eq!(pasted(&loaded).severity, Severity::Warning);
    }
}

#[test]
fn non_latin_text_is_kept() {
    let persian = "\u{634}\u{631}\u{637}\u{200c}\u{628}\u{646}\u{62f}\u{6cc}";
    assert_eq!(patterns(&read(WHOLE, format!("{persian}\n"))), [[persian]]);
    let shift_jis = read(WHOLE, *b"\x93\x8c\x8b\x9e\n");
    assert_eq!(shift_jis.verdict(), Verdict::Valid);
    assert!(pasted(&shift_jis).is_guess, "--fix must not change it");
    assert_eq!(read(WHOLE, "a\u{200c}b\n").verdict(), Verdict::Invalid);
}

#[test]
fn a_response_body_ends_before_the_condition() {
    let line = "http-request return content-type text/plain string ok if { path /a }";
    assert_eq!(patterns(&read(&line.replace(' ', "\u{a0}"), "")), [["/a"]]);
}

const WHOLE: &str = "http-request deny if { hdr(host) -f side }";
const PART: &str = "http-request deny if { hdr_sub(user-agent) -f side }";
const MAP: &str = "http-request deny if { hdr(host),map(side) -m found }";

#[test]
fn trailing_blanks_are_dropped_for_whole_matches_only() {
    assert_eq!(patterns(&read(WHOLE, "a \n\u{a0}b\u{a0}\n")), [["a", "b"]]);
    assert_eq!(found(&read(WHOLE, "a \n")), [""; 0]);
    let both = read(&format!("{WHOLE}\n {PART}\n {WHOLE}"), "Java \n");
    assert_eq!(patterns(&both), [["Java"], ["Java "]]);
    assert_eq!(found(&both), ["side:1 entry-end"]);
    assert_eq!(patterns(&read(&format!("{WHOLE}\n {PART}"), "Java\n")), [["Java"]]);
}

#[test]
fn a_pasted_character_in_an_entry_is_an_error_at_its_line() {
    for (rule, entry, clean) in [
        (WHOLE, "\u{201c}a.example\u{201d}", "a.example"),
        (WHOLE, "a\u{2013}b.example", "a-b.example"),
        (WHOLE, "Bad\u{a0}Bot", "Bad Bot"),
        (PART, "Bot\u{a0}", "Bot"),
        (MAP, "\u{feff}a.example no", "a.example no"),
        ("bind :443 ssl crt-list side", "a.pem a\u{2013}b.example", "a.pem a-b.example"),
    ] {
        let loaded = read(rule, format!("# \u{2013}\n{entry}\n"));
        assert_eq!(loaded.verdict(), Verdict::Invalid, "{entry}");
        assert!(found(&loaded).contains(&"side:2 pasted-character".to_owned()), "{entry}");
        assert_eq!(fixed(&loaded, pasted(&loaded)), clean);
    }
    let ansi = read(WHOLE, *b"a\x96b\n");
    assert!(pasted(&ansi).message.starts_with("an en dash (byte 0x96 of Windows-1252)"));
    assert_eq!(patterns(&read(WHOLE, "# standfast: literal\na\u{2013}b\n")), [["a\u{2013}b"]]);
}

#[test]
fn values_of_a_map_keep_their_characters() {
    let loaded = read(MAP, "a\u{a0}no\nb Sorry \u{2013} closed\nc \u{201c}no\u{201d}\nd #fff\n");
    assert_eq!(patterns(&loaded), [["a", "b", "c", "d"]]);
    assert_eq!(found(&loaded), ["side:1 odd-space", "side:3 pasted-character"]);
}

#[test]
fn a_comment_after_an_entry_is_reported() {
    for (rule, entry) in [(WHOLE, "a # spam \u{2013} May"), (MAP, "a no\t#spam")] {
        let loaded = read(rule, format!("b#c d\n{entry}\n"));
        assert_eq!(found(&loaded), ["side:2 entry-end"]);
        assert_eq!(loaded.verdict(), Verdict::Valid);
    }
}

#[test]
fn warnings_about_a_long_list_do_not_hide_its_error() {
    let loaded = read(WHOLE, "a # b\n".repeat(5000) + "c\u{200b}\n");
    assert_eq!(found(&loaded).len(), 101);
    assert_eq!(found(&loaded)[100], "side:5001 pasted-character");
}

#[test]
fn the_values_of_a_map_are_compared_with_the_backends() {
    let rule = "use_backend %[req.hdr(host),lower,map(side)]";
    let loaded = read(&format!("{rule} if TRUE\n {rule}"), "a be_web\nb be_wbe\nc be_wbe\nd\n");
    assert_eq!(found(&loaded), ["side:2 undefined"]);
    assert_eq!(loaded.verdict(), Verdict::Valid);
    let lines = loaded.lines(1);
    assert!(lines.contains("backend 'be_wbe'") && lines.contains("mean 'be_web'"), "{lines}");
    for (name, expected) in [
        ("be_%[path,map_beg(side,web)]", &["side:2 undefined"][..]),
        ("be_%[path,map_beg(side,app)]", &["a.cfg:6 undefined", "side:2 undefined"]),
        // These formats do not use the map's values unchanged.
        ("%[path,map(side),upper]", &[]),
        ("%[path,map_regm(side)]", &[]),
        ("%[path,map_str_key(side)]", &[]),
        ("%[path,map(side)]_%[dst_port]", &[]),
    ] {
        assert_eq!(
            found(&read(&format!("use_backend {name}"), "a web\nb api\n")),
            expected,
            "{name}"
        );
    }
}
