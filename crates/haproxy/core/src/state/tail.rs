//! A live feed of finished requests (`standfast tail`). A session never waits for subscribers: what does not fit into
//! their queues is counted and dropped. Without subscribers, a request costs one atomic load.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{SystemTime, UNIX_EPOCH};

use control::Timestamp;
use control::requests::{Batch, CompletedRequest, PhaseDurations, RequestFilter};
use sample::inputs::Inputs;
use sample::pattern::Net;
use sample::record::Record;
use sample::termination::Phase;
use sample::{Compiler, Condition, Holds, Needs, NoFiles};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::Generation;

/// The maximum number of queued requests per subscriber.
const QUEUE: usize = 1024;
/// The maximum number of subscribers.
const MAX_TAILS: usize = 16;
/// The maximum number of requests in a batch.
const BATCH: usize = 64;

/// All subscribers.
#[derive(Debug, Default)]
pub struct Tails {
    count: AtomicUsize,
    all: RwLock<Vec<Arc<Tail>>>,
}

/// One subscriber.
#[derive(Debug)]
struct Tail {
    filter: Filter,
    queue: Sender<CompletedRequest>,
    missed: AtomicU64,
}

/// The receiving end of a subscription, which ends when this is dropped.
#[derive(Debug)]
pub struct Reader<'t> {
    tails: &'t Tails,
    tail: Arc<Tail>,
    queue: Receiver<CompletedRequest>,
}

impl Tails {
    /// Adds a subscriber.
    ///
    /// # Errors
    /// One sentence that says which filter is invalid, or that there are too many subscribers.
    pub fn subscribe(
        &self,
        choice: RequestFilter,
        generation: &Generation,
    ) -> Result<Reader<'_>, String> {
        let filter = Filter::new(choice, generation)?;
        let mut all = self.all.write().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= MAX_TAILS {
            return Err(format!("the limit of {MAX_TAILS} concurrent tail sessions is reached"));
        }
        let (sender, queue) = channel(QUEUE);
        let tail = Arc::new(Tail { filter, queue: sender, missed: AtomicU64::new(0) });
        all.push(Arc::clone(&tail));
        self.count.store(all.len(), Relaxed);
        Ok(Reader { tails: self, tail, queue })
    }

    /// Offers a finished request to all subscribers.
    pub(crate) fn publish<'a>(&self, inputs: impl FnOnce() -> Inputs<'a>, spent: PhaseDurations) {
        if self.count.load(Relaxed) == 0 {
            return;
        }
        let inputs = inputs();
        for tail in &*self.all.read().unwrap_or_else(PoisonError::into_inner) {
            if tail.filter.matches(&inputs, spent.total)
                && let Err(TrySendError::Full(_)) =
                    tail.queue.try_send(tail_entry(inputs.record, spent, tail.filter.values))
            {
                tail.missed.fetch_add(1, Relaxed);
            }
        }
    }
}

impl Reader<'_> {
    /// Waits for the next requests.
    pub async fn next(&mut self) -> Batch {
        let mut batch = Batch { pid: std::process::id(), ..Batch::default() };
        self.queue.recv_many(&mut batch.requests, BATCH).await;
        // Only a full queue drops requests, and it will be read again, so every loss is reported.
        batch.missed = self.tail.missed.swap(0, Relaxed);
        batch
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        let mut all = self.tails.all.write().unwrap_or_else(PoisonError::into_inner);
        all.retain(|it| !Arc::ptr_eq(it, &self.tail));
        self.tails.count.store(all.len(), Relaxed);
    }
}

/// A parsed [`Choice`].
#[derive(Debug, Default)]
struct Filter {
    names: [Option<String>; 3],
    status: Option<RangeInclusive<u16>>,
    slower_than: Option<u64>,
    path: Option<String>,
    client: Option<Net>,
    condition: Option<Condition>,
    values: bool,
}

impl Filter {
    fn new(choice: RequestFilter, generation: &Generation) -> Result<Self, String> {
        let RequestFilter { frontend, backend, server, path, values, .. } = choice;
        check_names([&frontend, &backend, &server], generation)?;
        let condition = choice.condition.map(|text| condition(&text, generation)).transpose()?;
        Ok(Self {
            names: [frontend, backend, server],
            status: choice.status.as_deref().map(statuses).transpose()?,
            slower_than: choice.slower_than_ms,
            path,
            client: choice.client.map(|text| text.parse()).transpose()?,
            condition,
            values,
        })
    }

