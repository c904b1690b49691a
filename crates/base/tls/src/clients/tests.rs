//! Tests for reloading a client's files when they change.

use std::path::Path;
use std::process::Command;

use super::*;
use crate::key::{KeyError, Password};

/// Makes a certificate that signs itself.
fn certificate(file: &Path) {
    let key = file.with_extension("key");
    let output = Command::new("openssl")
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"])
        .args(["-nodes", "-days", "9", "-subj", "/CN=authority", "-keyout"])
        .arg(&key)
        .arg("-out")
        .arg(file)
        .output()
        .expect("openssl is there");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn files_that_go_away_count_as_they_were() {
    let directory = tempfile::tempdir().expect("a directory");
    let ca = directory.path().join("ca.pem");
    let settings = Settings { verify: true, ca: Some(ca.clone()), ..Settings::default() };
    let clients = Clients::default();
    let began = Instant::now();
    let at = |minutes: u32| clients.client(&settings, began + 2 * FRESH * minutes);
    assert!(matches!(at(0), Err(TlsFailure::File { .. })));
    certificate(&ca);
    let first = at(1).expect("it is there now");
    std::fs::remove_file(&ca).expect("removed");
    assert!(Arc::ptr_eq(&first, &at(2).expect("as it was")));
    std::fs::write(&ca, "half a fi").expect("written");
    assert!(Arc::ptr_eq(&first, &at(3).expect("as it was")));
    certificate(&ca);
    assert!(!Arc::ptr_eq(&first, &at(4).expect("the new one")));
}

#[test]
fn files_that_hang_are_left_alone_until_they_answer() {
    let directory = tempfile::tempdir().expect("a directory");
    let ca = directory.path().join("ca.pem");
    certificate(&ca);
    let settings = Settings { verify: true, ca: Some(ca), ..Settings::default() };
    let clients = Clients::default();
    let anew = || {
        clients.read_files_again();
        clients.client(&settings, Instant::now()).expect("a client")
    };
    let first = anew();
    let (look, hanging) = channel();
    clients.0.borrow_mut().get_mut(&settings).expect("it is known").hanging = Some(hanging);
    assert!(Arc::ptr_eq(&first, &anew()));
    drop(look);
    assert!(!Arc::ptr_eq(&first, &anew()));
}

#[test]
fn keys_with_a_password_are_read_as_openssl_writes_them() {
    let directory = tempfile::tempdir().expect("a directory");
    let [certificate, plain, key] = ["c.pem", "c.key", "e.key"].map(|it| directory.path().join(it));
    self::certificate(&certificate);
    let with = |password: Option<&str>| Settings {
        certificate: Some(certificate.clone()),
        key: Some(key.clone()),
        password: password.map(Password::new),
        ..Settings::default()
    };
    for how in [
        "pkcs8 -topk8",
        "pkcs8 -topk8 -v2 aes-128-cbc -v2prf hmacWithSHA1",
        "pkcs8 -topk8 -v2 aes-192-cbc -v2prf hmacWithSHA512 -iter 5",
        "ec -aes128",
        "ec -aes192",
        "ec -aes256",
        "pkcs8 -topk8 -v2 des3",
        "ec -des3",
        "pkcs8 -topk8 -scrypt",
    ] {
        let output = Command::new("openssl")
            .args(how.split(' '))
            .args(["-passout", "pass:open sesame", "-in"])
            .arg(&plain)
            .arg("-out")
            .arg(&key)
            .output()
            .expect("openssl is there");
        assert!(output.status.success(), "{how}: {}", String::from_utf8_lossy(&output.stderr));
        let said = |password| match with(password).objection() {
            None => None,
            Some(TlsFailure::Key { error, .. }) => Some(error),
            Some(other) => panic!("{how}: {other}"),
        };
        let known = !how.contains("des3") && !how.contains("scrypt");
        assert_eq!(said(Some("open sesame")), (!known).then_some(KeyError::Unknown), "{how}");
        assert_eq!(said(None), Some(KeyError::NoPassword), "{how}");
        if known {
            assert_eq!(said(Some("close sesame")), Some(KeyError::WrongPassword), "{how}");
        }
    }
    std::fs::write(&key, "nothing").expect("written");
    let missing = with(None).objection().expect("an objection");
    assert!(matches!(missing, TlsFailure::Key { error: KeyError::Missing, .. }), "{missing}");
}

#[test]
fn the_client_s_certificate_is_never_blamed_on_a_server() {
    let directory = tempfile::tempdir().expect("a directory");
    let openssl = |words: &str| {
        let mut command = Command::new("openssl");
        let output = command.args(words.split(' ')).current_dir(&directory).output();
        let output = output.expect("openssl is there");
        assert!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    };
    let objection = |key: &str| {
        let [certificate, key] = ["old.pem", key].map(|it| Some(directory.path().join(it)));
        Settings { certificate, key, ..Settings::default() }.objection()
    };
    certificate(&directory.path().join("old.pem"));
    openssl("genrsa -out short.key 1024");
    openssl("ecparam -genkey -noout -name prime256v1 -out other.key");
    for key in ["short.key", "other.key"] {
        assert!(matches!(objection(key), Some(TlsFailure::Content { .. })), "{key}");
    }
    // Without extensions OpenSSL before 3.2 makes a certificate of version 1.
    openssl("req -new -key old.key -subj /CN=client -out request.pem");
    openssl("x509 -req -in request.pem -signkey old.key -out old.pem");
    assert_eq!(objection("old.key"), None);
}
