//! A certificate's fields, names and permitted uses.

use std::net::IpAddr;

use crate::der::{
    BIT_STRING, BitString, OctetString, Oid, SEQUENCE, SequenceOf, decode, encode, is_true,
};
use crate::extensions::Extensions;
use crate::schema::{
    BasicConstraints, DNS_NAME, GeneralName, IP_ADDRESS, RFC822_NAME, TbsCertificate, URI,
};
use crate::signed::algorithm_oid;
use crate::{Name, Signed, key_parts, oid, rsa_components};

// Bits in the first byte of `keyUsage`.
pub(crate) const DIGITAL_SIGNATURE: u8 = 0x80;
pub(crate) const NON_REPUDIATION: u8 = 0x40;
pub(crate) const KEY_ENCIPHERMENT: u8 = 0x20;
const KEY_AGREEMENT: u8 = 0x08;
pub(crate) const KEY_CERT_SIGN: u8 = 0x04;
pub(crate) const CRL_SIGN: u8 = 0x02;

// Bits of `nsCertType`.
const SSL_CLIENT: u8 = 0x80;
const SSL_SERVER: u8 = 0x40;
const SSL_CA: u8 = 0x04;

/// A certificate, borrowed from its DER.
#[derive(Clone, Debug)]
pub struct Certificate<'a> {
    /// The `TBSCertificate` and its signature.
    pub signed: Signed<'a>,
    /// 1 to 3.
    pub version: u32,
    /// The serial number, in two's complement. See [`number`].
    pub serial: &'a [u8],
    pub issuer: Name<'a>,
    pub subject: Name<'a>,
    /// The start of the validity period. See [`crate::seconds`].
    pub not_before: &'a [u8],
    /// The end of the validity period.
    pub not_after: &'a [u8],
    /// OpenSSL's name of the key algorithm.
    pub key: &'static str,
    /// OpenSSL's name of the signature algorithm.
    pub signature: &'static str,
    /// The content of the key's `AlgorithmIdentifier`.
    pub key_algorithm: &'a [u8],
    /// The `subjectPublicKey`.
    pub key_bits: &'a [u8],
    /// The `SubjectPublicKeyInfo`, as DER.
    pub whole_key: &'a [u8],
    pub(crate) extensions: Extensions<'a>,
}

/// The role of a certificate's subject in a TLS handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// OpenSSL's `sslclient`.
    Client,
    /// OpenSSL's `sslserver`.
    Server,
}

