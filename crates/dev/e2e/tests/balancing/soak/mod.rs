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

use e2e::dice::Dice;
use e2e::usage;
use lab::farm::VIP;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use self::model::{Health, MACHINES, Model, Order, SERVICES, STEADY, address, port};
use crate::balancing::Scenario;
use crate::balancing::play::{LIMIT, Play};
use crate::balancing::server::{Manner, Tcp, http};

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

fn soak(play: &mut Play) {
    let chance = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let seed = number("STANDFAST_SEED").unwrap_or(chance);
    play.note(format!("STANDFAST_SEED={seed}"));
    play.build(MACHINES + 1);
    let _echo = Tcp::serve(play.farm().real(1), &format!("0.0.0.0:{STEADY}"), Manner::Echoes);
    let mut run = Run::start(play, Dice::new(seed));
    let mut standing = connect(run.play, STEADY.into()).expect("the steady server");

    let began = Instant::now();
    let mut at_half_time = None;
    for step in 0..u32::MAX {
        let (done, whole) = (began.elapsed(), duration());
        if done >= whole {
            break;
        }
        if done * 2 >= whole && at_half_time.is_none() {
            at_half_time = Some([usage::of(run.play.farm().daemon())]);
        }
        let faults = 1 + run.dice.below(3);
        let what: Vec<String> = (0..faults).map(|_| run.disturb(at_half_time.is_none())).collect();
        run.play.note(format!("{step}: {}", what.join("; ")));
        run.settle();
        standing.write_all(b"?").and_then(|()| standing.read_exact(&mut [0])).expect("an echo");
    }
    let before = at_half_time.expect("more than one step");
    // A check has a descriptor while it runs.
    run.play.until(&format!("no more is used than {before:?}"), || {
        usage::growth(&before, &[usage::of(run.play.farm().daemon())]).is_none().then_some(())
    });
    play.stop();
    assert_eq!(play.table(), [""; 0], "nothing is left");
}

/// A connection of the client to a virtual server.
fn connect(play: &Play, port: usize) -> std::io::Result<TcpStream> {
    let stream = play.farm().client().run(move || TcpStream::connect(format!("{VIP}:{port}")))?;
    stream.set_read_timeout(Some(LIMIT))?;
    Ok(stream)
}

struct Run<'a> {
    play: &'a mut Play,
    dice: Dice,
    model: Model,
    /// The number of configuration files written so far.
    version: usize,
    /// Indexed by machine.
    servers: [Option<Tcp>; MACHINES + 1],
}

impl<'a> Run<'a> {
    fn start(play: &'a mut Play, mut dice: Dice) -> Self {
        let model = Model::any(&mut dice);
        let mut run = Self { play, dice, model, version: 1, servers: Default::default() };
        (0..=MACHINES).for_each(|machine| run.set_health(machine, Health::Good));
        run.play.start(&run.model.text(run.version));
        run.settle();
        run
    }

    fn set_health(&mut self, machine: usize, health: Health) {
        self.model.health[machine] = health;
        let answer = |status| Manner::Answers(http(status, &machine.to_string()));
        let manner = match health {
            Health::Good => answer("200 OK"),
            Health::Sick => answer("503 Service Unavailable"),
            Health::Dead => return self.servers[machine] = None,
        };
        match &mut self.servers[machine] {
            Some(server) => server.becomes(manner),
            none => {
                *none = Some(Tcp::serve(self.play.farm().real(machine + 1), "0.0.0.0:80", manner));
            }
        }
    }

    /// Injects one random fault and describes it.
    fn disturb(&mut self, may_kill: bool) -> String {
        match self.dice.below(if may_kill { 20 } else { 17 }) {
            0..=5 => {
                let machine = self.dice.below(MACHINES);
                let health =
                    self.dice.pick(&[Health::Good, Health::Good, Health::Sick, Health::Dead]);
                self.set_health(machine, health);
                format!("{} is {health:?}", address(machine))
            }
            6..=11 => {
                self.await_file();
                self.model.edit(&mut self.dice);
                self.version = self.version % 60_000 + 1;
                self.play.reload(&self.model.text(self.version));
                format!("reload {}", self.version)
            }
            12..=14 => self.order(),
            15 | 16 => self.meddle(),
            17 | 18 => {
                self.kill_balancer();
                "the balancer is killed".to_owned()
            }
            _ => {
                // The next daemon cannot know of services that only an earlier file had.
                self.settle();
                self.play.farm().daemon().kill_tree();
                self.model.forget_orders();
                self.play.start(&self.model.text(self.version));
                self.await_answers();
                "the daemon is killed".to_owned()
            }
        }
    }

