//! FIX (Financial Information eXchange): `tag=value` fields, each terminated by the byte 0x01.

const END: u8 = 1;

/// Parses all fields, in order. `None`: one is malformed.
fn fields(message: &[u8]) -> Option<Vec<(u32, &[u8])>> {
    let fields = message.strip_suffix(&[END])?.split(|&byte| byte == END);
    fields
        .map(|field| {
            let equal = field.iter().position(|&byte| byte == b'=')?;
            let tag = std::str::from_utf8(&field[..equal]).ok()?.parse().ok()?;
            Some((tag, &field[equal + 1..])).filter(|(_, value)| !value.is_empty())
        })
        .collect()
}

/// Whether the input starts with a complete message with a valid length and checksum. `None`: more input is needed.
pub(super) fn is_valid(message: &[u8]) -> Option<bool> {
    let mut fields = message.splitn(3, |&byte| byte == END);
    let (version, length, rest) = (fields.next(), fields.next(), fields.next());
    // The last field may be truncated.
    let begins = |field: Option<&[u8]>, with: &[u8], whole: bool| {
        field.is_none_or(|field| {
            let seen = if whole { with.len() } else { with.len().min(field.len()) };
            field.starts_with(&with[..seen])
        })
    };
    if !begins(version, b"8=FIX", length.is_some()) || !begins(length, b"9=", rest.is_some()) {
        return Some(false);
    }
    let (Some(length), Some(rest)) = (length, rest) else { return None };
    let body = std::str::from_utf8(&length[2..]).ok().and_then(|it| it.parse::<usize>().ok());
    let Some(body) = body else { return Some(false) };
    let trailing = rest.len().checked_sub(body.saturating_add(7))?;
    Some(is_whole(&message[..message.len() - trailing]))
}

fn is_whole(message: &[u8]) -> bool {
    const VERSIONS: [&[u8]; 6] =
        [b"FIX.4.0", b"FIX.4.1", b"FIX.4.2", b"FIX.4.3", b"FIX.4.4", b"FIXT.1.1"];
    let Some(fields) = fields(message) else { return false };
    let [(8, version), (9, length), (35, _), .., (10, sum)] = fields[..] else { return false };
    // The body length excludes the leading `8=…|9=…|` and the trailing `10=nnn|`.
    let before = version.len() + length.len() + 6;
    let Some(counted) = message.len().checked_sub(before + 7) else { return false };
    let all: u8 = message[..message.len() - 7].iter().fold(0, |sum, byte| sum.wrapping_add(*byte));
    VERSIONS.contains(&version)
        && length == counted.to_string().as_bytes()
        && sum == format!("{all:03}").as_bytes()
}

/// Parses a tag name or number.
pub(super) fn tag(name: &[u8]) -> Option<u32> {
    Some(match name {
        b"BeginString" => 8,
        b"BodyLength" => 9,
        b"CheckSum" => 10,
        b"MsgType" => 35,
        b"SenderCompID" => 49,
        b"TargetCompID" => 56,
        number => std::str::from_utf8(number).ok()?.parse().ok()?,
    })
}

/// The value of a field.
pub(super) fn value<'a>(message: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let tag = format!("{}=", tag(name)?);
    message.split(|&byte| byte == END).find_map(|field| field.strip_prefix(tag.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(body: &str, sum: u8) -> Vec<u8> {
        format!("8=FIX.4.4|9={}|{body}10={sum:03}|", body.len()).replace('|', "\x01").into_bytes()
    }

    #[test]
    fn length_and_checksum_are_validated() {
        let body = "35=A|49=ME|56=YOU|";
        let sum = (0..=255)
            .find(|sum| is_valid(&message(body, *sum)) == Some(true))
            .expect("a valid checksum");
        let good = message(body, sum);
        assert_eq!(value(&good, b"TargetCompID"), Some(&b"YOU"[..]));
        assert_eq!((value(&good, b"49"), value(&good, b"50")), (Some(&b"ME"[..]), None));
        for length in 0..good.len() {
            assert_eq!(is_valid(&good[..length]), None, "{length}");
        }
        assert_eq!(is_valid(&good.repeat(2)), Some(true));
        let mut wrong = vec![message(body, sum.wrapping_add(1)), [b"x", &good[..]].concat()];
        wrong.extend([message("49=ME|35=A|", 0), b"\x01".to_vec(), b"9=".to_vec()]);
        assert!(wrong.iter().all(|it| is_valid(it) == Some(false)));
    }
}
