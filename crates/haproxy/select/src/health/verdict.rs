//! Check results, with HAProxy's status codes: `L4OK`, `L7STS`, …

use std::fmt::{self, Write as _};
use std::io;
use std::time::Duration;

use super::Outcome;

/// The status of a completed check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Status {
    /// There were too many errors in traffic (`observe`).
    Traffic,
    /// The agent replied without reporting up or down.
    Checked,
    /// Our own socket failed, or the connection broke within the check.
    SocketError,
    /// Connected.
    L4Ok,
    /// The connection timed out.
    L4Timeout,
    /// Refused or unreachable.
    L4Connection,
    /// The TLS handshake succeeded.
    L6Ok,
    /// The TLS handshake timed out.
    L6Timeout,
    /// The TLS handshake failed.
    L6Response,
    /// The response timed out.
    L7Timeout,
    /// The response is invalid for the protocol, or lacks the expected content.
    L7Response,
    /// The expected response arrived.
    L7Ok,
    /// The server responded that it accepts no new clients.
    L7Conditional,
    /// The response has an error status.
    L7Status,
    /// The command of `external-check` failed.
    ProcessError,
    /// The command timed out.
    ProcessTimeout,
    /// The command succeeded.
    ProcessOk,
}

const PASSED: Option<Outcome> = Some(Outcome::Passed);
const STOPPING: Option<Outcome> = Some(Outcome::Stopping);
const FAILED: Option<Outcome> = Some(Outcome::Failed);

/// In the order of [`Status`]: the name in the statistics (`check_status`), the number in `show servers state`, the
/// text in logs (`check_desc`), the outcome, and whether it has a response code (HTTP, SMTP, …).
static ROWS: [(&str, u8, &str, Option<Outcome>, bool); 17] = [
    ("HANA", 4, "Health analyze", FAILED, false),
    ("CHECKED", 3, "No status change", None, false),
    ("SOCKERR", 5, "Socket error", FAILED, false),
    ("L4OK", 6, "Layer4 check passed", PASSED, false),
    ("L4TOUT", 7, "Layer4 timeout", FAILED, false),
    ("L4CON", 8, "Layer4 connection problem", FAILED, false),
    ("L6OK", 9, "Layer6 check passed", PASSED, false),
    ("L6TOUT", 10, "Layer6 timeout", FAILED, false),
    ("L6RSP", 11, "Layer6 invalid response", FAILED, false),
    ("L7TOUT", 12, "Layer7 timeout", FAILED, false),
    ("L7RSP", 13, "Layer7 invalid response", FAILED, false),
    ("L7OK", 15, "Layer7 check passed", PASSED, true),
    ("L7OKC", 16, "Layer7 check conditionally passed", STOPPING, true),
    ("L7STS", 17, "Layer7 wrong status", FAILED, true),
    ("PROCERR", 18, "External check error", FAILED, true),
    ("PROCTOUT", 19, "External check timeout", FAILED, true),
    ("PROCOK", 20, "External check passed", PASSED, true),
];

impl Status {
    /// The statuses that `ok-status`, `error-status` and `tout-status` accept.
    const NAMED: [Self; 11] = [
        Self::L4Ok,
        Self::L4Timeout,
        Self::L4Connection,
        Self::L6Ok,
        Self::L6Timeout,
        Self::L6Response,
        Self::L7Timeout,
        Self::L7Response,
        Self::L7Ok,
        Self::L7Conditional,
        Self::L7Status,
    ];

    /// The name in the statistics (`check_status`).
    pub fn code(self) -> &'static str {
        ROWS[self as usize].0
    }

    /// The inverse of [`Self::code`], for `ok-status`, `error-status` and `tout-status`.
    pub fn named(code: &str) -> Option<Self> {
        Self::NAMED.into_iter().find(|status| status.code() == code)
    }

    /// The number in `show servers state`.
    pub fn number(self) -> u8 {
        ROWS[self as usize].1
    }

    /// The description in logs (`check_desc`).
    pub fn text(self) -> &'static str {
        ROWS[self as usize].2
    }

    /// The effect on the server's health. `None`: no effect.
    pub fn outcome(self) -> Option<Outcome> {
        ROWS[self as usize].3
    }

    /// Whether it has a response code (HTTP, SMTP, …), which is shown even if it is 0.
    pub fn has_code(self) -> bool {
        ROWS[self as usize].4
    }
}

