//! Converts the model from the supervisor into the role's settings.
//!
//! Virtual servers are decoded one by one, and after a reload only if their bytes have changed. A
//! typical reload changes one weight among thousands of real servers.

use std::collections::HashMap;
use std::fs::File;
use std::sync::Arc;

use keepalived_conf::model::{Command, Global};
use keepalived_conf::passing::{EncodedModel, EncodedServer};
use notify::resolve::Resolver;
use notify::settings::WorkerConfig;
use sys::memfd::Mapped;
use sys::memory::LargeSteps;

use crate::core::{Core, MarkNumbers, Plan, Planner, ScriptId, VsPlan};
use crate::scripts::{self, Reading, Scripts};

/// A decoded configuration.
pub(crate) struct Configuration {
    pub(crate) global: Global,
    pub(crate) plan: Plan,
    pub(crate) worker: WorkerConfig,
    pub(crate) notices: Vec<String>,
}

/// Decodes the model. `before`: the current configuration and its core. `marks`: the marks already assigned to groups.
///
/// # Errors
/// The data cannot be read or is invalid: an internal or system error.
pub(crate) fn read(
    configuration: &File,
    before: Option<(&File, &Core)>,
    marks: &MarkNumbers,
    scripts: &mut Scripts,
) -> Result<Configuration, String> {
    let text = |error: &dyn std::fmt::Display| error.to_string();
    let bytes = Mapped::of(configuration).map_err(|error| text(&error))?;
    let _steps = LargeSteps::to_read(bytes.len());
    let passed = EncodedModel::open(&bytes).map_err(|error| text(&error))?;
    let model = passed.model().map_err(|error| text(&error))?;
    let resolver = Resolver::new(&model, &model.outside);
    let mut reading = Reading::new(scripts, &resolver);
    let mut planner = Planner::new(&model, marks, |command| reading.resolve(command));
    let old = before.and_then(|(file, core)| Some((Mapped::of(file).ok()?, core)));
    let earlier = old.as_ref().and_then(|(bytes, core)| CurrentServers::of(bytes, core, &passed));
    fill(&mut planner, &passed, earlier)?;
    let mut plan = planner.finish();
    let mut notices = std::mem::take(&mut reading.notices);
    let worker = scripts::worker_config(&model, &plan, &resolver, &mut notices);
    notices.append(&mut plan.notes);
    Ok(Configuration { plan, worker, notices, global: model.global })
}

fn fill<S: FnMut(&Command) -> Option<ScriptId>>(
    planner: &mut Planner<'_, S>,
    passed: &EncodedModel<'_>,
    mut earlier: Option<CurrentServers<'_>>,
) -> Result<(), String> {
    planner.reserve(passed.virtual_servers.len());
    for (index, encoded) in passed.virtual_servers.iter().enumerate() {
        match earlier.as_mut().and_then(|earlier| earlier.same(index, encoded)) {
            Some(plan) => planner.keep(plan),
            None => planner.add(encoded.decode().map_err(|error| error.to_string())?),
        }
    }
    Ok(())
}

/// The virtual servers of the current configuration.
struct CurrentServers<'a> {
    servers: Vec<EncodedServer<'a>>,
    plans: Vec<&'a Arc<VsPlan>>,
    /// Their indexes; built when one has moved.
    indexes: Option<HashMap<EncodedServer<'a>, usize>>,
}

impl<'a> CurrentServers<'a> {
    /// `None` if nothing can be reused, because a setting that affects all virtual servers has
    /// changed.
    fn of(bytes: &'a [u8], core: &'a Core, new: &EncodedModel<'_>) -> Option<Self> {
        let old = EncodedModel::open(bytes).ok().filter(|old| old.head == new.head)?;
        let plans: Vec<_> = core.plans().collect();
        let (servers, indexes) = (old.virtual_servers, None);
        (servers.len() == plans.len()).then_some(Self { servers, plans, indexes })
    }

