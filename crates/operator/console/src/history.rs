//! The history of this node and the others, read from their journals, so it covers restarts and crashes.
//!
//! The console cannot open files. The supervisor connects it to a process that reads the local journals, and other
//! nodes' journals come from their APIs.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use control::api::{JournalRequest, Reply};
use control::daemon::Status;
use control::journal::{Entry, Excerpt, ExcerptQuery, PROXY};
use control::{Record, Timestamp};
use diagnose::timeline::{EventFilter, Timeline};
use sorting::Arrange as _;
use tokio::sync::Mutex;

use crate::daemon::{Link, unexpected};
use crate::neighbours::Neighbours;
use crate::node_client::QuerySettings;
use crate::request::{Problem, Request};

/// How long the page's history is cached. Newer events come from the status of the roles.
const MAX_AGE: Duration = Duration::from_secs(10);
/// Number of events per role for the page.
const PAGE_EVENTS: usize = 300;
/// Number of events per role of another node.
const OTHER_NODE_EVENTS: usize = 1000;

/// A cache of the latest journal entries.
#[derive(Debug, Default)]
pub(crate) struct JournalCache {
    /// The entries, and when they were read.
    read: Mutex<Option<(Instant, Rc<Vec<Entry>>)>>,
    is_stale: Cell<bool>,
}

impl JournalCache {
    /// The latest events of this node. Without a journal there are none.
    pub(crate) async fn entries(&self, link: &Link) -> Rc<Vec<Entry>> {
        // Concurrent clients wait here for the first one's read.
        let mut read = self.read.lock().await;
        if let Some((at, entries)) = &*read
            && at.elapsed() < MAX_AGE
            && !self.is_stale.get()
        {
            return Rc::clone(entries);
        }
        self.is_stale.set(false);
        let wanted = ExcerptQuery { most: Some(PAGE_EVENTS), ..ExcerptQuery::default() };
        let entries = excerpt(link, wanted).await.map(|it| it.entries).unwrap_or_default();
        let entries = Rc::new(entries);
        *read = Some((Instant::now(), Rc::clone(&entries)));
        entries
    }

    /// Marks the cache as stale after an event that only the journal has.
    pub(crate) fn invalidate(&self) {
        self.is_stale.set(true);
    }
}

/// Reads this node's journals.
pub(crate) async fn excerpt(link: &Link, wanted: ExcerptQuery) -> Result<Excerpt, Problem> {
    let reader = link.roles.connect(PROXY).await?;
    let mut reader = reader.ok_or_else(|| Problem::new(503, "the journals cannot be read"))?;
    match reader.request(&JournalRequest::Excerpt(wanted)).await? {
        Reply::Excerpt(excerpt) => Ok(*excerpt),
        other => Err(unexpected(&other)),
    }
}

/// Parses the parameters of a request for an excerpt.
pub(crate) fn wanted(request: &Request) -> Result<ExcerptQuery, Problem> {
    let [since, until, most] = request.parameters(["since", "until", "most"])?;
    let most =
        most.map(|most| most.parse().map_err(|_| invalid_number("most", &most))).transpose()?;
    Ok(ExcerptQuery { since: time("since", since)?, until: time("until", until)?, most })
}

/// The events of all nodes, grouped into incidents.
pub(crate) async fn timeline(
    link: &Link,
    neighbours: &Rc<Neighbours>,
    node_client: &QuerySettings,
    request: &Request,
) -> Result<Timeline, Problem> {
    let [since, until, name, details] =
        request.parameters(["since", "until", "name", "details"])?;
    let (since, until) = (time("since", since)?, time("until", until)?);
    let wanted = ExcerptQuery { since, until, most: None };
    let cached = link.status().await?;
    let Excerpt { mut entries, mut left_out, mut errors } = excerpt(link, wanted.clone()).await?;
    let wanted = ExcerptQuery { most: Some(OTHER_NODE_EVENTS), ..wanted };
    for (address, mut other) in neighbours.journals(&cached.status, node_client, &wanted).await {
        control::journal::disambiguate_nodes(&entries, &mut other.entries, &address.to_string());
        other.entries.iter_mut().for_each(Entry::withhold);
        entries.extend(other.entries);
        left_out += other.left_out;
        errors.extend(other.errors.iter().map(|error| format!("node {address}, {error}")));
    }
    let choice = EventFilter { since, until, name, details: details.is_some() };
    Ok(Timeline { left_out, errors, ..Timeline::of(entries, &choice) })
}

/// Parses a parameter in seconds since 1970.
pub(crate) fn time(name: &str, given: Option<String>) -> Result<Option<Timestamp>, Problem> {
    let read = |text: String| serde_json::from_str(&text).map_err(|_| invalid_number(name, &text));
    given.map(read).transpose()
}

fn invalid_number(name: &str, given: &str) -> Problem {
    Problem::new(400, format!("invalid value `{given}` for `{name}`"))
        .hint("times are seconds since 1970, such as 1795263474")
}

/// The events for the page, oldest first: those that roles have in memory, and those that only the journals have.
pub(crate) fn events<'a>(status: &'a Status, past: &'a [Entry]) -> Vec<(&'a str, &'a Record)> {
    let instances = status.failover.iter().flat_map(|snapshot| &snapshot.instances);
    let servers = status.balancing.iter().flat_map(|all| &all.virtual_servers);
    let of_routers = instances.flat_map(|it| &it.history).map(|record| ("failover", record));
    let of_servers = servers.flat_map(|it| &it.history).map(|record| ("balancer", record));
    let mut events: Vec<_> = of_routers.chain(of_servers).collect();
    let known: std::collections::HashSet<_> =
        events.iter().map(|(role, record)| (*role, record.seq)).collect();
    let written = past.iter().filter_map(|entry| Some((entry.role.as_str(), entry.event()?)));
    events.extend(
        written
            .filter(|(role, record)| !record.is_detail() && !known.contains(&(*role, record.seq))),
    );
    events.arrange_by_key(|(_, record)| record.time);
    events
}
