//! Preprocessing and parsing: the resulting tree and its findings.

use std::path::Path;

use findings::files::{FileSystem, MemoryFiles};
use keepalived_conf::tree::Item;
use keepalived_conf::{Loaded, Options, load, load_text};

fn options() -> Options {
    Options { config_id: "host".to_owned(), ..Options::default() }
}

fn text(text: &str) -> Loaded {
    load_text(text, &options())
}

/// The tree on one line: words separated by spaces, items by `;`, blocks in braces.
fn flat(items: &[Item]) -> String {
    let one = |item: &Item| {
        let words: Vec<&str> = item.words().map(keepalived_conf::tree::Token::as_str).collect();
        match &item.block {
            None => words.join(" "),
            Some(block) => format!("{} {{{}}}", words.join(" "), flat(&block.items)),
        }
    };
    items.iter().map(one).collect::<Vec<_>>().join("; ")
}

fn shape(input: &str) -> String {
    flat(&text(input).tree.items)
}

/// The code of each finding, with the text that it points at.
fn findings(loaded: &Loaded) -> Vec<String> {
    let one = |d: &keepalived_conf::diagnostic::Diagnostic| match &d.primary {
        Some(label) => format!("{} {}", d.code.name(), loaded.sources.text(label.span)),
        None => d.code.name().to_owned(),
    };
    loaded.diagnostics.iter().map(one).collect()
}

fn findings_in(input: &str) -> Vec<String> {
    findings(&text(input))
}

#[test]
fn comments_quotes_and_escapes() {
    assert_eq!(shape("router_id \"a b\"  # comment"), "router_id a b");
    assert_eq!(shape("a ! comment\n# all\nb"), "a; b");
    assert_eq!(shape(r"a\#b \!c"), "a#b !c");
    assert_eq!(shape("u\"v # w\"x"), "u v # w x");
    assert_eq!(shape("a\tb\r\n\r\nc\x0bd\x0ce"), "a b; c d e");
    assert_eq!(shape("last line without newline"), "last line without newline");
    assert_eq!(shape(""), "");
}

#[test]
fn braces_may_appear_anywhere_in_a_line() {
    let expected = "a b {c; d e {f}}; g";
    assert_eq!(shape("a b {\nc\nd e {\nf\n}\n}\ng"), expected);
    assert_eq!(shape("a b\n{ c\nd e\n\n{\nf }\n} g"), expected);
    assert_eq!(shape("a b{c\nd e{f}}g"), expected);
    assert!(findings_in("a b{c\nd e{f}}g").is_empty());
}

#[test]
fn parser_reports_and_recovers_from_unbalanced_braces() {
    assert_eq!(findings_in("a {\n}\n}\nb"), ["extra-brace }"]);
    assert_eq!(shape("a {\n}\n}\nb"), "a {}; b");
    assert_eq!(findings_in("{ a }"), ["unexpected-brace {"]);
    assert_eq!(shape("{ a\n}\n{ b } }\nc"), "a; b; c");
    assert_eq!(findings_in("a {\nb"), ["unclosed-block a {"]);
    let lost = "vrrp_instance A {\n  virtual_ipaddress {\n    10.0.0.1\n}\nvrrp_instance B {\n}\n";
    assert_eq!(shape(lost), "vrrp_instance A {virtual_ipaddress {10.0.0.1}; vrrp_instance B}");
    let loaded = text(lost);
    assert_eq!(findings(&loaded), ["unclosed-block vrrp_instance A {"]);
    let labels: Vec<&str> =
        loaded.diagnostics[0].secondary.iter().map(|l| loaded.sources.text(l.span)).collect();
    assert_eq!(labels, ["virtual_ipaddress", "}", "vrrp_instance"]);
    assert_eq!(
        shape("vrrp_instance A\n  interface eth0\n}\nvrrp_script x {\n}"),
        "vrrp_instance A {interface eth0}; vrrp_script x {}"
    );
    assert_eq!(findings_in("vrrp_instance A\n  interface eth0\n}"), ["missing-brace "]);
}

