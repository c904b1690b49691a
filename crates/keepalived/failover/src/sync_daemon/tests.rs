//! Tests of the sync daemons against an in-memory IPVS, and of their settings.

use std::cell::RefCell;
use std::rc::Rc;

use netlink::KernelError;
use netlink::ipvs::{DestinationState, FakeIpvs, ServiceKey, ServiceState, Timeouts};

use super::*;

/// One IPVS that can be opened repeatedly.
#[derive(Clone, Default)]
struct Shared(Rc<RefCell<FakeIpvs>>);

impl IpvsKernel for Shared {
    fn apply(&mut self, requests: &[Request]) -> Vec<Result<(), KernelError>> {
        self.0.borrow_mut().apply(requests)
    }

    fn services(&mut self) -> Result<Vec<ServiceState>, KernelError> {
        self.0.borrow_mut().services()
    }

    fn service(&mut self, key: &ServiceKey) -> Result<Option<ServiceState>, KernelError> {
        self.0.borrow_mut().service(key)
    }

    fn destinations(&mut self, key: &ServiceKey) -> Result<Vec<DestinationState>, KernelError> {
        self.0.borrow_mut().destinations(key)
    }

    fn timeouts(&mut self) -> Result<Timeouts, KernelError> {
        self.0.borrow_mut().timeouts()
    }

    fn daemons(&mut self) -> Result<Vec<SyncDaemon>, KernelError> {
        self.0.borrow_mut().daemons()
    }

    fn interface_index(&mut self, name: &str) -> Option<u32> {
        self.0.borrow_mut().interface_index(name)
    }
}

impl Shared {
    fn roles(&self) -> Vec<SyncRole> {
        let daemons = self.0.borrow_mut().daemons().unwrap();
        daemons.into_iter().map(|daemon| daemon.role).collect()
    }
}

fn model(text: &str) -> Model {
    let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
    keepalived_conf::lower::lower(&loaded.tree, &keepalived_conf::lower::BuiltinNames).model
}

const INSTANCE: &str = "vrrp_instance VI_1 {\n interface eth0\n virtual_router_id 51\n \
                        virtual_ipaddress {\n 198.51.100.9\n }\n}\n";

fn global(words: &str) -> String {
    format!("global_defs {{\n lvs_sync_daemon {words}\n}}\n{INSTANCE}")
}

fn daemon(role: SyncRole) -> SyncDaemon {
    SyncDaemon::new(role, "eth0", 51)
}

#[test]
fn id_defaults_to_the_vrid() {
    let plain = settings(&model(&global("eth0 VI_1"))).unwrap();
    let expected = Settings { instance: "VI_1".into(), master: daemon(SyncRole::Master) };
    assert_eq!(plain, expected);
    let all = settings(&model(&global(
        "eth0 inst VI_1 id 7 maxlen 1000 port 9000 ttl 3 group 224.1.2.3",
    )));
    let expected = SyncDaemon {
        sync_id: 7,
        max_len: Some(1000),
        port: Some(9000),
        ttl: Some(3),
        group: Some([224, 1, 2, 3].into()),
        ..daemon(SyncRole::Master)
    };
    assert_eq!(all.unwrap().master, expected);
}

/// As in Keepalived 2.2.7: in a mixed pair, a backup with another id drops what the master sends.
#[test]
fn legacy_syntax_gets_the_same_ids_as_in_keepalived() {
    let id = |text: &str| settings(&model(text)).unwrap().master.sync_id;
    assert_eq!(id(&global("eth0 VI_1 7")), 7);
    assert_eq!(id(&INSTANCE.replacen('{', "{\n lvs_sync_daemon_interface eth0", 1)), 0);
}

#[test]
fn daemon_without_an_instance_belongs_to_the_balancer() {
    let untied = model(&global("eth0 id 5"));
    assert_eq!(settings(&untied), None);
    // The balancer then runs even without a virtual server.
    assert!(belongs_to_the_balancer(&untied));
    assert!(!belongs_to_the_balancer(&model(&global("eth0 VI_1"))));
    assert_eq!(settings(&model(INSTANCE)), None);
}

