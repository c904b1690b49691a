//! HTTP dates: `Sun, 06 Nov 1994 08:49:37 GMT`.

use std::time::{Duration, UNIX_EPOCH};

/// The last second of the year 9999.
const LATEST: u64 = 253_402_300_799;

/// Formats a Unix time for `Date`, `Expires` and `Last-Modified`. Times after the year 9999 are clamped.
pub fn text(seconds: u64) -> Vec<u8> {
    httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds.min(LATEST))).into_bytes()
}

/// Parses a date in any of HTTP's formats into a Unix time.
pub fn read(text: &[u8]) -> Option<u64> {
    let date = httpdate::parse_http_date(std::str::from_utf8(text).ok()?).ok()?;
    Some(date.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_dates() {
        for (second, expected) in [
            (0, "Thu, 01 Jan 1970 00:00:00 GMT"),
            (784_111_777, "Sun, 06 Nov 1994 08:49:37 GMT"),
            (951_782_400, "Tue, 29 Feb 2000 00:00:00 GMT"),
            (951_868_800, "Wed, 01 Mar 2000 00:00:00 GMT"),
            (1_709_251_199, "Thu, 29 Feb 2024 23:59:59 GMT"),
            (4_107_542_400, "Mon, 01 Mar 2100 00:00:00 GMT"),
            (253_402_300_799, "Fri, 31 Dec 9999 23:59:59 GMT"),
        ] {
            assert_eq!(std::str::from_utf8(&text(second)), Ok(expected));
            assert_eq!(read(expected.as_bytes()), Some(second));
        }
        assert_eq!(text(u64::MAX), text(LATEST));
        assert_eq!(read(b"Sunday, 06-Nov-94 08:49:37 GMT"), Some(784_111_777));
        assert_eq!([&b""[..], b"0", b"-1", b"soon", b"\xff"].map(read), [None; 5]);
    }
}