    fn kill_balancer(&self) {
        let deaths = || self.play.log_of(&["the balancer role died"]).len();
        let (before, victim) = (deaths(), self.await_balancer());
        kill(Pid::from_raw(victim), Signal::SIGKILL).expect("kill");
        self.play.until("the daemon sees it", || (deaths() > before).then_some(()));
        // A balancer that keeps dying is restarted after a delay of up to a minute, or at a reload.
        if before > 2 {
            self.play.farm().daemon().reload();
        }
        self.await_balancer();
    }

    /// The balancer's process. During a reload the daemon has another child, which looks users up.
    fn await_balancer(&self) -> i32 {
        let is_it = |pid: &i32| {
            let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.contains("\0role\0balancer\0")
        };
        self.play.until("a balancer", || self.play.farm().daemon().roles().into_iter().find(is_it))
    }

    /// Waits until the latest configuration is active.
    fn await_file(&self) {
        let end = format!(":{STEADY} -m -w {}", self.version);
        self.play.table_until(&end, |lines| lines.iter().any(|line| line.ends_with(&end)));
    }

    /// Waits until the balancer has the latest configuration and accepts commands.
    fn await_answers(&self) {
        self.await_file();
        self.play.until("the balancer answers", || self.play.try_command("server list"));
    }

    fn order(&mut self) -> String {
        self.await_answers();
        let (service, machine) = (self.dice.below(SERVICES), self.dice.below(MACHINES));
        let weight = 1 + self.dice.below(4);
        let order =
            self.dice.pick(&[None, None, Some(Order::Disable), Some(Order::Weight(weight))]);
        let member =
            self.model.services[service].as_mut().and_then(|it| it.members[machine].as_mut());
        let Some(member) = member else { return "nothing".to_owned() };
        member.order = order;
        let whom = format!("{VIP}:{} {}:80", port(service), address(machine));
        let command = match order {
            None => format!("server enable {whom}"),
            Some(Order::Disable) => format!("server disable {whom} --force"),
            Some(Order::Weight(weight)) => format!("server weight {whom} {weight}"),
        };
        self.play.command(&command);
        command
    }

    /// Changes the table with ipvsadm, behind the daemon's back.
    fn meddle(&mut self) -> String {
        let service = format!("-t {VIP}:{}", port(self.dice.below(SERVICES)));
        let server = format!("{service} -r {}:80", address(self.dice.below(MACHINES)));
        let command = match self.dice.below(3) {
            0 => format!("ipvsadm -D {service}"),
            1 => format!("ipvsadm -d {server}"),
            _ => format!("ipvsadm -e {server} -m -w 99"),
        };
        // The command fails if the entry does not exist at the moment.
        let _ = self.play.farm().director().command(&command);
        command
    }

    fn settle(&self) {
        let table = self.model.table(self.version);
        let what = format!("this:\n{}\nof {:?}", table.join("\n"), self.model);
        self.play.table_until(&what, |now| now == table);
        for (port, service) in self.model.present() {
            let mut serving = service.destinations(&self.model.health);
            serving.retain(|(_, weight)| *weight > 0);
            if serving.iter().any(|(machine, _)| self.model.health[*machine] != Health::Dead) {
                // A dead server without a check refuses its share.
                self.play.until(&format!("one of {serving:?} answers on port {port}"), || {
                    self.ask(port).filter(|who| serving.iter().any(|(machine, _)| machine == who))
                });
            }
        }
    }

    /// Sends a request and returns the machine that responded.
    fn ask(&self, port: usize) -> Option<usize> {
        let mut stream = connect(self.play, port).ok()?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        answer.lines().last()?.parse().ok()
    }
}
