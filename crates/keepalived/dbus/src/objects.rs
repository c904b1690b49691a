//! The objects, properties and methods on the bus, compatible with Keepalived's. No I/O.

use std::collections::{BTreeSet, HashMap};

use control::Record;
use control::api::RouterRequest;
use control::snapshot::{Snapshot, State};
use control::supervisor::{Dump, Options};
use keepalived_conf::model::global::Dbus;
use zbus::Variant;
use zbus::fdo::Error;

/// The path prefix of all objects.
const ROOT: &str = "/org/keepalived/Vrrp1";
/// The interface of the daemon's object.
pub(crate) const DAEMON: &str = "org.keepalived.Vrrp1.Vrrp";
/// The interface of an instance's object.
pub(crate) const INSTANCE: &str = "org.keepalived.Vrrp1.Instance";

/// A virtual router on the bus.
#[derive(Debug)]
struct Router {
    name: String,
    path: String,
    state: State,
    /// Number of the last record that `state` includes.
    seen: u64,
}

/// A router's object path and its new state.
pub(crate) type Change = (String, State);

/// All objects.
#[derive(Debug, Default)]
pub(crate) struct Objects {
    /// [`ROOT`], with namespace and instance name.
    root: String,
    /// The path element for an instance without an interface.
    no_interface: String,
    routers: Vec<Router>,
    /// The record number and state of the last event for each name. An event may arrive before an older snapshot.
    latest_events: HashMap<String, (u64, State)>,
}

/// A method call.
#[derive(Debug, Default)]
pub(crate) struct Call<'a> {
    pub(crate) path: &'a str,
    /// Optional for callers.
    pub(crate) interface: Option<&'a str>,
    pub(crate) method: &'a str,
    /// The arguments, as far as they are strings.
    pub(crate) arguments: Vec<&'a str>,
}

/// The reply to a call, or the action that it requests.
#[derive(Debug, PartialEq)]
pub(crate) enum CallResult {
    Nothing,
    Text(String),
    Value(Variant<'static>),
    Values(HashMap<&'static str, Variant<'static>>),
    Command(RouterRequest),
    Reload,
}

/// An object, or an ancestor path of objects.
enum PathTarget<'a> {
    Intermediate,
    Daemon,
    Router(&'a Router),
}

impl Objects {
    /// Sets the names that the configuration and the command line choose.
    pub(crate) fn configure(&mut self, settings: &Dbus, options: &Options) {
        let names = [&options.namespace, &options.instance_name].into_iter().flatten();
        self.root = names.fold(ROOT.to_owned(), |root, name| root + "/" + &element(name));
        self.no_interface = element(settings.no_interface_name.as_deref().unwrap_or("none"));
    }

    /// The path of the daemon's object.
    pub(crate) fn daemon(&self) -> String {
        format!("{}/Vrrp", self.root)
    }

    /// Loads the instances of the active configuration. Returns the changes.
    pub(crate) fn load(&mut self, snapshot: &Snapshot) -> Vec<Change> {
        // One number for all routers: when a reload reassigns names, a router may be left without a history.
        let records = snapshot.instances.iter().filter_map(|it| it.history.last());
        let seen = records.map(|record| record.seq).max().unwrap_or(0);
        let mut routers = Vec::new();
        for it in &snapshot.instances {
            let interface = it.interface.as_deref().map_or(self.no_interface.clone(), element);
            let path =
                format!("{}/Instance/{interface}/{}/IPv{}", self.root, it.vrid, it.ip_version);
            let newer = self.latest_events.get(&it.name).copied().filter(|(seq, _)| *seq > seen);
            let (seen, state) = newer.unwrap_or((seen, it.state));
            routers.push(Router { name: it.name.clone(), path, state, seen });
        }
        self.latest_events.retain(|name, _| routers.iter().any(|it| it.name == *name));
        let before = std::mem::replace(&mut self.routers, routers);
        let known = |path: &str| before.iter().find(|router| router.path == path);
        let is_new = |it: &&Router| known(&it.path).map_or(State::Init, |it| it.state) != it.state;
        self.routers.iter().filter(is_new).map(|it| (it.path.clone(), it.state)).collect()
    }

    /// Applies an event of the failover role. Returns the change, if any.
    pub(crate) fn handle_event(&mut self, record: &Record) -> Option<Change> {
        // A sync group may have the name of an instance.
        if record.kind != "transition" {
            return None;
        }
        let (name, to) = (record.subject.as_deref()?, record.to.as_deref()?);
        let states = [State::Init, State::Backup, State::Master, State::Fault];
        let state = states.into_iter().find(|state| state.word() == to)?;
        self.latest_events.insert(name.to_owned(), (record.seq, state));
        let mut routers = self.routers.iter_mut();
        let router = routers.find(|it| it.name == name && it.seen < record.seq)?;
        router.seen = record.seq;
        let is_new = std::mem::replace(&mut router.state, state) != state;
        is_new.then(|| (router.path.clone(), state))
    }