#[test]
fn definitions_expand_before_white_space_or_in_braces() {
    assert_eq!(shape("$A=1\nx $A y$A z"), "x 1 y1 z");
    assert_eq!(shape("$A=1\n${A}${A} \"${A} b\""), "11 1 b");
    assert_eq!(shape("$A=1\n$A.$A"), "$A.1");
    assert_eq!(findings_in("$A=1\n$A.$A"), ["not-expanded $A"]);
    assert_eq!(shape("$A=1\n$B=<${A}>\n${B}\n$A=2\n${B}"), "<1>; <2>");
    assert_eq!(shape("$A=\nx ${A} y"), "x y");
    assert_eq!(shape("$A=  b  c  # no\n[${A}]"), "[b c]");
    assert_eq!(shape("$P=$A\n$A=7\n$P"), "7");
}

#[test]
fn a_name_may_be_made_of_other_names() {
    assert_eq!(shape("$P_host=150\npriority ${P_${_INSTANCE}}"), "priority 150");
    assert_eq!(shape("$A1=a\n$A2=b\n~SEQ(i,2) ${A${i}} $A$i"), "a a; b b");
    assert_eq!(shape("$N=${M}\n$M=A\n$A=1\n$B1=b\nx ${B${${N}}}"), "x b");
    assert_eq!(findings_in("$N=1\n$A1=${A${N}}\nx $A1").len(), 1);
}

#[test]
fn multi_line_definitions() {
    let block = "$I=vrrp_instance I${n} { \\\n  interface e$n \\\n # comment \\\n}\n";
    assert_eq!(
        shape(&format!("{block}$n=1\n$I\n$n=2\n$I")),
        "vrrp_instance I1 {interface e1}; vrrp_instance I2 {interface e2}"
    );
    assert_eq!(shape("$M= \\\na \\\nb\nx\n$M\ny${M}"), "x; a; b; ya; b");
    assert_eq!(shape("$M=a \\\nb\n$N=1 \\\n$M \\\n2\n$N"), "1; a; b; 2");
    assert_eq!(findings_in("$M=a \\\nb\n${M}x"), ["multi-line-use x"]);
    assert_eq!(shape("$V=a \\\n$X=5 \\\nb $X\n$V"), "a; b 5");
    assert_eq!(findings_in("a \\\nb"), ["stray-continuation \\"]);
}

#[test]
fn a_comment_may_follow_the_backslash_of_a_definition() {
    assert_eq!(shape("$M= \\ ! why\na \\ # why\nb\nx\n$M"), "x; a; b");
    for end in ["\n\n", "\r\n\r\n", "\n# off\n"] {
        assert_eq!(shape(&format!("$M=a \\{end}x\n$M")), "x; a", "{end:?}");
    }
}

#[test]
fn recursion_and_explosion_are_bounded() {
    assert_eq!(findings_in("$A=$B\n$B=$A\nx $A"), ["recursive-definition $A"]);
    assert_eq!(findings_in("$A=x \\\n$A\n$A"), ["recursive-definition $A"]);
    let mut bomb = String::from("$a0=xxxxxxxx\n");
    for i in 1..40 {
        bomb.push_str(&format!("$a{i}=${{a{0}}}${{a{0}}}\n", i - 1));
    }
    bomb.push_str("${a39}\n");
    assert!(findings_in(&bomb).iter().any(|d| d.starts_with("expansion-limit")));
    let mut lines = String::from("$b0=x \\\ny\n");
    for i in 1..40 {
        lines.push_str(&format!("$b{i}=$b{0} \\\n$b{0}\n", i - 1));
    }
    lines.push_str("$b39\n");
    assert!(findings_in(&lines).iter().any(|d| d.starts_with("expansion-limit")));
}

#[test]
fn an_endless_sequence_is_bounded() {
    assert_eq!(findings_in("~SEQ(a,2000000000) @nobody x"), ["expansion-limit ~SEQ(a,2000000000)"]);
}

