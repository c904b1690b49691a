//! Soak test: servers fail, the configuration changes, operators issue commands, processes are
//! killed and other programs change the table, up to three of these at a time.
//!
//! After each step the kernel's table must match the model, each virtual server must forward to a
//! server in that table, and a connection opened at the start must still work. In the second half
//! no process is killed, and memory and descriptor use must not grow.
//!
//! It runs only on request (`make soak`), for `STANDFAST_SOAK` seconds, with `STANDFAST_SEED` or a
//! random seed.

mod model;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use e2e::rng::Rng;
use e2e::usage;
use lab::farm::VIP;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use self::model::{Health, MACHINES, Model, Override, SERVICES, STEADY, address, port};
use crate::balancing::Scenario;
use crate::balancing::harness::{Harness, LIMIT};
use crate::balancing::server::{Behavior, Tcp, http};

pub(crate) fn scenarios() -> Vec<Scenario> {
    let scenario = Scenario::new("random_faults", soak).standfast_only();
    if duration().is_zero() { Vec::new() } else { vec![scenario] }
}

/// The requested length of the soak test. Zero disables it.
pub(crate) fn duration() -> Duration {
    Duration::from_secs(number("STANDFAST_SOAK").unwrap_or(0))
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

fn soak(harness: &mut Harness) {
    let clock_seed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let seed = number("STANDFAST_SEED").unwrap_or(clock_seed);
    harness.note(format!("STANDFAST_SEED={seed}"));
    harness.build(MACHINES + 1);
    let _echo = Tcp::serve(harness.farm().real(1), &format!("0.0.0.0:{STEADY}"), Behavior::Echo);
    let mut run = Run::start(harness, Rng::new(seed));
    let mut long_lived = connect(run.harness, STEADY.into()).expect("the steady server");

    let started = Instant::now();
    let mut at_half_time = None;
    for step in 0..u32::MAX {
        let (elapsed, total) = (started.elapsed(), duration());
        if elapsed >= total {
            break;
        }
        if elapsed * 2 >= total && at_half_time.is_none() {
            at_half_time = Some([usage::of(run.harness.farm().daemon())]);
        }
        let faults = 1 + run.rng.below(3);
        let what: Vec<String> =
            (0..faults).map(|_| run.inject_fault(at_half_time.is_none())).collect();
        run.harness.note(format!("{step}: {}", what.join("; ")));
        run.wait_for_model();
        long_lived.write_all(b"?").and_then(|()| long_lived.read_exact(&mut [0])).expect("an echo");
    }
    let before = at_half_time.expect("more than one step");
    // A check has a descriptor while it runs.
    run.harness.until(&format!("usage does not exceed {before:?}"), || {
        usage::growth(&before, &[usage::of(run.harness.farm().daemon())]).is_none().then_some(())
    });
    harness.stop();
    assert_eq!(harness.table(), [""; 0], "nothing is left");
}

/// A connection of the client to a virtual server.
fn connect(harness: &Harness, port: usize) -> std::io::Result<TcpStream> {
    let stream =
        harness.farm().client().run(move || TcpStream::connect(format!("{VIP}:{port}")))?;
    stream.set_read_timeout(Some(LIMIT))?;
    Ok(stream)
}

struct Run<'a> {
    harness: &'a mut Harness,
    rng: Rng,
    model: Model,
    /// The number of configuration files written so far.
    version: usize,
    /// Indexed by machine.
    servers: [Option<Tcp>; MACHINES + 1],
}

impl<'a> Run<'a> {
    fn start(harness: &'a mut Harness, mut rng: Rng) -> Self {
        let model = Model::random(&mut rng);
        let mut run = Self { harness, rng, model, version: 1, servers: Default::default() };
        (0..=MACHINES).for_each(|machine| run.set_health(machine, Health::Good));
        run.harness.start(&run.model.text(run.version));
        run.wait_for_model();
        run
    }

    fn set_health(&mut self, machine: usize, health: Health) {
        self.model.health[machine] = health;
        let response = |status| Behavior::Respond(http(status, &machine.to_string()));
        let behavior = match health {
            Health::Good => response("200 OK"),
            Health::Failing => response("503 Service Unavailable"),
            Health::Dead => return self.servers[machine] = None,
        };
        match &mut self.servers[machine] {
            Some(server) => server.set_behavior(behavior),
            none => {
                *none =
                    Some(Tcp::serve(self.harness.farm().real(machine + 1), "0.0.0.0:80", behavior));
            }
        }
    }

