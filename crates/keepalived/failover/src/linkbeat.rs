//! Polls drivers for the link state every second (`linkbeat_interfaces`, `linkbeat_use_polling`), because some
//! never report a lost link. A driver can be slow, so a separate thread polls.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use keepalived_conf::model::Model;
use keepalived_conf::model::interfaces::LinkbeatMethod;
use sys::link_state::{Method, has_link};
use sys::queue;

use crate::role::Role;

/// The polling interval, as in Keepalived.
const PERIOD: Duration = Duration::from_secs(1);

/// Interfaces, and the method for polling their drivers.
type Asked = BTreeMap<String, Option<Method>>;

/// Interfaces whose link state has changed since the last poll, with the new state.
type News = Vec<(String, bool)>;

/// The link states that drivers report.
#[derive(Debug, Default)]
pub(crate) struct Linkbeat {
    asked: Asked,
    thread: Option<Thread>,
    without_link: HashSet<String>,
}

/// The polling thread, which ends when this is dropped.
#[derive(Debug)]
struct Thread {
    /// Sends the interfaces to poll.
    lists: Sender<Asked>,
    told: queue::Receiver<News>,
}

/// The interfaces that a configuration wants polled.
fn asked(model: &Model) -> Asked {
    let mut asked = Asked::new();
    if model.global.linkbeat_polling {
        asked.extend(model.interfaces().into_iter().map(|name| (name.to_owned(), None)));
    }
    let own =
        model.vrrp.iter().filter(|it| it.linkbeat_polling).filter_map(|it| it.interface.as_ref());
    asked.extend(own.map(|name| (name.text.clone(), None)));
    asked.extend(model.global.linkbeat.iter().map(|it| {
        let method = it.method.map(|method| match method {
            LinkbeatMethod::Mii => Method::Mii,
            LinkbeatMethod::Ethtool => Method::Ethtool,
            LinkbeatMethod::Ioctl => Method::Flags,
        });
        (it.interface.text.clone(), method)
    }));
    asked
}

