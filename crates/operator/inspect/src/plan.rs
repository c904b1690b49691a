//! `standfast plan` and the summary of `standfast reload --dry-run`: what a reload would add, change, move or
//! interrupt, compared with the running configuration.
//!
//! The running keepalived.conf comes from the API, and the running haproxy.cfg from the proxy's socket. Both have
//! digests in place of their passwords.
//!
//! | subject | module |
//! |---|---|
//! | virtual routers | `routers` |
//! | virtual servers | `servers` |
//! | the other lines of keepalived.conf | `blocks` |
//! | the proxy | `proxies` |
//! | certificates, maps and other files of the proxy | `inputs` |
//! | differences between lines, in words | `wording` |
//! | `track_proxy`, which links the two files | `tracked` |

pub mod blocks;
mod inputs;
mod proxies;
mod routers;
mod servers;
pub(crate) mod tracked;
mod wording;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use control::daemon::{ChangedSettings, Configuration, ConfigurationFile, Status};
use control::inputs::LoadedConfiguration;
use control::proxy::ProxyStatus;
use findings::files::{FileSystem as _, MemoryFiles, RealFiles};
use findings::render::{Style, group, mask_file, mask_lines};
use findings::repeated::repeated;
use findings::source::{SourceFile, SourceMap, Span};
use findings::{Language, Public, Severity};
use haproxy_cfg::Config;
use haproxy_cfg::diagnostics::HaProxy;
use keepalived_conf::Loaded;
use keepalived_conf::diagnostic::Keepalived;
use keepalived_conf::model::Model;
use serde::Serialize;
use supervisor::daemon::Planner;
use supervisor::machine::ThisMachine;
use supervisor::names::MachineNames;
use supervisor::reading;

use self::proxies::ParsedConfig;
use crate::api::{Api, Running};
use crate::configuration::{CheckEnvironment, Checked, Process, Scope, Texts};
use crate::terminal::{self, Presentation, painted};
use crate::{api, configuration};

/// The maximum number of lines for one subject, and in total.
const MAX_PER_SUBJECT: usize = 20;
const MAX_LINES: usize = 100;

/// The note for a proxy that cannot be queried on its socket.
const NOT_COMPARED: &str = "not compared: runtime changes, passwords, and the contents of certificates,\n    \
     maps and other files; that needs root and a proxy that runs this version\n";

/// Only the daemon knows the errors of its first configuration.
const ROLLBACK: &str = "keepalived.conf errors that the daemon was started with are accepted, though:\n    install \
     the file and run `standfast reload --dry-run`\n";

/// The consequence of a change after which nodes reject each other's adverts.
const SPLIT_BRAIN_WARNING: &str =
    "two nodes may be MASTER until all have this change; reload all nodes at the same time";

/// One thing that a reload would do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    kind: Kind,
    /// For example `vrrp_instance VI_1` or `backend api`.
    subject: String,
    /// The description. It quotes keywords and names, but no values.
    what: String,
    /// The description for a terminal, if there are values to show.
    #[serde(skip)]
    with_values: Option<String>,
    /// The new line, until [`locate`] has added it to `what`.
    #[serde(skip)]
    span: Option<Span>,
    /// Clients may notice the change.
    interrupts: bool,
    /// The effect on clients is known. Set by `interrupts_if` and `harmless_if`.
    judged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Added,
    Removed,
    Changed,
}

impl Change {
    fn new(kind: Kind, subject: impl Into<String>, what: impl Into<String>) -> Self {
        let (subject, what) = (subject.into(), what.into());
        Self {
            kind,
            subject,
            what,
            with_values: None,
            span: None,
            interrupts: false,
            judged: false,
        }
    }

    fn added(subject: impl Into<String>, what: impl Into<String>) -> Self {
        Self::new(Kind::Added, subject, what)
    }

    fn removed(subject: impl Into<String>, what: impl Into<String>) -> Self {
        Self::new(Kind::Removed, subject, what)
    }

    fn changed(subject: impl Into<String>, what: impl Into<String>) -> Self {
        Self::new(Kind::Changed, subject, what)
    }

    /// Sets the description for a terminal.
    fn with_terminal_text(self, with_values: impl Into<String>) -> Self {
        Self { with_values: Some(with_values.into()), ..self }
    }

    /// Applies `reword` to both descriptions.
    fn reworded(self, reword: impl Fn(&str) -> String) -> Self {
        let with_values = self.with_values.as_deref().map(&reword);
        Self { what: reword(&self.what), with_values, ..self }
    }

