//! Health check keywords: `option httpchk` and the other check options, `http-check` and `tcp-check`. Each
//! protocol-specific check has a file in `check` and a row in [`OPTIONS`].

mod conversation;
mod ldap;
pub(crate) mod mysql;
mod postgresql;
mod redis;
mod script;
pub(crate) mod section;
mod smtp;
mod spop;
mod ssl_hello;

pub use conversation::{Conversation, Step as ConversationStep};
pub use mysql::{LoginAction, MysqlLogin};
pub(crate) use script::{http_check, tcp_check};

use crate::diagnostics::{Finding, Usage};
use crate::keyword::allowed_in::BACK;
use crate::keyword::arguments::{Args, Fault};
use crate::keyword::context::Context;
use crate::keyword::{Keyword, key};
use crate::model::check::{Checks, Expect, Expected, HttpRequest, Step, StepAction};
use crate::proxy;

/// The type of a health check.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum CheckKind {
    /// Passes if the connection, and the TLS session if configured, is established.
    #[default]
    Connect,
    /// `option httpchk` with `http-check` lines.
    Http(Vec<Step>),
    /// `option tcp-check` with `tcp-check` lines.
    Tcp(Vec<Step>),
    /// `option redis-check` or another protocol-specific check.
    Protocol(Conversation),
    /// `option external-check`: the command and its `PATH`.
    External {
        /// `external-check command`
        command: String,
        /// `external-check path`
        path: Option<String>,
    },
}

/// A row of [`OPTIONS`]. The last argument is a function that reads the arguments and returns the kind.
macro_rules! check {
    ($name:literal, $arguments:literal, $read:expr) => {
        key($name, $arguments, BACK, |context, draft: &mut proxy::Draft, args| {
            draft.proxy.spans.checks = Some(args.span);
            draft.checks.kind = match args.on() {
                true => $read(context, &mut draft.checks, args)?,
                false => CheckKind::Connect,
            };
            Ok(())
        })
        .negatable()
    };
}

/// Like `check!`, for a protocol whose function returns a [`Conversation`].
macro_rules! protocol {
    ($name:literal, $arguments:literal, $read:path) => {
        check!($name, $arguments, |_: &mut _, _: &mut _, args| $read(args).map(CheckKind::Protocol))
    };
}

/// `option …`: one row for each kind of check.
pub(crate) static OPTIONS: &[Keyword<proxy::Draft>] = &[
    check!("option httpchk", "[[<method>] <uri> [<version> [<host>]]]", httpchk),
    check!("option tcp-check", "", |_: &mut _, _: &mut _, _: &mut _| {
        Ok::<_, Fault>(CheckKind::Tcp(Vec::new()))
    }),
    protocol!("option ssl-hello-chk", "", ssl_hello::check),
    protocol!("option smtpchk", "[HELO|EHLO <domain>]", smtp::check),
    protocol!("option mysql-check", "[user <name> [post-41|pre-41|post-80]]", mysql::check),
    protocol!("option pgsql-check", "user <name>", postgresql::check),
    protocol!("option redis-check", "", redis::check),
    protocol!("option ldap-check", "", ldap::check),
    check!("option spop-check", "", |context: &mut Context<'_>, _: &mut _, _: &mut _| {
        Ok::<_, Fault>(CheckKind::Protocol(spop::check(context.global.version)))
    }),
    check!("option external-check", "", |_: &mut _, _: &mut _, _: &mut _| {
        // The command is set by `external-check command`.
        Ok::<_, Fault>(CheckKind::External { command: String::new(), path: None })
    }),
];