#[test]
fn daemon_sends_as_master_and_receives_otherwise() {
    let kernel = Shared::default();
    let mut reconciler = Reconciler::new(|| Ok(kernel.clone()));
    for role in [SyncRole::Backup, SyncRole::Master, SyncRole::Backup] {
        assert_eq!(reconciler.reconcile(Some(&daemon(role))), Some(CHECK_INTERVAL));
        assert_eq!(kernel.roles(), [role]);
        let requests = kernel.0.borrow().counts().requests;
        assert_eq!(reconciler.reconcile(Some(&daemon(role))), Some(CHECK_INTERVAL));
        assert_eq!(kernel.0.borrow().counts().requests, requests, "it runs undisturbed");
    }
    assert_eq!(reconciler.reconcile(None), None);
    assert_eq!(kernel.roles(), []);
}

#[test]
fn daemon_of_an_earlier_process_is_adopted() {
    let kernel = Shared::default();
    let left = [SyncRole::Master, SyncRole::Backup].map(|role| Request::StartDaemon(daemon(role)));
    kernel.clone().apply(&left);
    let mut reconciler = Reconciler::new(|| Ok(kernel.clone()));
    reconciler.reconcile(Some(&daemon(SyncRole::Master)));
    assert_eq!(kernel.roles(), [SyncRole::Master]);
    assert_eq!(kernel.0.borrow().counts().requests, 3, "the master was not touched");
    // Other settings: it is started again.
    let other = SyncDaemon { sync_id: 9, ..daemon(SyncRole::Master) };
    reconciler.reconcile(Some(&other));
    assert_eq!(kernel.clone().daemons().unwrap()[0].sync_id, 9);
}

#[test]
fn stopped_daemon_is_restarted_at_the_next_check() {
    let kernel = Shared::default();
    let mut reconciler = Reconciler::new(|| Ok(kernel.clone()));
    let wanted = daemon(SyncRole::Backup);
    assert_eq!(reconciler.reconcile(Some(&wanted)), Some(CHECK_INTERVAL));
    kernel.clone().apply(&[Request::StopDaemon(SyncRole::Backup)]);
    assert_eq!(reconciler.reconcile(Some(&wanted)), Some(CHECK_INTERVAL));
    assert_eq!(kernel.roles(), [SyncRole::Backup]);
}

#[test]
fn daemon_is_restarted_when_its_interface_is_recreated() {
    let kernel = Shared::default();
    let mut reconciler = Reconciler::new(|| Ok(kernel.clone()));
    let mut requests_with = |interfaces: &[&str]| {
        kernel.0.borrow_mut().with_interfaces(interfaces.iter().copied());
        let before = kernel.0.borrow().counts().requests;
        assert_eq!(reconciler.reconcile(Some(&daemon(SyncRole::Backup))), Some(CHECK_INTERVAL));
        assert_eq!(kernel.roles(), [SyncRole::Backup]);
        kernel.0.borrow().counts().requests - before
    };
    assert_eq!(requests_with(&["eth0"]), 1);
    assert_eq!(requests_with(&[]), 0);
    assert_eq!(requests_with(&["eth0"]), 3, "both roles are stopped, and one is started");
}

#[test]
fn refusal_is_logged_once_and_retried() {
    let kernel = Shared::default();
    kernel.0.borrow_mut().with_interfaces([]);
    let mut reconciler = Reconciler::new(|| Ok(kernel.clone()));
    assert_eq!(reconciler.reconcile(Some(&daemon(SyncRole::Master))), Some(RETRY));
    let last_error = reconciler.last_error.clone().unwrap();
    let expected = "start master sync daemon on eth0, id 51: No such device\n  \
                    hint: there is no interface eth0";
    assert_eq!(last_error, expected);
    kernel.0.borrow_mut().with_interfaces(["eth0"]);
    assert_eq!(reconciler.reconcile(Some(&daemon(SyncRole::Master))), Some(CHECK_INTERVAL));
    assert_eq!(reconciler.last_error, None);
    assert_eq!(kernel.roles(), [SyncRole::Master]);
}

