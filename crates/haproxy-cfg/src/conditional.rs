//! The expressions of `.if` and of the command line's `-cc`.

use std::sync::LazyLock;

use crate::{VERSION, lexer};

/// The names for which `feature()` is true.
pub const FEATURES: &[&str] = {
    let all = if lua::IS_THERE { ALL } else { ALL.split_at(1).1 };
    if cfg!(feature = "http3") { all } else { all.split_at(all.len() - 1).0 }
};
const ALL: &[&str] = &[
    "LUA",
    "ACCEPT4",
    "ACME",
    "CPU_AFFINITY",
    "CRYPT_H",
    "EPOLL",
    "GETADDRINFO",
    "LIBCRYPT",
    "LINUX_TPROXY",
    "NETFILTER",
    "NS",
    "OPENSSL",
    "PCRE2",
    "PRCTL",
    "PROMEX",
    "RT",
    "SLZ",
    "SYSTEMD",
    "TFO",
    "THREAD",
    "TPROXY",
    "QUIC",
];

/// The names for which `enabled()` is true.
const ENABLED: &[&str] = &["EPOLL", "GETADDRINFO", "REUSEPORT"];

/// The OpenSSL version of Debian's HAProxy, so that a file takes the same branches in both programs.
const OPENSSL: &str = "3.0.0";

/// The variable that names the version of HAProxy for which a file was written.
pub(crate) const WRITTEN_FOR: &str = "STANDFAST_HAPROXY_VERSION";

/// The HAProxy versions after [`VERSION`] that a file may have been written for.
const LATER_VERSIONS: [&str; 8] = ["2.7", "2.8", "2.9", "3.0", "3.1", "3.2", "3.3", "3.4"];

/// The maximum nesting of parentheses and `!`.
const MAX_DEPTH: u32 = 64;

/// Evaluates an expression.
///
/// # Errors
/// The byte offset and description of a syntax error.
pub(crate) fn evaluate(
    text: &str,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<bool, lexer::SyntaxError> {
    let mut parser = Parser { text, at: 0, depth: 0, variable };
    let value = parser.any()?;
    parser.spaces();
    if parser.at < text.len() {
        Err(parser.error("unparsable conditional expression"))
    } else {
        Ok(value)
    }
}

/// Whether a later HAProxy version evaluates the expression differently, while no version is specified.
pub(crate) fn depends_on_version(text: &str, variable: &dyn Fn(&str) -> Option<String>) -> bool {
    let with = |later: &str| {
        evaluate(text, &|name| {
            if name == WRITTEN_FOR { Some(later.into()) } else { variable(name) }
        })
    };
    variable(WRITTEN_FOR).is_none()
        && LATER_VERSIONS.iter().any(|it| with(it) != evaluate(text, variable))
}

/// The HAProxy version for which a file was written. Some lines have changed their meaning since 2.6.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WrittenFor(Option<(u32, u32, i64)>);

impl WrittenFor {
    /// The version in [`WRITTEN_FOR`], or else [`VERSION`].
    pub(crate) fn named(variable: &dyn Fn(&str) -> Option<String>) -> Self {
        Self(variable(WRITTEN_FOR).and_then(|text| named_version(&text)))
    }

    /// Whether the version is in this branch or a later one.
    #[must_use]
    pub fn is_at_least(self, major: u32, minor: u32) -> bool {
        self.numbers() >= (major, minor, 0)
    }

    /// Like [`Self::is_at_least`], for a version string from a condition or a script, such as `2.6.12` or `3.0-dev3`.
    #[must_use]
    pub fn is_at_least_named(self, wanted: &str) -> bool {
        self.numbers() >= version(wanted)
    }

    fn numbers(self) -> (u32, u32, i64) {
        static DEFAULT: LazyLock<(u32, u32, i64)> = LazyLock::new(|| version(VERSION));
        self.0.unwrap_or_else(|| *DEFAULT)
    }
}

/// Parses a value of [`WRITTEN_FOR`]: `3.2.4`, or `3.2` for the latest release of that branch.
pub(crate) fn named_version(text: &str) -> Option<(u32, u32, i64)> {
    let numbers: Option<Vec<u32>> = text.split('.').map(|it| it.parse().ok()).collect();
    match numbers?[..] {
        [major, minor] => Some((major, minor, i64::MAX)),
        [major, minor, last] => Some((major, minor, last.into())),
        _ => None,
    }
}

struct Parser<'a> {
    text: &'a str,
    at: usize,
    depth: u32,
    variable: &'a dyn Fn(&str) -> Option<String>,
}

