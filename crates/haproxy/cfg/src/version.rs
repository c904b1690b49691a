//! The HAProxy version that determines the meaning of a file, and the table of changes since 2.6.

use std::fmt;
use std::path::Path;

use findings::source::Span;

use crate::Environment;
use crate::diagnostics::{Finding, Syntax};
use crate::syntax::lexer::Word;

/// The variable that names the version.
pub(crate) const VARIABLE: &str = "STANDFAST_HAPROXY_VERSION";

/// The file that names the version if `STANDFAST_HAPROXY_VERSION` is not set. The packages write it. Unlike a variable
/// of the service, it also applies to `haproxy -c` in a shell, and to a running master that is upgraded.
pub const RECORD: &str = "/etc/standfast/haproxy-version";

/// The release that [`Change`]s are relative to.
pub(crate) const BASELINE: &str = "2.6.12";

/// The version in effect if none is named.
const LATEST: Number = (3, 4, WHOLE_BRANCH);

/// Major, minor and patch level. `2.6-dev3` has a negative patch level, so it sorts before `2.6.0`.
type Number = (u32, u32, i64);

/// The patch level of a version such as `3.2`, which is later than each release of its branch.
const WHOLE_BRANCH: i64 = i64::MAX;

struct Row {
    change: Change,
    name: &'static str,
    /// The first branch with the new behaviour.
    since: (u32, u32),
    /// The new behaviour.
    text: &'static str,
    /// The lines that it affects, unless their parser reports them with `Context::record_change`.
    lines: &'static [Mark],
}

/// How an affected line is recognized.
enum Mark {
    /// By its first words.
    Starts(&'static [&'static str]),
    /// By a word that contains this text.
    Contains(&'static str),
}

macro_rules! changes {
    ($($change:ident, $since:expr, $text:literal, $lines:expr;)*) => {
        /// A behaviour that HAProxy has changed on purpose since 2.6. Where 2.6 had a defect, there is no entry: all
        /// versions get the fix.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Change {
            $(#[doc = $text] $change,)*
        }

        /// The rows, in the order of [`Change`].
        const TABLE: &[Row] = {
            use Mark::{Contains, Starts};
            &[$(Row { change: Change::$change, name: stringify!($change), since: $since, text: $text, lines: &$lines },)*]
        };
    };
}

