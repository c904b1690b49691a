//! `server-template` without a number.

use super::read;

/// The messages for a backend with these lines, and whether it is valid.
fn findings(lines: &str) -> (bool, String) {
    let loaded = read(&format!("resolvers dns\n nameserver n 192.0.2.1:53\nbackend a\n {lines}"));
    (loaded.config.is_some(), loaded.lines(1))
}

#[test]
fn any_dns_name_is_accepted_without_a_lookup() {
    for name in ["app.example:80", "app", "app:80", "_http._tcp.app.example"] {
        let (is_valid, text) = findings(&format!(
            "default-server init-addr libc\n server-template web {name} resolvers dns"
        ));
        assert!(is_valid && !text.contains("web"), "{name}: {text}");
    }
}

#[test]
fn invalid_templates_are_rejected_with_a_reason() {
    for (rest, expected) in [
        ("a.example:80", "needs 'resolvers'"),
        ("192.0.2.2:80 resolvers dns", "needs a DNS name"),
        ("a.example:80 resolvers other", "unable to find required resolvers 'other'"),
        ("a.example:80 resolvers dns cookie a", "the same 'cookie'"),
        ("a.example:80 resolvers dns id 3", "the same 'id'"),
        ("a.example:80 chek", "chek"),
        ("five a.example:80", "wrong number or range"),
        ("a:80 resolvers dns\n server-template web b:80 resolvers dns", "already defined"),
        ("a:80 resolvers dns\n use-server web-* if TRUE", "unable to find server"),
        ("a:80 resolvers dns check\n server t 192.0.2.2:80 track web-*", "unable to find required"),
    ] {
        let (is_valid, text) = findings(&format!("server-template web {rest}"));
        assert!(!is_valid && text.contains(expected), "{rest}: {text}");
    }
}

#[test]
fn address_selection_options_get_a_warning() {
    for option in ["init-addr none", "resolve-opts allow-dup-ip", "resolve-net 192.0.2.0/24"] {
        let (is_valid, text) =
            findings(&format!("server-template web a:80 resolvers dns {option}"));
        assert!(is_valid && text.contains("without a number"), "{option}: {text}");
    }
}