    /// The state of every instance.
    pub(crate) fn states(&self) -> Vec<Change> {
        self.routers.iter().map(|it| (it.path.clone(), it.state)).collect()
    }

    /// The daemon stops: no instance has a state any more. Returns what has changed.
    pub(crate) fn end(&mut self) -> Vec<Change> {
        let routers = self.routers.iter_mut().filter(|it| it.state != State::Init);
        routers
            .map(|router| {
                router.state = State::Init;
                (router.path.clone(), State::Init)
            })
            .collect()
    }

    /// Handles a method call.
    ///
    /// # Errors
    /// There is no such object, interface, method or property.
    pub(crate) fn handle_call(&self, call: &Call<'_>) -> Result<CallResult, Error> {
        let target = self.resolve_path(call.path)?;
        let own = match target {
            PathTarget::Intermediate => None,
            PathTarget::Daemon => Some(DAEMON),
            PathTarget::Router(_) => Some(INSTANCE),
        };
        let is_interface = |interface| call.interface.is_none_or(|it| it == interface);
        let instance = |router: &Router| router.name.clone();
        match (call.method, &target) {
            ("Introspect", _) if is_interface("org.freedesktop.DBus.Introspectable") => {
                return Ok(CallResult::Text(self.description(call.path, &target)));
            }
            ("Get" | "GetAll" | "Set", PathTarget::Daemon | PathTarget::Router(_))
                if is_interface("org.freedesktop.DBus.Properties") =>
            {
                return properties(call, &target, own);
            }
            ("PrintData", PathTarget::Daemon) if is_interface(DAEMON) => {
                return Ok(dump(Dump::Data));
            }
            ("PrintStats", PathTarget::Daemon) if is_interface(DAEMON) => {
                return Ok(dump(Dump::Stats));
            }
            ("PrintStatsClear", PathTarget::Daemon) if is_interface(DAEMON) => {
                return Ok(dump(Dump::StatsAndClear));
            }
            ("ReloadConfig", PathTarget::Daemon) if is_interface(DAEMON) => {
                return Ok(CallResult::Reload);
            }
            ("SendGarp", PathTarget::Router(router)) if is_interface(INSTANCE) => {
                return Ok(CallResult::Command(RouterRequest::Announce {
                    instance: instance(router),
                }));
            }
            _ => {}
        }
        Err(match call.interface {
            Some(interface) if own != Some(interface) && !is_standard(interface) => {
                Error::UnknownInterface(format!("{} has no interface {interface}", call.path))
            }
            _ => Error::UnknownMethod(format!("{} has no method {}", call.path, call.method)),
        })
    }

    fn paths(&self) -> impl Iterator<Item = String> {
        self.routers.iter().map(|it| it.path.clone()).chain([self.daemon()])
    }

    fn resolve_path(&self, path: &str) -> Result<PathTarget<'_>, Error> {
        if path == self.daemon() {
            return Ok(PathTarget::Daemon);
        }
        if let Some(router) = self.routers.iter().find(|it| it.path == path) {
            return Ok(PathTarget::Router(router));
        }
        if self.paths().any(|it| below(&it, path).is_some()) {
            return Ok(PathTarget::Intermediate);
        }
        Err(Error::UnknownObject(format!("there is no object {path}")))
    }

    /// The reply to `Introspect`.
    fn description(&self, path: &str, target: &PathTarget<'_>) -> String {
        let mut text = String::from(HEAD);
        match target {
            PathTarget::Intermediate => {}
            PathTarget::Daemon => text.push_str(&[STANDARD, DAEMON_DESCRIPTION].concat()),
            PathTarget::Router(_) => text.push_str(&[STANDARD, INSTANCE_DESCRIPTION].concat()),
        }
        let children = self.paths().filter_map(|it| {
            let rest = below(&it, path)?;
            rest.split('/').next().map(str::to_owned)
        });
        for child in children.collect::<BTreeSet<_>>() {
            text.push_str(&format!("  <node name=\"{child}\"/>\n"));
        }
        text + "</node>\n"
    }
}

/// The remainder of `it` after its ancestor `path`.
fn below<'a>(it: &'a str, path: &str) -> Option<&'a str> {
    it.strip_prefix(path.trim_end_matches('/'))?.strip_prefix('/')
}

/// Converts a name to a path element, in which only a few characters are valid.
fn element(name: &str) -> String {
    let valid = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
    if name.is_empty() { "_".to_owned() } else { name.chars().map(valid).collect() }
}

fn is_standard(interface: &str) -> bool {
    interface.starts_with("org.freedesktop.DBus.")
}

