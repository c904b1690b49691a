//! Rules and their actions.

use std::sync::Arc;

use findings::source::Span;
use sample::{Condition, Expression, Format};

pub use crate::rule::action::{Action, Edit, Message, Refused, replace_headers};

#[derive(Clone, Debug)]
pub struct Rule {
    pub span: Span,
    pub action: Action,
    /// The `if` or `unless` condition; `None`: the rule always runs.
    pub condition: Option<Condition>,
    /// The inputs that the rule's expressions and condition read.
    pub needs: sample::Needs,
    /// The expressions of the action, including those inside formats.
    pub expressions: Vec<Expression>,
}

impl Rule {
    /// Whether the action refuses the request or response.
    pub fn refuses(&self) -> bool {
        use Action::{Authenticate, Deny, Reject, Return, SilentDrop, Tarpit};
        match &self.action {
            // An `errorfile` has its own status, after `HTTP/1.x `. An empty one closes the connection.
            Return(reply) => {
                reply.status >= 400
                    || matches!(&reply.content, Content::Raw(raw) if raw.get(9).is_none_or(|it| *it >= b'4'))
            }
            action => {
                matches!(action, Deny(_) | Authenticate(_) | Reject | SilentDrop { .. } | Tarpit(_))
            }
        }
    }
}

/// Whether no request passes these rules: one of them refuses unconditionally, and no `allow` precedes it.
pub(super) fn refuses_all(rules: &[Rule]) -> bool {
    let mut reached = rules.iter().take_while(|rule| !matches!(rule.action, Action::Allow));
    reached.any(|rule| rule.condition.is_none() && rule.refuses())
}

/// The action of a `quic-initial` rule.
#[derive(Clone, Debug)]
pub enum QuicInitialRule {
    /// Handles the packet, and stops the evaluation.
    Decide(QuicInitialAction),
    /// `do-log`
    Log(super::log::LogAction),
}

/// A `quic-initial` action: how a client's Initial packet is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuicInitialAction {
    /// `accept`
    Accept,
    /// `dgram-drop`: drop the packet without a response.
    Drop,
    /// `reject`: refuse the connection and notify the client.
    Reject,
    /// `send-retry`: send a Retry packet to validate the client's address.
    Retry,
}

/// `auth-request`: a subrequest to a service that authorizes the request.
#[derive(Clone, Debug)]
pub struct AuthRequest {
    /// The backend that receives the subrequest.
    pub backend: String,
    /// The path of the subrequest.
    pub path: Format,
    /// `method`
    pub method: String,
    /// `take`: headers to copy from the service's response to the request. A trailing `*` matches a prefix.
    pub request_headers: Vec<String>,
    /// `give`: headers to copy from the service's response to the client's response, matched like those of `take`.
    pub response_headers: Vec<String>,
    /// `trust-forwarded`: trust the request's own forwarding headers.
    pub trust_forwarded: bool,
    /// `continue`: a denied request continues too, and later rules decide.
    pub continue_on_deny: bool,
}

/// The source of a variable's value.
#[derive(Clone, Debug, PartialEq)]
pub enum Set {
    /// `set-var`
    Expression(Expression),
    /// `set-var-fmt`
    Format(Format),
}

/// A response that the proxy generates.
#[derive(Clone, Debug)]
pub struct Reply {
    pub status: u16,
    /// The body, or the complete response.
    pub content: Content,
    /// `content-type`
    pub content_type: Option<String>,
    /// `hdr`
    pub headers: Vec<(String, Format)>,
}

/// The content of a generated response.
#[derive(Clone, Debug)]
pub enum Content {
    /// The page that `errorfile` or a related keyword sets for this status, or else the built-in page.
    Default,
    /// `errorfile`: the complete response, head and body, as in the file.
    Raw(Arc<[u8]>),
    /// `string`, `file`: the body.
    Body(Arc<[u8]>),
    /// `lf-string`, `lf-file`: the body.
    Format(Box<Format>),
    /// `errorloc`: a redirect to this location, with status 302 or 303.
    Redirect(String),
    /// No body.
    Empty,
}

/// `redirect`
#[derive(Clone, Debug)]
pub struct Redirect {
    /// How the `Location` header is built.
    pub to: RedirectTo,
    /// `code`
    pub code: u16,
    /// `drop-query`
    pub drop_query: bool,
    /// `keep-query`: append the request's query string to the location.
    pub keep_query: bool,
    /// `append-slash`
    pub append_slash: bool,
    /// `ignore-empty`
    pub ignore_empty: bool,
    /// The `Set-Cookie` value of `set-cookie`, `set-cookie-fmt` (both with `; path=/;`) or `clear-cookie`.
    pub cookie: Option<Format>,
    /// Extra headers, written after the location and separated by `\r\n`. Their names are in lower case.
    pub headers: Vec<(String, Format)>,
}

/// How the `Location` header of a redirect is built.
#[derive(Clone, Debug)]
pub enum RedirectTo {
    /// `location`: the complete location.
    Location(Format),
    /// `prefix`: this prefix, followed by the path.
    Prefix(Format),
    /// `scheme`: this scheme, followed by the `Host` header and the path.
    Scheme(Format),
}

/// How much of a body to wait for. The default is the buffer space that the head leaves.
#[derive(Clone, Copy, Debug, Default)]
pub struct BodyAmount {
    /// `at-least`: this many bytes are enough.
    pub at_least: Option<u64>,
    /// `use-large-buffer`: the buffer may grow to this size.
    pub capacity: Option<u32>,
}
