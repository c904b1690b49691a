//! Parses OCSP responses (RFC 6960) for stapling.

use std::ops::Range;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::{Certificate, Name, SEQUENCE, der, each, element, expect, optional};

/// A response about one certificate.
#[derive(Clone, Debug)]
pub struct Response<'a> {
    /// Who answers: a name, or the hash of a key.
    pub responder: Result<Name<'a>, &'a [u8]>,
    /// When the response was made.
    pub produced: &'a [u8],
    /// Which certificate is meant, as DER: hashes of its issuer's name and key, and its number.
    pub id: &'a [u8],
    /// See [`Self::id`].
    pub name_hash: &'a [u8],
    /// See [`Self::id`].
    pub key_hash: &'a [u8],
    /// See [`Self::id`].
    pub serial: &'a [u8],
    /// `good`, `revoked` or `unknown`
    pub status: &'static str,
    /// Since when it is revoked.
    pub revoked: Option<&'a [u8]>,
    /// From when on this counts.
    pub since: &'a [u8],
    /// When the next response comes at the latest.
    pub until: Option<&'a [u8]>,
    /// All of this with its signature: see [`crate::Signed`].
    pub signed: &'a [u8],
}

const TIME: u8 = 0x18;
/// So many seconds clocks may differ.
const SKEW: i64 = 300;

/// Extensions of certificates.
const EXTENDED_USAGE: &[u8] = &[0x55, 0x1d, 0x25];
const AUTHORITY_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];
/// The usage `OCSPSigning`.
const SIGNING: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 9];
/// The access by OCSP.
const ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 0x30, 1];
/// The algorithm SHA-1, which all responders know (RFC 5019).
const SHA1: &[u8] = &[SEQUENCE, 9, 6, 5, 0x2b, 14, 3, 2, 26, 5, 0];

/// The first URL with `http://` at which its authority answers for a certificate.
pub fn responder<'a>(certificate: &Certificate<'a>) -> Option<&'a str> {
    let (all, _) = expect(certificate.extension(AUTHORITY_ACCESS)?, SEQUENCE)?;
    each(all).find_map(|entry| {
        let (_, place) = expect(entry, 6).filter(|(access, _)| *access == ACCESS)?;
        let (url, _) = expect(place, 0x86)?;
        let is_plain =
            url.get(..7)?.eq_ignore_ascii_case(b"http://") && url.iter().all(u8::is_ascii_graphic);
        std::str::from_utf8(url).ok().filter(|_| is_plain)
    })
}

/// What questions and responses call a certificate, as DER.
pub fn id(certificate: &Certificate<'_>, issuer: &Certificate<'_>) -> Vec<u8> {
    let hash =
        |bytes| der::element(der::OCTETS, &[digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref()]);
    let serial = der::element(der::INTEGER, &[certificate.serial]);
    let (name, key) = (hash(certificate.issuer.der), hash(issuer.key_bits));
    der::element(SEQUENCE, &[SHA1, &name, &key, &serial])
}

/// The question about a certificate, as DER.
pub fn request(certificate: &Certificate<'_>, issuer: &Certificate<'_>) -> Vec<u8> {
    // One request, the list of requests, what could be signed, and the whole.
    (0..4).fold(id(certificate, issuer), |inner, _| der::element(SEQUENCE, &[&inner]))
}

impl<'a> Response<'a> {
    /// Reads a response. `None`: it is none, or no good one.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let (status, rest) = expect(expect(der, SEQUENCE)?.0, 0x0a)?;
        let (bytes, _) = expect(rest, 0xa0).filter(|_| status == [0])?;
        let (_, rest) = expect(expect(bytes, SEQUENCE)?.0, 6)?;
        let (signed, _) = expect(rest, 4)?;
        let (basic, _) = expect(signed, SEQUENCE)?;
        let (_, rest) = optional(expect(basic, SEQUENCE)?.0, 0xa0);
        let (tag, responder, rest) = element(rest)?;
        let responder = match tag {
            0xa1 => Ok(Name::split(responder)?.0),
            _ => Err(expect(responder, 4)?.0),
        };
        let (produced, rest) = expect(rest, TIME)?;
        let (single, _) = expect(expect(rest, SEQUENCE)?.0, SEQUENCE)?;
        let (own, rest) = expect(single, SEQUENCE)?;
        let id = &single[..single.len() - rest.len()];
        let (_, own) = expect(own, SEQUENCE)?;
        let (name_hash, own) = expect(own, 4)?;
        let (key_hash, own) = expect(own, 4)?;
        let (serial, _) = expect(own, 2)?;
        let (tag, how, rest) = element(rest)?;
        let (status, revoked) = match tag {
            0x80 => ("good", None),
            0xa1 => ("revoked", Some(expect(how, TIME)?.0)),
            _ => ("unknown", None),
        };
        let (since, rest) = expect(rest, TIME)?;
        let until = optional(rest, 0xa0).0.and_then(|until| Some(expect(until, TIME)?.0));
        Some(Self {
            responder,
            produced,
            id,
            name_hash,
            key_hash,
            serial,
            status,
            revoked,
            since,
            until,
            signed,
        })
    }

    /// The certificates that come with it and are meant for signing responses. Who has issued them is not looked at.
    pub fn delegates(&self) -> impl Iterator<Item = Certificate<'a>> {
        let behind_signature = expect(self.signed, SEQUENCE).and_then(|(all, _)| each(all).nth(3));
        let mut rest = behind_signature.and_then(|it| expect(it, SEQUENCE)).unwrap_or_default().0;
        let all = std::iter::from_fn(move || {
            let next = Certificate::parse(rest)?;
            rest = element(rest)?.2;
            Some(next)
        });
        all.filter(|it| {
            let usage = it.extension(EXTENDED_USAGE).and_then(|usage| expect(usage, SEQUENCE));
            usage.is_some_and(|(all, _)| each(all).any(|usage| usage == SIGNING))
        })
    }

    /// It means this certificate.
    pub fn is_for(&self, certificate: &Certificate<'_>) -> bool {
        certificate.serial == self.serial
            && digest(&SHA1_FOR_LEGACY_USE_ONLY, certificate.issuer.der).as_ref() == self.name_hash
    }

    /// The seconds since 1970 in which clients may get it, as HAProxy has it. `None`: never.
    pub fn counts(&self) -> Option<Range<i64>> {
        let until = crate::seconds(self.until?)?;
        let since = crate::seconds(self.since)?;
        (self.status != "unknown").then_some(since - SKEW..until - SKEW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_counts_until_the_next_one_is_due() {
        let response = |status, until| Response {
            responder: Err(b""),
            produced: b"",
            id: b"",
            name_hash: b"",
            key_hash: b"",
            serial: b"",
            status,
            revoked: None,
            since: b"20261201000000Z",
            until,
            signed: b"",
        };
        let next = Some(&b"20261208000000Z"[..]);
        let first = crate::seconds(b"20261201000000Z").unwrap();
        let counts = response("good", next).counts().unwrap();
        assert_eq!((counts.start, counts.end), (first - 300, first + 7 * 86400 - 300));
        assert_eq!(response("unknown", next).counts(), None);
        assert_eq!(response("good", None).counts(), None);
    }

    #[test]
    fn anything_else_is_no_response() {
        for der in
            [&b""[..], b"hello", &[0x30, 3, 0x0a, 1, 6], &[0x30, 0x84, 0xff, 0xff, 0xff, 0xff]]
        {
            assert!(Response::parse(der).is_none(), "{der:?}");
        }
    }
}
