//! Actions that edit a message or change how the proxy handles it. Each is a closure that is built when the
//! configuration is loaded and runs for every message.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use http::Head;
use proxy_select::Time;
use sample::inputs::{Inputs, Overrides, Tracked};
use sample::{Expression, Format};

use super::Action;
use crate::keyword::arguments::Fault;

/// The request or response to which a rule is applied.
pub trait Message {
    /// The inputs of sample expressions.
    fn inputs(&self) -> Inputs<'_>;
    /// The response head if there is one, otherwise the request head.
    fn head(&mut self) -> &mut Head;
    /// Whether the head has room for `more` bytes. With `strict-mode off`, a lack of room returns
    /// `false` and the rewrite is skipped.
    ///
    /// # Errors
    /// In strict mode, a lack of room fails the request.
    fn has_room(&mut self, more: usize) -> Result<bool, Refused>;
    /// Counts a rewrite that cannot be done.
    ///
    /// # Errors
    /// In strict mode, this fails the request.
    fn fail_rewrite(&mut self) -> Result<(), Refused>;
    /// Sets the response status, also for later rules and the log.
    fn set_status(&mut self, status: u16, reason: &[u8]);
    /// `strict-mode`
    fn set_strict(&mut self, strict: bool);
    /// Sets the source and destination addresses of the client connection.
    fn set_addresses(&mut self, ends: [Option<SocketAddr>; 2]);
    /// The settings that rules have overridden for this request.
    fn overrides(&mut self) -> &mut Overrides;
    /// `set-tos` and `set-mark` for the client's connection.
    fn marks(&mut self) -> &mut (Option<u8>, Option<u32>);
    /// The stick table entry that a sticky counter tracks.
    fn tracked(&self, counter: usize) -> Option<&Tracked>;
    /// The current time, for stick tables.
    fn now(&self) -> Time;

    /// Evaluates a format.
    fn text(&self, format: &Format) -> Vec<u8> {
        let mut text = Vec::new();
        format.render(&self.inputs(), &mut text);
        text
    }

    /// Evaluates an expression as an integer.
    fn number(&self, expression: &Expression) -> Option<i64> {
        expression.eval(&self.inputs()).value()?.to_int()
    }
}

/// Fails the request with a response of this status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused(pub u16);

type Function = dyn Fn(&mut dyn Message) -> Result<(), Refused> + Send + Sync;

/// The closure of an editing action.
#[derive(Clone)]
pub struct Edit(Arc<Function>);

impl fmt::Debug for Edit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Edit")
    }
}

impl Edit {
    /// Applies the action to a message. On failure, the request must end with the returned status.
    pub fn apply(&self, message: &mut dyn Message) -> Result<(), Refused> {
        (self.0)(message)
    }
}

/// Wraps a closure as an action.
pub(crate) fn edit(
    apply: impl Fn(&mut dyn Message) -> Result<(), Refused> + Send + Sync + 'static,
) -> Result<Action, Fault> {
    Ok(Action::Edit(Edit(Arc::new(apply))))
}

/// The number of bytes by which `new` is longer than `old`, or 0.
pub(super) fn growth(old: &[u8], new: &[u8]) -> usize {
    new.len().saturating_sub(old.len())
}
