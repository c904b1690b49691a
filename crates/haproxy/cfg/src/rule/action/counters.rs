//! Actions on the stick table entries that `track-sc` tracks.

use proxy_select::stick::Data;
use sample::Expression;

use super::edit::edit;
use super::{Action, Row, action};
use crate::keyword::arguments::{Args, Fault};
use crate::rule::index;
use crate::rule::list::ALL;

const INDEXED_VALUE: &str = "(<index>,<counter>) <number or expression>";

pub(super) static ROWS: &[Row] = &[
    action!("sc-inc-gpc0", "(<counter>)", ALL, |_, args| add(counter(args)?, Data::Gpc0, 0, None)),
    action!("sc-inc-gpc1", "(<counter>)", ALL, |_, args| add(counter(args)?, Data::Gpc1, 0, None)),
    action!("sc-inc-gpc", "(<index>,<counter>)", ALL, |_, args| add(
        index(args, 1)?,
        Data::Gpc,
        index(args, 0)?,
        None
    )),
    action!("sc-add-gpc", INDEXED_VALUE, ALL, |context, args| {
        let by = context.number(args.need("a number or an expression")?)?;
        add(index(args, 1)?, Data::Gpc, index(args, 0)?, Some(by))
    }),
    action!("sc-set-gpt0", "(<counter>) <number or expression>", ALL, |context, args| {
        let value = context.number(args.need("a number or an expression")?)?;
        set_tag(counter(args)?, Data::Gpt0, 0, value)
    }),
    action!("sc-set-gpt", INDEXED_VALUE, ALL, |context, args| {
        let value = context.number(args.need("a number or an expression")?)?;
        set_tag(index(args, 1)?, Data::Gpt, index(args, 0)?, value)
    }),
];

/// The sticky counter in the parentheses; 0 without parentheses.
fn counter(args: &Args<'_>) -> Result<usize, Fault> {
    if args.inside.is_some() { index(args, 0) } else { Ok(0) }
}

/// Adds `by`, or else 1, to a general purpose counter.
fn add(counter: usize, data: Data, index: usize, by: Option<Expression>) -> Result<Action, Fault> {
    edit(move |message| {
        let by = by.as_ref().map_or(Some(1), |by| message.number(by)).unwrap_or(0) as u64;
        let Some(tracked) = message.tracked(counter) else { return Ok(()) };
        tracked.table.add(&tracked.key, data, index as u32, by, message.now());
        Ok(())
    })
}

/// Sets one of the general purpose tags.
fn set_tag(counter: usize, data: Data, index: usize, value: Expression) -> Result<Action, Fault> {
    edit(move |message| {
        let Some(value) = message.number(&value) else { return Ok(()) };
        // A tag has 32 bits, also in the peers protocol.
        let value = u64::from(value as u32);
        let Some(tracked) = message.tracked(counter) else { return Ok(()) };
        tracked.table.set(&tracked.key, data, index as u32, value, message.now());
        Ok(())
    })
}
