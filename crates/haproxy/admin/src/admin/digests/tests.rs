use haproxy_cfg::{Memory, Options};
use sample::pattern::Which;

use super::*;

fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

/// The sections that differ between two texts, of which the first is on lb1 and the second on lb2.
fn differences(first: &str, second: &str, without_passwords: bool) -> Vec<String> {
    let of = |text, number: u8| {
        let own = [format!("198.51.100.{number}"), format!("lb{number}")];
        run(sections(vec![(Path::new("h.cfg"), text)], &own, without_passwords))
    };
    let (first, second) = (of(first, 1), of(second, 2));
    let is_matched = |a: &Item| second.iter().any(|b| a.name == b.name && a.matches(b));
    first.iter().filter(|it| !is_matched(it)).map(|it| it.name.clone()).collect()
}

#[test]
fn comments_spacing_and_the_order_of_proxies_do_not_count() {
    let first = "# one\nbackend a\n server s 203.0.113.1:80\nbackend b\n";
    let second = "backend b\n\nbackend   a # two\r\n\tserver  s 203.0.113.1:80\n";
    assert_eq!(differences(first, second, false), [""; 0]);
    assert_eq!(differences(first, &second.replace(":80", ":81"), false), ["backend a"]);
    let quoted = |text| format!("backend a\n http-request return string \"{text}\"\n");
    assert_eq!(differences(&quoted("a #b"), &quoted("a #c"), false), ["backend a"]);
    assert_eq!(differences(&quoted("${A-1}"), &quoted("${A-2}"), false), ["backend a"]);
    assert_eq!(differences("defaults\nbackend a\n", "backend a\ndefaults\n", false), ["backend a"]);
}

#[test]
fn own_addresses_and_names_do_not_count() {
    let own = |number: u8| {
        format!(
            "global\n localpeer p{number}\npeers pair\n bind 198.51.100.{number}:1\n server p{number}\n\
             listen a\n bind 198.51.100.{number}:80\n http-response set-header x lb{number}\n\
             backend both\n server lb1 198.51.100.1:80\n server lb2 198.51.100.2:80\n"
        )
    };
    assert_eq!(differences(&own(1), &own(2), false), [""; 0]);
    assert_eq!(differences(&own(2), &own(1), false), ["listen a"]);
    let server = |host| format!("backend a\n server s 198.51.100.{host}:80\n");
    assert_eq!(differences(&server(10), &server(20), false), ["backend a"]);
}

#[test]
fn passwords_can_be_left_out_with_their_length() {
    let users = |password| format!("userlist u\n user ann insecure-password {password}\n");
    assert_eq!(differences(&users("a"), &users("long"), false), ["userlist u"]);
    assert_eq!(differences(&users("a"), &users("long"), true), [""; 0]);
}

#[test]
fn a_map_follows_the_runtime_api_unless_rules_write_it() {
    let text = "listen a\n mode http\n bind :80\n http-request set-header a %[path,map(m)]\n\
                http-request set-header b %[path,map(own)]\n http-request set-map(own) %[path] 1\n";
    let files = Memory::new().with("h.cfg", text).with("m", "# c\nk   v\n").with("own", "");
    let config = haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files).config.unwrap();
    let generation = Generation::new(config.into(), crate::new_process().into(), None, 1);
    let digests = |known: &[Digest]| run(for_nodes(&generation, &DigestOptions::default(), known));
    let digest = |name| digests(&[]).items.iter().find(|it| it.name == name).unwrap().digest;
    assert_eq!(digest("own"), None);
    assert_eq!(digest("m"), Some(of_file(ItemKind::Map, b"k v")[0]));
    let total = digests(&[]).total;
    assert_eq!(digests(&[total]).items, []);

    generation.config.lists.iter().find(|it| it.is_from("m")).unwrap().set("w", Which::Key("k"));
    assert_ne!(digests(&[total]).items, []);
    assert_eq!(digest("m"), Some(of_file(ItemKind::Map, b"k w")[0]));
    let commented = of_file(ItemKind::File, format!("# new\n{text}").as_bytes());
    assert_eq!(run(contents(&generation))[0].digest, Some(commented[0]));
}

#[test]
fn a_certificate_is_compared_without_its_key() {
    let pem = |certificate: &[u8], key: &[u8]| {
        of_pem(
            (x509::pem::encode("CERTIFICATE", certificate)
                + &x509::pem::encode("PRIVATE KEY", key))
                .as_bytes(),
        )
    };
    assert_eq!(pem(b"a", b"one"), pem(b"a", b"two"));
    assert_ne!(pem(b"a", b"one"), pem(b"b", b"one"));
}

#[test]
fn a_certificate_from_acme_is_not_compared() {
    let text = "acme ca\n directory https://ca.example/dir\nfrontend a\n mode http\n bind :80\n\
                bind :443 ssl crt www.pem acme ca domains www.example.com\n";
    let files = Memory::new().with("h.cfg", text);
    let config = haproxy_cfg::load(&["h.cfg".into()], &Options::default(), &files).config.unwrap();
    let generation = Generation::new(config.into(), crate::new_process().into(), None, 1);
    let items = run(for_nodes(&generation, &DigestOptions::default(), &[])).items;
    assert!(items.contains(&item(ItemKind::Certificate, "www.pem", None)), "{items:?}");
}
