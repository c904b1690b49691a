//! Actions that edit a message or change how the proxy handles it. Each is a closure that is built when the
//! configuration is loaded and runs for every message.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use balance::Time;
use http::Head;
use sample::inputs::{Inputs, Overrides, Tracked};
use sample::{Expression, Format};

use super::Action;
use crate::arguments::Fault;

/// The request or response to which a rule is applied.
pub trait Message {
    /// What expressions can look at.
    fn inputs(&self) -> Inputs<'_>;
    /// The head of the request, or of the response where there is one.
    fn head(&mut self) -> &mut Head;
    /// Whether the head may grow by so many bytes. If not, `strict-mode off` leaves it as it is.
    ///
    /// # Errors
    /// It may not, and the request ends for it.
    fn has_room(&mut self, more: usize) -> Result<bool, Refused>;
    /// Gives the response another status, also in the eyes of later rules and of the log.
    fn set_status(&mut self, status: u16, reason: &[u8]);
    /// `strict-mode`
    fn set_strict(&mut self, strict: bool);
    /// Gives the client other addresses: where it comes from, and where it leads to.
    fn set_addresses(&mut self, ends: [Option<SocketAddr>; 2]);
    /// What rules set for this request.
    fn overrides(&mut self) -> &mut Overrides;
    /// `set-tos` and `set-mark` for the client's connection.
    fn marks(&mut self) -> &mut (Option<u8>, Option<u32>);
    /// The entry of a stick table that a sticky counter follows.
    fn tracked(&self, counter: usize) -> Option<&Tracked>;
    /// The time, for stick tables.
    fn now(&self) -> Time;

    /// Text from a format.
    fn text(&self, format: &Format) -> Vec<u8> {
        let mut text = Vec::new();
        format.render(&self.inputs(), &mut text);
        text
    }

    /// A number from an expression.
    fn number(&self, expression: &Expression) -> Option<i64> {
        expression.eval(&self.inputs()).value()?.to_int()
    }
}

/// The request ends with an answer of this status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused(pub u16);

type Function = dyn Fn(&mut dyn Message) -> Result<(), Refused> + Send + Sync;

/// What such an action does.
#[derive(Clone)]
pub struct Edit(Arc<Function>);

impl fmt::Debug for Edit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Edit")
    }
}

impl Edit {
    /// Does it.
    ///
    /// # Errors
    /// The request ends for it.
    pub fn apply(&self, message: &mut dyn Message) -> Result<(), Refused> {
        (self.0)(message)
    }
}

/// An action that does this.
pub(crate) fn edit(
    apply: impl Fn(&mut dyn Message) -> Result<(), Refused> + Send + Sync + 'static,
) -> Result<Action, Fault> {
    Ok(Action::Edit(Edit(Arc::new(apply))))
}

/// By how much a text is longer than the one before.
pub(super) fn grown(old: &[u8], new: &[u8]) -> usize {
    new.len().saturating_sub(old.len())
}
