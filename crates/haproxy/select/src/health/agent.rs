//! Parses `agent-check` replies, and weights as agents and operators write them.

use super::AdminCommand;

/// One agent reply. Settings that it omits stay unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// `75%`
    pub weight: Option<u32>,
    /// `maxconn:30`
    pub maxconn: Option<u32>,
    /// `ready`, `drain`, `maint`
    pub command: Option<AdminCommand>,
    /// `up`: `true`; `down`, `fail`, `stopped`: `false`.
    pub up: Option<bool>,
    /// The text after `#`: `down#database is gone`
    pub reason: String,
    /// The first unrecognized word.
    pub unknown: Option<String>,
}

impl Report {
    /// Parses the first line of a reply. `initial` is the configured weight. `None`: the line is unterminated, so it
    /// may be truncated.
    pub fn parse(reply: &[u8], initial: u32) -> Option<Self> {
        let end = reply.iter().position(|byte| matches!(byte, b'\r' | b'\n' | 0))?;
        let line = (reply[end] != 0).then(|| String::from_utf8_lossy(&reply[..end]))?;
        let mut report = Self::default();
        // The reason extends to the end of the line.
        let (words, reason) = line.split_once('#').unwrap_or((&line, ""));
        reason.trim().clone_into(&mut report.reason);
        for word in words.split([' ', '\t', ',']).filter(|word| !word.is_empty()) {
            match word.to_ascii_lowercase().as_str() {
                "up" => report.up = Some(true),
                "down" | "fail" | "stopped" => report.up = Some(false),
                "ready" => report.command = Some(AdminCommand::Ready),
                "drain" => report.command = Some(AdminCommand::Drain),
                "maint" => report.command = Some(AdminCommand::Maintain),
                other => {
                    let weight = other
                        .strip_prefix("weight:")
                        .or_else(|| other.ends_with('%').then_some(other));
                    let weight = weight.and_then(|text| parse_weight(text, initial).ok());
                    let maxconn =
                        other.strip_prefix("maxconn:").and_then(|number| number.parse().ok());
                    if weight.is_none() && maxconn.is_none() {
                        report.unknown.get_or_insert_with(|| word.to_owned());
                    }
                    report.weight = weight.or(report.weight);
                    report.maxconn = maxconn.or(report.maxconn);
                }
            }
        }
        Some(report)
    }
}

/// Parses a weight of `set weight` or an agent: a number up to 256, or a percentage of the initial weight, rounded
/// down. The error is HAProxy's message.
pub fn parse_weight(text: &str, initial: u32) -> Result<u32, &'static str> {
    let (number, relative) = text.strip_suffix('%').map_or((text, false), |number| (number, true));
    let Ok(number) = number.parse::<i64>() else {
        let starts_with_digit =
            number.trim_start_matches(['-', '+']).starts_with(|c: char| c.is_ascii_digit());
        return Err(match starts_with_digit {
            true => "Trailing garbage in weight string",
            false => "Empty weight string empty or preceded by garbage",
        });
    };
    match (relative, u32::try_from(number)) {
        (true, Err(_)) if number < 0 => Err("Relative weight must be positive.\n"),
        (true, _) => {
            let weight = u64::from(initial).saturating_mul(number.unsigned_abs()) / 100;
            Ok(weight.min(256) as u32)
        }
        (false, Ok(number @ 0..=256)) => Ok(number),
        (false, _) => Err("Absolute weight can only be between 0 and 256 inclusive.\n"),
    }
}
