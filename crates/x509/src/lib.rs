//! Parses DER certificates and revocation lists of any version.
//!
//! [`judge`] verifies chains for the proxy, health checks, e-mail and webhooks. [`ocsp`] parses OCSP responses, and
//! [`der`] writes DER. [`pem`] reads a PEM file, or identifies the format of a file that is not PEM.
#![forbid(unsafe_code)]

mod constraints;
pub mod der;
pub mod judge;
mod name;
pub mod ocsp;
pub mod pem;
mod tidy;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base64::Engine as _;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
pub use constraints::Violation;
pub use name::Name;
pub use tidy::tidy_pem;

/// OpenSSL does not mind the unused bits of the last digit.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);
/// The extension that says which key has signed. The signature tells that too.
const AUTHORITY_KEY: &[u8] = &[0x55, 0x1d, 0x23];

/// Something that an authority has signed: a certificate or a revocation list.
#[derive(Clone, Copy, Debug)]
pub struct Signed<'a> {
    /// What is signed.
    pub content: &'a [u8],
    /// The algorithm, as it identifies itself.
    pub algorithm: &'a [u8],
    /// The signature.
    pub signature: &'a [u8],
}

/// Parts of a certificate.
#[derive(Clone, Debug)]
pub struct Certificate<'a> {
    /// How it is signed.
    pub signed: Signed<'a>,
    /// 1 to 3.
    pub version: u32,
    /// Its number among those of its issuer.
    pub serial: &'a [u8],
    /// Who signed it.
    pub issuer: Name<'a>,
    /// Whom it names.
    pub subject: Name<'a>,
    /// `YYMMDDhhmmssZ`
    pub not_before: &'a [u8],
    /// Likewise.
    pub not_after: &'a [u8],
    /// The key's algorithm by OpenSSL's name.
    pub key: &'static str,
    /// The signature's.
    pub signature: &'static str,
    /// The key's algorithm, as it identifies itself.
    pub key_algorithm: &'a [u8],
    /// The key.
    pub key_bits: &'a [u8],
    /// Both together.
    pub whole_key: &'a [u8],
    extensions: &'a [u8],
}

/// A revocation list.
#[derive(Clone, Debug)]
pub struct RevocationList<'a> {
    /// Whose it is.
    pub name: Name<'a>,
    /// The algorithm of its signature.
    pub signature: &'static str,
    /// When it was made.
    pub since: &'a [u8],
    /// When the next one comes at the latest.
    pub until: Option<&'a [u8]>,
    /// It says only what has changed since another one, or other things that must be understood.
    pub is_partial: bool,
    /// For which certificates of its issuer it is, if not for all: see [`Certificate::is_in_scope`].
    pub scope: Option<&'a [u8]>,
    /// Which key of its issuer has signed it, if it tells: see [`Certificate::key_id`].
    pub key_id: Option<&'a [u8]>,
    entries: &'a [u8],
}

/// What a certificate is shown for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Its owner is a client of TLS.
    Client,
    /// Its owner is a server.
    Server,
}

pub(crate) const SEQUENCE: u8 = 0x30;

const KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x0f];
/// The extension `nsCertType`.
pub const NETSCAPE_KIND: &[u8] = &[0x60, 0x86, 0x48, 1, 0x86, 0xf8, 0x42, 1, 1];

/// Splits the first element off: its tag, its content, what follows.
pub(crate) fn element(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&tag, rest) = der.split_first()?;
    let (&first, rest) = rest.split_first()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        0x81..=0x84 => {
            let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
            (digits.iter().fold(0, |sum, &byte| sum << 8 | usize::from(byte)), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((tag, content, rest))
}

/// The content of an element that must have this tag, and what follows.
pub(crate) fn expect(der: &[u8], wanted: u8) -> Option<(&[u8], &[u8])> {
    element(der).filter(|(tag, ..)| *tag == wanted).map(|(_, content, rest)| (content, rest))
}

/// An element that may be there.
pub(crate) fn optional(der: &[u8], wanted: u8) -> (Option<&[u8]>, &[u8]) {
    expect(der, wanted).map_or((None, der), |(content, rest)| (Some(content), rest))
}

/// The elements of a sequence.
pub(crate) fn each(mut der: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (_, content, rest) = element(der)?;
        der = rest;
        Some(content)
    })
}

