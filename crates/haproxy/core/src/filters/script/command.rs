//! `core.register_cli`: runtime API commands that scripts implement.

use std::cell::RefCell;
use std::sync::Arc;

use lua::{Datum, Kind, Step};
use proxy_io::thread::current_number;

use super::host::{ScriptContext, Subject};
use super::log_error;
use super::wait::{MAX_READ, Waits};
use crate::state::Generation;

/// The command that these words begin with, if a script has registered one.
pub fn find(generation: &Generation, words: &[String]) -> Option<Arc<str>> {
    let scripts = generation.config.global.scripts.as_ref()?;
    let is_prefix = |name: &str| {
        let mut typed = words.iter();
        name.split(' ').all(|word| typed.next().is_some_and(|it| it == word))
    };
    let commands = scripts.functions().iter().filter(|function| function.kind == Kind::Command);
    commands.map(|function| &function.name).find(|name| is_prefix(name)).map(Arc::clone)
}

/// The help entries of the scripts' commands: keywords and usage.
pub fn help(generation: &Generation) -> Vec<(String, String)> {
    let functions = generation.config.global.scripts.iter().flat_map(|scripts| scripts.functions());
    let commands = functions.filter(|function| function.kind == Kind::Command);
    commands.map(|function| (function.name.to_string(), function.usage.clone())).collect()
}

/// Runs a command, and returns its output. The script gets no further input from the client.
pub async fn run(generation: &Arc<Generation>, name: &str, words: &[String]) -> String {
    let scripts = generation.config.global.scripts.as_ref();
    let Some(mut run) = scripts.and_then(|all| all.start(Kind::Command, name, current_number()))
    else {
        return String::new();
    };
    let (mut waits, mut priv_value, mut out) = (Waits::default(), None, Vec::new());
    let mut resume_args: Vec<Datum> = words.iter().map(|word| word.as_str().into()).collect();
    let variables = RefCell::default();
    while out.len() < MAX_READ {
        let step = generation.without_connection(&variables, |inputs| {
            run.step(
                &mut ScriptContext::new(generation, Subject::Expression(inputs)),
                &mut priv_value,
                resume_args,
            )
        });
        resume_args = match waits.observe(step) {
            Step::Done(_) => break,
            Step::Failed(reason) => {
                log_error(generation, &format!("Lua cli '{name}': {reason}."));
                break;
            }
            Step::Yield => {
                tokio::task::yield_now().await;
                Vec::new()
            }
            Step::Wait(operation, values) => match &*operation {
                "done" | "close" | "reply" => break,
                "send" => {
                    let text = values.first().and_then(Datum::text).unwrap_or_default();
                    out.extend_from_slice(&text);
                    vec![Datum::Int(text.len() as i64)]
                }
                "receive" | "line" => vec!["".into()],
                _ => waits.perform(&operation, &values).await,
            },
        };
    }
    String::from_utf8_lossy(&out).into_owned()
}
