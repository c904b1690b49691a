//! Reports DNS names that have more instances than their `server-template` has slots.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use control::Severity;
use control::proxy::SlotShortage;
use proxy_core::logger::level;
use proxy_core::state::events::event;
use proxy_core::state::health::log_event;
use proxy_core::state::{Generation, Process, ProxyState};
use proxy_io::lock::lock;

/// The current shortages, by backend and DNS name. An extension of the process.
#[derive(Default)]
struct Shortages(Mutex<BTreeMap<(String, String), SlotShortage>>);

/// The current shortages.
pub(crate) fn all(process: &Process) -> Vec<SlotShortage> {
    lock(&process.extension::<Shortages>().0).values().cloned().collect()
}

/// The shortage of one name in one backend. Dropping this withdraws it.
pub(super) struct ShortageReport {
    process: Arc<Process>,
    current: Option<SlotShortage>,
}

impl ShortageReport {
    pub(super) fn new(process: &Arc<Process>) -> Self {
        Self { process: Arc::clone(process), current: None }
    }

    /// Publishes the shortage, if there is one. Each change is logged once.
    pub(super) fn update(
        &mut self,
        generation: &Generation,
        proxy: &ProxyState,
        name: &str,
        instances: usize,
        slots: usize,
    ) {
        let backend = &*proxy.config.name;
        let shortage = (instances > slots).then(|| SlotShortage {
            backend: backend.to_owned(),
            name: name.to_owned(),
            instances,
            slots,
        });
        if shortage == self.current {
            return;
        }
        if let Some(it) = &shortage {
            let text = format!("Backend {backend}: {}: {}; {}.", it.what(), it.why(), it.remedy());
            log_event(generation, proxy, level::WARNING, &text);
            self.process.events.report(|| control::Record {
                hint: Some(it.remedy()),
                ..event(Severity::Warning, Some(backend), "slots-short", &it.what(), Some(it.why()))
            });
        } else {
            let text = format!("server-template no longer lacks slots for {name}");
            log_event(generation, proxy, level::NOTICE, &format!("Backend {backend}: {text}."));
            let record = || event(Severity::Info, Some(backend), "slots-enough", &text, None);
            self.process.events.report(record);
        }
        self.publish(shortage);
    }

    fn publish(&mut self, shortage: Option<SlotShortage>) {
        let key = |it: &SlotShortage| (it.backend.clone(), it.name.clone());
        let mut all = lock(&self.process.extension::<Shortages>().0);
        if let Some(old) = &self.current {
            all.remove(&key(old));
        }
        all.extend(shortage.iter().map(|it| (key(it), it.clone())));
        self.current = shortage;
    }
}

impl Drop for ShortageReport {
    fn drop(&mut self) {
        self.publish(None);
    }
}
