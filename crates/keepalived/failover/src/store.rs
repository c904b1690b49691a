//! The role's data in the [state store](role::store), from which it resumes after a crash. JSON,
//! because it contains the causes of transitions.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io;
use std::net::IpAddr;

use control::{Record, Records};
use handover::SavedDrains;
use role::Backlog;
use role::store::{PreviousEntries, Section};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sorting::Arrange as _;
use vrrp::{Engine, Event, EventKind, RouterId, SavedRouter, State, Time, Transmit};

use crate::anycast::InstanceState;
use crate::bfd::SavedSession;
use crate::diagnosis::Suspect;
use crate::kernel::HopInterfaces;
use crate::plan::Routers;
use crate::tracking::SavedTrackers;
use crate::vmac::SavedDevices;

const GENERAL: Section = 0;
const TRACKERS: Section = 1;
const RECORDS: Section = 2;
const ROUTERS: Section = 3;
const SESSIONS: Section = 4;
/// When routers with `nopreempt` sent their last advert: too often to save the whole router.
const ADVERTS: Section = 5;

/// Number of adverts, over all routers, after which routers with authentication are saved. The
/// engine requires at least every 65,000 adverts of a router.
const SAVE_EVERY: u32 = 4096;
const MAX_RECORDS: u64 = 2048;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GeneralData {
    /// Generation of the configuration that the rest belongs to.
    pub(crate) generation: u64,
    /// FIFOs that we created and must remove at the end.
    pub(crate) fifos: Vec<String>,
    /// Changed kernel settings: path below /proc/sys and the value to restore.
    pub(crate) sysctls: Vec<(String, String)>,
    /// Interfaces that we created.
    pub(crate) interfaces: Vec<String>,
    /// Addresses, routes and rules that we added and that carry no mark.
    pub(crate) unmarked: Vec<String>,
    /// Why the last reload was refused, if it was.
    pub(crate) reload_refused: Option<String>,
    /// Instances that are handed over because a proxy stops.
    pub(crate) departing: Vec<String>,
    /// The state of each `announce_instance`.
    pub(crate) announcements: Vec<InstanceState>,
    /// Addresses that another program has removed, for which the MASTER scripts must still run again.
    pub(crate) lost: BTreeSet<IpAddr>,
    /// The interfaces that the kernel chose for routes without one.
    pub(crate) ways: HopInterfaces,
    /// The end of the startup delay.
    pub(crate) begins: Option<Time>,
    /// Our interfaces that have no IPv6, with the error message.
    pub(crate) refused_ipv6: BTreeMap<String, String>,
    /// The highest `all/rp_filter` that we copied to other interfaces and that another program has replaced since.
    pub(crate) replaced_filter: Option<u32>,
    /// Routers that may be MASTER without sending adverts.
    pub(crate) suspects: Vec<Suspect>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) drains: Option<SavedDrains>,
}

#[derive(Debug, Default)]
pub(crate) struct PreviousData {
    pub(crate) routers: Vec<SavedRouter>,
    pub(crate) trackers: SavedTrackers,
    pub(crate) sessions: Vec<SavedSession>,
    pub(crate) backlog: Backlog,
}

#[derive(Debug)]
pub(crate) struct Store {
    store: role::Store,
    general: GeneralData,
    /// The location of the earlier processes' records.
    earlier: PreviousEntries,
    /// Adverts sent since routers with authentication were saved.
    unsaved_adverts: u32,
    /// During a reload: the previous routers, whose indexes the entries still use.
    former: Option<Routers>,
}

impl Store {
    /// Opens the store and reads the previous process's data; empty at the first start.
    ///
    /// # Errors
    /// The store has a later format version, or writing failed: out of memory.
    pub(crate) fn open(file: File) -> io::Result<(Self, PreviousData)> {
        let (store, earlier) = role::Store::open(file)?;
        let general = all(&earlier, GENERAL).next().unwrap_or_default();
        let trackers: SavedTrackers = all(&earlier, TRACKERS).next().unwrap_or_default();
        let mut routers = routers_of(&earlier);
        refresh_trackers(&mut routers, &trackers);
        let previous = PreviousData {
            routers,
            trackers,
            sessions: all(&earlier, SESSIONS).next().unwrap_or_default(),
            backlog: Backlog::of(&earlier),
        };
        Ok((Self { store, general, earlier, unsaved_adverts: 0, former: None }, previous))
    }

