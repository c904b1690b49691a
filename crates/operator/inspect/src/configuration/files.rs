//! Loads and checks the files of one node, individually and together.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use findings::render;
use findings::source::SourceMap;
use haproxy_cfg::diagnostics::{Consistency, Syntax};
use haproxy_cfg::model::Config;
use haproxy_cfg::{Finding, outages};
use keepalived_conf::Loaded;
use keepalived_conf::checks::{Environment, NoEnvironment};
use keepalived_conf::diagnostic::{Diagnostic, is_limit};
use keepalived_conf::model::{Address, Instance, Model};
use proxy_master::VirtualIps;
use supervisor::machine::ThisMachine;
use supervisor::names::MachineNames;
use supervisor::{machine, reading};
use sys::memory::LargeSteps;

use super::nodes::Node;
use super::process::{InProcess, Process};
use super::texts::{CheckEnvironment, Texts};
use crate::services;

/// The machine for which files are checked.
#[derive(Default)]
pub struct Scope<'a> {
    /// The files are for another machine, whose interfaces, users and scripts are unknown.
    pub elsewhere: bool,
    /// The id for `@ID` lines; `None`: the service's `-i` for its file, or else the host name.
    pub config_id: Option<&'a str>,
    /// Lua's `core.register_init` runs too: an error there makes a reload fail.
    pub for_reload: bool,
}

/// The checked files of a node.
pub struct Checked {
    pub failover: Option<FailoverFile>,
    pub proxy: Option<ProxyFile>,
    /// The findings that concern both files.
    pub combined: Option<diagnose::Report>,
}

/// A keepalived.conf that was checked.
pub struct FailoverFile {
    pub path: PathBuf,
    pub loaded: Loaded,
    pub model: Model,
    pub findings: Vec<Diagnostic>,
}

/// A haproxy.cfg that was checked.
pub struct ProxyFile {
    pub path: PathBuf,
    /// The further files and directories of `-f`.
    pub extra_paths: Vec<PathBuf>,
    pub sources: SourceMap,
    /// `None` if the file has errors.
    pub config: Option<Config>,
    pub findings: Vec<Finding>,
}

/// Reads and checks the files of a node.
pub fn check(node: &Node, texts: &Texts, scope: &Scope<'_>) -> Checked {
    check_for(node, texts, scope, None)
}

/// Like [`check`], but reads haproxy.cfg as a reload of `process` would.
pub fn check_for(
    node: &Node,
    texts: &Texts,
    scope: &Scope<'_>,
    process: Option<&Process>,
) -> Checked {
    let failover = node.failover.as_ref().map(|path| {
        let of_service = services::config_id(path).filter(|_| !scope.elsewhere);
        let options = reading::load_options(scope.config_id.or(of_service.as_deref()), false);
        let size = std::fs::metadata(path).map_or(0, |it| it.len());
        let _steps = LargeSteps::to_read(usize::try_from(size).unwrap_or(usize::MAX));
        let loaded = keepalived_conf::load(texts, path, &options);
        let environment: &dyn Environment =
            if scope.elsewhere { &NoEnvironment } else { &ThisMachine::default() };
        check_keepalived_conf(path, loaded, environment)
    });
    let proxy = node.proxy.as_ref().map(|path| {
        let model = failover.as_ref().map(|it| &it.model);
        check_proxy(path, &node.extra_paths, model, texts, scope, process)
    });
    let together = failover.as_ref().zip(proxy.as_ref()).and_then(|(failover, proxy)| {
        let files = diagnose::Files {
            failover: diagnose::Failover {
                sources: &failover.loaded.sources,
                model: &failover.model,
            },
            proxy: diagnose::Proxy { sources: &proxy.sources, config: proxy.config.as_ref()? },
        };
        if scope.elsewhere {
            return Some(diagnose::check(&files, diagnose::LocalHost::default()));
        }
        let own = machine::addresses();
        // If non-local binds are allowed, a test bind proves nothing, so only the list of addresses is used.
        let refuses = machine::forbids_nonlocal_bind();
        let has = |ip: IpAddr| {
            own.is_empty()
                || own.contains(&ip)
                || refuses && machine::can_listen(SocketAddr::new(ip, 0))
        };
        let refuses_absent =
            refuses && machine::has_original("haproxy") && !crate::host::runs_own_proxy();
        Some(diagnose::check(
            &files,
            diagnose::LocalHost { has_address: Some(&has), needs_nonlocal_bind: refuses_absent },
        ))
    });
    Checked { failover, proxy, combined: together }
}

