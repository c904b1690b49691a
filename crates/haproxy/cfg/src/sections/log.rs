//! `log` lines.

use sample::Mention;
use sample::inputs::DEFAULT_RING;

use crate::keyword::address::{Host, Port};
use crate::keyword::arguments::{Args, Fault, bad, bad_name};
use crate::keyword::context::Context;
use crate::keyword::value::Choice;
use crate::keyword::{address, similar};
use crate::model::log::{LineFormat, Sink, Target};
use crate::model::section::Ring;

/// The usage text of `log`.
pub(crate) const ARGUMENTS: &str = "<target> [len <n>] [format <f>] [sample <ranges>:<size>] [profile <name>] <facility> [<level> [<minlevel>]]";

const FACILITIES: &[&str] = &[
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "auth2",
    "ftp", "ntp", "audit", "alert", "cron2", "local0", "local1", "local2", "local3", "local4",
    "local5", "local6", "local7",
];

const LEVELS: &[&str] = &["emerg", "alert", "crit", "err", "warning", "notice", "info", "debug"];

impl Choice for LineFormat {
    const WORDS: &'static [(&'static str, Self)] = &[
        ("local", Self::Local),
        ("rfc3164", Self::Rfc3164),
        ("rfc5424", Self::Rfc5424),
        ("priority", Self::Priority),
        ("short", Self::Short),
        ("timed", Self::Timed),
        ("iso", Self::Iso),
        ("raw", Self::Raw),
    ];
}

/// Adds the built-in ring, unless a section declares it.
pub(crate) fn add_default_ring(rings: &mut Vec<Ring>) {
    if rings.iter().all(|ring| ring.name != DEFAULT_RING) {
        rings.push(Ring {
            name: DEFAULT_RING.to_owned(),
            size: 1 << 20,
            format: Some(LineFormat::Timed),
            length: usize::MAX,
            ..Ring::default()
        });
    }
}

/// Applies the format and maximum length of each `ring` to the targets that use it.
pub(crate) fn apply_rings(targets: &mut [Target], rings: &[Ring]) {
    for target in targets {
        let Sink::Ring(name) = &target.sink else { continue };
        let Some(ring) = rings.iter().find(|ring| ring.name == *name) else { continue };
        target.format = ring.format.unwrap_or(LineFormat::Raw);
        target.length = target.length.min(ring.length);
    }
}

/// Parses a `log` line. `global` records whether `log global` is in effect.
pub(crate) fn line(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    targets: &mut Vec<Target>,
    global: &mut bool,
) -> Result<(), Fault> {
    if !args.on() {
        targets.clear();
        *global = false;
    } else if args.flag("global") {
        *global = true;
    } else {
        targets.push(target(context, args)?);
    }
    Ok(())
}

/// A `log` line that names a target.
pub(crate) fn target(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Target, Fault> {
    let word = args.need("<address> and <facility> as arguments")?;
    let invalid = |message: String| bad_name(word, format!("log : {message}"));
    let sink = match word.text.split_once('@') {
        _ if word.text == "stdout" => Sink::Descriptor(1),
        _ if word.text == "stderr" => Sink::Descriptor(2),
        Some(("ring", name)) => {
            if !context.is_disabled {
                context.mentions.push((word.span, Mention::Ring(name.into())));
            }
            Sink::Ring(name.to_owned())
        }
        Some(("tcp" | "tcp4" | "tcp6", address)) => Sink::Tcp(
            address::socket(address, Some(514), context.environment).map_err(invalid)?,
            false,
            None,
        ),
        Some(("backend", name)) => {
            context.log_backends.push(word.with_text(name));
            Sink::Backend(name.to_owned())
        }
        _ => {
            let text = word.text.strip_prefix("udp@").unwrap_or(&word.text);
            let address = address::parse(text, context.environment).map_err(invalid)?;
            match (&address.host, address.host.path().filter(|_| address::is_stream(text))) {
                (_, Some(path)) => Sink::UnixStream(path, false),
                (Host::Unix(path), _) => Sink::Unix(path.clone()),
                (Host::Descriptor(number), _) => Sink::Descriptor(*number),
                (Host::Abstract(name), _) => Sink::Abstract(name.clone()),
                (host, _) => {
                    let port = match address.port {
                        Port::None => 514,
                        Port::Range(first, last) if first == last => first,
                        _ => return Err(invalid(format!("expected a single port in '{text}'"))),
                    };
                    let ip = host.ip(context.environment);
                    let ip = ip.ok_or_else(|| invalid(format!("invalid address: '{text}'")))?;
                    match address::is_stream(text) {
                        true => Sink::Tcp((ip, port).into(), false, None),
                        false => Sink::Udp((ip, port).into()),
                    }
                }
            }
        }
    };
    let mut target = Target {
        sink,
        length: 1024,
        format: LineFormat::default(),
        sample: None,
        facility: 0,
        level: 7,
        min_level: 0,
        profile: None,
    };
    loop {
        if args.flag("len") {
            target.length = args.number(80..=65535)?;
        } else if args.flag("format") {
            target.format = args.choice(LineFormat::WORDS)?;
        } else if args.flag("sample") {
            let word = args.need("<ranges>:<size>")?;
            let found = sample(&word.text);
            target.sample = Some(found.ok_or_else(|| {
                bad(word, "log : 'sample' expects <ranges>:<size>, as in 1,3-4:10")
            })?);
        } else if args.flag("profile") {
            target.profile = Some(crate::sections::log_profile::named(context, args)?);
        } else {
            break;
        }
    }
    target.facility = number(args, FACILITIES, "facility")?;
    if args.has_more() {
        target.level = number(args, LEVELS, "optional log level")?;
    }
    if args.has_more() {
        target.min_level = number(args, LEVELS, "optional minimum log level")?;
    }
    Ok(target)
}

/// Parses the name of a log level.
pub(crate) fn level(args: &mut Args<'_>) -> Result<u8, Fault> {
    number(args, LEVELS, "log level")
}

fn number(args: &mut Args<'_>, names: &'static [&'static str], what: &str) -> Result<u8, Fault> {
    let word = args.need("<address> and <facility> as arguments")?;
    match names.iter().position(|name| *name == word.text) {
        Some(number) => Ok(number as u8),
        None => {
            let message = format!("log : unknown {what} '{}'", word.text);
            Err(Box::new(similar(message, word, names.iter().copied())))
        }
    }
}

/// `1,3-4:10`
fn sample(text: &str) -> Option<(Vec<(u32, u32)>, u32)> {
    let (ranges, size) = text.split_once(':')?;
    let size: u32 = size.parse().ok().filter(|size| *size > 0)?;
    let ranges = ranges.split(',').map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        (1 <= first && first <= last && last <= size).then_some((first, last))
    });
    Some((ranges.collect::<Option<Vec<_>>>()?, size))
}