/// Tags and contents of all elements, however deep. One that holds others comes before them, as if it were empty.
fn flattened(mut der: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    const HOLDS_OTHERS: u8 = 0x20;
    std::iter::from_fn(move || {
        let (tag, content, rest) = element(der)?;
        let inner = if tag & HOLDS_OTHERS == 0 { 0 } else { content.len() };
        der = &der[der.len() - rest.len() - inner..];
        Some((tag, &content[inner..]))
    })
}

/// What `authorityKeyIdentifier` among these extensions says of the key.
fn signing_key_id(extensions: &[u8]) -> Option<&[u8]> {
    Some(expect(expect(extension(extensions, AUTHORITY_KEY)?, SEQUENCE)?.0, 0x80)?.0)
}

/// The value of one of these extensions, by its object identifier.
fn extension<'a>(all: &'a [u8], wanted: &[u8]) -> Option<&'a [u8]> {
    each(all).find_map(|extension| {
        let (oid, rest) = expect(extension, 6)?;
        let (_, rest) = optional(rest, 1);
        Some(expect(rest, 4).filter(|_| oid == wanted)?.0)
    })
}

/// The object identifiers of those among these extensions that must be understood.
fn critical(all: &[u8]) -> impl Iterator<Item = &[u8]> {
    each(all).filter_map(|extension| {
        let (oid, rest) = expect(extension, 6)?;
        optional(rest, 1).0.is_some_and(|is| is != [0]).then_some(oid)
    })
}

/// The first certificate of a PEM file. `None`: there is none.
pub fn from_pem(pem: &[u8]) -> Option<Vec<u8>> {
    block(pem, "CERTIFICATE")
}

/// The first public key of a PEM file (`SubjectPublicKeyInfo`), which may be in a certificate.
pub fn public_key(pem: &[u8]) -> Option<Vec<u8>> {
    block(pem, "PUBLIC KEY").or_else(|| {
        let der = from_pem(pem)?;
        Certificate::parse(&der).map(|it| it.whole_key.to_vec())
    })
}

/// Algorithm and bits of a public key.
pub fn key_parts(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (algorithm, bits) = expect(expect(der, SEQUENCE)?.0, SEQUENCE)?;
    Some((algorithm, expect(bits, 3)?.0.strip_prefix(&[0])?))
}

/// The first two numbers of a sequence: modulus and exponent of an RSA key.
pub fn numbers(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (first, rest) = expect(expect(der, SEQUENCE)?.0, 2)?;
    Some((first, expect(rest, 2)?.0))
}

/// The first block of this name in a PEM file, as DER. `None`: there is none, or it is damaged.
pub fn block(pem: &[u8], name: &str) -> Option<Vec<u8>> {
    decode_blocks(&String::from_utf8_lossy(pem), name).next()?
}

/// All blocks of this name in a PEM file, as DER. Damaged ones are left out.
pub fn blocks(pem: &[u8], name: &str) -> Vec<Vec<u8>> {
    decode_blocks(&String::from_utf8_lossy(pem), name).flatten().collect()
}

/// `None` stands for a damaged block.
fn decode_blocks(pem: &str, name: &str) -> impl Iterator<Item = Option<Vec<u8>>> {
    let all = pem.split("-----BEGIN ").skip(1);
    all.filter_map(move |it| it.strip_prefix(name)?.strip_prefix("-----")).map(|rest| {
        let (digits, _) = rest.split_once("-----END")?;
        let digits: Vec<u8> = digits.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
        BASE64.decode(digits).ok()
    })
}

