//! `agent-check`: a connection to an agent on the server, which responds with words such as `up 75%`.

use haproxy_cfg::model::check::Agent;
use proxy_io::clock;
use proxy_select::health::{Report, Status, Verdict};

use super::connection::{CheckConnection, ConnectSpec, Deadline};
use super::subject::Subject;

/// Queries the agent once. There is no report if the response is unusable. Keep the connection until the report is
/// applied: agents take the close as confirmation.
pub(super) async fn query(
    subject: &Subject,
    agent: &Agent,
) -> (Verdict, Option<(Report, CheckConnection)>) {
    let started = clock::tick();
    let (verdict, report) = match read_response(subject, agent).await {
        Ok(connection) => {
            let response = connection.input.bytes();
            match Report::parse(response, subject.server.config.weight) {
                Some(report) => (verdict(response, &report), Some((report, connection))),
                // The line may be truncated: "maxconn:3" instead of 30.
                None => {
                    let text = "Ignoring incomplete line from agent";
                    (Verdict::new(Status::Checked).info(text), None)
                }
            }
        }
        Err(verdict) => (verdict, None),
    };
    (Verdict { took: clock::since(started), ..verdict }, report)
}

async fn read_response(subject: &Subject, agent: &Agent) -> Result<CheckConnection, Verdict> {
    let mut deadline = Deadline::new(subject, agent.interval);
    let spec = ConnectSpec::to_agent(subject, agent)?;
    let mut connection = CheckConnection::open(&spec, false, &mut deadline).await?;
    if let Some(text) = &agent.send {
        connection.send(&sample::raw::show(text.as_bytes()), &deadline).await?;
    }
    let is_complete = |bytes: &[u8]| bytes.iter().any(|byte| matches!(byte, b'\r' | b'\n'));
    while !is_complete(connection.input.bytes()) && !connection.ended && !connection.input.is_full()
    {
        connection.receive(Status::L7Timeout, &deadline).await?;
    }
    if connection.input.is_empty() {
        let step = if agent.send.is_some() { 3 } else { 2 };
        let text = format!("TCPCHK got an empty response at step {step}");
        return Err(Verdict::new(Status::L7Response).info(text));
    }
    Ok(connection)
}

/// The verdict that statistics and logs show for an agent's response.
fn verdict(response: &[u8], report: &Report) -> Verdict {
    match report.up {
        None => Verdict::new(Status::Checked),
        Some(true) => Verdict::new(Status::L7Ok).info("via agent : up"),
        Some(false) => {
            let text = String::from_utf8_lossy(response).to_ascii_lowercase();
            let mut words = text.split(|it: char| !it.is_ascii_alphanumeric());
            let word = words.find(|word| matches!(*word, "down" | "fail" | "stopped"));
            let word = word.unwrap_or("down");
            let verdict = Verdict::new(Status::L7Status).info(format!("via agent : {word}"));
            match report.reason.as_str() {
                "" => verdict,
                reason => verdict.quote(&format!(" ({reason})")),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As HAProxy 2.6.12 logged them.
    #[test]
    fn a_reason_is_shown_in_parentheses() {
        for (response, expected) in [
            ("up\n", "via agent : up"),
            ("down\n", "via agent : down"),
            ("down # reason here\n", "via agent : down (reason here)"),
            ("stopped#gone\n", "via agent : stopped (gone)"),
            ("75%\n", ""),
        ] {
            let report = Report::parse(response.as_bytes(), 1).expect("a line");
            assert_eq!(verdict(response.as_bytes(), &report).info, expected);
        }
    }
}