fn dump(what: Dump) -> CallResult {
    CallResult::Command(RouterRequest::Dump { what })
}

/// A state as a number, and as Keepalived writes it.
pub(crate) const fn number(state: State) -> (u32, &'static str) {
    match state {
        State::Init => (0, "Init"),
        State::Backup => (1, "Backup"),
        State::Master => (2, "Master"),
        State::Fault => (3, "Fault"),
    }
}

/// The properties of an instance. `Name` is a struct with one string, although the introspection data declares a
/// string: Keepalived sends it that way, and its clients expect that.
fn values(router: &Router) -> HashMap<&'static str, Variant<'static>> {
    HashMap::from([
        ("Name", Variant::from((router.name.clone(),))),
        ("State", Variant::from(number(router.state))),
    ])
}

fn properties(
    call: &Call<'_>,
    target: &PathTarget<'_>,
    own: Option<&str>,
) -> Result<CallResult, Error> {
    let Some(interface) = call.arguments.first() else {
        return Err(Error::InvalidArgs(format!("{} needs the name of an interface", call.method)));
    };
    if own != Some(interface) && !is_standard(interface) {
        let text = format!("{} has no interface {interface}", call.path);
        return Err(Error::UnknownInterface(text));
    }
    let mut values = match target {
        PathTarget::Router(router) if own == Some(interface) => values(router),
        _ => HashMap::new(),
    };
    let name = call.arguments.get(1).copied().unwrap_or_default();
    match (call.method, values.remove(name)) {
        ("GetAll", None) => Ok(CallResult::Values(values)),
        ("Get", Some(value)) => Ok(CallResult::Value(value)),
        ("Set", Some(_)) => Err(Error::PropertyReadOnly(format!("{name} cannot be set"))),
        _ => Err(Error::UnknownProperty(format!("{interface} has no property {name}"))),
    }
}

const HEAD: &str = r#"<!DOCTYPE node PUBLIC "-//freedesktop//DTD D-BUS Object Introspection 1.0//EN"
 "http://www.freedesktop.org/standards/dbus/1.0/introspect.dtd">
<node>
"#;

const STANDARD: &str = r#"  <interface name="org.freedesktop.DBus.Introspectable">
    <method name="Introspect"><arg name="xml_data" type="s" direction="out"/></method>
  </interface>
  <interface name="org.freedesktop.DBus.Peer">
    <method name="Ping"/>
    <method name="GetMachineId"><arg name="machine_uuid" type="s" direction="out"/></method>
  </interface>
  <interface name="org.freedesktop.DBus.Properties">
    <method name="Get">
      <arg name="interface_name" type="s" direction="in"/>
      <arg name="property_name" type="s" direction="in"/>
      <arg name="value" type="v" direction="out"/>
    </method>
    <method name="GetAll">
      <arg name="interface_name" type="s" direction="in"/>
      <arg name="properties" type="a{sv}" direction="out"/>
    </method>
    <method name="Set">
      <arg name="interface_name" type="s" direction="in"/>
      <arg name="property_name" type="s" direction="in"/>
      <arg name="value" type="v" direction="in"/>
    </method>
    <signal name="PropertiesChanged">
      <arg name="interface_name" type="s"/>
      <arg name="changed_properties" type="a{sv}"/>
      <arg name="invalidated_properties" type="as"/>
    </signal>
  </interface>
"#;

const DAEMON_DESCRIPTION: &str = r#"  <interface name="org.keepalived.Vrrp1.Vrrp">
    <method name="PrintData"/>
    <method name="PrintStats"/>
    <method name="PrintStatsClear"/>
    <method name="ReloadConfig"/>
    <signal name="VrrpStarted"/>
    <signal name="VrrpReloaded"/>
    <signal name="VrrpStopped"/>
  </interface>
"#;

const INSTANCE_DESCRIPTION: &str = r#"  <interface name="org.keepalived.Vrrp1.Instance">
    <method name="SendGarp"/>
    <signal name="VrrpStatusChange"><arg name="status" type="u"/></signal>
    <property name="Name" type="s" access="read"/>
    <property name="State" type="(us)" access="read"/>
  </interface>
"#;

#[cfg(test)]
mod tests {
    use control::snapshot::Instance;
    use control::{Severity, Timestamp};

    use super::*;

    fn event(subject: &str, seq: u64, to: State) -> Record {
        Record {
            seq,
            time: Timestamp::default(),
            severity: Severity::Info,
            subject: Some(subject.to_owned()),
            kind: "transition".to_owned(),
            from: None,
            to: Some(to.word().to_owned()),
            message: String::new(),
            cause: None,
            hint: None,
        }
    }

