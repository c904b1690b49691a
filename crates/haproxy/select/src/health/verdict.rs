//! Check results, with HAProxy's status codes: `L4OK`, `L7STS`, …

use std::fmt::{self, Write as _};
use std::io;
use std::time::Duration;

use super::Outcome;

/// How far a check came.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Status {
    /// There were too many errors in traffic (`observe`).
    Traffic,
    /// An agent was asked, and said nothing on whether the server works.
    Checked,
    /// Our own socket failed, or the connection broke within the check.
    SocketError,
    /// Connected.
    L4Ok,
    /// No connection in time.
    L4Timeout,
    /// Refused or unreachable.
    L4Connection,
    /// The TLS session stands.
    L6Ok,
    /// No TLS session in time.
    L6Timeout,
    /// No TLS session.
    L6Response,
    /// No answer in time.
    L7Timeout,
    /// Not an answer of this protocol, or not the wanted content.
    L7Response,
    /// The wanted answer.
    L7Ok,
    /// The answer of a server that wants no new clients.
    L7Conditional,
    /// An answer that says no.
    L7Status,
    /// The command of `external-check` failed.
    ProcessError,
    /// It took too long.
    ProcessTimeout,
    /// It ended well.
    ProcessOk,
}

const PASSED: Option<Outcome> = Some(Outcome::Passed);
const STOPPING: Option<Outcome> = Some(Outcome::Stopping);
const FAILED: Option<Outcome> = Some(Outcome::Failed);

/// In the order of [`Status`]: its name in the statistics (`check_status`), its number in `show servers state`, its text
/// in logs (`check_desc`), what it says of the server, and whether a code (of HTTP, SMTP, …) belongs to it.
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
    /// Those that `ok-status`, `error-status` and `tout-status` may name.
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

    /// As the statistics name it (`check_status`).
    pub fn code(self) -> &'static str {
        ROWS[self as usize].0
    }

    /// The other way round, for `ok-status`, `error-status` and `tout-status`.
    pub fn named(code: &str) -> Option<Self> {
        Self::NAMED.into_iter().find(|status| status.code() == code)
    }

    /// As `show servers state` numbers it.
    pub fn number(self) -> u8 {
        ROWS[self as usize].1
    }

    /// As logs name it (`check_desc`).
    pub fn text(self) -> &'static str {
        ROWS[self as usize].2
    }

    /// What it says of the server; `None`: nothing.
    pub fn outcome(self) -> Option<Outcome> {
        ROWS[self as usize].3
    }

    /// Whether a code (of HTTP, SMTP, …) belongs to it, and is shown even if it is 0.
    pub fn has_code(self) -> bool {
        ROWS[self as usize].4
    }
}

/// The outcome of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// How far it came.
    pub status: Status,
    /// The code of the answer, or 0.
    pub code: i64,
    /// What the server, the system or the configuration says of it; often nothing.
    pub info: String,
    /// The length of the start of `info` that quotes neither a server nor the configuration.
    pub public: usize,
    /// How long it took.
    pub took: Duration,
}

impl Verdict {
    /// A status alone. How long it took is filled in at the end of the check.
    pub fn new(status: Status) -> Self {
        Self { status, code: 0, info: String::new(), public: 0, took: Duration::ZERO }
    }

    /// Nobody listens at the port.
    pub fn refused() -> Self {
        Self::new(Status::L4Connection).info("Connection refused")
    }

    /// With a code.
    pub fn code(self, code: i64) -> Self {
        Self { code, ..self }
    }

    /// With a text of ours or of the system.
    pub fn info(self, info: impl Into<String>) -> Self {
        let info = info.into();
        Self { public: info.len(), info, ..self }
    }

    /// Appends free text of a server or of the configuration, which only HAProxy's own outputs show.
    pub fn quote(mut self, text: &str) -> Self {
        self.info.push_str(text);
        self
    }

    /// Without that free text.
    pub fn published(&self) -> Self {
        self.clone().info(&self.info[..self.public])
    }

    /// An error of the system.
    pub fn error(status: Status, error: &io::Error) -> Self {
        let text = error.to_string();
        Self::new(status).info(text.split(" (os error").next().unwrap_or(&text))
    }
}

/// As it stands in log lines: `reason: Layer7 wrong status, code: 503, info: "…", check duration: 2ms`.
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

/// Bytes that would end the quotes or the line stand as `<0A>`.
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
    fn verdicts_read_as_haproxys_do() {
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