#[test]
fn predefined_names() {
    assert_eq!(shape("${_INSTANCE} ${_PWD}x \"${_HASH}\" a${_BANG}b"), "host /x # a!b");
    assert_eq!(shape("${_RANDOM 5 5}"), "5");
    assert_eq!(shape("$_X=1\n${_X}"), "1");
    assert_eq!(findings_in("${_RANDOM 9 6}"), ["bad"].map(|_| "random-range ${_RANDOM 9 6}"));
    let files = MemoryFiles::new().with("c", "${_ENV HOME}/x").with_variable("HOME", "/home/lb");
    let loaded = load(&files, Path::new("c"), &options());
    assert_eq!(flat(&loaded.tree.items), "/home/lb/x");
    let random = |seed| {
        let options = Options { seed, ..options() };
        flat(&load_text("${_RANDOM} ${_RANDOM}", &options).tree.items)
    };
    assert_eq!(random(1), random(1));
    assert_ne!(random(1), random(2));
}

#[test]
fn undefined_names_stay_and_are_explained() {
    assert_eq!(shape("router_id ${NOPE}"), "router_id $ {NOPE}");
    assert_eq!(findings_in("router_id ${NOPE}"), ["undefined-definition ${NOPE}"]);
    assert!(findings_in("script \"/bin/x $1 ${HOME}\"").is_empty());
    let late = text("x ${A}\n$A=1\ny ${A}");
    assert_eq!(findings(&late), ["undefined-definition ${A}"]);
    assert_eq!(late.diagnostics[0].secondary[0].text, "defined only here");
    let near = text("$PRIORITY=1\n$PRIORTY x");
    assert_eq!(findings(&near), ["undefined-definition $PRIORTY"]);
    assert_eq!(near.diagnostics[0].help, ["did you mean `$PRIORITY`?"]);
    assert_eq!(findings_in("$UNUSED=1"), ["unused-definition $UNUSED"]);
    assert_eq!(findings_in("$A = 1"), ["definition-syntax $A =", "undefined-definition $A"]);
}

#[test]
fn sequences_and_lists() {
    assert_eq!(shape("~SEQ(v,3) s$v"), "s1; s2; s3");
    assert_eq!(shape("~SEQx(v,8,12) x${v}y"), "x8y; x9y; xay; xby; xcy");
    assert_eq!(shape("~SEQ(a,2) ~SEQ(b,2) n${a}${b}"), "n11; n12; n21; n22");
    assert_eq!(shape("~LST({v,w},{a,b},{c,d}) ${v}-$w"), "a-b; c-d");
    assert_eq!(shape("~LST(v, p, q) ~SEQ(i, 2) ${v}$i"), "p1; p2; q1; q2");
    assert_eq!(shape("$N=2\n~SEQ(i,${N}) x$i"), "x1; x2");
    assert_eq!(shape("$B=g ${i} { \\\n h$i \\\n}\n~SEQ(i,2) $B"), "g 1 {h1}; g 2 {h2}");
    assert_eq!(shape("$Z=~SEQ(a,2) z$a\n$Z"), "z1; z2");
    assert_eq!(shape("~SEQ(a,2) @host w$a\n@host ~SEQ(a,2) x$a"), "w1; w2; x1; x2");
    assert_eq!(findings_in("~SEQ(a,1,0,5) x"), ["bad-sequence ~SEQ(a,1,0,5)"]);
    assert_eq!(findings_in("~LST(v,x y,z) x"), ["bad-sequence x y"]);
    assert_eq!(shape("x ~SEQ(a,2) y"), "x ~SEQ(a,2) y");
}

#[test]
fn a_comma_or_a_parenthesis_ends_a_name() {
    assert_eq!(shape("$A=2\n$B=3\n~SEQ(i, $A, $B) x$i"), "x2; x3");
    assert_eq!(shape("$A=2\nx $A,$A"), "x 2,2");
    assert_eq!(shape("$A=a 1\n~LST(v, $A, b) $v"), "a 1; b");
}

#[test]
fn conditions() {
    let input = "@host a\n@other b\n@^other c\n@^host d\nx @host e\n@host $P=1\n@other $P=2\np $P";
    assert_eq!(shape(input), "a; c; x @host e; p 1");
    assert_eq!(shape("$IF=@other\n$IF w1\n$IF2=@^other\n$IF2 w2"), "w2");
    assert_eq!(shape("@host\n@"), "");
}

