//! The role's data in the [state store](role::store), from which it resumes after a crash, or when another
//! version of the program takes over: see [`record`].

use std::fs::File;
use std::io;

use netlink::ipvs::{HeldServices, ServiceKey};
use role::Backlog;
use role::store::Section;
use serde::{Deserialize, Serialize};

use crate::core::{SavedService, VsKey};
use crate::record;

const KEPT: Section = 0;
const SERVICES: Section = 1;

/// General data of the role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GeneralData {
    /// Generation of the configuration that the rest belongs to.
    pub(crate) generation: u64,
    /// FIFOs that we created and must remove at the end.
    pub(crate) fifos: Vec<String>,
    /// Our services, and their unknown destinations that we keep.
    pub(crate) held: Vec<(String, Vec<std::net::SocketAddr>)>,
    /// The marks of groups.
    pub(crate) marks: Vec<(VsKey, u32)>,
    /// What the kernel had before `lvs_timeouts`, in seconds: TCP, TCP after FIN, UDP. 0: not changed.
    pub(crate) replaced_timeouts: [u32; 3],
    /// The notifications of a stop were sent to scripts and FIFOs.
    pub(crate) told_stop: bool,
    /// The overrides of the servers are in the node's store. Release 0.1.0 had them only here.
    pub(crate) overrides_stored: bool,
}

impl GeneralData {
    /// Converts our services for saving.
    pub(crate) fn hold(&mut self, held: &HeldServices) {
        let entry = |(key, strays): (&ServiceKey, &std::collections::BTreeSet<_>)| {
            (key.to_string(), strays.iter().copied().collect())
        };
        self.held = held.services().map(entry).collect();
    }

    /// Our services, as saved.
    pub(crate) fn held(&self) -> HeldServices {
        let mut held = HeldServices::new();
        for (key, strays) in &self.held {
            let Ok(key) = key.parse() else { continue };
            held.hold(key);
            for stray in strays {
                held.tolerate(key, *stray);
            }
        }
        held
    }
}

/// The data of the previous process.
#[derive(Debug, Default)]
pub(crate) struct PreviousData {
    /// The role's general data.
    pub(crate) kept: GeneralData,
    /// The virtual servers, in configuration order.
    pub(crate) services: Vec<SavedService>,
    /// Scripts that were not started.
    pub(crate) backlog: Backlog,
}

#[derive(Debug)]
pub(crate) struct Store {
    store: role::Store,
    kept: GeneralData,
    /// How many virtual servers there are.
    count: usize,
    /// An earlier process left its state.
    pub(crate) resumed: bool,
}

impl Store {
    /// Opens the store and reads the previous process's data; empty at the first start.
    ///
    /// # Errors
    /// The store has a later format version, or writing failed: out of memory.
    pub(crate) fn open(file: File) -> io::Result<(Self, PreviousData)> {
        let (store, earlier) = role::Store::open(file)?;
        let kept = earlier.section(KEPT).next().and_then(|it| record::read(it).ok());
        let services = earlier.section(SERVICES).map(record::read).collect();
        let backlog = Backlog::of(&earlier);
        let found = kept.zip(Result::ok(services));
        let found = found.map(|(kept, services)| PreviousData { kept, services, backlog });
        let resumed = found.is_some();
        let found = found.unwrap_or_default();
        let (kept, count) = (found.kept.clone(), found.services.len());
        Ok((Self { store, kept, count, resumed }, found))
    }

    /// The general data.
    pub(crate) fn kept(&self) -> &GeneralData {
        &self.kept
    }

    /// Changes the general data.
    ///
    /// # Errors
    /// Writing failed: out of memory.
    pub(crate) fn update(&mut self, change: impl FnOnce(&mut GeneralData)) -> io::Result<()> {
        let mut kept = self.kept.clone();
        change(&mut kept);
        if self.kept == kept {
            return Ok(());
        }
        self.store.put(KEPT, 0, &record::write(&kept).map_err(io::Error::other)?)?;
        self.kept = kept;
        self.store.commit()
    }

    /// Saves the queued scripts.
    pub(crate) fn put_backlog(&mut self, backlog: &mut Backlog) {
        if let Err(error) = backlog.save(&mut self.store) {
            log::error!("state store: {error}");
        }
    }