    /// Saves routers by their index in the configuration.
    fn put_routers(&mut self, routers: impl IntoIterator<Item = (usize, SavedRouter)>) {
        self.put(ROUTERS, routers.into_iter().map(|(index, router)| (index as u32, router)));
    }

    /// Saves the send time of these adverts, for routers with `nopreempt`.
    pub(crate) fn put_adverts(
        &mut self,
        transmits: &[Transmit],
        now: Time,
        (engine, routers): (&Engine, &Routers),
    ) {
        let senders = transmits.iter().map(|transmit| transmit.router);
        let nopreempt =
            senders.filter(|&id| engine.config(id).is_some_and(|config| !config.preempt));
        let routers = self.former.as_ref().unwrap_or(routers);
        let indexes: Vec<usize> = nopreempt.filter_map(|id| routers.index(id)).collect();
        if !indexes.is_empty() {
            self.put(ADVERTS, indexes.into_iter().map(|index| (index as u32, (index, now))));
        }
    }

    /// Saves the routers whose state changed, and those whose sequence numbers must not go back.
    pub(crate) fn put_changed(
        &mut self,
        events: &[Event],
        transmits: &[Transmit],
        (engine, routers): (&Engine, &Routers),
    ) {
        let rejected = |kind: &EventKind| {
            matches!(kind, EventKind::Rejected { .. } | EventKind::UnknownVrid { .. })
        };
        let events = events.iter().filter(|event| !rejected(&event.kind));
        let mut changed: BTreeSet<RouterId> = events.filter_map(|event| event.router).collect();
        // Timestamps and sequence numbers skip ahead after a restart, so they need not be saved each time.
        self.unsaved_adverts = self.unsaved_adverts.saturating_add(transmits.len() as u32);
        if self.unsaved_adverts >= SAVE_EVERY {
            self.unsaved_adverts = 0;
            let numbered = |id: &RouterId| {
                let auth = engine.config(*id).map(|config| &config.auth);
                matches!(auth, Some(vrrp::Auth::Ah(_) | vrrp::Auth::Hmac(_)))
            };
            changed.extend(routers.ids().filter(numbered));
        }
        if !changed.is_empty() {
            let former = self.former.take();
            self.put_routers(saved(changed, engine, former.as_ref().unwrap_or(routers)));
            self.former = former;
        }
    }

    /// Starts a reload. Until [`Self::put_all`], routers are saved at their `former` indexes, and new ones not at all:
    /// they would overwrite others, and the next process would start with the former configuration.
    pub(crate) fn freeze_indexes(&mut self, former: Routers) {
        self.former = Some(former);
    }

    /// Saves all routers, after a start or reload.
    pub(crate) fn put_all(&mut self, engine: &Engine, routers: &Routers) {
        self.former = None;
        self.store.truncate(ROUTERS, routers.ids().len() as u32);
        // The indexes may have changed.
        self.store.truncate(ADVERTS, 0);
        self.put_routers(saved(routers.ids(), engine, routers));
    }

    pub(crate) fn put_trackers(&mut self, trackers: &SavedTrackers) {
        self.put(TRACKERS, [(0, trackers)]);
    }

    /// Saves the BFD sessions, which the next process resumes.
    pub(crate) fn put_sessions(&mut self, sessions: &[SavedSession]) {
        self.put(SESSIONS, [(0, sessions)]);
    }

    /// Saves the pending scripts.
    pub(crate) fn put_backlog(&mut self, backlog: &mut Backlog) {
        if let Err(error) = backlog.save(&mut self.store) {
            log::warn!("state store: {error}");
        }
    }

    pub(crate) fn add_records(&mut self, records: &[Record]) {
        self.put(RECORDS, records.iter().map(|record| ((record.seq % MAX_RECORDS) as u32, record)));
    }

    /// Replaces all saved records with the latest of these.
    pub(crate) fn replace_records(&mut self, records: &Records) {
        self.store.truncate(RECORDS, 0);
        self.add_records(&records.after(records.last_number().saturating_sub(MAX_RECORDS)));
    }

