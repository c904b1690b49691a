//! Checks scripts: whether they exist, which user runs them, and shell syntax that no shell will interpret.

use std::path::Path;

use findings::source::Span;

use super::{Script, ScriptProblem, Subject};
use crate::diagnostic::{Class, Code, Diagnostics, IntoDiagnostic, Scripts};
use crate::lexer::script_words;
use crate::model::checker::CheckerKind;
use crate::model::{Command, Model, program_name};

/// The purpose of a script, which determines how Keepalived reacts if it cannot be run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    /// A tracked script: disabled, with a configuration error.
    Track,
    /// A health check: disabled, with a log message.
    Check,
    /// A notify script: dropped, with a log message.
    Notify,
}

pub(super) fn check(subject: &Subject<'_>, found: &mut Diagnostics) {
    // Invalid instances count too, so search the tree instead of the model.
    let any_router = subject
        .tree
        .items
        .iter()
        .any(|item| matches!(item.keyword.as_str(), "vrrp_instance" | "announce_instance"));
    let commands = commands(subject.model, any_router);
    let mut as_root = Vec::new();
    let mut not_run = Vec::new();
    let mut has_default_user = false;
    for (command, used) in &commands {
        let program = command.program();
        shell_syntax(subject, command, found);
        backslashes(subject, command, found);
        if *used != Use::Notify {
            signals(subject, command, found);
            proxy_by_path(subject, command, found);
        }
        if program.contains('/') && !program.starts_with('/') {
            Scripts::Relative
                .warning(format!("{program} is a relative path"))
                .at(
                    command.span,
                    "depends on the daemon's working directory, which is / for a service",
                )
                .help("use the absolute path")
                .naming(program_name(program))
                .report_to(found);
        }
        if let Some(script) = subject.environment.script(command, &subject.model.global) {
            let runs = report(subject.model, command, &script, *used, found);
            has_default_user |= command.user.is_none() && !script.as_root;
            if !runs {
                not_run.push(command.span);
            } else if script.as_root {
                as_root.push(*command);
            }
        }
    }
    if let (false, Some(first)) = (subject.model.global.script_security, as_root.first()) {
        let count = as_root.len();
        let mut diagnostic = Scripts::NoSecurity
            .warning(match count {
                1 => format!("{} runs as root without script security", first.program()),
                _ => format!("{count} scripts run as root without script security"),
            })
            .class(Class::ScriptSecurity)
            .naming(program_name(first.program()))
            .at(first.span, "as root");
        for other in as_root.iter().skip(1).take(3) {
            diagnostic = diagnostic.also(other.span, "as root too");
        }
        diagnostic = diagnostic.help(
            "in global_defs, write `script_user USER`, or `script_user root` and \
             `enable_script_security`",
        );
        // With script security on, a script that other users can modify would no longer run.
        let insecure = found.iter().any(|it| it.code == Code::Scripts(Scripts::Insecure));
        if let Some((at, lines)) = security_lines(subject, has_default_user).filter(|_| !insecure) {
            diagnostic = diagnostic.suggest(at, lines);
        }
        diagnostic.report_to(found);
    }
    for script in &subject.model.scripts {
        let runs = !not_run.contains(&script.script.span);
        if let Some(check) = script.script.liveness_check().filter(|_| runs) {
            let (program, process) = (check.program.name(), &check.process);
            Scripts::BuiltinCheck
                .advice(format!("`{program}` is replaced by a built-in process check"))
                .at(
                    script.script.span,
                    format!("same result as `{program}`, within 0.5 s after {process} exits"),
                )
                .report_to(found);
        }
        let (interval, timeout) = (script.interval, script.timeout);
        if let (true, Some(span)) = (timeout > interval, script.origins.of("timeout").span()) {
            let mut diagnostic = Scripts::Timeout
                .advice(format!("`{}` may run longer than its interval", script.name))
                .at(span, format!("up to {} s", timeout.as_secs_f64()));
            if let Some(span) = script.origins.of("interval").span() {
                diagnostic = diagnostic.also(span, format!("{} s", interval.as_secs_f64()));
            }
            diagnostic.help(
                "runs do not overlap, so a script that hangs is detected only after its timeout",
            ).report_to(found);
        }
    }
}

