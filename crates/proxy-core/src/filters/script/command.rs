//! `core.register_cli`: runtime API commands that scripts implement.

use std::cell::RefCell;
use std::sync::Arc;

use lua::{Datum, Kind, Step};
use proxy_io::thread::here;

use super::complain;
use super::host::{About, Stage};
use super::wait::{LARGEST, Waits};
use crate::state::World;

/// The command that these words begin with, if a script has registered one.
pub fn find(world: &World, words: &[String]) -> Option<Arc<str>> {
    let scripts = world.config.global.scripts.as_ref()?;
    let begins = |name: &str| {
        let mut said = words.iter();
        name.split(' ').all(|word| said.next().is_some_and(|it| it == word))
    };
    let commands = scripts.functions().iter().filter(|function| function.kind == Kind::Command);
    commands.map(|function| &function.name).find(|name| begins(name)).map(Arc::clone)
}

/// The help entries of the scripts' commands: keywords and usage.
pub fn help(world: &World) -> Vec<(String, String)> {
    let functions = world.config.global.scripts.iter().flat_map(|scripts| scripts.functions());
    let commands = functions.filter(|function| function.kind == Kind::Command);
    commands.map(|function| (function.name.to_string(), function.usage.clone())).collect()
}

/// Runs a command, and returns its output. The script gets no further input from the client.
pub async fn run(world: &Arc<World>, name: &str, words: &[String]) -> String {
    let scripts = world.config.global.scripts.as_ref();
    let Some(mut run) = scripts.and_then(|all| all.begin(Kind::Command, name, here())) else {
        return String::new();
    };
    let (mut waits, mut own, mut out) = (Waits::default(), None, Vec::new());
    let said = words.iter().map(|word| word.as_str().into());
    let mut answers: Vec<Datum> = ["command".into(), name.into()].into_iter().chain(said).collect();
    let variables = RefCell::default();
    while out.len() < LARGEST {
        let step = world.without_connection(&variables, |inputs| {
            run.go(&mut Stage::new(world, About::Look(inputs)), &mut own, answers)
        });
        answers = match waits.follow(step) {
            Step::Done(_) => break,
            Step::Failed(why) => {
                complain(world, &format!("Lua cli '{name}': {why}."));
                break;
            }
            Step::Yield => {
                tokio::task::yield_now().await;
                Vec::new()
            }
            Step::Wait(what, values) => match &*what {
                "done" | "close" | "reply" => break,
                "send" => {
                    let text = values.first().and_then(Datum::text).unwrap_or_default();
                    out.extend_from_slice(&text);
                    vec![Datum::Int(text.len() as i64)]
                }
                "receive" | "line" => vec!["".into()],
                _ => waits.answer(&what, &values).await,
            },
        };
    }
    String::from_utf8_lossy(&out).into_owned()
}
