//! Bandwidth limits: `filter bwlim-in`, `filter bwlim-out`, and `set-bandwidth-limit`, which applies them.

use std::sync::Arc;
use std::time::Duration;

use proxy_select::stick::Data;
use sample::Expression;

use crate::diagnostics::{Consistency, Finding};
use crate::keyword::arguments::{Args, Fault, size};
use crate::keyword::context::Context;
use crate::keyword::similar;
use crate::model::Config;
use crate::model::proxy::{BandwidthLimit, Proxy};
use crate::rule::action::Action;
use crate::rule::{list, time};
use crate::syntax::lexer::Word;

/// The usage text of both filters.
pub(crate) const ARGUMENTS: &str = "<name> default-limit <size> default-period <time> [min-size <size>] | \
                                    <name> limit <size> key <expression> [table <table>] [min-size <size>]";

/// `filter bwlim-in|bwlim-out …`
pub(crate) fn filter(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    upload: bool,
) -> Result<Arc<BandwidthLimit>, Fault> {
    let name = Arc::from(args.text("a name")?);
    let (mut limit, mut period, mut key, mut table, mut min) = (None, None, None, None, 0);
    context.list = if upload { list::REQUEST } else { list::RESPONSE };
    while let Some(word) = args.word() {
        match word.text.as_str() {
            "default-limit" | "limit" => limit = Some(args.size()? as u64),
            "default-period" => period = Some(args.time()?),
            "key" => key = Some(context.expression(args.need("an expression")?)?),
            "table" => table = Some(context.table(args)?),
            "min-size" => min = args.size()? as u64,
            _ => {
                let known =
                    ["default-limit", "default-period", "limit", "key", "table", "min-size"];
                let message = format!("'{}' : unknown argument '{}'", args.keyword, word.text);
                return Err(Box::new(similar(message, word, known)));
            }
        }
    }
    let limit = limit.filter(|limit| *limit > 0).ok_or_else(|| args.missing("a limit"))?;
    if key.is_none() && period.is_none_or(|period| period.is_zero()) {
        return Err(args.missing("'default-period <time>', or 'key <expression>'"));
    }
    let table = table.unwrap_or_else(|| context.name.clone());
    let (period, shared) = (period.unwrap_or(Duration::ZERO), key.map(|key| (key, table)));
    Ok(Arc::new(BandwidthLimit {
        name,
        span: args.span,
        upload,
        limit,
        period,
        shared,
        min_size: min,
    }))
}

/// `set-bandwidth-limit <filter> [limit <size or expression>] [period <time or expression>]`
pub(crate) fn action(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Action, Fault> {
    let name = Arc::from(args.text("the name of a filter")?);
    let (mut limit, mut period) = (None, None);
    loop {
        if args.flag("limit") {
            limit = Some(bytes(context, args.need("a size or an expression")?)?);
        } else if args.flag("period") {
            period = Some(time(context, args)?);
        } else {
            return Ok(Action::LimitBandwidth {
                name,
                filter: None,
                rate: Box::new([limit, period]),
            });
        }
    }
}

/// A size, or an expression that gives bytes.
fn bytes(context: &mut Context<'_>, word: &Word) -> Result<Expression, Fault> {
    match size(&word.text) {
        Some(bytes) => context.expression(&word.with_text(format!("int({bytes})"))),
        None => context.expression(word),
    }
}

/// Links rules to the filters of their own proxy. A frontend and its backend may use the same filter name.
pub(crate) fn link_filters(proxy: &mut Proxy) {
    let http_rules = proxy.request_rules.iter_mut().chain(&mut proxy.response_rules);
    for rule in http_rules.chain(&mut proxy.content_rules.0).chain(&mut proxy.tcp_response_rules.0)
    {
        if let Action::LimitBandwidth { name, filter, .. } = &mut rule.action {
            *filter = proxy.bandwidth.iter().find(|it| it.name == *name).cloned();
        }
    }
}

/// Checks that the filters of rules exist, and that the tables of shared limits store a byte rate.
pub(crate) fn check(context: &mut Context<'_>, config: &Config) {
    let mut report_error = |span, message: String| {
        context.findings.push(Finding::error(Consistency::Undefined, message).at(span, ""));
    };
    for proxy in &config.proxies {
        for rule in proxy.rules_on_content() {
            if let Action::LimitBandwidth { name, filter: None, .. } = &rule.action {
                let message = format!("unable to find a bandwidth limitation filter '{name}'");
                report_error(rule.span, message);
            }
        }
        for limit in &proxy.bandwidth {
            let Some((_, table)) = &limit.shared else { continue };
            let data = if limit.upload { Data::BytesInRate } else { Data::BytesOutRate };
            let tables = config.proxies.iter().filter(|it| *it.name == **table);
            let tables = tables.filter_map(|it| it.stick_table.as_ref()).map(|it| &it.settings);
            let shared = config.peers.iter().flat_map(|peers| {
                let tables = peers.tables.iter();
                tables
                    .filter(move |(name, _)| format!("{}/{name}", peers.name) == *table)
                    .map(|(_, table)| &table.settings)
            });
            if !tables.chain(shared).any(|it| it.store.iter().any(|store| store.data == data)) {
                let message = format!(
                    "the filter '{}' needs a stick table '{table}' that stores '{}'",
                    limit.name,
                    data.word()
                );
                report_error(limit.span, message);
            }
        }
    }
}
