//! Private keys of accounts and certificates, and signed requests (JWS).

use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{self, KeySize};
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P256_SHA256_FIXED_SIGNING,
    ECDSA_P384_SHA384_ASN1_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING,
    ECDSA_P521_SHA512_ASN1_SIGNING, ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair,
    EcdsaSigningAlgorithm, KeyPair as _, RSA_PKCS1_SHA256,
};
use aws_lc_rs::{digest, hmac};
use serde_json::{Value, json};
use x509::issue::Algorithm;
use x509::pem;

use crate::base64url;

/// `keytype` with `bits` or `curves`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// The size in bits: 2048, 3072, 4096 or 8192.
    Rsa(u32),
    Ecdsa(Curve),
}

impl KeyKind {
    /// The type of a new account key. Every ACME server supports it (RFC 8555, section 6.2), whatever
    /// it accepts for certificates.
    pub const ACCOUNT: Self = Self::Ecdsa(Curve::P256);
}

/// The supported ECDSA curves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Curve {
    /// prime256v1
    P256,
    /// secp384r1
    P384,
    /// secp521r1
    P521,
}

/// Why a key cannot be read, generated or used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("the file contains no private key")]
    Missing,
    /// The key has another type or size.
    #[error(
        "the private key is neither RSA (2048 to 8192 bits) nor ECDSA on P-256, P-384 or P-521"
    )]
    Unsupported,
    #[error("key generation or signing failed")]
    Failed,
}

/// A private key, which signs ACME requests or certificate signing requests.
#[derive(Debug)]
pub struct Key(Inner);

#[derive(Debug)]
enum Inner {
    Rsa(Box<rsa::KeyPair>),
    Ecdsa(Curve, EcdsaKeyPair),
}

impl Curve {
    const ALL: [Self; 3] = [Self::P256, Self::P384, Self::P521];

    /// For certificates.
    fn plain(self) -> &'static EcdsaSigningAlgorithm {
        match self {
            Self::P256 => &ECDSA_P256_SHA256_ASN1_SIGNING,
            Self::P384 => &ECDSA_P384_SHA384_ASN1_SIGNING,
            Self::P521 => &ECDSA_P521_SHA512_ASN1_SIGNING,
        }
    }

    /// For signed requests, where both integers of a signature have a fixed length.
    fn fixed(self) -> &'static EcdsaSigningAlgorithm {
        match self {
            Self::P256 => &ECDSA_P256_SHA256_FIXED_SIGNING,
            Self::P384 => &ECDSA_P384_SHA384_FIXED_SIGNING,
            Self::P521 => &ECDSA_P521_SHA512_FIXED_SIGNING,
        }
    }
}

impl Key {
    /// Generates a key.
    ///
    /// # Errors
    /// The size is not supported.
    pub fn generate(kind: KeyKind) -> Result<Self, KeyError> {
        let result = match kind {
            KeyKind::Ecdsa(curve) => {
                EcdsaKeyPair::generate(curve.plain()).map(|pair| Inner::Ecdsa(curve, pair))
            }
            KeyKind::Rsa(bits) => {
                let size = match bits {
                    2048 => KeySize::Rsa2048,
                    3072 => KeySize::Rsa3072,
                    4096 => KeySize::Rsa4096,
                    8192 => KeySize::Rsa8192,
                    _ => return Err(KeyError::Failed),
                };
                rsa::KeyPair::generate(size).map(|pair| Inner::Rsa(Box::new(pair)))
            }
        };
        result.map(Self).map_err(|_| KeyError::Failed)
    }

    /// Reads the first key of a PEM file.
    ///
    /// # Errors
    /// The file has no supported key.
    pub fn from_pem(pem: &[u8]) -> Result<Self, KeyError> {
        let names = ["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"];
        let der = names.iter().find_map(|name| x509::block(pem, name));
        let der = der.ok_or(KeyError::Missing)?;
        let ecdsa = |curve: Curve| {
            let pair = EcdsaKeyPair::from_private_key_der(curve.plain(), &der).ok()?;
            Some(Inner::Ecdsa(curve, pair))
        };
        let rsa = || rsa::KeyPair::from_pkcs8(&der).or_else(|_| rsa::KeyPair::from_der(&der));
        let found = Curve::ALL.into_iter().find_map(ecdsa);
        let found = found.or_else(|| Some(Inner::Rsa(Box::new(rsa().ok()?))));
        found.map(Self).ok_or(KeyError::Unsupported)
    }

