//! `standfast tail`: prints one line for each request that passes through the proxies.

use std::io::{self, Write};

use control::requests::{Batch, CompletedRequest, PhaseDurations, RequestFilter, route};
use control::termination;
use inspect::api::encoded;
use inspect::terminal::painted;
use sys::logging::Local;

use super::{Api, Error, proxies};

/// How requests are printed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TailFormat {
    /// One JSON value per line.
    pub(crate) json: bool,
    pub(crate) colour: bool,
}

/// Prints requests until interrupted.
pub(crate) fn tail(
    api: &Api,
    choice: &RequestFilter,
    format: TailFormat,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let mut print = |batch: Batch| -> Result<(), Error> {
        let mut text = String::new();
        for passed in &batch.requests {
            match format.json {
                true => text.push_str(&(serde_json::to_string(passed)? + "\n")),
                false => text.push_str(&line(passed, format.colour)),
            }
        }
        match batch.missed {
            0 => {}
            missed if format.json => text.push_str(&format!("{{\"missed\":{missed}}}\n")),
            missed => text.push_str(&format!(
                "… {missed} more not shown: requests arrived faster than they could be printed\n"
            )),
        }
        out.write_all(process::output::escape_controls(&text).as_bytes())?;
        Ok(out.flush()?)
    };
    let target = format!("/v1/requests?{}", parameters(choice));
    let followed = api.follow(&target, |data| print(serde_json::from_slice(data.as_bytes())?));
    let followed = match followed {
        Err(error) if error.is_daemon_absent() => proxies::follow(choice, print, Error::Refused),
        Ok(()) => Err(Error::Unattainable("the daemon has stopped, or was upgraded".to_owned())),
        other => other,
    };
    match followed {
        // `tail | head`
        Err(Error::Io(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        followed => followed,
    }
}

/// Encodes the filter as query parameters.
fn parameters(choice: &RequestFilter) -> String {
    let slower = choice.slower_than_ms.map(|time| time.to_string());
    let all = [
        ("frontend", &choice.frontend),
        ("backend", &choice.backend),
        ("server", &choice.server),
        ("status", &choice.status),
        ("slower_than_ms", &slower),
        ("path", &choice.path),
        ("client", &choice.client),
        ("condition", &choice.condition),
        ("values", &choice.values.then(|| "true".to_owned())),
    ];
    let given = all.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
    given.map(|(name, value)| format!("{name}={}", encoded(value))).collect::<Vec<_>>().join("&")
}

/// The line for a request, followed by its termination state unless it ended normally.
fn line(passed: &CompletedRequest, colour: bool) -> String {
    let CompletedRequest { termination: state, backend, server, .. } = passed;
    let mut text = request_line(passed, colour);
    let meaning = termination::meaning_for(state, backend.is_some(), server.is_some());
    if let Some(meaning) = meaning.filter(|_| !has_ended_normally(passed)) {
        text.push_str(&format!("{:14}{meaning} ({state})\n", ""));
    }
    text
}

fn has_ended_normally(passed: &CompletedRequest) -> bool {
    passed.termination.starts_with(['-', 'L'])
}

/// `12:01:02.345  504   5.02 s  198.51.100.7  GET /a  www → api/web2  (server 5.02 s)`
pub(super) fn request_line(passed: &CompletedRequest, colour: bool) -> String {
    let Local { hour, minute, second, .. } = Local::of(passed.time.secs());
    let milliseconds = passed.time.subsec_micros() / 1000;
    let status = match (passed.status, &passed.method) {
        (Some(status), _) => status.to_string(),
        (None, Some(_)) => "---".to_owned(),
        (None, None) if passed.termination.len() > 2 => "---".to_owned(),
        (None, None) => "tcp".to_owned(),
    };
    let status = match passed.status {
        Some(500..) => painted(&status, 1, colour),
        Some(400..) => painted(&status, 3, colour),
        _ if !has_ended_normally(passed) => painted(&status, 3, colour),
        _ => status,
    };
    let client = passed.client.map_or("unix socket".to_owned(), |it| it.ip().to_string());
    let method_and_path = match (&passed.method, &passed.path) {
        (Some(method), Some(path)) => format!("{method} {path}  "),
        _ => String::new(),
    };
    let retries = match passed.retries {
        0 => String::new(),
        1 => ", 1 retry".to_owned(),
        many => format!(", {many} retries"),
    };
    let total = time(passed.spent.total);
    format!(
        "{hour:02}:{minute:02}:{second:02}.{milliseconds:03}  {status}  {total:>7}  {client:<15}  {method_and_path}{}  \
         ({}{retries})\n",
        route(&passed.frontend, passed.backend.as_deref(), passed.server.as_deref()),
        phases(&passed.spent)
    )
}

/// The phases that took a notable share of the total time.
fn phases(spent: &PhaseDurations) -> String {
    let PhaseDurations { client, queue, connect, server, transfer, total } = *spent;
    let all = [
        ("client", client),
        ("queue", queue),
        ("connect", connect),
        ("server", server),
        ("transfer", transfer),
    ];
    let notable = all.iter().filter(|(_, spent)| *spent > 0 && *spent >= total / 20);
    let parts: Vec<_> = notable.map(|(name, spent)| format!("{name} {}", time(*spent))).collect();
    if parts.is_empty() { "no delay".to_owned() } else { parts.join(", ") }
}

/// Milliseconds in readable form: `345 ms`, `5.02 s`, `75 s`, `62 min`.
pub(super) fn time(milliseconds: u64) -> String {
    match milliseconds {
        0..1000 => format!("{milliseconds} ms"),
        1000..10_000 => format!("{:.2} s", milliseconds as f64 / 1000.0),
        10_000..600_000 => format!("{} s", milliseconds / 1000),
        _ => format!("{} min", milliseconds / 60_000),
    }
}

#[cfg(test)]
mod tests {
    use control::Timestamp;

    use super::*;

    fn request() -> CompletedRequest {
        CompletedRequest {
            time: Timestamp::from_micros(1_345_000),
            client: Some(([198, 51, 100, 7], 4000).into()),
            method: Some("GET".into()),
            path: Some("/a?id=…".into()),
            frontend: "www".into(),
            backend: Some("api".into()),
            server: Some("web2".into()),
            status: Some(200),
            termination: "----".into(),
            spent: PhaseDurations {
                connect: 1,
                server: 340,
                transfer: 4,
                total: 345,
                ..PhaseDurations::default()
            },
            ..CompletedRequest::default()
        }
    }

    #[test]
    fn line_shows_route_and_timings() {
        let text = line(&request(), false);
        let (_, text) = text.split_once(":01.345  ").expect("the time");
        let rest = "GET /a?id=…  www → api/web2  (server 340 ms)\n";
        assert_eq!(text, format!("200   345 ms  198.51.100.7     {rest}"));
        let session = CompletedRequest {
            method: None,
            path: None,
            status: None,
            termination: "--".into(),
            backend: Some("www".into()),
            ..request()
        };
        assert!(line(&session, false).contains("tcp   345 ms  198.51.100.7     www/web2  ("));
    }

    #[test]
    fn abnormal_termination_is_explained() {
        let spent = PhaseDurations { server: 5000, total: 5000, ..PhaseDurations::default() };
        let late =
            CompletedRequest { status: Some(504), termination: "sH--".into(), spent, ..request() };
        let text = line(&CompletedRequest { retries: 1, ..late }, true);
        assert!(text.contains("\x1b[1;31m504\x1b[0m   5.00 s"), "{text}");
        assert!(text.contains("(server 5.00 s, 1 retry)\n"), "{text}");
        let why = "the server did not respond in time; the client got 504 (sH--)\n";
        assert!(text.ends_with(why), "{text}");
        let down = CompletedRequest { status: Some(503), termination: "SC--".into(), ..request() };
        assert!(line(&down, false).contains("refused the connection"));
        let unserved = CompletedRequest { server: None, ..down };
        let text = line(&unserved, false);
        assert!(text.ends_with("the backend had no available server (SC--)\n"), "{text}");
        let text = line(&CompletedRequest { backend: None, ..unserved }, false);
        assert!(text.ends_with("the frontend selected no backend (SC--)\n"), "{text}");
    }

    #[test]
    fn filter_is_encoded_as_query_parameters() {
        let choice = RequestFilter {
            client: Some("2001:db8::/32".into()),
            slower_than_ms: Some(500),
            values: true,
            ..RequestFilter::default()
        };
        let expected = "slower_than_ms=500&client=2001%3Adb8%3A%3A%2F32&values=true";
        assert_eq!(parameters(&choice), expected);
    }
}