/// Seconds since 1970 of `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ`.
pub fn seconds(time: &[u8]) -> Option<i64> {
    let digits = time.strip_suffix(b"Z").filter(|it| it.iter().all(u8::is_ascii_digit))?;
    let number = |part: &[u8]| part.iter().fold(0, |sum, it| sum * 10 + i64::from(it - b'0'));
    let (year, rest) = match digits.len() {
        14 => (number(&digits[..4]), &digits[4..]),
        12 => {
            let year = number(&digits[..2]);
            (year + if year < 50 { 2000 } else { 1900 }, &digits[2..])
        }
        _ => return None,
    };
    let parts: Vec<i64> = rest.chunks(2).map(number).collect();
    let [month, day, hour, minute, second] = parts[..] else { return None };
    // Days of a calendar whose years begin in March: the leap day is then the last one.
    let (year, month) = if month < 3 { (year - 1, month + 9) } else { (year, month - 3) };
    let days = year * 365 + year.div_euclid(4) - year.div_euclid(100)
        + year.div_euclid(400)
        + (month * 153 + 2) / 5
        + day
        - 719_469;
    Some(((days * 24 + hour) * 60 + minute) * 60 + second)
}

impl<'a> Signed<'a> {
    /// The parts; what follows them is not looked at.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let (whole, _) = expect(der, SEQUENCE)?;
        let (_, rest) = expect(whole, SEQUENCE)?;
        let content = &whole[..whole.len() - rest.len()];
        let (algorithm, rest) = expect(rest, SEQUENCE)?;
        let (signature, _) = expect(rest, 3)?;
        // The first byte says how many bits are unused: none.
        Some(Self { content, algorithm, signature: signature.strip_prefix(&[0])? })
    }

    /// It is signed with the algorithm that identifies itself so. Parameters that are `NULL` are as good as none: Java 11
    /// writes them for ECDSA, and the hashes of RSA-PSS come with and without (RFC 4055, section 2.1).
    pub fn has_algorithm(&self, wanted: &[u8]) -> bool {
        const NULL: u8 = 5;
        let [own, wanted] =
            [self.algorithm, wanted].map(|it| flattened(it).filter(|(tag, _)| *tag != NULL));
        own.eq(wanted)
    }
}

