//! `UDP_CHECK`: passes if a packet is not rejected, or gets the required reply.

use probe::udp::{Reply, Udp};

use super::settings::{CONNECTION, Common, SCHEDULE, checker, kw};
use super::{Check, CheckerKind};
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::{Block, Field, Keyword, int, special};
use crate::lower::context::Context;
use crate::tree::Item;

/// `min_reply_length` and `max_reply_length`.
#[derive(Default)]
struct Lengths {
    min: Option<u16>,
    max: Option<u16>,
}

pub(super) const UDP_CHECK: Block = checker(
    Check::Udp,
    "UDP_CHECK",
    "Passes if a UDP packet is not rejected, or gets the required reply.",
    &[
        &[
            kw(
                "payload",
                special("HEX …", "ab 12 f", "zz"),
                "32 bytes",
                "Payload to send, in hexadecimal.",
            )
            .lenient(),
            kw(
                "require_reply",
                special("[HEX …]", "ab Xf", "zz"),
                "",
                "Require a reply with this content; X matches any hexadecimal digit.",
            ),
            kw(
                "min_reply_length",
                int(0, 65_535),
                "0",
                "Minimum reply length, if `require_reply` has a pattern.",
            )
            .fills(&Field(|lengths: &mut Lengths| &mut lengths.min)),
            kw(
                "max_reply_length",
                int(0, 65_535),
                "255",
                "Maximum reply length, if `require_reply` has a pattern.",
            )
            .fills(&Field(|lengths: &mut Lengths| &mut lengths.max)),
        ],
        CONNECTION,
        SCHEDULE,
    ],
);

impl Context<'_> {
    pub(super) fn udp(&mut self, block: &Item, common: &mut Common) -> Option<CheckerKind> {
        let mut payload = None;
        let mut reply: Option<Vec<(u8, u8)>> = None;
        let mut lengths = Lengths::default();
        self.lines(block, Check::Udp, common, &mut lengths, |cx, _, _, item, keyword| {
            match keyword.name {
                "payload" => {
                    if cx.argument(item, keyword).is_some()
                        && let Some(pattern) = cx.hex(item, keyword, false)
                    {
                        payload = Some(pattern.into_iter().map(|(byte, _)| byte).collect());
                    }
                }
                "require_reply" => match cx.hex(item, keyword, true) {
                    Some(pattern) if !pattern.is_empty() => reply = Some(pattern),
                    // Without a usable pattern, the line still requires a reply and keeps an earlier pattern.
                    _ => {
                        reply.get_or_insert_default();
                    }
                },
                _ => return false,
            }
            true
        });
        let written = lengths.min.or(lengths.max).is_some();
        let (min_length, max_length) = (lengths.min.unwrap_or(0), lengths.max.unwrap_or(255));
        let crossed = min_length > max_length;
        if reply.as_ref().is_none_or(Vec::is_empty) {
            if written && (reply.is_some() || crossed) {
                self.warn_of_ignored_lengths(block, crossed);
            }
        } else if crossed {
            return self
                .incomplete_check(block, "valid range from min_reply_length to max_reply_length");
        }
        let reply = reply.map(|pattern| Reply { pattern, min_length, max_length });
        let target = common.target.clone();
        Some(CheckerKind::Udp(Box::new(Udp { payload, reply, target })))
    }

    /// Reports reply lengths without a pattern. Keepalived ignores them, contrary to its manual page.
    fn warn_of_ignored_lengths(&mut self, block: &Item, crossed: bool) {
        let text = "the reply length is checked only if `require_reply` has a pattern";
        let diagnostic = Language::NoEffect
            .warning(text)
            .at(block.keyword.span, "any length is accepted")
            .help("`require_reply XX` is a pattern that every reply matches");
        // Keepalived warns only if the minimum exceeds the maximum.
        if crossed { diagnostic } else { diagnostic.unreported() }.report_to(self);
    }

    /// Parses groups of hexadecimal digits. In a group of odd length the last digit is a byte of its own: `f` is 0f,
    /// `12f` is 12 0f.
    fn hex(&mut self, item: &Item, keyword: &Keyword, wildcards: bool) -> Option<Vec<(u8, u8)>> {
        let mut bytes = Vec::new();
        for token in &item.args {
            for group in token.split_whitespace() {
                let nibbles: Option<Vec<(u8, u8)>> = group
                    .chars()
                    .map(|c| match c {
                        'x' | 'X' if wildcards => Some((0, 0)),
                        c => c.to_digit(16).and_then(|d| u8::try_from(d).ok()).map(|d| (d, 0xf)),
                    })
                    .collect();
                let Some(nibbles) = nibbles else {
                    Language::BadSyntax
                        .error(format!("`{}` takes hexadecimal digits", keyword.name))
                        .at(
                            token.span,
                            if wildcards {
                                "the pattern is ignored"
                            } else {
                                "the line is ignored"
                            },
                        )
                        .report_to(self);
                    return None;
                };
                bytes.extend(nibbles.chunks(2).map(|pair| match pair {
                    [(high, hm), (low, lm), ..] => (high << 4 | low, hm << 4 | lm),
                    [(low, lm)] => (*low, 0xf0 | lm),
                    [] => (0, 0),
                }));
            }
        }
        Some(bytes)
    }
}
