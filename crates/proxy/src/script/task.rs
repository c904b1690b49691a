//! `core.register_task`: scripts that belong to no connection. They have a thread of their own, which ends
//! with their configuration.

use std::sync::Arc;
use std::time::Duration;

use lua::{Datum, Driven, Scripts, Step};

use super::host::{About, Stage};
use super::wait::Waits;
use super::{complain, have_same_scripts, socket};
use crate::state::World;

/// Begins the tasks of a configuration.
pub(crate) fn begin(world: &Arc<World>) {
    let Some(scripts) = world.config.global.scripts.clone() else { return };
    let world = Arc::clone(world);
    let thread = std::thread::Builder::new().name("lua".to_owned());
    let begun = thread.spawn(move || match crate::worker::runtime() {
        Ok(runtime) => {
            runtime.block_on(async {
                tokio::select! {
                    () = tasks(world, &scripts) => {}
                    () = socket::end_forgotten(&scripts) => {}
                }
            });
            // The tasks end with it, and then their sockets.
            drop(runtime);
            scripts.collect();
        }
        Err(error) => log::error!("no Lua tasks: {error}"),
    });
    if let Err(error) = begun {
        log::error!("no Lua tasks: {error}");
    }
}

/// Runs tasks until other scripts are in force, and no request can be waiting for these.
async fn tasks(mut world: Arc<World>, scripts: &Arc<Scripts>) {
    let process = Arc::clone(&world.process);
    loop {
        let registered = process.new_tasks.notified();
        for run in scripts.tasks() {
            let world = Arc::clone(&world);
            tokio::task::spawn_local(run.drive(async |run| task(run, world).await));
        }
        let _ = tokio::time::timeout(Duration::from_secs(1), registered).await;
        match process.newer(&world) {
            Some(now) if have_same_scripts(&world, &now) => world = now,
            Some(_) if !scripts.are_called() => return,
            _ => {}
        }
    }
}

async fn task(mut run: Driven<'_>, mut world: Arc<World>) {
    let (mut waits, mut own, mut answers) = (Waits::default(), None, Vec::new());
    loop {
        if let Some(now) = world.process.newer(&world).filter(|now| have_same_scripts(&world, now))
        {
            world = now;
        }
        let mut stage = Stage::new(&world, About::Nothing);
        answers = match waits.follow(run.go(&mut stage, &mut own, answers)) {
            Step::Done(_) => return,
            Step::Failed(why) => return complain(&world, &format!("Lua task: {why}.")),
            Step::Yield => {
                tokio::task::yield_now().await;
                Vec::<Datum>::new()
            }
            Step::Wait(what, _) if what == "done" => return,
            Step::Wait(what, values) => waits.answer(&what, &values).await,
        };
    }
}