impl<'a> Certificate<'a> {
    /// Reads a certificate. `None`: it is none.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let signed = Signed::parse(der)?;
        let (rest, _) = expect(signed.content, SEQUENCE)?;
        let (version, rest) = optional(rest, 0xa0);
        let version = match version {
            Some(version) => u32::from(*expect(version, 2)?.0.last()?) + 1,
            None => 1,
        };
        let (serial, rest) = expect(rest, 2)?;
        let (signature, rest) = expect(rest, SEQUENCE)?;
        // The algorithm is named twice, and only this one is signed.
        let signed = Signed { algorithm: signature, ..signed };
        let (issuer, rest) = Name::split(rest)?;
        let (validity, rest) = expect(rest, SEQUENCE)?;
        let (subject, rest) = Name::split(rest)?;
        let (_, not_before, after) = element(validity)?;
        let (_, not_after, _) = element(after)?;
        let before = rest;
        let (key, mut rest) = expect(rest, SEQUENCE)?;
        let whole_key = &before[..before.len() - rest.len()];
        let (key_algorithm, key_bits) = expect(key, SEQUENCE)?;
        let key_bits = expect(key_bits, 3)?.0.strip_prefix(&[0])?;
        // Unique identifiers, which nobody uses, come before the extensions.
        let mut extensions = &[][..];
        while let Some((tag, content, after)) = element(rest) {
            if tag == 0xa3 {
                extensions = expect(content, SEQUENCE)?.0;
            }
            rest = after;
        }
        Some(Self {
            signed,
            version,
            serial,
            issuer,
            subject,
            not_before,
            not_after,
            key: algorithm(expect(key_algorithm, 6)?.0),
            signature: algorithm(expect(signature, 6)?.0),
            key_algorithm,
            key_bits,
            whole_key,
            extensions,
        })
    }

    /// Its DER as its issuer wrote it. The frame around what is signed can be written in many ways, and so its owner could
    /// choose another fingerprint.
    pub fn as_issued(&self) -> Vec<u8> {
        let Signed { content, algorithm, signature } = self.signed;
        let algorithm = der::element(SEQUENCE, &[algorithm]);
        der::element(SEQUENCE, &[content, &algorithm, &der::element(der::BITS, &[&[0], signature])])
    }

    /// Kind and size of its key in HAProxy's words: `RSA2048`, `EC256`. `None`: it has none for it.
    pub fn key_size(&self) -> Option<String> {
        let bits = |number: &[u8]| {
            let number = &number[number.iter().position(|&byte| byte != 0)?..];
            Some(number.len() * 8 - number.first()?.leading_zeros() as usize)
        };
        match self.key {
            "rsaEncryption" => {
                let (modulus, _) = expect(expect(self.key_bits, SEQUENCE)?.0, 2)?;
                Some(format!("RSA{}", bits(modulus)?))
            }
            "id-ecPublicKey" => {
                // Both coordinates behind a byte; those of P-521 have some bits to spare.
                let bits = self.key_bits.len().checked_sub(1)? * 4;
                Some(format!("EC{}", if bits == 528 { 521 } else { bits }))
            }
            "dsaEncryption" => Some("DSA".to_owned()),
            _ => None,
        }
    }

    /// The hosts that it is for: alternative names, and common names as HAProxy takes them too.
    pub fn hosts(&self) -> Vec<String> {
        let mut hosts = self.alternative_hosts();
        let common = self.subject.common_names().into_iter();
        hosts.extend(common.filter_map(|name| String::from_utf8(name.into_owned()).ok()));
        hosts
    }

    /// The hosts of its alternative names, even those that are no text: beside any, constraints ignore the common name.
    pub fn alternative_hosts(&self) -> Vec<String> {
        let hosts = self.alternative_names().filter(|(tag, _)| *tag == constraints::HOST);
        hosts.map(|(_, name)| String::from_utf8_lossy(name).into_owned()).collect()
    }

    /// This address is among its alternative names.
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.addresses().any(|it| it == address)
    }

    /// The addresses among its alternative names.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let all = self.alternative_names().filter(|(tag, _)| *tag == constraints::ADDRESS);
        all.filter_map(|(_, name)| match <[u8; 4]>::try_from(name) {
            Ok(four) => Some(four.into()),
            Err(_) => <[u8; 16]>::try_from(name).ok().map(IpAddr::from),
        })
    }

    /// Its alternative names as OpenSSL prints them: `DNS:a.example, IP Address:192.0.2.1`. Only hosts, addresses, URIs and
    /// addresses of mail are told.
    pub fn printed_names(&self) -> Vec<u8> {
        let names = self.alternative_names().filter_map(|(tag, name)| match tag {
            constraints::HOST => Some([b"DNS:", name].concat()),
            constraints::URI => Some([b"URI:", name].concat()),
            constraints::MAIL => Some([b"email:", name].concat()),
            constraints::ADDRESS => {
                let text = match <[u8; 4]>::try_from(name) {
                    Ok(four) => Ipv4Addr::from(four).to_string(),
                    Err(_) => {
                        let parts = Ipv6Addr::from(<[u8; 16]>::try_from(name).ok()?).segments();
                        parts.map(|part| format!("{part:X}")).join(":")
                    }
                };
                Some(format!("IP Address:{text}").into_bytes())
            }
            _ => None,
        });
        names.collect::<Vec<_>>().join(&b", "[..])
    }

    /// Its alternative names, with the tags of their kinds.
    fn alternative_names(&self) -> impl Iterator<Item = (u8, &'a [u8])> {
        let alternative = each(self.extensions).filter_map(|extension| {
            let (oid, rest) = expect(extension, 6)?;
            let (_, rest) = optional(rest, 1);
            let (value, _) = expect(rest, 4).filter(|_| oid == [0x55, 0x1d, 0x11])?;
            Some(expect(value, SEQUENCE)?.0)
        });
        alternative.flat_map(|mut names| {
            std::iter::from_fn(move || {
                let (tag, name, rest) = element(names)?;
                names = rest;
                Some((tag, name))
            })
        })
    }

    /// The value of an extension by its object identifier.
    pub fn extension(&self, wanted: &[u8]) -> Option<&'a [u8]> {
        extension(self.extensions, wanted)
    }

    /// It says that this one has issued it: by the name, and by the key if both tell an identifier for that. The signature
    /// is not looked at.
    pub fn names_issuer(&self, issuer: &Certificate<'_>) -> bool {
        self.issuer.plain() == issuer.subject.plain()
            && self.issuer_key_id().zip(issuer.key_id()).is_none_or(|(wanted, own)| wanted == own)
    }

    /// The identifier of the key that has signed it, if it tells one.
    pub fn issuer_key_id(&self) -> Option<&'a [u8]> {
        signing_key_id(self.extensions)
    }

    /// The identifier of its key, if it tells one.
    pub fn key_id(&self) -> Option<&'a [u8]> {
        Some(expect(self.extension(&[0x55, 0x1d, 0x0e])?, 4)?.0)
    }

    /// The object identifiers of the extensions that must be understood.
    pub fn critical(&self) -> impl Iterator<Item = &'a [u8]> {
        critical(self.extensions)
    }

    /// It says that it is an authority's: how many other authorities may stand below it.
    pub fn authority(&self) -> Option<usize> {
        let (constraints, _) = expect(self.extension(&[0x55, 0x1d, 0x13])?, SEQUENCE)?;
        let (_, rest) = expect(constraints, 1).filter(|(is, _)| *is != [0])?;
        match optional(rest, 2).0 {
            Some(&[most]) => Some(most.into()),
            _ => Some(usize::MAX),
        }
    }

    /// Its owner may sign certificates, if it is trusted. Old roots say nothing of it, or only what their key is for.
    pub fn may_sign(&self) -> bool {
        if self.version < 3 {
            return self.issuer.der == self.subject.der;
        }
        let signs = self.has_any(KEY_USAGE, 4);
        if self.extension(&[0x55, 0x1d, 0x13]).is_some() {
            return self.authority().is_some() && signs != Some(false);
        }
        signs.or_else(|| self.has_any(NETSCAPE_KIND, 4)) == Some(true)
    }

    /// Its extended key usage allows this, or it has none.
    pub fn is_for(&self, purpose: Purpose) -> bool {
        let fits = |usage: &[u8]| match usage {
            [0x2b, 6, 1, 5, 5, 7, 3, 2] => purpose == Purpose::Client,
            // The others are Netscape's and Microsoft's "server gated cryptography" of old authorities.
            [0x2b, 6, 1, 5, 5, 7, 3, 1]
            | [0x60, 0x86, 0x48, 1, 0x86, 0xf8, 0x42, 4, 1]
            | [0x2b, 6, 1, 4, 1, 0x82, 0x37, 10, 3, 3] => purpose == Purpose::Server,
            _ => false,
        };
        self.extension(&[0x55, 0x1d, 0x25])
            .is_none_or(|usage| expect(usage, SEQUENCE).is_some_and(|(all, _)| each(all).any(fits)))
    }

    /// Its own key may be used for this in a handshake, by its key usage and Netscape's kind of certificate.
    pub fn has_key_for(&self, purpose: Purpose) -> bool {
        // Signatures and agreements on keys; a server's key may also be one that encrypts keys.
        let (usages, kind) = match purpose {
            Purpose::Client => (0x88, 0x80),
            Purpose::Server => (0xa8, 0x40),
        };
        self.has_any(KEY_USAGE, usages) != Some(false)
            && self.has_any(NETSCAPE_KIND, kind) != Some(false)
    }

    /// Whether the first byte of an extension of bits has one of these. `None`: there is no such extension.
    fn has_any(&self, extension: &[u8], wanted: u8) -> Option<bool> {
        let bits = expect(self.extension(extension)?, 3);
        Some(matches!(bits, Some(([_, bits, ..], _)) if bits & wanted != 0))
    }

    /// Whether a list with this [`RevocationList::scope`] says all that its issuer has to say of it (RFC 5280, section
    /// 5.2.5). One for some reasons only does not, nor does one that speaks for other issuers too.
    pub fn is_in_scope(&self, scope: &[u8]) -> bool {
        let Some((scope, _)) = expect(scope, SEQUENCE) else { return false };
        let (point, rest) = optional(scope, 0xa0);
        let (only_others, rest) = optional(rest, 0x81);
        let (only_authorities, rest) = optional(rest, 0x82);
        let leaves_it_out = if self.authority().is_some() { only_others } else { only_authorities };
        let points = self.extension(&[0x55, 0x1d, 0x1f]).and_then(|it| expect(it, SEQUENCE));
        let points = each(points.map_or(&[], |(all, _)| all)).filter_map(|it| expect(it, 0xa0));
        // A point has several addresses, of which one in common is enough.
        let addresses = |point| each(expect(point, 0xa0).map_or(&[], |(all, _)| all));
        let mut own = points.flat_map(|(point, _)| addresses(point));
        rest.is_empty()
            && leaves_it_out.is_none_or(|is| is == [0])
            && point.is_none_or(|point| own.any(|own| addresses(point).any(|it| it == own)))
    }

    /// The length of an RSA key in bits.
    pub fn modulus_bits(&self) -> Option<usize> {
        let (modulus, _) = expect(expect(self.key_bits, SEQUENCE)?.0, 2)?;
        let modulus = modulus.strip_prefix(&[0]).unwrap_or(modulus);
        Some(modulus.len() * 8 - modulus.first()?.leading_zeros() as usize)
    }
}