    pub(crate) fn put_devices(&mut self, devices: SavedDevices) {
        self.update(|general| {
            general.interfaces = devices.interfaces;
            general.sysctls = devices.sysctls;
            general.replaced_filter = devices.replaced_filter;
            general.refused_ipv6 = devices.refused_ipv6;
        });
    }

    pub(crate) fn devices(&self) -> SavedDevices {
        SavedDevices {
            interfaces: self.general.interfaces.clone(),
            sysctls: self.general.sysctls.clone(),
            replaced_filter: self.general.replaced_filter,
            refused_ipv6: self.general.refused_ipv6.clone(),
        }
    }

    pub(crate) fn update(&mut self, change: impl FnOnce(&mut GeneralData)) {
        let mut general = self.general.clone();
        change(&mut general);
        if self.general != general {
            self.put(GENERAL, [(0, &general)]);
            self.general = general;
        }
    }

    pub(crate) fn general(&self) -> &GeneralData {
        &self.general
    }

    /// The latest records of earlier processes, oldest first; only once. There may be thousands: do urgent work first.
    pub(crate) fn records(&mut self) -> Vec<Record> {
        let mut records: Vec<Record> = all(&std::mem::take(&mut self.earlier), RECORDS).collect();
        records.arrange_by_key(|record| record.seq);
        records
    }

    /// Writes entries; it fails only when memory is exhausted, which is logged.
    fn put<T: Serialize>(&mut self, section: Section, entries: impl IntoIterator<Item = (u32, T)>) {
        let mut entries = entries.into_iter();
        let put = entries.try_for_each(|(index, value)| {
            let bytes = serde_json::to_vec(&value).map_err(io::Error::other)?;
            self.store.put(section, index, &bytes)
        });
        if let Err(error) = put.and_then(|()| self.store.commit()) {
            log::warn!("state store: {error}");
        }
    }
}

/// The states of routers, by their index in the configuration.
fn saved<'a>(
    ids: impl IntoIterator<Item = RouterId> + 'a,
    engine: &'a Engine,
    routers: &'a Routers,
) -> impl Iterator<Item = (usize, SavedRouter)> + 'a {
    ids.into_iter().filter_map(|id| Some((routers.index(id)?, engine.save(id)?)))
}

/// The saved routers, each with the time of its last advert.
fn routers_of(earlier: &PreviousEntries) -> Vec<SavedRouter> {
    let mut routers: Vec<SavedRouter> = earlier.section(ROUTERS).filter_map(router_of).collect();
    for (index, sent) in all::<(usize, Time)>(earlier, ADVERTS) {
        if let Some(last) = routers.get_mut(index).and_then(|it| it.last_advert.as_mut()) {
            *last = sent.max(*last);
        }
    }
    routers
}

/// Reads a router. If another version has saved an unknown cause, the last transition is dropped.
fn router_of(bytes: &[u8]) -> Option<SavedRouter> {
    serde_json::from_slice(bytes).ok().or_else(|| {
        let mut router: serde_json::Value = serde_json::from_slice(bytes).ok()?;
        router.as_object_mut()?.remove("last_transition");
        serde_json::from_value(router).ok()
    })
}

/// A router is saved at its events, and has none when only the reasons for its FAULT change. The engine would resume
/// with outdated tracker states, also for other routers that track the same objects.
fn refresh_trackers(routers: &mut [SavedRouter], trackers: &SavedTrackers) {
    let latest: HashMap<_, _> =
        trackers.iter().map(|(kind, name, it)| ((*kind, name.as_str()), it.state)).collect();
    for router in routers {
        for (kind, name, state) in router.trackers.iter_mut().chain(&mut router.needs) {
            *state = latest.get(&(*kind, name.as_str())).copied().unwrap_or(*state);
        }
        if router.state == State::Fault {
            // Its source address or socket may have failed since. The first check of them clears this obstacle.
            router.obstacle.get_or_insert_with(|| "its link has not been checked yet".to_owned());
        }
    }
}

