//! The header of a log line in each `format`, and the messages that have no configurable format.

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::log::{LineFormat, Target};
use sample::inputs::Connection;
use sample::record::Record;
use sys::logging::Local;

/// How the process identifies itself in logs.
#[derive(Debug)]
pub(super) struct Identity {
    /// The process id, cached to save a system call.
    process: u32,
    /// `log-tag`
    tag: Option<String>,
    /// `log-send-hostname`
    host: Option<String>,
}

impl Default for Identity {
    fn default() -> Self {
        Self::new(None, None)
    }
}

impl Identity {
    pub(super) fn new(tag: Option<String>, host: Option<String>) -> Self {
        Self { process: std::process::id(), tag, host }
    }

    /// Writes the header that precedes the message.
    pub(super) fn write_header(
        &self,
        line: &mut Vec<u8>,
        target: &Target,
        level: u8,
        tag: Option<&str>,
        now: Duration,
        structured: &[u8],
    ) {
        let priority = u32::from(target.facility) * 8 + u32::from(level);
        let tag = tag.or(self.tag.as_deref()).unwrap_or("haproxy");
        let pid = self.process;
        if let LineFormat::Default | LineFormat::Local | LineFormat::Rfc3164 = target.format {
            let host = match target.format {
                LineFormat::Default => self.host.as_deref(),
                LineFormat::Rfc3164 => self.host.as_deref().or(Some("localhost")),
                _ => None,
            };
            let number = |value: u32, line: &mut Vec<u8>| sample::decimal(value.into(), line);
            line.push(b'<');
            number(priority, line);
            line.push(b'>');
            line.extend_from_slice(stamp(now).as_bytes());
            line.push(b' ');
            if let Some(host) = host {
                line.extend_from_slice(host.as_bytes());
                line.push(b' ');
            }
            line.extend_from_slice(tag.as_bytes());
            line.push(b'[');
            number(pid, line);
            return line.extend_from_slice(b"]: ");
        }
        let mut text = String::with_capacity(96);
        // Writing to a string cannot fail.
        let _ = match target.format {
            LineFormat::Raw | LineFormat::Default | LineFormat::Local | LineFormat::Rfc3164 => {
                Ok(())
            }
            LineFormat::Short => write!(text, "<{level}>"),
            LineFormat::Priority => write!(text, "<{priority}>"),
            LineFormat::Timed => write!(text, "<{level}>{} ", iso(now)),
            LineFormat::Iso => write!(text, "{} ", iso(now)),
            LineFormat::Rfc5424 => {
                let host = self.host.as_deref().unwrap_or("-");
                write!(text, "<{priority}>1 {} {host} {tag} {pid} - ", iso(now))
            }
        };
        line.extend_from_slice(text.as_bytes());
        if target.format == LineFormat::Rfc5424 {
            line.extend_from_slice(if structured.is_empty() { b"-" } else { structured });
            line.push(b' ');
        }
    }
}

/// `Dec 17 09:57:46`
pub(super) fn stamp(now: Duration) -> String {
    sys::logging::syslog_time(now.as_secs())
}

/// `2026-12-17T09:57:46.985566+00:00`
pub(super) fn iso(now: Duration) -> String {
    let Local { year, month, day, hour, minute, second, offset } = Local::of(now.as_secs());
    let micros = now.subsec_micros();
    let sign = if offset < 0 { '-' } else { '+' };
    let (hours, minutes) = (offset.abs() / 60, offset.abs() % 60);
    format!(
        "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{micros:06}{sign}{hours:02}:{minutes:02}"
    )
}

/// `17/Dec/2026:09:57:46.984`
pub fn accept_date(time: SystemTime) -> String {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let local = Local::of(since.as_secs());
    format!("{}.{:03}", local.strftime("%d/%b/%Y:%T"), since.subsec_millis())
}

/// The line of a proxy without a log format.
pub(super) fn connect(proxy: &Proxy, record: &Record) -> String {
    let mut text = String::from("Connect from ");
    super::address(&mut text, record.client);
    text.push_str(" to ");
    super::address(&mut text, record.frontend_address);
    let _ = write!(text, " ({}/{})", proxy.name, super::mode_name(proxy.mode));
    text
}

/// The line of a connection that never became a session.
pub(super) fn refused(record: &Record, client: &Connection, reason: &str) -> String {
    let mut text = String::new();
    super::address(&mut text, record.client);
    let _ = write!(text, " [{}] {}/", accept_date(record.accepted), record.frontend);
    let _ = match &client.listener_name {
        None => write!(text, "{}", client.listener),
        Some(name) => write!(text, "{name}"),
    };
    let _ = write!(text, ": {reason}");
    text
}

#[cfg(test)]
mod tests {
    use haproxy_cfg::model::log::Sink;

    use super::*;

    fn header(
        format: LineFormat,
        tag: Option<&str>,
        host: Option<&str>,
        structured: &str,
    ) -> String {
        let target = Target {
            sink: Sink::Descriptor(1),
            length: 1024,
            format,
            sample: None,
            facility: 16,
            level: 7,
            min_level: 0,
            profile: None,
        };
        let identity = Identity::new(None, host.map(str::to_owned));
        let mut line = Vec::new();
        let now = Duration::new(1_797_501_466, 985_566_000);
        identity.write_header(&mut line, &target, 6, tag, now, structured.as_bytes());
        // With its delimiters: a small process id also occurs in the date.
        let (line, pid) = (String::from_utf8(line).unwrap(), std::process::id());
        line.replace(&format!("[{pid}]"), "[PID]").replace(&format!(" {pid} "), " PID ")
    }

    /// Observed in HAProxy 2.6.12 with one `log` line for each format; the hour depends on the zone.
    #[test]
    fn each_format_has_the_header_that_haproxy_writes() {
        let local = header(LineFormat::Local, None, None, "");
        assert!(local.starts_with("<134>Dec 1") && local.ends_with(" haproxy[PID]: "), "{local}");
        let iso = header(LineFormat::Iso, None, None, "");
        assert!(iso.starts_with("2026-12-1") && iso.contains(":46.985566"), "{iso}");
        assert_eq!(iso.len(), "2026-12-17T09:57:46.985585+00:00 ".len());
        assert!(header(LineFormat::Rfc3164, None, None, "").ends_with(" localhost haproxy[PID]: "));
        assert!(header(LineFormat::Rfc3164, Some("t"), Some("h"), "").ends_with(" h t[PID]: "));
        assert!(header(LineFormat::Default, None, Some("h"), "").ends_with(" h haproxy[PID]: "));
        assert_eq!(header(LineFormat::Local, None, Some("h"), ""), local);
        assert_eq!(header(LineFormat::Priority, None, None, ""), "<134>");
        assert_eq!(header(LineFormat::Short, None, None, ""), "<6>");
        assert_eq!(header(LineFormat::Timed, None, None, ""), format!("<6>{iso}"));
        assert_eq!(header(LineFormat::Raw, None, None, ""), "");
        assert_eq!(
            header(LineFormat::Rfc5424, None, None, ""),
            format!("<134>1 {iso}- haproxy PID - - ")
        );
        assert_eq!(
            header(LineFormat::Rfc5424, Some("tagg"), None, "[a@1 b=\"200\"]"),
            format!("<134>1 {iso}- tagg PID - [a@1 b=\"200\"] ")
        );
    }
}
