//! crypt(3) password hashes: MD5 (`$1$`), SHA-256 (`$5$`) and SHA-512 (`$6$`). Other methods depend on the host's
//! support.

use md5::Md5;
use sha2::{Digest, Sha256, Sha512};

const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// The longest password that crypt(3) takes. The work grows with the square of the length, which a client chooses.
const LONGEST: usize = 511;

/// The hash of a password with the method, the salt and the rounds of another hash. `None`: the method
/// is not known, or the password is too long.
pub(super) fn crypt(password: &[u8], like: &str) -> Option<String> {
    if password.len() > LONGEST {
        return None;
    }
    let (method, rest) =
        like.strip_prefix('$').and_then(|it| it.split_once('$')).unwrap_or_default();
    match method {
        "1" => Some(md5(password, salt_of(rest, 8)?)),
        "5" => sha::<Sha256>(password, rest, "$5$", &SHA256),
        "6" => sha::<Sha512>(password, rest, "$6$", &SHA512),
        _ => sys::crypt::crypt(password, like),
    }
}

/// The salt at the start of a text, as far as it counts. `None`: that is within a character.
fn salt_of(text: &str, longest: usize) -> Option<&str> {
    let salt = text.split('$').next()?;
    salt.get(..salt.len().min(longest))
}

/// Writes the low `6 * count` bits.
fn encode(out: &mut String, mut bits: u32, count: usize) {
    for _ in 0..count {
        out.push(char::from(ALPHABET[(bits & 63) as usize]));
        bits >>= 6;
    }
}

/// So many bytes of a digest that is repeated.
fn repeated(digest: &[u8], length: usize) -> Vec<u8> {
    digest.iter().copied().cycle().take(length).collect()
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
    digest.update(repeated(&inner, password.len()));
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
    let mut out = format!("$1${salt}$");
    for [a, b, c] in [[0, 6, 12], [1, 7, 13], [2, 8, 14], [3, 9, 15], [4, 10, 5]] {
        encode(&mut out, bits(&sum, [a, b, c]), 4);
    }
    encode(&mut out, u32::from(sum[11]), 2);
    out
}

fn bits(sum: &[u8], [a, b, c]: [usize; 3]) -> u32 {
    u32::from(sum[a]) << 16 | u32::from(sum[b]) << 8 | u32::from(sum[c])
}

/// How a digest is written: the first group of three bytes, the step to the next one, how many groups,
/// and which bytes are left.
struct Order {
    first: [usize; 3],
    turn: fn([usize; 3]) -> [usize; 3],
    groups: usize,
    last: (&'static [usize], usize),
}

const SHA256: Order = Order {
    first: [0, 10, 20],
    turn: |[a, b, c]| [c + 1, a + 1, b + 1],
    groups: 10,
    last: (&[31, 30], 3),
};

const SHA512: Order = Order {
    first: [0, 21, 42],
    turn: |[a, b, c]| [b + 1, c + 1, a + 1],
    groups: 21,
    last: (&[63], 2),
};

fn sha<D: Digest>(password: &[u8], rest: &str, prefix: &str, order: &Order) -> Option<String> {
    let (rounds, rest) = match rest.strip_prefix("rounds=").and_then(|rest| rest.split_once('$')) {
        Some((rounds, rest)) => (Some(rounds.parse::<u32>().ok()?.clamp(1000, 999_999_999)), rest),
        None => (None, rest),
    };
    let salt = salt_of(rest, 16)?;
    let once = |parts: &[&[u8]]| {
        let mut digest = D::new();
        parts.iter().for_each(|part| digest.update(part));
        digest.finalize().to_vec()
    };
    let inner = once(&[password, salt.as_bytes(), password]);
    let mut digest = D::new();
    digest.update([password, salt.as_bytes()].concat());
    digest.update(repeated(&inner, password.len()));
    let mut length = password.len();
    while length > 0 {
        digest.update(if length & 1 == 1 { &inner[..] } else { password });
        length >>= 1;
    }
    let mut sum = digest.finalize().to_vec();
    let p = repeated(&once(&vec![password; password.len()]), password.len());
    let s = once(&vec![salt.as_bytes(); 16 + usize::from(sum[0])]);
    let s = repeated(&s, salt.len());
    for round in 0..rounds.unwrap_or(5000) {
        let odd = round & 1 == 1;
        let mut parts: Vec<&[u8]> = vec![if odd { &p } else { &sum }];
        if round % 3 != 0 {
            parts.push(&s);
        }
        if round % 7 != 0 {
            parts.push(&p);
        }
        parts.push(if odd { &sum } else { &p });
        sum = once(&parts);
    }
    let mut out = prefix.to_owned();
    if let Some(rounds) = rounds {
        out.push_str(&format!("rounds={rounds}$"));
    }
    out.push_str(salt);
    out.push('$');
    let mut group = order.first;
    for _ in 0..order.groups {
        encode(&mut out, bits(&sum, group), 4);
        group = (order.turn)(group);
    }
    let (left, letters) = order.last;
    encode(&mut out, left.iter().fold(0, |bits, &at| bits << 8 | u32::from(sum[at])), letters);
    Some(out)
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
    ];

    /// Made with `openssl passwd` and crypt(3).
    #[test]
    fn hashes_are_those_of_others() {
        for (password, hash) in HASHES {
            assert_eq!(crypt(password.as_bytes(), hash).as_deref(), Some(*hash), "{password}");
        }
        for unknown in ["", "x", "$", "$2y$10$abc", "$none$j9T$x", "$5$rounds=x$a$", "$1$1234567é$"]
        {
            assert_eq!(crypt(b"x", unknown), None, "{unknown}");
        }
    }
}