impl<'a> Certificate<'a> {
    /// Parses a certificate, and ignores trailing data.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let signed = Signed::parse(der)?;
        let tbs: TbsCertificate<'_> = decode(signed.content)?;
        let whole_key = tbs.subject_public_key_info.der;
        let (key_algorithm, key_bits) = key_parts(whole_key)?;
        Some(Self {
            // The algorithm appears twice, and only the inner one is signed.
            signed: Signed { algorithm: tbs.signature.content, ..signed },
            version: match tbs.version {
                Some(version) => u32::from(*version.content.last()?) + 1,
                None => 1,
            },
            serial: tbs.serial_number.content,
            issuer: Name::new(tbs.issuer)?,
            subject: Name::new(tbs.subject)?,
            not_before: tbs.validity.not_before.content,
            not_after: tbs.validity.not_after.content,
            key: oid::algorithm_name(algorithm_oid(key_algorithm)?),
            signature: oid::algorithm_name(algorithm_oid(tbs.signature.content)?),
            key_algorithm,
            key_bits,
            whole_key,
            extensions: Extensions(tbs.extensions),
        })
    }

    /// The certificate with a canonical envelope. The envelope is not signed, so its holder could
    /// otherwise choose another fingerprint.
    pub fn as_issued(&self) -> Vec<u8> {
        let Signed { content, algorithm, signature } = self.signed;
        let signature = encode(BIT_STRING, &[&[0], signature]);
        encode(SEQUENCE, &[content, &encode(SEQUENCE, &[algorithm]), &signature])
    }

    /// The key's type and size as HAProxy prints them: `RSA2048`, `EC256`. `None` for other types.
    pub fn key_size(&self) -> Option<String> {
        match algorithm_oid(self.key_algorithm)? {
            oid::RSA => Some(format!("RSA{}", self.modulus_bits()?)),
            oid::EC_PUBLIC_KEY => {
                // A format byte and two coordinates. Those of P-521 are padded to whole bytes.
                let bits = self.key_bits.len().checked_sub(1)? * 4;
                Some(format!("EC{}", if bits == 528 { 521 } else { bits }))
            }
            _ => None,
        }
    }

    /// The size of an RSA key in bits.
    pub fn modulus_bits(&self) -> Option<usize> {
        let (modulus, _) = rsa_components(self.key_bits)?;
        let unused = modulus.first()?.leading_zeros() as usize;
        Some(modulus.len() * 8 - unused)
    }

    /// The names for which a client may accept it from a server: its DNS names or, only if it has none, its common
    /// names (RFC 6125, section 6.4.4). A CA's name constraints cover no others.
    pub fn certified_hosts(&self) -> Vec<String> {
        let hosts = self.alternative_hosts();
        if hosts.is_empty() { self.hosts() } else { hosts }
    }

    /// The DNS names, then the common names: a listener selects its certificate by both.
    pub fn hosts(&self) -> Vec<String> {
        let mut hosts = self.alternative_hosts();
        let common = self.subject.common_names().into_iter();
        hosts.extend(common.filter_map(|name| String::from_utf8(name.into_owned()).ok()));
        hosts
    }

    /// The DNS names in `subjectAltName`. Those that are not UTF-8 are included, because any DNS name
    /// exempts the common name from name constraints.
    pub fn alternative_hosts(&self) -> Vec<String> {
        let hosts = self.alternative_names().filter(|name| name.tag == DNS_NAME);
        hosts.map(|name| String::from_utf8_lossy(name.content).into_owned()).collect()
    }

    /// Whether `subjectAltName` contains this address.
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.addresses().any(|it| it == address)
    }

    /// The IP addresses in `subjectAltName`.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let addresses = self.alternative_names().filter(|name| name.tag == IP_ADDRESS);
        addresses.filter_map(|name| ip_address(name.content))
    }

    /// `subjectAltName` as OpenSSL prints it: `DNS:a.example, IP Address:192.0.2.1`. Only DNS names,
    /// IP addresses, URIs and e-mail addresses are included.
    pub fn printed_names(&self) -> Vec<u8> {
        let names = self.alternative_names().filter_map(|name| match name.tag {
            DNS_NAME => Some([b"DNS:", name.content].concat()),
            URI => Some([b"URI:", name.content].concat()),
            RFC822_NAME => Some([b"email:", name.content].concat()),
            IP_ADDRESS => {
                let text = match ip_address(name.content)? {
                    IpAddr::V4(address) => address.to_string(),
                    IpAddr::V6(address) => address.segments().map(|it| format!("{it:X}")).join(":"),
                };
                Some(format!("IP Address:{text}").into_bytes())
            }
            _ => None,
        });
        names.collect::<Vec<_>>().join(&b", "[..])
    }

    pub(crate) fn alternative_names(&self) -> impl Iterator<Item = GeneralName<'a>> {
        let extensions = self.extensions.iter().filter(|it| it.id.content == oid::SUBJECT_ALT_NAME);
        let lists = extensions.filter_map(|it| decode::<SequenceOf<'_, _>>(it.value.content));
        lists.flat_map(SequenceOf::items)
    }

    /// The value of an extension. `oid` is the content of the identifier's DER encoding.
    pub fn extension(&self, oid: &[u8]) -> Option<&'a [u8]> {
        self.extensions.value(oid)
    }

    /// Whether the issuer name matches `issuer`, and the key identifier too if both have one. The
    /// signature is not checked.
    pub fn names_issuer(&self, issuer: &Certificate<'_>) -> bool {
        self.issuer.matches(&issuer.subject) && issuer.may_have_key_id(self.issuer_key_id())
    }

    /// False only if its key identifier and `wanted` are both present, and differ.
    pub(crate) fn may_have_key_id(&self, wanted: Option<&[u8]>) -> bool {
        wanted.zip(self.key_id()).is_none_or(|(wanted, own)| wanted == own)
    }

    pub(crate) fn is_self_issued(&self) -> bool {
        self.issuer.matches(&self.subject)
    }

    /// The key identifier in `authorityKeyIdentifier`.
    pub fn issuer_key_id(&self) -> Option<&'a [u8]> {
        self.extensions.authority_key_id()
    }

    /// The `subjectKeyIdentifier`.
    pub fn key_id(&self) -> Option<&'a [u8]> {
        Some(decode::<OctetString<'_>>(self.extension(oid::SUBJECT_KEY_ID)?)?.content)
    }

    /// The path length limit, or `usize::MAX` without one. `None` unless `basicConstraints` has `CA:TRUE`.
    pub fn ca_path_length(&self) -> Option<usize> {
        let constraints: BasicConstraints<'_> = decode(self.extension(oid::BASIC_CONSTRAINTS)?)?;
        is_true(constraints.ca).then(|| {
            match constraints.path_len_constraint.map(|it| it.content) {
                Some(&[limit]) => limit.into(),
                _ => usize::MAX,
            }
        })
    }

    /// Whether it may sign certificates as a trust anchor. Old roots have no extensions, or only a key
    /// usage or `nsCertType`.
    pub fn may_sign(&self) -> bool {
        if self.version < 3 {
            return self.issuer.der == self.subject.der;
        }
        let signs = self.has_any_bit(oid::KEY_USAGE, KEY_CERT_SIGN);
        if self.extension(oid::BASIC_CONSTRAINTS).is_some() {
            return self.ca_path_length().is_some() && signs != Some(false);
        }
        signs.or_else(|| self.has_any_bit(oid::NETSCAPE_CERT_TYPE, SSL_CA)) == Some(true)
    }

    /// Whether `extendedKeyUsage` is absent or allows this purpose.
    pub fn is_for(&self, purpose: Purpose) -> bool {
        let usages: &[&[u8]] = match purpose {
            Purpose::Client => &[oid::CLIENT_AUTH],
            Purpose::Server => &[
                oid::SERVER_AUTH,
                oid::NETSCAPE_SERVER_GATED_CRYPTO,
                oid::MICROSOFT_SERVER_GATED_CRYPTO,
            ],
        };
        self.has_extended_usage(usages) != Some(false)
    }

    /// Whether `keyUsage` and `nsCertType` allow the key in a handshake for this purpose.
    pub fn has_key_for(&self, purpose: Purpose) -> bool {
        let (usages, kind) = match purpose {
            Purpose::Client => (DIGITAL_SIGNATURE | KEY_AGREEMENT, SSL_CLIENT),
            Purpose::Server => (DIGITAL_SIGNATURE | KEY_AGREEMENT | KEY_ENCIPHERMENT, SSL_SERVER),
        };
        self.allows_key_usage(usages)
            && self.has_any_bit(oid::NETSCAPE_CERT_TYPE, kind) != Some(false)
    }

    /// Whether `keyUsage` is absent or has one of these bits.
    pub(crate) fn allows_key_usage(&self, bits: u8) -> bool {
        self.has_any_bit(oid::KEY_USAGE, bits) != Some(false)
    }

    /// Whether `extendedKeyUsage` has one of these usages. `None` if it is absent.
    pub(crate) fn has_extended_usage(&self, wanted: &[&[u8]]) -> Option<bool> {
        let usages = decode::<SequenceOf<'_, Oid<'_>>>(self.extension(oid::EXTENDED_KEY_USAGE)?);
        Some(usages.is_some_and(|all| all.items().any(|usage| wanted.contains(&usage.content))))
    }

    /// Whether the first byte of a `BIT STRING` extension has one of these bits. `None` if it is absent.
    fn has_any_bit(&self, extension: &[u8], wanted: u8) -> Option<bool> {
        let bits = decode::<BitString<'_>>(self.extension(extension)?);
        Some(matches!(bits.map(|it| it.content), Some([_, bits, ..]) if bits & wanted != 0))
    }
}

