//! The ASN.1 structures that this crate reads, with the names of their RFCs. `asn1-rs` derives the
//! decoders, which ignore fields after the last declared one.

use asn1_rs::DerSequence;

use crate::der::{
    BitString, Boolean, ENUMERATED, Element, Field, GeneralizedTime, Integer, OctetString, Oid,
    SET, Sequence, SequenceOf, UTC_TIME, constructed, primitive,
};

// Certificates: RFC 5280, section 4.1.

/// The envelope of a certificate, a CRL or a basic OCSP response.
#[derive(DerSequence)]
pub(crate) struct Signed<'a> {
    pub content: Sequence<'a>,
    pub algorithm: Sequence<'a>,
    pub signature: BitString<'a>,
}

#[derive(DerSequence)]
pub(crate) struct TbsCertificate<'a> {
    #[tag_explicit(0)]
    #[optional]
    pub version: Option<Integer<'a>>,
    pub serial_number: Integer<'a>,
    pub signature: Sequence<'a>,
    pub issuer: RdnSequence<'a>,
    pub validity: Validity<'a>,
    pub subject: RdnSequence<'a>,
    pub subject_public_key_info: Sequence<'a>,
    _issuer_unique_id: Option<Field<'a, { primitive(1) }>>,
    _subject_unique_id: Option<Field<'a, { primitive(2) }>>,
    #[tag_explicit(3)]
    #[optional]
    pub extensions: Option<Extensions<'a>>,
}

pub(crate) type RdnSequence<'a> = SequenceOf<'a, Field<'a, SET, AttributeTypeAndValue<'a>>>;

#[derive(DerSequence)]
pub(crate) struct AttributeTypeAndValue<'a> {
    pub kind: Oid<'a>,
    pub value: Element<'a>,
}

#[derive(DerSequence)]
pub(crate) struct Validity<'a> {
    pub not_before: Element<'a>,
    pub not_after: Element<'a>,
}

#[derive(DerSequence)]
pub(crate) struct SubjectPublicKeyInfo<'a> {
    pub algorithm: Sequence<'a>,
    pub subject_public_key: BitString<'a>,
}

/// RFC 8017, appendix A.1.1.
#[derive(DerSequence)]
pub(crate) struct RsaPublicKey<'a> {
    pub modulus: Integer<'a>,
    pub public_exponent: Integer<'a>,
}

/// What OpenSSL appends to a `TRUSTED CERTIFICATE`.
#[derive(DerSequence)]
pub(crate) struct TrustSettings<'a> {
    pub trust: Option<SequenceOf<'a, Oid<'a>>>,
    pub reject: Option<Field<'a, { constructed(0) }, Oid<'a>>>,
}

// Extensions: RFC 5280, section 4.2.

pub(crate) type Extensions<'a> = SequenceOf<'a, Extension<'a>>;

#[derive(Clone, Copy, Debug, DerSequence)]
pub(crate) struct Extension<'a> {
    pub id: Oid<'a>,
    pub critical: Option<Boolean<'a>>,
    pub value: OctetString<'a>,
}

/// A `CHOICE` whose tag is one of the constants below.
pub(crate) type GeneralName<'a> = Element<'a>;

pub(crate) const RFC822_NAME: u8 = primitive(1);
pub(crate) const DNS_NAME: u8 = primitive(2);
pub(crate) const DIRECTORY_NAME: u8 = constructed(4);
pub(crate) const URI: u8 = primitive(6);
pub(crate) const IP_ADDRESS: u8 = primitive(7);

#[derive(DerSequence)]
pub(crate) struct AuthorityKeyIdentifier<'a> {
    pub key_identifier: Option<Field<'a, { primitive(0) }>>,
}

#[derive(DerSequence)]
pub(crate) struct BasicConstraints<'a> {
    pub ca: Option<Boolean<'a>>,
    pub path_len_constraint: Option<Integer<'a>>,
}

#[derive(DerSequence)]
pub(crate) struct GeneralSubtree<'a> {
    pub base: GeneralName<'a>,
}

#[derive(DerSequence)]
pub(crate) struct DistributionPoint<'a> {
    /// Contains a [`FullName`], or a name relative to the CRL's issuer.
    pub name: Field<'a, { constructed(0) }>,
}

pub(crate) type FullName<'a> = Field<'a, { constructed(0) }, GeneralName<'a>>;

