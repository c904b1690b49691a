//! The request and response types of the routes.

pub(crate) mod scope;

use std::borrow::Cow;
use std::rc::Rc;

use http::Head;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::request::scope::Scope;

/// The media type of most responses.
pub(crate) const JSON: &str = "application/json";

/// A request with its body.
#[derive(Debug, Default)]
pub(crate) struct Request {
    pub(crate) head: Head,
    pub(crate) body: Vec<u8>,
    /// The sender's name, for the journal.
    pub(crate) by: String,
    /// The servers that its sender may see and change.
    pub(crate) scope: Scope,
}

impl Request {
    /// The parts of the path, decoded.
    pub(crate) fn path(&self) -> Vec<Cow<'_, str>> {
        self.head
            .path()
            .split(|&byte| byte == b'/')
            .skip(1)
            .map(|part| decoded(part, false))
            .collect()
    }

    /// The values of the `allowed` query parameters. Any other parameter is an error.
    pub(crate) fn parameters<const N: usize>(
        &self,
        allowed: [&str; N],
    ) -> Result<[Option<String>; N], Problem> {
        let Some((name, _)) = self.query().find(|(name, _)| !allowed.contains(&&**name)) else {
            return Ok(self.known_parameters(allowed));
        };
        let hint = match allowed.is_empty() {
            true => "this path takes no parameters".to_owned(),
            false => format!("this path takes {}", allowed.join(", ")),
        };
        Err(Problem::new(400, format!("unknown parameter `{name}`")).hint(hint))
    }

    /// The last value of each of these parameters. Others are ignored: mail and chat programs add their own to links.
    pub(crate) fn known_parameters<const N: usize>(&self, names: [&str; N]) -> [Option<String>; N] {
        names.map(|wanted| {
            let (_, value) = self.query().filter(|(name, _)| name == wanted).last()?;
            Some(value.into_owned())
        })
    }

    fn query(&self) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
        let pairs = http::url::parameters(self.head.query().unwrap_or_default(), b'&');
        pairs.map(|(name, value)| (decoded(name, true), decoded(value.unwrap_or_default(), true)))
    }

    /// Parses the body as JSON. An empty body counts as an empty object.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        if self.body.is_empty() {
            return value(b"{}");
        }
        // A cross-site form cannot send this media type.
        let kind = self.head.get(b"content-type").unwrap_or_default();
        let kind = kind.split(|&byte| byte == b';').next().unwrap_or_default();
        if !kind.trim_ascii().eq_ignore_ascii_case(JSON.as_bytes()) {
            return Err(Problem::new(415, "the request body is not JSON")
                .hint("send Content-Type: application/json"));
        }
        value(&self.body)
    }
}

fn value<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(bytes).map_err(|error| {
        Problem::new(400, format!("invalid request body: {error}"))
            .hint("see /v1/openapi.json for the format")
    })
}

/// Decodes percent-encoding. In a query, `+` is a space.
fn decoded(text: &[u8], is_query: bool) -> Cow<'_, str> {
    if !text.iter().any(|byte| matches!(byte, b'%' | b'+')) {
        return String::from_utf8_lossy(text);
    }
    let digit = |at: usize| text.get(at).and_then(|&byte| char::from(byte).to_digit(16));
    let (mut out, mut at) = (Vec::with_capacity(text.len()), 0);
    while let Some(&byte) = text.get(at) {
        match (byte, digit(at + 1), digit(at + 2)) {
            (b'%', Some(high), Some(low)) => {
                out.push((high * 16 + low) as u8);
                at += 2;
            }
            (b'+', ..) if is_query => out.push(b' '),
            _ => out.push(byte),
        }
        at += 1;
    }
    String::from_utf8_lossy(&out).into_owned().into()
}

/// A response with its whole body.
#[derive(Clone, Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// The media type.
    pub(crate) kind: &'static str,
    /// Additional headers.
    pub(crate) headers: Vec<(&'static str, String)>,
    /// Shared, because many clients may get the same body.
    pub(crate) body: Rc<Vec<u8>>,
}

impl Response {
    pub(crate) fn new(status: u16, kind: &'static str, body: Rc<Vec<u8>>) -> Self {
        Self { status, kind, headers: Vec::new(), body }
    }

    /// A response with a JSON body.
    pub(crate) fn json(status: u16, value: &impl Serialize) -> Self {
        let mut body = serde_json::to_vec(value).unwrap_or_default();
        body.push(b'\n');
        Self::new(status, JSON, Rc::new(body))
    }
}

/// An error response.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Problem {
    #[serde(skip)]
    pub(crate) status: u16,
    /// The error message.
    pub(crate) error: String,
    /// How to fix the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hint: Option<String>,
    /// The allowed methods, for status 405.
    #[serde(skip)]
    pub(crate) allow: Option<String>,
}

impl Problem {
    pub(crate) fn new(status: u16, error: impl Into<String>) -> Self {
        Self { status, error: error.into(), hint: None, allow: None }
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

impl From<Problem> for Response {
    fn from(problem: Problem) -> Self {
        let mut response = Self::json(problem.status, &problem);
        if problem.status == 401 {
            response.headers.push(("www-authenticate", "Bearer".to_owned()));
        }
        if problem.status == 503 {
            response.headers.push(("retry-after", "1".to_owned()));
        }
        response.headers.extend(problem.allow.map(|methods| ("allow", methods)));
        response
    }
}

#[cfg(test)]
mod tests {
    use http::Version;

    use super::*;

    fn request(target: &str) -> Request {
        let head = Head::request(b"GET", target.as_bytes(), Version::Http11);
        Request { head, ..Request::default() }
    }

    #[test]
    fn paths_and_queries_are_decoded() {
        let parsed =
            request("/v1/instances/VI%5F1%2Fa+b%zz?name=%5B10.0.0.2%5D%3Atcp%3A80&after=a+b");
        assert_eq!(parsed.path(), ["v1", "instances", "VI_1/a+b%zz"]);
        let [name, after, none] = parsed.parameters(["name", "after", "other"]).unwrap();
        assert_eq!(name.as_deref(), Some("[10.0.0.2]:tcp:80"));
        assert_eq!((after.as_deref(), none), (Some("a b"), None));
        let problem = parsed.parameters(["name"]).unwrap_err();
        assert_eq!((problem.status, problem.error.as_str()), (400, "unknown parameter `after`"));
    }

    #[test]
    fn body_must_be_json_with_its_content_type() {
        #[derive(Debug, PartialEq, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Options {
            #[serde(default)]
            dry_run: bool,
        }
        let mut parsed = request("/v1/reload");
        assert_eq!(parsed.json::<Options>().unwrap(), Options { dry_run: false });
        parsed.body = br#"{"dry_run":true}"#.to_vec();
        assert_eq!(parsed.json::<Options>().unwrap_err().status, 415);
        parsed.head.add(b"content-type", b"application/json; charset=utf-8");
        assert_eq!(parsed.json::<Options>().unwrap(), Options { dry_run: true });
        parsed.body = br#"{"dry":true}"#.to_vec();
        let problem = parsed.json::<Options>().unwrap_err();
        assert!(problem.status == 400 && problem.error.contains("`dry`"), "{problem:?}");
    }
}
