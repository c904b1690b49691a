//! JSON: string escaping, and queries on documents and JWTs.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use serde::de::IgnoredAny;

use super::codes::{URL, from_base64, to_hex};
use super::digest::hmac;
use crate::args::Arg;
use crate::inputs::Inputs;
use crate::users::constant_time_eq;
use crate::value::Value;

/// The input encodings of the `json` converter. Their indexes are the values of `code`.
pub(super) const CODES: &str = "ascii utf8 utf8s utf8p utf8ps";

/// Escapes text for a JSON string. `None`: it is invalid in that encoding.
pub(super) fn escape(text: &[u8], code: i64) -> Option<Vec<u8>> {
    let mut out = String::with_capacity(text.len());
    let mut put = |code: u32| match code {
        0x22 => out.push_str("\\\""),
        0x5c => out.push_str("\\\\"),
        0x2f => out.push_str("\\/"),
        0x08 => out.push_str("\\b"),
        0x0c => out.push_str("\\f"),
        0x0a => out.push_str("\\n"),
        0x0d => out.push_str("\\r"),
        0x09 => out.push_str("\\t"),
        0x20..0x7f => out.extend(char::from_u32(code)),
        _ => out.push_str(&format!("\\u{code:04x}")),
    };
    if code == 0 {
        text.iter().for_each(|&byte| put(byte.into()));
        return Some(out.into_bytes());
    }
    // The variants with `s` drop invalid UTF-8, and code points above U+FFFF.
    let silent = matches!(code, 2 | 4);
    for chunk in text.utf8_chunks() {
        for c in chunk.valid().chars() {
            match u32::from(c) {
                0x1_0000.. if silent => {}
                0x1_0000.. => return None,
                code => put(code),
            }
        }
        if !chunk.invalid().is_empty() && !silent {
            return None;
        }
    }
    Some(out.into_bytes())
}

/// The value at a path in a document: `$.user.names[0]`. `\.` is a dot in a name. Only that value must be complete and
/// valid, because rules see only the start of a large body.
pub(super) fn query(
    document: &[u8],
    path: &[u8],
    as_int: bool,
    inputs: &Inputs<'_>,
) -> Option<Value<'static>> {
    let path = std::str::from_utf8(path).ok()?;
    let mut found = document;
    let mut rest = path.strip_prefix('$')?;
    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix('[') {
            let (index, after) = after.split_once(']')?;
            found = match index.trim_matches(['\'', '"']) {
                name if name.len() < index.len() => member(found, name)?,
                index => parts(found, b'[').nth(index.parse().ok()?)?,
            };
            rest = after;
            continue;
        }
        rest = rest.strip_prefix('.')?;
        let mut name = String::new();
        let mut chars = rest.char_indices();
        let mut end = rest.len();
        while let Some((at, c)) = chars.next() {
            match c {
                '\\' => name.extend(chars.next().map(|(_, c)| c)),
                '.' | '[' => {
                    end = at;
                    break;
                }
                other => name.push(other),
            }
        }
        found = member(found, &name)?;
        rest = &rest[end..];
    }
    // Many servers accept invalid UTF-8, so one invalid byte must not hide the value from rules.
    let found = escape_controls(found);
    let found: serde_json::Value = serde_json::from_str(&String::from_utf8_lossy(&found)).ok()?;
    match &found {
        serde_json::Value::Bool(truth) => Some(Value::Bool(*truth)),
        serde_json::Value::Number(number) if as_int => {
            number.as_i64().or_else(|| number.as_f64().map(|it| it as i64)).map(Value::Int)
        }
        serde_json::Value::Number(number) => {
            // Servers read `12.0` and `1.2e1` as 12, so lists and maps must see 12 too.
            let text = number.to_string();
            let text = text.strip_suffix(".0").unwrap_or(&text);
            Some(Value::Text(Cow::Owned(text.as_bytes().to_vec())))
        }
        serde_json::Value::String(text) => Some(Value::Text(Cow::Owned(text.clone().into_bytes()))),
        // Rules search arrays for a role or an audience. Older configurations may rely on getting no value.
        serde_json::Value::Array(_) if !as_int && inputs.process.conversions().json_arrays => {
            Some(Value::Text(Cow::Owned(found.to_string().into_bytes())))
        }
        _ => None,
    }
}

