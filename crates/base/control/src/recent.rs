//! Recent failed and slow requests, grouped by cause, server and path: what `standfast tail --since` shows.
//!
//! Each proxy produces a [`Summary`]. Those of all proxies and nodes are merged into a [`Report`].

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use sorting::Arrange as _;

use crate::requests::CompletedRequest;
use crate::{Timestamp, termination};

/// A request is slow if it waited this many milliseconds for the response headers.
pub const SLOW_MS: u64 = 1000;
/// How long requests are kept, in seconds.
pub const RETENTION: u64 = 24 * 3600;
/// The window in seconds if none is given.
pub const DEFAULT_WINDOW: u64 = 15 * 60;
/// The maximum number of paths in a group.
pub const MAX_PATHS: usize = 10;
/// The maximum number of examples in a group.
pub const MAX_EXAMPLES: usize = 3;
/// The maximum number of groups in a summary.
const MAX_GROUPS: usize = 200;

/// Selects the requests that match all given fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// The start of the window. It is rounded down to a full minute.
    pub since: Timestamp,
    /// The name of the frontend.
    pub frontend: Option<String>,
    /// The name of the backend.
    pub backend: Option<String>,
    /// The name of the server.
    pub server: Option<String>,
    /// `404`, `5xx` or `400-499`.
    pub status: Option<String>,
    /// A prefix of the path.
    pub path: Option<String>,
}

impl Query {
    /// All requests of the last `seconds`.
    pub fn last(seconds: u64, now: Timestamp) -> Self {
        let since = now.micros.saturating_sub(seconds.saturating_mul(1_000_000));
        Self { since: Timestamp::from_micros(since), ..Self::default() }
    }

    /// The start of the window, rounded down.
    pub fn start(&self) -> Timestamp {
        Timestamp::from_micros(self.since.secs() / 60 * 60_000_000)
    }

    /// The query string of `GET /v1/requests/recent`. `encode` percent-encodes a value.
    pub fn parameters(&self, encode: impl Fn(&str) -> String) -> String {
        let Self { since, frontend, backend, server, status, path } = self;
        let names = ["frontend", "backend", "server", "status", "path"];
        let filters = names.into_iter().zip([frontend, backend, server, status, path]);
        let given = filters
            .filter_map(|(name, value)| Some(format!("&{name}={}", encode(value.as_ref()?))));
        format!("since={}{}", since.secs(), given.collect::<String>())
    }
}

/// Why a request was recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The server responded with status 500 or above.
    ServerError,
    /// The proxy generated the error, or closed the connection without a response.
    ProxyError,
    /// It did not fail, but waited for at least [`SLOW_MS`].
    Slow,
}

/// What the requests of a group have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cause {
    /// Why they were recorded.
    pub kind: Kind,
    /// The status that the client got; `None`: no response, or mode tcp.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// For [`Kind::ServerError`], the status that the server sent. Rules may have changed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_status: Option<u16>,
    /// The first two letters of the termination state.
    pub termination: String,
    pub frontend: String,
    /// The backend, if one was selected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<String>,
    /// The server, if one was selected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
}

impl Cause {
    /// `www → api/web2`
    pub fn route(&self) -> String {
        crate::requests::route(&self.frontend, self.backend.as_deref(), self.server.as_deref())
    }

    /// What happened, and who produced the status.
    pub fn describe(&self) -> String {
        let state = &self.termination;
        let meaning =
            termination::meaning_for(state, self.backend.is_some(), self.server.is_some())
                .filter(|_| state != "--")
                // The prefix below already names the status.
                .map(|text| text.split("; the client got").next().unwrap_or(text))
                .map_or(String::new(), |text| format!(": {text} ({state})"));
        match (self.kind, self.status, self.server_status) {
            (Kind::Slow, Some(status), _) => format!("slow, status {status}{meaning}"),
            (Kind::Slow, None, _) => format!("slow, no response{meaning}"),
            (_, Some(status), Some(sent)) if status != sent => {
                format!("{sent} from the server, sent to the client as {status}{meaning}")
            }
            (_, _, Some(sent)) => format!("{sent} from the server{meaning}"),
            (_, Some(status), None) => format!("{status} from the proxy{meaning}"),
            (_, None, None) => format!("no response{meaning}"),
        }
    }
}

/// A number of requests, and when they ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub count: u64,
    /// When the first one ended.
    pub first: Timestamp,
    /// When the last one ended.
    pub last: Timestamp,
    /// The longest time in the queue, connecting and waiting for the response headers, in milliseconds.
    pub longest_wait_ms: u64,
}