impl Parser<'_> {
    fn error(&self, message: &str) -> lexer::SyntaxError {
        (self.at, message.to_owned())
    }

    fn rest(&self) -> &str {
        &self.text[self.at..]
    }

    fn spaces(&mut self) {
        self.at += self.rest().len() - self.rest().trim_start().len();
    }

    fn take(&mut self, token: &str) -> bool {
        self.spaces();
        let found = self.rest().starts_with(token);
        if found {
            self.at += token.len();
        }
        found
    }

    fn any(&mut self) -> Result<bool, lexer::SyntaxError> {
        let mut value = self.all()?;
        while self.take("||") {
            value |= self.all()?;
        }
        Ok(value)
    }

    fn all(&mut self) -> Result<bool, lexer::SyntaxError> {
        let mut value = self.term()?;
        while self.take("&&") {
            value &= self.term()?;
        }
        Ok(value)
    }

    fn term(&mut self) -> Result<bool, lexer::SyntaxError> {
        if self.depth > MAX_DEPTH {
            return Err(self.error("expression nested too deeply"));
        }
        self.depth += 1;
        let value = self.plain_term();
        self.depth -= 1;
        value
    }

    fn plain_term(&mut self) -> Result<bool, lexer::SyntaxError> {
        if self.take("!") {
            return Ok(!self.term()?);
        }
        if self.take("(") {
            let value = self.any()?;
            return if self.take(")") { Ok(value) } else { Err(self.error("missing closing ')'")) };
        }
        let start = self.at;
        let sign = usize::from(self.rest().starts_with(['-', '+']));
        let length = self.rest()[sign..]
            .find(|it: char| !(it.is_ascii_alphanumeric() || it == '_'))
            .map_or(self.rest().len(), |length| sign + length);
        let word = self.rest()[..length].to_owned();
        if word.is_empty() && self.rest().is_empty() {
            return Ok(false);
        }
        self.at += length;
        if let Ok(number) = word.parse::<i64>() {
            return Ok(number != 0);
        }
        let call = self.rest().strip_prefix('(').and_then(lexer::arguments);
        let Some((arguments, used)) = call else {
            self.at = start;
            return Err(self.error("unparsable conditional expression"));
        };
        self.at += 1 + used;
        let value = self.predicate(&word, &arguments);
        if value.is_none() {
            self.at = start;
        }
        value.ok_or_else(|| self.error("unparsable conditional expression"))
    }

    fn predicate(&self, name: &str, arguments: &[String]) -> Option<bool> {
        let first = arguments.first().map_or("", String::as_str);
        let second = arguments.get(1).map_or("", String::as_str);
        Some(match name {
            "defined" => (self.variable)(first).is_some(),
            "feature" => FEATURES.contains(&first),
            "enabled" => ENABLED.contains(&first),
            "streq" => first == second,
            "strneq" => first != second,
            "strstr" => first.contains(second),
            "version_atleast" => WrittenFor::named(self.variable).is_at_least_named(first),
            "version_before" => !WrittenFor::named(self.variable).is_at_least_named(first),
            "openssl_version_atleast" => version(OPENSSL) >= version(first),
            "openssl_version_before" => version(OPENSSL) < version(first),
            "awslc_api_atleast" => version("1.1.1") >= version(first),
            "awslc_api_before" => version("1.1.1") < version(first),
            "ssllib_name_startswith" => "AWS-LC".starts_with(first),
            "fips_mode" => false,
            _ => return None,
        })
    }
}

/// Parses a version into a sortable tuple. `2.6-dev3` sorts before `2.6.0`.
fn version(text: &str) -> (u32, u32, i64) {
    let mut numbers = text.split(['.', '-']);
    let mut number = || numbers.next().and_then(|it| it.parse().ok()).unwrap_or(0);
    let (major, minor) = (number(), number());
    let last = match text.split_once("-dev") {
        Some((_, dev)) => {
            dev.split(|it: char| !it.is_ascii_digit())
                .next()
                .map_or(0, |it| it.parse().unwrap_or(0))
                - 1_000_000
        }
        None => i64::from(number()),
    };
    (major, minor, last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn and_binds_tighter_than_or() {
        let variable = |name: &str| (name == "HOME").then(|| "/root".to_owned());
        for (text, value) in [
            ("1 || 0 && 0", true),
            ("(1 || 0) && 0", false),
            ("!defined(HOME) || strneq(a,b)", true),
            ("version_atleast(2.6-dev0) && version_before(99.1)", true),
            ("version_before(2.6.0)", false),
            ("openssl_version_atleast(3.0.0) && openssl_version_before(3.1.0)", true),
            ("streq(\"a b\",'a b')", true),
            ("! feature(WURFL)", true),
            ("-1000 && 200", true),
            ("", false),
        ] {
            assert_eq!(evaluate(text, &variable), Ok(value), "{text}");
        }
        for text in ["foo(1)", "1 1", "(1", "defined(HOME", "200rrr", "-", "-defined(HOME)"] {
            assert!(evaluate(text, &variable).is_err(), "{text}");
        }
        assert!(evaluate(&"(".repeat(100_000), &variable).is_err());
        assert!(evaluate(&"!".repeat(100_000), &variable).is_err());
    }
}
