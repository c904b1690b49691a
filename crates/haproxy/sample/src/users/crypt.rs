//! crypt(3) password hashes: MD5 (`$1$`), SHA-256 (`$5$`) and SHA-512 (`$6$`). Other methods depend on the host's
//! support.

use base64ct::{Base64ShaCrypt, Encoding as _};
use md5::{Digest as _, Md5};
use sha_crypt::{Params, sha256_crypt, sha512_crypt};

/// The longest password that crypt(3) takes. The work grows with the square of the length, which a client chooses.
const MAX_PASSWORD_LENGTH: usize = 511;
/// The rounds of a SHA-crypt hash that names none.
const DEFAULT_ROUNDS: u32 = 5000;

// The order in which each method encodes the bytes of its digest.
const MD5_ORDER: [u8; 16] = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];
const SHA256_ORDER: [u8; 32] = [
    20, 10, 0, 11, 1, 21, 2, 22, 12, 23, 13, 3, 14, 4, 24, 5, 25, 15, 26, 16, 6, 17, 7, 27, 8, 28,
    18, 29, 19, 9, 30, 31,
];
const SHA512_ORDER: [u8; 64] = [
    42, 21, 0, 1, 43, 22, 23, 2, 44, 45, 24, 3, 4, 46, 25, 26, 5, 47, 48, 27, 6, 7, 49, 28, 29, 8,
    50, 51, 30, 9, 10, 52, 31, 32, 11, 53, 54, 33, 12, 13, 55, 34, 35, 14, 56, 57, 36, 15, 16, 58,
    37, 38, 17, 59, 60, 39, 18, 19, 61, 40, 41, 20, 62, 63,
];

/// Hashes a password with the method, salt and rounds of another hash. `None`: the method is unknown, or the password
/// is too long.
pub(super) fn crypt(password: &[u8], setting: &str) -> Option<String> {
    if password.len() > MAX_PASSWORD_LENGTH {
        return None;
    }
    let (method, rest) =
        setting.strip_prefix('$').and_then(|it| it.split_once('$')).unwrap_or_default();
    match method {
        "1" => Some(md5(password, salt_of(rest, 8)?)),
        "5" => sha(password, rest, "$5$", sha256_crypt, &SHA256_ORDER),
        "6" => sha(password, rest, "$6$", sha512_crypt, &SHA512_ORDER),
        _ => sys::crypt::crypt(password, setting),
    }
}

/// The salt at the start of a text, truncated to `max_length`. `None`: that would split a character.
fn salt_of(text: &str, max_length: usize) -> Option<&str> {
    let salt = text.split('$').next()?;
    salt.get(..salt.len().min(max_length))
}

/// Encodes a digest in the base64 variant of crypt(3).
fn encode(digest: &[u8], order: &[u8]) -> String {
    let reordered: Vec<u8> = order.iter().map(|&index| digest[usize::from(index)]).collect();
    Base64ShaCrypt::encode_string(&reordered)
}

/// SHA-crypt. The setting is parsed here because the library's verifier rejects salts that crypt(3) and
/// `openssl passwd` accept, such as an empty one or one with `_`.
fn sha<const N: usize>(
    password: &[u8],
    setting: &str,
    prefix: &str,
    hash: fn(&[u8], &[u8], Params) -> [u8; N],
    order: &[u8; N],
) -> Option<String> {
    let (params, rounds, rest) =
        match setting.strip_prefix("rounds=").and_then(|it| it.split_once('$')) {
            Some((rounds, rest)) => {
                let rounds =
                    rounds.parse::<u32>().ok()?.clamp(Params::ROUNDS_MIN, Params::ROUNDS_MAX);
                (Params::new(rounds).ok()?, format!("rounds={rounds}$"), rest)
            }
            None => (Params::new(DEFAULT_ROUNDS).ok()?, String::new(), setting),
        };
    let salt = salt_of(rest, 16)?;
    let digest = encode(&hash(password, salt.as_bytes(), params), order);
    Some(format!("{prefix}{rounds}{salt}${digest}"))
}