/// A check that was written for Keepalived 2.3 may get other arguments here, and then fails on all nodes.
fn backslashes(subject: &Subject<'_>, command: &Command, found: &mut Diagnostics) {
    fn words(text: &str) -> Option<Vec<String>> {
        let words = script_words(text, 0..text.len()).ok()?;
        Some(words.into_iter().map(|word| word.text).collect())
    }
    let written = subject.sources.text(command.span);
    if !written.contains('\\') {
        return;
    }
    // 2.3 removes the outer quotes and keeps each backslash with the following character.
    let (mut kept, mut escaped) = (String::new(), false);
    for c in written.chars() {
        let is_quoting = matches!(c, '"' | '\'' | ' ' | '\t');
        if c == '\\' || (escaped && is_quoting) {
            kept.push('\\');
        }
        kept.push(c);
        escaped = c == '\\' && !escaped;
    }
    let arguments = |text: &str| words(words(text)?.first()?);
    if arguments(written) != arguments(&kept) {
        Scripts::Backslashes
            .warning("this command gets different arguments than in Keepalived 2.3")
            .at(command.span, "backslashes are resolved twice, as in 2.2.7; 2.3 resolves them once")
            .help("put the command into a script file, which works the same in all versions")
            .unreported()
            .report_to(found);
    }
}

/// The lines that enable script security without changing any script's user, and where to insert them.
/// `has_default_user`: some scripts run as `keepalived_script`.
fn security_lines(subject: &Subject<'_>, has_default_user: bool) -> Option<(Span, String)> {
    let has_user = has_default_user || subject.model.global.script_user.is_some();
    let lines = |indent: &str| {
        let user = if has_user { String::new() } else { format!("\n{indent}script_user root") };
        format!("{user}\n{indent}enable_script_security")
    };
    let items = &subject.tree.items;
    let Some(defs) = items.iter().find(|item| item.keyword.as_str() == "global_defs") else {
        let first = items.first()?.keyword.span;
        // Insert before a condition such as `@lb1`, which belongs to the existing line.
        let line = subject.sources.location(first).line;
        let start = u32::try_from(subject.sources.file(first.file).line_range(line)?.start).ok()?;
        let at = Span { start, end: start, ..first };
        return Some((at, format!("global_defs {{{}\n}}\n\n", lines("    "))));
    };
    let open = defs.block.as_ref()?.open;
    let at = Span { start: open.end, ..open };
    // Use the indentation of the existing lines.
    let before = subject.sources.file(open.file).text().get(open.end as usize..)?;
    let next = before.lines().skip(1).find(|line| !line.trim().is_empty()).unwrap_or("    ");
    let indent = &next[..next.len() - next.trim_start().len()];
    Some((at, lines(indent)))
}

/// Every command of a configuration, including duplicates.
pub fn commands_of(model: &Model) -> impl Iterator<Item = &Command> {
    commands(model, true).into_iter().map(|(command, _)| command)
}

/// Reports `killall -0 PROGRAM` and similar commands whose user may not signal the program.
fn signals(subject: &Subject<'_>, command: &Command, found: &mut Diagnostics) {
    let program = file_name(command.program());
    let sends_signal_0 = matches!(program, "killall" | "pkill" | "kill")
        && command.args().iter().any(|arg| arg == "-0");
    if !sends_signal_0 {
        return;
    }
    let user = match &command.user {
        Some(user) if matches!(user.user.as_str(), "root" | "0") => return,
        Some(user) => user.user.as_str(),
        // The default user is `keepalived_script`, if it exists.
        None => match subject.environment.script(command, &subject.model.global) {
            Some(script) if !script.as_root && script.findings.is_empty() => "keepalived_script",
            _ => return,
        },
    };
    let target = command.args().last().filter(|arg| !arg.starts_with('-'));
    let target = target.filter(|_| program != "kill").map_or("PROGRAM", String::as_str);
    let message = format!("`{program} -0` fails as {user} if the process belongs to another user");
    Scripts::Signal
        .warning(message)
        .at(command.span, format!("runs as {user}, without permission to signal it"))
        .help(format!(
            "use `pidof {target}`, which needs no permission, or replace the script with `vrrp_track_process`"
        ))
        .report_to(found);
}