    /// The number of saved virtual servers.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Saves changed virtual servers by index; there are `count` in all.
    ///
    /// # Errors
    /// Writing failed: out of memory.
    pub(crate) fn put(
        &mut self,
        services: impl IntoIterator<Item = (usize, SavedService)>,
        count: usize,
    ) -> io::Result<()> {
        let number = |index: usize| u32::try_from(index).map_err(io::Error::other);
        for (index, saved) in services {
            let bytes = record::write(&saved).map_err(io::Error::other)?;
            self.store.put(SERVICES, number(index)?, &bytes)?;
        }
        self.store.truncate(SERVICES, number(count)?);
        self.count = count;
        self.store.commit()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::{Core, Now, Plan};

    fn services(count: usize) -> Vec<SavedService> {
        let mut text = String::new();
        for n in 0..count {
            let (high, low) = (n / 250, n % 250 + 1);
            text += &format!(
                "virtual_server 198.51.{high}.{low} 80 {{\n protocol TCP\n lb_algo rr\n real_server \
                 203.0.113.1 80 {{\n }}\n}}\n"
            );
        }
        Core::new(plan(&text), &[], &[], Now::default()).save()
    }

    fn plan(text: &str) -> Plan {
        let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
        let model =
            keepalived_conf::lower::lower(&loaded.tree, &keepalived_conf::lower::BuiltinNames)
                .model;
        Plan::new(&model, |_| None)
    }

    fn opened(file: &File) -> (Store, PreviousData) {
        Store::open(file.try_clone().unwrap()).unwrap()
    }

    #[test]
    fn next_process_reads_the_saved_state() {
        let file = tempfile::tempfile().unwrap();
        let (mut store, _) = opened(&file);
        assert!(!store.resumed);
        let all = services(3);
        store.put(all.iter().cloned().enumerate(), 3).unwrap();
        store
            .update(|kept| {
                kept.generation = 2;
                kept.held =
                    vec![("TCP 198.51.0.1:80".into(), vec!["203.0.113.9:80".parse().unwrap()])];
            })
            .unwrap();
        store.put([(0, all[2].clone())], 3).unwrap();
        let found = opened(&file).1;
        assert_eq!(found.kept.generation, 2);
        assert_eq!(found.services, [all[2].clone(), all[1].clone(), all[2].clone()]);
        let held = found.kept.held();
        let (key, strays) = held.services().next().unwrap();
        assert_eq!((key.to_string().as_str(), strays.len()), ("TCP 198.51.0.1:80", 1));
    }

    #[test]
    fn removed_virtual_servers_are_dropped_from_the_store() {
        let file = tempfile::tempfile().unwrap();
        let (mut store, _) = opened(&file);
        store.update(|kept| kept.generation = 1).unwrap();
        store.put(services(5).into_iter().enumerate(), 5).unwrap();
        store.put(services(2).into_iter().enumerate(), 2).unwrap();
        assert_eq!(opened(&file).1.services.len(), 2);
    }

    #[test]
    fn format_1_is_read() {
        let mut file = tempfile::tempfile().unwrap();
        let stored =
            include_bytes!("../../../../tests/fixtures/format-1/failover-upgrade/balancer.state");
        io::Write::write_all(&mut file, stored).unwrap();
        let (store, found) = opened(&file);
        assert_eq!((store.resumed, found.kept.generation, found.services.len()), (true, 2, 1));
        assert!(!found.kept.overrides_stored);
        let text = "virtual_server 198.51.100.100 8080 {\n protocol TCP\n real_server 127.0.0.1 9000 {\n }\n}\n";
        let inherited =
            SavedService::overrides(&found.services, &plan(text), "lb1", Now::default());
        let inherited: Vec<_> =
            inherited.iter().map(|it| (overrides::set::describe(it), it.local)).collect();
        let drain = "drain [127.0.0.1]:tcp:9000 of [198.51.100.100]:tcp:8080";
        assert_eq!(inherited, [(drain.to_owned(), true)]);
        let service = format!("{:?}", found.services[0]);
        let mut rest = service.as_str();
        for part in [
            "198.51.100.100:8080",
            "up: false, begun: true",
            "the servers that serve weigh 0, needed 1",
            "Address(127.0.0.1), port: 9000",
            "told_down: false",
            "Drain",
            "up: true, has_run: true",
            "\"connected after 0 ms\", doubt: None, has_response: false",
            "Address(127.0.0.1), port: 9001",
            "told_down: true",
            "order: None",
            "up: false, has_run: true",
            "\"connection refused by 127.0.0.1:9001 after 0 ms\", doubt: None, has_response: false",
        ] {
            rest = rest.split_once(part).unwrap_or_else(|| panic!("no {part} in {service}")).1;
        }
    }
}
