//! The result of a request: as text, as JSON, and as facts that cases compare.

use std::fmt::Write as _;

use findings::source::Span;
use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::bind::{Bind, Verify};
use haproxy_cfg::model::server::Host;
use proxy_admin::trial::{
    AffinityReason, Change, Disposition, DryRunRequest, DryRunResult, SelectionReason, Step,
};
use sample::Holds;
use serde::Serialize;

use super::Subject;

/// The result of a request.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// The request as given.
    request: String,
    from: String,
    frontend: String,
    backend: Option<String>,
    server: Option<String>,
    /// Other servers that the load balancing could select.
    others: Vec<String>,
    because: String,
    /// Why the result for a real client may differ.
    caveats: Vec<&'static str>,
    answer: Option<Reply>,
    /// The evaluated lines of the configuration, in order.
    lines: Vec<Line>,
    /// Changes that the proxy makes by itself.
    added: Vec<Changed>,
    /// All facts that a case can expect: `backend`, `uri`, `header host`, `txn.user`, …
    facts: Vec<(String, String)>,
}

#[derive(Debug, Serialize)]
struct Reply {
    status: u16,
    reason: String,
    headers: Vec<(String, String)>,
    body: String,
}

#[derive(Debug, Serialize)]
struct Line {
    file: String,
    line: u32,
    text: String,
    holds: bool,
    looked_at: Vec<Evaluation>,
    changed: Vec<Changed>,
}

#[derive(Debug, Serialize)]
struct Evaluation {
    criterion: String,
    found: Option<String>,
    matches: bool,
    pattern: Option<String>,
}

#[derive(Debug, Serialize)]
struct Changed {
    what: String,
    before: Option<String>,
    after: Option<String>,
}

impl Changed {
    fn new(Change { what, before, after }: Change) -> Self {
        Self { what, before, after }
    }

    fn text(&self) -> String {
        match (&self.before, &self.after) {
            (Some(before), Some(after)) => format!("{}: {after} (was: {before})", self.what),
            (None, Some(after)) => format!("{}: {after}", self.what),
            (before, None) => {
                format!("{} removed (was: {})", self.what, before.as_deref().unwrap_or_default())
            }
        }
    }
}

impl Evaluation {
    fn text(&self) -> String {
        let criterion = &self.criterion;
        match (&self.found, self.matches, &self.pattern) {
            (None, ..) => format!("{criterion} has no value"),
            (Some(found), true, Some(pattern)) => {
                format!("{criterion} is \"{found}\", which matches {pattern}")
            }
            (Some(found), true, None) => format!("{criterion} is \"{found}\""),
            (Some(found), false, _) if found == "false" => format!("{criterion} is false"),
            (Some(found), false, _) => format!("{criterion} is \"{found}\", which does not match"),
        }
    }
}

