//! Converts between Unix time and the times of certificates (RFC 5280, section 4.1.2.5).

use jiff::SignedDuration;
use jiff::civil::{DateTime, datetime};
use rustls::pki_types::UnixTime;

use crate::der::{GENERALIZED_TIME, UTC_TIME, encode};

// `jiff::Timestamp` ends before 99991231235959Z, which means "no expiry".
const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);

/// The Unix time of `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ`. `None` for any other form, as in OpenSSL's
/// path validation.
pub fn seconds(time: &[u8]) -> Option<i64> {
    let digits = time.strip_suffix(b"Z").filter(|it| it.iter().all(u8::is_ascii_digit))?;
    let (year, rest) = digits.split_last_chunk::<10>()?;
    let pair = |digits: &[u8], at: usize| (digits[at] - b'0') * 10 + (digits[at + 1] - b'0');
    let year = match year.len() {
        2 if pair(year, 0) < 50 => 2000 + i16::from(pair(year, 0)),
        2 => 1900 + i16::from(pair(year, 0)),
        4 => 100 * i16::from(pair(year, 0)) + i16::from(pair(year, 2)),
        _ => return None,
    };
    let [month, day, hour, minute, second] = [0, 2, 4, 6, 8].map(|at| pair(rest, at).cast_signed());
    let time = DateTime::new(year, month, day, hour, minute, second, 0).ok()?;
    Some(time.duration_since(EPOCH).as_secs())
}

pub(crate) fn unix_seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Encodes a Unix time: as a UTCTime until 2049, then as a GeneralizedTime.
pub(crate) fn to_der(seconds: u64) -> Vec<u8> {
    let time =
        EPOCH.saturating_add(SignedDuration::from_secs(seconds.try_into().unwrap_or(i64::MAX)));
    let (year, month, day) = (time.year(), time.month(), time.day());
    let (hour, minute, second) = (time.hour(), time.minute(), time.second());
    let text = format!("{year}{month:02}{day:02}{hour:02}{minute:02}{second:02}Z");
    match year {
        ..2050 => encode(UTC_TIME, &[&text.as_bytes()[2..]]),
        _ => encode(GENERALIZED_TIME, &[text.as_bytes()]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_are_parsed() {
        assert_eq!(seconds(b"700101000000Z"), Some(0));
        assert_eq!(seconds(b"20240229120000Z"), Some(1_709_208_000));
        assert_eq!(seconds(b"500421185942Z"), Some(-621_579_618));
        assert_eq!(seconds(b"491231235959Z"), Some(2_524_607_999));
        assert_eq!(seconds(b"99991231235959Z"), Some(253_402_300_799));
        assert_eq!(seconds(b"4912312359Z"), None);
        assert_eq!(seconds(b"230229000000Z"), None);
    }

    #[test]
    fn the_form_changes_in_2050() {
        assert_eq!(to_der(2_524_607_999), b"\x17\x0d491231235959Z");
        assert_eq!(to_der(2_524_608_000), b"\x18\x0f20500101000000Z");
    }
}
