//! The caches and traffic samples behind the overview of the nodes.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use control::Timestamp;
use control::daemon::Status;
use control::drift::{ChangedFiles, Digests, ProxyDigests};
use control::link::Connection;
use control::overview::{Kind, Nodes, Traffic};
use tokio::sync::Mutex;

use crate::neighbours::Neighbours;
use crate::page::Sample;
use crate::traffic::{self, Meter};

/// The minimum interval between two traffic samples, in seconds.
const SAMPLE_INTERVAL: f64 = 0.9;
/// Length of the graphs in seconds.
const GRAPH_LENGTH: f64 = 300.0;

/// The state that is kept between two requests for the overview.
#[derive(Default)]
pub(crate) struct Overview {
    pub(crate) neighbours: Rc<Neighbours>,
    pub(crate) published: Published,
    /// The drift that the last comparison found: node, kind and details.
    pub(crate) differences: RefCell<Vec<(String, Kind, String)>>,
    meter: RefCell<Meter>,
    /// The rates of the group while the page was open.
    pub(crate) samples: RefCell<VecDeque<Sample>>,
    /// The kind of problem if the last request found that a proxy had disappeared.
    pub(crate) lost_proxy: Cell<Option<Kind>>,
}

impl Overview {
    /// The overrides have changed, so the next comparison must not rely on the last one.
    pub(crate) fn reset_differences(&self) {
        self.differences.take();
    }

    /// This node's traffic. `status` must be fresh, because its counters are taken for the present.
    pub(crate) fn measure(&self, status: &Status) -> Option<Traffic> {
        self.meter.borrow_mut().read(status, Timestamp::now())
    }

    pub(crate) fn record_traffic(&self, nodes: &Nodes, now: Timestamp) {
        let mut samples = self.samples.borrow_mut();
        // The clock may have been set back.
        samples.retain(|it| it.time <= now && it.time.until(now) <= GRAPH_LENGTH);
        if samples.back().is_none_or(|last| last.time.until(now) >= SAMPLE_INTERVAL)
            && let Some(rates) = traffic::of_group(&nodes.nodes)
        {
            samples.push_back(Sample { time: now, rates });
        }
    }
}

/// The cached digests and changed files that this node publishes.
#[derive(Default)]
pub(crate) struct Published {
    /// The latest digests of the proxies: their totals, and the keyed items.
    pub(crate) digests: Mutex<(Vec<ProxyDigests>, Option<Digests>)>,
    /// The process that compares files, and the configuration generation that it knows.
    pub(crate) comparer: Arc<Mutex<Option<(u64, Connection)>>>,
    /// Its last response.
    pub(crate) changed: Rc<RefCell<ChangedFiles>>,
}
