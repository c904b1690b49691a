//! Detects passwords and keys that are empty because their variable has no value.

use crate::diagnostics::{Finding, Usage};
use crate::syntax::lexer;
use crate::syntax::lexer::{Unset, Word};

/// Converters, each with the position of the key among its arguments.
const KEYED: [(&str, usize); 7] = [
    ("hmac(", 1),
    ("jwt_verify(", 1),
    ("jwt_decrypt_secret(", 0),
    ("aes_cbc_dec(", 2),
    ("aes_cbc_enc(", 2),
    ("aes_gcm_dec(", 2),
    ("aes_gcm_enc(", 2),
];

/// The error for a word of the line `words`, if that word holds a secret and the secret is empty.
pub(crate) fn secret(words: &[Word], unset: &Unset) -> Option<Finding> {
    let before: Vec<&str> = words[..unset.index].iter().map(|it| it.text.as_str()).collect();
    let text = unset.word.text.as_str();
    let is_empty = match before[..] {
        ["stats", "auth"] => text.split_once(':').is_none_or(|(_, password)| password.is_empty()),
        ["user", _, .., "password" | "insecure-password"]
        | ["cluster-secret" | "dynamic-cookie-key"]
        | [.., "ca-sign-pass"] => text.is_empty(),
        ["tracing-header", _] => true,
        _ => KEYED.iter().any(|(call, key)| {
            let mut calls = text.split(call).skip(1).filter_map(lexer::arguments);
            calls.any(|(arguments, _)| arguments.get(*key).is_none_or(String::is_empty))
        }),
    };
    is_empty.then(|| {
        let message = format!("the secret is empty: the variable {} is unset or empty", unset.name);
        Finding::error(Usage::UnsetSecret, message)
            .at(unset.word.span, "")
            .help("set it in the environment of the proxy, such as /etc/default/haproxy")
    })
}