/// File, line and text of a position.
fn line(subject: &Subject, position: Span) -> (String, u32, String) {
    let position = subject.sources.outermost(position);
    let file = subject.sources.file(position.file);
    let number = file.location(position.start).line;
    let text = file.line_range(number).and_then(|range| file.text().get(range)).unwrap_or_default();
    (file.path().display().to_string(), number, text.trim().to_owned())
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Report {
    pub(super) fn new(
        subject: &Subject,
        request: &[String],
        input: &DryRunRequest,
        result: DryRunResult,
    ) -> Self {
        let config = subject.trial.config();
        let front = &config.proxies[input.bind.0];
        let back = result.backend.as_ref();
        let back = back.and_then(|name| {
            config.proxies.iter().find(|it| it.kind.is_backend() && it.name == *name)
        });
        let because = because(subject, front, back.map(|back| &**back), &result);
        let mut caveats = caveats(&front.binds[input.bind.1], &result);
        let mut facts = vec![("frontend".to_owned(), front.name.to_string())];
        facts.extend(result.backend.iter().map(|it| ("backend".to_owned(), it.to_string())));
        let (mut server, mut others, mut answer) = (None, Vec::new(), None);
        match result.disposition {
            Disposition::Server { name, why } => {
                if let SelectionReason::Rotation(names) = why {
                    others = names.iter().map(ToString::to_string).collect();
                }
                let all: Vec<_> =
                    std::iter::once(&*name).chain(others.iter().map(|it| &**it)).collect();
                caveats.extend(back.and_then(|back| unresolved(back, &all)));
                facts.push(("server".to_owned(), all.join(" ")));
                facts.extend(result.properties);
                server = Some(name.to_string());
            }
            Disposition::Direct => facts.extend(result.properties),
            Disposition::Service(name) => {
                facts.extend(result.properties);
                facts.push(("service".to_owned(), format!("lua.{name}")));
            }
            Disposition::Closed => facts.push(("closed".to_owned(), String::new())),
            Disposition::Response { head, body } => {
                let headers: Vec<_> =
                    head.headers().map(|(name, value)| (lossy(name), lossy(value))).collect();
                facts.push(("status".to_owned(), head.status().to_string()));
                let fields = headers.iter();
                facts.extend(fields.map(|(name, value)| (format!("header {name}"), value.clone())));
                // The response's headers replace the request's; other facts are kept.
                facts.extend(
                    result.properties.into_iter().filter(|(what, _)| !what.starts_with("header ")),
                );
                let (status, reason) = (head.status(), lossy(head.reason()));
                answer = Some(Reply { status, reason, headers, body: lossy(&body) });
            }
        }
        let lines = result.steps.into_iter().map(|step| {
            let Step { span, holds, acls, changes, .. } = step;
            let (file, line, text) = line(subject, span);
            let looked_at = acls.into_iter().map(|acl| Evaluation {
                criterion: acl.criterion,
                found: acl.found.map(|it| lossy(&it)),
                matches: acl.matches,
                pattern: acl.pattern,
            });
            let looked_at = looked_at.collect();
            let changed = changes.into_iter().map(Changed::new).collect();
            Line { file, line, text, holds: holds == Holds::Yes, looked_at, changed }
        });
        Self {
            request: request.join(" "),
            from: input.source.ip().to_string(),
            frontend: front.name.to_string(),
            backend: result.backend.map(|it| it.to_string()),
            server,
            others,
            because,
            caveats,
            answer,
            lines: lines.collect(),
            added: result.added.into_iter().map(Changed::new).collect(),
            facts,
        }
    }

    /// The facts that cases can expect.
    pub(super) fn facts(&self) -> &[(String, String)] {
        &self.facts
    }

    /// Why the request ended like this.
    pub(super) fn because(&self) -> &str {
        &self.because
    }

    pub(super) fn json(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default() + "\n"
    }

    /// The text output. `all`: also lines whose conditions do not match.
    pub(super) fn text(&self, all: bool) -> String {
        let mut out = format!("{} from {}\n", self.request, self.from);
        // Writing to a String cannot fail.
        let mut row = |label: &str, text: &str| {
            let _ = writeln!(out, "  {label:<12} {text}");
        };
        let backend = self.backend.as_deref().unwrap_or_default();
        match (&self.answer, &self.server) {
            (Some(answer), _) => {
                row(
                    "response",
                    &format!("{} {}, generated by the proxy", answer.status, answer.reason),
                );
            }
            (None, Some(server)) => row("server", &format!("{backend}/{server}")),
            (None, None) if self.facts.iter().any(|(what, _)| what == "closed") => {
                row("response", "none: the connection is closed");
            }
            (None, None)
                if let Some((_, name)) = self.facts.iter().find(|it| it.0 == "service") =>
            {
                row("service", name);
            }
            (None, None) => {
                row("server", &format!("the destination address set by backend {backend}"));
            }
        }
        row("because", &self.because);
        for caveat in &self.caveats {
            row("note", caveat);
        }
        row("frontend", &self.frontend);
        let mut label = "rules";
        for line in self.lines.iter().filter(|line| all || line.holds) {
            let not = if line.holds { "" } else { "no: " };
            row(label, &format!("{}:{}: {not}{}", line.file, line.line, line.text));
            label = "";
            for acl in &line.looked_at {
                row("", &format!("    {}", acl.text()));
            }
            for change in &line.changed {
                row("", &format!("  → {}", change.text()));
            }
        }
        let mut label = "other";
        for change in &self.added {
            row(label, &change.text());
            label = "";
        }
        if let Some(answer) = &self.answer {
            let mut label = "headers";
            for (name, value) in &answer.headers {
                row(label, &format!("{name}: {value}"));
                label = "";
            }
        }
        out
    }
}

/// What affects the result but is not simulated: external responses, the TLS handshake, and HTTP/2.
fn caveats(bind: &Bind, result: &DryRunResult) -> Vec<&'static str> {
    let not_queried = "the result depends on `auth-request`, an agent, DNS or a script, which was not queried \
         or waited for";
    let not_queried = result.is_partial.then_some(not_queried).into_iter();
    let Some(tls) = &bind.tls else { return not_queried.collect() };
    let sees_version = |criterion: &str| {
        let fetch = criterion.split([',', '(', ' ']).next().unwrap_or_default();
        matches!(fetch, "url" | "url_beg" | "url_reg" | "url_len" | "req.ver" | "req_ver")
    };
    let mut acls = result.steps.iter().flat_map(|step| &step.acls);
    let all = [
        (
            tls.alpn.iter().any(|it| it == b"h2") && acls.any(|it| sees_version(&it.criterion)),
            "this test uses HTTP/1.1. Browsers use HTTP/2 here, where `url` starts with https:// \
             and the host",
        ),
        (tls.verify == Verify::Required, "only clients with a certificate pass the TLS handshake"),
        (tls.strict_sni, "the TLS handshake fails for names without a certificate (`strict-sni`)"),
    ];
    not_queried
        .chain(all.into_iter().filter_map(|(applies, text)| applies.then_some(text)))
        .collect()
}