/// The value of an object's member. Among duplicates the last one wins, as in most servers.
fn member<'a>(object: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let (mut parts, mut found) = (parts(object, b'{'), None);
    while let (Some(key), Some(value)) = (parts.next(), parts.next()) {
        if serde_json::from_slice::<String>(key).is_ok_and(|key| key == name) {
            found = Some(value);
        }
    }
    found
}

/// The elements of an array, or the names and values of an object, depending on the expected opening `bracket`. Stops
/// at the first invalid one: a lenient server may read the rest as a comment or a string.
fn parts(text: &[u8], bracket: u8) -> impl Iterator<Item = &[u8]> {
    let mut rest = text.trim_ascii_start().strip_prefix(&[bracket]);
    let mut is_name = false;
    std::iter::from_fn(move || {
        let text = rest.take()?;
        let (part, after) = text.split_at(part_length(text)?);
        is_name = bracket == b'{' && !is_name;
        let is_valid = || serde_json::from_slice::<IgnoredAny>(&escape_controls(part)).is_ok();
        rest = after.strip_prefix(if is_name { b":" } else { b"," }).filter(|_| is_valid());
        Some(part)
    })
}

/// Escapes the control characters in strings. JSON requires that, but HAProxy and many servers do not.
fn escape_controls(part: &[u8]) -> Cow<'_, [u8]> {
    if part.trim_ascii().iter().all(|&byte| byte >= b' ') {
        return Cow::Borrowed(part);
    }
    let mut out = Vec::with_capacity(part.len());
    let (mut quoted, mut escaped) = (false, false);
    for &byte in part {
        if quoted && !escaped && byte < b' ' {
            out.extend(b"\\u00");
            out.extend(to_hex(&[byte]));
        } else {
            out.push(byte);
        }
        quoted ^= byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
    }
    Cow::Owned(out)
}

/// The length of the name or value at the start of a text.
fn part_length(text: &[u8]) -> Option<usize> {
    let (mut depth, mut quoted, mut escaped) = (0_usize, false, false);
    for (at, &byte) in text.iter().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if quoted => escaped = true,
            b'"' => quoted = !quoted,
            _ if quoted => {}
            b'{' | b'[' => depth += 1,
            b'}' | b']' if depth > 0 => depth -= 1,
            b'}' | b']' | b',' | b':' if depth == 0 => return Some(at),
            _ => {}
        }
    }
    // A truncated container may have complete members, but a truncated number is a different number.
    (depth > 0 || !quoted && !text.last()?.is_ascii_digit()).then_some(text.len())
}

/// Decodes a part of a JWT: 0 the header, 1 the payload.
pub(super) fn token_part(token: &[u8], part: usize) -> Option<Vec<u8>> {
    from_base64(token.split(|&byte| byte == b'.').nth(part)?, URL)
}

/// The JWT signature algorithms, both symmetric and asymmetric.
pub(super) const SIGNATURES: &str =
    "HS256 HS384 HS512 RS256 RS384 RS512 ES256 ES384 ES512 PS256 PS384 PS512";

/// The public keys of all `jwt_verify` converters in a configuration, by path. A variable may select any of them.
/// Clones share the keys.
#[derive(Clone, Debug, Default)]
pub struct PublicKeys(Arc<RwLock<ByPath>>);

type ByPath = BTreeMap<Box<[u8]>, Arc<[u8]>>;

