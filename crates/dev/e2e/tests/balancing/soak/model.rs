//! The soak test's model: the current state, and the configuration and kernel table that follow
//! from it.

use e2e::rng::Rng;
use lab::farm::VIP;

use crate::balancing::cases::{real, server};
use crate::balancing::harness::GLOBAL;

/// The number of real server machines, excluding the sorry server's.
pub(super) const MACHINES: usize = 3;

/// The number of virtual servers that change. Their ports start at 81.
pub(super) const SERVICES: usize = 3;

/// The port of the virtual server that no step touches, and of its real server.
pub(super) const STEADY: u16 = 7;

/// The state of a machine's web server.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Health {
    Good,
    /// It responds with 503.
    Failing,
    /// Its port is closed.
    Dead,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Check {
    None,
    Tcp,
    Http,
}

/// An operator's override of a real server.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Override {
    Disable,
    Weight(usize),
}

/// A `real_server` block.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    weight: usize,
    check: Check,
    pub(super) overridden: Option<Override>,
}

impl Member {
    fn random(rng: &mut Rng) -> Self {
        let check = rng.pick(&[Check::None, Check::Tcp, Check::Http, Check::Http]);
        Self { weight: 1 + rng.below(3), check, overridden: None }
    }

    fn is_up(self, health: Health) -> bool {
        match self.check {
            Check::None => true,
            Check::Tcp => health != Health::Dead,
            Check::Http => health == Health::Good,
        }
    }

    fn text(self, machine: usize) -> String {
        let timing = "connect_timeout 10\n retry 0\n warmup 0";
        let check = match self.check {
            Check::None => String::new(),
            Check::Tcp => format!("TCP_CHECK {{\n {timing}\n }}"),
            Check::Http => format!("HTTP_GET {{\n url {{\n path /\n }}\n {timing}\n }}"),
        };
        real(&format!("{} 80", address(machine)), &format!("weight {}\n {check}", self.weight))
    }
}

/// A `virtual_server` block.
#[derive(Clone, Debug)]
pub(super) struct Service {
    scheduler: &'static str,
    quorum: usize,
    sorry: bool,
    inhibit: bool,
    alpha: bool,
    /// Indexed by machine. At least one is present.
    pub(super) members: [Option<Member>; MACHINES],
}

impl Service {
    fn random(rng: &mut Rng) -> Self {
        Self {
            scheduler: rng.pick(&["rr", "wrr", "lc", "wlc"]),
            quorum: 1 + rng.below(5),
            sorry: rng.pick(&[false, true]),
            inhibit: rng.pick(&[false, true]),
            alpha: rng.pick(&[false, true]),
            members: std::array::from_fn(|_| Some(Member::random(rng))),
        }
    }

    fn edit(&mut self, rng: &mut Rng) {
        let other = Self::random(rng);
        let machine = rng.below(MACHINES);
        let count = self.members.iter().flatten().count();
        match (rng.below(9), &mut self.members[machine]) {
            (0, _) => self.scheduler = other.scheduler,
            (1, _) => self.quorum = other.quorum,
            (2, _) => self.sorry = !self.sorry,
            (3, _) => self.inhibit = !self.inhibit,
            (4, _) => self.alpha = !self.alpha,
            (5, slot @ Some(_)) if count > 1 => *slot = None,
            (_, slot) => *slot = Some(Member::random(rng)),
        }
    }

    fn present(&self) -> impl Iterator<Item = (usize, Member)> {
        self.members.iter().enumerate().filter_map(|(machine, member)| Some((machine, (*member)?)))
    }

    fn text(&self, port: usize) -> String {
        let Self { scheduler, quorum, .. } = self;
        let mut settings = format!(
            "delay_loop 1\n lb_algo {scheduler}\n lb_kind NAT\n protocol TCP\n quorum {quorum}\n"
        );
        let sorry = format!("sorry_server {} 80\n", address(MACHINES));
        for (wanted, line) in
            [(self.sorry, &*sorry), (self.inhibit, "inhibit_on_failure\n"), (self.alpha, "alpha\n")]
        {
            if wanted {
                settings += line;
            }
        }
        let reals: String = self.present().map(|(machine, member)| member.text(machine)).collect();
        server(&format!("{VIP} {port}"), &settings, &reals)
    }