impl<'a> RevocationList<'a> {
    /// Reads a list. `None`: it is none.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        // The issuing distribution point.
        const SCOPE: &[u8] = &[0x55, 0x1d, 0x1c];
        let (rest, _) = expect(Signed::parse(der)?.content, SEQUENCE)?;
        let (_, rest) = optional(rest, 2);
        let (algorithm_used, rest) = expect(rest, SEQUENCE)?;
        let (issuer, rest) = Name::split(rest)?;
        let (_, since, rest) = element(rest)?;
        let (short, rest) = optional(rest, 0x17);
        let (long, rest) = optional(rest, 0x18);
        let (entries, rest) = optional(rest, SEQUENCE);
        let extensions = expect(rest, 0xa0).and_then(|(it, _)| expect(it, SEQUENCE));
        let extensions = extensions.map_or(&[][..], |(all, _)| all);
        Some(Self {
            name: issuer,
            signature: algorithm(expect(algorithm_used, 6)?.0),
            since,
            until: short.or(long),
            is_partial: critical(extensions).any(|it| it != SCOPE && it != AUTHORITY_KEY),
            scope: extension(extensions, SCOPE),
            key_id: signing_key_id(extensions),
            entries: entries.unwrap_or_default(),
        })
    }

    /// Numbers of certificates that do not count any more, and since when.
    pub fn revoked(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        each(self.entries).filter_map(|entry| {
            let (serial, rest) = expect(entry, 2)?;
            Some((serial, element(rest)?.1))
        })
    }

    /// Numbers of certificates that do not count any more.
    pub fn serials(&self) -> impl Iterator<Item = &'a [u8]> {
        each(self.entries).filter_map(|entry| expect(entry, 2).map(|(serial, _)| serial))
    }
}

