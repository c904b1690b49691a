//! `cache` sections, and the proxy lines that refer to one.

use std::sync::Arc;
use std::time::Duration;

use crate::diagnostics::{Consistency, Finding, HaproxyLevel, Usage};
use crate::keyword::allowed_in::ANY;
use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::context::Context;
use crate::keyword::reference::{Entry, entries};
use crate::keyword::value::{NUMBER, put, range};
use crate::keyword::{Table, field, key};
use crate::model::section::Cache;
use crate::sections::small_sections::lines;
use crate::syntax::lexer::Word;
use crate::syntax::reader::Section;

static KEYWORDS: Table<Cache> = &[&[
    // The size is in mebibytes until the end of the section.
    field("total-max-size", range(0, 4095), |it| &mut it.size),
    field("max-object-size", NUMBER, |it| &mut it.max_object_size),
    key("max-age", "<seconds>", ANY, |_, it, args| {
        if args.take_empty("0") {
            return put(&mut it.max_age, Duration::ZERO);
        }
        // As in HAProxy, an invalid number is not an error.
        let word = args.need("a number of seconds")?;
        let digits = word.text.bytes().take_while(u8::is_ascii_digit).count();
        let seconds = word.text[..digits].parse::<u32>().unwrap_or(0);
        if digits < word.text.len() {
            let message = format!(
                "'max-age' takes a number of seconds: '{}' is read as {seconds}",
                word.text
            );
            args.warnings.push(Finding::warning(Usage::Value, message).at(word.span, ""));
        }
        put(&mut it.max_age, Duration::from_secs(seconds.into()))
    }),
    key("process-vary", "on|off", ANY, |_, it, args| {
        it.process_vary = args.flag("on");
        if !it.process_vary && !args.flag("off") {
            let message =
                "'process-vary' expects \"on\" or \"off\" (enable or disable vary processing)";
            args.warnings.push(Finding::warning(Usage::Value, message).at(args.span, ""));
            args.rest();
        }
        Ok(())
    }),
    field("max-secondary-entries", range(1, i32::MAX as u64), |it| &mut it.variants),
]];

pub(crate) fn section(section: &Section, context: &mut Context<'_>) {
    let [head, name, ..] = &section.head.words[..] else { return };
    let mut cache = Cache {
        name: name.text.as_str().into(),
        size: 0,
        max_object_size: 0,
        max_age: Duration::from_secs(60),
        process_vary: false,
        variants: 10,
        stores_more: context.has_changed(crate::Change::CacheStoresMore, name.span),
    };
    let errors = |context: &Context<'_>| {
        context.findings.iter().filter(|finding| finding.class == HaproxyLevel::Alert).count()
    };
    let before = errors(context);
    lines(KEYWORDS, section, context, &mut cache);
    let total = cache.size << 20;
    let span = head.span.to(name.span);
    let error = if context.caches.iter().any(|it| *it.name == *name.text) {
        Some((Consistency::Duplicate.into(), format!("Duplicate cache name '{}'.", name.text)))
    } else if total == 0 && errors(context) == before {
        let message = format!("Size not specified for cache '{}'", name.text);
        Some((Usage::Arguments.into(), message))
    } else if cache.max_object_size > total / 2 && total > 0 {
        let half = total / 2;
        let message =
            format!("\"max-object-size\" is limited to an half of \"total-max-size\" => {half}");
        Some((Usage::Value.into(), message))
    } else {
        None
    };
    if let Some((code, message)) = error {
        let code: crate::Code = code;
        context.findings.push(Finding::error(code, message).at(span, ""));
    }
    cache.size = total;
    if cache.max_object_size == 0 {
        cache.max_object_size = total / 256;
    }
    context.caches.push(Arc::new(cache));
}

/// Parses the name of an existing cache.
pub(crate) fn named(context: &Context<'_>, args: &mut Args<'_>) -> Result<Arc<str>, Fault> {
    let word: &Word = args.need("a cache name")?;
    match context.caches.iter().find(|it| *it.name == *word.text) {
        Some(cache) => Ok(Arc::clone(&cache.name)),
        None if context.is_disabled => Ok(word.text.as_str().into()),
        None => {
            let mut fault = bad(
                word,
                format!(
                    "unable to find the cache '{}' referenced by the filter 'cache'",
                    word.text
                ),
            );
            fault.code = Consistency::Undefined.into();
            Err(fault)
        }
    }
}

/// The section's keywords, for the reference.
pub(crate) fn reference() -> Vec<Entry> {
    entries(KEYWORDS, None, &[])
}