    /// Marks the change as harmless to clients, if the condition is true.
    fn harmless_if(mut self, is_harmless: bool) -> Self {
        self.judged |= is_harmless;
        self
    }

    /// Marks the change as noticeable to clients, if the condition is true.
    fn interrupts_if(mut self, interrupts: bool) -> Self {
        self.interrupts = interrupts;
        self.judged |= interrupts;
        self
    }

    /// One line with values, for a terminal.
    pub fn line(&self, colour: bool) -> String {
        self.line_with(self.with_values.as_ref().unwrap_or(&self.what), colour)
    }

    fn line_with(&self, what: &str, colour: bool) -> String {
        let (sign, number) = match (self.interrupts, self.kind) {
            (true, _) => ("!", 1),
            (_, Kind::Added) => ("+", 2),
            (_, Kind::Removed) => ("-", 3),
            (_, Kind::Changed) => ("~", 3),
        };
        format!("{} {}: {what}\n", painted(sign, number, colour), self.subject)
    }
}

/// Adds file and line to the changes that have a line in `sources`.
fn locate(changes: &mut [Change], sources: &SourceMap) {
    for change in changes {
        if let Some(span) = change.span.take().map(|it| sources.outermost(it)) {
            let path = sources.file(span.file).path().display();
            change.what += &format!(" at {path}:{}", sources.location(span).line);
        }
    }
}

/// Renders the changes, those that clients may notice first, and a summary line.
pub fn text(changes: &[Change], presentation: Presentation) -> String {
    let Presentation { colour, values_in_output, .. } = presentation;
    let mut out = String::new();
    let sorted = |interrupts| changes.iter().filter(move |it| it.interrupts == interrupts);
    let (mut counts, mut shown) = (BTreeMap::new(), 0);
    for change in sorted(true).chain(sorted(false)) {
        let count: &mut usize = counts.entry(&change.subject).or_default();
        *count += 1;
        if *count <= MAX_PER_SUBJECT && shown < MAX_LINES {
            out += &match values_in_output {
                true => change.line(colour),
                false => change.line_with(&change.what, colour),
            };
            shown += 1;
        }
    }
    if let hidden @ 1.. = changes.len() - shown {
        out += &format!("… and {hidden} more; `standfast plan --json` lists all changes\n");
    }
    let interrupting = sorted(true).count();
    // Writing to a String cannot fail.
    let _ = match (changes.len(), interrupting) {
        (0, _) => writeln!(out, "nothing would change"),
        (_, 0) if changes.iter().all(|it| it.judged) => writeln!(out, "nothing is interrupted"),
        (_, 0) => writeln!(out, "the effect of the changes on clients was not checked"),
        (_, 1) => writeln!(out, "clients may notice 1 change"),
        (_, many) => writeln!(out, "clients may notice {many} changes"),
    };
    out
}

/// What a reload would do.
#[derive(Debug, Default)]
pub struct Plan {
    /// Empty if nothing would change.
    pub changes: Vec<Change>,
    /// What could not be compared, in whole lines.
    pub notes: String,
}

/// Why there is no plan.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// A file is unreadable, or a reload would be refused: the findings, in whole lines.
    #[error("{0}")]
    Files(String),
    /// Nothing is running, or it does not respond.
    #[error(transparent)]
    Query(api::Error),
}

