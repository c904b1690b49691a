//! Unusual certificates that OpenSSL loads give the same fields here, and pass validation.

use std::process::Command;

use asn1_rs::oid;
use standfast_x509::{Certificate, number, seconds};

use crate::openssl::pki::{
    BASIC_CONSTRAINTS, COMMON_NAME, Cert, Extension, ORGANIZATION, UNKNOWN, attribute, pem,
    sequence, tlv,
};
use crate::openssl::validation::Case;

type Edit = fn(&mut Cert);

const EDITS: &[(&str, Edit)] = &[
    ("version 1", |it| it.version = 1),
    ("serial of 30 bytes", |it| it.serial = vec![0x55; 30]),
    ("serial 0", |it| it.serial = vec![0]),
    ("negative serial", |it| it.serial = vec![0x80, 0x01]),
    ("TeletexString", |it| rename(it, &[&attribute(COMMON_NAME, 0x14, b"M\xfcller")])),
    ("BMPString", |it| rename(it, &[&attribute(COMMON_NAME, 0x1e, b"\0M\x20\xac")])),
    ("UniversalString", |it| rename(it, &[&attribute(COMMON_NAME, 0x1c, b"\0\0\0M\0\x01\xf6\0")])),
    ("PrintableString with _", |it| rename(it, &[&attribute(COMMON_NAME, 0x13, b"*.a_b")])),
    ("unknown attribute", |it| rename(it, &[&attribute(&oid!(raw 2.25.1.2), 0x0c, b"a")])),
    ("unsorted multi-valued RDN", |it| {
        rename(it, &[&attribute(ORGANIZATION, 0x0c, b"b"), &attribute(COMMON_NAME, 0x0c, b"a")]);
    }),
    ("long length form", |it| rename(it, &[b"\x30\x82\0\x09\x06\x03\x55\x04\x03\x0c\x81\x01a"])),
    ("empty subject", |it| it.subject.name = sequence(&[])),
    ("explicit defaults", |it| {
        const FALSE: &[u8] = &[1, 1, 0];
        it.set(Extension::new(BASIC_CONSTRAINTS, sequence(&[FALSE])));
        it.set(Extension { id: UNKNOWN, critical: FALSE, value: vec![5, 0] });
    }),
    ("BOOLEAN of 1", |it| it.extensions[0].critical = &[1, 1, 1]),
    ("unknown extension that is not DER", |it| it.set(Extension::new(UNKNOWN, b"text".to_vec()))),
    ("extension of 70 kB", |it| it.set(Extension::new(UNKNOWN, tlv(4, &[&[0; 70_000]])))),
    ("unique identifiers", |it| it.unique_ids = vec![0x81, 2, 0, 1, 0x82, 2, 0, 2]),
    ("1950 to 2050", |it| it.validity = ["500101000000Z", "20500101000000Z"]),
    ("1900 to 9999", |it| it.validity = ["19000101000000Z", "99991231235959Z"]),
    ("GeneralizedTime before 2050", |it| it.validity = ["20200229000000Z", "20400229000000Z"]),
];

/// Sets the subject to one RDN with these attributes.
fn rename(cert: &mut Cert, attributes: &[&[u8]]) {
    cert.subject.name = sequence(&[&tlv(0x31, attributes)]);
}

fn iso_8601(time: &[u8]) -> String {
    let since_epoch = jiff::SignedDuration::from_secs(seconds(time).unwrap());
    let time = jiff::civil::datetime(1970, 1, 1, 0, 0, 0, 0) + since_epoch;
    format!("{} {}Z", time.date(), time.time())
}

#[test]
fn unusual_certificates_are_read_as_by_openssl() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("leaf.pem");
    for (name, edit) in EDITS {
        let mut case = Case::new(2);
        edit(&mut case.chain[0].cert);
        let der = case.chain[0].cert.to_der();
        std::fs::write(&path, pem("CERTIFICATE", &der)).unwrap();
        let options = "x509 -noout -serial -subject -nameopt RFC2253 -dates -dateopt iso_8601 -in";
        let output = Command::new("openssl").args(options.split(' ')).arg(&path).output().unwrap();
        assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));

        let ours = Certificate::parse(&der).expect(name);
        let serial: String = number(ours.serial).iter().map(|it| format!("{it:02X}")).collect();
        let fields = format!(
            "serial={serial}\nsubject={}\nnotBefore={}\nnotAfter={}\n",
            String::from_utf8_lossy(&ours.subject.rfc2253()),
            iso_8601(ours.not_before),
            iso_8601(ours.not_after),
        );
        let expected = String::from_utf8_lossy(&output.stdout).replace("serial=-", "serial=");
        assert_eq!(fields, expected, "{name}");
        assert_eq!(ours.as_issued(), der, "{name}");
        assert_eq!((case.openssl_errors(), case.our_errors()), (vec![], vec![]), "{name}");
    }
}
