//! `keepalived -t`: messages in Keepalived's format, and its documented exit status.

use std::io::Write;
use std::path::Path;

use findings::{Public, render};
use inspect::configuration::check_keepalived_conf;
use keepalived_conf::diagnostic::{Class, Diagnostic, Language};
use keepalived_conf::verdict;
use supervisor::machine::ThisMachine;
use supervisor::options::Options;
use supervisor::reading;
use supervisor::reading::ConfigFiles;
use sys::logging::is_journal;

/// Checks the file that the options name.
pub(crate) fn config_test(options: &Options, log: Option<&Path>) -> u8 {
    let mut out: Box<dyn Write> = match log {
        None => Box::new(std::io::stderr().lock()),
        Some(path) if path == Path::new("/dev/null") => Box::new(std::io::sink()),
        Some(path) => match sys::fsafe::append(path, 0o644) {
            Ok(file) => Box::new(file),
            Err(error) => {
                eprintln!("{}: {error}", path.display());
                return supervisor::daemon::exit::FATAL;
            }
        },
    };
    for text in options.ignored.iter() {
        let _ = writeln!(out, "{text}");
    }
    if !options.unexpected.is_empty() {
        let _ = writeln!(out, "Unexpected argument(s): {}", options.unexpected.join(" "));
    }
    let opened = match ConfigFiles::new(&options.config) {
        Ok(opened) => opened,
        Err(error) => {
            let _ = writeln!(out, "Unable to read {}: {error}", options.config.display());
            return verdict::SECURITY_OR_FILE;
        }
    };
    if let Some(name) = &options.namespace
        && let Err(error) = sys::netns::enter(name)
    {
        let _ = writeln!(out, "network namespace {name}: {error}");
        return verdict::CANNOT_RUN;
    }
    let load = reading::load_options(options.config_id.as_deref(), options.all_includes);
    let checked = check_keepalived_conf(opened.path(), opened.load(&load), &ThisMachine::default());
    let sources = &checked.loaded.sources;
    let (public, is_logged) =
        (Public::new(sources), log.is_some() || is_journal(std::io::stderr()));
    let is_shown =
        |it: &&Diagnostic| it.class != Class::Unnoticed || it.code == Language::NoEffect.into();
    for finding in checked.findings.iter().filter(is_shown) {
        let line = if is_logged { public.line(finding) } else { render::line(finding, sources) };
        let _ = writeln!(out, "{line}");
    }
    let advice = checked.findings.iter().filter(|it| !is_shown(it)).count();
    if advice > 0 && log.is_none() {
        let _ = writeln!(
            out,
            "run standfast check {} for more findings ({advice})",
            options.config.display()
        );
    }
    let status = verdict::exit_status(&checked.findings);
    // The process exits anyway: freeing a large tree would take as long as checking it.
    std::mem::forget(checked);
    status
}
