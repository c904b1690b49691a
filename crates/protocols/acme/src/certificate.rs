//! Certificate signing requests, self-signed certificates (the temporary one and the one for
//! `tls-alpn-01`), and the check of a downloaded chain.

use std::net::IpAddr;

use aws_lc_rs::digest;
use x509::issue::{self, AltName, Extension, Template};
use x509::pem;

use crate::key::{Key, KeyError};

const DAY: u64 = 24 * 60 * 60;
/// Maximum length of a common name.
const MAX_COMMON_NAME: usize = 64;

/// A name or address in a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Subject {
    /// A host name, or a wildcard such as `*.example.com`.
    Host(String),
    Address(IpAddr),
}

impl std::fmt::Display for Subject {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Host(name) => formatter.write_str(name),
            Self::Address(address) => write!(formatter, "{address}"),
        }
    }
}

impl Subject {
    /// The SNI name for `tls-alpn-01`. An address uses its reverse DNS name (RFC 8738).
    pub fn server_name(&self) -> String {
        match self {
            Self::Host(name) => name.to_ascii_lowercase(),
            Self::Address(IpAddr::V4(address)) => {
                let [a, b, c, d] = address.octets();
                format!("{d}.{c}.{b}.{a}.in-addr.arpa")
            }
            Self::Address(IpAddr::V6(address)) => {
                let digits = address.octets().into_iter().rev();
                let digits = digits.map(|it| format!("{:x}.{:x}.", it & 15, it >> 4));
                digits.collect::<String>() + "ip6.arpa"
            }
        }
    }
}

fn alternative_names(subjects: &[Subject]) -> Vec<AltName<'_>> {
    let names = subjects.iter().map(|subject| match subject {
        Subject::Host(name) => AltName::Dns(name),
        Subject::Address(address) => AltName::Ip(*address),
    });
    names.collect()
}

/// The distinguished name: the first host, if it fits.
fn distinguished(subjects: &[Subject]) -> Vec<u8> {
    match subjects.first() {
        Some(Subject::Host(name)) if name.len() <= MAX_COMMON_NAME => issue::name(None, Some(name)),
        _ => issue::name(None, None),
    }
}

fn signed(key: &Key, content: &[u8]) -> Result<Vec<u8>, KeyError> {
    Ok(issue::assemble(content, key.x509_algorithm(), &key.sign(content)?))
}

/// A certificate signing request (PKCS #10), as DER.
pub fn request(key: &Key, subjects: &[Subject]) -> Result<Vec<u8>, KeyError> {
    let names = alternative_names(subjects);
    let extensions = [Extension::AltNames(&names)];
    signed(key, &issue::request_info(&distinguished(subjects), &key.public()?, &extensions))
}

/// A self-signed certificate that is valid from yesterday until 30 days from `now`.
pub(crate) fn self_signed(
    key: &Key,
    subjects: &[Subject],
    extensions: &[Extension<'_>],
    now: u64,
) -> Result<Vec<u8>, KeyError> {
    let mut serial = [1; 9];
    serial[1..].copy_from_slice(&now.to_be_bytes());
    let name = distinguished(subjects);
    let names = alternative_names(subjects);
    let template = Template {
        serial: &serial,
        issuer: &name,
        subject: &name,
        validity: now.saturating_sub(DAY)..=now + 30 * DAY,
        public_key: &key.public()?,
        extensions: &[&[Extension::AltNames(&names)], extensions].concat(),
    };
    signed(key, &template.to_der(key.x509_algorithm()))
}

/// The certificate to serve until the CA has issued one, as PEM with its key.
pub fn temporary(key: &Key, subjects: &[Subject], now: u64) -> Result<String, KeyError> {
    Ok(pem::encode("CERTIFICATE", &self_signed(key, subjects, &[], now)?) + &key.to_pem()?)
}

/// The `tls-alpn-01` certificate for one name (RFC 8737, section 3), as PEM with its key.
pub fn tls_alpn(
    key: &Key,
    subject: &Subject,
    key_authorization: &str,
    now: u64,
) -> Result<String, KeyError> {
    let digest = digest::digest(&digest::SHA256, key_authorization.as_bytes());
    let identifier = [Extension::AcmeIdentifier(digest.as_ref())];
    let subject = std::slice::from_ref(subject);
    Ok(pem::encode("CERTIFICATE", &self_signed(key, subject, &identifier, now)?) + &key.to_pem()?)
}

/// Why a downloaded chain is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ChainError {
    #[error("the response contains no certificate")]
    Empty,
    #[error("the chain contains a block that is not a valid certificate")]
    OtherBlock,
}

