//! Runs a balancer role in a thread, on an in-memory kernel that the test can inspect.

use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use control::Balancing;
use control::api::{Reply, Request as ApiRequest, ServerRequest};
use control::server_commands::{Command, NodeServers, Verb};
use control::supervisor::{FromRole, Launch, Options, ToRole};
use netlink::KernelError;
use netlink::ipvs::{
    DestinationState, FakeIpvs, IpvsKernel, Request, ServiceKey, ServiceState, SyncDaemon, Timeouts,
};
use role::Inherited;
use standfast_ipvs::{BoxedIpvs, Opener, Replacements, Source, Unavailable, run_with};
use sys::channel::{Channel, Incoming};

/// A test that takes longer has failed.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A kernel that role and test share.
#[derive(Clone, Default)]
pub(crate) struct Shared(Arc<Mutex<FakeIpvs>>);

impl Shared {
    pub(crate) fn lock(&self) -> MutexGuard<'_, FakeIpvs> {
        self.0.lock().unwrap()
    }
}

impl IpvsKernel for Shared {
    fn apply(&mut self, requests: &[Request]) -> Vec<Result<(), KernelError>> {
        self.lock().apply(requests)
    }
    fn services(&mut self) -> Result<Vec<ServiceState>, KernelError> {
        self.lock().services()
    }
    fn service(&mut self, key: &ServiceKey) -> Result<Option<ServiceState>, KernelError> {
        self.lock().service(key)
    }
    fn destinations(&mut self, key: &ServiceKey) -> Result<Vec<DestinationState>, KernelError> {
        self.lock().destinations(key)
    }
    fn timeouts(&mut self) -> Result<Timeouts, KernelError> {
        self.lock().timeouts()
    }
    fn daemons(&mut self) -> Result<Vec<SyncDaemon>, KernelError> {
        self.lock().daemons()
    }
    fn interface_index(&mut self, name: &str) -> Option<u32> {
        self.lock().interface_index(name)
    }
}

/// The initial conditions of a role under test.
pub(crate) struct Setup {
    pub(crate) text: String,
    pub(crate) kernel: Shared,
    /// Whether the kernel has IPVS.
    pub(crate) ipvs: Arc<AtomicBool>,
    /// How many attempts it takes to load the module.
    pub(crate) loads_needed: u32,
    pub(crate) keep_services: bool,
    pub(crate) restarts: u32,
    /// The role only cleans up after another process.
    release: bool,
    pub(crate) directory: Arc<tempfile::TempDir>,
    pub(crate) names: Option<Box<dyn FnOnce() -> Source + Send>>,
}

impl Setup {
    pub(crate) fn new(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            kernel: Shared::default(),
            ipvs: Arc::new(AtomicBool::new(true)),
            loads_needed: 0,
            keep_services: false,
            restarts: 0,
            release: false,
            directory: Arc::new(tempfile::tempdir().unwrap()),
            names: None,
        }
    }

    /// With the table that a daemon with the configuration `earlier` has left.
    pub(crate) fn after(earlier: &str, text: &str) -> Self {
        let kernel = Self { keep_services: true, ..Self::new(earlier) }.start().stop();
        Self { kernel, ..Self::new(text) }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts the role and waits until it works.
    pub(crate) fn start(self) -> RunningRole {
        let balancer = self.launch();
        balancer.await_message(&FromRole::Ready);
        balancer
    }

    /// Runs the role that cleans up after a killed one.
    pub(crate) fn release(self) -> Shared {
        Self { release: true, ..self }.launch().orphan()
    }

    fn launch(self) -> RunningRole {
        let (ours, theirs) = Channel::pair().unwrap();
        let store = self.path("store");
        let mut file = OpenOptions::new();
        let store = file.read(true).write(true).create(true).truncate(false).open(store).unwrap();
        let launch = Launch {
            generation: 1,
            restarts: self.restarts,
            release: self.release,
            options: Options {
                dump_dir: self.directory.path().to_owned(),
                keep_services: self.keep_services,
                override_store: Some((self.path("overrides.json"), self.path("api.sock"))),
                ..Options::default()
            },
            config_file: "keepalived.conf".into(),
            ..Launch::default()
        };
        let configuration = passed(&self.text);
        let (kernel, has_ipvs) = (self.kernel.clone(), Arc::clone(&self.ipvs));
        let (needed, loads) = (self.loads_needed, AtomicU32::new(0));
        let is_loaded = move |load: bool| {
            loads.fetch_add(u32::from(load), Ordering::SeqCst);
            has_ipvs.load(Ordering::SeqCst) && loads.load(Ordering::SeqCst) >= needed
        };
        let opener: Opener = Arc::new(move |load| match is_loaded(load) {
            true => Ok(Box::new(kernel.clone()) as BoxedIpvs),
            false => Err(Unavailable {
                problem: "the kernel has no IPVS".to_owned(),
                remedy: "modprobe ip_vs".to_owned(),
            }),
        });
        let names = self.names;
        let thread = std::thread::spawn(move || {
            let replacements =
                Replacements { ipvs: Some(opener), names: names.map(|names| names()) };
            let inherited = Inherited { launch, configuration, channel: theirs, store };
            run_with(replacements, inherited).unwrap();
        });
        RunningRole {
            kernel: self.kernel,
            ipvs: self.ipvs,
            directory: self.directory,
            channel: Some(ours),
            thread: Some(thread),
        }
    }
}

