//! `agent-check`: a connection to an agent on the server, which responds with words such as `up 75%`.

use balance::health::{Report, Status, Verdict};
use haproxy_cfg::model::check::Agent;
use tokio::time::Instant;

use super::link::{ConnectSpec, Deadline, Link};
use super::subject::Subject;

/// Queries the agent once. There is no report if the response is unusable. Keep the connection until the report is
/// applied: agents take the close as confirmation.
pub(super) async fn ask(subject: &Subject, agent: &Agent) -> (Verdict, Option<(Report, Link)>) {
    let began = Instant::now();
    let (verdict, report) = match answer(subject, agent).await {
        Ok(link) => {
            let answer = link.input.bytes();
            match Report::parse(answer, subject.server.config.weight) {
                Some(report) => (verdict(answer, &report), Some((report, link))),
                // The line may be truncated: "maxconn:3" instead of 30.
                None => {
                    let text = "Ignoring incomplete line from agent";
                    (Verdict::new(Status::Checked).info(text), None)
                }
            }
        }
        Err(verdict) => (verdict, None),
    };
    (Verdict { took: began.elapsed(), ..verdict }, report)
}

async fn answer(subject: &Subject, agent: &Agent) -> Result<Link, Verdict> {
    let mut deadline = Deadline::new(subject, agent.interval);
    let spec = ConnectSpec::to_agent(subject, agent)?;
    let mut link = Link::open(&spec, false, &mut deadline).await?;
    if let Some(text) = &agent.send {
        link.send(&sample::raw::show(text.as_bytes()), &deadline).await?;
    }
    let is_whole = |bytes: &[u8]| bytes.iter().any(|byte| matches!(byte, b'\r' | b'\n'));
    while !is_whole(link.input.bytes()) && !link.ended && !link.input.is_full() {
        link.hear(Status::L7Timeout, &deadline).await?;
    }
    if link.input.is_empty() {
        let step = if agent.send.is_some() { 3 } else { 2 };
        let text = format!("TCPCHK got an empty response at step {step}");
        return Err(Verdict::new(Status::L7Response).info(text));
    }
    Ok(link)
}

/// The verdict that statistics and logs show for an agent's response.
fn verdict(answer: &[u8], report: &Report) -> Verdict {
    match report.up {
        None => Verdict::new(Status::Checked),
        Some(true) => Verdict::new(Status::L7Ok).info("via agent : up"),
        Some(false) => {
            let text = String::from_utf8_lossy(answer).to_ascii_lowercase();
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
    fn a_reason_stands_in_brackets() {
        for (answer, expected) in [
            ("up\n", "via agent : up"),
            ("down\n", "via agent : down"),
            ("down # reason here\n", "via agent : down (reason here)"),
            ("stopped#gone\n", "via agent : stopped (gone)"),
            ("75%\n", ""),
        ] {
            let report = Report::parse(answer.as_bytes(), 1).expect("a line");
            assert_eq!(verdict(answer.as_bytes(), &report).info, expected);
        }
    }
}