/// The check settings that have been parsed so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Draft {
    /// The type that `option …` selected, without the settings from other lines.
    kind: CheckKind,
    /// The request of `option httpchk`.
    request: Option<HttpRequest>,
    /// The first request of `defaults`, after the proxy's own lines have replaced it. It is still
    /// sent if those lines have an `expect` but no `send`.
    replaced: Option<HttpRequest>,
    /// The `http-check` steps come from `defaults`, so the proxy's first own step replaces them.
    inherits_http: bool,
    /// The `tcp-check` steps come from `defaults`, so the proxy's first own step replaces them.
    inherits_tcp: bool,
    /// `http-check`
    http: Vec<Step>,
    /// Whether the first `http-check send` has a URI.
    has_uri: bool,
    /// `tcp-check`
    tcp: Vec<Step>,
    pub(crate) disable_on_404: bool,
    pub(crate) send_state: bool,
    /// `external-check command`
    pub(crate) command: Option<String>,
    /// `external-check path`
    pub(crate) path: Option<String>,
}

impl Draft {
    /// Marks the settings as inherited from `defaults`. `tcp-check` lines are inherited only
    /// together with `option tcp-check`.
    pub(crate) fn inherit(&mut self) {
        (self.inherits_http, self.inherits_tcp) = (true, true);
        if !matches!(self.kind, CheckKind::Tcp(_)) {
            self.tcp.clear();
        }
    }

    /// Discards the inherited HTTP steps before the proxy's first own HTTP check line.
    fn start_http(&mut self) {
        if std::mem::take(&mut self.inherits_http) {
            let request = self.request.take();
            let sent = first_request(&mut self.http).map(|first| {
                complete(first, &request.clone().unwrap_or_default(), self.has_uri);
                first.clone()
            });
            self.replaced = sent.or(request).or(self.replaced.take());
            self.http.clear();
        }
    }

    /// Discards the inherited TCP steps before the proxy's first own `tcp-check` line.
    fn start_tcp(&mut self) {
        if std::mem::take(&mut self.inherits_tcp) {
            self.tcp.clear();
        }
    }

    /// Combines all settings into the final check.
    pub(crate) fn finish(&self) -> Result<Checks, String> {
        let kind = match &self.kind {
            CheckKind::Tcp(_) => CheckKind::Tcp(self.tcp.clone()),
            CheckKind::Http(_) if !self.sends_request() => CheckKind::Tcp(self.http.clone()),
            CheckKind::Http(_) => CheckKind::Http(self.script()),
            CheckKind::External { .. } => {
                let missing = "'option external-check' needs 'external-check command'";
                let command = self.command.clone().ok_or(missing)?;
                CheckKind::External { command, path: self.path.clone() }
            }
            kind => kind.clone(),
        };
        Ok(Checks { kind, disable_on_404: self.disable_on_404, send_state: self.send_state })
    }

    /// Whether the check sends an HTTP request. A proxy's own lines also replace the request of
    /// `defaults`, so with only `connect`, HAProxy sends nothing.
    fn sends_request(&self) -> bool {
        let is_http =
            |step: &Step| matches!(step.action, StepAction::Request(_) | StepAction::Expect(_));
        self.request.is_some() || self.http.iter().any(is_http)
    }

    /// The HTTP steps. The first `http-check send` is merged with the request of `option httpchk`,
    /// which supplies its defaults. Without any `expect`, 2xx and 3xx pass.
    fn script(&self) -> Vec<Step> {
        let mut steps = self.http.clone();
        match first_request(&mut steps) {
            Some(first) => {
                let request = self.request.clone().unwrap_or_default();
                complete(first, &request, self.has_uri);
            }
            None => {
                let connect = |step: &Step| matches!(step.action, StepAction::Connect(_));
                let at = steps.iter().position(connect).map_or(0, |at| at + 1);
                let request = self.request.as_ref().or(self.replaced.as_ref()).cloned();
                let action = StepAction::Request(Box::new(request.unwrap_or_default()));
                steps.insert(at, Step { action, comment: None });
            }
        }
        for step in &mut steps {
            if let StepAction::Request(request) = &mut step.action {
                if request.method.is_empty() {
                    "OPTIONS".clone_into(&mut request.method);
                }
                if request.version.is_empty() {
                    "HTTP/1.0".clone_into(&mut request.version);
                }
            }
        }
        if !steps.iter().any(|step| matches!(step.action, StepAction::Expect(_))) {
            let what = Expected::Status(vec![(200, 399)]);
            let action = StepAction::Expect(Box::new(expect(what)));
            steps.push(Step { action, comment: None });
        }
        steps
    }
}