#[test]
fn includes() {
    let files = MemoryFiles::new()
        .with("/e/main", "include a.conf\nblock {\n include sub/*.conf\n}\ninclude {b,c}.conf\nend")
        .with("/e/a.conf", "a ${_PWD}\ninclude sub/1.conf")
        .with("/e/sub/1.conf", "one ${_PWD}\n")
        .with("/e/sub/2.conf", "two\n")
        .with("/e/b.conf", "b");
    let loaded = load(&files, Path::new("/e/main"), &options());
    assert_eq!(flat(&loaded.tree.items), "a /e; one /e/sub; block {one /e/sub; two}; b; end");
    assert_eq!(findings(&loaded), ["include-missing {b,c}.conf"]);
    let (id, _) = loaded.sources.files().nth(2).unwrap();
    let span = findings::source::Span::new(id, 0, 3);
    let trail: Vec<_> = loaded.sources.includes(span).map(|s| loaded.sources.text(s)).collect();
    assert_eq!(trail, ["include sub/1.conf", "include a.conf"]);
}

#[test]
fn the_pattern_of_an_include_may_have_definitions() {
    let files = MemoryFiles::new()
        .with("/e/main", "include ${_INSTANCE}.conf\n$D=${_PWD}/sub\ninclude ${D}/*.conf")
        .with("/e/host.conf", "a")
        .with("/e/sub/1.conf", "b");
    let loaded = load(&files, Path::new("/e/main"), &options());
    assert_eq!(flat(&loaded.tree.items), "a; b");
    assert!(loaded.diagnostics.is_empty());
}

#[test]
fn checked_includes_fail() {
    use keepalived_conf::diagnostic::Class;
    let class = |main: &str, all_checks: bool| {
        let files = MemoryFiles::new().with("/e/main", main).with("/e/x", "x");
        let options = Options { all_checks, ..options() };
        load(&files, Path::new("/e/main"), &options).diagnostics.first().map(|d| d.class)
    };
    assert_eq!(class("include none", false), Some(Class::Unnoticed));
    assert_eq!(class("include none*", false), None);
    assert_eq!(class("include none", true), Some(Class::Unreadable));
    assert_eq!(class("includem none", false), Some(Class::Unreadable));
    assert_eq!(class("includew none*", false), Some(Class::Unreadable));
    assert_eq!(class("includeb {x,none}", false), Some(Class::Unreadable));
    assert_eq!(class("include {x,none}", false), Some(Class::Unnoticed));
    assert_eq!(class("includea x", false), None);
    assert_eq!(class("g {\ninclude_check\n}\ninclude none", false), Some(Class::Unreadable));
    assert_eq!(class("include_check -match\ninclude none", true), Some(Class::Unnoticed));
    assert_eq!(class("include_check nonsense", false), Some(Class::Complaint));
}

#[test]
fn checked_includes_fail_as_in_keepalived() {
    use keepalived_conf::diagnostic::Class;
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    std::fs::create_dir(path("empty")).unwrap();
    std::fs::write(path("strict"), "include_check\n").unwrap();
    for (main, fails) in [
        ("includem empty/*", false),
        ("include_check match\ninclude empty/*", false),
        ("includea {strict,empty/*}", false),
        ("include strict\ninclude empty/*", false),
        ("include_check\ninclude_check read\ninclude empty/*", false),
        ("include_check\ninclude_check +read\ninclude empty/*", true),
        ("includem none/*", true),
        ("includem empty", true),
        ("includew none", true),
    ] {
        std::fs::write(path("main"), main).unwrap();
        let loaded = load(&keepalived_conf::files::PlainFiles, &path("main"), &options());
        assert_eq!(
            loaded.diagnostics.iter().any(|d| d.class == Class::Unreadable),
            fails,
            "{main}"
        );
    }
}

#[test]
fn include_loops_end() {
    let files = MemoryFiles::new()
        .with("/e/main", "include a\nlast")
        .with("/e/a", "x\ninclude main\ninclude a");
    let loaded = load(&files, Path::new("/e/main"), &options());
    assert_eq!(flat(&loaded.tree.items), "x; last");
    assert_eq!(findings(&loaded), ["include-loop main", "include-loop a"]);
}