    /// The key as PKCS #8 in PEM.
    pub fn to_pem(&self) -> Result<String, KeyError> {
        let result = match &self.0 {
            Inner::Ecdsa(_, pair) => pair.to_pkcs8v1().map(|document| document.as_ref().to_vec()),
            Inner::Rsa(pair) => {
                let document: Result<Pkcs8V1Der<'_>, _> = pair.as_der();
                document.map(|document| document.as_ref().to_vec())
            }
        };
        result.map(|der| pem::encode("PRIVATE KEY", &der)).map_err(|_| KeyError::Failed)
    }

    /// The public key as a `SubjectPublicKeyInfo`.
    pub(crate) fn public(&self) -> Result<Vec<u8>, KeyError> {
        let result: Result<PublicKeyX509Der<'_>, _> = match &self.0 {
            Inner::Ecdsa(_, pair) => pair.public_key().as_der(),
            Inner::Rsa(pair) => pair.public_key().as_der(),
        };
        result.map(|der| der.as_ref().to_vec()).map_err(|_| KeyError::Failed)
    }

    /// The algorithm of [`Self::sign`].
    pub(crate) fn x509_algorithm(&self) -> Algorithm {
        match &self.0 {
            Inner::Rsa(_) => Algorithm::RsaSha256,
            Inner::Ecdsa(Curve::P256, _) => Algorithm::EcdsaSha256,
            Inner::Ecdsa(Curve::P384, _) => Algorithm::EcdsaSha384,
            Inner::Ecdsa(Curve::P521, _) => Algorithm::EcdsaSha512,
        }
    }

    /// Signs a certificate or a certificate signing request.
    pub(crate) fn sign(&self, content: &[u8]) -> Result<Vec<u8>, KeyError> {
        match &self.0 {
            Inner::Rsa(pair) => rsa_signature(pair, content),
            Inner::Ecdsa(_, pair) => ecdsa_signature(pair, content),
        }
    }

    /// The public key as JSON (RFC 7517), with its members in the order of RFC 7638.
    fn public_json(&self) -> String {
        match &self.0 {
            Inner::Rsa(pair) => {
                let (modulus, exponent) =
                    x509::rsa_components(pair.public_key().as_ref()).unwrap_or_default();
                let [modulus, exponent] = [modulus, exponent].map(base64url);
                format!(r#"{{"e":"{exponent}","kty":"RSA","n":"{modulus}"}}"#)
            }
            Inner::Ecdsa(curve, pair) => {
                let point = pair.public_key().as_ref().get(1..).unwrap_or_default();
                let (x, y) = point.split_at(point.len() / 2);
                let [x, y] = [x, y].map(base64url);
                let name = match curve {
                    Curve::P256 => "P-256",
                    Curve::P384 => "P-384",
                    Curve::P521 => "P-521",
                };
                format!(r#"{{"crv":"{name}","kty":"EC","x":"{x}","y":"{y}"}}"#)
            }
        }
    }

    /// The JWK thumbprint (RFC 7638), which is part of each key authorization.
    pub fn thumbprint(&self) -> String {
        base64url(digest::digest(&digest::SHA256, self.public_json().as_bytes()).as_ref())
    }

    /// A signed request (RFC 8555, section 6.2). `account` is the account's URL, once it is known.
    /// Without a `payload` it is a POST-as-GET.
    pub(crate) fn sign_request(
        &self,
        (url, nonce): (&str, &str),
        account: Option<&str>,
        payload: Option<&Value>,
    ) -> Result<Vec<u8>, KeyError> {
        let algorithm = match &self.0 {
            Inner::Rsa(_) => "RS256",
            Inner::Ecdsa(Curve::P256, _) => "ES256",
            Inner::Ecdsa(Curve::P384, _) => "ES384",
            Inner::Ecdsa(Curve::P521, _) => "ES512",
        };
        let mut header = json!({ "alg": algorithm, "nonce": nonce, "url": url });
        match account {
            Some(account) => header["kid"] = account.into(),
            None => header["jwk"] = self.public_value(),
        }
        let payload = payload.map(Value::to_string).unwrap_or_default();
        token(&header, payload.as_bytes(), |content| match &self.0 {
            Inner::Rsa(pair) => rsa_signature(pair, content),
            Inner::Ecdsa(curve, pair) => {
                let pair = pair.with_algorithm(curve.fixed()).map_err(|_| KeyError::Failed)?;
                ecdsa_signature(&pair, content)
            }
        })
        .map(|token| token.to_string().into_bytes())
    }

    fn public_value(&self) -> Value {
        serde_json::from_str(&self.public_json()).unwrap_or_default()
    }

    /// The external account binding (RFC 8555, section 7.3.4).
    pub(crate) fn bind(&self, url: &str, external: &ExternalAccount) -> Result<Value, KeyError> {
        let (name, algorithm) = match external.mac {
            Mac::Hs256 => ("HS256", hmac::HMAC_SHA256),
            Mac::Hs384 => ("HS384", hmac::HMAC_SHA384),
            Mac::Hs512 => ("HS512", hmac::HMAC_SHA512),
        };
        let header = json!({ "alg": name, "kid": external.id, "url": url });
        let key = hmac::Key::new(algorithm, &external.key);
        token(&header, self.public_json().as_bytes(), |content| {
            Ok(hmac::sign(&key, content).as_ref().to_vec())
        })
    }
}

/// `eab-key-id`, `eab-mac-key` and `eab-mac-alg`: the user's existing account with the CA.
#[derive(Clone, PartialEq, Eq)]
pub struct ExternalAccount {
    /// The key identifier.
    pub id: String,
    pub key: Vec<u8>,
    pub mac: Mac,
}

impl std::fmt::Debug for ExternalAccount {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "ExternalAccount({})", self.id)
    }
}

