//! Parses OCSP responses (RFC 6960) for stapling.

use std::ops::Range;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::der::{
    GeneralizedTime, INTEGER, NULL, OCTET_STRING, OID, OctetString, SEQUENCE, SequenceOf,
    constructed, decode, encode, primitive,
};
use crate::schema::{AccessDescription, BasicOcspResponse, CertId, OcspResponse, URI};
use crate::{Certificate, Name, oid};

/// The clock skew that HAProxy tolerates, in seconds.
const MAX_SKEW: i64 = 300;

const SUCCESSFUL: &[u8] = &[0];
const RESPONDER_BY_NAME: u8 = constructed(1);
const STATUS_GOOD: u8 = primitive(0);
const STATUS_REVOKED: u8 = constructed(1);

/// A response about one certificate. See [`crate::seconds`] for its times.
#[derive(Clone, Debug)]
pub struct Response<'a> {
    /// The responder's name, or else the hash of its key.
    pub responder: Result<Name<'a>, &'a [u8]>,
    /// `producedAt`.
    pub produced: &'a [u8],
    /// The `CertID`, as DER.
    pub id: &'a [u8],
    /// The hash of the issuer's name.
    pub name_hash: &'a [u8],
    /// The hash of the issuer's key.
    pub key_hash: &'a [u8],
    /// The certificate's serial number.
    pub serial: &'a [u8],
    /// `good`, `revoked` or `unknown`.
    pub status: &'static str,
    /// `revocationTime`.
    pub revoked: Option<&'a [u8]>,
    /// `thisUpdate`.
    pub this_update: &'a [u8],
    /// `nextUpdate`.
    pub next_update: Option<&'a [u8]>,
    /// The `BasicOCSPResponse`, as DER. See [`crate::Signed`].
    pub signed: &'a [u8],
}

impl<'a> Response<'a> {
    /// Parses the first `SingleResponse`. `None` if the response is invalid or not successful.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let response =
            decode::<OcspResponse<'_>>(der).filter(|it| it.status.content == SUCCESSFUL)?;
        let signed = response.response_bytes.response.content;
        let data = decode::<BasicOcspResponse<'_>>(signed)?.data;
        let single = data.responses.checked_items().next()??;
        let id: CertId<'_> = decode(single.cert_id.der)?;
        let (status, revoked) = match single.cert_status.tag {
            STATUS_GOOD => ("good", None),
            STATUS_REVOKED => (
                "revoked",
                Some(decode::<GeneralizedTime<'_>>(single.cert_status.content)?.content),
            ),
            _ => ("unknown", None),
        };
        Some(Self {
            responder: match data.responder_id.tag {
                RESPONDER_BY_NAME => Ok(Name::split(data.responder_id.content)?.0),
                _ => Err(decode::<OctetString<'_>>(data.responder_id.content)?.content),
            },
            produced: data.produced_at.content,
            id: single.cert_id.der,
            name_hash: id.issuer_name_hash.content,
            key_hash: id.issuer_key_hash.content,
            serial: id.serial_number.content,
            status,
            revoked,
            this_update: single.this_update.content,
            next_update: single.next_update.map(|time| time.content),
            signed,
        })
    }

    /// The included certificates that have the usage `OCSPSigning`. Their issuer is not checked.
    pub fn delegates(&self) -> impl Iterator<Item = Certificate<'a>> {
        let certs = decode::<BasicOcspResponse<'_>>(self.signed).and_then(|it| it.certs);
        let certs = certs.into_iter().flat_map(SequenceOf::items);
        let certs = certs.map_while(|it| Certificate::parse(it.der));
        certs.filter(|it| it.has_extended_usage(&[oid::OCSP_SIGNING]) == Some(true))
    }

    /// Whether the response is about this certificate.
    pub fn is_for(&self, certificate: &Certificate<'_>) -> bool {
        certificate.serial == self.serial
            && digest(&SHA1_FOR_LEGACY_USE_ONLY, certificate.issuer.der).as_ref() == self.name_hash
    }

    /// The period in which HAProxy would staple it, in Unix time. `None` if it never would.
    pub fn staple_period(&self) -> Option<Range<i64>> {
        let until = crate::seconds(self.next_update?)?;
        let since = crate::seconds(self.this_update)?;
        (self.status != "unknown").then_some(since - MAX_SKEW..until - MAX_SKEW)
    }
}

/// The first `http://` URL of an OCSP responder in a certificate.
pub fn responder<'a>(certificate: &Certificate<'a>) -> Option<&'a str> {
    let access: SequenceOf<'_, AccessDescription<'_>> =
        decode(certificate.extension(oid::AUTHORITY_INFO_ACCESS)?)?;
    let mut urls =
        access.items().filter(|it| it.method.content == oid::OCSP && it.location.tag == URI);
    urls.find_map(|it| {
        let url = it.location.content;
        let is_http =
            url.get(..7)?.eq_ignore_ascii_case(b"http://") && url.iter().all(u8::is_ascii_graphic);
        std::str::from_utf8(url).ok().filter(|_| is_http)
    })
}

/// The `CertID` of a certificate, as DER. It uses SHA-1, which all responders support (RFC 5019).
pub fn id(certificate: &Certificate<'_>, issuer: &Certificate<'_>) -> Vec<u8> {
    let hash = |bytes| encode(OCTET_STRING, &[digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref()]);
    let algorithm = encode(SEQUENCE, &[&encode(OID, &[oid::SHA1]), &encode(NULL, &[])]);
    let (name, key) = (hash(certificate.issuer.der), hash(issuer.key_bits));
    encode(SEQUENCE, &[&algorithm, &name, &key, &encode(INTEGER, &[certificate.serial])])
}

/// The `OCSPRequest` for a certificate, as DER.
pub fn request(certificate: &Certificate<'_>, issuer: &Certificate<'_>) -> Vec<u8> {
    // Request, requestList, TBSRequest and OCSPRequest each have only one required field.
    (0..4).fold(id(certificate, issuer), |inner, _| encode(SEQUENCE, &[&inner]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_stapled_until_the_next_update() {
        let response = |status, next_update| Response {
            responder: Err(b""),
            produced: b"",
            id: b"",
            name_hash: b"",
            key_hash: b"",
            serial: b"",
            status,
            revoked: None,
            this_update: b"20261201000000Z",
            next_update,
            signed: b"",
        };
        let next = Some(&b"20261208000000Z"[..]);
        let first = crate::seconds(b"20261201000000Z").unwrap();
        let period = response("good", next).staple_period().unwrap();
        assert_eq!((period.start, period.end), (first - 300, first + 7 * 86400 - 300));
        assert_eq!(response("unknown", next).staple_period(), None);
        assert_eq!(response("good", None).staple_period(), None);
    }

    #[test]
    fn other_input_is_rejected() {
        for der in
            [&b""[..], b"hello", &[0x30, 3, 0x0a, 1, 6], &[0x30, 0x84, 0xff, 0xff, 0xff, 0xff]]
        {
            assert!(Response::parse(der).is_none(), "{der:?}");
        }
    }
}