/// Compares the configuration at `paths` with what runs on this machine. To plan files that are not installed yet,
/// give their contents to [`Texts::keep`] under their final paths.
pub fn of_files(
    paths: &[PathBuf],
    texts: Texts,
    api: &Api,
    presentation: Presentation,
) -> Result<Plan, Failure> {
    let mut running = api::running(api);
    if let Ok(Running { status, .. }) = &mut running
        && status.proxies.iter().any(|it| it.silent)
        && let all = control::proxies::running_with_long_timeout()
        && all.len() == status.proxies.len()
    {
        status.proxies = all;
    }
    let id = running.as_ref().ok().and_then(|it| it.configuration.config_id.as_deref());
    let scope = Scope { elsewhere: false, config_id: id, for_reload: true };
    let found = configuration::group_by_node(paths, &texts);
    let read = |path: Option<&Path>| {
        control::proxies::loaded(proxy_of(Some(path?), running.as_ref().ok()?)?.pid)
    };
    let loaded: Vec<_> = found.nodes.iter().map(|node| read(node.proxy.as_deref())).collect();
    let nodes = found.nodes.iter().zip(&loaded).map(|(node, loaded)| {
        configuration::check_for(node, &texts, &scope, loaded.as_ref().map(Process::of).as_ref())
    });
    let nodes: Vec<_> = nodes.collect();
    if !found.unreadable.is_empty() {
        let lines = found.unreadable.iter().map(|(it, why)| format!("{}: {why}\n", it.display()));
        return Err(Failure::Files(lines.collect()));
    }
    let mut errors: String = nodes
        .iter()
        .map(|node| refusing_errors(node, running.as_ref().ok(), presentation))
        .collect();
    if !errors.is_empty() {
        errors += "a reload would be refused; run `standfast check` to see all findings\n";
        let has_reloaded = running.as_ref().is_ok_and(|it| it.configuration.generation > 1);
        if has_reloaded && nodes.iter().any(|node| node.failover.is_some()) {
            errors += ROLLBACK;
        }
        return Err(Failure::Files(errors));
    }
    let running = running.map_err(Failure::Query)?;
    let mut changes = Vec::new();
    let mut is_complete = true;
    for (node, loaded) in nodes.iter().zip(&loaded) {
        changes
            .extend(node.failover.iter().flat_map(|it| of_failover(&it.loaded.sources, &running)));
        let proxy = proxy_of(node.proxy.as_ref().map(|it| &*it.path), &running);
        let config = node.proxy.as_ref().and_then(|it| it.config.as_ref());
        changes.extend(config.iter().flat_map(|it| of_proxy(it, proxy, loaded.as_ref(), &running)));
        let model = node.failover.as_ref().map(|it| &it.model);
        changes.extend(tracked::compare(model, config, proxy, &running.status));
        is_complete &= config.is_none() || proxy.is_none() || loaded.is_some();
    }
    let dropped = runtime_changes(&nodes, &running);
    let notes = match (is_complete, &dropped) {
        (false, _) => NOT_COMPARED,
        (true, None) => {
            "not compared: runtime changes, because the proxy did not list them in time\n"
        }
        (true, Some(_)) => "",
    };
    let notes = notes.to_owned();
    changes.extend(dropped.into_iter().flatten());
    Ok(Plan { changes, notes })
}

/// What a reload would change in the daemon at `api`; `None` if the files cannot be compared. `settings` are the
/// changes that the daemon has found itself, because two masked secrets may look the same.
pub(crate) fn of_reload(api: &Api, settings: Vec<ChangedSettings>) -> Option<Vec<Change>> {
    let running = api::running(api).ok()?;
    let id = running.configuration.config_id.as_deref();
    let scope = Scope { config_id: id, ..Scope::default() };
    let (nodes, _) =
        configuration::read(&[running.status.daemon.config_file.clone().into()], &scope);
    let file = nodes.first()?.failover.as_ref()?;
    let (old, new) = (&running.configuration.files, masked::<Keepalived>(&file.loaded.sources));
    let mut all = between_files(old, &new, id, &running.status, settings);
    all.extend(tracked::compare(
        Some(&file.model),
        None,
        proxy_of(None, &running),
        &running.status,
    ));
    Some(all)
}

/// For `standfast reload --dry-run`: the runtime changes that a reload of each proxy would drop, with the files that
/// are in place.
pub(crate) fn of_proxy_reloads(api: &Api) -> String {
    let Ok(running) = api::running(api) else { return String::new() };
    let mut lines = String::new();
    for proxy in &running.configuration.proxies {
        let paths: Vec<_> = proxy.files.iter().map(|it| it.path.clone().into()).collect();
        let (nodes, _) = configuration::read(&paths, &Scope::default());
        let dropped = runtime_changes(&nodes, &running).unwrap_or_default();
        lines.extend(dropped.iter().map(|it| it.line(false)));
    }
    if lines.is_empty() {
        return lines;
    }
    format!("this command does not reload the proxy; reloading the proxy would change:\n{lines}")
}

/// The runtime changes that a reload of the proxy with these files would drop. `None`: it does not report them.
fn runtime_changes(nodes: &[Checked], running: &Running) -> Option<Vec<Change>> {
    let mut all = Vec::new();
    for file in nodes.iter().filter_map(|node| node.proxy.as_ref()) {
        if let Some((config, proxy)) = file.config.as_ref().zip(proxy_of(Some(&file.path), running))
        {
            let changes = control::proxies::runtime_changes(proxy.pid)?;
            let dropped = proxy_admin::reload::changes::dropped_by(Config::clone(config), changes);
            all.extend(proxies::dropped(&dropped, proxy));
        }
    }
    Some(all)
}

/// The functions of this module that the supervisor calls.
pub const PLANNER: Planner =
    Planner { changed_settings: settings, password_digests: blocks::password_digests };