#[test]
fn a_missing_main_file_is_an_error() {
    let loaded = load(&MemoryFiles::new(), Path::new("/none"), &options());
    assert_eq!(findings(&loaded), ["unreadable"]);
    assert!(loaded.tree.items.is_empty());
}

#[test]
fn hidden_and_executable_files_are_not_included() {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    std::fs::write(path("a.conf"), "a").unwrap();
    std::fs::write(path(".b.conf"), "b").unwrap();
    std::fs::write(path("x.conf"), "x").unwrap();
    std::fs::set_permissions(path("x.conf"), std::fs::Permissions::from_mode(0o755)).unwrap();
    std::fs::write(path("main"), "include *.conf\ninclude x.conf\ninclude .").unwrap();
    let loaded = load(&keepalived_conf::files::PlainFiles, &path("main"), &options());
    assert_eq!(flat(&loaded.tree.items), "a");
    assert_eq!(
        findings(&loaded),
        ["include-missing *.conf", "include-missing x.conf", "include-missing ."]
    );
    assert!(keepalived_conf::files::PlainFiles.read(directory.path()).is_err());
}

#[test]
fn included_files_are_in_the_order_of_their_whole_paths() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    for name in ["web", "web-checks"] {
        std::fs::create_dir(path(name)).unwrap();
        std::fs::write(path(name).join("a.conf"), name).unwrap();
    }
    std::fs::write(path("main"), "include */a.conf").unwrap();
    let loaded = load(&keepalived_conf::files::PlainFiles, &path("main"), &options());
    assert_eq!(flat(&loaded.tree.items), "web-checks; web");
}

#[test]
fn damaged_files() {
    assert_eq!(findings_in("\u{feff}a"), [""; 0]);
    assert_eq!(shape("\u{feff}a"), "a");
    assert_eq!(findings_in("a\0b\nc"), ["nul-byte \0"]);
    assert_eq!(shape("a\0b\nc"), "");
    assert_eq!(findings_in("a\u{a0}b"), ["odd-space \u{a0}"]);
    assert_eq!(findings_in("router_id \"a"), ["unclosed-quote \"a"]);
    assert_eq!(shape("router_id \"a # b"), "router_id a # b");
    assert_eq!(findings_in(&format!("a {}", "x".repeat(1100))).len(), 1);
    assert!(findings_in(&format!("a # {}", "x".repeat(1100))).is_empty());
    assert_eq!(findings_in("priority 100#x"), ["glued-comment 100"]);
    let files = MemoryFiles::new().with("/f", b"a \xff\xfe b".to_vec());
    let loaded = load(&files, Path::new("/f"), &options());
    assert_eq!(findings(&loaded), ["not-utf8 \u{f7ff}"]);
}

#[test]
fn words_keep_their_source_spans() {
    let input = "$VIP=10.0.0.300\n$PRE=10.0\nx ${VIP} ${PRE}.1 plain\n";
    let loaded = text(input);
    let args = &loaded.tree.items[0].args;
    let at = |i: usize| loaded.sources.text(args[i].span);
    // A word that comes wholly from a definition points into the definition, and its trail leads to the use.
    assert_eq!(at(0), "10.0.0.300");
    let used = loaded.sources.outermost(args[0].span);
    assert_eq!(loaded.sources.text(used), "${VIP}");
    // A composed word points at the text that composes it.
    assert_eq!(at(1), "${PRE}.1");
    assert_eq!(at(2), "plain");
    assert_eq!(loaded.sources.location(args[2].span).line, 3);

    let input = "$I=g ${i} { \\\n h 10.0.0.$i \\\n}\n~SEQ(i,2) $I\n";
    let loaded = text(input);
    let word = &loaded.tree.items[1].items()[0].args[0];
    assert_eq!(word.as_str(), "10.0.0.2");
    assert_eq!(loaded.sources.text(word.span), "10.0.0.$i");
    let trail: Vec<_> = loaded
        .sources
        .trail(word.span)
        .map(|step| format!("{:?} {}", step.expander, loaded.sources.text(step.used_at)))
        .collect();
    assert_eq!(trail, ["Definition(\"I\") $I", "Iteration(\"i=2\") ~SEQ(i,2)"]);
}