#[test]
fn a_refusal_is_shown_while_it_lasts() {
    let kernel = Shared::default();
    let mut reconciler = Reconciler::new(|| Ok(kernel.clone()));
    let daemons = SyncDaemons {
        settings: settings(&model(&global("eth0 VI_1"))),
        shared_error: Arc::clone(&reconciler.shared_error),
        ..SyncDaemons::default()
    };
    let refused =
        "lvs_sync_daemon is not running: start master sync daemon on eth0, id 51: No such device";
    for (interface, notice) in [("eth1", Some(refused)), ("eth0", None)] {
        kernel.0.borrow_mut().with_interfaces([interface]);
        let (commands, inbox) = mpsc::channel();
        commands.send(Some(daemon(SyncRole::Master))).unwrap();
        drop(commands);
        reconciler.run(&inbox);
        assert_eq!(daemons.notice().as_deref(), notice);
    }
}

#[test]
fn kernel_without_ipvs_is_reported_and_retried_slowly() {
    let mut reconciler = Reconciler::<FakeIpvs, _>::new(|| Err(OpenError::Missing(None)));
    assert_eq!(reconciler.reconcile(Some(&daemon(SyncRole::Master))), Some(RETRY_MISSING));
    let last_error = reconciler.last_error.clone().unwrap();
    assert!(
        last_error.starts_with("the kernel has no IPVS\n  hint: run `modprobe ip_vs`"),
        "{last_error}"
    );
    assert_eq!(reconciler.reconcile(None), None, "nothing need be stopped");
}

#[test]
fn only_the_latest_command_is_executed() {
    let (commands, inbox) = mpsc::channel();
    let kernel = Shared::default();
    for role in [SyncRole::Backup, SyncRole::Master, SyncRole::Backup, SyncRole::Master] {
        commands.send(Some(daemon(role))).unwrap();
    }
    drop(commands);
    Reconciler::new(|| Ok(kernel.clone())).run(&inbox);
    assert_eq!(kernel.roles(), [SyncRole::Master]);
    assert_eq!(kernel.0.borrow().counts().requests, 1);
}

#[test]
fn failed_stop_is_retried_at_exit() {
    let (commands, inbox) = mpsc::channel();
    let kernel = Shared::default();
    kernel.clone().apply(&[Request::StartDaemon(daemon(SyncRole::Master))]);
    for _ in 0..2 {
        kernel.0.borrow_mut().refuse_next(KernelError::TimedOut);
    }
    commands.send(None).unwrap();
    drop(commands);
    Reconciler::new(|| Ok(kernel.clone())).run(&inbox);
    assert_eq!(kernel.roles(), []);
}

#[test]
fn real_time_exit_waits_for_a_busy_kernel() {
    let (commands, inbox) = mpsc::channel();
    let (end, ended) = mpsc::channel::<()>();
    let mut daemons = SyncDaemons {
        settings: settings(&model(&global("eth0 VI_1"))),
        thread: Some(Thread { commands, ended }),
        ..SyncDaemons::default()
    };
    let (done, stopped) = mpsc::channel();
    std::thread::spawn(move || {
        let command = inbox.recv().unwrap();
        std::thread::sleep(STOP_RETRY_TIME + STOP_RETRY_TIME / 4);
        done.send(command).unwrap();
        drop(end);
    });
    daemons.stop();
    daemons.await_end();
    assert_eq!(stopped.try_recv(), Ok(None));
}

#[test]
fn thread_receives_only_changes() {
    let (commands, inbox) = mpsc::channel();
    let (_end, ended) = mpsc::channel();
    let mut daemons = SyncDaemons {
        settings: settings(&model(&global("eth0 VI_1"))),
        thread: Some(Thread { commands, ended }),
        ..SyncDaemons::default()
    };
    for holds in [false, false, true, true, false] {
        daemons.follow(holds);
    }
    daemons.settings = settings(&model(&global("eth0 VI_1 id 9")));
    daemons.follow(false);
    daemons.configure(&model(INSTANCE));
    daemons.follow(true);
    daemons.settings = settings(&model(&global("eth0 VI_1")));
    daemons.follow(true);
    daemons.detach();
    daemons.follow(false);
    let last_sent: Vec<_> = inbox.iter().map(|it| it.map(|it| (it.role, it.sync_id))).collect();
    let expected = [
        Some((SyncRole::Backup, 51)),
        Some((SyncRole::Master, 51)),
        Some((SyncRole::Backup, 51)),
        Some((SyncRole::Backup, 9)),
        None,
        Some((SyncRole::Master, 51)),
    ];
    assert_eq!(last_sent, expected);
}