impl Tally {
    /// Adds the requests of another tally.
    pub fn add(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.first = self.first.min(other.first);
        self.last = self.last.max(other.last);
        self.longest_wait_ms = self.longest_wait_ms.max(other.longest_wait_ms);
    }
}

/// The requests with one cause on one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    #[serde(flatten)]
    pub cause: Cause,
    #[serde(flatten)]
    pub tally: Tally,
    /// The most frequent paths first. If their counts add up to less than the group's, each is a lower bound.
    #[serde(default)]
    pub paths: Vec<PathCount>,
    /// The count on each node, by name. A proxy leaves it empty.
    #[serde(default)]
    pub nodes: BTreeMap<String, u64>,
    /// Some of the requests, the latest first.
    #[serde(default)]
    pub examples: Vec<CompletedRequest>,
}

/// The requests of a group with one path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathCount {
    /// Without parameters. Bytes outside printable ASCII are percent-encoded, and `…` ends a truncated path.
    pub path: String,
    pub count: u64,
}

impl Group {
    /// The number of requests that [`Self::paths`] does not cover.
    pub fn other_paths(&self) -> u64 {
        self.paths.iter().fold(self.tally.count, |rest, it| rest.saturating_sub(it.count))
    }

    /// `lb1 40, lb2 2`
    pub fn by_node(&self) -> String {
        let counts = self.nodes.iter().map(|(name, count)| format!("{name} {count}"));
        counts.collect::<Vec<_>>().join(", ")
    }

    fn add(&mut self, other: Self) {
        self.tally.add(other.tally);
        self.paths.extend(other.paths);
        self.examples.extend(other.examples);
        for (name, count) in other.nodes {
            let sum = self.nodes.entry(name).or_default();
            *sum = sum.saturating_add(count);
        }
    }

    /// Joins equal paths, and applies the limits.
    fn compact(&mut self) {
        self.paths.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        self.paths.dedup_by(|next, kept| {
            let is_same = next.path == kept.path;
            if is_same {
                kept.count = kept.count.saturating_add(next.count);
            }
            is_same
        });
        self.paths.arrange_by_key(|it| Reverse(it.count));
        self.paths.truncate(MAX_PATHS);
        self.examples.arrange_by_key(|it| Reverse(it.time));
        self.examples.truncate(MAX_EXAMPLES);
    }
}

/// The requests that match a [`Query`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// The number of failed requests, including those in no group.
    pub failed: u64,
    /// The number of slow requests, including those in no group.
    pub slow: u64,
    /// Further requests that may match the filters, but whose server or path was not kept.
    pub uncertain: u64,
    /// Failures before slow requests, then the largest first.
    pub groups: Vec<Group>,
}

impl Summary {
    /// Counts requests in the totals.
    pub fn count(&mut self, kind: Kind, count: u64) {
        let total = if kind == Kind::Slow { &mut self.slow } else { &mut self.failed };
        *total = total.saturating_add(count);
    }

    /// Adds up summaries, joins their groups by cause, and applies the limits.
    pub fn merged(parts: impl IntoIterator<Item = Self>) -> Self {
        let (mut all, mut groups) = (Self::default(), BTreeMap::<Cause, Group>::new());
        for part in parts {
            all.failed = all.failed.saturating_add(part.failed);
            all.slow = all.slow.saturating_add(part.slow);
            all.uncertain = all.uncertain.saturating_add(part.uncertain);
            for group in part.groups {
                match groups.get_mut(&group.cause) {
                    Some(known) => known.add(group),
                    None => drop(groups.insert(group.cause.clone(), group)),
                }
            }
        }
        all.groups.extend(groups.into_values());
        all.groups.arrange_by_key(|it| (it.cause.kind == Kind::Slow, Reverse(it.tally.count)));
        all.groups.truncate(MAX_GROUPS);
        all.groups.iter_mut().for_each(Group::compact);
        all
    }

    /// The number of requests that are in the totals, but not in the first `shown` groups.
    pub fn beyond(&self, shown: usize) -> u64 {
        let total = self.failed.saturating_add(self.slow);
        self.groups.iter().take(shown).fold(total, |rest, it| rest.saturating_sub(it.tally.count))
    }