#[test]
fn script_lines_keep_their_quotes() {
    let loaded = text("notify \"/bin/x 'a b' \\\"c\\\"\" root\nnotify /bin/x a b\nnotify 'a");
    let args = |i: usize| {
        let item = &loaded.tree.items[i];
        item.script_args().map(|words| words.iter().map(|w| w.as_str().to_owned()).collect())
    };
    assert_eq!(args(0), Ok::<Vec<_>, _>(vec!["/bin/x 'a b' \"c\"".to_owned(), "root".to_owned()]));
    assert_eq!(args(1).map(|w| w.len()), Ok(3));
    assert_eq!(args(2).map_err(|span| loaded.sources.text(span)), Err("'"));
}

/// Keepalived ignores such a brace. As a block it would swallow the lines up to the next `}`.
#[test]
fn a_brace_within_a_value_opens_no_block() {
    let password = "vrrp_instance V {\n authentication {\n auth_pass 12{4\n }\n priority 5\n}";
    assert_eq!(shape(password), "vrrp_instance V {authentication {auth_pass 12}; priority 5}");
    assert_eq!(findings_in(password), ["unexpected-brace {"]);
    let with_a_comment = password.replace("12{4", "12{\"4");
    assert!(shape(&with_a_comment).ends_with("priority 5}"));
    let closed = "virtual_server 192.0.2.1 80 {\n lb_algo rr{4}\n quorum 2\n}";
    assert_eq!(shape(closed), "virtual_server 192.0.2.1 80 {lb_algo rr; 4}; quorum 2");

    let at_the_end =
        "vrrp_instance V {\n interface eth0 {\n virtual_router_id 5\n}\nglobal_defs {\n}";
    assert_eq!(shape(at_the_end), "vrrp_instance V {interface eth0; virtual_router_id 5}");
    assert_eq!(findings_in(at_the_end), ["unexpected-brace {", "unclosed-block global_defs"]);
}

#[test]
fn brace_mistakes_are_parsed_as_in_keepalived_and_reported() {
    for (mistake, read, code) in [
        (
            "track_script c",
            "{track_script c {priority 5; authentication; auth_pass p}; nopreempt}",
            "missing-brace",
        ),
        (
            "track_scripts {\n c\n }",
            "{track_scripts; c}; priority 5; authentication; auth_pass p; nopreempt",
            "unexpected-brace",
        ),
        (
            "dev ${X}",
            "{dev $; X}; priority 5; authentication; auth_pass p; nopreempt",
            "unexpected-brace",
        ),
        (
            "track_script {\n c",
            "{track_script {c; priority 5; authentication; auth_pass p}; nopreempt}",
            "unclosed-block",
        ),
    ] {
        let input = format!(
            "vrrp_instance V {{\n {mistake}\n priority 5\n authentication {{\n auth_pass p\n }}\n nopreempt\n}}\n"
        );
        assert_eq!(shape(&input), format!("vrrp_instance V {read}"));
        assert!(findings_in(&input)[0].starts_with(code), "{mistake}: {:?}", findings_in(&input));
    }
    assert_eq!(
        shape(
            "virtual_server v {\nreal_server a {\nTCP_CHECK\n}\nreal_server b {\n}\nreal_server c {\n}\n}"
        ),
        "virtual_server v {real_server a {TCP_CHECK {}; real_server b}; real_server c {}}"
    );
    assert_eq!(
        shape("vrrp_scrip s {\nvrrp_instance V {\n}\n"),
        "vrrp_scrip s {}; vrrp_instance V {}"
    );
}

#[test]
fn each_process_skips_the_blocks_of_the_others_by_their_braces() {
    let farm = "virtual_server v {\n quorum 2\n}\n";
    assert_eq!(
        shape(&format!("vrrp_instance V {{\n track_script c\n}}\n{farm}")),
        "vrrp_instance V {track_script c {}; virtual_server v; quorum 2}; virtual_server v {quorum 2}"
    );
    let mail = shape("global_defs {\n notification_email a\n}\nvrrp_instance V {\n}\n");
    assert!(mail.ends_with("; vrrp_instance V {}"), "{mail}");
    let unclosed = "virtual_server v {\n quorum 2\nvrrp_script s {\n}\nvrrp_instance V {\n}\n";
    assert!(!shape(unclosed).contains("vrrp_instance V {"), "{}", shape(unclosed));
    assert_eq!(findings_in(unclosed).last().unwrap(), "unclosed-block vrrp_script");
}

