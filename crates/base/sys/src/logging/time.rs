//! Formats local time without the C library's locale.

use std::cell::{Cell, RefCell};
use std::fmt::Display;

use jiff::civil::DateTime;

use crate::ffi::zeroed;

/// A local time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Local {
    /// The full year, such as 2026.
    pub year: i32,
    /// 1 to 12
    pub month: u8,
    /// 1 to 31
    pub day: u8,
    /// 0 to 23
    pub hour: u8,
    /// 0 to 59
    pub minute: u8,
    /// 0 to 60
    pub second: u8,
    /// Offset from UTC in minutes.
    pub offset: i32,
}

impl Local {
    /// Converts seconds since 1970.
    pub fn of(seconds: u64) -> Self {
        thread_local! {
            /// Caches the last second, because many lines are written in the same one.
            static LAST: Cell<Option<(u64, Local)>> = const { Cell::new(None) };
        }
        match LAST.get() {
            Some((last, local)) if last == seconds => local,
            _ => {
                let local = Self::find(seconds);
                LAST.set(Some((seconds, local)));
                local
            }
        }
    }

    fn find(seconds: u64) -> Self {
        let time = broken_down(seconds);
        let small = |value: i32| u8::try_from(value).unwrap_or(0);
        Self {
            year: time.tm_year + 1900,
            month: small(time.tm_mon + 1),
            day: small(time.tm_mday),
            hour: small(time.tm_hour),
            minute: small(time.tm_min),
            second: small(time.tm_sec),
            offset: i32::try_from(time.tm_gmtoff / 60).unwrap_or(0),
        }
    }

    /// Formats it with jiff's strftime directives. Years after 9999 appear as an earlier year with the same
    /// calendar, so use [`Self::year`] instead of `%Y`. A leap second appears as 59.
    pub fn strftime<'a>(&self, format: &'a str) -> impl Display + use<'a> {
        let year = if self.year > 9999 { 9600 + self.year % 400 } else { self.year };
        let [month, day, hour, minute, second] =
            [self.month, self.day, self.hour, self.minute, self.second.min(59)]
                .map(u8::cast_signed);
        let civil = DateTime::new(year as i16, month, day, hour, minute, second, 0);
        civil.unwrap_or_default().strftime(format)
    }
}

/// Reads the time zone, so that later calls need not open its file.
pub(crate) fn prepare() {
    broken_down(0);
}

/// Seconds since 1970 in local time, as `Sat Nov 21 12:01:20 2026`.
pub fn local_time(seconds: u64) -> String {
    let time = Local::find(seconds);
    format!("{} {}", time.strftime("%a %b %e %T"), time.year)
}

/// Microseconds since 1970 in local time, as `Sat Nov 21 12:01:20.242479 2026`.
pub fn local_time_micros(micros: u64) -> String {
    let time = Local::find(micros / 1_000_000);
    format!("{}.{:06} {}", time.strftime("%a %b %e %T"), micros % 1_000_000, time.year)
}

/// Seconds since 1970 in local time, in the format of RFC 3164: `Nov 21 12:01:20`.
pub fn syslog_time(seconds: u64) -> String {
    thread_local! {
        /// Caches the last second, because each line of an access log needs this text.
        static LAST: RefCell<Option<(u64, String)>> = const { RefCell::new(None) };
    }
    let format = || Local::of(seconds).strftime("%b %e %T").to_string();
    let cached = LAST.try_with(|last| {
        let mut last = last.borrow_mut();
        last.take_if(|(cached, _)| *cached != seconds);
        last.get_or_insert_with(|| (seconds, format())).1.clone()
    });
    // A thread can still log while its thread-local storage is destroyed.
    cached.unwrap_or_else(|_| format())
}

fn broken_down(seconds: u64) -> libc::tm {
    let seconds = seconds.try_into().unwrap_or(0);
    // SAFETY: a struct of integers and a pointer, for which null is valid.
    let mut time: libc::tm = unsafe { zeroed() };
    // SAFETY: pointers to live locals. (The C library reads TZ, but this program never calls `setenv`.)
    unsafe { libc::localtime_r(&raw const seconds, &raw mut time) };
    time
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_formats_match_keepalived() {
        // 2026-11-01 00:00:00 UTC, whatever the time zone here is.
        let text = local_time(1_793_491_200);
        assert_eq!(text.len(), "Sat Nov 21 12:01:20 2026".len(), "{text}");
        assert!(text.ends_with(" 2026"));
        assert!(["Sat Oct 31 ", "Sun Nov  1 "].iter().any(|day| text.starts_with(day)), "{text}");
        let (day, rest) = text.split_once(' ').unwrap();
        let stamp = rest.strip_suffix(" 2026").unwrap();
        assert_eq!(syslog_time(1_793_491_200), stamp);
        assert_eq!(syslog_time(1_793_491_201), format!("{}1", &stamp[..14]));
        let local = Local::of(1_793_491_200);
        assert_eq!(format!("{} {:2}", local.strftime("%b"), local.day), stamp[..6]);
        assert_eq!(
            format!("{:02}:{:02}:{:02}", local.hour, local.minute, local.second),
            stamp[7..]
        );
        assert_eq!(local_time_micros(1_793_491_200_000_042), format!("{day} {stamp}.000042 2026"));
    }
}