/// The daemon's part of [`of_reload`]. It has the secrets, and leaves the effects that depend on the state to its
/// client.
fn settings(old: &Model, new: &Model) -> Vec<ChangedSettings> {
    let changes = between(old, new, &Status::default()).into_iter();
    changes
        .filter(|it| it.kind == Kind::Changed && (it.interrupts || !it.judged))
        .map(|Change { subject, what, interrupts, .. }| ChangedSettings {
            subject,
            what,
            interrupts,
        })
        .collect()
}

/// The errors in a node's files for which a reload is refused.
fn refusing_errors(
    node: &Checked,
    running: Option<&Running>,
    presentation: Presentation,
) -> String {
    fn errors<L: Language>(
        all: &[findings::Finding<L>],
        known: &[String],
        sources: &SourceMap,
        presentation: Presentation,
    ) -> String {
        let is_new = |it: &findings::Finding<L>| {
            it.severity == Severity::Error && !known.contains(&it.message)
        };
        let all: Vec<_> = all.iter().filter(|it| is_new(it)).cloned().collect();
        if !presentation.values_in_errors {
            let public = Public::new(sources);
            let lines =
                all.iter().flat_map(|it| [public.line(it)].into_iter().chain(public.help(it)));
            return lines.map(|it| it + "\n").collect();
        }
        let style = Style { colour: presentation.colour, width: terminal::WIDTH };
        repeated(&all).iter().map(|it| group(it, sources, style) + "\n\n").collect()
    }
    let failover = node.failover.as_ref().map(|it| {
        let known = running.map(|running| known_errors(&running.configuration));
        errors(&it.findings, &known.unwrap_or_default(), &it.loaded.sources, presentation)
    });
    let proxy = node.proxy.as_ref().map(|it| errors(&it.findings, &[], &it.sources, presentation));
    failover.into_iter().chain(proxy).collect()
}

/// The errors of the running keepalived.conf, which a reload tolerates.
fn known_errors(running: &Configuration) -> Vec<String> {
    let Some((main, loaded)) = load(&running.files, running.config_id.as_deref()) else {
        return Vec::new();
    };
    let findings = configuration::check_keepalived_conf(main, loaded, &ThisMachine::default())
        .findings
        .into_iter();
    findings.filter(|it| it.severity == Severity::Error).map(|it| it.message).collect()
}

/// What a keepalived.conf would change.
fn of_failover(sources: &SourceMap, running: &Running) -> Vec<Change> {
    if running.configuration.files.is_empty() && crate::host::runs_only_original("keepalived") {
        let what = "the original Keepalived is running, so the active configuration is unknown";
        return vec![Change::changed(blocks::ROOT, what)];
    }
    failover(&running.configuration, &files(sources, str::to_owned), &running.status)
}

/// What a haproxy.cfg would change in `proxy`, which reports that it runs `loaded`.
fn of_proxy(
    config: &Config,
    proxy: Option<&ProxyStatus>,
    loaded: Option<&LoadedConfiguration>,
    running: &Running,
) -> Vec<Change> {
    let mut changes = Vec::new();
    for name in crate::host::unloaded_variables(config) {
        let what = format!("${name} stays empty or unchanged: its new value needs a restart");
        changes.push(Change::changed("the proxy", what).interrupts_if(true));
    }
    let texts =
        running.configuration.proxies.iter().find(|it| Some(it.pid) == proxy.map(|it| it.pid));
    let (proxy, old, new) = match (proxy, loaded, texts) {
        (Some(proxy), Some(loaded), _) => {
            let version = config.global.version.to_string();
            if version != loaded.version {
                let what = format!(
                    "the file is read as by HAProxy {version} instead of {}",
                    loaded.version
                );
                changes.push(Change::changed("the proxy", what));
            }
            changes.extend(inputs::compare(loaded, config, |names| {
                control::proxies::lists(loaded.pid, names)
            }));
            let old = proxies::outline(&loaded.sections);
            // A reload keeps the variables, even if they could not be read here.
            let is_same = version == loaded.version && inputs::has_same_text(loaded, config);
            let new = if is_same { old.clone() } else { config.outline() };
            (proxy, old, new)
        }
        // The API has only the masked text.
        (Some(proxy), None, Some(texts)) => {
            let outline = |files: &[ConfigurationFile]| {
                let texts: Vec<_> =
                    files.iter().map(|it| (Path::new(&it.path), &*it.text)).collect();
                haproxy_cfg::outline(
                    &texts,
                    &CheckEnvironment { texts: &Texts::default(), elsewhere: false },
                )
            };
            (proxy, outline(&texts.files), outline(&files(&config.sources, mask_lines::<HaProxy>)))
        }
        _ => {
            let unknown = |why| {
                Change::changed(
                    "the proxy",
                    format!("{why}, so the active configuration is unknown"),
                )
            };
            changes.push(if running.status.proxies.iter().any(|it| it.silent) {
                unknown("it does not respond")
            } else if crate::host::runs_only_original("haproxy") {
                unknown("the original HAProxy is running")
            } else {
                Change::added("the proxy", "not running: it would start with this configuration")
            });
            return changes;
        }
    };
    let before = ParsedConfig::new(&old);
    changes.extend(proxies::in_use(&before, config));
    changes.extend(proxies::missing_root(&before, config));
    if old != new {
        changes.extend(proxies::compare(&before, &ParsedConfig::new(&new), config, proxy));
    }
    changes.extend(proxies::resolved(&before, config, proxy));
    locate(&mut changes, &config.sources);
    changes
}

