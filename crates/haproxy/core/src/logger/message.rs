//! Forwarded log lines: parses both forms of syslog header, and rewrites a line in another format.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use haproxy_cfg::model::log::LineFormat;
use haproxy_cfg::model::section::{LogForward, SenderAsHost};
use sys::logging::Local;

use super::line::{iso, stamp};
use super::{Logger, level};

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
/// A number with more digits is not the length of a message.
const LENGTH_DIGITS: usize = 7;

/// Splits the first message off a stream: `LENGTH MESSAGE`, or up to a newline (RFC 6587). `None`: it is incomplete.
pub fn split_message(input: &[u8]) -> Option<(&[u8], &[u8])> {
    // A line may start with digits too, such as those of a date.
    let space = input.iter().take(LENGTH_DIGITS).take_while(|byte| byte.is_ascii_digit()).count();
    if space > 0 && input.get(space) == Some(&b' ') {
        let length: usize = std::str::from_utf8(&input[..space]).ok()?.parse().ok()?;
        return input[space + 1..].split_at_checked(length);
    }
    split_line(input)
}

/// Splits the first line off a stream that has no length prefixes.
pub fn split_line(input: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = input.iter().position(|&byte| byte == b'\n')?;
    Some((&input[..end], &input[end + 1..]))
}

/// A log line from another sender.
#[derive(Debug)]
pub struct Message<'a> {
    /// Facility and level, if the line has them.
    pub priority: Option<u8>,
    /// All that follows the priority.
    rest: &'a [u8],
    header: Header<'a>,
    /// The text after the header. An unrecognized header counts as text.
    text: &'a [u8],
    /// Replaces the host in the header.
    host_override: Option<String>,
}

/// A syslog header. Absent fields are empty.
#[derive(Debug, Default)]
struct Header<'a> {
    time: Time<'a>,
    host: &'a str,
    tag: &'a str,
    process: &'a str,
    /// `MSGID`
    kind: &'a str,
    /// Structured data.
    data: &'a str,
}

