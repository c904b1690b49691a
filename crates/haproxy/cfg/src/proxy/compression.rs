//! `compression …` of proxies.

use crate::diagnostics::{Finding, Usage};
use crate::keyword::allowed_in::ALL;
use crate::keyword::arguments::{Args, Fault};
use crate::keyword::value::{SIZE, put};
use crate::keyword::{Keyword, field_in, key};
use crate::model::proxy::{Algorithm, Compression};
use crate::proxy::Draft;

const ALGORITHMS: &[(&str, Algorithm)] = &[
    ("identity", Algorithm::Identity),
    ("gzip", Algorithm::Gzip),
    ("deflate", Algorithm::Deflate),
    ("raw-deflate", Algorithm::RawDeflate),
    ("br", Algorithm::Brotli),
    ("zstd", Algorithm::Zstd),
];

pub(crate) static KEYWORDS: &[Keyword<Draft>] = &[
    key("compression algo", "<algorithm>…", ALL, |_, draft: &mut Draft, args| {
        if !args.has_more() {
            return Err(args.missing("an algorithm"));
        }
        while args.has_more() {
            of(draft).response.algorithms.push(args.choice(ALGORITHMS)?);
        }
        Ok(())
    })
    .also(&["compression algo-res"]),
    key("compression algo-req", "<algorithm>", ALL, |context, draft, args| {
        let algorithm = args.choice(ALGORITHMS)?;
        if let Some(extra) = args.rest().first() {
            context.warn_no_effect("a second algorithm for requests", extra.span);
        }
        put(&mut of(draft).request.algorithms, vec![algorithm])
    }),
    key("compression type", "<type>…", ALL, |_, draft: &mut Draft, args| {
        types(&mut of(draft).response.types, args)
    })
    .also(&["compression type-res"]),
    key("compression type-req", "<type>…", ALL, |_, draft, args| {
        types(&mut of(draft).request.types, args)
    }),
    field_in("compression minsize-req", ALL, SIZE, |it| &mut of(it).request.min_size),
    field_in("compression minsize-res", ALL, SIZE, |it| &mut of(it).response.min_size),
    key("compression offload", "", ALL, |context, draft, args| {
        if context.section == "defaults" {
            let message = "'compression' : 'offload' ignored in 'defaults' section.";
            args.warnings.push(Finding::warning(Usage::Misplaced, message).at(args.span, ""));
            return Ok(());
        }
        put(&mut of(draft).offload, true)
    }),
    key("compression direction", "request|response|both", ALL, |_, draft, args| {
        let Compression { request, response, .. } = of(draft);
        (request.is_enabled, response.is_enabled) = args.choice(&[
            ("request", (true, false)),
            ("response", (false, true)),
            ("both", (true, true)),
        ])?;
        Ok(())
    }),
];

/// The proxy's settings, which any `compression` keyword creates.
pub(crate) fn of(draft: &mut Draft) -> &mut Compression {
    draft.proxy.compression.get_or_insert_default()
}

/// Parses a list of media types. An empty list is an error, because it would compress all types.
fn types(types: &mut Vec<String>, args: &mut Args<'_>) -> Result<(), Fault> {
    let words = args.list();
    if words.is_empty() {
        return Err(args.missing("a type"));
    }
    types.extend(words.iter().map(|word| word.text.clone()));
    Ok(())
}