/// The proxy that a file belongs to: the one that has read a file with this path, or else with this name, or else any.
fn proxy_of<'r>(path: Option<&Path>, running: &'r Running) -> Option<&'r ProxyStatus> {
    let distance = |proxy: &&ProxyStatus| {
        let configurations = running.configuration.proxies.iter().filter(|it| it.pid == proxy.pid);
        let read = configurations.flat_map(|it| &it.files).map(|it| Path::new(&it.path));
        let differs =
            |it: &Path| (Some(it) != path, it.file_name() != path.and_then(Path::file_name));
        read.map(differs).min().unwrap_or((true, true))
    };
    // During a restart there may be two proxies; the stopping one does not reload.
    running.status.proxies.iter().filter(|it| !it.stopping && !it.silent).min_by_key(distance)
}

/// The files with masked passwords, as the API reports them.
fn masked<L: Language>(sources: &SourceMap) -> Vec<ConfigurationFile> {
    files(sources, mask_file::<L>)
}

fn files(sources: &SourceMap, text: fn(&str) -> String) -> Vec<ConfigurationFile> {
    let file = |file: &SourceFile| ConfigurationFile {
        path: file.path().display().to_string(),
        text: text(file.text()),
    };
    sources.files().map(|(_, it)| file(it)).collect()
}

/// What these files, which are not masked, would change in the daemon.
fn failover(running: &Configuration, new: &[ConfigurationFile], status: &Status) -> Vec<Change> {
    let (old, id) = (&running.files, running.config_id.as_deref());
    if running.password_digests.len() == blocks::password_digests(old).len() {
        let old = blocks::unmask(old, &running.password_digests, new);
        return between_files(&old, new, id, status, Vec::new());
    }
    let mask = |it: &ConfigurationFile| ConfigurationFile {
        path: it.path.clone(),
        text: mask_file::<Keepalived>(&it.text),
    };
    between_files(old, &new.iter().map(mask).collect::<Vec<_>>(), id, status, Vec::new())
}

/// `settings` are the changes that the daemon has found itself.
fn between_files(
    old: &[ConfigurationFile],
    new: &[ConfigurationFile],
    id: Option<&str>,
    status: &Status,
    settings: Vec<ChangedSettings>,
) -> Vec<Change> {
    if settings.is_empty() && old.iter().map(|it| &it.text).eq(new.iter().map(|it| &it.text)) {
        return Vec::new();
    }
    let [(old_tree, old, _), (new_tree, new, sources)] = [old, new].map(|files| {
        let (tree, sources) =
            load(files, id).map(|(_, it)| (it.tree, it.sources)).unwrap_or_default();
        let model = match files.is_empty() {
            true => Model::default(),
            false => keepalived_conf::lower::lower(&tree, &MachineNames::default()).model,
        };
        (tree, model, sources)
    });
    let mut changes = between(&old, &new, status);
    // The effect of a priority or a weight depends on the state.
    let is_known = (old.vrrp.is_empty() || status.failover.is_some())
        && (old.virtual_servers.is_empty() || status.balancing.is_some());
    for change in &mut changes {
        change.judged &= is_known || change.interrupts;
    }
    for ChangedSettings { subject, what, interrupts } in settings {
        if !changes.iter().any(|it| it.subject == subject && it.what == what) {
            changes.push(Change::changed(subject, what).interrupts_if(interrupts));
        }
    }
    blocks::explain(&mut changes, (&old_tree, &old), (&new_tree, &new));
    locate(&mut changes, &sources);
    changes
}

