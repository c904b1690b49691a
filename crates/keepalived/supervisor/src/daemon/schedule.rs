//! `reload_time_file`: a file that holds the time of the next reload, so that several nodes can reload simultaneously.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use notify::FileWatch;
use sys::event_loop::{Interest, Token};
use sys::logging::{Local, local_time};

use super::Supervisor;
use crate::calendar::{at_local, at_utc};

/// Event loop token: the file has changed.
pub(super) const RELOAD_TIME: Token = Token(7);

/// The longest single wait, because the wall clock may be set meanwhile.
const MAX_WAIT: Duration = Duration::from_secs(10);
const DAY: u64 = 24 * 3600;

/// `reload_time_file` and `reload_repeat`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReloadTime {
    pub(crate) file: PathBuf,
    /// The file is kept after the reload, and a time without a date applies every day.
    pub(crate) repeat: bool,
}

/// The next reload.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// The settings, and the subscription to changes of the file.
    watched: Option<(ReloadTime, Option<FileWatch>)>,
    /// Seconds since 1970.
    at: Option<u64>,
}

impl Schedule {
    /// When [`Supervisor::reload_if_scheduled`] is due, on the event loop's clock.
    pub(super) fn poll_timeout(&self, now: u64) -> Option<u64> {
        let left = Duration::from_secs(self.at?).saturating_sub(sys::clock::unix_now());
        Some(now + left.min(MAX_WAIT).as_nanos() as u64)
    }
}

impl Supervisor {
    /// Applies the settings of a new configuration, and reads the file.
    pub(super) fn watch_reload_time(&mut self) {
        let wanted = &self.settings.reload_time;
        if self.schedule.watched.as_ref().map(|(current, _)| current) != wanted.as_ref() {
            if let Some((_, Some(watch))) = self.schedule.watched.take() {
                let _ = self.events.deregister(&watch);
            }
            self.schedule.watched = wanted.clone().map(|wanted| {
                let watch = FileWatch::new().and_then(|mut watch| {
                    watch.watch([wanted.file.as_path()].into_iter());
                    self.events.register(&watch, RELOAD_TIME, Interest::Readable)?;
                    Ok(watch)
                });
                let watch = watch.map_err(|error| {
                    log::warn!(
                        "reload_time_file: cannot watch the file, so changes are noticed only at \
                         a reload: {error}"
                    );
                });
                (wanted, watch.ok())
            });
        }
        self.read_reload_time();
    }

    /// Rereads the file if it has changed.
    pub(super) fn handle_reload_time_change(&mut self) {
        let watch = self.schedule.watched.as_mut().and_then(|(_, watch)| watch.as_mut());
        if watch.is_some_and(|watch| !watch.changed().is_empty()) {
            self.read_reload_time();
        }
    }

    fn read_reload_time(&mut self) {
        let Some((ReloadTime { file, .. }, _)) = &self.schedule.watched else {
            self.schedule.at = None;
            return;
        };
        let at = match first_line(file) {
            Ok(line) => {
                let at = next(&line, sys::clock::unix_now().as_secs());
                if at.is_none() {
                    log::warn!(
                        "{}: `{}` is not a future time: expected HH:MM:SS or YYYY-MM-DD \
                         HH:MM:SS, with a trailing Z for UTC",
                        file.display(),
                        line.escape_debug(),
                    );
                }
                at
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                log::warn!("reload_time_file: {}: {error}", file.display());
                None
            }
        };
        if at == self.schedule.at {
            return;
        }
        match at {
            Some(at) => log::info!("Reload scheduled for {}", local_time(at)),
            None => log::info!("Scheduled reload cancelled"),
        }
        self.schedule.at = at;
    }

    /// Reloads if the scheduled time has come.
    pub(super) fn reload_if_scheduled(&mut self) {
        if self.stopping || self.schedule.at.is_none_or(|at| sys::clock::unix_now().as_secs() < at)
        {
            return;
        }
        self.schedule.at = None;
        let Some((ReloadTime { file, repeat }, _)) = &self.schedule.watched else { return };
        self.reload_requester = Some(format!("reload_time_file {}", file.display()));
        if !repeat && let Err(error) = std::fs::remove_file(file) {
            log::warn!("reload_time_file: cannot remove {}: {error}", file.display());
        }
        self.reload();
        self.read_reload_time();
    }
}

