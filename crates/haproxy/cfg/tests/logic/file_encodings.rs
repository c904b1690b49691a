//! The files that a haproxy.cfg names, in the encodings that editors save.

use haproxy_cfg::model::action::Content;
use haproxy_cfg::model::proxy::ServerState;
use haproxy_cfg::{Loaded, Memory, Options, Verdict, load};

/// A `listen` section with these lines, and a file named `saved`.
fn with_file(lines: &str, bytes: impl Into<Vec<u8>>) -> Loaded {
    let text = format!("listen a\n mode http\n bind :80\n {lines}\n");
    let files = Memory::new().with("a.cfg", text).with("saved", bytes);
    load(&["a.cfg".into()], &Options::default(), &files)
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// As Notepad and PowerShell save a text.
fn windows_forms(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [utf16(&text), text.into_bytes()]
}

fn error_page(loaded: Loaded) -> Vec<u8> {
    let config = loaded.config.as_ref().unwrap_or_else(|| panic!("{}", loaded.lines(1)));
    match &config.proxies[0].errors[0].1.content {
        Content::Raw(bytes) | Content::Body(bytes) => bytes.to_vec(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn lists_and_maps_keep_their_first_entry() {
    for (line, text) in [
        ("http-request deny if { hdr(host) -f saved }", "köln.example\nb\n"),
        ("http-request deny if { hdr(host),map(saved) -m found }", "köln.example x\nb y\n"),
    ] {
        for bytes in windows_forms(text) {
            let config = with_file(line, bytes).config.unwrap();
            let keys = config.lists[0].entries().map(|entry| entry.key.to_string());
            assert_eq!(keys.collect::<Vec<_>>(), ["köln.example", "b"]);
        }
    }
}

#[test]
fn a_nul_byte_is_an_error_with_file_and_line() {
    for line in [
        "acl a path -f saved",
        "acl a path -f opt@saved",
        "http-request deny if { path,map(saved) -m found }",
        "http-request deny if { path,jwt_verify(RS256,saved) 1 }",
        "http-request return content-type text/plain lf-file saved",
        "errorfile 503 saved",
        "filter spoe config saved",
        "bind :443 ssl crt-list saved",
        "bind :443 ssl crt saved",
        "bind :443 tls-ticket-keys saved",
        "global\n lua-load saved",
        "global\n h1-case-adjust-file saved",
    ] {
        let loaded = with_file(line, "#\n\0\n");
        let output = loaded.lines(1);
        assert_eq!(loaded.verdict(), Verdict::Invalid, "{line}");
        for part in ["a.cfg:", "saved", "line 2 contains a NUL byte", "UTF-16"] {
            assert!(output.contains(part), "{line}: {output}");
        }
    }
    let files = Memory::new().with("a.cfg", "global\n # a\0\n");
    let output = load(&["a.cfg".into()], &Options::default(), &files).lines(1);
    assert!(output.contains("[a.cfg:2]") && output.contains("UTF-16"), "{output}");
}

#[test]
fn a_list_whose_lines_end_with_cr_alone_is_refused() {
    for line in ["acl a path -f saved", "bind :443 ssl crt-list saved"] {
        let loaded = with_file(line, "# blocked\r/a\r/b\r");
        assert!(loaded.config.is_none() && loaded.lines(1).contains("end with CR alone"), "{line}");
    }
}

#[test]
fn an_errorfile_has_a_text_head_and_any_body() {
    for bytes in windows_forms("HTTP/1.0 503 X\n\nspäter") {
        let page = error_page(with_file("errorfile 503 saved", bytes));
        assert_eq!(page, "HTTP/1.0 503 X\r\n\r\nspäter".as_bytes());
    }
    let image = b"HTTP/1.0 503 X\r\nContent-Length: 4\r\n\r\n\xff\xfe\0\0";
    assert_eq!(error_page(with_file("errorfile 503 saved", *image)), image);
}

#[test]
fn a_response_body_is_sent_byte_for_byte() {
    for body in [&b"\0\0\x01\0"[..], b"\xff\xfea\0", b"\xef\xbb\xbfa"] {
        let line = "http-error status 503 content-type image/x-icon file saved";
        assert_eq!(error_page(with_file(line, body)), body);
    }
}

#[test]
fn a_damaged_state_file_is_read_up_to_the_damage() {
    let lines = "load-server-state-from-file local\n server-state-file-name saved";
    for (bytes, wanted, warns) in
        [(utf16("\u{feff}1\n# a\n"), "1\n# a\n", false), (b"1\n\0\0".to_vec(), "1\n", true)]
    {
        let loaded = with_file(lines, bytes);
        assert_eq!(loaded.lines(1).contains("'saved' : line 2 contains a NUL byte"), warns);
        let state = &loaded.config.as_ref().unwrap().proxies[0].server_state;
        assert!(matches!(state, ServerState::Local(Some(text)) if **text == *wanted), "{state:?}");
    }
}

#[test]
fn a_state_file_without_its_last_newline_gets_a_warning() {
    let lines = "load-server-state-from-file local\n server-state-file-name saved";
    let output = with_file(lines, "1\n2 a 1 s").lines(1);
    assert!(output.contains("'saved' : its last line does not end with LF"), "{output}");
}

#[test]
fn a_non_pem_file_in_a_ca_directory_is_skipped_with_a_warning() {
    let files = Memory::new()
        .with("a.cfg", "backend a\n server s 198.51.100.1:443 ssl ca-file cas\n")
        .with("cas/a.pem", utf16("\u{feff}a\n"))
        .with("cas/b.crt", "-----BEGIN PKCS7-----\n");
    let loaded = load(&["a.cfg".into()], &Options::default(), &files);
    assert!(
        loaded.lines(1).contains("file skipped: 'cas/b.crt' is a PKCS#7"),
        "{}",
        loaded.lines(1)
    );
    let config = loaded.config.unwrap();
    let tls = config.proxies[0].servers[0].tls.as_ref().unwrap();
    assert_eq!(tls.ca_file.as_deref(), Some(&b"a\n\n"[..]));
}