/// What changes from one keepalived.conf to another.
pub fn between(old: &Model, new: &Model, status: &Status) -> Vec<Change> {
    let new = &failover::with_kept_names(old, new);
    let mut changes = routers::compare(old, new, status.failover.as_ref());
    changes.extend(routers::no_longer_announced(old, new, status.failover.as_ref()));
    changes.extend(servers::compare(old, new, status.balancing.as_ref()));
    // Settings that derive from instances and servers are reported with those.
    let others = |model: &Model| Model {
        vrrp: Vec::new(),
        address_vmacs: Vec::new(),
        virtual_servers: Vec::new(),
        has_unused_virtual_server: false,
        ..model.clone()
    };
    if others(old) != others(new) {
        changes.push(Change::changed(blocks::ROOT, format!("other {}", blocks::PLACEHOLDER)));
    }
    changes
}

#[cfg(test)]
fn model(files: &[ConfigurationFile], id: Option<&str>) -> Model {
    let Some((_, loaded)) = load(files, id) else { return Model::default() };
    keepalived_conf::lower::consume(loaded.tree, &MachineNames::default()).model
}

/// Loads files as the API reports them; the first is the main file.
fn load<'f>(files: &'f [ConfigurationFile], id: Option<&str>) -> Option<(&'f Path, Loaded)> {
    let main = Path::new(&files.first()?.path);
    // Includes were resolved from the main file's directory, but in memory a relative path would start at `/`.
    let here = RealFiles.current_dir();
    let add = |all: MemoryFiles, it: &ConfigurationFile| all.with(here.join(&it.path), &*it.text);
    let all = files.iter().fold(MemoryFiles::new(), add);
    Some((main, keepalived_conf::load(&all, &here.join(main), &reading::load_options(id, false))))
}

#[cfg(test)]
mod tests {
    use control::snapshot::{Instance, Peer, Priority, State};
    use control::{Balancing, Snapshot};

    use super::*;

    const BEFORE: &str = "vrrp_instance A {\n interface eth0\n virtual_router_id 51\n priority 100\n \
                          virtual_ipaddress {\n 198.51.100.1\n 198.51.100.2\n }\n}\n\
                          virtual_server 198.51.100.1 80 {\n lb_kind NAT\n real_server 10.0.0.1 80 {\n }\n \
                          real_server 10.0.0.2 80 {\n }\n}\n";

    fn plan_lines(after: &str, state: State) -> Vec<String> {
        let changes = planned(after, state, 120);
        changes.iter().map(|it| it.line(false).trim_end().to_owned()).collect()
    }

    /// `advertised`: the priority in the last advert of the other node.
    fn planned(after: &str, state: State, advertised: u8) -> Vec<Change> {
        let file = |text: &str| [ConfigurationFile { path: "/k.conf".into(), text: text.into() }];
        let other = Peer {
            address: [192, 0, 2, 2].into(),
            priority: Some(advertised),
            interval: None,
            heard_ago: None,
            configured: false,
        };
        let instance = Instance {
            name: "A".into(),
            state,
            priority: Priority { base: 100, effective: 100, ..Priority::default() },
            master: (state == State::Backup).then(|| other.clone()),
            peers: vec![other],
            ..Instance::default()
        };
        let status = Status {
            failover: Some(Snapshot { instances: vec![instance], ..Snapshot::default() }),
            balancing: Some(Balancing::default()),
            ..Status::default()
        };
        let config_id = Some("main".to_owned());
        let old =
            Configuration { files: file(BEFORE).into(), config_id, ..Configuration::default() };
        failover(&old, &file(after), &status)
    }

    #[test]
    fn a_priority_may_move_the_address() {
        let higher = BEFORE.replace("priority 100", "priority 150");
        let output =
            "priority 100 → 150: it takes over the addresses from 192.0.2.2 (a short failover)";
        assert_eq!(plan_lines(&higher, State::Backup), [format!("! vrrp_instance A: {output}")]);
        let kept = "~ vrrp_instance A: priority 100 → 150";
        assert_eq!(plan_lines(&higher, State::Master), [kept]);
        let never = higher.replace("priority 150", "priority 150\n nopreempt");
        let kept =
            ["~ vrrp_instance A: priority 100 → 150", "+ vrrp_instance A: `nopreempt` is new"];
        assert_eq!(plan_lines(&never, State::Backup), kept);
        let lower = BEFORE.replace("priority 100", "priority 90");
        assert!(
            plan_lines(&lower, State::Master)[0]
                .starts_with("! vrrp_instance A: priority 100 → 90: ")
        );
    }

