//! Builds certificates and CRLs, valid or not. Keys are Ed25519 from fixed seeds, so every run
//! produces the same bytes.

use asn1_rs::{Length, ToDer as _, oid};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// 2030-01-01, the time of every verification.
pub(crate) const NOW: u64 = 1_893_456_000;
pub(crate) const LONG_AGO: &str = "280101000000Z";
pub(crate) const YESTERDAY: &str = "291231000000Z";
pub(crate) const TOMORROW: &str = "300102000000Z";
pub(crate) const FAR_AHEAD: &str = "320101000000Z";

pub(crate) const KEY_USAGE: &[u8] = &oid!(raw 2.5.29.15);
pub(crate) const ALT_NAME: &[u8] = &oid!(raw 2.5.29.17);
pub(crate) const BASIC_CONSTRAINTS: &[u8] = &oid!(raw 2.5.29.19);
pub(crate) const UNKNOWN: &[u8] = &oid!(raw 1.3.6.1.4.1.32473.1);
pub(crate) const COMMON_NAME: &[u8] = &oid!(raw 2.5.4.3);
pub(crate) const ORGANIZATION: &[u8] = &oid!(raw 2.5.4.10);
pub(crate) const TRUE: &[u8] = &[1, 1, 0xff];
const SUBJECT_KEY_ID: &[u8] = &oid!(raw 2.5.29.14);
const AUTHORITY_KEY_ID: &[u8] = &oid!(raw 2.5.29.35);

/// A subject and its key.
#[derive(Clone)]
pub(crate) struct Identity {
    pub name: Vec<u8>,
    pub key: u8,
}

impl Identity {
    pub(crate) fn new(common_name: &str, key: u8) -> Self {
        let rdn = |kind, text: &str| tlv(0x31, &[&attribute(kind, 0x0c, text.as_bytes())]);
        Self { name: sequence(&[&rdn(ORGANIZATION, "Test"), &rdn(COMMON_NAME, common_name)]), key }
    }

    fn key_pair(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[self.key; 32]).unwrap()
    }

    fn authority_key_id(&self) -> Extension {
        Extension::new(AUTHORITY_KEY_ID, sequence(&[&tlv(0x80, &[&[self.key; 20]])]))
    }

    fn sign(&self, content: &[u8], is_forged: bool) -> Vec<u8> {
        let signature = self.key_pair().sign(if is_forged { b"other" } else { content });
        sequence(&[content, &ed25519(), &tlv(3, &[&[0], signature.as_ref()])])
    }
}

#[derive(Clone)]
pub(crate) struct Extension {
    pub id: &'static [u8],
    /// The encoded BOOLEAN, or nothing.
    pub critical: &'static [u8],
    pub value: Vec<u8>,
}

impl Extension {
    pub(crate) fn new(id: &'static [u8], value: Vec<u8>) -> Self {
        Self { id, critical: &[], value }
    }

    pub(crate) fn critical(id: &'static [u8], value: Vec<u8>) -> Self {
        Self { id, critical: TRUE, value }
    }
}

#[derive(Clone)]
pub(crate) struct Cert {
    /// 1 or 3. Version 1 has no extensions.
    pub version: u8,
    pub serial: Vec<u8>,
    pub subject: Identity,
    pub issuer: Identity,
    pub validity: [&'static str; 2],
    pub extensions: Vec<Extension>,
    pub has_key_ids: bool,
    pub is_forged: bool,
    /// Encoded fields between the key and the extensions.
    pub unique_ids: Vec<u8>,
}

impl Cert {
    pub(crate) fn leaf(subject: &Identity, issuer: &Identity) -> Self {
        Self {
            version: 3,
            serial: vec![1, subject.key, issuer.key],
            subject: subject.clone(),
            issuer: issuer.clone(),
            validity: [LONG_AGO, FAR_AHEAD],
            extensions: vec![Extension::new(BASIC_CONSTRAINTS, sequence(&[]))],
            has_key_ids: true,
            is_forged: false,
            unique_ids: Vec::new(),
        }
    }

    pub(crate) fn ca(subject: &Identity, issuer: &Identity) -> Self {
        let extensions = vec![Extension::critical(BASIC_CONSTRAINTS, sequence(&[TRUE]))];
        Self { extensions, ..Self::leaf(subject, issuer) }
    }

