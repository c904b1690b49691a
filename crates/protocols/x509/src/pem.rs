//! Parses PEM. For a file in another format it names the format and the command that converts it.

use std::borrow::Cow;
use std::path::Path;

use asn1_rs::{FromBer as _, Header, Length};
use base64::Engine as _;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};

use crate::der::{BIT_STRING, Element, INTEGER, OCTET_STRING, OID, SEQUENCE, Sequence, decode};
use crate::{Certificate, RevocationList, oid, tidy_pem};

/// OpenSSL ignores the unused bits of the last digit.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);
const JAVA_KEY_STORE: &[u8] = &[0xfe, 0xed, 0xfe, 0xed];
const CERTIFICATE_LABELS: [&str; 3] = ["CERTIFICATE", "TRUSTED CERTIFICATE", "X509 CERTIFICATE"];

/// Tidies ([`tidy_pem`]) the decoded text of a file with certificates, keys or revocation lists.
///
/// # Errors
/// The text is PKCS#7, or a block has typographic dashes. A text without any block is not an error here.
pub fn from_text(text: &[u8]) -> Result<Vec<u8>, Unusable> {
    if let Some((line, dash)) = typographic_dash(text) {
        return Err(Unusable::Dash { line, dash });
    }
    let pem = tidy_pem(text);
    match is_pkcs7(&String::from_utf8_lossy(&pem)) {
        true => Err(Unusable::Format(Format::Pkcs7Pem)),
        false => Ok(pem),
    }
}

/// The first certificate of a PEM file, as DER.
pub fn from_pem(pem: &[u8]) -> Option<Vec<u8>> {
    block(pem, "CERTIFICATE")
}

/// The first block with this label, as DER. `None` if there is none, or it is damaged.
pub fn block(pem: &[u8], label: &str) -> Option<Vec<u8>> {
    decode_blocks(&String::from_utf8_lossy(pem), label).next()?
}

/// All undamaged blocks with this label, as DER.
pub fn blocks(pem: &[u8], label: &str) -> Vec<Vec<u8>> {
    decode_blocks(&String::from_utf8_lossy(pem), label).flatten().collect()
}

/// Encodes DER as a block with this label.
#[must_use]
pub fn encode(label: &str, der: &[u8]) -> String {
    let digits = BASE64.encode(der);
    let lines: Vec<_> = digits.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

/// Checks that a PEM text has a block with a certificate.
pub fn require_certificate(pem: &[u8]) -> Result<(), Unusable> {
    let pem = String::from_utf8_lossy(pem);
    if sections(&pem).any(|(label, _)| CERTIFICATE_LABELS.contains(&label)) {
        return Ok(());
    }
    match sections(&pem).any(|(label, _)| label.ends_with("CERTIFICATE REQUEST")) {
        true => Err(Unusable::SigningRequest),
        false => Err(Unusable::NoCertificate),
    }
}

/// Checks that a PEM text has a block with a private key that needs no password.
pub fn require_key(pem: &[u8]) -> Result<(), Unusable> {
    let pem = String::from_utf8_lossy(pem);
    let mut keys = sections(&pem).filter(|(label, _)| label.ends_with("PRIVATE KEY")).peekable();
    if keys.peek().is_none() {
        return Err(Unusable::NoKey);
    }
    match keys.all(is_encrypted) {
        true => Err(Unusable::EncryptedKey),
        false => Ok(()),
    }
}

/// The text between the BEGIN and END lines of the first encrypted private key.
#[must_use]
pub fn encrypted_key(pem: &str) -> Option<&str> {
    let (_, rest) = sections(pem).find(|it| is_encrypted(*it))?;
    Some(rest.split_once("-----END ")?.0)
}

/// Why a file does not provide the expected certificate, key or revocation list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unusable {
    /// It must be converted.
    Format(Format),
    /// It is neither text nor a known binary format. The string is the decoder's message.
    NotText(String),
    /// A word processor has replaced hyphens in the first or last line of a block.
    Dash {
        /// The line, counted from 1.
        line: usize,
        /// The replacement.
        dash: char,
    },
    NoCertificate,
    /// It has a certificate signing request, and no certificate.
    SigningRequest,
    NoKey,
    /// Its private key needs a password.
    EncryptedKey,
}

impl Unusable {
    /// A message with the file, the cause and the fix.
    #[must_use]
    pub fn describe(&self, path: &Path) -> String {
        let path = path.to_string_lossy();
        let quoted = shlex::try_quote(&path).unwrap_or(Cow::Borrowed("FILE"));
        match self {
            Self::Format(format) => {
                let (name, command) = format.conversion(&quoted);
                format!("'{path}' is {name}; convert it with `{command}`")
            }
            Self::NotText(reason) => format!("'{path}' is not PEM: {reason}"),
            Self::Dash { line, dash } => format!(
                "'{path}' has the typographic dash '{dash}' (U+{:04X}) in line {line}; \
                 PEM needs five plain hyphens on each side",
                u32::from(*dash)
            ),
            Self::NoCertificate => format!("'{path}' contains no PEM certificate"),
            Self::SigningRequest => format!(
                "'{path}' contains a certificate signing request; use the certificate that the CA issued for it"
            ),
            Self::NoKey => format!("'{path}' contains no PEM private key"),
            Self::EncryptedKey => format!(
                "the private key in '{path}' is encrypted; replace it with the output of `openssl pkey -in {quoted}`"
            ),
        }
    }
}

