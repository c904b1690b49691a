//! Dates and times of day as seconds since 1970.

use sys::logging::Local;

/// Of a time in UTC: a date, and seconds since midnight.
pub(crate) fn at_utc(year: i64, month: u64, day: u64, time: u64) -> i64 {
    // The year begins in March, so that the leap day is its last.
    let year = if month <= 2 { year - 1 } else { year };
    let month = (month + 9) % 12;
    let days = 365 * year + year / 4 - year / 100 + year / 400;
    let of_year = (153 * month + 2) / 5 + day - 1;
    (days + of_year.cast_signed() - 719_468) * 86_400 + time.cast_signed()
}

/// The same of a local time.
pub(crate) fn at_local(year: i64, month: u64, day: u64, time: u64) -> Option<u64> {
    let utc = at_utc(year, month, day, time);
    // The offset from UTC is that of the result: one look is wrong only beside a change.
    let offset = |at: i64| i64::from(Local::of(u64::try_from(at).unwrap_or(0)).offset) * 60;
    let near = utc - offset(utc);
    u64::try_from(utc - offset(near)).ok()
}