fn first_line(file: &Path) -> io::Result<String> {
    const MAX_BYTES: usize = 64;
    let text = sys::fsafe::read_text(file)?;
    let start = String::from_utf8_lossy(&text[..text.len().min(MAX_BYTES)]);
    Ok(start.lines().next().unwrap_or_default().to_owned())
}

/// The first time after `now` that matches the text, in seconds since 1970.
fn next(text: &str, now: u64) -> Option<u64> {
    let (text, utc) = text.strip_suffix('Z').map_or((text, false), |text| (text, true));
    let at = |year: i64, month: u64, day: u64, time: u64| match utc {
        true => u64::try_from(at_utc(year, month, day, time)).ok(),
        false => at_local(year, month, day, time),
    };
    if let Some((date, time)) = text.split_once(' ') {
        let (year, date) = date.split_once('-')?;
        let year = match year.len() {
            2 => 2000 + number(year)?,
            4 => number(year)?,
            _ => return None,
        };
        let (month, day) = date.split_once('-')?;
        let (month, day) = (two_digits(month, 1..=12)?, two_digits(day, 1..=31)?);
        return at(year.cast_signed(), month, day, time_of_day(time)?).filter(|at| *at > now);
    }
    let time = time_of_day(text)?;
    if utc {
        let today = now - now % DAY + time;
        return Some(if today > now { today } else { today + DAY });
    }
    // 24 hours after noon is always on the next day, even if a day has 23 or 25 hours.
    let today = Local::of(now);
    let noon = at_local(today.year.into(), today.month.into(), today.day.into(), DAY / 2)?;
    [today, Local::of(noon + DAY)]
        .iter()
        .filter_map(|day| at_local(day.year.into(), day.month.into(), day.day.into(), time))
        .find(|at| *at > now)
}

/// `HH:MM:SS`
fn time_of_day(text: &str) -> Option<u64> {
    let (hour, rest) = text.split_once(':')?;
    let (minute, second) = rest.split_once(':')?;
    let (hour, minute) = (two_digits(hour, 0..=23)?, two_digits(minute, 0..=59)?);
    Some(hour * 3600 + minute * 60 + two_digits(second, 0..=59)?)
}

fn two_digits(text: &str, range: std::ops::RangeInclusive<u64>) -> Option<u64> {
    number(text).filter(|value| text.len() == 2 && range.contains(value))
}

fn number(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-24 02:40:11 UTC
    const NOW: u64 = 1_798_080_011;

    #[test]
    fn times_are_parsed_as_in_keepalived() {
        for (text, after) in [
            ("02:40:12Z", Some(1)),
            ("02:40:11Z", Some(DAY)),
            ("00:00:00Z", Some(DAY - 2 * 3600 - 40 * 60 - 11)),
            ("2026-12-24 02:41:11Z", Some(60)),
            ("26-12-25 02:40:11Z", Some(DAY)),
            ("2027-01-01 00:00:00Z", Some(8 * DAY - 2 * 3600 - 40 * 60 - 11)),
            ("2026-12-24 02:40:11Z", None),
            ("2026-12-24  03:00:00Z", None),
            (" 03:00:00Z", None),
            ("3:00:00Z", None),
            ("03:00Z", None),
            ("24:00:00Z", None),
            ("2026-13-01 00:00:00Z", None),
            ("126-12-25 00:00:00Z", None),
            ("+3:00:00Z", None),
            ("", None),
        ] {
            assert_eq!(next(text, NOW), after.map(|after| NOW + after), "{text:?}");
        }
    }

    #[test]
    fn time_without_z_is_local() {
        for ahead in [1, 3600, DAY - 1] {
            let Local { year, month, day, hour, minute, second, .. } = Local::of(NOW + ahead);
            let time = format!("{hour:02}:{minute:02}:{second:02}");
            assert_eq!(next(&time, NOW), Some(NOW + ahead), "{time}");
            let text = format!("{year}-{month:02}-{day:02} {time}");
            assert_eq!(next(&text, NOW), Some(NOW + ahead), "{text}");
        }
    }
}