    #[test]
    fn new_vrid_warns_of_two_masters() {
        let output = plan_lines(&BEFORE.replace("id 51", "id 52"), State::Backup);
        assert!(
            output[0].starts_with('!') && output[0].ends_with(SPLIT_BRAIN_WARNING),
            "{output:?}"
        );
        let elsewhere = planned(&BEFORE.replace("100.2\n", "100.2 dev lo\n"), State::Master, 0);
        assert!(text(&elsewhere, Presentation::default()).ends_with("was not checked\n"));
    }

    #[test]
    fn last_advert_of_a_backup_does_not_prove_a_change_harmless() {
        let lower = BEFORE.replace("priority 100", "priority 90");
        for (advertised, end) in [(0, "clients may notice 1 change\n"), (40, "was not checked\n")] {
            let output = text(&planned(&lower, State::Master, advertised), Presentation::default());
            assert!(output.ends_with(end), "{output}");
        }
    }

    #[test]
    fn conditional_lines_use_the_config_id_of_the_daemon() {
        let after = BEFORE.replace("priority 100", "@main priority 150\n@^main priority 100");
        assert_eq!(plan_lines(&after, State::Master), ["~ vrrp_instance A: priority 100 → 150"]);
    }

    #[test]
    fn a_vmac_that_keeps_its_name_moves_nothing() {
        let read =
            |text: String| model(&[ConfigurationFile { path: "/k.conf".into(), text }], None);
        let a = BEFORE.replace(" priority", " use_vmac\n priority");
        let b = "vrrp_instance B {\n interface eth1\n virtual_router_id 51\n use_vmac
 virtual_ipaddress {\n 203.0.113.1\n }\n}\n";
        let planned = |b: &str| {
            between(&read(format!("{a}{b}")), &read(format!("{b}{a}")), &Status::default())
        };
        assert!(planned(b).is_empty());
        let named = planned(&b.replace("use_vmac", "use_vmac\n track_interface {\n vrrp.51\n }"));
        assert!(named.iter().any(|it| it.what == "198.51.100.1 moves from vrrp.51 to vrrp1.51"));
    }

    #[test]
    fn comments_and_spacing_are_no_change() {
        assert!(
            plan_lines(&BEFORE.replace(" priority", "  # a word\n\tpriority"), State::Master)
                .is_empty()
        );
        assert_eq!(text(&[], Presentation::default()), "nothing would change\n");
    }

    #[test]
    fn long_output_is_summarised() {
        let change =
            |index: usize| Change::added(format!("backend {}", index.saturating_sub(30)), "new");
        let text = text(&(0..1000).map(change).collect::<Vec<_>>(), Presentation::default());
        assert_eq!((text.lines().count(), text.matches("backend 0:").count()), (102, 20));
        assert!(text.contains("… and 900 more;"), "{text}");
    }

    #[test]
    fn unexamined_change_is_reported_as_not_checked() {
        let changes =
            [Change::added("a", "new").harmless_if(true), Change::changed("b", "settings change")];
        assert!(text(&changes[..1], Presentation::default()).ends_with("nothing is interrupted\n"));
        assert!(text(&changes, Presentation::default()).ends_with("was not checked\n"));
        let wider = plan_lines(&BEFORE.replace("100.2\n", "100.2/24\n"), State::Master);
        assert_eq!(wider, ["~ vrrp_instance A: virtual_ipaddress 198.51.100.2 → 198.51.100.2/24"]);
        let more = plan_lines(&BEFORE.replace("100.2\n", "100.2\n 198.51.100.3\n"), State::Master);
        assert!(more.iter().any(|line| line.contains("Keepalived node may reject")), "{more:?}");
    }

    #[test]
    fn each_line_of_an_address_counts() {
        let output = ["~ vrrp_instance A: virtual_ipaddress 198.51.100.2 → 198.51.100.2 no_track"];
        assert_eq!(
            plan_lines(&BEFORE.replace("100.2\n", "100.2 no_track\n"), State::Master),
            output
        );
        let second = "priority 100\n virtual_ipaddress_excluded {\n 198.51.100.2 dev lo\n }";
        let output = ["+ vrrp_instance A: `virtual_ipaddress_excluded 198.51.100.2 dev lo` is new"];
        assert_eq!(plan_lines(&BEFORE.replace("priority 100", second), State::Master), output);
    }

    #[test]
    fn only_known_harmless_changes_are_reported_as_harmless() {
        for (from, to, is_harmless) in [
            ("instance A", "instance B", true),
            ("priority 100", "priority 150", true),
            ("10.0.0.", "10.0.1.", false),
            (" priority", " virtual_ipaddress_excluded {\n 198.51.100.3\n }\n priority", false),
        ] {
            let output = text(
                &planned(&BEFORE.replace(from, to), State::Master, 0),
                Presentation::default(),
            );
            assert_eq!(output.ends_with("nothing is interrupted\n"), is_harmless, "{output}");
        }
    }

    #[test]
    fn effect_is_not_checked_while_a_role_does_not_respond() {
        let file = |text: &str| [ConfigurationFile { path: "/k.conf".into(), text: text.into() }];
        let old = Configuration { files: file(BEFORE).into(), ..Configuration::default() };
        let new = file(&BEFORE.replace("priority 100", "priority 50"));
        let output = text(&failover(&old, &new, &Status::default()), Presentation::default());
        assert!(output.ends_with("was not checked\n"), "{output}");
    }

    #[test]
    fn effect_of_a_new_instance_is_not_checked() {
        let new = "vrrp_instance B {\n interface eth0\n virtual_router_id 52\n}\n";
        let output =
            text(&planned(&format!("{BEFORE}{new}"), State::Master, 0), Presentation::default());
        assert!(output.starts_with("+ vrrp_instance B") && output.ends_with("was not checked\n"));
    }

    #[test]
    fn effect_of_a_new_virtual_server_is_not_checked() {
        let new = "virtual_server 198.51.100.1 443 {\n real_server 10.0.0.1 443 {\n }\n}\n";
        let output =
            text(&planned(&format!("{BEFORE}{new}"), State::Master, 0), Presentation::default());
        assert!(output.starts_with("+ virtual_server") && output.ends_with("was not checked\n"));
    }

    #[test]
    fn setting_all_weights_to_0_interrupts() {
        let drained = |count| BEFORE.replacen("80 {\n }", "80 {\n weight 0\n }", count);
        let one = "~ virtual_server 198.51.100.1:80: real_server 10.0.0.1:80: weight 1 → 0";
        assert_eq!(plan_lines(&drained(1), State::Master), [one]);
        let all =
            "! virtual_server 198.51.100.1:80: no real server is left to accept new connections";
        assert_eq!(plan_lines(&drained(2), State::Master).last().unwrap(), all);
    }

    #[test]
    fn removing_the_last_server_that_is_up_interrupts() {
        use control::balancing::{RealServer, VirtualServer, Weight};

        let weight = Weight { configured: 1, ..Weight::default() };
        let down = RealServer { name: "10.0.0.1:80".into(), weight, ..RealServer::default() };
        let service = VirtualServer {
            name: "198.51.100.1:80".into(),
            real_servers: vec![down],
            ..VirtualServer::default()
        };
        let state = Balancing { virtual_servers: vec![service], ..Balancing::default() };
        let read = |text: &str| {
            model(&[ConfigurationFile { path: "/k.conf".into(), text: text.into() }], None)
        };
        let fewer = BEFORE.replace(" real_server 10.0.0.2 80 {\n }\n", "");
        let changes = servers::compare(&read(BEFORE), &read(&fewer), Some(&state));
        assert!(changes.iter().any(|it| it.interrupts), "{changes:?}");
    }

    #[test]
    fn removed_addresses_and_servers_are_named() {
        let moved = BEFORE.replace(" 198.51.100.2\n", "")
            + "vrrp_instance B {\n interface eth0\n virtual_router_id 52\n virtual_ipaddress {\n 198.51.100.2\n }\n}\n";
        let output = plan_lines(&moved, State::Master);
        assert!(
            output.contains(&"! vrrp_instance A: 198.51.100.2 moves to B".to_owned()),
            "{output:?}"
        );
        let elsewhere = BEFORE.replace("198.51.100.2\n", "198.51.100.2 use_vmac\n");
        let output = plan_lines(&elsewhere, State::Master);
        assert_eq!(output, ["~ vrrp_instance A: 198.51.100.2 moves from eth0 to vrrp.51"]);
        let fewer = BEFORE.replace(" real_server 10.0.0.2 80 {\n }\n", "");
        let output = plan_lines(&fewer, State::Master);
        assert_eq!(
            output,
            ["- virtual_server 198.51.100.1:80: real_server 10.0.0.2:80 is removed"]
        );
        let gone =
            plan_lines(BEFORE.split_at(BEFORE.find("virtual_server").unwrap()).1, State::Master);
        assert!(gone[0].starts_with("! vrrp_instance A: removed"), "{gone:?}");
    }
}
