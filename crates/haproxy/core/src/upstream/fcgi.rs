//! FastCGI servers (`fcgi-app`): the parameters of a request, and logging of the scripts' standard error. Everything
//! else is handled as for HTTP/2, see [`proxy_transport::mux`].

use std::cell::Cell;
use std::fmt;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use haproxy_cfg::model::fcgi::Application;
use haproxy_cfg::model::global::Tune;
use http::Head;
use http::fcgi::{CgiContext, Login, PathError, Script, Settings};
use http::h1::{Framing, Limits};
use proxy_io::clock;
use proxy_transport::framing;
use proxy_transport::mux::Stderr;

use crate::logger::{Logger, level};
use crate::state::Generation;
use crate::txn::Transaction;
use crate::txn::conditions::{self, Received};

/// Headers that applications do not see without `pass-header`: hop-by-hop headers, credentials, and `Proxy`, which
/// programs would mistake for their `HTTP_PROXY` setting.
const HIDDEN_HEADERS: [&str; 9] = [
    "connection",
    "keep-alive",
    "authorization",
    "proxy",
    "proxy-authorization",
    "proxy-authenticate",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// Logs what an application's scripts write to standard error.
#[derive(Clone)]
pub struct StderrLogger {
    application: Arc<Application>,
    logger: Logger,
}

impl fmt::Debug for StderrLogger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StderrLogger").field(&self.application.name).finish()
    }
}

impl StderrLogger {
    /// `None`: the application has no log target.
    pub(crate) fn new(application: &Arc<Application>, generation: &Generation) -> Option<Self> {
        let wanted = !application.logs.targets.is_empty();
        wanted.then(|| Self {
            application: Arc::clone(application),
            logger: generation.logger().clone(),
        })
    }
}

impl Stderr for StderrLogger {
    fn log(&self, errors: &[u8]) {
        let lines = errors.split(|byte| matches!(byte, b'\n' | b'\r' | 0));
        for line in lines.filter(|line| !line.is_empty()) {
            let line = String::from_utf8_lossy(line);
            self.logger.event(&self.application.logs, level::ERROR, &line);
        }
    }
}

/// The FastCGI connection settings for an application.
pub(crate) fn settings(application: &Application, tune: &Tune) -> Settings {
    Settings {
        keep_conn: application.keep_conn,
        get_values: application.get_values,
        multiplexes: application.multiplexes,
        max_requests: application.max_requests,
        head: limits(tune),
    }
}

/// The size limits of a response head.
pub fn limits(tune: &Tune) -> Limits {
    Limits { head: tune.buffer.saturating_sub(tune.rewrite), headers: tune.max_headers }
}

/// Finds the script in a path, by the groups of `path-info`.
fn split(groups: &[Option<Range<usize>>]) -> Option<Script> {
    let name = groups.get(1)?.clone()?;
    let rest = groups.get(2).cloned().flatten().filter(|rest| !rest.is_empty());
    Some(Script { name, path_info: rest })
}

/// The user of a request, from its `Authorization` header.
fn login(request: &Head) -> Option<Login> {
    let value = http::list::values(request.get(b"authorization")?).next()?;
    let space = value.iter().position(|&byte| byte == b' ')?;
    let (scheme, rest) = (&value[..space], value[space..].trim_ascii());
    if scheme.eq_ignore_ascii_case(b"bearer") {
        return Some(Login { scheme: "Bearer", user: Vec::new() });
    }
    let mut user = sample::base64(rest).filter(|_| scheme.eq_ignore_ascii_case(b"basic"))?;
    user.truncate(user.iter().position(|&byte| byte == b':')?);
    Some(Login { scheme: "Basic", user })
}

/// Encodes the parameters of a request whose body has `length` bytes.
pub(crate) fn parameters(
    txn: &Transaction,
    application: &Application,
    length: u64,
) -> Result<Vec<u8>, PathError> {
    let holds =
        |condition: &Option<_>| conditions::holds(condition.as_ref(), txn, Received::default());
    let passes = |name: &str| {
        application
            .pass_headers
            .iter()
            .any(|(passed, condition)| passed == name && holds(condition))
    };
    let hidden: Vec<&str> = HIDDEN_HEADERS.into_iter().filter(|name| !passes(name)).collect();
    let mut own: Vec<(String, Vec<u8>)> = Vec::new();
    for (name, format, condition) in &application.parameters {
        if holds(condition) {
            own.retain(|(other, _)| other != name);
            own.push((name.clone(), conditions::text(format, txn, Received::default())));
        }
    }
    // An empty value is treated as if the parameter were not configured.
    own.retain(|(_, value)| !value.is_empty());
    let context = CgiContext {
        root: &application.root,
        index: application.index.as_deref(),
        client: txn.client.source,
        server: txn.client.destination,
        secure: txn.client.tls.is_some(),
        login: login(&txn.request),
        software: &application.software,
        hidden: &hidden,
        length,
        overrides: own,
    };
    write(&context, application, &txn.request)
}

fn write(
    context: &CgiContext<'_>,
    application: &Application,
    request: &Head,
) -> Result<Vec<u8>, PathError> {
    // A path with an encoded newline would match as if it ended there.
    let has_encoded_newline = application.path_info.is_some()
        && request.path().windows(3).any(|escape| escape.eq_ignore_ascii_case(b"%0a"));
    if has_encoded_newline {
        return Err(PathError::Path);
    }
    let gave_up = Cell::new(false);
    let written = context.write(request, |path| {
        let groups = application.path_info.as_ref()?.groups(path);
        split(&groups.inspect_err(|_| gave_up.set(true)).ok()??)
    });
    if gave_up.get() { Err(PathError::Path) } else { written }
}

/// The parameters of a health check, which no rule sees.
pub fn check_parameters(
    application: &Application,
    server: Option<SocketAddr>,
    request: &Head,
    length: u64,
) -> Option<Vec<u8>> {
    let context = CgiContext {
        server,
        root: &application.root,
        index: application.index.as_deref(),
        software: &application.software,
        length,
        ..CgiContext::default()
    };
    write(&context, application, request).ok()
}

/// Adds the `Date` header if the script has left it out.
pub(crate) fn add_date(response: &mut Head) {
    if !response.has(b"date") {
        let now = clock::date(clock::now()).duration_since(UNIX_EPOCH).unwrap_or_default();
        response.add(b"date", &http::date::text(now.as_secs()));
    }
}

/// The length of a body. A chunked body must be completely buffered.
pub(crate) fn body_length(input: &[u8], framing: Framing) -> Option<u64> {
    match framing {
        Framing::None => Some(0),
        Framing::Length(length) => Some(length),
        _ if framing::is_complete(input, framing) => {
            Some(framing::payload(input, framing).len() as u64)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_is_read_from_authorization() {
        let of = |value: &str| {
            let mut head = Head::request(b"GET", b"/", http::Version::Http11);
            head.add(b"authorization", value.as_bytes());
            login(&head)
                .map(|login| (login.scheme, String::from_utf8_lossy(&login.user).into_owned()))
        };
        let is = |scheme, user: &str| Some((scheme, user.to_owned()));
        assert_eq!(of("Basic dXNlcjpwYXNzOndvcmQ="), is("Basic", "user"));
        assert_eq!(of("basic  dXNlcjpwYXNz"), is("Basic", "user"));
        assert_eq!(of("Basic OnA="), is("Basic", ""));
        assert_eq!(of("Bearer abc"), is("Bearer", ""));
        for none in ["Basic dXNlcg==", "Basic ***", "Basic", "Digest a=b", ""] {
            assert_eq!(of(none), None, "{none}");
        }
    }
}
