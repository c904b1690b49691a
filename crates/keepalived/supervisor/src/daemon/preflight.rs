//! Runs the checks of a reload in another process, on files that are not installed yet.

use control::proxy::Part;
use findings::files::FileSystem;
use notify::outside::Queries;

use super::queries::{newly_unusable, unusable};
use super::reload::{Baseline, known_errors, sections};
use super::settings::Settings;
use crate::options::{Action, Options, parse};
use crate::reading::{self, ConfigText};

/// Why the daemon with this pid would refuse to reload from `files`. `new_parts` are the sections that a proxy gets
/// before that reload. This needs root, and may hang while it looks up users.
///
/// The daemon also accepts the errors of its first configuration, which are not known here.
pub fn reload_refusal(
    pid: u32,
    config_id: Option<&str>,
    files: &dyn FileSystem,
    new_parts: &[Part],
) -> Option<String> {
    let text = ConfigText::of_daemon(pid).ok()??;
    let config = text.files.first()?.path.clone().into();
    let options = Options { config, config_id: config_id.map(str::to_owned), ..options_of(pid) };
    let active = reading::read_again(text, &options)?;
    let new = match reading::read_from(files, &options.config, &options) {
        Ok(new) => new,
        Err(error) => return Some(error),
    };
    let mut known_errors = known_errors(&active);
    let expected = sections(&new.model).filter(|(part, _)| new_parts.contains(part));
    known_errors.extend(expected.map(|(_, error)| error));
    let settings = Settings::of(&active.model);
    let baseline = Baseline { options: &options, settings: &settings, known_errors: &known_errors };
    baseline.refusal_reason(&new).or_else(|| {
        // The daemon either lacks these already, or keeps their last good values.
        let lacking = unusable(&active.model);
        let accepted: Vec<_> = lacking.iter().filter(|it| it.is_used).map(|it| &it.what).collect();
        let queries = [&Queries::of(&active.model), &Queries::of(&new.model)];
        newly_unusable(&options.config, queries, &unusable(&new.model), &accepted)
    })
}

fn options_of(pid: u32) -> Options {
    let command_line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let args: Vec<_> = command_line.split_terminator('\0').skip(1).map(str::to_owned).collect();
    match parse(&args) {
        Ok(Action::Run(options)) => *options,
        _ => Options::default(),
    }
}