    /// Whether a request matches. The cheap tests come first.
    fn matches(&self, inputs: &Inputs<'_>, total: u64) -> bool {
        let record = inputs.record;
        let found = [Some(&record.frontend), record.backend.as_ref(), record.server.as_ref()];
        let mut names = self.names.iter().zip(found);
        let ip = record.client.map(|client| client.ip());
        let is_from = |net: &Net| ip.is_some_and(|ip: IpAddr| net.contains(ip));
        self.slower_than.is_none_or(|threshold| total > threshold)
            && self.status.as_ref().is_none_or(|range| range.contains(&record.status))
            && names.all(|(wanted, found)| {
                wanted.as_deref().is_none_or(|it| found.is_some_and(|found| **found == *it))
            })
            && self.client.as_ref().is_none_or(is_from)
            && self.path.as_ref().is_none_or(|prefix| {
                let target = method_and_target(record).map_or(&[][..], |(_, target)| target);
                http::url::path_and_query(target).starts_with(prefix.as_bytes())
            })
            && self.condition.as_ref().is_none_or(|it| it.holds(inputs) == Holds::Yes)
    }
}

/// Refuses a frontend, backend or server that the configuration does not have.
pub(super) fn check_names(
    [frontend, backend, server]: [&Option<String>; 3],
    generation: &Generation,
) -> Result<(), String> {
    let known = |kind: &str, name: &Option<String>, is_known: &dyn Fn(&str) -> bool| match name {
        Some(name) if !is_known(name) => Err(format!("there is no {kind} {name}")),
        _ => Ok(()),
    };
    known("frontend", frontend, &|name| generation.frontend(name).is_some())?;
    known("backend", backend, &|name| generation.backend(name).is_some())?;
    known("server", server, &|name| generation.servers().any(|it| *it.config.name == *name))
}

/// A condition as after `if`.
fn condition(text: &str, generation: &Generation) -> Result<Condition, String> {
    let config = &generation.config;
    let mut compiler =
        Compiler::new(&NoFiles, config.users.clone()).with_lists(config.lists.to_vec());
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let condition = compiler.condition(&words).map_err(|error| {
        let help = error.help.map_or(String::new(), |help| format!(" ({help})"));
        format!("`{text}`: {}{help}", error.message)
    })?;
    if condition.needs().contains(Needs::EFFECT) {
        return Err(format!("`{text}` has side effects"));
    }
    if condition.needs().intersects(Needs::BODY | Needs::PAYLOAD) {
        return Err(format!("`{text}`: bodies are not kept until the end of a request"));
    }
    Ok(condition)
}

/// `404`, `5xx`, `400-499`.
pub(super) fn statuses(text: &str) -> Result<RangeInclusive<u16>, String> {
    let number = |text: &str| text.parse::<u16>().ok().filter(|it| (100..=999).contains(it));
    let range = match text.split_once('-') {
        Some((first, last)) => number(first).zip(number(last)),
        None => match text.strip_suffix("xx").map(|class| number(&format!("{class}00"))) {
            Some(first) => first.map(|first| (first, first + 99)),
            None => number(text).map(|one| (one, one)),
        },
    };
    let (first, last) =
        range.ok_or_else(|| format!("`{text}` is not a valid status: use 404, 5xx or 400-499"))?;
    Ok(first..=last)
}

/// Method and target of a request.
pub(super) fn method_and_target(record: &Record) -> Option<(&[u8], &[u8])> {
    let mut words = record.request_line.as_deref()?.splitn(3, |&byte| byte == b' ');
    words.next().zip(words.next())
}

/// Splits the time of a finished request by phase.
pub(crate) fn time_spent(record: &Record) -> PhaseDurations {
    let (total, client, server) = match record.http {
        true => (record.active, record.request, record.response),
        false => (record.total, record.handshake, 0),
    };
    let known = [client, record.queue, record.connect, server, record.data];
    let mut times = known.map(|time| time.max(0) as u64);
    let total = (total.max(0) as u64).max(times.iter().sum());
    // The phase in which the request ended gets the remaining time.
    times[match record.termination.phase {
        Phase::Request => 0,
        Phase::Queue | Phase::Tarpit => 1,
        Phase::Connect => 2,
        Phase::Headers => 3,
        Phase::Data | Phase::None => 4,
    }] += total - times.iter().sum::<u64>();
    let [client, queue, connect, server, transfer] = times;
    PhaseDurations { client, queue, connect, server, transfer, total }
}

fn tail_entry(record: &Record, spent: PhaseDurations, values: bool) -> CompletedRequest {
    let request_parts = method_and_target(record);
    CompletedRequest {
        method: request_parts.map(|(method, _)| sanitize(method, true)),
        path: request_parts.map(|(_, target)| sanitize(target, values)),
        ..entry_without_target(record, spent)
    }
}