changes! {
    Conditions, (2, 7), "`version_atleast` and `version_before` compare with a later version", [];
    TableShard, (2, 7), "`show table` prints `shard=0`", [];
    ActivityLevel, (2, 7), "`show activity` needs `level operator`", [];
    Http2ByDefault, (2, 8), "`bind … ssl` without `alpn` offers HTTP/2", [];
    ShortCheckTimeout, (2, 8), "`timeout check` also applies if it is shorter than `inter`", [Starts(&["timeout", "check"])];
    ClientTimeoutInCalls, (2, 8), "`timeout client` ends a paused HTTP/2 request even if `timeout server` is 0", [Starts(&["timeout", "server", "0"])];
    WaitEndWaits, (2, 8), "in HTTP mode, `WAIT_END` waits for `inspect-delay` even if the request is complete", [Contains("WAIT_END"), Contains("wait_end")];
    JwtPss, (2, 8), "`jwt_verify` accepts `PS256`, `PS384` and `PS512`", [Contains("jwt_verify(")];
    DeleteScriptedServer, (2, 8), "`del server` can remove a server whose statistics a Lua script reads", [];
    OcspPath, (2, 8), "`show ssl ocsp-response` prints the certificate's path", [];
    LuaDrainingIsBoolean, (2, 8), "Lua's `Server:is_draining` returns a boolean, not 0 or 1", [];
    ProtocolStatistics, (2, 8), "`show stat` has the columns `srid` to `proto`, and `show info` spells `TotalSplicedBytesOut` correctly", [];
    JsonArrays, (2, 9), "`json_query` returns arrays", [Contains(",json_query(")];
    MissingWord, (2, 9), "`word` returns nothing, instead of an empty string, for a missing word", [Contains(",word(")];
    UnsetVariable, (3, 0), "a word that is only an unset variable is dropped, instead of ending the line", [];
    RedispatchZero, (3, 0), "`option redispatch 0` means off", [];
    OpenEndedResponse, (3, 0), "a response with neither a length nor chunks ends at `timeout server`, not `timeout tunnel`", [Starts(&["timeout", "tunnel"])];
    HttpOptionsInTcp, (3, 0), "`option forwardfor`, `option originalto` and `stats` apply in a TCP frontend with an HTTP backend", [];
    RootPath, (3, 0), "a URL without a path has the path `/`", [];
    FormlessTarget, (3, 0), "`GET *` gets 400, and so does a target such as `GET admin` even with `option accept-invalid-http-request`", [Starts(&["option", "accept-invalid-http-request"])];
    CacheStoresMore, (3, 0), "the cache stores responses with `Vary: Origin`, and lets `s-maxage` override `max-age=0`", [];
    StarIsDefault, (3, 0), "`*` in a `crt-list` marks a default certificate", [];
    LuaSocketRetries, (3, 0), "a Lua socket retries a failed `connect` three times", [];
    BlankAfterVariable, (3, 0), "`get var` ends with an empty line", [];
    AddressResponse, (3, 0), "`set server … addr` lists only what has changed, or responds `nothing changed`", [];
    NoProgramsTitle, (3, 1), "`show proc` omits `# programs` if there are none", [];
    SpoeBackend, (3, 1), "SPOE ignores `maxconnrate`, `maxerrrate` and `timeout hello`, and an unreachable agent is error 257", [Starts(&["filter", "spoe"])];
    ErrnoInChecks, (3, 1), "a refused health check reports `ECONNREFUSED returned by OS`", [];
    DumpCertificate, (3, 1), "`dump ssl cert` gives private keys to `level admin`", [];
    OversizedHead, (3, 1), "an oversized request head gets 414 or 431, not 400", [];
    TunnelWindow, (3, 1), "an HTTP/2 tunnel gets a `WINDOW_UPDATE` before its response", [];
    CheckAlpn, (3, 2), "HTTP checks offer the server's `alpn` protocols, and use the negotiated one", [];
    CheckTlsFollows, (3, 2), "`set server` with `ssl`, `check-port` or `check-addr` changes whether checks use TLS", [];
    PromptPerLine, (3, 2), "the runtime API prints a prompt after each line, not after each command", [];
    TableOrder, (3, 2), "`show table` lists entries in the order of a hash, not sorted by key", [];
    StapleStatistics, (3, 2), "`show stat` has the columns `ssl_ocsp_staple` and `ssl_failed_ocsp_staple`", [];
    ByteStatistics, (3, 3), "`show stat` has the columns `priv_idle_cur` to `resbout`, `show servers conn` has `served` and `idle_sess`, and typed output has a fourth tag", [];
    RandomBalance, (3, 3), "the default is `balance random`, but only if a version is named", [];
    AbortOnClose, (3, 3), "in HTTP mode, `option abortonclose` is the default, and frontends can have it", [];
    DnsFamily, (3, 3), "the default is `dns-accept-family auto`: IPv6 addresses are used only if the host has a route for them", [];
    AutoSni, (3, 3), "a server without `sni` gets the request's `Host` as SNI; with `verify required`, its certificate must match", [];
    SkipDisabled, (3, 4), "`use_backend` skips a `disabled` backend", [];
    HideVersion, (3, 4), "the statistics page hides the version", [];
    RefusedPreface, (3, 4), "an HTTP/2 preface that is not allowed gets 405, not 400", [];
    AbortedBody, (3, 4), "a request that its client aborts while rules wait for the body is logged with status 400, not -1", [];
    ProxyIds, (3, 4), "automatic proxy ids always start at 2, and a proxy with `id` does not use one up", [];
    StaticBalanceResponse, (3, 4), "`add server` names the backend when it refuses a static `balance` algorithm", [];
    AdminLevel, (3, 4), "all runtime API commands on ACLs, maps, OCSP responses and ticket keys need `level admin`", [];
}

impl Change {
    /// The changes that the table recognizes in a line.
    pub(crate) fn marked_in(words: &[Word]) -> impl Iterator<Item = Self> {
        let texts = || words.iter().map(|word| word.text.as_str());
        let is_in_line = move |mark: &Mark| match mark {
            Mark::Starts(first) => texts().take(first.len()).eq(first.iter().copied()),
            Mark::Contains(part) => {
                texts().any(|text| text.len() >= part.len() && text.contains(part))
            }
        };
        TABLE.iter().filter(move |row| row.lines.iter().any(is_in_line)).map(|row| row.change)
    }

    /// Whether a marked line is affected only in a proxy with `mode http`.
    pub(crate) fn needs_http(self) -> bool {
        matches!(self, Self::ClientTimeoutInCalls | Self::WaitEndWaits | Self::OpenEndedResponse)
    }

    /// The finding for a line that this change affects.
    pub(crate) fn finding(self, span: Span) -> Finding {
        let Row { since: (major, minor), text, .. } = TABLE[self as usize];
        let message = format!("differs from HAProxy 2.6: since {major}.{minor}, {text}");
        Finding::advice(Syntax::Version, message).at(span, "").help(format!(
            "if this is intended, add 'setenv {VARIABLE} 3.4' as the first line of 'global'; \
             otherwise name the version that ran this file"
        ))
    }

