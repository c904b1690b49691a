//! Certificate revocation lists (RFC 5280, section 5).

use crate::der::{SequenceOf, decode, is_true};
use crate::extensions::Extensions;
use crate::schema::{
    DistributionPoint, FullName, IssuingDistributionPoint, RevokedCertificate, TbsCertList,
};
use crate::signed::algorithm_oid;
use crate::{Certificate, Name, Signed, oid};

/// A CRL, borrowed from its DER.
#[derive(Clone, Debug)]
pub struct RevocationList<'a> {
    pub name: Name<'a>,
    /// OpenSSL's name of the signature algorithm.
    pub signature: &'static str,
    /// `thisUpdate`. See [`crate::seconds`].
    pub since: &'a [u8],
    /// `nextUpdate`.
    pub until: Option<&'a [u8]>,
    /// It is a delta CRL, or has another critical extension that is not supported.
    pub is_partial: bool,
    /// The value of `issuingDistributionPoint`. See [`Certificate::coverage`].
    pub scope: Option<&'a [u8]>,
    /// The key identifier in `authorityKeyIdentifier`.
    pub key_id: Option<&'a [u8]>,
    pub(crate) is_delta: bool,
    entries: Option<SequenceOf<'a, RevokedCertificate<'a>>>,
}

impl<'a> RevocationList<'a> {
    /// Parses a CRL of any version. Its entries are decoded on demand.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let tbs: TbsCertList<'_> = decode(Signed::parse(der)?.content)?;
        let extensions = Extensions(tbs.extensions);
        let is_supported =
            |id| matches!(id, oid::ISSUING_DISTRIBUTION_POINT | oid::AUTHORITY_KEY_ID);
        let next_update = tbs.next_update_utc.map(|time| time.content);
        Some(Self {
            name: Name::new(tbs.issuer)?,
            signature: oid::algorithm_name(algorithm_oid(tbs.signature.content)?),
            since: tbs.this_update.content,
            until: next_update.or(tbs.next_update_generalized.map(|time| time.content)),
            is_partial: !extensions.critical().all(is_supported),
            scope: extensions.value(oid::ISSUING_DISTRIBUTION_POINT),
            key_id: extensions.authority_key_id(),
            is_delta: extensions.critical().any(|id| id == oid::DELTA_CRL_INDICATOR),
            entries: tbs.revoked_certificates,
        })
    }

    /// The serial number and revocation date of each entry.
    pub fn revoked(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let entries = self.entries.into_iter().flat_map(SequenceOf::items);
        entries.map(|entry| (entry.serial_number.content, entry.revocation_date.content))
    }
}

/// Whether a CRL is complete for a certificate of its issuer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// The CRL would list the certificate if it were revoked.
    Complete,
    /// The CRL is for other certificates.
    OtherScope,
    /// The CRL is indirect, is limited to some reasons, or has an invalid scope.
    Unsupported,
}

impl Certificate<'_> {
    /// The coverage by a CRL with this [`RevocationList::scope`] (RFC 5280, section 5.2.5).
    pub fn coverage(&self, scope: &[u8]) -> Coverage {
        let Some(scope) = decode::<IssuingDistributionPoint<'_>>(scope) else {
            return Coverage::Unsupported;
        };
        if scope.only_some_reasons.is_some() || is_true(scope.indirect_crl) {
            return Coverage::Unsupported;
        }
        let is_excluded = is_true(scope.only_attribute_certs)
            || match self.ca_path_length() {
                Some(_) => is_true(scope.only_user_certs),
                None => is_true(scope.only_ca_certs),
            };
        let points = self.extension(oid::CRL_DISTRIBUTION_POINTS).and_then(decode);
        let points = points.into_iter().flat_map(SequenceOf::<DistributionPoint<'_>>::items);
        let mut own = points.flat_map(|point| locations(point.name.content));
        // One location in common is enough.
        let has_point = scope
            .name
            .is_none_or(|name| own.any(|own| locations(name.content).any(|it| it == own)));
        if has_point && !is_excluded { Coverage::Complete } else { Coverage::OtherScope }
    }
}

/// The URLs and other names in a `DistributionPointName`.
fn locations(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    decode(name).into_iter().flat_map(FullName::items).map(|name| name.content)
}
