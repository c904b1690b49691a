//! Converts timestamps to calendar dates for logs, headers and `utime`.

use std::fmt::Write as _;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

/// The calendar, weekdays included, repeats after this many years and seconds.
const CYCLE_YEARS: i64 = 400;
const CYCLE_SECONDS: i64 = 146_097 * 86_400;

/// The directives that jiff formats as glibc does, and that are the same in every cycle.
const JIFF_DIRECTIVES: &str = "aAbBdDeghHIjklmMnpPRStTuUVwWy";

/// A moment in a time zone.
pub(crate) struct Date {
    seconds: i64,
    offset: i32,
    /// The local time, moved by whole cycles: jiff ends at the year 9999, but a sample can be any number.
    civil: DateTime,
    /// The years to add to those of `civil`.
    year_shift: i64,
}

/// Formats a Unix time as `Thu, 01 Jan 1970 00:00:00`, in UTC.
pub fn http_date(seconds: i64) -> String {
    Date::new(seconds, 0).http()
}

/// Formats a Unix time as `01/Jan/1970:00:00:00 +0000`.
pub fn log_date(seconds: i64) -> String {
    Date::new(seconds, 0).log_with_zone()
}

/// Formats a Unix time in UTC, with the directives of the converter `utime`.
pub fn utc_date(seconds: i64, format: &str) -> String {
    Date::new(seconds, 0).format(format, "GMT")
}

/// A format with the digits of these nanoseconds in place of `%N`, and the first three in place of `%3N`.
pub(crate) fn with_fraction(format: &str, nanos: i64) -> String {
    let digits = format!("{nanos:09}");
    let fill = |part: &str| {
        let whole = part.replace("%N", &digits);
        (1..=9).fold(whole, |text, count| text.replace(&format!("%{count}N"), &digits[..count]))
    };
    format.split("%%").map(fill).collect::<Vec<_>>().join("%%")
}

impl Date {
    /// The date of a Unix time, in a zone that is `offset` seconds ahead of UTC.
    pub(crate) fn new(seconds: i64, offset: i32) -> Self {
        let local = seconds.saturating_add(i64::from(offset));
        let in_cycle = Timestamp::from_second(local.rem_euclid(CYCLE_SECONDS));
        let civil = Offset::UTC.to_datetime(in_cycle.expect("it is between 1970 and 2370"));
        Self { seconds, offset, civil, year_shift: local.div_euclid(CYCLE_SECONDS) * CYCLE_YEARS }
    }

    fn year(&self) -> i64 {
        i64::from(self.civil.year()) + self.year_shift
    }

    /// `+0100`
    pub(crate) fn zone(&self) -> String {
        let mut out = String::with_capacity(5);
        self.push_zone(&mut out);
        out
    }

    fn push_zone(&self, out: &mut String) {
        let minutes = self.offset.abs() / 60;
        out.push(if self.offset < 0 { '-' } else { '+' });
        let _ = write!(out, "{:04}", minutes / 60 * 100 + minutes % 60);
    }

    /// `06/Feb/2009:12:14:14`
    pub(crate) fn log(&self) -> String {
        self.with_year("%d/%b/", ":%T")
    }

    /// `06/Feb/2009:12:14:14 +0100`
    pub(crate) fn log_with_zone(&self) -> String {
        let mut out = self.log() + " ";
        self.push_zone(&mut out);
        out
    }

    /// `Thu, 01 Jan 1970 00:00:00`, without ` GMT`.
    pub(crate) fn http(&self) -> String {
        self.with_year("%a, %d %b ", " %T")
    }

    /// Two formats with the year between them, in at least four digits.
    fn with_year(&self, before: &str, after: &str) -> String {
        let (before, after) = (self.civil.strftime(before), self.civil.strftime(after));
        let mut out = String::with_capacity(32);
        let _ = write!(out, "{before}{:04}{after}", self.year());
        out
    }

    /// Formats like strftime(3) in the locale `C`, and copies unknown directives. `zone` is the text of `%Z`.
    pub(crate) fn format(&self, format: &str, zone: &str) -> String {
        let mut out = String::with_capacity(format.len() * 2);
        let mut chars = format.chars();
        while let Some(c) = chars.next() {
            if c != '%' {
                out.push(c);
                continue;
            }
            let mut directive = chars.next();
            let unpadded = directive == Some('-');
            if unpadded {
                directive = chars.next();
            }
            let start = out.len();
            let _ = self.write_directive(directive.unwrap_or('%'), zone, &mut out);
            while unpadded && matches!(out.as_bytes()[start..], [b'0' | b' ', _, ..]) {
                out.remove(start);
            }
        }
        out
    }

    fn write_directive(&self, directive: char, zone: &str, out: &mut String) -> std::fmt::Result {
        let civil = self.civil;
        match directive {
            'Y' => write!(out, "{}", self.year()),
            'C' => write!(out, "{:02}", self.year() / 100),
            'G' => write!(out, "{}", i64::from(civil.iso_week_date().year()) + self.year_shift),
            'F' => write!(out, "{}{}", self.year(), civil.strftime("-%m-%d")),
            'c' => write!(out, "{} {}", civil.strftime("%a %b %e %T"), self.year()),
            'x' => self.write_directive('D', zone, out),
            'X' => self.write_directive('T', zone, out),
            'r' => write!(out, "{}", civil.strftime("%I:%M:%S %p")),
            's' => write!(out, "{}", self.seconds),
            'z' => out.write_str(&self.zone()),
            'Z' => out.write_str(zone),
            '%' => out.write_char('%'),
            _ if JIFF_DIRECTIVES.contains(directive) => {
                write!(out, "{}", civil.strftime(&[b'%', directive as u8]))
            }
            _ => write!(out, "%{directive}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected texts are those of GNU `date -u`.
    #[test]
    fn dates_before_1970_and_after_9999() {
        for (seconds, expected) in [
            (-1, "Wed Dec 31 23:59:59 1969|19|12/31/69|11:59:59 PM|1970 70 01|365"),
            (-11_644_473_600, "Mon Jan  1 00:00:00 1601|16|01/01/01|12:00:00 AM|1601 01 01|001"),
            (12_622_780_800, "Thu Jan  1 00:00:00 2370|23|01/01/70|12:00:00 AM|2370 70 01|001"),
            (
                1_797_501_455_000,
                "Fri Jul 21 23:43:20 58930|589|07/21/30|11:43:20 PM|58930 30 29|202",
            ),
        ] {
            assert_eq!(Date::new(seconds, 0).format("%c|%C|%x|%r|%G %g %V|%j", "GMT"), expected);
        }
    }

    #[test]
    fn the_offset_applies_to_the_date_but_not_to_the_unix_time() {
        let date = Date::new(0, -(3 * 3600 + 1800));
        assert_eq!(date.log_with_zone(), "31/Dec/1969:20:30:00 -0330");
        assert_eq!(date.format("%s %F %-I %Z", "NST"), "0 1969-12-31 8 NST");
    }

    #[test]
    fn unknown_directives_are_copied() {
        assert_eq!(Date::new(0, 0).format("%f %Q %é %%d %", "GMT"), "%f %Q %é %d %");
    }
}