    /// Keeps only some groups. Requests that are in no group become uncertain.
    pub fn retain(&mut self, keep: impl Fn(&Cause) -> bool) {
        let uncertain = self.uncertain.saturating_add(self.beyond(usize::MAX));
        let groups = std::mem::replace(self, Self { uncertain, ..Self::default() }).groups;
        for group in groups.into_iter().filter(|it| keep(&it.cause)) {
            self.count(group.cause.kind, group.tally.count);
            self.groups.push(group);
        }
    }
}

/// One proxy's response to a [`Query`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recorded {
    /// Earlier requests were dropped, or preceded the process.
    pub kept_since: Timestamp,
    pub summary: Summary,
}

/// The requests of one or more nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The start of the window.
    pub since: Timestamp,
    /// The end of the window, by the clock of the first node.
    pub until: Timestamp,
    #[serde(flatten)]
    pub summary: Summary,
    /// The nodes that were queried, this one first.
    pub nodes: Vec<Source>,
}

/// A node in a [`Report`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Source {
    /// `router_id` or the host name; the address of a node that has never responded.
    pub name: String,
    /// Its `api_node` address; `None` for this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// Identifies a node that is listed with several addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Its records are complete from this time on; `None`: it has contributed none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_since: Option<Timestamp>,
    /// Why all or some of its requests are missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed: Option<String>,
    /// [`Self::missed`] reports that a filter is invalid on that node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub refused: bool,
    /// Its paths and examples are left out, for lack of access rights.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub withheld: bool,
}

impl Report {
    /// Adds the reports of other nodes.
    pub fn extend(&mut self, others: impl IntoIterator<Item = Self>) {
        let mut parts = vec![std::mem::take(&mut self.summary)];
        for mut other in others {
            let Some(mut node) = other.nodes.drain(..).next() else { continue };
            if node.id.is_some() && self.nodes.iter().any(|it| it.id == node.id) {
                continue;
            }
            let is_taken = self.nodes.iter().any(|it| it.name == node.name);
            if let Some(address) = node.address.filter(|_| is_taken) {
                node.name = format!("{} ({address})", node.name);
            }
            for group in &mut other.summary.groups {
                group.nodes = BTreeMap::from([(node.name.clone(), group.tally.count)]);
            }
            parts.push(other.summary);
            self.nodes.push(node);
        }
        self.summary = Summary::merged(parts);
    }

    /// Why a filter is invalid, if no node has accepted it.
    pub fn refusal(&self) -> Option<&str> {
        let refusing = self.nodes.iter().find(|it| it.refused).filter(|_| !self.has_records());
        refusing?.missed.as_deref()
    }

    /// Whether at least one proxy has responded.
    pub fn has_records(&self) -> bool {
        self.nodes.iter().any(|it| it.kept_since.is_some())
    }

    /// Removes paths and client addresses.
    pub fn withhold(&mut self) {
        for group in &mut self.summary.groups {
            (group.paths, group.examples) = (Vec::new(), Vec::new());
        }
        self.nodes.iter_mut().for_each(|it| it.withheld = true);
    }

    /// Converts all times to another clock, which is ahead by `micros`.
    pub fn shift(&mut self, micros: i64) {
        let groups = self.summary.groups.iter_mut().flat_map(|it| {
            let examples = it.examples.iter_mut().map(|it| &mut it.time);
            examples.chain([&mut it.tally.first, &mut it.tally.last])
        });
        let nodes = self.nodes.iter_mut().filter_map(|it| it.kept_since.as_mut());
        for time in groups.chain(nodes).chain([&mut self.since, &mut self.until]) {
            time.micros = time.micros.saturating_add_signed(micros);
        }
    }

    /// One sentence for each way in which the report is incomplete.
    pub fn gaps(&self, clock: &dyn Fn(Timestamp) -> String) -> Vec<String> {
        let mut gaps = Vec::new();
        let may_see_paths = self.nodes.first().is_some_and(|it| !it.withheld);
        for Source { name, kept_since, missed, withheld, .. } in &self.nodes {
            gaps.extend(missed.iter().map(|reason| format!("{name} is missing: {reason}")));
            if let Some(start) = kept_since.filter(|it| *it > self.since) {
                gaps.push(format!("{name} has records only since {}", clock(start)));
            }
            if *withheld && may_see_paths && kept_since.is_some() {
                gaps.push(format!("{name} sends paths only to nodes with the same api_token"));
            }
        }
        if let count @ 1.. = self.summary.uncertain {
            gaps.push(format!("{count} more may match: their server or path was not kept"));
        }
        gaps
    }
}

#[cfg(test)]
mod tests;
