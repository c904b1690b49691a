//! `show quic`

use std::fmt::Write as _;

use proxy_transport::quic::registry::{self, Phase, Status};

use super::command::{Call, CommandResult};

const USAGE: &str = "\
Usage: show quic [help|<format>] [<filter>]
Formats:
  oneline  one line per connection (default)
  full     all of the following, which can also be combined with commas
  sock     addresses
  cc       congestion control and losses
  mux      the number of open streams
Filters:
  clo      closing connections instead of active ones
  all      all connections
  be       connections to servers
  0x<id>   one connection
";

/// HAProxy's columns. The QUIC library does not expose the data in flight or the connection IDs.
const LEGEND: &str = "# conn/frontend                     state   in_flight infl_p lost_p         \
                      Local Address           Foreign Address      local & remote CIDs\n";

const SECTIONS: [&str; 3] = ["sock", "cc", "mux"];

/// Which connections are listed.
#[derive(Clone, Copy)]
enum Filter {
    Active,
    Closing,
    All,
    ToServers,
    Number(u64),
}

impl Filter {
    fn parse(word: &str) -> Option<Self> {
        Some(match word {
            "clo" => Self::Closing,
            "all" => Self::All,
            "be" => Self::ToServers,
            _ => Self::Number(u64::from_str_radix(word.strip_prefix("0x")?, 16).ok()?),
        })
    }

    fn admits(self, number: u64, status: &Status) -> bool {
        match self {
            Self::Active => status.phase != Phase::Closing,
            Self::Closing => status.phase == Phase::Closing,
            Self::All => true,
            Self::ToServers => false,
            Self::Number(wanted) => number == wanted,
        }
    }
}

/// Lists the QUIC connections of clients.
pub(super) fn show(call: &mut Call<'_>) -> CommandResult {
    let (mut filter, mut sections) = (Filter::Active, None);
    for word in call.words {
        match (word.as_str(), Filter::parse(word)) {
            (_, Some(parsed)) => filter = parsed,
            ("help", _) => return Ok(USAGE.to_owned()),
            ("oneline", _) => sections = Some(Vec::new()),
            ("full", _) => sections = Some(SECTIONS.to_vec()),
            (list, _) if list.split(',').all(|it| SECTIONS.contains(&it)) => {
                sections = Some(list.split(',').collect());
            }
            _ => return Err(format!("Unsupported format or filter '{word}'.\n{USAGE}")),
        }
    }
    let is_single = matches!(filter, Filter::Number(_));
    let sections =
        sections.unwrap_or_else(|| if is_single { SECTIONS.to_vec() } else { Vec::new() });
    let mut out = if sections.is_empty() { LEGEND } else { "" }.to_owned();
    for (number, status) in registry::connections() {
        if filter.admits(number, &status) {
            write_connection(&mut out, number, &status, &sections);
        }
    }
    Ok(out)
}

/// Writes these sections of a connection or, without any, its single line.
fn write_connection(out: &mut String, number: u64, status: &Status, sections: &[&str]) {
    let Status { frontend, thread, local, remote, phase, path, streams } = status;
    let name = format!("{number:#x}[{thread:02}]/{frontend}");
    let state = match phase {
        Phase::Handshake => "HDSHK",
        Phase::Established => "ESTAB",
        Phase::Closing => "CLOSE",
    };
    let (sent, lost) = (path.sent_packets, path.lost_packets);
    // Writing to a string cannot fail.
    let _ = match sections {
        [] => writeln!(
            out,
            "{name:35} {state}           -      - {lost:6}   {local:>21}   {remote:>21} - -"
        ),
        _ => writeln!(out, "* {name} st={state}"),
    };
    for section in sections {
        let _ = match *section {
            "sock" => writeln!(out, "  local_addr={local} foreign_addr={remote}"),
            "cc" => writeln!(
                out,
                "  srtt={} rttmin={} cwnd={} mtu={} sentpkts={sent} lostpkts={lost}",
                path.rtt.as_millis(),
                path.min_rtt.as_millis(),
                path.cwnd,
                path.current_mtu,
            ),
            _ => writeln!(out, "  streams={streams}"),
        };
    }
}