fn algorithm(oid: &[u8]) -> &'static str {
    match oid {
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, last] => match last {
            1 => "rsaEncryption",
            5 => "RSA-SHA1",
            10 => "RSASSA-PSS",
            11 => "RSA-SHA256",
            12 => "RSA-SHA384",
            13 => "RSA-SHA512",
            _ => "UNDEF",
        },
        [0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1] => "id-ecPublicKey",
        [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, last] => match last {
            2 => "ecdsa-with-SHA256",
            3 => "ecdsa-with-SHA384",
            4 => "ecdsa-with-SHA512",
            _ => "UNDEF",
        },
        [0x2b, 0x65, 0x70] => "ED25519",
        _ => "UNDEF",
    }
}

/// A serial number as OpenSSL tells it: its amount, without a sign or zeros before it. Some tools make negative ones.
pub fn number(serial: &[u8]) -> Vec<u8> {
    let mut amount = serial.to_vec();
    if serial.first().is_some_and(|first| first & 0x80 != 0) {
        let mut carry = true;
        for byte in amount.iter_mut().rev() {
            (*byte, carry) = (!*byte).overflowing_add(carry.into());
        }
    }
    if let [0, _, ..] = amount[..] {
        amount.remove(0);
    }
    amount
}

/// The first value of DER, without what follows it.
pub fn first(der: &[u8]) -> &[u8] {
    expect(der, SEQUENCE).map_or(der, |(_, rest)| &der[..der.len() - rest.len()])
}