/// A command of an operator.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ServerCommand {
    Weight { weight: Option<u32> },
    Drain { deadline_ms: Option<u64> },
    Disable,
    Enable,
}

/// A running role.
pub(crate) struct RunningRole {
    pub(crate) kernel: Shared,
    pub(crate) ipvs: Arc<AtomicBool>,
    pub(crate) directory: Arc<tempfile::TempDir>,
    channel: Option<Channel>,
    thread: Option<JoinHandle<()>>,
}

/// A configuration as the supervisor passes it on.
pub(crate) fn passed(text: &str) -> File {
    let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
    let mut model =
        keepalived_conf::lower::lower(&loaded.tree, &keepalived_conf::lower::BuiltinNames).model;
    notify::outside::Queries::of(&model).run(|found| model.outside = found.clone());
    let share = keepalived_conf::passing::Share::Balancer;
    sys::memfd::sealed_by("test", |to| keepalived_conf::passing::encode(&model, share, to)).unwrap()
}

/// Polls until `condition` returns a value.
pub(crate) fn eventually<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = condition() {
            return found;
        }
        assert!(started.elapsed() < TEST_TIMEOUT, "timed out waiting for: {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

impl RunningRole {
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn send(&self, message: &ToRole, file: Option<&File>) {
        use std::os::fd::AsFd as _;
        let bytes = serde_json::to_vec(message).unwrap();
        let files: Vec<_> = file.iter().map(|file| file.as_fd()).collect();
        self.channel.as_ref().unwrap().send(&bytes, &files).unwrap();
    }

    pub(crate) fn await_message(&self, wanted: &FromRole) {
        let channel = self.channel.as_ref().unwrap();
        eventually(&format!("{wanted:?}"), || match channel.receive().unwrap() {
            Incoming::Message { bytes, .. } => {
                (serde_json::from_slice::<FromRole>(&bytes).unwrap() == *wanted).then_some(())
            }
            Incoming::Empty => None,
            Incoming::Closed => panic!("the role is gone"),
        });
    }

    pub(crate) fn reload(&self, text: &str, generation: u64) {
        self.send(&ToRole::Reload { generation }, Some(&passed(text)));
        self.await_message(&FromRole::Reloaded { generation });
    }

    pub(crate) fn request(&self, request: &impl control::api::ApiRequest) -> Reply {
        use std::os::fd::AsFd as _;
        let (mut stream, theirs) = UnixStream::pair().unwrap();
        let client = serde_json::to_vec(&ToRole::Client).unwrap();
        self.channel.as_ref().unwrap().send(&client, &[theirs.as_fd()]).unwrap();
        drop(theirs);
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        let mut line = serde_json::to_string(request).unwrap();
        line.push('\n');
        stream.write_all(line.as_bytes()).unwrap();
        let mut reply = String::new();
        BufReader::new(stream).read_line(&mut reply).unwrap();
        serde_json::from_str(&reply).unwrap()
    }

    pub(crate) fn status(&self) -> Balancing {
        match self.request(&ApiRequest::Status) {
            Reply::Balancing(status) => *status,
            other => panic!("{other:?}"),
        }
    }

    /// The messages of all stored records of a kind.
    pub(crate) fn messages(&self, kind: &str) -> Vec<String> {
        let Reply::Records(records) = self.request(&ApiRequest::History { subject: None }) else {
            panic!("no records")
        };
        records.into_iter().filter(|it| it.kind == kind).map(|it| it.message).collect()
    }

    /// Runs a command with `--force`, as the console does.
    pub(crate) fn server(
        &self,
        command: ServerCommand,
        virtual_server: &str,
        real_server: &str,
    ) -> Reply {
        self.command(command, virtual_server, real_server, true)
    }

    pub(crate) fn command(
        &self,
        command: ServerCommand,
        virtual_server: &str,
        real_server: &str,
        force: bool,
    ) -> Reply {
        let (verb, weight, deadline_ms) = match command {
            ServerCommand::Weight { weight } => (Verb::Weight, weight, None),
            ServerCommand::Drain { deadline_ms } => (Verb::Drain, None, deadline_ms),
            ServerCommand::Disable => (Verb::Disable, None, None),
            ServerCommand::Enable => (Verb::Enable, None, None),
        };
        let (virtual_server, real_server) = (Some(virtual_server.into()), Some(real_server.into()));
        let command = Command {
            virtual_server,
            real_server,
            weight,
            deadline_ms,
            force,
            ..Command::default()
        };
        let intent = overrides::plan::Intent::new(verb, &command).unwrap();
        let states =
            ServerRequest::States { target: Some(intent.target.clone()), connections: false };
        let Reply::Servers(servers) = self.request(&states) else { panic!("no servers") };
        let store = overrides::Store::new(self.path("overrides.json"), self.path("api.sock"));
        let nodes = [NodeServers { name: "lb1".into(), servers, ..NodeServers::default() }];
        let plan = match intent.plan(&nodes, &store.read().unwrap(), "root", overrides::now()) {
            Ok(plan) => plan,
            Err(refusal) => return Reply::Error(refusal.to_string()),
        };
        store.add(&plan.records).unwrap();
        match self.request(&ServerRequest::Overrides) {
            Reply::Done(notes) => Reply::Done(plan.message + &notes),
            other => other,
        }
    }

    /// Destinations of a service in the kernel with their weights; `None`: no such service.
    pub(crate) fn table(&self, service: &str) -> Option<Vec<(String, u32)>> {
        let kernel = self.kernel.lock();
        let entry = kernel.contents().get(&service.parse().unwrap())?;
        Some(entry.destinations().map(|(at, to)| (at.to_string(), to.weight)).collect())
    }

    /// Waits until the destinations of a service are these.
    pub(crate) fn await_table(&self, service: &str, wanted: &[(SocketAddr, u32)]) {
        let mut wanted: Vec<_> = wanted.iter().map(|(at, weight)| (*at, *weight)).collect();
        wanted.sort_unstable();
        let wanted: Vec<_> = wanted.iter().map(|(at, weight)| (at.to_string(), *weight)).collect();
        let started = Instant::now();
        while self.table(service).as_ref() != Some(&wanted) {
            assert!(
                started.elapsed() < TEST_TIMEOUT,
                "{service}: wanted {wanted:?}, there is {:?}\n{:#?}",
                self.table(service),
                self.status().virtual_servers
            );
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Changes the table as another program would.
    pub(crate) fn change_externally(&self, request: Request) {
        assert_eq!(self.kernel.lock().apply(&[request]), [Ok(())]);
    }

    /// Stops the role and returns the kernel.
    pub(crate) fn stop(mut self) -> Shared {
        self.send(&ToRole::Stop, None);
        self.thread.take().unwrap().join().unwrap();
        self.kernel.clone()
    }

    /// Simulates the exit of the supervisor, without a stop command.
    pub(crate) fn orphan(mut self) -> Shared {
        self.channel = None;
        self.thread.take().unwrap().join().unwrap();
        self.kernel.clone()
    }
}

impl Drop for RunningRole {
    fn drop(&mut self) {
        // Closing the channel stops the role, even when a test fails.
        self.channel = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