impl PublicKeys {
    /// Keeps the key of a PEM file, if it has one.
    pub(crate) fn add(&self, path: &[u8], pem: &[u8]) {
        let pem = &x509::tidy_pem(pem);
        let bits = x509::public_key(pem).and_then(|key| Some(x509::key_parts(&key)?.1.to_vec()));
        if let Some(bits) = bits.or_else(|| x509::block(pem, "RSA PUBLIC KEY")) {
            self.0.write().unwrap_or_else(PoisonError::into_inner).insert(path.into(), bits.into());
        }
    }

    /// A warning if these arguments of `jwt_verify` seem to name a file from which no key was read.
    pub(crate) fn warning(&self, args: &[Arg]) -> Option<&'static str> {
        let [algorithm, Arg::Text(key)] = args else { return None };
        if key.is_empty() || self.find(key).is_some() {
            return None;
        }
        let is_path = key.ends_with(b".pem") || key.starts_with(b"/") && key.contains(&b'.');
        match algorithm {
            Arg::Text(name) => (!name.starts_with(b"HS"))
                .then_some("no public key can be read from its file, so no token is valid"),
            _ => is_path.then_some(
                "no public key can be read from its file, so anyone who knows the path can sign tokens with HS256",
            ),
        }
    }

    /// The number of keys.
    pub fn count(&self) -> usize {
        self.0.read().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// The bits of a key.
    pub(crate) fn find(&self, path: &[u8]) -> Option<Arc<[u8]>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(path).cloned()
    }
}

/// Verifies a token's signature. Returns HAProxy's codes: 1 valid, 0 invalid, negative if it cannot be checked. `key`:
/// the secret, and the public key if the secret is the path of one.
pub(super) fn verify(
    token: &[u8],
    algorithm: &[u8],
    key: (&[u8], Option<&[u8]>),
    inputs: &Inputs<'_>,
) -> i64 {
    inputs.record.has_credentials.set(true);
    let Some(number) = SIGNATURES.split(' ').position(|name| name.as_bytes() == algorithm) else {
        return -1;
    };
    if number > 8 && !inputs.process.conversions().jwt_pss {
        return -2;
    }
    let Some(dot) = token.iter().rposition(|&byte| byte == b'.') else { return -3 };
    let (signed, signature) = (&token[..dot], &token[dot + 1..]);
    if signed.iter().filter(|&&byte| byte == b'.').count() != 1 {
        return -3;
    }
    // A signature has no padding (RFC 7515, section 2).
    if signature.contains(&b'=') {
        return 0;
    }
    let Some(signature) = from_base64(signature, URL) else { return -3 };
    if signature.is_empty() {
        return -3;
    }
    if number >= 3 && key.1.is_none() {
        return -5;
    }
    // An ECDSA signature is two numbers of the curve's size.
    if (6..9).contains(&number) && signature.len() != [64, 96, 132][number - 6] {
        return -3;
    }
    let is_good = match (number, key) {
        // The token chooses the algorithm, so neither the path of a public key nor an empty string may be an HMAC key.
        (..3, (_, Some(_)) | ([], _)) => false,
        (..3, (secret, None)) => {
            constant_time_eq(&hmac(number as i64 + 3, secret, signed), &signature)
        }
        (_, (_, key)) => key.is_some_and(|key| is_signed(number, key, signed, &signature)),
    };
    is_good.into()
}

fn is_signed(number: usize, key: &[u8], signed: &[u8], signature: &[u8]) -> bool {
    use aws_lc_rs::signature as known;
    let algorithm: &dyn known::VerificationAlgorithm = match number {
        3 => &known::RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY,
        4 => &known::RSA_PKCS1_2048_8192_SHA384,
        5 => &known::RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY,
        6 => &known::ECDSA_P256_SHA256_FIXED,
        7 => &known::ECDSA_P384_SHA384_FIXED,
        8 => &known::ECDSA_P521_SHA512_FIXED,
        9 => &known::RSA_PSS_2048_8192_SHA256,
        10 => &known::RSA_PSS_2048_8192_SHA384,
        _ => &known::RSA_PSS_2048_8192_SHA512,
    };
    known::UnparsedPublicKey::new(algorithm, key).verify(signed, signature).is_ok()
}
