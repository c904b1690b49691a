//! Failed attempts, and the problem documents (RFC 7807) in which a CA explains them.

use std::time::Duration;

use serde_json::Value;

use crate::message::Response;

/// Maximum size of a text from a CA, in bytes. A problem with 100 subproblems fits, and a journal
/// event stays below 64 KiB even if every character is escaped.
const MAX_TEXT: usize = 30_000;

/// Why an attempt failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{step}: {reason}")]
pub struct Failure {
    /// The step that failed.
    pub step: String,
    /// The cause, on one line. It may end with a link, so print it last.
    pub reason: String,
    /// The delay that the CA requested.
    pub retry_after: Option<Duration>,
    temporary: bool,
}

impl Failure {
    /// The CA refused the request, or its response is unusable.
    pub fn refused(step: impl Into<String>, reason: impl Into<String>) -> Self {
        let (step, reason) = (one_line(&step.into()), one_line(&reason.into()));
        Self { step, reason, retry_after: None, temporary: false }
    }

    /// The CA was unreachable or failed internally, or a wait timed out.
    pub fn temporary(step: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { temporary: true, ..Self::refused(step, reason) }
    }

    /// The failure that an error response reports.
    pub(crate) fn from_response(step: &str, response: &Response) -> Self {
        let fallback = format!("the CA responded with status {}", response.status);
        let failure = Self::from_problem(step, &response.json(), fallback);
        let temporary = failure.temporary || response.status >= 500;
        Self { retry_after: response.retry_after, temporary, ..failure }
    }

    /// The failure that a problem document reports. `fallback` is the reason if there is none.
    pub(crate) fn from_problem(step: &str, problem: &Value, fallback: String) -> Self {
        let failure = Self::refused(step, describe(problem).unwrap_or(fallback));
        Self { temporary: problem_type(problem) == Some("serverInternal"), ..failure }
    }

    /// Whether a prompt retry may succeed.
    pub fn is_temporary(&self) -> bool {
        self.temporary
    }
}

/// The ACME error type without its namespace, such as `badNonce` (RFC 8555, section 6.7).
pub(crate) fn problem_type(problem: &Value) -> Option<&str> {
    let (namespace, name) = problem["type"].as_str()?.rsplit_once(':')?;
    namespace.ends_with(":error").then_some(name)
}

/// Makes a text from a CA safe to log.
pub(crate) fn one_line(text: &str) -> String {
    let kept = text.char_indices().take_while(|(offset, _)| *offset < MAX_TEXT);
    kept.map(|(_, it)| if it.is_control() { ' ' } else { it }).collect()
}

fn describe(problem: &Value) -> Option<String> {
    let mut parts = Vec::from_iter(summary(problem));
    parts.extend(problem["subproblems"].as_array().into_iter().flatten().filter_map(summary));
    // With `userActionRequired`, this page has the instructions (RFC 8555, section 7.3.3).
    parts.extend(problem["instance"].as_str().map(|url| format!("see {url}")));
    (!parts.is_empty()).then(|| parts.join("; "))
}

fn summary(problem: &Value) -> Option<String> {
    let name = problem["identifier"]["value"].as_str();
    let detail = problem["detail"].as_str().or(problem["title"].as_str());
    let parts: Vec<_> = [name, problem_type(problem), detail].into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join(": "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn failure(status: u16, problem: &Value) -> Failure {
        let body = problem.to_string().into_bytes();
        Failure::from_response("step", &Response { status, body, ..Response::default() })
    }

    fn problem(name: &str) -> Value {
        json!({ "type": format!("urn:ietf:params:acme:error:{name}") })
    }

    #[test]
    fn a_long_detail_keeps_its_final_link() {
        let detail = format!("Please visit: https://ca.example/unpause?jwt={}", "x".repeat(6000));
        let mut paused = problem("rateLimited");
        paused["detail"] = detail.as_str().into();
        assert_eq!(failure(429, &paused).reason, format!("rateLimited: {detail}"));
    }

    #[test]
    fn subproblems_and_the_instance_link_are_shown() {
        let mut rejected = problem("rejectedIdentifier");
        rejected["identifier"] = json!({ "type": "dns", "value": "a.example" });
        rejected["detail"] = "not\nallowed".into();
        let mut compound = problem("compound");
        compound["subproblems"] = json!([rejected]);
        compound["instance"] = "https://ca.example/help".into();
        assert_eq!(
            failure(400, &compound).reason,
            "compound; a.example: rejectedIdentifier: not allowed; see https://ca.example/help"
        );
        assert_eq!(failure(404, &Value::Null).reason, "the CA responded with status 404");
    }

    #[test]
    fn text_is_limited_to_30_kb() {
        assert_eq!(Failure::refused("step", "x".repeat(1 << 20)).reason.len(), 30_000);
    }

    #[test]
    fn server_errors_are_temporary() {
        for (status, body, expected) in [
            (500, problem("serverInternal"), true),
            (400, problem("serverInternal"), true),
            (503, problem("rateLimited"), true),
            (502, Value::Null, true),
            (429, problem("rateLimited"), false),
            (403, problem("unauthorized"), false),
        ] {
            assert_eq!(failure(status, &body).is_temporary(), expected, "{status} {body}");
        }
    }
}