#[derive(Clone, Copy, Debug, Default)]
enum Time<'a> {
    #[default]
    Unknown,
    /// `Dec 17 09:57:46`, and the number of the month.
    Rfc3164(&'a str, u8),
    /// `2026-12-17T09:57:46Z`
    Iso(&'a str),
}

impl<'a> Message<'a> {
    /// Treats a whole line as text, without parsing a header.
    pub fn unparsed(mut line: &'a [u8]) -> Self {
        while let [rest @ .., b'\n' | b'\r' | 0] = line {
            line = rest;
        }
        Self {
            priority: None,
            rest: line,
            header: Header::default(),
            text: line,
            host_override: None,
        }
    }

    /// Parses a line. Any bytes are a valid message.
    pub fn read(line: &'a [u8]) -> Self {
        let whole = Self::unparsed(line);
        let line = whole.text;
        // The text may be in any encoding.
        let start = line.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let from = |rest: &str| &line[start.len() - rest.len()..];
        let found = start.strip_prefix('<').and_then(|it| it.split_once('>'));
        let Some((Ok(priority), rest)) = found.map(|(number, rest)| (number.parse(), rest)) else {
            return whole;
        };
        let found = Header::rfc5424(rest).or_else(|| Header::rfc3164(rest));
        let (header, text) = found.unwrap_or((Header::default(), rest));
        Self { priority: Some(priority), rest: from(rest), header, text: from(text), ..whole }
    }

    /// `option host`
    pub fn apply_host_option(&mut self, option: SenderAsHost, sender: IpAddr) {
        self.host_override = match (option, self.header.host) {
            (SenderAsHost::Replace, _) | (SenderAsHost::Fill | SenderAsHost::Append, "") => {
                Some(sender.to_string())
            }
            (SenderAsHost::Append, host) => Some(format!("{host},{sender}")),
            (SenderAsHost::Keep | SenderAsHost::Fill, _) => None,
        };
    }

    /// The line in this format. `now` is used if it has no timestamp.
    pub fn write(&self, format: LineFormat, priority: u8, now: Duration) -> Vec<u8> {
        let Header { time, host, tag, process, kind, data } = self.header;
        let host = self.host_override.as_deref().unwrap_or(host);
        // A line whose host was replaced cannot be forwarded verbatim, but it keeps its form.
        let is_rewritten = self.host_override.is_some() && self.priority.is_some();
        let has_header = self.text.len() < self.rest.len();
        let format = match (format, time) {
            (LineFormat::Default, Time::Iso(_) | Time::Unknown) if is_rewritten && has_header => {
                LineFormat::Rfc5424
            }
            (LineFormat::Default, _) if is_rewritten => LineFormat::Rfc3164,
            _ => format,
        };
        let rfc3164_header = |host: &str| {
            let space = if host.is_empty() { "" } else { " " };
            let name = match (tag, process) {
                ("", _) => String::new(),
                (_, "") => format!("{tag}: "),
                _ => format!("{tag}[{process}]: "),
            };
            format!("<{priority}>{} {host}{space}{name}", time.rfc3164(now))
        };
        let header = match format {
            LineFormat::Default if self.priority.is_none() => String::new(),
            LineFormat::Default if host.is_empty() && !tag.is_empty() => rfc3164_header(""),
            LineFormat::Default => return [format!("<{priority}>").as_bytes(), self.rest].concat(),
            LineFormat::Raw => String::new(),
            LineFormat::Short => format!("<{}>", priority % 8),
            LineFormat::Priority => format!("<{priority}>"),
            LineFormat::Timed => format!("<{}>{} ", priority % 8, time.iso(now)),
            LineFormat::Iso => format!("{} ", time.iso(now)),
            LineFormat::Local => rfc3164_header(""),
            LineFormat::Rfc3164 => rfc3164_header(if host.is_empty() { "localhost" } else { host }),
            LineFormat::Rfc5424 => {
                let words = [host, tag, process, kind, data];
                let words = words.map(|word| if word.is_empty() { "-" } else { word });
                format!("<{priority}>1 {} {} ", time.iso(now), words.join(" "))
            }
        };
        [header.as_bytes(), self.text].concat()
    }
}

impl<'a> Header<'a> {
    /// `1 TIME HOST TAG PROCESS KIND DATA `, and what follows it.
    fn rfc5424(line: &'a str) -> Option<(Self, &'a str)> {
        let nil_to_empty = |word: &'a str| if word == "-" { "" } else { word };
        let mut words = line.strip_prefix("1 ")?.splitn(6, ' ');
        let time = match words.next()? {
            "-" => Time::Unknown,
            time if time.is_ascii() && time.get(10..11) == Some("T") && time.len() >= 20 => {
                Time::Iso(time)
            }
            _ => return None,
        };
        let mut word = || words.next().map(nil_to_empty);
        let (host, tag, process, kind) = (word()?, word()?, word()?, word()?);
        let rest = words.next()?;
        let (data, text) = rest.split_at(end_of_data(rest)?);
        let text = if text.is_empty() { text } else { text.strip_prefix(' ')? };
        Some((Self { time, host, tag, process, kind, data: nil_to_empty(data) }, text))
    }

    /// `Dec 17 09:57:46 [HOST ][TAG[PROCESS]: ]`, and what follows it.
    fn rfc3164(line: &'a str) -> Option<(Self, &'a str)> {
        let (time, rest) = line.split_at_checked(15).filter(|(time, _)| time.is_ascii())?;
        let month = (1..).zip(MONTHS).find(|(_, name)| time.starts_with(name))?.0;
        let rest = rest.strip_prefix(' ').filter(|_| &time[9..10] == ":")?;
        let (host, rest) =
            rest.split_once(' ').filter(|(host, _)| !host.ends_with(':')).unwrap_or(("", rest));
        let named = rest
            .split_once(": ")
            .filter(|(name, _)| !name.is_empty() && !name.contains([' ', ':']));
        let (name, text) = named.unwrap_or(("", rest));
        let (tag, process) =
            name.strip_suffix(']').and_then(|it| it.split_once('[')).unwrap_or((name, ""));
        Some((
            Self { time: Time::Rfc3164(time, month), host, tag, process, ..Self::default() },
            text,
        ))
    }
}

/// The length of the structured data: `-`, or elements in brackets, in which `\` escapes the next character.
fn end_of_data(text: &str) -> Option<usize> {
    if !text.starts_with('[') {
        return text.starts_with('-').then_some(1);
    }
    let mut bytes = text.bytes().enumerate();
    loop {
        match bytes.next()? {
            (_, b'\\') => _ = bytes.next(),
            (at, b']') if !text[at + 1..].starts_with('[') => return Some(at + 1),
            _ => {}
        }
    }
}

impl Time<'_> {
    fn rfc3164(self, now: Duration) -> String {
        let of_iso = |time: &str| {
            let month = MONTHS.get(time[5..7].parse::<usize>().ok()?.checked_sub(1)?)?;
            Some(format!("{month} {:>2} {}", time[8..10].trim_start_matches('0'), &time[11..19]))
        };
        match self {
            Self::Unknown => stamp(now),
            Self::Rfc3164(time, _) => time.to_owned(),
            Self::Iso(time) => of_iso(time).unwrap_or_else(|| stamp(now)),
        }
    }

    fn iso(self, now: Duration) -> String {
        match self {
            Self::Unknown => iso(now),
            Self::Iso(time) => time.to_owned(),
            Self::Rfc3164(time, month) => {
                let today = Local::of(now.as_secs());
                let year = today.year - i32::from(month > today.month);
                // The zone is not known.
                format!("{year}-{month:02}-{:0>2}T{}-00:00", time[4..6].trim_start(), &time[7..])
            }
        }
    }
}