/// A finished request, without its method and path.
pub(super) fn entry_without_target(record: &Record, spent: PhaseDurations) -> CompletedRequest {
    let since = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let started = if record.http { record.requested } else { record.accepted };
    let letters = record.termination.letters_with(record.cookie_states);
    let state_length = if record.http { 4 } else { 2 };
    CompletedRequest {
        time: Timestamp::from_micros(since(started).as_micros() as u64),
        client: record.client,
        method: None,
        path: None,
        frontend: record.frontend.to_string(),
        backend: record.backend.as_ref().map(ToString::to_string),
        server: record.server.as_ref().map(ToString::to_string),
        status: Some(record.status).filter(|status| *status != 0),
        termination: String::from_utf8_lossy(&letters[..state_length]).into_owned(),
        spent,
        bytes_in: record.bytes_uploaded,
        bytes_out: record.bytes_read,
        retries: record.retries,
    }
}

/// Makes a target safe to display. Credentials before the host are removed. Without `values`, only the names of
/// parameters remain, both in the query and in the path (`;jsessionid=…`).
pub fn sanitize(target: &[u8], values: bool) -> String {
    let text = String::from_utf8_lossy(target);
    let text = without_user(&text);
    let text = if values { text } else { without_values(&text).into() };
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match sys::terminal::is_control(character) {
            true => out.extend(character.escape_default()),
            false => out.push(character),
        }
    }
    out
}

/// A target with `…` for the values of its parameters.
fn without_values(mut rest: &str) -> String {
    let mut out = String::with_capacity(rest.len());
    while let Some((at, len, separator)) =
        separators(rest).find(|(.., separator)| "?#;".contains(*separator))
    {
        let (path, parameters) = rest.split_at(at + len);
        out.push_str(path);
        if separator != ';' {
            for parameter in parameters.split_inclusive(['&', ';']) {
                let text = parameter.trim_end_matches(['&', ';']);
                out.push_str(&without_value(text));
                out.push_str(&parameter[text.len()..]);
            }
            return out;
        }
        let end = parameters.find(['/', '?', '#', ';']).unwrap_or(parameters.len());
        out.push_str(&without_value(&parameters[..end]));
        rest = &parameters[end..];
    }
    out + rest
}

/// `name=…`. A parameter without a name is a value: `?TOKEN`, also with base64 padding (`?TOKEN==`).
fn without_value(parameter: &str) -> String {
    match parameter.split_once('=') {
        _ if parameter.is_empty() => String::new(),
        Some((name, value))
            if value.contains(|it| it != '=') && separators(name).next().is_none() =>
        {
            format!("{name}=…")
        }
        _ => "…".to_owned(),
    }
}

/// The separators in a target, with offset and length. Includes `%3F`, and `%253F`, which some clients send by mistake.
pub(super) fn separators(text: &str) -> impl Iterator<Item = (usize, usize, char)> {
    text.char_indices().filter_map(|(at, character)| match character {
        '?' | '#' | ';' | '&' | '=' => Some((at, 1, character)),
        '%' => {
            let code = text[at + 1..].trim_start_matches("25");
            let separator = match code.get(..2)? {
                "3F" | "3f" => '?',
                "3B" | "3b" => ';',
                "3D" | "3d" => '=',
                "23" => '#',
                "26" => '&',
                _ => return None,
            };
            Some((at, text.len() - at - code.len() + 2, separator))
        }
        _ => None,
    })
}