/// A format that CAs and Windows or Java tools deliver in place of PEM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `.pfx`, `.p12`
    Pkcs12,
    /// A binary `.p7b`.
    Pkcs7Der,
    /// A `.p7b` in Base64.
    Pkcs7Pem,
    /// A binary `.cer` or `.der`.
    DerCertificate,
    /// A binary `.crl`.
    DerRevocationList,
    /// A binary private key, encrypted or not.
    DerPrivateKey,
    /// A binary public key.
    DerPublicKey,
    /// `.jks`
    JavaKeyStore,
}

impl Format {
    /// The name of the format, and the command that converts `file`.
    fn conversion(self, file: &str) -> (&'static str, String) {
        let openssl = |command: &str| format!("openssl {command} -in {file} -out converted.pem");
        match self {
            Self::Pkcs12 => ("a PKCS#12 (PFX) archive, not PEM", openssl("pkcs12 -nodes")),
            Self::Pkcs7Der => ("a PKCS#7 bundle in DER", openssl("pkcs7 -print_certs -inform DER")),
            Self::Pkcs7Pem => ("a PKCS#7 bundle", openssl("pkcs7 -print_certs")),
            Self::DerCertificate => ("a certificate in DER, not PEM", openssl("x509 -inform DER")),
            Self::DerRevocationList => {
                ("a revocation list in DER, not PEM", openssl("crl -inform DER"))
            }
            Self::DerPrivateKey => ("a private key in DER, not PEM", openssl("pkey -inform DER")),
            Self::DerPublicKey => {
                ("a public key in DER, not PEM", openssl("pkey -pubin -inform DER"))
            }
            Self::JavaKeyStore => (
                "a Java key store, not PEM",
                format!(
                    "keytool -importkeystore -srckeystore {file} -destkeystore converted.p12 \
                     -deststoretype PKCS12 && openssl pkcs12 -nodes -in converted.p12 -out converted.pem"
                ),
            ),
        }
    }
}

/// Recognizes a format by the first elements of its outer sequence.
pub fn binary_format(bytes: &[u8]) -> Option<Format> {
    if bytes.starts_with(JAVA_KEY_STORE) {
        return Some(Format::JavaKeyStore);
    }
    let (rest, header) = Header::from_ber(bytes).ok()?;
    let content = match header.length() {
        // Java and Firefox write PKCS#12 and PKCS#7 with an indefinite length.
        Length::Indefinite if bytes.starts_with(&[SEQUENCE]) => rest,
        _ => decode::<Sequence<'_>>(bytes)?.content,
    };
    let first: Element<'_> = decode(content)?;
    let second_tag = *content.get(first.der.len())?;
    match (first.tag, first.content, second_tag) {
        (INTEGER, [3], SEQUENCE) => Some(Format::Pkcs12),
        (OID, oid::PKCS7_SIGNED_DATA, _) => Some(Format::Pkcs7Der),
        (INTEGER, [0 | 1], _) | (SEQUENCE, [OID, ..], OCTET_STRING) => Some(Format::DerPrivateKey),
        (SEQUENCE, [OID, ..], BIT_STRING) => Some(Format::DerPublicKey),
        _ if Certificate::parse(bytes).is_some() => Some(Format::DerCertificate),
        _ if RevocationList::parse(bytes).is_some() => Some(Format::DerRevocationList),
        _ => None,
    }
}

/// Whether the only certificates of a text are inside PKCS#7. Microsoft's CA labels such a block `CERTIFICATE`.
fn is_pkcs7(pem: &str) -> bool {
    match sections(pem).find(|(label, _)| CERTIFICATE_LABELS.contains(label)) {
        Some((label, _)) => {
            let first = decode_blocks(pem, label).next().flatten();
            first.is_some_and(|der| binary_format(&der) == Some(Format::Pkcs7Der))
        }
        None => sections(pem).any(|it| matches!(it.0, "PKCS7" | "PKCS #7 SIGNED DATA" | "CMS")),
    }
}

/// The first line that begins or ends a block with a dash other than `-`. Readers would skip that block.
fn typographic_dash(text: &[u8]) -> Option<(usize, char)> {
    if text.is_ascii() {
        return None;
    }
    let is_dash = |it: char| matches!(it, '\u{2010}'..='\u{2015}' | '\u{2212}');
    (1..).zip(String::from_utf8_lossy(text).lines()).find_map(|(number, line)| {
        let words = line.trim().trim_matches(|it| it == '-' || is_dash(it));
        let is_boundary = words.starts_with("BEGIN ") || words.starts_with("END ");
        Some((number, line.chars().find(|it| is_boundary && is_dash(*it))?))
    })
}

/// Decodes the blocks with this label. A damaged one is `None`.
fn decode_blocks(pem: &str, label: &str) -> impl Iterator<Item = Option<Vec<u8>>> {
    sections(pem).filter(move |(found, _)| *found == label).map(|(_, rest)| {
        let (digits, _) = rest.split_once("-----END")?;
        let digits: Vec<u8> = digits.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
        BASE64.decode(digits).ok()
    })
}

/// The label of each block, and what follows it up to the next block.
fn sections(pem: &str) -> impl Iterator<Item = (&str, &str)> {
    pem.split("-----BEGIN ").skip(1).filter_map(|block| block.split_once("-----"))
}

/// PKCS#8 has a label for it, and OpenSSL's older form a header.
fn is_encrypted((label, rest): (&str, &str)) -> bool {
    label.ends_with("PRIVATE KEY")
        && (label.starts_with("ENCRYPTED") || rest.contains("Proc-Type: 4,ENCRYPTED"))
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
}