/// Reports `pidof /usr/sbin/haproxy` and the like, in a command or its script, if the path is also the VRRP daemon's
/// executable.
fn proxy_by_path(subject: &Subject<'_>, command: &Command, found: &mut Diagnostics) {
    let written = command.words.join(" ");
    let text = subject.environment.script_text(command.program().as_ref()).unwrap_or_default();
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let commands = std::iter::once(&*written).chain(lines).flat_map(|it| it.split([';', '|', '&']));
    let is_daemon = |(_, path): &(&str, &str)| subject.environment.is_daemon_file(Path::new(path));
    let Some((program, path)) = commands.filter_map(proxy_lookup).find(is_daemon) else { return };
    Scripts::FindsDaemon
        .warning(format!("`{program}` finds the VRRP daemon by the path {path}"))
        .at(command.span, "both names lead to one file, so a dead proxy goes unnoticed")
        .help(format!("use `track_proxy`, or write `{}` without its directory", file_name(path)))
        .report_to(found);
}

/// The program and the path, if a shell command looks for the proxy's processes by their file.
fn proxy_lookup(command: &str) -> Option<(&str, &str)> {
    let mut words = command.split(|c: char| c.is_whitespace() || "\"'`()<>".contains(c));
    let program = words.by_ref().map(file_name).find(|it| matches!(*it, "pidof" | "killall"))?;
    let path = words.find(|it| it.starts_with('/') && file_name(it).contains("haproxy"))?;
    Some((program, path))
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Every command that would be run.
fn commands(model: &Model, any_router: bool) -> Vec<(&Command, Use)> {
    let mut commands = Vec::new();
    // Keepalived validates every script, tracked or not, if there is a virtual router.
    let scripts = model.scripts.iter().filter(|_| any_router);
    commands.extend(scripts.map(|s| (&s.script, Use::Track)));
    let notify = model
        .vrrp
        .iter()
        .map(|i| &i.notify)
        .chain(model.sync_groups.iter().map(|g| &g.notify))
        .flat_map(crate::model::vrrp::NotifyScripts::all);
    commands.extend(notify.map(|c| (c, Use::Notify)));
    let global = &model.global;
    let fifos = [&global.notify_fifo, &global.vrrp_notify_fifo, &global.lvs_notify_fifo];
    commands.extend(
        fifos.into_iter().flatten().filter_map(|f| f.script.as_ref()).map(|c| (c, Use::Notify)),
    );
    let once = [&global.startup_script, &global.shutdown_script];
    commands.extend(once.into_iter().flatten().map(|c| (c, Use::Notify)));
    for server in &model.virtual_servers {
        let quorum = [&server.quorum_up, &server.quorum_down];
        commands.extend(quorum.into_iter().flatten().map(|c| (&**c, Use::Notify)));
        for real in &server.real_servers {
            let notify = [&real.notify_up, &real.notify_down];
            commands.extend(notify.into_iter().flatten().map(|c| (&**c, Use::Notify)));
            for checker in &real.checkers {
                if let CheckerKind::Misc(misc) = &checker.kind {
                    commands.push((&misc.command, Use::Check));
                }
            }
        }
    }
    commands
}

/// Reports the environment's findings about a script. Returns whether the script can run.
fn report(
    model: &Model,
    command: &Command,
    script: &Script,
    used: Use,
    found: &mut Diagnostics,
) -> bool {
    let mut runs = true;
    for finding in &script.findings {
        let stops = matches!(finding.problem, ScriptProblem::NotRunnable | ScriptProblem::NoUser)
            || (finding.problem == ScriptProblem::Insecure && model.global.script_security);
        let code = match finding.problem {
            ScriptProblem::NotRunnable | ScriptProblem::NoUser => Scripts::NotRunnable,
            ScriptProblem::NoInterpreter | ScriptProblem::NoFirstLine => Scripts::NoInterpreter,
            ScriptProblem::Insecure => Scripts::Insecure,
            // Already reported by the host-independent checks.
            ScriptProblem::Relative | ScriptProblem::ShellSyntax => continue,
            ScriptProblem::Remark => Scripts::Remark,
        };
        let affects_status =
            stops && (used == Use::Track || finding.problem != ScriptProblem::NotRunnable);
        let mut diagnostic = if stops && used != Use::Notify {
            code.error(finding.message.clone())
                .at(command.span, "not run, so its check has no effect")
        } else if stops {
            code.warning(finding.message.clone()).at(command.span, "not run")
        } else if finding.problem == ScriptProblem::Insecure {
            code.warning(finding.message.clone()).at(command.span, "run by root")
        } else if finding.problem == ScriptProblem::NoInterpreter {
            code.warning(finding.message.clone()).at(command.span, "each run fails")
        } else if finding.problem == ScriptProblem::NoFirstLine {
            code.warning(finding.message.clone()).at(
                command.span,
                "Standfast runs it with /bin/sh; Debian's Keepalived does not run it",
            )
        } else {
            code.advice(finding.message.clone()).at(command.span, "")
        };
        if affects_status {
            diagnostic = diagnostic.class(Class::Complaint);
        }
        if !finding.remedy.is_empty() {
            diagnostic = diagnostic.help(finding.remedy.clone());
        }
        diagnostic.naming(program_name(command.program())).report_to(found);
        runs &= !stops;
    }
    runs
}

fn shell_syntax(subject: &Subject<'_>, command: &Command, found: &mut Diagnostics) {
    let program = command.program();
    let name = file_name(program);
    let shell = matches!(name, "sh" | "bash" | "dash" | "ash" | "ksh" | "zsh" | "busybox" | "env");
    if shell && command.args().iter().any(|arg| arg.starts_with('-') && arg.contains('c')) {
        return;
    }
    const WORDS: [&str; 8] = ["if", "[", "[[", "while", "for", "test", "exit", "!"];
    let word = if WORDS.contains(&name) && name != "test" {
        Some(program)
    } else {
        command.args().iter().map(String::as_str).find(|word| is_shell_syntax(word))
    };
    let Some(word) = word else { return };
    // Point at the word itself if it appears verbatim in the source.
    let written = subject.sources.text(command.span);
    let span = match written.find(&format!(" {word}")) {
        Some(at) => command.span.part(at + 1, word.len()),
        None => command.span,
    };
    let label = match WORDS.contains(&word) {
        true => "no program".to_owned(),
        false => format!("an argument of `{name}`"),
    };
    Scripts::ShellSyntax
        .warning(format!("this command is not run by a shell: `{word}`"))
        .at(span, label)
        .help("put the command into a script file, or use /bin/sh -c '…'")
        .report_to(found);
}

fn is_shell_syntax(word: &str) -> bool {
    const OPERATORS: [&str; 13] =
        ["|", "||", "&", "&&", ";", ">", ">>", "<", "<<", "2>&1", "&>", "2>", "then"];
    OPERATORS.contains(&word)
        || word.starts_with(">/")
        || word.starts_with("2>/")
        || word.starts_with("&>/")
        || word.starts_with("$(")
        || (word.starts_with('`') && word.len() > 1)
        || (word.len() > 1 && word.ends_with(';'))
        || word
            .strip_prefix('$')
            .is_some_and(|rest| rest.starts_with(|c: char| c == '{' || c.is_ascii_alphabetic()))
}