/// The outcome of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub status: Status,
    /// The response code, or 0.
    pub code: i64,
    /// Details from the server, the operating system or the configuration. Often empty.
    pub info: String,
    /// The length of the start of `info` that quotes neither a server nor the configuration.
    pub public: usize,
    pub took: Duration,
}

impl Verdict {
    /// A verdict without details. The duration is filled in at the end of the check.
    pub fn new(status: Status) -> Self {
        Self { status, code: 0, info: String::new(), public: 0, took: Duration::ZERO }
    }

    /// The verdict for a refused connection.
    pub fn refused() -> Self {
        Self::new(Status::L4Connection).info("Connection refused")
    }

    pub fn code(self, code: i64) -> Self {
        Self { code, ..self }
    }

    /// Sets the details to our own text or the operating system's.
    pub fn info(self, info: impl Into<String>) -> Self {
        let info = info.into();
        Self { public: info.len(), info, ..self }
    }

    /// Appends free text of a server or of the configuration, which only HAProxy's own outputs show.
    pub fn quote(mut self, text: &str) -> Self {
        self.info.push_str(text);
        self
    }

    /// A copy without the text added by [`Self::quote`].
    pub fn published(&self) -> Self {
        self.clone().info(&self.info[..self.public])
    }

    /// The verdict for an operating system error.
    pub fn error(status: Status, error: &io::Error) -> Self {
        let text = error.to_string();
        Self::new(status).info(text.split(" (os error").next().unwrap_or(&text))
    }
}

/// The log format: `reason: Layer7 wrong status, code: 503, info: "…", check duration: 2ms`.
impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "reason: {}", self.status.text())?;
        if self.status.has_code() {
            write!(f, ", code: {}", self.code)?;
        }
        if !self.info.is_empty() {
            write!(f, ", info: \"{}\"", Escaped(self.info.as_bytes()))?;
        }
        write!(f, ", check duration: {}ms", self.took.as_millis())
    }
}

/// Escapes quotes and unprintable bytes, as in `<0A>`.
struct Escaped<'a>(&'a [u8]);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| match byte {
            b' '..=b'~' if *byte != b'"' => f.write_char(char::from(*byte)),
            _ => write!(f, "<{byte:02X}>"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lines as HAProxy 2.6.12 logs them.
    #[test]
    fn verdicts_are_formatted_as_in_haproxy() {
        let refused = io::Error::from_raw_os_error(111);
        for (verdict, expected) in [
            (
                Verdict::error(Status::L4Connection, &refused),
                r#"reason: Layer4 connection problem, info: "Connection refused", check duration: 2ms"#,
            ),
            (
                Verdict::new(Status::L7Status).code(500).info("é \"q\" ;"),
                r#"reason: Layer7 wrong status, code: 500, info: "<C3><A9> <22>q<22> ;", check duration: 2ms"#,
            ),
            (
                Verdict::new(Status::L7Ok).info("via agent : up"),
                r#"reason: Layer7 check passed, code: 0, info: "via agent : up", check duration: 2ms"#,
            ),
            (Verdict::new(Status::L4Ok), "reason: Layer4 check passed, check duration: 2ms"),
        ] {
            let verdict = Verdict { took: Duration::from_millis(2), ..verdict };
            assert_eq!(verdict.to_string(), expected);
        }
    }

    #[test]
    fn a_status_is_found_by_its_code() {
        for status in [Status::L4Ok, Status::L6Response, Status::L7Conditional, Status::L7Timeout] {
            assert_eq!(Status::named(status.code()), Some(status));
        }
        assert_eq!(Status::named("L8OK"), None);
    }
}
