//! Rules and their actions.

use std::sync::Arc;

use findings::source::Span;
use sample::{Condition, Expression, Format};

pub use crate::action::{Action, Edit, Message, Refused, replace_fields};

/// One rule.
#[derive(Clone, Debug)]
pub struct Rule {
    /// Where it stands.
    pub place: Span,
    /// What is done.
    pub action: Action,
    /// When; `None`: always.
    pub condition: Option<Condition>,
    /// What its expressions and its condition look at.
    pub needs: sample::Needs,
    /// The expressions of its action, also those in formats.
    pub takes: Vec<Expression>,
}

/// `quic-initial`: what becomes of the first packet of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// `accept`
    Accept,
    /// `dgram-drop`: it gets no answer.
    Drop,
    /// `reject`: the client is told.
    Reject,
    /// `send-retry`: the client must prove its address.
    Retry,
}

/// `auth-request`: a service is asked whether the request may go on.
#[derive(Clone, Debug)]
pub struct AuthRequest {
    /// The backend whose servers are asked.
    pub backend: String,
    /// What they are asked for.
    pub path: Format,
    /// `method`
    pub method: String,
    /// `take`: headers of the answer that the request gets; those that end with `*` stand for all that begin so.
    pub taken: Vec<String>,
    /// `give`: likewise, those that the response gets.
    pub given: Vec<String>,
    /// `trust-forwarded`: what the request says of its origin is true.
    pub trusts: bool,
    /// `continue`: a refused request goes on too, and later rules decide.
    pub goes_on: bool,
}

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq)]
pub enum Set {
    /// `set-var`
    Expression(Expression),
    /// `set-var-fmt`
    Format(Format),
}

/// An answer of our own.
#[derive(Clone, Debug)]
pub struct Reply {
    /// Its status.
    pub status: u16,
    /// Its body, or the whole answer.
    pub content: Content,
    /// `content-type`
    pub content_type: Option<String>,
    /// `hdr`
    pub headers: Vec<(String, Format)>,
}

/// What an answer consists of.
#[derive(Clone, Debug)]
pub enum Content {
    /// What `errorfile` and the like say for this status, or the built-in page.
    Default,
    /// `errorfile`: the whole answer, head and body, as it was in the file.
    Raw(Arc<[u8]>),
    /// `string`, `file`: the body.
    Body(Arc<[u8]>),
    /// `lf-string`, `lf-file`: the body.
    Format(Box<Format>),
    /// `errorloc`: a redirect to this place (302 or 303 is the status).
    Elsewhere(String),
    /// Nothing.
    Empty,
}

/// `redirect`
#[derive(Clone, Debug)]
pub struct Redirect {
    /// How the place is made.
    pub to: RedirectTo,
    /// `code`
    pub code: u16,
    /// `drop-query`
    pub drop_query: bool,
    /// `keep-query`: a location gets the query of the request.
    pub keep_query: bool,
    /// `append-slash`
    pub append_slash: bool,
    /// `ignore-empty`
    pub ignore_empty: bool,
    /// `set-cookie`, `set-cookie-fmt` (both with `; path=/;`) or `clear-cookie`: the line's value.
    pub cookie: Option<Format>,
    /// Further fields, which stand behind a location with `\r\n`. Their names are in lower case.
    pub fields: Vec<(String, Format)>,
}

/// How the place of a redirect is made.
#[derive(Clone, Debug)]
pub enum RedirectTo {
    /// `location`: this.
    Location(Format),
    /// `prefix`: this before the path.
    Prefix(Format),
    /// `scheme`: this, the `Host` and the path.
    Scheme(Format),
}