    /// Adds an extension, or replaces the one with its identifier.
    pub(crate) fn set(&mut self, extension: Extension) {
        self.remove(extension.id);
        self.extensions.push(extension);
    }

    pub(crate) fn remove(&mut self, id: &[u8]) {
        self.extensions.retain(|it| it.id != id);
    }

    pub(crate) fn to_der(&self) -> Vec<u8> {
        let mut extensions = self.extensions.clone();
        if self.has_key_ids {
            extensions.push(Extension::new(SUBJECT_KEY_ID, tlv(4, &[&[self.subject.key; 20]])));
            extensions.push(self.issuer.authority_key_id());
        }
        let (version, extensions) = match self.version {
            1 => (Vec::new(), Vec::new()),
            _ => (tlv(0xa0, &[&[2, 1, 2]]), encode_extensions(0xa3, &extensions)),
        };
        let key = tlv(3, &[&[0], self.subject.key_pair().public_key().as_ref()]);
        let content = sequence(&[
            &version,
            &tlv(2, &[&self.serial]),
            &ed25519(),
            &self.issuer.name,
            &sequence(&[&self.validity.map(time).concat()]),
            &self.subject.name,
            &sequence(&[&ed25519(), &key]),
            &self.unique_ids,
            &extensions,
        ]);
        self.issuer.sign(&content, self.is_forged)
    }
}

#[derive(Clone)]
pub(crate) struct Crl {
    /// 1 or 2. Version 1 has no extensions.
    pub version: u8,
    pub issuer: Identity,
    pub this_update: &'static str,
    pub next_update: Option<&'static str>,
    pub revoked: Vec<Vec<u8>>,
    pub extensions: Vec<Extension>,
    pub is_forged: bool,
}

impl Crl {
    pub(crate) fn new(issuer: &Identity) -> Self {
        Self {
            version: 2,
            issuer: issuer.clone(),
            this_update: LONG_AGO,
            next_update: Some(FAR_AHEAD),
            revoked: vec![vec![0x7f]],
            extensions: vec![issuer.authority_key_id()],
            is_forged: false,
        }
    }

    pub(crate) fn to_der(&self) -> Vec<u8> {
        let entry = |serial: &Vec<u8>| sequence(&[&tlv(2, &[serial]), &time(LONG_AGO)]);
        let (version, extensions) = match self.version {
            1 => (Vec::new(), Vec::new()),
            _ => (vec![2, 1, 1], encode_extensions(0xa0, &self.extensions)),
        };
        let content = sequence(&[
            &version,
            &ed25519(),
            &self.issuer.name,
            &time(self.this_update),
            &self.next_update.map(time).unwrap_or_default(),
            &sequence(&[&self.revoked.iter().flat_map(entry).collect::<Vec<_>>()]),
            &extensions,
        ]);
        self.issuer.sign(&content, self.is_forged)
    }
}

pub(crate) fn tlv(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    [vec![tag], Length::Definite(content.len()).to_der_vec().unwrap(), content].concat()
}

pub(crate) fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    tlv(0x30, parts)
}

pub(crate) fn attribute(kind: &[u8], string_type: u8, value: &[u8]) -> Vec<u8> {
    sequence(&[&tlv(6, &[kind]), &tlv(string_type, &[value])])
}

pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let digits = STANDARD.encode(der);
    let lines: Vec<_> = digits.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

fn ed25519() -> Vec<u8> {
    sequence(&[&tlv(6, &[&oid!(raw 1.3.101.112)])])
}

/// A UTCTime or GeneralizedTime, by the length of its text.
fn time(text: &str) -> Vec<u8> {
    tlv(if text.len() == 13 { 0x17 } else { 0x18 }, &[text.as_bytes()])
}

fn encode_extensions(tag: u8, extensions: &[Extension]) -> Vec<u8> {
    let encode =
        |it: &Extension| sequence(&[&tlv(6, &[it.id]), it.critical, &tlv(4, &[&it.value])]);
    match extensions {
        [] => Vec::new(),
        _ => tlv(tag, &[&sequence(&[&extensions.iter().flat_map(encode).collect::<Vec<_>>()])]),
    }
}