#[test]
fn text_after_a_brace_counts_as_a_new_line() {
    assert_eq!(shape("a { @host b\n@other c\n} @other d\n"), "a {b}");
    assert_eq!(shape("a { @other b\n@host c { @host d }\n}\n"), "a {c {d}}");
    assert_eq!(shape("a { ~SEQ(i,2) b$i\n}\n"), "a {b1; b2}");
    assert!(findings_in("a { ~SEQ(i,2) b$i\n}\n").is_empty());
    assert_eq!(shape("$M=a { @host b \\\nc }\n$M\n"), "a {b; c}");
    assert_eq!(shape("a \"{ @host b\" @host\n"), "a { @host b @host");
    let files = MemoryFiles::new().with("/e/main", "a { include b\n}\n").with("/e/b", "b\n");
    assert_eq!(flat(&load(&files, Path::new("/e/main"), &options()).tree.items), "a {b}");
}

#[test]
fn all_kinds_of_expansion_share_one_budget() {
    let big = format!("{}\n", "a{}".repeat(300));
    for main in [
        "~SEQ(z,20002) unknown$z".to_owned(),
        format!("~SEQ(z,20002) instance{}", " $z".repeat(120)),
        format!("~SEQ(z,300) include {}", "{a,b}".repeat(10)),
        "~SEQ(z,100) include big".to_owned(),
        format!("$A={}\n~SEQ(z,20002) instance $A", "$A ".repeat(20)),
        format!("~SEQ(z,20002) ~LST({{{0}v}},{0}v) @nobody", "v,".repeat(20)),
    ] {
        let files = MemoryFiles::new().with("/main", main.clone()).with("/big", big.clone());
        let findings_in = findings(&load(&files, Path::new("/main"), &options()));
        assert_eq!(
            findings_in.iter().filter(|it| it.starts_with("expansion-limit")).count(),
            1,
            "{main}"
        );
    }
}

#[test]
fn the_budget_is_enough_for_large_farms() {
    let main = "$RS=real_server 10.${a}.0.$b 80 { \\\n weight 1 \\\n include check \\\n}\n\
                $VS=virtual_server 192.0.2.$a 80 { \\\n ~SEQ(b,200) $RS \\\n}\n~SEQ(a,80) $VS\n";
    let check = "TCP_CHECK {\n connect_timeout 3 # as long as a client waits\n retry 2\n}\n";
    let files = MemoryFiles::new().with("/main", main).with("/check", check);
    let loaded = load(&files, Path::new("/main"), &options());
    assert_eq!((loaded.tree.items.len(), findings(&loaded)), (80, Vec::new()));
}

#[test]
fn glob_tolerates_non_utf8_file_names() {
    use std::os::unix::ffi::OsStrExt as _;
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    for name in [&b"a.conf"[..], b".conf", b".b.conf", b"\xe4.txt", b"\xe4.conf"] {
        std::fs::write(root.join(std::ffi::OsStr::from_bytes(name)), "").unwrap();
    }
    let pattern = format!("{}/*.conf", root.display());
    let found = findings::files::RealFiles.glob(&pattern);
    assert_eq!(found, [root.join("a.conf"), root.join("\u{fffd}.conf")]);
}

#[test]
fn an_unset_environment_variable_is_an_error_also_in_quotes() {
    let files = MemoryFiles::new().with("c", "auth_pass \"${_ENV WORD}\"\n");
    let loaded = keepalived_conf::load(&files, "c".as_ref(), &keepalived_conf::Options::default());
    let findings_in: Vec<_> =
        loaded.diagnostics.iter().map(|it| (it.severity, &*it.message)).collect();
    assert_eq!(findings_in, [(findings::Severity::Error, "the environment has no variable WORD")]);
}
