//! The expressions of `.if` and of the command line's `-cc`.

use crate::syntax::lexer;
use crate::version::{BASELINE, VARIABLE, Version, number as version};

/// The names for which `feature()` is true.
pub const FEATURES: &[&str] = {
    let all = if lua::IS_AVAILABLE { ALL } else { ALL.split_at(1).1 };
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
    "LINUX_SPLICE",
    "LINUX_TPROXY",
    "NETFILTER",
    "NS",
    "OPENSSL",
    "OPENSSL_AWSLC",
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
const ENABLED: &[&str] = &["EPOLL", "FAST-FORWARD", "GETADDRINFO", "REUSEPORT", "SPLICE"];

/// The OpenSSL version of Debian's HAProxy, so that a file takes the same branches in both programs.
const OPENSSL: &str = "3.0.0";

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
    let value = parser.or_expression()?;
    parser.skip_spaces();
    if parser.at < text.len() {
        Err(parser.error("unparsable conditional expression"))
    } else {
        Ok(value)
    }
}

/// Whether HAProxy 2.6 evaluates the expression differently.
pub(crate) fn differs_from_baseline(text: &str, variable: &dyn Fn(&str) -> Option<String>) -> bool {
    let baseline =
        |name: &str| if name == VARIABLE { Some(BASELINE.into()) } else { variable(name) };
    evaluate(text, &baseline) != evaluate(text, variable)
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

    fn skip_spaces(&mut self) {
        self.at += self.rest().len() - self.rest().trim_start().len();
    }

    fn take(&mut self, token: &str) -> bool {
        self.skip_spaces();
        let found = self.rest().starts_with(token);
        if found {
            self.at += token.len();
        }
        found
    }

    fn or_expression(&mut self) -> Result<bool, lexer::SyntaxError> {
        let mut value = self.and_expression()?;
        while self.take("||") {
            value |= self.and_expression()?;
        }
        Ok(value)
    }

    fn and_expression(&mut self) -> Result<bool, lexer::SyntaxError> {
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
            let value = self.or_expression()?;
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
        let in_effect = || Version::named((self.variable)(VARIABLE).as_deref());
        Some(match name {
            "defined" => (self.variable)(first).is_some(),
            "feature" => FEATURES.contains(&first),
            "enabled" => ENABLED.contains(&first),
            "streq" => first == second,
            "strneq" => first != second,
            "strstr" => first.contains(second),
            "version_atleast" => in_effect().is_at_least(first),
            "version_before" => !in_effect().is_at_least(first),
            "openssl_version_atleast" => version(OPENSSL) >= version(first),
            "openssl_version_before" => version(OPENSSL) < version(first),
            "awslc_api_atleast" => aws_lc_sys::AWSLC_API_VERSION >= first.parse().ok()?,
            "awslc_api_before" => aws_lc_sys::AWSLC_API_VERSION < first.parse().ok()?,
            "ssllib_name_startswith" => "AWS-LC".starts_with(first),
            "fips_mode" => false,
            _ => return None,
        })
    }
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
            ("feature(OPENSSL_AWSLC) && !ssllib_name_startswith(OpenSSL)", true),
            ("awslc_api_atleast(35) && !awslc_api_before(4) && awslc_api_before(1000)", true),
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
