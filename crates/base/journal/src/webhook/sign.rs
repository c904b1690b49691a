//! Signatures of Standard Webhooks: HMAC-SHA256 over id, time and body.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::Post;

/// The prefix of a Base64-encoded secret, as the reference libraries expect it.
const PREFIX: &str = "whsec_";

/// The value of the `webhook-signature` header. `secret` is the content of the secret's file, and `at` the value of the
/// `webhook-timestamp` header.
///
/// # Errors
/// The secret is empty or not valid Base64.
pub(super) fn signature(secret: &str, post: &Post, at: u64) -> Result<String, &'static str> {
    let secret = secret.trim();
    let key = match secret.strip_prefix(PREFIX) {
        Some(text) => {
            STANDARD.decode(text).map_err(|_| "the text after whsec_ is not valid Base64")?
        }
        None => secret.as_bytes().to_vec(),
    };
    if key.is_empty() {
        return Err("the file is empty");
    }
    let mut mac = <Hmac<Sha256>>::new_from_slice(&key).map_err(|_| "it is not a valid key")?;
    mac.update(format!("{}.{at}.", post.id).as_bytes());
    mac.update(&post.body);
    Ok(format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes())))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The example of the specification's reference libraries.
    #[test]
    fn signature_matches_the_reference_example() {
        let post = Post {
            number: 1,
            id: "msg_p5jXN8AQM9LWM0D4loKWxJek".into(),
            at: Duration::ZERO,
            body: br#"{"test": 2432232314}"#.to_vec(),
        };
        let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\n";
        let signature = super::signature(secret, &post, 1_614_265_330).unwrap();
        assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
        assert!(super::signature("whsec_ä", &post, 0).is_err());
        assert!(super::signature(" \n", &post, 0).is_err());
        assert!(super::signature("any text", &post, 0).is_ok());
    }
}