/// `http://user:password@host/` without the user.
fn without_user(target: &str) -> std::borrow::Cow<'_, str> {
    let Some((scheme, rest)) = target.split_once("://").filter(|_| !target.starts_with('/')) else {
        return target.into();
    };
    let end = rest.find(['/', '?']).unwrap_or(rest.len());
    match rest[..end].rfind('@') {
        Some(at) => format!("{scheme}://{}", &rest[at + 1..]).into(),
        None => target.into(),
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use haproxy_cfg::{Memory, Options};
    use sample::termination::{Cause, Termination};

    use super::*;
    use crate::state::Process;
    use crate::txn::Transaction;

    const CONFIG: &str = "defaults\n mode http\n timeout client 1s\n timeout server 1s\n timeout connect 1s\n\
                          frontend www\n bind :80\n default_backend api\nbackend api\n server a 192.0.2.1:80\n";

    fn generation() -> Arc<Generation> {
        let path = PathBuf::from("h.cfg");
        let files = Memory::new().with(&path, CONFIG);
        let config = haproxy_cfg::load(&[path], &Options::default(), &files).config.unwrap();
        Arc::new(Generation::new(Arc::new(config), Arc::new(Process::new(None)), None, 1))
    }

    fn ended(generation: &Arc<Generation>, line: &str, status: u16) -> Transaction {
        let front = Arc::clone(&generation.proxies[0]);
        let mut txn = Transaction::new(Arc::clone(generation), front, Default::default(), true);
        txn.request.begin_request(b"GET", b"/api/x?id=5", http::Version::Http11);
        let record = &mut txn.record;
        record.client = Some(([198, 51, 100, 7], 4000).into());
        record.request_line = Some(line.as_bytes().to_vec());
        (record.status, record.backend) = (status, Some("api".into()));
        (record.request, record.queue, record.connect, record.active) = (1, 0, 2, 5003);
        record.termination = Termination::new(Cause::ServerTimeout, Phase::Headers);
        txn
    }

    #[tokio::test]
    async fn a_subscriber_gets_matching_requests_and_the_number_dropped() {
        let generation = generation();
        let tails = &generation.process.tails;
        let txn = ended(&generation, "GET /api/x?id=5 HTTP/1.1", 504);
        tails.publish(|| txn.plain_inputs(), time_spent(&txn.record));
        let matching = RequestFilter {
            frontend: Some("www".into()),
            backend: Some("api".into()),
            status: Some("5xx".into()),
            slower_than_ms: Some(5000),
            path: Some("/api".into()),
            client: Some("198.51.100.0/24".into()),
            condition: Some("METH_POST || METH_GET !{ path /b }".into()),
            ..RequestFilter::default()
        };
        let mut reader = tails.subscribe(matching.clone(), &generation).unwrap();
        for other in [
            RequestFilter { status: Some("200-499".into()), ..matching.clone() },
            RequestFilter { slower_than_ms: Some(5003), ..matching.clone() },
            RequestFilter { path: Some("/b".into()), ..matching.clone() },
            RequestFilter { client: Some("192.0.2.0/24".into()), ..matching.clone() },
            RequestFilter { server: Some("a".into()), ..matching.clone() },
            RequestFilter { condition: Some("METH_POST".into()), ..matching.clone() },
        ] {
            let filter = Filter::new(other.clone(), &generation).unwrap();
            assert!(!filter.matches(&txn.plain_inputs(), 5003), "{other:?}");
        }
        for _ in 0..QUEUE + 3 {
            tails.publish(|| txn.plain_inputs(), time_spent(&txn.record));
        }
        let first = reader.next().await;
        assert_eq!((first.requests.len(), first.missed), (BATCH, 3));
        let spent = PhaseDurations {
            client: 1,
            connect: 2,
            server: 5000,
            total: 5003,
            ..PhaseDurations::default()
        };
        assert_eq!(first.requests[0].spent, spent);
        assert_eq!(first.requests[0].path.as_deref(), Some("/api/x?id=…"));
        drop(reader);
        assert_eq!(tails.count.load(Relaxed), 0);
    }

    #[test]
    fn an_invalid_filter_is_explained() {
        let generation = generation();
        let refused = |choice: RequestFilter| Filter::new(choice, &generation).unwrap_err();
        for text in ["5x", "99", "xx", "400-", "x-y"] {
            let output =
                refused(RequestFilter { status: Some(text.into()), ..RequestFilter::default() });
            assert!(output.contains("5xx"), "{output}");
        }
        for (text, reason) in [
            ("{ path_begg /a }", "unknown fetch method"),
            ("{ req.body -m found }", "bodies are not kept"),
            ("{ src,table_inc_gpc0(t) gt 0 }", "has side effects"),
            ("{ src,table_clr_gpc0(t) gt 0 }", "has side effects"),
            ("{ str(a),set-var(proc.x) -m found }", "has side effects"),
        ] {
            let output =
                refused(RequestFilter { condition: Some(text.into()), ..RequestFilter::default() });
            assert!(output.contains(reason), "{output}");
        }
        let output =
            refused(RequestFilter { backend: Some("apy".into()), ..RequestFilter::default() });
        assert_eq!(output, "there is no backend apy");
    }

    #[test]
    fn parameter_values_are_hidden() {
        for (target, output) in [
            ("/a/b=c?user=x&token=y;z=1&flag", "/a/b=c?user=…&token=…;z=…&…"),
            ("/a;jsessionid=77/b?x", "/a;jsessionid=…/b?…"),
            ("http://me:secret@example.com/?a=b/c?d", "http://example.com/?a=…"),
            ("/a?SECRET", "/a?…"),
            ("/a?x=1&SECRET==&&y=", "/a?x=…&…&&…"),
            ("/a;SECRET?SECRET", "/a;…?…"),
            ("/a%3Ftoken=SECRET", "/a%3Ftoken=…"),
            ("/a%253ftoken%3DSECRET&x=1", "/a%253f…&x=…"),
            ("/a?SECRET%26x=1&pw=a%26b%3Dc&f%5Ba%5D=1", "/a?…&pw=…&f%5Ba%5D=…"),
            ("/a%20b#token=SECRET", "/a%20b#token=…"),
            ("/\u{1b}[2J", "/\\u{1b}[2J"),
        ] {
            assert_eq!(sanitize(target.as_bytes(), false), output);
        }
        assert_eq!(sanitize(b"/a?user=x&b=/;c=", true), "/a?user=x&b=/;c=");
    }
}
