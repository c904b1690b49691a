//! Polls drivers for the link state every second (`linkbeat_interfaces`, `linkbeat_use_polling`), because some
//! never report a lost link. A driver can be slow, so a separate thread polls.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use keepalived_conf::model::Model;
use keepalived_conf::model::interfaces::LinkbeatMethod;
use sys::event_loop::Waker;
use sys::link_state::{Method, has_link};
use sys::queue;

/// The polling interval, as in Keepalived.
const PERIOD: Duration = Duration::from_secs(1);

/// Interfaces, and the method for polling their drivers.
type Polled = BTreeMap<String, Option<Method>>;

/// Interfaces whose link state has changed since the last poll, with the new state.
type Changes = Vec<(String, bool)>;

/// The link states that drivers report.
#[derive(Debug, Default)]
pub(super) struct Linkbeat {
    polled: Polled,
    thread: Option<Thread>,
    without_link: HashSet<String>,
}

/// The polling thread, which ends when this is dropped.
#[derive(Debug)]
struct Thread {
    /// Sends the interfaces to poll.
    lists: Sender<Polled>,
    reports: queue::Receiver<Changes>,
}

fn polled(model: &Model) -> Polled {
    let mut polled = Polled::new();
    if model.global.linkbeat_polling {
        polled.extend(model.interfaces().into_iter().map(|name| (name.to_owned(), None)));
    }
    let own =
        model.vrrp.iter().filter(|it| it.linkbeat_polling).filter_map(|it| it.interface.as_ref());
    polled.extend(own.map(|name| (name.text.clone(), None)));
    polled.extend(model.global.linkbeat.iter().map(|it| {
        let method = it.method.map(|method| match method {
            LinkbeatMethod::Mii => Method::Mii,
            LinkbeatMethod::Ethtool => Method::Ethtool,
            LinkbeatMethod::Ioctl => Method::Flags,
        });
        (it.interface.text.clone(), method)
    }));
    polled
}