    /// Returns the plan of an equal virtual server.
    fn same(&mut self, index: usize, encoded: &EncodedServer<'_>) -> Option<Arc<VsPlan>> {
        let found = if self.servers.get(index) == Some(encoded) {
            index
        } else {
            let all = || self.servers.iter().enumerate().map(|(at, it)| (*it, at)).collect();
            *self.indexes.get_or_insert_with(all).get(encoded)?
        };
        let plan = self.plans.get(found)?;
        plan.is_reusable.then(|| Arc::clone(plan))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::core::{Input, Now};

    fn passed(text: &str) -> File {
        let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
        let model =
            keepalived_conf::lower::lower(&loaded.tree, &keepalived_conf::lower::BuiltinNames)
                .model;
        let share = keepalived_conf::passing::Share::Balancer;
        sys::memfd::sealed_by("test", |to| keepalived_conf::passing::encode(&model, share, to))
            .unwrap()
    }

    fn virtual_server(port: u16, more: &str) -> String {
        format!(
            "virtual_server 198.51.100.1 {port} {{\n protocol TCP\n {more}\n real_server \
             203.0.113.1 80 {{\n }}\n}}\n"
        )
    }

    /// The ports of the virtual servers in `new` that were reused from `old`.
    fn kept(old: &str, new: &str) -> Vec<u16> {
        let (old, new) = (passed(old), passed(new));
        let mut scripts = Scripts::default();
        let plan = read(&old, None, &MarkNumbers::new(), &mut scripts).unwrap().plan;
        let core = Core::new(plan, &[], &[], Now::default());
        let all = read(&new, None, &MarkNumbers::new(), &mut scripts).unwrap();
        let some = read(&new, Some((&old, &core)), &MarkNumbers::new(), &mut scripts).unwrap();
        assert_eq!((&some.plan, &some.notices), (&all.plan, &all.notices));
        let same = |plan: &&Arc<VsPlan>| core.plans().any(|old| Arc::ptr_eq(old, plan));
        let port = |plan: &Arc<VsPlan>| match plan.key {
            crate::core::VsKey::Address { address, .. } => address.port(),
            _ => 0,
        };
        some.plan.virtual_servers.iter().filter(same).map(port).collect()
    }

    #[test]
    fn unchanged_virtual_servers_are_reused_even_if_moved() {
        let [a, b, c] = [1, 2, 3].map(|port| virtual_server(port, ""));
        let changed = virtual_server(2, "lb_algo rr");
        assert_eq!(kept(&format!("{a}{b}{c}"), &format!("{a}{b}{c}")), [1, 2, 3]);
        assert_eq!(kept(&format!("{a}{b}{c}"), &format!("{a}\n\n{changed}{c}")), [1, 3]);
        assert_eq!(kept(&format!("{a}{b}{c}"), &format!("{c}{b}")), [3, 2]);
        assert_eq!(kept(&a, &format!("{b}{a}")), [1]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn consecutive_reloads_give_the_same_plan_as_a_fresh_decode(
            files in prop::collection::vec(
                (Just((1..=6).collect::<Vec<u16>>()).prop_shuffle(), 0..=6_usize, any::<u8>()),
                2..8,
            ),
        ) {
            let mut scripts = Scripts::default();
            let mut running: Option<(File, Core)> = None;
            for (ports, count, changed) in files {
                let text: String = ports[..count]
                    .iter()
                    .map(|port| match changed >> port & 1 {
                        0 => virtual_server(*port, ""),
                        _ => virtual_server(*port, "lb_algo rr"),
                    })
                    .collect();
                let next = passed(&text);
                let fresh = read(&next, None, &MarkNumbers::new(), &mut scripts).unwrap().plan;
                let core = match running {
                    None => Core::new(fresh, &[], &[], Now::default()),
                    Some((file, mut core)) => {
                        let before = Some((&file, &core));
                        let kept = read(&next, before, &MarkNumbers::new(), &mut scripts);
                        let kept = kept.unwrap().plan;
                        prop_assert_eq!(&kept, &fresh);
                        core.handle(Input::Reload(Box::new(kept)), Now::default());
                        core
                    }
                };
                running = Some((next, core));
            }
        }
    }

    #[test]
    fn plans_with_scripts_or_groups_are_not_reused() {
        let script = virtual_server(1, "quorum_up /nowhere/script");
        let group = "virtual_server_group web {\n 198.51.100.1 80\n}\nvirtual_server group web {\n \
                     protocol TCP\n real_server 203.0.113.1 80 {\n }\n}\n";
        let text = format!("{script}{group}{}", virtual_server(2, ""));
        assert_eq!(kept(&text, &text), [2]);
    }

    #[test]
    fn nothing_is_reused_when_global_settings_change() {
        let a = virtual_server(1, "");
        let other = format!("global_defs {{\n rs_init_notifies\n}}\n{a}");
        assert_eq!(kept(&a, &other), [0; 0]);
    }
}
