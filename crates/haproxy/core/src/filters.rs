//! Optional features of requests. Each keeps its state in an extension of the transaction.

pub(crate) mod auth;
pub(crate) mod cache;
pub(crate) mod password;
pub(crate) mod reports;
pub(crate) mod resolve;
pub mod script;
pub mod spoe;

use sample::termination::{Cause, Phase};

use crate::txn::Transaction;
use crate::txn::termination::Abort;
use crate::txn::verdict::Verdict;

/// Checks for a rule error after conditions were evaluated outside the rule lists.
///
/// # Errors
/// The evaluation has failed: see [`script::check_rule_error`].
#[inline]
pub(crate) fn unless_rule_failed(txn: &mut Transaction) -> Result<(), Abort> {
    let may_have_failed =
        txn.record.rule_error.get().is_some() || txn.script_data.get_mut().is_some();
    if may_have_failed { abort_on_rule_error(txn) } else { Ok(()) }
}

fn abort_on_rule_error(txn: &mut Transaction) -> Result<(), Abort> {
    let of_response = txn.response.status() != 0;
    let Some(Verdict::Respond { body, .. }) = script::check_rule_error(txn, of_response, None)
    else {
        return Ok(());
    };
    let phase = if of_response { Phase::Headers } else { Phase::Request };
    txn.set_termination(Cause::ProxyAbort, phase);
    Err(if txn.record.http && !txn.is_stream_reset() { Abort::Respond(body) } else { Abort::Close })
}