fn md5(password: &[u8], salt: &str) -> String {
    let once = |parts: &[&[u8]]| {
        let mut digest = Md5::new();
        parts.iter().for_each(|part| digest.update(part));
        digest.finalize().to_vec()
    };
    let inner = once(&[password, salt.as_bytes(), password]);
    let mut digest = Md5::new();
    digest.update([password, b"$1$", salt.as_bytes()].concat());
    password.chunks(inner.len()).for_each(|chunk| digest.update(&inner[..chunk.len()]));
    let mut length = password.len();
    while length > 0 {
        digest.update(if length & 1 == 1 { &[0][..] } else { &password[..1] });
        length >>= 1;
    }
    let mut sum = digest.finalize().to_vec();
    for round in 0..1000 {
        let odd = round & 1 == 1;
        let mut parts: Vec<&[u8]> = vec![if odd { password } else { &sum }];
        if round % 3 != 0 {
            parts.push(salt.as_bytes());
        }
        if round % 7 != 0 {
            parts.push(password);
        }
        parts.push(if odd { &sum } else { password });
        sum = once(&parts);
    }
    format!("$1${salt}${}", encode(&sum, &MD5_ORDER))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASHES: &[(&str, &str)] = &[
        ("", "$1$saltsalt$5Jhcit4zN9UlGiA0txPkO0"),
        ("a", "$1$saltsalt$MzDjbImyzEz2m0NTiPzNW/"),
        ("a", "$5$saltsalt$Mtm6KOxb.PwaKES1sp80SDYOu1T0RdwsBVakhLiqA64"),
        (
            "a",
            "$6$saltsalt$8gzUrz5S2/0AfMGfui2LllQQ2fwu.jYnAVGef2XY7gAo0jNFrzHsTq9lMr2ze7QvIJxr4BYOKdgDpx4Va9Atb1",
        ),
        ("secret", "$1$saltsalt$9xy1btjgzLYfb7hivXtC//"),
        ("secret", "$5$saltsalt$0IyaXrmV7.sGNS6tirgqHLqX/G.FBvgkYA.lpPdS5sA"),
        (
            "secret",
            "$6$saltsalt$TVLlQcbpFVof5W3Yz4DTP6gRstiNuHwwTt6GLc1E5n0U0aDehy0S5knV8wiOQSpT0Y77vwPZN.Pq.H91p5hVO1",
        ),
        (
            "a rather long password that goes over sixty-four bytes, which matters here",
            "$1$saltsalt$5BpdnNB6ndJah9w10CTdE0",
        ),
        (
            "a rather long password that goes over sixty-four bytes, which matters here",
            "$5$saltsalt$CoV.tXQsPuASZk9QLWD457Ur4By5zQ5dWEUCU5S0XK4",
        ),
        (
            "a rather long password that goes over sixty-four bytes, which matters here",
            "$6$saltsalt$4i62hKQo.D4VMogMYQomWBfD0dyKDZc6VrWq3mQBbIhEORunLH0uwhxKNJh4bi43/L2BxUg2.J3AOfJX8HZNV.",
        ),
        ("rounds", "$5$rounds=1400$anotherlongsalts$5l3d82b7NacpcFB9M3PS8uRP9FqTIkjjAVQpR/txjk."),
        (
            "rounds",
            "$6$rounds=1500$ab$FKHUD563Oql3ZPDBrNqSUkk5pLp051WmD/ZeSvm1vQu.dEnIGFIKj91QtOUSBbiY07vuHNQIWp78FMJ7DEmMq0",
        ),
        ("salt", "$5$a_b-c$sd9dxPlTwJd5aighHrFzKQPntPX0O3SgiBZgKa2Hod3"),
        ("salt", "$5$$qPaX92ruTQeLqSzvf/cBBwg223H0V1E5iANSBgKeBgC"),
    ];

    /// Made with `openssl passwd` and crypt(3).
    #[test]
    fn hashes_match_openssl_and_libc() {
        for (password, hash) in HASHES {
            assert_eq!(crypt(password.as_bytes(), hash).as_deref(), Some(*hash), "{password}");
        }
        for unknown in ["", "x", "$", "$2y$10$abc", "$none$j9T$x", "$5$rounds=x$a$", "$1$1234567é$"]
        {
            assert_eq!(crypt(b"x", unknown), None, "{unknown}");
        }
    }

    #[test]
    fn passwords_and_rounds_are_limited() {
        assert!(crypt(&[b'x'; MAX_PASSWORD_LENGTH], "$1$a$").is_some());
        for setting in ["$1$a$", "$5$a$", "$6$a$"] {
            assert_eq!(crypt(&[b'x'; MAX_PASSWORD_LENGTH + 1], setting), None, "{setting}");
        }
        assert!(crypt(b"x", "$5$rounds=1$a$").unwrap().starts_with("$5$rounds=1000$a$"));
    }
}