/// Runs all checks on a keepalived.conf.
pub fn check_keepalived_conf(
    path: &Path,
    loaded: Loaded,
    environment: &dyn Environment,
) -> FailoverFile {
    let lowered = keepalived_conf::lower::lower(&loaded.tree, &MachineNames::default());
    let mut findings = loaded.diagnostics.clone();
    findings.extend(lowered.diagnostics);
    if !findings.iter().any(is_limit) {
        let Loaded { tree, sources, .. } = &loaded;
        findings.extend(keepalived_conf::checks::check(tree, &lowered.model, sources, environment));
    }
    render::sort(&mut findings, &loaded.sources);
    findings::limits::limit_per_line(&mut findings, &loaded.sources);
    FailoverFile { path: path.to_owned(), loaded, model: lowered.model, findings }
}

/// Finds HAProxy's own messages, risks that only show during a failure, and settings that have no effect here.
/// `failover` is the node's keepalived.conf.
fn check_proxy(
    path: &Path,
    more: &[PathBuf],
    failover: Option<&Model>,
    texts: &Texts,
    scope: &Scope<'_>,
    process: Option<&Process>,
) -> ProxyFile {
    let environment = CheckEnvironment { texts, elsewhere: scope.elsewhere };
    let mut options = process.map(|it| it.options.clone()).unwrap_or_default();
    options.ignore_unresolved |= scope.elsewhere;
    options.check_only = !scope.for_reload;
    let files = [&[path.to_owned()], more].concat();
    let loaded = match process {
        None => haproxy_cfg::load(&files, &options, &environment),
        Some(process) => {
            // With `default-path config`, other paths derive from these.
            let absolute = |it: &PathBuf| std::path::absolute(it).ok().filter(|_| !texts.has(it));
            let named: Vec<_> = files.iter().map(|it| absolute(it).unwrap_or(it.clone())).collect();
            haproxy_cfg::load(
                &named,
                &options,
                &InProcess { process, outer: &environment, named: &named },
            )
        }
    };
    // Names that get a warning here may resolve on the other machine.
    let refusal = loaded.refused_warnings().filter(|_| !scope.elsewhere);
    let changed_lines = loaded.changed_lines();
    let mut findings = loaded.findings;
    findings.extend(refusal);
    findings.extend(changed_lines);
    if let Some(config) = &loaded.config {
        let contents = loaded.sources.texts();
        if !contents.is_empty() && contents.iter().all(|it| it.trim().is_empty()) {
            let message = format!("{} is empty: there is nothing to listen on", path.display());
            findings.push(Finding::error(Syntax::Empty, message));
        }
        // A start would be refused, for example for a key that does not belong to its certificate.
        let unusable = proxy_admin::run::check(config).err();
        findings.extend(unusable.map(|cause| Finding::error(Consistency::Certificate, cause)));
        findings.extend(outages::find(config, &environment));
        findings.extend(outages::privileged(config));
        // With a keepalived.conf, the checks of both files cover this.
        if !scope.elsewhere && failover.is_none() {
            let beside = virtual_ips_beside(path, texts);
            let of_service = VirtualIps::of_file(crate::services::failover());
            let expected = |ip| beside.contains(&ip) || of_service.is_virtual_ip(ip);
            findings.extend(outages::absent_addresses(config, |it| {
                machine::can_listen(it) || expected(it.ip())
            }));
        }
    }
    render::sort(&mut findings, &loaded.sources);
    let (path, more) = (path.to_owned(), more.to_owned());
    ProxyFile { path, extra_paths: more, sources: loaded.sources, config: loaded.config, findings }
}

/// The virtual IPs of a keepalived.conf in the same folder.
fn virtual_ips_beside(path: &Path, texts: &Texts) -> Vec<IpAddr> {
    let Some(file) = path.parent().map(|it| it.join("keepalived.conf")).filter(|it| it.is_file())
    else {
        return Vec::new();
    };
    let tree = keepalived_conf::load(texts, &file, &reading::load_options(None, false)).tree;
    let model = keepalived_conf::lower::consume(tree, &MachineNames::default()).model;
    model.vrrp.iter().flat_map(Instance::all_addresses).map(Address::ip).collect()
}

#[cfg(all(test, feature = "lua"))]
mod tests {
    use super::*;

    #[test]
    fn register_init_runs_only_before_a_reload() {
        let folder = tempfile::tempdir().unwrap();
        let [script, path] = ["a.lua", "h.cfg"].map(|name| folder.path().join(name));
        std::fs::write(&script, "core.register_init(function() error('no') end)").unwrap();
        let text = format!("global\n lua-load {}\nlisten a\n bind :1\n", script.display());
        std::fs::write(&path, text).unwrap();
        for for_reload in [false, true] {
            let scope = Scope { for_reload, ..Scope::default() };
            let file = check_proxy(&path, &[], None, &Texts::default(), &scope, None);
            assert_eq!(file.config.is_none(), for_reload);
        }
    }
}