/// The magnitude of a serial number, as OpenSSL prints it. Some tools issue negative ones.
pub fn number(serial: &[u8]) -> Vec<u8> {
    let mut magnitude = serial.to_vec();
    if serial.first().is_some_and(|first| first & 0x80 != 0) {
        let mut carry = true;
        for byte in magnitude.iter_mut().rev() {
            (*byte, carry) = (!*byte).overflowing_add(carry.into());
        }
    }
    if let [0, _, ..] = magnitude[..] {
        magnitude.remove(0);
    }
    magnitude
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RevocationList;

    #[test]
    fn serial_numbers_have_no_sign() {
        assert_eq!(number(&[0, 0xff, 1]), [0xff, 1]);
        assert_eq!(number(&[0x7f, 0]), [0x7f, 0]);
        assert_eq!(number(&[0]), [0]);
        assert_eq!(number(&[0xff, 1]), [0xff]);
        assert_eq!(number(&[0x80, 0]), [0x80, 0]);
    }

    #[test]
    fn truncated_input_is_rejected() {
        let seed = b"\x30\x82\x01\x02\x30\x81\xff\xa0\x03\x02\x01\x02\x30\x84\xff\xff\xff\xff";
        for length in 0..seed.len() {
            assert!(Certificate::parse(&seed[..length]).is_none());
            assert!(RevocationList::parse(&seed[..length]).is_none());
        }
    }
}
