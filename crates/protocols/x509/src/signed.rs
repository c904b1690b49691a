//! The signature on a certificate, CRL or OCSP response.

use crate::der::{Element, NULL, Oid, decode};
use crate::schema;

/// Signed data with its signature.
#[derive(Clone, Copy, Debug)]
pub struct Signed<'a> {
    /// The signed data, as DER.
    pub content: &'a [u8],
    /// The content of the signature's `AlgorithmIdentifier`.
    pub algorithm: &'a [u8],
    pub signature: &'a [u8],
}

impl<'a> Signed<'a> {
    /// Parses the envelope, and ignores trailing data.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let schema::Signed { content, algorithm, signature } = decode(der)?;
        Some(Self {
            content: content.der,
            algorithm: algorithm.content,
            signature: signature.bytes()?,
        })
    }

    /// Compares the algorithm with the content of an `AlgorithmIdentifier`. `NULL` parameters equal
    /// absent ones: Java 11 writes them for ECDSA, and RSA-PSS digests occur in both forms (RFC 4055,
    /// section 2.1).
    pub(crate) fn has_algorithm(&self, wanted: &[u8]) -> bool {
        let without_nulls = |der| flatten(der).filter(|(tag, _)| *tag != NULL);
        self.algorithm == wanted || without_nulls(self.algorithm).eq(without_nulls(wanted))
    }
}

/// The object identifier in the content of an `AlgorithmIdentifier`.
pub(crate) fn algorithm_oid(content: &[u8]) -> Option<&[u8]> {
    decode::<Oid<'_>>(content).map(|oid| oid.content)
}

/// The tag and content of every element, depth first. A constructed element has no content of its own.
fn flatten(mut der: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let element: Element<'_> = decode(der)?;
        let nested = if element.is_constructed() { element.content.len() } else { 0 };
        der = &der[element.der.len() - nested..];
        Some((element.tag, &element.content[nested..]))
    })
}