    /// Machines and their weights in the kernel.
    pub(super) fn destinations(&self, health: &[Health]) -> Vec<(usize, usize)> {
        let weight = |machine: usize, member: Member| {
            let serves =
                member.is_up(health[machine]) && member.overridden != Some(Override::Disable);
            serves.then_some(match member.overridden {
                Some(Override::Weight(weight)) => weight,
                _ => member.weight,
            })
        };
        let sum: usize =
            self.present().filter_map(|(machine, member)| weight(machine, member)).sum();
        // A quorum that all real servers together cannot reach is lowered.
        let total: usize = self.present().map(|(_, member)| member.weight).sum();
        let is_sorry = self.sorry && sum < self.quorum.min(total.max(1));
        let members = self.present().filter_map(|(machine, member)| {
            let serving = weight(machine, member).filter(|_| !is_sorry);
            Some((machine, serving.or(self.inhibit.then_some(0))?))
        });
        members.chain(is_sorry.then_some((MACHINES, 1))).collect()
    }
}

/// The configuration and the state of the servers.
#[derive(Debug)]
pub(super) struct Model {
    pub(super) services: [Option<Service>; SERVICES],
    /// Indexed by machine, including the sorry server's.
    pub(super) health: [Health; MACHINES + 1],
}

impl Model {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let services = std::array::from_fn(|_| Some(Service::random(rng)));
        Self { services, health: [Health::Good; MACHINES + 1] }
    }

    /// Makes up to three changes to the configuration.
    pub(super) fn edit(&mut self, rng: &mut Rng) {
        let before = self.services.clone();
        for _ in 0..=rng.below(3) {
            match &mut self.services[rng.below(SERVICES)] {
                slot @ None => *slot = Some(Service::random(rng)),
                slot if rng.below(12) == 0 => *slot = None,
                Some(service) => service.edit(rng),
            }
        }
        // A server that is in both files keeps its override.
        for (before, now) in before.iter().zip(&mut self.services) {
            let (Some(before), Some(now)) = (before, now) else { continue };
            for (before, now) in before.members.iter().zip(&mut now.members) {
                if let (Some(before), Some(now)) = (before, now) {
                    now.overridden = before.overridden;
                }
            }
        }
    }

    /// Overrides do not survive a restart of the daemon.
    pub(super) fn clear_overrides(&mut self) {
        let members = self.services.iter_mut().flatten().flat_map(|it| &mut it.members);
        members.flatten().for_each(|member| member.overridden = None);
    }

    /// The virtual servers that are in the file, with their ports.
    pub(super) fn present(&self) -> impl Iterator<Item = (usize, &Service)> {
        let all = self.services.iter().enumerate();
        all.filter_map(|(index, service)| Some((port(index), service.as_ref()?)))
    }

    /// The configuration. `version` is the weight of the steady server, so that the table shows which file is loaded.
    pub(super) fn text(&self, version: usize) -> String {
        let steady = real(&format!("{} {STEADY}", address(0)), &format!("weight {version}"));
        let steady =
            server(&format!("{VIP} {STEADY}"), "lb_algo rr\n lb_kind NAT\n protocol TCP", &steady);
        let others: String = self.present().map(|(port, service)| service.text(port)).collect();
        format!("{GLOBAL}{others}{steady}")
    }

    /// The expected output of `ipvsadm -Sn`, sorted.
    pub(super) fn table(&self, version: usize) -> Vec<String> {
        let mut lines = vec![
            format!("-A -t {VIP}:{STEADY} -s rr"),
            format!("-a -t {VIP}:{STEADY} -r {}:{STEADY} -m -w {version}", address(0)),
        ];
        for (port, service) in self.present() {
            lines.push(format!("-A -t {VIP}:{port} -s {}", service.scheduler));
            for (machine, weight) in service.destinations(&self.health) {
                lines.push(format!("-a -t {VIP}:{port} -r {}:80 -m -w {weight}", address(machine)));
            }
        }
        lines.sort();
        lines
    }
}

/// The address of a machine, from 0.
pub(super) fn address(machine: usize) -> String {
    format!("203.0.113.{}", 11 + machine)
}

/// The port of a virtual server, from 0.
pub(super) fn port(service: usize) -> usize {
    81 + service
}
