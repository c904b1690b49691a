//! The rendering of findings.

use findings::Public;
use findings::render::{Style, json, mask_file, summary, text};
use keepalived_conf::diagnostic::{Balancing, Diagnostic, Keepalived};
use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::{Options, load_text};

fn shown(input: &str) -> String {
    let loaded = load_text(input, &Options::default());
    let style = Style { colour: false, width: 80 };
    loaded
        .diagnostics
        .iter()
        .map(|d| text(d, &loaded.sources, style))
        .collect::<Vec<_>>()
        .join("\n\n")
}

/// Asserts that the rendered findings equal `expected`, ignoring trailing white space.
fn check(input: &str, expected: &str) {
    let tidy = |text: &str| {
        let lines: Vec<&str> = text.trim_matches('\n').lines().map(str::trim_end).collect();
        lines.join("\n")
    };
    let found = tidy(&shown(input));
    assert!(found == tidy(expected), "found:\n{found}\n\nexpected:\n{expected}");
}

#[test]
fn a_forgotten_brace_points_at_the_block_that_lacks_it() {
    check(
        "vrrp_instance A {\n    virtual_ipaddress {\n        10.0.0.1\n}\nvrrp_instance B {\n}\n",
        "
error[SF0101]: a `}` is missing
 --> keepalived.conf:1:1
  |
1 | vrrp_instance A {
  | ^^^^^^^^^^^^^^^^^ this block is open
2 |     virtual_ipaddress {
  |     ----------------- this block probably lacks its `}`
3 |         10.0.0.1
4 | }
  | - this one closes it, though it is indented further left
5 | vrrp_instance B {
  | ------------- this block is not allowed inside it
  |
  = help: its lines become part of the open block, which its `}` closes, as in
          Keepalived
",
    );
}

#[test]
fn value_from_a_definition_shows_definition_and_use() {
    check(
        "$A=$B\n$B=x${A}\nrouter_id y${A}\n",
        "
error[SF0209]: $A refers to itself
 --> keepalived.conf:2:5
  |
1 | $A=$B
  | -- -- expanded from $B here
  | |
  | defined here
2 | $B=x${A}
  |     ^^^^ left unexpanded
3 | router_id y${A}
  |            ---- expanded from $A here
",
    );
}

#[test]
fn a_suggestion_is_shown_as_a_change() {
    check(
        "$IP=10.0.0\nvirtual_ipaddress {\n    $IP.1\n}\n",
        "
warning[SF0208]: $IP is defined, but not expanded here
 --> keepalived.conf:3:5
  |
3 |     $IP.1
  |     ^^^ no white space follows it
  |
  = help: write `${IP}` where something else follows
help: suggested fix
  |
3 -     $IP.1
3 +     ${IP}.1
  |
",
    );
}

#[test]
fn secrets_are_masked() {
    check(
        "authentication {\n    auth_pass s3cret!x\n}\n",
        "
advice[SF0110]: a comment starts directly after a value
 --> keepalived.conf:2:15
  |
2 |     auth_pass ******!*
  |               ^^^^^^-- this is a comment
  |               |
  |               the value ends here
  |
  = help: add a space before the comment; if the character is part of the
          value, put the value in double quotes
",
    );
}

/// The whole password is masked, in any alphabet, but a comment after white space is not.
#[test]
fn comments_after_secrets_are_not_masked() {
    let shown = |line: &str| {
        let loaded = load_text(line, &Options::default());
        let finding = Diagnostic::advice(Balancing::Unchecked, "anything")
            .at(loaded.tree.items[0].keyword.span, "");
        let report = text(&finding, &loaded.sources, Style { colour: false, width: 200 });
        let line = report.lines().find_map(|line| line.strip_prefix("1 | "));
        line.expect("the line").to_owned()
    };
    assert_eq!(shown("auth_pass 1234 # mật khẩu"), "auth_pass **** # mật khẩu");
    assert_eq!(shown("auth_pass khẩu ! ẩ"), "auth_pass ****** ! ẩ");
    assert_eq!(shown("auth_pass \"a # ậ\" # b"), "auth_pass \"* # ***\" # b");
    assert_eq!(shown("auth_pass a b#c # d"), "auth_pass * *#* # d");
    assert_eq!(shown("auth_pass #abc"), "auth_pass #***");
    assert_eq!(shown("key /etc/key.pem"), "key /etc/key.pem");
    assert_eq!(shown("webhook https://a.example/T0/B1 # x"), "webhook https://a.example/***** # x");
    assert_eq!(shown("webhook https://a.example # x"), "webhook https://a.example # x");
    assert_eq!(shown("authentication { auth_pass a } # b"), "authentication { auth_pass * } # b");
    assert_eq!(shown("password \"x y\" # b"), "password \"* *\" # b");
    assert_eq!(shown("smtp_login lb1 \"x y\" # b"), "smtp_login lb1 \"* *\" # b");
    assert_eq!(shown("key 1 abc # b"), "key 1 *** # b");
    assert_eq!(shown("auth_hmac { key 1 abc } # b"), "auth_hmac { key 1 *** } # b");
    assert_eq!(
        mask_file::<Keepalived>("@a #key 1 xy\nkey 1 file:/a"),
        "@a #key 1 **\nkey 1 file:/a\n"
    );
}

fn findings_of(line: &str) -> (Vec<Diagnostic>, findings::source::SourceMap) {
    let input = format!("vrrp_instance A {{\nauthentication {{\n{line}\n}}\n}}\n");
    let loaded = load_text(&input, &Options::default());
    ([lower(&loaded.tree, &BuiltinNames).diagnostics, loaded.diagnostics].concat(), loaded.sources)
}

#[test]
fn no_finding_quotes_a_password() {
    for line in ["auth_pass Pa$$geheim", "auth_pass a}geheim"] {
        let (findings, sources) = findings_of(line);
        let mut output = json(&findings, &sources);
        output.extend(findings.iter().map(|it| text(it, &sources, Style::default())));
        assert!(output.contains("******") && !output.contains("geheim"), "{output}");
    }
}

#[test]
fn the_log_has_no_configuration_value() {
    for line in [
        "auth_pass Pa$$geheim",
        "auth_pass=geheim",
        "auth_type geheim",
        "geheim7",
        "$A=geheim\nauth_pass:x${A}y",
        "$A=geheim\n$B=auth_pass=$A\n$B",
        "$A=geheim\nauth_type x${A}",
        "~LST(p, geheim) auth_pass=$p",
        "$A=a$geheim\n$B=b${A}\nauth_pass ${B}",
        "}\nnotify /bin/a root root geheim\npriority geheim\nauthentication {",
    ] {
        let (findings, sources) = findings_of(line);
        let output: String = findings.iter().map(|it| Public::new(&sources).line(it)).collect();
        assert!(output.contains('…') && !output.contains("geheim"), "{line}: {output}");
    }
    let (findings, sources) = findings_of("auth_pas geheim");
    let output: Vec<_> = findings.iter().map(|it| Public::new(&sources).line(it)).collect();
    let expected = "(keepalived.conf: Line 3) unknown keyword `auth_pas` in `authentication`";
    assert!(output.iter().any(|it| it == expected), "{output:?}");
}

#[test]
fn log_keeps_names_and_keywords() {
    let mut masked = String::new();
    for (lines, name) in [
        ("include /etc/missing.conf", "/etc/missing.conf"),
        ("state MASTR", "did you mean `MASTER`?"),
        ("prioritty 1", "did you mean `priority`?"),
        ("priority 300", "not 300"),
        ("virtual_ipaddress {\n198.51.100.300/24\n}", "198.51.100.300"),
        ("virtual_ipaddress {\n198.51.100.1 dve eth0\n}", "`dve`"),
        ("unicast_src_ip lb1.example", "lb1.example"),
        ("track_script {\nchk_web\n}", "vrrp_script chk_web"),
        ("}\nvrrp_sync_group G {\ngroup {\nWEB\n}", "`WEB`"),
        ("}\nvirtual_server 198.51.100.1 99999 {", "99999"),
        ("}\nvirtual_server 198.51.100.1 80 {\nreal_server 10.0.0.1 80 {\n}", "100.1 80` has no"),
        ("}\nvirtual_server 198.51.100.1 80 {\nreal_server 10.0.0.1 http {\n}", "not `http`"),
    ] {
        let loaded = load_text(&format!("vrrp_instance A {{\n{lines}\n}}\n"), &Options::default());
        let findings =
            [lower(&loaded.tree, &BuiltinNames).diagnostics, loaded.diagnostics].concat();
        let public = Public::new(&loaded.sources);
        let logged =
            findings.iter().flat_map(|it| [public.line(it)].into_iter().chain(public.help(it)));
        let logged: String = logged.map(|it| it + "\n").collect();
        if !logged.contains(name) || logged.contains('…') && !logged.contains("{ … }") {
            masked += &format!("{lines}\n{logged}");
        }
    }
    assert!(masked.is_empty(), "{masked}");
}

#[test]
fn vertical_tab_is_shown_as_a_space() {
    check(
        "a\x0bb#c\n",
        "
advice[SF0110]: a comment starts directly after a value
 --> keepalived.conf:1:3
  |
1 | a b#c
  |   ^-- this is a comment
  |   |
  |   the value ends here
  |
  = help: add a space before the comment; if the character is part of the
          value, put the value in double quotes
",
    );
}

#[test]
fn findings_are_rendered_as_json() {
    let loaded = load_text("a {\n", &Options::default());
    let expected = r#"[
  {
    "code": "SF0101",
    "name": "unclosed-block",
    "severity": "error",
    "keepalived": true,
    "message": "a `}` is missing",
    "place": {
      "path": "keepalived.conf",
      "line": 1,
      "column": 1,
      "end_line": 1,
      "end_column": 4,
      "text": "this block is open"
    },
    "help": [
      "add a `}` at the end of the block"
    ]
  }
]
"#;
    assert_eq!(json(&loaded.diagnostics, &loaded.sources), expected);
    assert_eq!(summary(&loaded.diagnostics), "1 error");
    assert_eq!(summary::<Keepalived>(&[]), "no problems found");
}
