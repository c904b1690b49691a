//! `log-profile` sections, `log-steps`, and the arguments of `do-log`.

use sample::{FormatTarget, Origin};

use crate::diagnostics::Consistency;
use crate::keyword::allowed_in::ANY;
use crate::keyword::arguments::{Args, Fault};
use crate::keyword::context::Context;
use crate::keyword::value::text;
use crate::keyword::{Table, field, key, similar, similar_name};
use crate::model::log::{LogAction, On, Override, Profile, ProfileRef, Steps};
use crate::sections;
use crate::sections::small_sections;
use crate::syntax::reader::{Prefix, Section};

/// The keywords of a `log-profile` section.
pub(crate) static KEYWORDS: Table<Profile> = &[&[
    field("log-tag", text("<tag>", "a tag for use in syslog"), |it| &mut it.tag),
    key("on", "<step>|error|any [drop] [format <format>] [sd <format>]", ANY, on),
]];

/// Registers the name of a section, so that lines anywhere in the configuration can refer to it.
pub(crate) fn declare(section: &Section, context: &mut Context<'_>) {
    if let Some(name) = section.head.words.get(1) {
        context.log_profiles.insert(name.text.clone(), ProfileRef::default());
    }
}

/// Parses a section that was [declared](declare).
pub(crate) fn section(section: &Section, context: &mut Context<'_>) {
    let [head, name, rest @ ..] = &section.head.words[..] else { return };
    sections::check_name(name, &head.text, context);
    let end = Args::new(&head.text, head.span, rest, Prefix::None).end(|| "<name>".to_owned());
    context.ok_or_report(end);
    // As in `defaults`, expressions belong to whichever proxy uses them.
    context.start_section(&head.text, "");
    let mut profile = Profile::default();
    small_sections::lines(KEYWORDS, section, context, &mut profile);
    if let Some(declared) = context.log_profiles.get(&name.text) {
        // A second section of this name has been reported as an error.
        let _ = declared.0.set(profile);
    }
}

/// Parses an `on` line. Lines for the same step add up.
fn on(context: &mut Context<'_>, profile: &mut Profile, args: &mut Args<'_>) -> Result<(), Fault> {
    let steps = Origin::STEPS.into_iter().map(|(name, origin)| (name, On::Step(origin)));
    let known: Vec<_> = steps.chain([("error", On::Error), ("any", On::Any)]).collect();
    let on = args.choice(&known)?;
    if args.peek().is_none() {
        return Err(args.missing("'drop', 'format' or 'sd'"));
    }
    let index = profile.steps.iter().position(|(it, _)| *it == on).unwrap_or_else(|| {
        profile.steps.push((on, Override::default()));
        profile.steps.len() - 1
    });
    let step = &mut profile.steps[index].1;
    step.drops = args.flag("drop");
    while args.has_more() {
        let is_structured = args.choice(&[("format", false), ("sd", true)])?;
        let format = context.log_format(args.need("a format")?, FormatTarget::Line)?;
        *(if is_structured { &mut step.structured } else { &mut step.format }) = Some(format);
        step.drops = false;
    }
    Ok(())
}

/// Parses the name of a profile.
pub(crate) fn named(context: &Context<'_>, args: &mut Args<'_>) -> Result<ProfileRef, Fault> {
    let word = args.need("a log profile")?;
    match context.log_profiles.get(&word.text) {
        Some(profile) => Ok(profile.clone()),
        None if context.is_disabled => Ok(ProfileRef::default()),
        None => {
            let message = format!("unknown log-profile '{}'", word.text);
            let known = context.log_profiles.keys().map(String::as_str);
            let mut finding = similar_name(message, word, known);
            finding.code = Consistency::Undefined.into();
            Err(Box::new(finding))
        }
    }
}

/// Parses the arguments of `do-log`.
pub(crate) fn action(
    context: &Context<'_>,
    args: &mut Args<'_>,
    origin: Origin,
) -> Result<LogAction, Fault> {
    let profile = args.flag("profile").then(|| named(context, args)).transpose()?;
    Ok(LogAction { origin, profile })
}

/// Parses `log-steps`. As in HAProxy, lists add up, and a list replaces `all`.
pub(crate) fn steps(steps: &mut Steps, args: &mut Args<'_>) -> Result<(), Fault> {
    let word = args.need("'all', or steps that are separated by commas")?;
    if word.text == "all" {
        *steps = Steps::ALL;
        return Ok(());
    }
    if *steps == Steps::ALL {
        *steps = Steps::default();
    }
    for name in word.text.split_terminator(',') {
        let Some((_, step)) = Origin::STEPS.into_iter().find(|(it, _)| *it == name) else {
            let message = format!("'log-steps' : invalid log step name '{name}'");
            let known = Origin::STEPS.map(|(name, _)| name);
            return Err(Box::new(similar(message, &word.with_text(name), known)));
        };
        steps.insert(step);
    }
    Ok(())
}
