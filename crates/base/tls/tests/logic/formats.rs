//! Files that OpenSSL writes in other formats are recognized, and the suggested command converts them.

use std::path::Path;
use std::process::Command;

use standfast_tls::pem::read;
use tempfile::TempDir;
use x509::pem::{self, Format, Unusable};

/// A folder with `ca.crt` and `ca.key`.
struct Folder(TempDir);

impl Folder {
    fn new() -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        folder.run(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca \
             -keyout ca.key -out ca.crt",
        );
        folder
    }

    /// The standard output of a shell command.
    fn run(&self, command: &str) -> Vec<u8> {
        let output = Command::new("sh").args(["-ec", command]).current_dir(&self.0).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }
}

#[test]
fn the_suggested_command_converts_each_format() {
    let folder = Folder::new();
    folder.run("touch index; printf '[c]\\ndatabase=index\\ndefault_md=sha256\\n' > ca.cnf");
    let bundle = "openssl crl2pkcs7 -nocrl -certfile ca.crt";
    let crl = "openssl ca -config ca.cnf -name c -cert ca.crt -keyfile ca.key -gencrl -crldays 1";
    for (make, format, label) in [
        ("openssl x509 -in ca.crt -outform DER", Format::DerCertificate, "CERTIFICATE"),
        ("openssl pkey -in ca.key -outform DER", Format::DerPrivateKey, "PRIVATE KEY"),
        (
            "openssl pkcs8 -topk8 -nocrypt -in ca.key -outform DER",
            Format::DerPrivateKey,
            "PRIVATE KEY",
        ),
        ("openssl pkey -in ca.key -pubout -outform DER", Format::DerPublicKey, "PUBLIC KEY"),
        (&format!("{crl} | openssl crl -outform DER"), Format::DerRevocationList, "X509 CRL"),
        (bundle, Format::Pkcs7Pem, "CERTIFICATE"),
        (&format!("{bundle} | sed 's/ PKCS7-/ CERTIFICATE-/'"), Format::Pkcs7Pem, "CERTIFICATE"),
        (&format!("{bundle} -outform DER"), Format::Pkcs7Der, "CERTIFICATE"),
        (
            "openssl pkcs12 -export -in ca.crt -inkey ca.key -passout pass:",
            Format::Pkcs12,
            "PRIVATE KEY",
        ),
    ] {
        let cause = read(&folder.run(&format!("{make} | tee 'my file'"))).unwrap_err();
        assert_eq!(cause, Unusable::Format(format), "{make}");
        let message = cause.describe(Path::new("my file"));
        let command = message.split('`').nth(1).unwrap();
        let password = if format == Format::Pkcs12 { "-passin pass:" } else { "" };
        let converted = folder.run(&format!("{command} {password}; cat converted.pem"));
        assert!(x509::block(&read(&converted).unwrap(), label).is_some(), "{command}");
    }
}

#[test]
fn java_formats_are_recognized() {
    let indefinite = b"\x30\x80\x02\x01\x03\x30\x80\x06\x09";
    assert_eq!(read(indefinite), Err(Unusable::Format(Format::Pkcs12)));
    assert_eq!(read(b"\xfe\xed\xfe\xed\0\0\0\x02"), Err(Unusable::Format(Format::JavaKeyStore)));
}

#[test]
fn an_encrypted_key_counts_only_without_a_plain_one() {
    let folder = Folder::new();
    let plain = folder.run("cat ca.key");
    for form in ["", "-traditional"] {
        let key = folder.run(&format!("openssl pkey -in ca.key {form} -aes256 -passout pass:test"));
        assert_eq!(pem::require_key(&key), Err(Unusable::EncryptedKey));
        assert_eq!(pem::require_key(&[&key[..], &plain].concat()), Ok(()));
    }
    assert_eq!(pem::require_key(&folder.run("cat ca.crt")), Err(Unusable::NoKey));
}

#[test]
fn a_signing_request_is_not_a_certificate() {
    let request = Folder::new().run("openssl req -new -key ca.key -subj /CN=a");
    assert_eq!(pem::require_certificate(&request), Err(Unusable::SigningRequest));
    assert_eq!(pem::require_certificate(b"<html>"), Err(Unusable::NoCertificate));
}

#[test]
fn editors_do_not_hide_a_certificate() {
    let text = String::from_utf8(Folder::new().run("cat ca.crt")).unwrap();
    let count = |bytes: &[u8]| x509::verify::certificates(&read(bytes).unwrap()).unwrap().len();
    let joined = format!("\u{feff}{}", text.replace('\n', "\r\n")).repeat(2);
    assert_eq!(count(joined.as_bytes()), 2);
    assert_eq!(count(&joined.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()), 2);
    assert_eq!(count(format!("0 – köln\n{text}").as_bytes()), 1);

    let pasted = text.clone() + &text.replace("-----", "—–");
    let line = text.lines().count() + 1;
    assert_eq!(read(pasted.as_bytes()), Err(Unusable::Dash { line, dash: '—' }));
}