/// The thread's loop: reports interfaces that lose or regain their link.
fn ask(
    lists: &Receiver<Asked>,
    mut without_link: HashSet<String>,
    period: Duration,
    has_link: impl Fn(&str, Option<Method>) -> io::Result<bool>,
    tell: impl Fn(News),
) {
    let mut asked = Asked::new();
    loop {
        match lists.recv_timeout(period) {
            Ok(list) => {
                without_link.retain(|name| list.contains_key(name));
                asked = list;
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let mut news = News::new();
        for (name, method) in &asked {
            // Netlink reports missing interfaces.
            let is_linked = has_link(name, *method).unwrap_or(true);
            let is_news = if is_linked {
                without_link.remove(name)
            } else {
                without_link.insert(name.clone())
            };
            if is_news {
                news.push((name.clone(), is_linked));
            }
        }
        if !news.is_empty() {
            tell(news);
        }
    }
}

impl Linkbeat {
    /// An interface that was down in an earlier process counts as down until its driver reports a link: the kernel may
    /// have shown it as running all the time.
    pub(crate) fn recall(model: &Model, was_down: impl Fn(&str) -> bool) -> Self {
        let without_link = asked(model).into_keys().filter(|name| was_down(name)).collect();
        Self { without_link, ..Self::default() }
    }

    /// Whether the driver reports no link.
    pub(crate) fn is_lost(&self, name: &str) -> bool {
        self.without_link.contains(name)
    }
}

impl Role {
    /// Has the drivers asked that the configuration names.
    pub(crate) fn ask_for_links(&mut self) {
        let asked = asked(&self.model);
        if asked == self.linkbeat.asked {
            return;
        }
        self.linkbeat.asked.clone_from(&asked);
        self.linkbeat.without_link.retain(|name| asked.contains_key(name));
        if asked.is_empty() {
            self.linkbeat.thread = None;
            return;
        }
        if let Some(thread) = &self.linkbeat.thread {
            let _ = thread.lists.send(asked);
            return;
        }
        let (lists, list) = channel();
        let (news, told) = queue::channel();
        let waker = self.events.waker();
        let tell = move |round| {
            let _ = news.send(round);
            waker.wake();
        };
        let without_link = self.linkbeat.without_link.clone();
        let work = move || ask(&list, without_link, PERIOD, has_link, tell);
        match std::thread::Builder::new().name("linkbeat".into()).spawn(work) {
            Ok(_) => {
                let _ = lists.send(asked);
                self.linkbeat.thread = Some(Thread { lists, told });
            }
            Err(error) => {
                log::error!("cannot poll drivers for the link state: {error}");
                self.linkbeat.without_link.clear();
            }
        }
    }

    /// Takes what the drivers have said.
    pub(crate) fn links_were_told(&mut self) {
        let Some(thread) = &self.linkbeat.thread else { return };
        for news in thread.told.try_iter().collect::<Vec<_>>() {
            let mut names = Vec::new();
            for (name, is_linked) in news {
                if !self.linkbeat.asked.contains_key(&name) {
                    continue;
                }
                if is_linked {
                    self.linkbeat.without_link.remove(&name);
                } else {
                    self.linkbeat.without_link.insert(name.clone());
                }
                names.push(name);
            }
            self.feed_links(&names);
        }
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

    fn asked_by(global: &str, instance: &str) -> Vec<(String, Option<Method>)> {
        asked(&model(global, instance)).into_iter().collect()
    }

    #[test]
    fn drivers_are_asked_where_the_configuration_says_so() {
        let any = |names: &[&str]| -> Vec<_> {
            names.iter().map(|name| ((*name).to_owned(), None)).collect()
        };
        assert_eq!(asked_by("", ""), []);
        assert_eq!(asked_by("", " linkbeat_use_polling"), any(&["eth0"]));
        assert_eq!(asked_by("linkbeat_use_polling", ""), any(&["eth0", "eth1"]));
        let list = "linkbeat_interfaces {\n eth1 ETHTOOL\n eth2 IOCTL\n eth3\n}";
        let methods = [Some(Method::Ethtool), Some(Method::Flags), None];
        let expected: Vec<_> =
            ["eth1", "eth2", "eth3"].map(str::to_owned).into_iter().zip(methods).collect();
        assert_eq!(asked_by(list, ""), expected);
    }

    #[test]
    fn a_link_that_was_down_before_an_upgrade_is_lost_until_its_driver_has_it() {
        let model = model("", " linkbeat_use_polling");
        let recalled = Linkbeat::recall(&model, |_| true);
        assert!(recalled.is_lost("eth0"));
        assert!(!recalled.is_lost("eth1"), "eth1 is not polled");
        let (lists, list) = channel();
        lists.send(asked(&model)).unwrap();
        drop(lists);
        let told = Mutex::new(Vec::new());
        let tell = |news: News| told.lock().unwrap().extend(news);
        ask(&list, recalled.without_link, PERIOD, |_, _| Ok(true), tell);
        assert_eq!(*told.lock().unwrap(), [("eth0".to_owned(), true)]);
    }

    #[test]
    fn changes_are_told_once() {
        // The successive results for eth0; eth1 does not exist.
        let answers = Mutex::new(vec![true, true, false, false, true].into_iter());
        let (lists, list) = channel();
        lists.send(Asked::from([("eth0".to_owned(), None), ("eth1".to_owned(), None)])).unwrap();
        let lists = Mutex::new(Some(lists));
        let told = Mutex::new(Vec::new());
        let has_link = |name: &str, _| {
            if name == "eth1" {
                return Err(io::ErrorKind::NotFound.into());
            }
            let answer = answers.lock().unwrap().next();
            if answer.is_none() {
                // Stop the thread.
                lists.lock().unwrap().take();
            }
            Ok(answer.unwrap_or(true))
        };
        let tell = |news: News| told.lock().unwrap().extend(news);
        ask(&list, HashSet::new(), Duration::from_millis(1), has_link, tell);
        let expected = [("eth0".to_owned(), false), ("eth0".to_owned(), true)];
        assert_eq!(*told.lock().unwrap(), expected);
    }
}
