//! Unicode spaces, invisible characters, typographic quotes and dashes in keepalived.conf.

use findings::Severity;
use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::tree::Item;
use keepalived_conf::{Loaded, Options, load_text, verdict};

fn load(text: &str) -> Loaded {
    load_text(text, &Options { config_id: "lb1".to_owned(), ..Options::default() })
}

fn words(items: &[Item]) -> Vec<String> {
    let of = |item: &Item| {
        item.words().map(|it| it.as_str().to_owned()).chain(words(item.items())).collect::<Vec<_>>()
    };
    items.iter().flat_map(of).collect()
}

/// The text after the certain suggestions have been applied.
fn fixed(text: &str) -> String {
    let loaded = load(text);
    let certain = loaded.diagnostics.iter().filter(|it| !it.is_guess);
    let mut edits: Vec<_> = certain.flat_map(findings::Finding::edits).collect();
    edits.sort_by_key(|it| std::cmp::Reverse(it.span.start));
    let mut text = text.to_owned();
    for edit in edits {
        text.replace_range(edit.span.start as usize..edit.span.end as usize, &edit.replacement);
    }
    text
}

#[test]
fn unicode_spaces_between_words_read_like_ascii_ones() {
    let clean = " $PRIO=150\nvrrp_instance V { \n  interface eth0 # uplink\n virtual_router_id 51\n \n \
                 @lb1 priority $PRIO\n @lb2 priority 90\n ~SEQ(i,1,2) virtual_ipaddress { 192.0.2.$i }\n }\n";
    let model = |loaded: &Loaded| lower(&loaded.tree, &BuiltinNames).model;
    assert_eq!(model(&load(clean)).vrrp.len(), 1);
    for space in ["\u{a0}", "\u{202f}", "\u{2009}", "\u{3000}"] {
        let loaded = load(&clean.replace(' ', space));
        assert_eq!(words(&loaded.tree.items), words(&load(clean).tree.items));
        assert_eq!(model(&loaded), model(&load(clean)));
        assert!(loaded.diagnostics.iter().all(|it| it.code.name() == "odd-space"));
        assert_eq!(verdict::exit_status(&loaded.diagnostics), 0);
    }
    assert_eq!(fixed("\u{a0}priority\u{a0}150\n"), " priority 150\n");
}

#[test]
fn other_pasted_characters_are_errors_with_a_replacement() {
    for (pasted, clean, name) in [
        ("weight \u{2013}20", "weight -20", "an en dash (U+2013)"),
        ("weight \u{2212}20", "weight -20", "a minus sign (U+2212)"),
        ("script \u{201c}/bin/x a\u{201d}", "script \"/bin/x a\"", "a curly quote (U+201C)"),
        (
            "script \"killall \u{2011}0 x\"",
            "script \"killall -0 x\"",
            "a typographic dash (U+2011)",
        ),
        ("script \"/bin/x\u{a0}a\"", "script \"/bin/x a\"", "a no-break space (U+00A0)"),
        ("interface eth0\u{200b}", "interface eth0", "a zero-width space (U+200B)"),
        ("password a\u{a0}b", "password a b", "a no-break space (U+00A0)"),
        ("@lb\u{2010}1 nopreempt", "@lb-1 nopreempt", "a typographic dash (U+2010)"),
    ] {
        let found = load(pasted).diagnostics;
        assert_eq!(found.len(), 1, "{pasted}");
        assert_eq!(found[0].severity, Severity::Error);
        assert_eq!(found[0].message, format!("{name} is not allowed here"));
        assert_eq!(fixed(pasted), clean);
    }
}

#[test]
fn auth_pass_keeps_its_bytes() {
    for password in ["pw\u{a0}", "\u{a0}pw", "p\u{a0}w", "p\u{2013}w", "\u{201c}pw\u{201d}"] {
        for text in
            ["auth_pass %\n", "@lb1 authentication { auth_pass % }\n", "$P=%\nauth_pass $P\n"]
        {
            let text = text.replace('%', password);
            let loaded = load(&text);
            assert_eq!(words(&loaded.tree.items).last().unwrap(), password, "{text}");
            let found: Vec<_> =
                loaded.diagnostics.iter().map(|it| (it.code.name(), it.severity)).collect();
            assert_eq!(found, [("pasted-character", Severity::Warning)], "{text}");
            assert_eq!(fixed(&text), text);
        }
    }
    assert_eq!(words(&load("\u{a0}auth_pass\u{a0}pw \u{a0}").tree.items), ["auth_pass", "pw"]);
}

#[test]
fn text_and_literal_files_are_left_alone() {
    for text in [
        "priority 100 # \u{201c}high\u{201d}\u{a0}\u{2013}\n",
        "router_id \"Paris \u{2013} 1\"\n",
        "notification_email_from \"Ops \u{2013} Paris <ops@example.com>\"\n",
        "regex \"a\u{a0}\u{2013}\"\n# standfast: literal\n",
    ] {
        assert_eq!(load(text).diagnostics, [], "{text}");
    }
    let message = load("notify_master \"/bin/x 'lb1 \u{2013} master'\"\n");
    assert_eq!(verdict::exit_status(&message.diagnostics), 0);
    assert_eq!(message.diagnostics[0].severity, Severity::Warning);
}
