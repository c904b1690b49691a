//! Files as editors and Windows tools save them: each works like a clean one, or is refused with its cause.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

const DEFAULTS: &str =
    "defaults\n mode http\n timeout connect 1s\n timeout client 1s\n timeout server 1s\n";
const VRRP: &str = "vrrp_instance V {\n interface eth0\n virtual_router_id 51\n priority 150\n \
                    virtual_ipaddress {\n 198.51.100.9/32\n }\n}\n";

struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// With `s.crt`, `s.key` and `s.pem`, and the same in other formats.
    fn with_certificates() -> Self {
        let folder = Self::new();
        let script =
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=s \
                      -keyout s.key -out s.crt
            cat s.crt s.key > s.pem
            openssl pkcs12 -export -in s.crt -inkey s.key -passout pass: -out s.pfx
            openssl x509 -in s.crt -outform DER -out s.der
            openssl crl2pkcs7 -nocrl -certfile s.crt -out s.p7b
            openssl pkey -in s.key -aes256 -passout pass:test -out s.crt.key
            cat s.crt s.crt.key > locked.pem
            echo '<html>' > page.html";
        let made = Command::new("sh").args(["-ec", script]).current_dir(&folder.0).output();
        assert!(made.unwrap().status.success());
        folder
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        std::fs::write(self.0.path().join(name), bytes).unwrap();
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join(name)).unwrap()
    }

    /// Runs a command line of `standfast`, `haproxy` or `keepalived`: its success and its output.
    fn run(&self, line: &str) -> (bool, String) {
        let mut words = line.split(' ');
        let mut command = Command::new(env!("CARGO_BIN_EXE_standfast"));
        command.arg0(words.next().unwrap()).args(words).current_dir(&self.0).stdin(Stdio::null());
        let output = command.output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&text).into_owned())
    }

    fn assert_refuses(&self, line: &str, parts: &[&str]) {
        let (passed, output) = self.run(line);
        // Sentences are wrapped; commands must stay on one line.
        let joined = output.split_whitespace().collect::<Vec<_>>().join(" ");
        let has =
            |it: &&str| output.contains(it) || !it.starts_with("openssl") && joined.contains(it);
        assert!(!passed && parts.iter().all(has), "{parts:?}: {output}");
    }
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// As Notepad and PowerShell save a text.
fn windows_forms(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [utf16(&text), text.into_bytes()]
}

#[test]
fn fix_changes_only_the_word_and_saves_utf8() {
    let folder = Folder::new();
    let clean = format!("# Köln\n{VRRP}");
    for bytes in windows_forms(&clean.replace("priority", "prioritty")) {
        folder.write("k.conf", bytes);
        let (_, output) = folder.run("standfast check --elsewhere --fix --yes k.conf");
        assert!(output.contains("k.conf will be saved as UTF-8"), "{output}");
        assert_eq!(folder.read("k.conf"), clean.replace('\n', "\r\n"));
    }
}

#[test]
fn check_detects_the_language_of_a_file_from_windows() {
    let folder = Folder::new();
    for text in [VRRP.to_owned(), format!("{DEFAULTS}listen a\n bind :80\n")] {
        folder.write("saved", &text);
        let clean = folder.run("standfast check --elsewhere saved");
        for bytes in windows_forms(&text) {
            folder.write("saved", bytes);
            let (passed, output) = folder.run("standfast check --elsewhere saved");
            assert_eq!((passed, output.lines().last()), (clean.0, clean.1.lines().last()));
        }
    }
}

#[test]
fn a_nul_byte_in_an_included_file_refuses_the_configuration() {
    let folder = Folder::new();
    folder.write("k.conf", "include part.conf\n");
    folder.write("part.conf", format!("{VRRP}\0\0"));
    folder.assert_refuses("keepalived -t -f k.conf", &["part.conf: Line 9", "NUL", "UTF-16"]);
}

#[test]
fn the_proxy_names_file_line_and_cause() {
    let folder = Folder::with_certificates();
    folder.write("list", "s.pem\ns.pfx\n");
    folder.write("unmarked.pem", utf16(&folder.read("s.pem")));
    let verify = "crt s.pem verify required ca-file";
    for (options, parts) in [
        ("crt s.pfx", ["'s.pfx' is a PKCS#12", "openssl pkcs12 -nodes -in s.pfx"]),
        ("crt s.p7b", ["'s.p7b' is a PKCS#7", "openssl pkcs7 -print_certs -in s.p7b"]),
        ("crt locked.pem", ["'locked.pem' is encrypted", "openssl pkey -in locked.pem"]),
        ("crt s.crt", ["'s.crt.key' is encrypted", "openssl pkey -in s.crt.key"]),
        ("crt unmarked.pem", ["'unmarked.pem' is not PEM: line 1", "UTF-16"]),
        ("crt-list list", ["[list:2]", "'s.pfx' is a PKCS#12"]),
        (&format!("{verify} s.der"), ["'s.der' is a certificate in DER", "openssl x509"]),
        (&format!("{verify} page.html"), ["page.html: ", "no certificate"]),
        (&format!("{verify} s.crt crl-file page.html"), ["page.html: ", "no revocation list"]),
    ] {
        folder.write("h.cfg", format!("{DEFAULTS}listen a\n bind :443 ssl {options}\n"));
        for command in ["haproxy -c -f h.cfg", "standfast check h.cfg"] {
            folder.assert_refuses(command, &[parts[0], parts[1], "h.cfg:7"]);
        }
    }
}

#[test]
fn the_proxy_loads_certificates_from_windows() {
    let folder = Folder::with_certificates();
    let bind = "bind :443 ssl crt-list list verify required ca-file ca";
    let files = [
        ("h.cfg", format!("{DEFAULTS}listen a\n {bind}\n")),
        ("list", "own\n".to_owned()),
        ("own", folder.read("s.crt")),
        ("own.key", folder.read("s.key")),
        ("ca", folder.read("s.crt")),
    ];
    for form in 0..2 {
        for (name, text) in &files {
            folder.write(name, &windows_forms(text)[form]);
        }
        let (passed, output) = folder.run("haproxy -c -f h.cfg");
        assert!(passed, "{output}");
    }
}

#[test]
fn keepalived_conf_names_file_line_and_cause() {
    let folder = Folder::with_certificates();
    let server = "virtual_server 198.51.100.1 443 {\n protocol TCP\n real_server 198.51.100.2 443 {\n \
                  SSL_GET {\n url {\n path /\n }\n }\n }\n}\n";
    for (block, cause) in [
        ("SSL {\n verify\n ca s.der\n}", "'s.der' is a certificate in DER"),
        ("SSL {\n key s.key\n certificate s.pfx\n}", "'s.pfx' is a PKCS#12"),
        ("SSL {\n certificate s.crt\n key s.crt.key\n}", "s.crt.key: it is encrypted"),
        ("global_defs {\n\n smtp_ca s.p7b\n}", "'s.p7b' is a PKCS#7"),
        ("global_defs {\n\n webhook_ca s.der\n}", "'s.der' is a certificate in DER"),
    ] {
        folder.write("k.conf", format!("{block}\n{server}"));
        folder.assert_refuses("standfast check --strict k.conf", &[cause, "openssl", "k.conf:3"]);
    }
}