/// `eab-mac-alg`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mac {
    #[default]
    Hs256,
    Hs384,
    Hs512,
}

fn token(
    header: &Value,
    payload: &[u8],
    sign: impl FnOnce(&[u8]) -> Result<Vec<u8>, KeyError>,
) -> Result<Value, KeyError> {
    let protected = base64url(header.to_string().as_bytes());
    let payload = base64url(payload);
    let signature = base64url(&sign(format!("{protected}.{payload}").as_bytes())?);
    Ok(json!({ "protected": protected, "payload": payload, "signature": signature }))
}

fn rsa_signature(pair: &rsa::KeyPair, content: &[u8]) -> Result<Vec<u8>, KeyError> {
    let mut signature = vec![0; pair.public_modulus_len()];
    let result = pair.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), content, &mut signature);
    result.map(|()| signature).map_err(|_| KeyError::Failed)
}

fn ecdsa_signature(pair: &EcdsaKeyPair, content: &[u8]) -> Result<Vec<u8>, KeyError> {
    let result = pair.sign(&SystemRandom::new(), content);
    result.map(|signature| signature.as_ref().to_vec()).map_err(|_| KeyError::Failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_every_kind_round_trip_through_pem() {
        let curves = Curve::ALL.map(KeyKind::Ecdsa);
        for kind in curves.into_iter().chain([KeyKind::Rsa(2048)]) {
            let key = Key::generate(kind).unwrap();
            let again = Key::from_pem(key.to_pem().unwrap().as_bytes()).unwrap();
            assert_eq!(again.thumbprint(), key.thumbprint(), "{kind:?}");
            assert!(again.sign_request(("https://a/", "n"), None, None).is_ok());
        }
        assert_eq!(Key::from_pem(b"nothing").unwrap_err(), KeyError::Missing);
    }

    #[test]
    fn format_1_account_key_signs_requests() {
        let pem = include_bytes!("../../../../tests/fixtures/format-1/acme/test.account.key");
        let key = Key::from_pem(pem).unwrap();
        assert_eq!(key.public_value()["crv"], "P-384");
        assert!(key.sign_request(("https://a/", "n"), None, None).is_ok());
    }

    /// The key and the thumbprint of RFC 7638, section 3.1.
    #[test]
    fn thumbprint_matches_the_rfc_example() {
        let text = concat!(
            r#"{"e":"AQAB","kty":"RSA","n":"0vx7agoebGcQSuuPiLJXZptN9nndrQmbXEps2aiAFbWhM78LhWx4cbbfAAtVT86z"#,
            "wu1RK7aPFFxuhDR1L6tSoc_BJECPebWKRXjBZCiFV4n3oknjhMstn64tZ_2W-5JsGY4Hc5n9yBXArwl93lqt7_RN5w6Cf0h4QyQ5",
            "v-65YGjQR0_FDW2QvzqY368QQMicAtaSqzs8KJZgnYb9c7d0zgdAZHzu6qMQvRL5hajrn1n91CbOpbISD08qNLyrdkt-bFTWhAI4",
            r#"vMQFh6WeZu0fM4lFd2NcRwr3XPksINHaQ-G_xBniIqbw0Ls1jF44-csFCur-kEgU8awapJzKnqDKgw"}"#
        );
        let digest = digest::digest(&digest::SHA256, text.as_bytes());
        assert_eq!(base64url(digest.as_ref()), "NzbLsXh8uDCcd-6MNwXF4W_7noWXFZAfHkxZsRGC9Xs");
        // Our JWK has the same form.
        let own = Key::generate(KeyKind::Rsa(2048)).unwrap().public_json();
        assert!(own.starts_with(r#"{"e":"AQAB","kty":"RSA","n":""#) && own.ends_with(r#""}"#));
        assert_eq!(own.len(), text.len());
    }
}