/// The caveat if one of the `chosen` servers counts as up although its name has no address.
fn unresolved(back: &Proxy, chosen: &[&str]) -> Option<&'static str> {
    let mut servers = back.servers.iter().filter(|it| chosen.contains(&&*it.name));
    let text = "a server without an address counts as up in this test; the proxy skips it until its \
         name resolves";
    servers.any(|it| matches!(it.address.host, Host::Name(_, None))).then_some(text)
}

/// Explains why the request ended like this.
fn because(
    subject: &Subject,
    front: &Proxy,
    back: Option<&Proxy>,
    result: &DryRunResult,
) -> String {
    let at = |position: Span| {
        let (file, line, text) = line(subject, position);
        format!("`{text}` ({file}:{line})")
    };
    let rule = || result.deciding_line.map(at);
    match &result.disposition {
        Disposition::Server { name, why } => {
            let spans = back.map(|back| back.spans).unwrap_or_default();
            let balance = || match spans.balance {
                Some(position) => at(position),
                None => format!("`balance {}` (the default)", back.unwrap_or(front).balance.name),
            };
            match why {
                SelectionReason::Affinity(AffinityReason::Cookie) => match spans.cookie {
                    Some(position) => format!("the client's cookie selects it: {}", at(position)),
                    None => "the client's cookie selects it".to_owned(),
                },
                SelectionReason::Affinity(AffinityReason::UseServer) => rule().unwrap_or_default(),
                SelectionReason::Affinity(AffinityReason::StickTable) => {
                    "a stick table selects it".to_owned()
                }
                SelectionReason::Only if back.is_some_and(|back| back.servers.len() == 1) => {
                    "it is the backend's only server".to_owned()
                }
                SelectionReason::Only => "no other server in the backend is available".to_owned(),
                SelectionReason::Hash => format!("{} selects it", balance()),
                SelectionReason::Rotation(others) => {
                    let others = others.join(", ");
                    format!("{} selects {name} first, then: {others}", balance())
                }
            }
        }
        Disposition::Direct => {
            "the backend has a destination address instead of servers".to_owned()
        }
        Disposition::Service(name) => format!("the Lua service lua.{name} responds"),
        Disposition::Closed => rule().unwrap_or_else(|| "the input is not a request".to_owned()),
        Disposition::Response { head, .. } => match (head.status(), back) {
            (503, Some(back)) if back.servers.is_empty() => {
                format!("backend {} has no servers", back.name)
            }
            (503, Some(back)) => format!("backend {} has no available server", back.name),
            (503, None) => format!("frontend {} selects no backend", front.name),
            (400 | 408, _) if result.deciding_line.is_none() => "the request is invalid".to_owned(),
            _ => {
                rule().unwrap_or_else(|| "a built-in service: statistics or monitor-uri".to_owned())
            }
        },
    }
}