/// Checks that a downloaded chain has only certificates, and encodes them again so that nothing else
/// reaches the file. A private key in the chain could replace ours (RFC 8555, section 11.4).
pub(crate) fn chain(body: &[u8]) -> Result<String, ChainError> {
    let count = String::from_utf8_lossy(body).matches("-----BEGIN").count();
    let mut certificates = x509::blocks(body, "CERTIFICATE");
    certificates.retain(|der| x509::Certificate::parse(der).is_some());
    match count {
        0 => Err(ChainError::Empty),
        _ if count != certificates.len() => Err(ChainError::OtherBlock),
        _ => Ok(certificates.iter().map(|der| pem::encode("CERTIFICATE", der)).collect()),
    }
}

#[cfg(test)]
mod tests {
    use x509::Certificate;

    use super::*;
    use crate::key::{Curve, KeyKind};

    /// `acmeIdentifier` (RFC 8737)
    const IDENTIFIER: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 31];
    const OCTETS: u8 = 4;

    fn subjects() -> Vec<Subject> {
        vec![Subject::Host("a.example".into()), Subject::Address([192, 0, 2, 1].into())]
    }

    #[test]
    fn a_temporary_certificate_is_for_all_names_and_has_its_key() {
        let key = Key::generate(KeyKind::Ecdsa(Curve::P256)).unwrap();
        let now = 1_800_000_000;
        let pem = temporary(&key, &subjects(), now).unwrap();
        let der = x509::from_pem(pem.as_bytes()).unwrap();
        let certificate = Certificate::parse(&der).unwrap();
        assert_eq!(certificate.alternative_hosts(), ["a.example"]);
        assert_eq!(x509::seconds(certificate.not_after), Some((now + 30 * DAY) as i64));
        assert_eq!(Key::from_pem(pem.as_bytes()).unwrap().thumbprint(), key.thumbprint());
    }

    #[test]
    fn tls_alpn_certificate_has_the_digest_of_the_key_authorization() {
        let key = Key::generate(KeyKind::Ecdsa(Curve::P256)).unwrap();
        let pem = tls_alpn(&key, &subjects()[0], "token.thumbprint", 1_800_000_000).unwrap();
        let der = x509::from_pem(pem.as_bytes()).unwrap();
        let value = Certificate::parse(&der).unwrap().extension(IDENTIFIER).unwrap().to_vec();
        let digest = digest::digest(&digest::SHA256, b"token.thumbprint");
        assert_eq!(value, [&[OCTETS, 32], digest.as_ref()].concat());
    }

    #[test]
    fn a_chain_has_only_certificates() {
        let key = Key::generate(KeyKind::Ecdsa(Curve::P256)).unwrap();
        let good = pem::encode("CERTIFICATE", &self_signed(&key, &subjects(), &[], 0).unwrap());
        let loose = format!("subject=a\n{good}\n{good}").replace('\n', "\r\n");
        assert_eq!(chain(loose.as_bytes()), Ok(good.repeat(2)));
        assert_eq!(chain(b"<html>"), Err(ChainError::Empty));
        let key = key.to_pem().unwrap();
        let disguised = key.replace("PRIVATE KEY", "CERTIFICATE");
        for other in [&key, &disguised, &pem::encode("X509 CRL", &[1]), &good[..100]] {
            for body in [format!("{good}{other}"), format!("{other}{good}")] {
                assert_eq!(chain(body.as_bytes()), Err(ChainError::OtherBlock), "{body}");
            }
        }
    }

    #[test]
    fn addresses_use_their_reverse_dns_name_for_sni() {
        assert_eq!(subjects()[1].server_name(), "1.2.0.192.in-addr.arpa");
        let v6 = Subject::Address("2001:db8::1".parse().unwrap()).server_name();
        assert!(v6.starts_with("1.0.0.0.") && v6.ends_with(".8.b.d.0.1.0.0.2.ip6.arpa"), "{v6}");
    }
}
