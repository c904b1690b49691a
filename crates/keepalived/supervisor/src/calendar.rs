//! Dates and times of day as seconds since 1970.

use jiff::civil::{Date, date};
use sys::logging::Local;

/// The Unix time of a UTC date and the seconds since midnight. As in mktime(3), a day past the end of the month
/// continues in the next one. An invalid month, or a year after 9999, gives a time before 1970.
pub(crate) fn at_utc(year: i64, month: u64, day: u64, time: u64) -> i64 {
    let first = || Date::new(year.try_into().ok()?, month.try_into().ok()?, 1).ok();
    let start = first().unwrap_or(Date::MIN).duration_since(date(1970, 1, 1)).as_secs();
    start + ((day - 1) * 86_400 + time).cast_signed()
}

/// Like `at_utc`, for a local time.
pub fn at_local(year: i64, month: u64, day: u64, time: u64) -> Option<u64> {
    let utc = at_utc(year, month, day, time);
    // The UTC offset depends on the result. The first estimate is wrong only near a change of the offset.
    let offset = |at: i64| i64::from(Local::of(u64::try_from(at).unwrap_or(0)).offset) * 60;
    let near = utc - offset(utc);
    u64::try_from(utc - offset(near)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_past_the_end_of_the_month_continues_in_the_next() {
        assert_eq!(at_utc(2024, 3, 1, 60), 1_709_251_260);
        assert_eq!(at_utc(2024, 2, 30, 60), 1_709_251_260);
        assert_eq!(at_utc(9999, 12, 31, 86_399), 253_402_300_799);
    }
}