impl Logger {
    /// Forwards a received line, verbatim or in each target's format.
    pub fn forward(&self, section: &LogForward, sender: Option<IpAddr>, line: &[u8]) {
        self.received().fetch_add(1, Ordering::Relaxed);
        let mut message =
            if section.unparsed { Message::unparsed(line) } else { Message::read(line) };
        if let Some(sender) = sender {
            message.apply_host_option(section.host, sender.to_canonical());
        }
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        for target in self.sampled(section.targets.iter()) {
            let priority = message.priority.unwrap_or(target.facility * 8 + level::INFO);
            if priority % 8 > target.level {
                continue;
            }
            let priority = priority / 8 * 8 + (priority % 8).max(target.min_level);
            let mut line = message.write(target.format, priority, now);
            line.truncate(target.length);
            line.push(b'\n');
            self.send(&target.sink, &line, message.text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_framed_by_lengths_or_newlines() {
        assert_eq!(split_message(b"5 a\nbcdrest"), Some((&b"a\nbcd"[..], &b"rest"[..])));
        assert_eq!(split_message(b"<14>a\n"), Some((&b"<14>a"[..], &b""[..])));
        assert_eq!(split_message(b"10 short"), None);
        assert_eq!(split_message(b"<14>a"), None);
    }

    #[test]
    fn digits_that_are_not_a_length_start_a_line() {
        for line in ["2026-12-17 text", "192.0.2.1 - -", "12", "1797501466 text"] {
            let input = format!("{line}\n<14>a b\n");
            assert_eq!(split_message(input.as_bytes()), Some((line.as_bytes(), &b"<14>a b\n"[..])));
        }
        assert_eq!(split_message(b"12"), None);
    }

    #[test]
    fn a_truncated_or_damaged_header_can_be_written_in_each_format() {
        use LineFormat::{Default, Iso, Local, Priority, Raw, Rfc3164, Rfc5424, Short, Timed};
        let new = r#"<14>1 2026-12-07T09:57:46Z host tag 7 id [a b="\]"][c] text"#;
        for line in [new, "<14>Dec  7 09:57:46 host tag[7]: text"].map(str::as_bytes) {
            for (before, after) in (0..line.len()).map(|at| (&line[..at], &line[at + 1..])) {
                for damage in [&b""[..], b" ", b"0", b"\\", b"]", b"\xff", "é".as_bytes()] {
                    let line = [before, damage, after].concat();
                    for format in
                        [Iso, Local, Priority, Raw, Rfc3164, Rfc5424, Short, Timed, Default]
                    {
                        Message::read(before).write(format, 14, Duration::ZERO);
                        let written = Message::read(&line).write(format, 14, Duration::ZERO);
                        assert!(after.len() < 4 || written.ends_with(b"text"), "{line:?}");
                    }
                }
            }
        }
    }
}
