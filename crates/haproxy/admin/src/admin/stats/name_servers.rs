//! Counters of name servers: `show resolvers`, and `show stat domain resolvers`.

use std::fmt::Write as _;
use std::sync::atomic::Ordering::Relaxed;

use proxy_core::state::Generation;

use super::output::{OutputFormat, persistence_tag, tags};
use crate::dns::counters::{NameServerCounters, ResolverCounters};

/// A name server and its named counters. Tools expect all of HAProxy's counters.
pub(crate) struct NameServer<'a> {
    pub(crate) name: &'a str,
    pub(crate) section: &'a str,
    pub(crate) counters: [(&'static str, u64); 15],
}

/// The name servers of the sections that `is_wanted` selects.
pub(crate) fn all<'a>(
    generation: &'a Generation,
    is_wanted: impl Fn(&str) -> bool,
) -> impl Iterator<Item = NameServer<'a>> {
    let sections =
        generation.config.resolvers.iter().filter(move |section| is_wanted(&section.name));
    sections.flat_map(|section| {
        section.servers.iter().map(|server| {
            let name = &server.name;
            let counters = counters(
                &generation.process.extension::<ResolverCounters>().of(&section.name, name),
            );
            NameServer { name, section: &section.name, counters }
        })
    })
}

fn counters(tally: &NameServerCounters) -> [(&'static str, u64); 15] {
    [
        ("sent", tally.sent.load(Relaxed)),
        ("send_error", 0),
        ("valid", tally.valid.load(Relaxed)),
        ("update", 0),
        ("cname", 0),
        ("cname_error", 0),
        ("any_err", 0),
        ("nx", tally.missing.load(Relaxed)),
        ("timeout", tally.timeouts.load(Relaxed)),
        ("refused", tally.refused.load(Relaxed)),
        ("other", tally.other.load(Relaxed)),
        ("invalid", 0),
        ("too_big", 0),
        ("truncated", 0),
        ("outdated", 0),
    ]
}

/// `show stat domain resolvers`
pub(crate) fn show(generation: &Generation, form: OutputFormat) -> String {
    let servers: Vec<_> = all(generation, |_| true).collect();
    // Writing to a string cannot fail.
    match form {
        OutputFormat::Plain => {
            let names = counters(&NameServerCounters::default()).map(|(name, _)| name).join(",");
            let line = |mut out: String, it: &NameServer<'_>| {
                let _ = write!(out, "{},{},", it.name, it.section);
                for (_, number) in it.counters {
                    let _ = write!(out, "{number},");
                }
                out + "\n"
            };
            servers.iter().fold(format!("# id,pid,{names},\n"), line)
        }
        OutputFormat::Typed => {
            let mut out = String::new();
            let tag = persistence_tag(generation.config.global.version, false);
            for it in &servers {
                let _ = writeln!(
                    out,
                    "N.0.id:CGP{tag}:str:{}\nN.1.pid:CGP{tag}:str:{}",
                    it.name, it.section
                );
                for (position, (name, number)) in (2..).zip(it.counters) {
                    let _ = writeln!(out, "N.{position}.{name}:MGP{tag}:u64:{number}");
                }
            }
            out
        }
        OutputFormat::Json => {
            let field =
                |position: usize, name: &str, tag_letters, kind, value: serde_json::Value| {
                    serde_json::json!({
                        "field": { "pos": position, "name": name },
                        "tags": tags(tag_letters),
                        "value": { "type": kind, "value": value },
                    })
                };
            let object = |it: &NameServer<'_>| -> serde_json::Value {
                let names = [("id", it.name), ("pid", it.section)];
                let names = (0..)
                    .zip(names)
                    .map(|(at, (name, value))| field(at, name, "CGP", "str", value.into()));
                let counters = (2..)
                    .zip(it.counters)
                    .map(|(at, (name, number))| field(at, name, "MGP", "u64", number.into()));
                names.chain(counters).collect()
            };
            format!("{}\n", servers.iter().map(object).collect::<serde_json::Value>())
        }
    }
}