/// The thread's loop: reports interfaces that lose or regain their link.
fn poll(
    lists: &Receiver<Polled>,
    mut without_link: HashSet<String>,
    period: Duration,
    has_link: impl Fn(&str, Option<Method>) -> io::Result<bool>,
    report: impl Fn(Changes),
) {
    let mut polled = Polled::new();
    loop {
        match lists.recv_timeout(period) {
            Ok(list) => {
                without_link.retain(|name| list.contains_key(name));
                polled = list;
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let mut changes = Changes::new();
        for (name, method) in &polled {
            // Netlink reports missing interfaces.
            let is_linked = has_link(name, *method).unwrap_or(true);
            let has_changed = if is_linked {
                without_link.remove(name)
            } else {
                without_link.insert(name.clone())
            };
            if has_changed {
                changes.push((name.clone(), is_linked));
            }
        }
        if !changes.is_empty() {
            report(changes);
        }
    }
}

impl Linkbeat {
    /// An interface that was down in an earlier process counts as down until its driver reports a link: the kernel may
    /// have shown it as running all the time.
    pub(super) fn resume(model: &Model, was_down: impl Fn(&str) -> bool) -> Self {
        let without_link = polled(model).into_keys().filter(|name| was_down(name)).collect();
        Self { without_link, ..Self::default() }
    }

    /// Whether the driver reports no link.
    pub(super) fn is_lost(&self, name: &str) -> bool {
        self.without_link.contains(name)
    }

    /// Starts, updates or stops the thread for a configuration.
    pub(super) fn configure(&mut self, model: &Model, waker: Waker) {
        let polled = polled(model);
        if polled == self.polled {
            return;
        }
        self.polled.clone_from(&polled);
        self.without_link.retain(|name| polled.contains_key(name));
        if polled.is_empty() {
            self.thread = None;
            return;
        }
        if let Some(thread) = &self.thread {
            let _ = thread.lists.send(polled);
            return;
        }
        let (lists, list) = channel();
        let (sender, reports) = queue::channel();
        let report = move |changes| {
            let _ = sender.send(changes);
            waker.wake();
        };
        let without_link = self.without_link.clone();
        let work = move || poll(&list, without_link, PERIOD, has_link, report);
        match std::thread::Builder::new().name("linkbeat".into()).spawn(work) {
            Ok(_) => {
                let _ = lists.send(polled);
                self.thread = Some(Thread { lists, reports });
            }
            Err(error) => {
                log::error!("cannot poll drivers for the link state: {error}");
                self.without_link.clear();
            }
        }
    }

    /// Applies the thread's next report, and returns the interfaces that have changed.
    pub(super) fn next_report(&mut self) -> Option<Vec<String>> {
        let mut changes = self.thread.as_ref()?.reports.try_recv().ok()?;
        changes.retain(|(name, _)| self.polled.contains_key(name));
        for (name, is_linked) in &changes {
            if *is_linked {
                self.without_link.remove(name);
            } else {
                self.without_link.insert(name.clone());
            }
        }
        Some(changes.into_iter().map(|(name, _)| name).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use keepalived_conf::lower::{BuiltinNames, lower};

    use super::*;

    fn model(global: &str, instance: &str) -> Model {
        let text = format!(
            "{global}\nvrrp_instance A {{\n interface eth0\n virtual_router_id 51\n{instance}
 virtual_ipaddress {{\n 198.51.100.100\n 203.0.113.100 dev eth1\n }}\n}}\n"
        );
        let loaded = keepalived_conf::load_text(&text, &keepalived_conf::Options::default());
        lower(&loaded.tree, &BuiltinNames).model
    }

    fn polled_by(global: &str, instance: &str) -> Vec<(String, Option<Method>)> {
        polled(&model(global, instance)).into_iter().collect()
    }

    #[test]
    fn configuration_selects_the_polled_interfaces() {
        let any = |names: &[&str]| -> Vec<_> {
            names.iter().map(|name| ((*name).to_owned(), None)).collect()
        };
        assert_eq!(polled_by("", ""), []);
        assert_eq!(polled_by("", " linkbeat_use_polling"), any(&["eth0"]));
        assert_eq!(polled_by("linkbeat_use_polling", ""), any(&["eth0", "eth1"]));
        let list = "linkbeat_interfaces {\n eth1 ETHTOOL\n eth2 IOCTL\n eth3\n}";
        let methods = [Some(Method::Ethtool), Some(Method::Flags), None];
        let expected: Vec<_> =
            ["eth1", "eth2", "eth3"].map(str::to_owned).into_iter().zip(methods).collect();
        assert_eq!(polled_by(list, ""), expected);
    }

    #[test]
    fn link_that_was_down_before_an_upgrade_stays_down_until_polled() {
        let model = model("", " linkbeat_use_polling");
        let resumed = Linkbeat::resume(&model, |_| true);
        assert!(resumed.is_lost("eth0"));
        assert!(!resumed.is_lost("eth1"), "eth1 is not polled");
        let (lists, list) = channel();
        lists.send(polled(&model)).unwrap();
        drop(lists);
        let reports = Mutex::new(Vec::new());
        let report = |changes: Changes| reports.lock().unwrap().extend(changes);
        poll(&list, resumed.without_link, PERIOD, |_, _| Ok(true), report);
        assert_eq!(*reports.lock().unwrap(), [("eth0".to_owned(), true)]);
    }

    #[test]
    fn changes_are_reported_once() {
        // The successive results for eth0; eth1 does not exist.
        let results = Mutex::new(vec![true, true, false, false, true].into_iter());
        let (lists, list) = channel();
        lists.send(Polled::from([("eth0".to_owned(), None), ("eth1".to_owned(), None)])).unwrap();
        let lists = Mutex::new(Some(lists));
        let reports = Mutex::new(Vec::new());
        let has_link = |name: &str, _| {
            if name == "eth1" {
                return Err(io::ErrorKind::NotFound.into());
            }
            let result = results.lock().unwrap().next();
            if result.is_none() {
                // Stop the thread.
                lists.lock().unwrap().take();
            }
            Ok(result.unwrap_or(true))
        };
        let report = |changes: Changes| reports.lock().unwrap().extend(changes);
        poll(&list, HashSet::new(), Duration::from_millis(1), has_link, report);
        let expected = [("eth0".to_owned(), false), ("eth0".to_owned(), true)];
        assert_eq!(*reports.lock().unwrap(), expected);
    }
}
