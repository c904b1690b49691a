//! Tests for reloading a client's files when they change.

use std::path::Path;
use std::process::Command;

use super::*;
use crate::key::{KeyError, Password};

/// Creates a self-signed certificate.
fn certificate(file: &Path) {
    let key = file.with_extension("key");
    let output = Command::new("openssl")
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"])
        .args(["-nodes", "-days", "9", "-subj", "/CN=authority", "-keyout"])
        .arg(&key)
        .arg("-out")
        .arg(file)
        .output()
        .expect("run openssl");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn missing_or_damaged_file_keeps_previous_config() {
    let directory = tempfile::tempdir().expect("create directory");
    let ca = directory.path().join("ca.pem");
    let settings = Settings { verify: true, ca: Some(ca.clone()), ..Settings::default() };
    let clients = Clients::default();
    let started = Instant::now();
    let at = |minutes: u32| clients.config_at(&settings, started + 2 * CHECK_INTERVAL * minutes);
    assert!(matches!(at(0), Err(TlsFailure::File { .. })));
    certificate(&ca);
    let first = at(1).expect("the file exists");
    std::fs::remove_file(&ca).expect("remove file");
    assert!(Arc::ptr_eq(&first, &at(2).expect("the previous configuration")));
    std::fs::write(&ca, "half a fi").expect("write file");
    assert!(Arc::ptr_eq(&first, &at(3).expect("the previous configuration")));
    certificate(&ca);
    assert!(!Arc::ptr_eq(&first, &at(4).expect("the new configuration")));
}

#[test]
fn files_are_not_reloaded_while_a_check_is_pending() {
    let directory = tempfile::tempdir().expect("create directory");
    let ca = directory.path().join("ca.pem");
    certificate(&ca);
    let settings = Settings { verify: true, ca: Some(ca), ..Settings::default() };
    let clients = Clients::default();
    let reload = || {
        clients.reload_files();
        clients.config_at(&settings, Instant::now()).expect("a client")
    };
    let first = reload();
    let (sender, pending_check) = channel();
    clients.0.borrow_mut().get_mut(&settings).expect("a cached client").pending_check =
        Some(pending_check);
    assert!(Arc::ptr_eq(&first, &reload()));
    drop(sender);
    assert!(!Arc::ptr_eq(&first, &reload()));
}

#[test]
fn keys_encrypted_by_openssl_are_decrypted() {
    let directory = tempfile::tempdir().expect("create directory");
    let [certificate, plain, key] = ["c.pem", "c.key", "e.key"].map(|it| directory.path().join(it));
    self::certificate(&certificate);
    let with = |password: Option<&str>| Settings {
        certificate: Some(certificate.clone()),
        key: Some(key.clone()),
        password: password.map(Password::new),
        ..Settings::default()
    };
    for command in [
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
            .args(command.split(' '))
            .args(["-passout", "pass:open sesame", "-in"])
            .arg(&plain)
            .arg("-out")
            .arg(&key)
            .output()
            .expect("run openssl");
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        let key_error = |password| match with(password).load_error() {
            None => None,
            Some(TlsFailure::Key { error, .. }) => Some(error),
            Some(other) => panic!("{command}: {other}"),
        };
        let is_supported = !command.contains("des3") && !command.contains("scrypt");
        assert_eq!(
            key_error(Some("open sesame")),
            (!is_supported).then_some(KeyError::UnsupportedEncryption),
            "{command}"
        );
        assert_eq!(key_error(None), Some(KeyError::NoPassword), "{command}");
        if is_supported {
            assert_eq!(key_error(Some("close sesame")), Some(KeyError::WrongPassword), "{command}");
        }
    }
    std::fs::write(&key, "nothing").expect("write file");
    let missing = with(None).load_error().expect("an error");
    assert!(matches!(missing, TlsFailure::Key { error: KeyError::Missing, .. }), "{missing}");
}

#[test]
fn unusable_client_key_is_rejected_and_v1_certificate_is_accepted() {
    let directory = tempfile::tempdir().expect("create directory");
    let openssl = |args: &str| {
        let mut command = Command::new("openssl");
        let output = command.args(args.split(' ')).current_dir(&directory).output();
        let output = output.expect("run openssl");
        assert!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
    };
    let error_with = |key: &str| {
        let [certificate, key] = ["old.pem", key].map(|it| Some(directory.path().join(it)));
        Settings { certificate, key, ..Settings::default() }.load_error()
    };
    certificate(&directory.path().join("old.pem"));
    openssl("genrsa -out short.key 1024");
    openssl("ecparam -genkey -noout -name prime256v1 -out other.key");
    for key in ["short.key", "other.key"] {
        assert!(matches!(error_with(key), Some(TlsFailure::Content { .. })), "{key}");
    }
    // Without extensions OpenSSL before 3.2 creates an X.509 v1 certificate.
    openssl("req -new -key old.key -subj /CN=client -out request.pem");
    openssl("x509 -req -in request.pem -signkey old.key -out old.pem");
    assert_eq!(error_with("old.key"), None);
}
