//! Encodes certificates and certificate signing requests. The caller signs them.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::certificate::{DIGITAL_SIGNATURE, KEY_ENCIPHERMENT, NON_REPUDIATION};
use crate::der::{
    BIT_STRING, BOOLEAN, INTEGER, NULL, OCTET_STRING, OID, SEQUENCE, SET, UTF8_STRING, constructed,
    encode, primitive,
};
use crate::schema::{DNS_NAME, IP_ADDRESS};
use crate::{Name, oid, time};

/// The fields of a version 3 certificate.
#[derive(Clone, Debug)]
pub struct Template<'a> {
    /// The serial number, in two's complement.
    pub serial: &'a [u8],
    /// The issuer's name, as DER.
    pub issuer: &'a [u8],
    /// The subject's name, as DER. See [`name`].
    pub subject: &'a [u8],
    /// In Unix time.
    pub validity: RangeInclusive<u64>,
    /// The `SubjectPublicKeyInfo`, as DER.
    pub public_key: &'a [u8],
    /// At least one.
    pub extensions: &'a [Extension<'a>],
}

impl Template<'_> {
    /// The `TBSCertificate`, for [`assemble`].
    pub fn to_der(&self, algorithm: Algorithm) -> Vec<u8> {
        let validity = [self.validity.start(), self.validity.end()].map(|it| time::to_der(*it));
        encode(
            SEQUENCE,
            &[
                &encode(constructed(0), &[&encode(INTEGER, &[&[2]])]),
                &encode(INTEGER, &[self.serial]),
                &algorithm.to_der(),
                self.issuer,
                &encode(SEQUENCE, &[&validity.concat()]),
                self.subject,
                self.public_key,
                &encode(constructed(3), &[&encode_extensions(self.extensions)]),
            ],
        )
    }
}

/// A signature algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// RSA with PKCS#1 v1.5 padding and SHA-256.
    RsaSha256,
    /// ECDSA with SHA-256.
    EcdsaSha256,
    /// ECDSA with SHA-384.
    EcdsaSha384,
    /// ECDSA with SHA-512.
    EcdsaSha512,
    Ed25519,
}

impl Algorithm {
    fn to_der(self) -> Vec<u8> {
        let (id, parameters) = match self {
            Self::RsaSha256 => (oid::RSA_SHA256, encode(NULL, &[])),
            Self::EcdsaSha256 => (oid::ECDSA_SHA256, Vec::new()),
            Self::EcdsaSha384 => (oid::ECDSA_SHA384, Vec::new()),
            Self::EcdsaSha512 => (oid::ECDSA_SHA512, Vec::new()),
            Self::Ed25519 => (oid::ED25519, Vec::new()),
        };
        encode(SEQUENCE, &[&encode(OID, &[id]), &parameters])
    }
}

/// A certificate extension.
#[derive(Clone, Copy, Debug)]
pub enum Extension<'a> {
    /// `basicConstraints` with `CA:FALSE`.
    NotCa,
    /// `keyUsage` with `digitalSignature`, `nonRepudiation` and `keyEncipherment`.
    ServerKeyUsage,
    /// `subjectKeyIdentifier`.
    SubjectKeyId(&'a [u8]),
    /// `authorityKeyIdentifier`.
    AuthorityKeyId(&'a [u8]),
    /// `subjectAltName`.
    AltNames(&'a [AltName<'a>]),
    /// The critical `acmeIdentifier`, with the digest of a key authorization (RFC 8737).
    AcmeIdentifier(&'a [u8]),
}

impl Extension<'_> {
    fn to_der(self) -> Vec<u8> {
        let (id, value) = match self {
            Self::NotCa => (oid::BASIC_CONSTRAINTS, encode(SEQUENCE, &[])),
            Self::ServerKeyUsage => {
                let bits = DIGITAL_SIGNATURE | NON_REPUDIATION | KEY_ENCIPHERMENT;
                (oid::KEY_USAGE, encode(BIT_STRING, &[&[bits.trailing_zeros() as u8, bits]]))
            }
            Self::SubjectKeyId(id) => (oid::SUBJECT_KEY_ID, encode(OCTET_STRING, &[id])),
            Self::AuthorityKeyId(id) => {
                (oid::AUTHORITY_KEY_ID, encode(SEQUENCE, &[&encode(primitive(0), &[id])]))
            }
            Self::AltNames(names) => {
                let names: Vec<u8> = names.iter().flat_map(|name| name.to_der()).collect();
                (oid::SUBJECT_ALT_NAME, encode(SEQUENCE, &[&names]))
            }
            Self::AcmeIdentifier(digest) => (oid::ACME_IDENTIFIER, encode(OCTET_STRING, &[digest])),
        };
        let critical = match self {
            Self::AcmeIdentifier(_) => encode(BOOLEAN, &[&[0xff]]),
            _ => Vec::new(),
        };
        encode(SEQUENCE, &[&encode(OID, &[id]), &critical, &encode(OCTET_STRING, &[&value])])
    }
}

/// An entry of `subjectAltName`.
#[derive(Clone, Copy, Debug)]
pub enum AltName<'a> {
    /// A host name or wildcard.
    Dns(&'a str),
    Ip(IpAddr),
}

impl AltName<'_> {
    fn to_der(self) -> Vec<u8> {
        match self {
            Self::Dns(name) => encode(DNS_NAME, &[name.as_bytes()]),
            Self::Ip(IpAddr::V4(address)) => encode(IP_ADDRESS, &[&address.octets()]),
            Self::Ip(IpAddr::V6(address)) => encode(IP_ADDRESS, &[&address.octets()]),
        }
    }
}

/// Encodes a distinguished name: the attributes of `base`, then a common name.
pub fn name(base: Option<&Name<'_>>, common_name: Option<&str>) -> Vec<u8> {
    let last = common_name.map(|name| {
        let (kind, value) =
            (encode(OID, &[oid::COMMON_NAME]), encode(UTF8_STRING, &[name.as_bytes()]));
        encode(SET, &[&encode(SEQUENCE, &[&kind, &value])])
    });
    encode(SEQUENCE, &[base.map_or(&[], Name::content), &last.unwrap_or_default()])
}

/// The `CertificationRequestInfo` (RFC 2986), for [`assemble`]. `subject` and `public_key` are DER.
pub fn request_info(subject: &[u8], public_key: &[u8], extensions: &[Extension<'_>]) -> Vec<u8> {
    let values = encode(SET, &[&encode_extensions(extensions)]);
    let attribute = encode(SEQUENCE, &[&encode(OID, &[oid::EXTENSION_REQUEST]), &values]);
    let version = encode(INTEGER, &[&[0]]);
    encode(SEQUENCE, &[&version, subject, public_key, &encode(constructed(0), &[&attribute])])
}

/// Joins signed data and its signature into a certificate or request.
pub fn assemble(content: &[u8], algorithm: Algorithm, signature: &[u8]) -> Vec<u8> {
    encode(SEQUENCE, &[content, &algorithm.to_der(), &encode(BIT_STRING, &[&[0], signature])])
}

fn encode_extensions(extensions: &[Extension<'_>]) -> Vec<u8> {
    let encoded: Vec<u8> = extensions.iter().flat_map(|it| it.to_der()).collect();
    encode(SEQUENCE, &[&encoded])
}