/// All readable entries of a section.
fn all<T: DeserializeOwned>(
    earlier: &PreviousEntries,
    section: Section,
) -> impl Iterator<Item = T> {
    earlier.section(section).filter_map(|bytes| serde_json::from_slice(bytes).ok())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use control::{Severity, Timestamp};
    use serde_json::{Value, json};
    use vrrp::{Family, Peer, RouterKey, Statistics};

    use super::*;

    fn router(vrid: u8, state: State) -> SavedRouter {
        SavedRouter {
            key: RouterKey {
                vrid,
                family: Family::V4,
                interface: Some("eth0".into()),
                unicast_source: None,
            },
            name: "A".into(),
            state,
            yielding: false,
            handed_over: false,
            source: None,
            master: None,
            master_interval: Duration::from_secs(1),
            ah_sequence: 7,
            ip_id: 0,
            hmac_sent: 0,
            hmac_seen: Vec::new(),
            trackers: Vec::new(),
            needs: Vec::new(),
            peers: Vec::new(),
            last_transition: None,
            statistics: Statistics::default(),
            watch: vrrp::Watch::default(),
            is_starting: false,
            last_advert: None,
            best: None,
            preempt_at: None,
            lost_by_bfd: None,
            obstacle: None,
        }
    }

    fn record(seq: u64) -> Record {
        Record {
            seq,
            time: Timestamp::from_micros(seq),
            severity: Severity::Info,
            subject: Some("A".into()),
            kind: "test".into(),
            from: None,
            to: None,
            message: "m".repeat(400),
            cause: None,
            hint: None,
        }
    }

    #[test]
    fn next_process_reads_what_was_saved() {
        let file = tempfile::tempfile().unwrap();
        let (mut store, previous) = Store::open(file.try_clone().unwrap()).unwrap();
        assert!(previous.routers.is_empty());
        let routers =
            [router(1, State::Master), router(2, State::Backup), router(3, State::Backup)];
        store.put_routers(routers.into_iter().enumerate());
        store.store.truncate(ROUTERS, 2);
        store.put_routers([(0, router(1, State::Init))]);
        store.update(|general| {
            general.generation = 3;
            general.fifos.push("/run/fifo".into());
        });
        let (store, previous) = Store::open(file).unwrap();
        assert_eq!((store.general().generation, store.general().fifos.len()), (3, 1));
        assert_eq!(previous.routers, [router(1, State::Init), router(2, State::Backup)]);
    }

    #[test]
    fn the_time_of_the_last_advert_is_the_latest_that_was_saved() {
        let file = tempfile::tempfile().unwrap();
        let (mut store, _) = Store::open(file.try_clone().unwrap()).unwrap();
        let sent =
            |at: Option<u64>| SavedRouter { last_advert: at.map(Time), ..router(1, State::Master) };
        store.put_routers([Some(3), Some(3), Some(9), None].map(sent).into_iter().enumerate());
        store.put(ADVERTS, (1..4).map(|index| (index, (index, Time(5)))));
        let previous = Store::open(file).unwrap().1;
        assert_eq!(previous.routers, [Some(3), Some(5), Some(9), None].map(sent));
    }

    #[test]
    fn router_added_by_a_reload_overwrites_no_other() {
        let config = |vrids: &[u8]| {
            let routers = vrids.iter().map(|&vrid| {
                let interface = vrrp::Interface { id: vrrp::InterfaceId(1), name: "eth0".into() };
                let (name, vrid) = (vrid.to_string(), std::num::NonZeroU8::new(vrid).unwrap());
                vrrp::RouterConfig::new(&name, interface, vrrp::Version::V3, Family::V4, vrid)
            });
            vrrp::Config { routers: routers.collect(), ..vrrp::Config::default() }
        };
        let file = tempfile::tempfile().unwrap();
        let open = || Store::open(file.try_clone().unwrap()).unwrap();
        let vrids = || open().1.routers.iter().map(|it| it.key.vrid).collect::<Vec<_>>();
        let (mut store, now) = (open().0, vrrp::Now::default());
        let mut engine = Engine::new(config(&[5]), now);
        store.put_all(&engine, &Routers::of(&engine));
        store.freeze_indexes(Routers::of(&engine));
        engine.handle(vrrp::Input::Reload(Box::new(config(&[6, 5]))), now);
        let mut events = Vec::new();
        while let Some(output) = engine.poll_output() {
            if let vrrp::Output::Event(event) = output {
                events.push(event);
            }
        }
        let routers = Routers::of(&engine);
        store.put_changed(&events, &[], (&engine, &routers));
        assert_eq!(vrids(), [5]);
        store.put_all(&engine, &routers);
        assert_eq!(vrids(), [6, 5]);
    }

    #[test]
    fn a_router_with_a_thousand_peers_is_kept_whole() {
        let file = tempfile::tempfile().unwrap();
        let (mut store, _) = Store::open(file.try_clone().unwrap()).unwrap();
        let mut crowded = router(9, State::Master);
        crowded.peers = (0..1000_u32)
            .map(|n| Peer {
                priority: Some(100),
                interval: Some(Duration::from_secs(1)),
                ..Peer::new(std::net::Ipv4Addr::from(n).into(), true)
            })
            .collect();
        store.put_routers([(0, crowded.clone()), (1, router(1, State::Backup))]);
        assert_eq!(Store::open(file).unwrap().1.routers, [crowded, router(1, State::Backup)]);
    }

    #[test]
    fn latest_records_survive_every_restart() {
        let file = tempfile::tempfile().unwrap();
        let mut seq = 0;
        for _ in 0..5 {
            let (mut store, _) = Store::open(file.try_clone().unwrap()).unwrap();
            let previous = store.records();
            assert_eq!(previous.last().map_or(0, |record| record.seq), seq);
            assert!(previous.windows(2).all(|pair| pair[0].seq + 1 == pair[1].seq));
            assert!(previous.len() as u64 >= seq.min(1900), "{}", previous.len());
            for _ in 0..1300 {
                seq += 1;
                store.add_records(&[record(seq)]);
            }
        }
    }

    #[test]
    fn a_drain_of_release_0_2_0_is_read() {
        let mut file = tempfile::tempfile().unwrap();
        let stored = include_bytes!("../../../../tests/fixtures/release-0.2.0/failover.state");
        io::Write::write_all(&mut file, stored).unwrap();
        let (_, raw) = role::Store::open(file.try_clone().unwrap()).unwrap();
        let (store, previous) = Store::open(file).unwrap();
        let routers: Vec<_> = previous.routers.iter().map(|it| (&*it.name, it.state)).collect();
        assert_eq!(routers, [("WEB", State::Backup)]);
        let drain = &json!(store.general.drains)["drains"][0];
        assert_eq!(drain["endpoints"][0]["ip"], "198.51.100.100");
        assert_eq!(drain["progress"]["successor"], "198.51.100.12");
        assert_eq!(json!([store.general]), all::<Value>(&raw, GENERAL).collect::<Value>());
    }

    #[test]
    fn format_1_is_read() {
        let mut file = tempfile::tempfile().unwrap();
        let stored =
            include_bytes!("../../../../tests/fixtures/format-1/failover-upgrade/failover.state");
        io::Write::write_all(&mut file, stored).unwrap();
        let (_, raw) = role::Store::open(file.try_clone().unwrap()).unwrap();
        let stored = |section| all::<Value>(&raw, section).collect::<Value>();
        let (mut store, previous) = Store::open(file).unwrap();
        let routers: Vec<_> = previous.routers.iter().map(|it| (&*it.name, it.state)).collect();
        assert_eq!((store.general.generation, routers), (2, vec![("WEB", State::Master)]));
        let records = store.records();
        assert_eq!((previous.trackers.len(), previous.sessions.len(), records.len()), (4, 1, 15));

        // Every field has kept its value.
        let mut routers = stored(ROUTERS);
        routers[0]["last_advert"] = stored(ADVERTS)[0][1].clone();
        assert_eq!(json!(previous.routers), routers);
        assert_eq!(json!([store.general]), stored(GENERAL));
        assert_eq!(json!([previous.trackers]), stored(TRACKERS));
        assert_eq!(json!([previous.sessions]), stored(SESSIONS));
        assert_eq!(json!(records), stored(RECORDS));
    }
}