/// Whether the marks behind a `TRUSTED CERTIFICATE` (`openssl x509 -addtrust`, `-addreject`) let it vouch for this.
/// One without marks does.
pub fn is_trusted_for(der: &[u8], purpose: Purpose) -> bool {
    let Some((marks, _)) = expect(&der[first(der).len()..], SEQUENCE) else { return true };
    let (trusted, rest) = optional(marks, SEQUENCE);
    let (rejected, _) = optional(rest, 0xa0);
    let names_it = |usages: &[u8]| {
        each(usages).any(|usage| match usage {
            [0x2b, 6, 1, 5, 5, 7, 3, 1] => purpose == Purpose::Server,
            [0x2b, 6, 1, 5, 5, 7, 3, 2] => purpose == Purpose::Client,
            // anyExtendedKeyUsage
            _ => usage == [0x55, 0x1d, 0x25, 0],
        })
    };
    trusted.is_none_or(names_it) && !rejected.is_some_and(names_it)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_block_hides_no_other() {
        let pem =
            b"-----BEGIN A-----\n!\n-----END A-----\n-----BEGIN A-----\nYWJj\n-----END A-----\n";
        assert_eq!(blocks(pem, "A"), [b"abc"]);
        assert_eq!(block(pem, "A"), None);
    }

    #[test]
    fn serial_numbers_have_no_sign() {
        assert_eq!(number(&[0, 0xff, 1]), [0xff, 1]);
        assert_eq!(number(&[0x7f, 0]), [0x7f, 0]);
        assert_eq!(number(&[0]), [0]);
        assert_eq!(number(&[0xff, 1]), [0xff]);
        assert_eq!(number(&[0x80, 0]), [0x80, 0]);
    }

    #[test]
    fn times_are_seconds() {
        assert_eq!(seconds(b"700101000000Z"), Some(0));
        assert_eq!(seconds(b"20240229120000Z"), Some(1_709_208_000));
        assert_eq!(seconds(b"500421185942Z"), Some(-621_579_618));
        assert_eq!(seconds(b"491231235959Z"), Some(2_524_607_999));
        assert_eq!(seconds(b"4912312359Z"), None);
    }

    #[test]
    fn no_bytes_panic() {
        let seed = b"\x30\x82\x01\x02\x30\x81\xff\xa0\x03\x02\x01\x02\x30\x84\xff\xff\xff\xff";
        for length in 0..seed.len() {
            assert!(Certificate::parse(&seed[..length]).is_none());
            assert!(RevocationList::parse(&seed[..length]).is_none());
        }
    }
}
