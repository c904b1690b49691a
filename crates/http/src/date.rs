//! HTTP dates: `Sun, 06 Nov 1994 08:49:37 GMT`.

/// A date in the form of `Date`, `Expires` and `Last-Modified`.
pub type Text = [u8; 29];

/// The text for a second after 1970, until the year 9999.
pub fn text(seconds: u64) -> Text {
    const DAYS: &[u8; 21] = b"ThuFriSatSunMonTueWed";
    const MONTHS: &[u8; 36] = b"JanFebMarAprMayJunJulAugSepOctNovDec";
    let (days, second) = (seconds / 86400, seconds % 86400);
    let (year, month, day) = civil(days as i64);
    let (year, day) = (year as u64, day as u64);
    let mut text = *b"Thu, 01 Jan 1970 00:00:00 GMT";
    let weekday = (days % 7) as usize * 3;
    text[..3].copy_from_slice(&DAYS[weekday..weekday + 3]);
    two(&mut text, 5, day);
    let name = (month as usize - 1) * 3;
    text[8..11].copy_from_slice(&MONTHS[name..name + 3]);
    two(&mut text, 12, year / 100);
    two(&mut text, 14, year);
    two(&mut text, 17, second / 3600);
    two(&mut text, 20, second / 60 % 60);
    two(&mut text, 23, second % 60);
    text
}

/// The second after 1970 that a date tells, in any of the forms that HTTP has had.
pub fn read(text: &[u8]) -> Option<u64> {
    let date = httpdate::parse_http_date(std::str::from_utf8(text).ok()?).ok()?;
    Some(date.duration_since(std::time::UNIX_EPOCH).ok()?.as_secs())
}

fn two(text: &mut Text, at: usize, number: u64) {
    text[at] = b'0' + (number / 10 % 10) as u8;
    text[at + 1] = b'0' + (number % 10) as u8;
}

/// Year, month and day of a day after 1970-01-01. Counted from March, so that the leap day is the
/// last of its year; 400 years have 146,097 days.
pub fn civil(days: i64) -> (i64, i64, i64) {
    let days = days + 719_468;
    let (era, day) = (days.div_euclid(146_097), days.rem_euclid(146_097));
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let (month, next) = if month < 10 { (month + 3, 0) } else { (month - 9, 1) };
    (era * 400 + year + next, month, day)
}

/// The date of now, written once a second.
#[derive(Clone, Debug)]
pub struct Cached {
    second: u64,
    text: Text,
}

impl Default for Cached {
    fn default() -> Self {
        Self { second: 0, text: text(0) }
    }
}

impl Cached {
    /// The text for this second after 1970.
    pub fn at(&mut self, second: u64) -> &Text {
        if second != self.second {
            *self = Self { second, text: text(second) };
        }
        &self.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_dates() {
        let mut cached = Cached::default();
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
            assert_eq!(cached.at(second), expected.as_bytes());
            assert_eq!(read(expected.as_bytes()), Some(second));
        }
        assert_eq!(read(b"Sunday, 06-Nov-94 08:49:37 GMT"), Some(784_111_777));
        assert_eq!([&b""[..], b"0", b"-1", b"soon", b"\xff"].map(read), [None; 5]);
    }
}