#[derive(DerSequence)]
pub(crate) struct AccessDescription<'a> {
    pub method: Oid<'a>,
    pub location: GeneralName<'a>,
}

// CRLs: RFC 5280, section 5.

#[derive(DerSequence)]
pub(crate) struct TbsCertList<'a> {
    _version: Option<Integer<'a>>,
    pub signature: Sequence<'a>,
    pub issuer: RdnSequence<'a>,
    pub this_update: Element<'a>,
    pub next_update_utc: Option<Field<'a, UTC_TIME>>,
    pub next_update_generalized: Option<GeneralizedTime<'a>>,
    pub revoked_certificates: Option<SequenceOf<'a, RevokedCertificate<'a>>>,
    #[tag_explicit(0)]
    #[optional]
    pub extensions: Option<Extensions<'a>>,
}

#[derive(Clone, Copy, Debug, DerSequence)]
pub(crate) struct RevokedCertificate<'a> {
    pub serial_number: Integer<'a>,
    pub revocation_date: Element<'a>,
}

#[derive(DerSequence)]
pub(crate) struct IssuingDistributionPoint<'a> {
    /// As in [`DistributionPoint`].
    pub name: Option<Field<'a, { constructed(0) }>>,
    pub only_user_certs: Option<Field<'a, { primitive(1) }>>,
    pub only_ca_certs: Option<Field<'a, { primitive(2) }>>,
    pub only_some_reasons: Option<Field<'a, { primitive(3) }>>,
    pub indirect_crl: Option<Field<'a, { primitive(4) }>>,
    pub only_attribute_certs: Option<Field<'a, { primitive(5) }>>,
}

// OCSP: RFC 6960, section 4.2.1.

#[derive(DerSequence)]
pub(crate) struct OcspResponse<'a> {
    pub status: Field<'a, ENUMERATED>,
    #[tag_explicit(0)]
    pub response_bytes: ResponseBytes<'a>,
}

#[derive(DerSequence)]
pub(crate) struct ResponseBytes<'a> {
    _response_type: Oid<'a>,
    pub response: OctetString<'a>,
}

#[derive(DerSequence)]
pub(crate) struct BasicOcspResponse<'a> {
    pub data: ResponseData<'a>,
    _algorithm: Sequence<'a>,
    _signature: BitString<'a>,
    #[tag_explicit(0)]
    #[optional]
    pub certs: Option<SequenceOf<'a, Sequence<'a>>>,
}

#[derive(DerSequence)]
pub(crate) struct ResponseData<'a> {
    _version: Option<Field<'a, { constructed(0) }>>,
    pub responder_id: Element<'a>,
    pub produced_at: GeneralizedTime<'a>,
    pub responses: SequenceOf<'a, SingleResponse<'a>>,
}

#[derive(DerSequence)]
pub(crate) struct SingleResponse<'a> {
    /// A [`CertId`].
    pub cert_id: Sequence<'a>,
    pub cert_status: Element<'a>,
    pub this_update: GeneralizedTime<'a>,
    #[tag_explicit(0)]
    #[optional]
    pub next_update: Option<GeneralizedTime<'a>>,
}

#[derive(DerSequence)]
pub(crate) struct CertId<'a> {
    _hash_algorithm: Sequence<'a>,
    pub issuer_name_hash: OctetString<'a>,
    pub issuer_key_hash: OctetString<'a>,
    pub serial_number: Integer<'a>,
}

// Encrypted private keys: RFC 5958, section 3, and RFC 8018, appendix A.

#[derive(DerSequence)]
pub(crate) struct EncryptedPrivateKeyInfo<'a> {
    pub algorithm: AlgorithmWithParameters<'a>,
    pub encrypted_data: OctetString<'a>,
}

#[derive(DerSequence)]
pub(crate) struct AlgorithmWithParameters<'a> {
    pub id: Oid<'a>,
    pub parameters: Element<'a>,
}

#[derive(DerSequence)]
pub(crate) struct Pbes2Params<'a> {
    pub key_derivation_func: AlgorithmWithParameters<'a>,
    pub encryption_scheme: AlgorithmWithParameters<'a>,
}

#[derive(DerSequence)]
pub(crate) struct Pbkdf2Params<'a> {
    pub salt: OctetString<'a>,
    pub iteration_count: u32,
    _key_length: Option<Integer<'a>>,
    pub prf: Option<Sequence<'a>>,
}