    /// The rows of the table in the manual.
    #[must_use]
    pub fn markdown() -> String {
        let line = |row: &Row| format!("| {}.{} | {} |\n", row.since.0, row.since.1, row.text);
        TABLE.iter().map(line).collect()
    }
}

/// The HAProxy version in effect. It prints as the release that tools see, such as `3.4.0`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    number: Number,
    is_named: bool,
    /// The bit of each [`Change`] that applies.
    changes: u64,
}

impl Version {
    /// The version that applies before a configuration is read.
    #[must_use]
    pub fn of(environment: &dyn Environment) -> Self {
        Self::named(environment.variable(VARIABLE).or_else(|| recorded(environment)).as_deref())
    }

    /// The version that `name` specifies. The default applies if there is none, or if it is invalid.
    pub(crate) fn named(name: Option<&str>) -> Self {
        name.and_then(Self::parse).unwrap_or_default()
    }

    /// Parses `3.2.4`, or `3.2` for the whole branch.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let numbers: Option<Vec<u32>> = text.split('.').map(|it| it.parse().ok()).collect();
        let number = match numbers?[..] {
            [major, minor] => (major, minor, WHOLE_BRANCH),
            [major, minor, patch] => (major, minor, patch.into()),
            _ => return None,
        };
        Some(Self::new(number, true))
    }

    fn new(number: Number, is_named: bool) -> Self {
        // Tutorials assume that a backend without `balance` uses `roundrobin`, so `random` needs a named version.
        let applies = |row: &&Row| {
            row.since <= (number.0, number.1) && (is_named || row.change != Change::RandomBalance)
        };
        let changes = TABLE.iter().filter(applies).map(|row| 1 << row.change as u32).sum();
        Self { number, is_named, changes }
    }

    /// Whether this version has the new behaviour.
    #[must_use]
    pub fn has(self, change: Change) -> bool {
        self.changes & 1 << change as u32 != 0
    }

    /// Like [`Self::has`], with the name of the variant. For the Lua library.
    #[must_use]
    pub fn has_named(self, change: &str) -> bool {
        TABLE.iter().any(|row| row.name == change && self.has(row.change))
    }

    /// Whether this is `wanted` or later. `wanted` comes from a condition: `2.6.12`, `3.0-dev3`.
    pub(crate) fn is_at_least(self, wanted: &str) -> bool {
        self.number >= number(wanted)
    }

    /// The release followed by Standfast's own version. Tools compare the first numbers.
    #[must_use]
    pub fn with_standfast_version(self) -> String {
        format!("{self}-standfast{}", env!("CARGO_PKG_VERSION"))
    }

    pub(crate) fn is_named(self) -> bool {
        self.is_named
    }

    /// Major and minor number, such as `3.4`.
    #[must_use]
    pub fn branch(self) -> String {
        format!("{}.{}", self.number.0, self.number.1)
    }
}

impl Default for Version {
    fn default() -> Self {
        Self::new(LATEST, false)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number {
            (2, 6, WHOLE_BRANCH) => out.write_str(BASELINE),
            (major, minor, WHOLE_BRANCH) => write!(out, "{major}.{minor}.0"),
            (major, minor, patch) => write!(out, "{major}.{minor}.{patch}"),
        }
    }
}

/// The version in [`RECORD`], without comments. A file that cannot be read yields the error's text, which is not a
/// valid version: the configuration is then refused, instead of changing its meaning.
pub(crate) fn recorded(environment: &dyn Environment) -> Option<String> {
    let text = match environment.text(Path::new(RECORD)) {
        Ok(text) => text,
        Err(findings::files::ReadError::Missing) => return None,
        Err(error) => return Some(error.to_string()),
    };
    let text = String::from_utf8_lossy(&text);
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    (!lines.is_empty()).then(|| lines.join(" "))
}

/// Parses a version in a condition. A part that is not a number counts as 0, as in HAProxy.
pub(crate) fn number(text: &str) -> Number {
    let mut numbers = text.split(['.', '-']);
    let mut number = || numbers.next().and_then(|it| it.parse().ok()).unwrap_or(0);
    let (major, minor) = (number(), number());
    let patch = match text.split_once("-dev") {
        Some((_, dev)) => {
            dev.split(|it: char| !it.is_ascii_digit())
                .next()
                .map_or(0, |it| it.parse().unwrap_or(0))
                - 1_000_000
        }
        None => i64::from(number()),
    };
    (major, minor, patch)
}