    /// A snapshot of the instances A and B, whose last events have the number 7.
    fn snapshot(a: State) -> Snapshot {
        let instance = |name: &str, interface: Option<&str>, state| Instance {
            name: name.to_owned(),
            interface: interface.map(str::to_owned),
            ip_version: 4,
            vrid: 51,
            state,
            history: vec![event(name, 7, state)],
            ..Instance::default()
        };
        let instances = vec![instance("A", Some("bond-0.10"), a), instance("B", None, State::Init)];
        Snapshot { instances, ..Snapshot::default() }
    }

    fn objects() -> Objects {
        let mut objects = Objects::default();
        let options = Options { namespace: Some("net-1".into()), ..Options::default() };
        objects.configure(&Dbus::default(), &options);
        objects
    }

    const A: &str = "/org/keepalived/Vrrp1/net_1/Instance/bond_0_10/51/IPv4";

    #[test]
    fn introspection_reaches_every_object_from_the_root() {
        let mut objects = objects();
        objects.load(&snapshot(State::Backup));
        let (mut found, mut open) = (Vec::new(), vec!["/".to_owned()]);
        while let Some(path) = open.pop() {
            let call = Call { path: &path, method: "Introspect", ..Call::default() };
            let Ok(CallResult::Text(text)) = objects.handle_call(&call) else { panic!("{path}") };
            let names = text.split("<node name=\"").skip(1).filter_map(|it| it.split('"').next());
            open.extend(names.map(|name| format!("{}/{name}", path.trim_end_matches('/'))));
            if text.contains("org.keepalived") {
                found.push(path);
            }
        }
        found.sort();
        let b = "/org/keepalived/Vrrp1/net_1/Instance/none/51/IPv4";
        assert_eq!(found, [A, b, "/org/keepalived/Vrrp1/net_1/Vrrp"]);
    }

    #[test]
    fn every_change_is_reported_once() {
        let mut objects = objects();
        assert_eq!(objects.load(&snapshot(State::Backup)), [(A.to_owned(), State::Backup)]);
        assert!(objects.load(&snapshot(State::Backup)).is_empty());
        // The snapshot already includes this event.
        assert_eq!(objects.handle_event(&event("A", 7, State::Fault)), None);
        assert_eq!(
            objects.handle_event(&event("A", 8, State::Master)),
            Some((A.to_owned(), State::Master))
        );
        assert_eq!(objects.handle_event(&event("A", 9, State::Master)), None);
        assert_eq!(objects.handle_event(&event("C", 9, State::Master)), None);
        let mut later = snapshot(State::Fault);
        later.instances[0].history.push(event("A", 10, State::Fault));
        assert_eq!(objects.load(&later), [(A.to_owned(), State::Fault)]);
        assert_eq!(objects.end(), [(A.to_owned(), State::Init)]);
    }

    #[test]
    fn a_snapshot_does_not_undo_a_later_event() {
        let mut objects = objects();
        // A reload has added the instance.
        assert_eq!(objects.handle_event(&event("A", 8, State::Backup)), None);
        assert_eq!(objects.load(&snapshot(State::Init)), [(A.to_owned(), State::Backup)]);
        assert!(objects.handle_event(&event("A", 9, State::Master)).is_some());
        assert!(objects.load(&snapshot(State::Backup)).is_empty());
        assert_eq!(objects.states()[0], (A.to_owned(), State::Master));
    }

    #[test]
    fn reassigned_name_does_not_keep_its_old_state() {
        let mut objects = objects();
        objects.handle_event(&event("A", 6, State::Fault));
        // A reload has given that name to another router, without its history.
        let mut renamed = snapshot(State::Master);
        renamed.instances[0].history.clear();
        assert_eq!(objects.load(&renamed), [(A.to_owned(), State::Master)]);
        let of_group = Record { kind: "group-transition".into(), ..event("A", 8, State::Fault) };
        assert_eq!(objects.handle_event(&of_group), None);
    }

    #[test]
    fn a_method_belongs_to_its_object_and_interface() {
        let mut objects = objects();
        objects.load(&snapshot(State::Master));
        let call = |path, interface, method| {
            objects.handle_call(&Call { path, interface, method, arguments: Vec::new() })
        };
        let announce = CallResult::Command(RouterRequest::Announce { instance: "A".into() });
        assert_eq!(call(A, Some(INSTANCE), "SendGarp"), Ok(announce));
        assert!(matches!(call(A, Some(DAEMON), "SendGarp"), Err(Error::UnknownInterface(_))));
        assert!(matches!(call(A, None, "ReloadConfig"), Err(Error::UnknownMethod(_))));
        // Interfaces that the bus policy opens to all users must not give access to other methods.
        let properties = Some("org.freedesktop.DBus.Properties");
        assert!(matches!(call(A, properties, "SendGarp"), Err(Error::UnknownMethod(_))));
        assert!(matches!(call("/org/other", None, "Introspect"), Err(Error::UnknownObject(_))));
    }
}