    /// Injects one random fault and describes it.
    fn inject_fault(&mut self, may_kill: bool) -> String {
        match self.rng.below(if may_kill { 20 } else { 17 }) {
            0..=5 => {
                let machine = self.rng.below(MACHINES);
                let health =
                    self.rng.pick(&[Health::Good, Health::Good, Health::Failing, Health::Dead]);
                self.set_health(machine, health);
                format!("{} is {health:?}", address(machine))
            }
            6..=11 => {
                self.await_file();
                self.model.edit(&mut self.rng);
                self.version = self.version % 60_000 + 1;
                self.harness.reload(&self.model.text(self.version));
                format!("reload {}", self.version)
            }
            12..=14 => self.set_override(),
            15 | 16 => self.modify_table(),
            17 | 18 => {
                self.kill_balancer();
                "the balancer is killed".to_owned()
            }
            _ => {
                // The next daemon cannot know of services that only an earlier file had.
                self.wait_for_model();
                self.harness.farm().daemon().kill_tree();
                self.model.clear_overrides();
                self.harness.start(&self.model.text(self.version));
                self.await_commands();
                "the daemon is killed".to_owned()
            }
        }
    }

    fn kill_balancer(&self) {
        let deaths = || self.harness.log_lines(&["the balancer role died"]).len();
        let (before, victim) = (deaths(), self.await_balancer());
        kill(Pid::from_raw(victim), Signal::SIGKILL).expect("kill");
        self.harness.until("the daemon sees it", || (deaths() > before).then_some(()));
        // A balancer that keeps dying is restarted after a delay of up to a minute, or at a reload.
        if before > 2 {
            self.harness.farm().daemon().reload();
        }
        self.await_balancer();
    }

    /// The balancer's process. During a reload the daemon has another child, which looks users up.
    fn await_balancer(&self) -> i32 {
        let is_balancer = |pid: &i32| {
            let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.contains("\0role\0balancer\0")
        };
        self.harness.until("a balancer", || {
            self.harness.farm().daemon().roles().into_iter().find(is_balancer)
        })
    }

    /// Waits until the latest configuration is active.
    fn await_file(&self) {
        let end = format!(":{STEADY} -m -w {}", self.version);
        self.harness.table_until(&end, |lines| lines.iter().any(|line| line.ends_with(&end)));
    }

    /// Waits until the balancer has the latest configuration and accepts commands.
    fn await_commands(&self) {
        self.await_file();
        self.harness.until("the balancer responds", || self.harness.try_command("server list"));
    }

    fn set_override(&mut self) -> String {
        self.await_commands();
        let (service, machine) = (self.rng.below(SERVICES), self.rng.below(MACHINES));
        let weight = 1 + self.rng.below(4);
        let overridden =
            self.rng.pick(&[None, None, Some(Override::Disable), Some(Override::Weight(weight))]);
        let member =
            self.model.services[service].as_mut().and_then(|it| it.members[machine].as_mut());
        let Some(member) = member else { return "nothing".to_owned() };
        member.overridden = overridden;
        let target = format!("{VIP}:{} {}:80", port(service), address(machine));
        let command = match overridden {
            None => format!("server enable {target}"),
            Some(Override::Disable) => format!("server disable {target} --force"),
            Some(Override::Weight(weight)) => format!("server weight {target} {weight}"),
        };
        self.harness.command(&command);
        command
    }

    /// Changes the table with ipvsadm, behind the daemon's back.
    fn modify_table(&mut self) -> String {
        let service = format!("-t {VIP}:{}", port(self.rng.below(SERVICES)));
        let server = format!("{service} -r {}:80", address(self.rng.below(MACHINES)));
        let command = match self.rng.below(3) {
            0 => format!("ipvsadm -D {service}"),
            1 => format!("ipvsadm -d {server}"),
            _ => format!("ipvsadm -e {server} -m -w 99"),
        };
        // The command fails if the entry does not exist at the moment.
        let _ = self.harness.farm().director().command(&command);
        command
    }

    fn wait_for_model(&self) {
        let table = self.model.table(self.version);
        let what = format!("this:\n{}\nof {:?}", table.join("\n"), self.model);
        self.harness.table_until(&what, |now| now == table);
        for (port, service) in self.model.present() {
            let mut serving = service.destinations(&self.model.health);
            serving.retain(|(_, weight)| *weight > 0);
            if serving.iter().any(|(machine, _)| self.model.health[*machine] != Health::Dead) {
                // A dead server without a check refuses its share.
                self.harness.until(&format!("one of {serving:?} responds on port {port}"), || {
                    self.request(port)
                        .filter(|responder| serving.iter().any(|(machine, _)| machine == responder))
                });
            }
        }
    }

    /// Sends a request and returns the machine that responded.
    fn request(&self, port: usize) -> Option<usize> {
        let mut stream = connect(self.harness, port).ok()?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        response.lines().last()?.parse().ok()
    }
}
