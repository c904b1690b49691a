//! HTML output. Every interpolated value is escaped, because names come from configurations, and causes from servers
//! and scripts.

use std::fmt::{self, Display, Write};

/// Appends formatted text. The literal is written as it is, and the values are escaped. `concat!` rules out inline
/// `{name}` arguments, which would not be escaped.
macro_rules! put {
    ($out:expr, $text:literal $(, $value:expr)* $(,)?) => {{
        use std::fmt::Write as _;
        // Writing to a string cannot fail.
        let _ = write!($out, concat!($text) $(, $crate::page::html::Escaped(&$value))*);
    }};
}
pub(crate) use put;

/// A value as text or within a quoted attribute.
pub(crate) struct Escaped<'a, T: ?Sized>(pub(crate) &'a T);

impl<T: Display + ?Sized> Display for Escaped<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(Escaping(f), "{}", self.0)
    }
}

struct Escaping<'a, 'b>(&'a mut fmt::Formatter<'b>);

impl Write for Escaping<'_, '_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut rest = text;
        while let Some(at) = rest.find(['&', '<', '>', '"', '\'']) {
            self.0.write_str(&rest[..at])?;
            self.0.write_str(match rest.as_bytes()[at] {
                b'&' => "&amp;",
                b'<' => "&lt;",
                b'>' => "&gt;",
                b'"' => "&quot;",
                _ => "&#39;",
            })?;
            rest = &rest[at + 1..];
        }
        self.0.write_str(rest)
    }
}

/// A name as the id of an element: ids have no spaces.
pub(crate) struct Id<'a>(pub(crate) &'a str);

impl Display for Id<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.split_whitespace().enumerate().try_for_each(|(index, word)| {
            if index > 0 {
                f.write_char('_')?;
            }
            f.write_str(word)
        })
    }
}

/// A name as part of a URL.
pub(crate) struct Encoded<'a>(pub(crate) &'a str);

impl Display for Encoded<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.bytes().try_for_each(|byte| match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => {
                f.write_char(byte.into())
            }
            _ => write!(f, "%{byte:02X}"),
        })
    }
}

/// Seconds in readable form: `12 s`, `4 min`, `5 h 58 min`, `3 d 4 h`.
pub(crate) struct Span(pub(crate) f64);

impl Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.max(0.0) as u64;
        match seconds {
            0..60 => write!(f, "{seconds} s"),
            60..3600 => write!(f, "{} min", seconds / 60),
            3600..86_400 => write!(f, "{} h {} min", seconds / 3600, seconds % 3600 / 60),
            _ => write!(f, "{} d {} h", seconds / 86_400, seconds % 86_400 / 3600),
        }
    }
}

/// A number with few digits: `950`, `12.3 k`, `4.56 M`.
pub(crate) struct Short(pub(crate) f64);

impl Short {
    /// The digits and the SI prefix.
    fn parts(&self) -> (String, &'static str) {
        let (mut value, mut prefix) = (self.0, "");
        for next in ["k", "M", "G", "T"] {
            if value < 999.5 {
                break;
            }
            (value, prefix) = (value / 1000.0, next);
        }
        let digits = match value {
            _ if prefix.is_empty() && (value >= 10.0 || value.fract() == 0.0) => 0,
            0.0..10.0 => 1 + usize::from(!prefix.is_empty()),
            10.0..100.0 => 1,
            _ => 0,
        };
        (format!("{value:.digits$}"), prefix)
    }
}

impl Display for Short {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.parts() {
            (digits, "") => f.write_str(&digits),
            (digits, prefix) => write!(f, "{digits} {prefix}"),
        }
    }
}

/// An amount per second and its unit, which may be empty: `42/s`, `1.75 k/s`, `950 B/s`, `1.75 kB/s`.
pub(crate) struct Rate(pub(crate) f64, pub(crate) &'static str);

impl Rate {
    /// The digits, and the whole unit with the space before it.
    pub(crate) fn parts(&self) -> (String, String) {
        let (digits, prefix) = Short(self.0).parts();
        let space = if prefix.is_empty() && self.1.is_empty() { "" } else { " " };
        (digits, format!("{space}{prefix}{}/s", self.1))
    }
}

impl Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (digits, unit) = self.parts();
        write!(f, "{digits}{unit}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_cannot_inject_markup() {
        let (mut out, name) = (String::new(), r#"<script>"&'"#);
        put!(out, "<b title=\"{}\">{}</b>", name, format_args!("{}1", name));
        let escaped = "&lt;script&gt;&quot;&amp;&#39;";
        assert_eq!(out, format!("<b title=\"{escaped}\">{escaped}1</b>"));
    }

    #[test]
    fn names_fit_into_ids_and_urls() {
        assert_eq!(Id("FWM 3").to_string(), "FWM_3");
        assert_eq!(Encoded("[::1]:80/ä").to_string(), "%5B%3A%3A1%5D%3A80%2F%C3%A4");
    }

    #[test]
    fn the_prefix_belongs_to_the_unit() {
        assert_eq!(Rate(1750.0, "B").parts(), ("1.75".to_owned(), " kB/s".to_owned()));
        let texts = [Rate(950.0, "B"), Rate(42.0, ""), Rate(1750.0, "")].map(|it| it.to_string());
        assert_eq!(texts, ["950 B/s", "42/s", "1.75 k/s"]);
    }

    #[test]
    fn spans_and_numbers_are_short() {
        for (seconds, text) in
            [(0.4, "0 s"), (61.0, "1 min"), (21_480.0, "5 h 58 min"), (273_600.0, "3 d 4 h")]
        {
            assert_eq!(Span(seconds).to_string(), text);
        }
        for (number, text) in [
            (0.0, "0"),
            (0.25, "0.2"),
            (7.0, "7"),
            (42.4, "42"),
            (999.0, "999"),
            (1234.0, "1.23 k"),
            (45_600.0, "45.6 k"),
            (999_900.0, "1.00 M"),
        ] {
            assert_eq!(Short(number).to_string(), text);
        }
    }
}
