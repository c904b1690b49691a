//! Stick table replication, on its own thread. Traffic only numbers its changes, and only in shared tables.
//!
//! | file | job |
//! |---|---|
//! | `section` | a running `peers` section: its peers, and the tasks that connect and accept |
//! | `plan` | the resolved settings of a section |
//! | `connection` | one connection |
//! | `stats` | the state for `show peers` |
//!
//! The protocol itself is in the crate `peers`.

mod connection;
mod plan;
mod section;
pub(crate) mod stats;

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use std::time::Duration;

use haproxy_cfg::model::section::Peers as Settings;
use haproxy_cfg::model::stick::StickTable;
use haproxy_cfg::model::{Config, Proxy};
use peers::Shared;
use proxy_core::state::Generation;
use proxy_io::background::Background;
use proxy_transport::listen::Listeners;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::plan::Plan;
use self::section::Section;
use self::stats::PeersStats;

/// The timeout for handing tables to the next process on this machine. They can have millions of entries.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(60);

/// The thread that runs all `peers` sections. Dropping this stops them.
#[derive(Debug)]
pub(crate) struct Peers(Background<Command>);

#[derive(Debug)]
enum Command {
    Follow(Arc<Generation>, Listeners),
    HandOver(Arc<Generation>),
}

/// Whether this configuration has an active `peers` section.
pub(crate) fn is_needed(config: &Config) -> bool {
    config.peers.iter().any(Settings::is_active)
}

impl Peers {
    /// Starts the thread, without sections yet. `has_predecessor`: this process replaces another, which will hand over
    /// its tables.
    ///
    /// # Errors
    /// Out of threads or descriptors.
    pub(crate) fn start(has_predecessor: bool) -> io::Result<Self> {
        let work = move |mut received: mpsc::UnboundedReceiver<Command>| async move {
            let mut work = PeersThread { has_predecessor, ..PeersThread::default() };
            while let Some(command) = received.recv().await {
                match command {
                    Command::Follow(generation, listeners) => work.follow(&generation, listeners),
                    Command::HandOver(generation) => work.hand_over(&generation).await,
                }
            }
        };
        Background::start("peers", work).map(Self)
    }

    /// Shares the tables of this generation from now on. Unchanged sections are unaffected.
    pub(crate) fn follow(&self, generation: &Arc<Generation>, listeners: Listeners) {
        self.0.send(Command::Follow(Arc::clone(generation), listeners));
    }

    /// Sends all tables to the process that replaces this one on this machine, if any. [`PeersStats::handing_over`] is
    /// cleared when that is done.
    pub(crate) fn hand_over(&self, generation: &Arc<Generation>) {
        generation.process.extension::<PeersStats>().handing_over.store(true, Ordering::Relaxed);
        self.0.send(Command::HandOver(Arc::clone(generation)));
    }
}

/// Wakes the waiting sessions when a table changes.
#[derive(Debug, Default)]
pub(crate) struct TableNotifier {
    awaited: AtomicBool,
    notify: Notify,
}

impl Wake for TableNotifier {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.awaited.load(Ordering::Relaxed) && self.awaited.swap(false, Ordering::AcqRel) {
            self.notify.notify_waiters();
        }
    }
}

/// The state of the peers thread.
#[derive(Default)]
struct PeersThread {
    notifier: Arc<TableNotifier>,
    sections: Vec<(Rc<Section>, JoinSet<()>)>,
    has_predecessor: bool,
}

impl PeersThread {
    fn follow(&mut self, generation: &Arc<Generation>, mut listeners: Listeners) {
        let waker = Waker::from(Arc::clone(&self.notifier));
        let mut before = std::mem::take(&mut self.sections);
        for settings in generation.config.peers.iter().filter(|it| it.is_active()) {
            let tables = tables(generation, settings);
            tables.iter().for_each(|shared| shared.table.share(&waker));
            let plan = match Plan::new(settings, tables, &mut listeners) {
                Ok(plan) => plan,
                Err(error) => {
                    log::error!("peers '{}': {error}", settings.name);
                    continue;
                }
            };
            let old = before.iter().position(|(section, _)| section.plan.name == plan.name);
            let old = old.map(|index| before.swap_remove(index));
            if let Some(same) = old.as_ref().filter(|(section, _)| section.plan.is_same(&plan)) {
                self.sections.push((Rc::clone(&same.0), old.expect("the section exists").1));
                continue;
            }
            let old = old.map(|(section, _)| section);
            let section = Section::new(
                plan,
                old.as_deref(),
                Arc::clone(&self.notifier),
                self.has_predecessor,
            );
            let tasks = section.start();
            self.sections.push((section, tasks));
        }
        self.has_predecessor = false;
        let all_stats = self.sections.iter().map(|(section, _)| Arc::clone(&section.stats));
        *proxy_io::lock::lock(&generation.process.extension::<PeersStats>().all) =
            all_stats.collect();
    }

    async fn hand_over(&mut self, generation: &Arc<Generation>) {
        let mut tasks = JoinSet::new();
        for (section, mut section_tasks) in std::mem::take(&mut self.sections) {
            tasks.spawn_local(async move {
                // Let an incoming handover finish, or incomplete tables would be passed on.
                let _ = timeout(HANDOVER_TIMEOUT, section.wait_for_predecessor()).await;
                section_tasks.shutdown().await;
                section.stop_listening();
                if !matches!(timeout(HANDOVER_TIMEOUT, section.teach_successor()).await, Ok(Ok(())))
                {
                    let name = &section.plan.name;
                    log::warn!(
                        "peers '{name}': the new process did not take over the stick tables"
                    );
                }
            });
        }
        while tasks.join_next().await.is_some() {}
        generation.process.extension::<PeersStats>().handing_over.store(false, Ordering::Relaxed);
    }
}

/// The tables of a section, in an order that all processes with this configuration have.
fn tables(generation: &Generation, settings: &Settings) -> Arc<[Shared]> {
    let shared = |name, table: &Arc<_>, line: &StickTable| Shared {
        write_to: line.write_to.as_ref().and_then(|(to, _)| generation.tables.get(&**to)).cloned(),
        ..Shared::new(name, Arc::clone(table))
    };
    let own = settings.tables.iter().filter_map(|(name, line)| {
        let table = generation.tables.get(&*format!("{}/{name}", settings.name))?;
        Some(shared(Arc::<str>::from(format!("/{name}")), table, line))
    });
    let shares = |proxy: &Proxy| {
        let table = proxy.stick_table.as_ref();
        !proxy.disabled && table.is_some_and(|it| it.peers.as_ref() == Some(&settings.name))
    };
    let others =
        generation.proxies.iter().filter(|proxy| shares(&proxy.config)).filter_map(|proxy| {
            let Proxy { name, stick_table, .. } = &*proxy.config;
            Some(shared(Arc::clone(name), proxy.table.as_ref()?, stick_table.as_ref()?))
        });
    own.chain(others).collect()
}