/// Fills the unset parts of the first `http-check send` from the request of `option httpchk`.
fn complete(first: &mut HttpRequest, request: &HttpRequest, has_uri: bool) {
    if first.method.is_empty() {
        first.method.clone_from(&request.method);
    }
    if first.version.is_empty() {
        first.version.clone_from(&request.version);
    }
    if !has_uri {
        first.uri.clone_from(&request.uri);
    }
    if first.headers.is_empty() {
        first.headers.clone_from(&request.headers);
    }
    if first.body.is_none() {
        first.body.clone_from(&request.body);
    }
}

fn first_request(steps: &mut [Step]) -> Option<&mut HttpRequest> {
    steps.iter_mut().find_map(|step| match &mut step.action {
        StepAction::Request(request) => Some(&mut **request),
        _ => None,
    })
}

fn expect(pattern: Expected) -> Expect {
    Expect {
        negated: false,
        pattern,
        min_recv: None,
        statuses: (None, None, None),
        messages: (None, None),
        code: None,
    }
}

/// `option httpchk [[<method>] <uri> [<version> [<host>]]]`
fn httpchk(
    context: &mut Context<'_>,
    it: &mut Draft,
    args: &mut Args<'_>,
) -> Result<CheckKind, Fault> {
    let words = args.rest();
    let text = |at: usize| words.get(at).map(|word| word.text.as_str());
    let (method, uri) = match words.len() {
        0 => ("OPTIONS", "/"),
        1 => ("OPTIONS", text(0).unwrap_or("/")),
        _ => (text(0).unwrap_or("OPTIONS"), text(1).unwrap_or("/")),
    };
    let mut headers = Vec::new();
    // Headers and the body used to be hidden in the version: `HTTP/1.1\r\nHost:\ www`.
    let hidden = text(2).unwrap_or("HTTP/1.0");
    let (head, body) = hidden.split_once("\r\n\r\n").unwrap_or((hidden, ""));
    let body = (!body.is_empty()).then(|| sample::Format::literal(body));
    let mut lines = head.split("\r\n");
    let version = lines.next().unwrap_or("HTTP/1.0").trim().to_owned();
    for line in lines.filter(|line| !line.is_empty()) {
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        // Before HAProxy 2.2 the value was plain text, in which `%` had no meaning.
        let format = context.format(&words[2].with_text(value.trim()));
        let value = format.unwrap_or_else(|_| sample::Format::literal(value.trim()));
        headers.push((name.trim().to_owned(), value));
    }
    if (!headers.is_empty() || body.is_some())
        && let Some(word) = words.get(2)
    {
        let message = "'option httpchk' : hiding headers or body at the end of the version string is deprecated";
        let finding = Finding::deprecated(Usage::Removed, message).at(word.span, "");
        context
            .findings
            .push(finding.help("Please, consider to use 'http-check send' directive instead"));
    }
    if let Some(host) = words.get(3) {
        headers.push(("host".to_owned(), context.format(host)?));
    }
    it.start_http();
    // The arguments of this line override those of an earlier `http-check send`.
    if let Some(first) = first_request(&mut it.http) {
        if let Some(earlier) = &it.request {
            complete(first, earlier, it.has_uri);
            it.has_uri = true;
        }
        it.has_uri &= words.is_empty();
        if words.len() > 1 {
            first.method.clear();
        }
        if words.len() > 2 {
            first.version.clear();
        }
        if !headers.is_empty() {
            first.headers.clear();
        }
        first.body.take_if(|_| body.is_some());
    }
    let (method, uri) = (method.to_owned(), sample::Format::literal(uri));
    it.request = Some(HttpRequest { method, uri, version, headers, body });
    Ok(CheckKind::Http(Vec::new()))
}
