//! `standfast check`: checks the files of one or more nodes, individually and together.
//!
//! | task | module |
//! |---|---|
//! | `--fix` | `fix` |
//! | `--explain` | `codes` |
//! | Keepalived's `-t` | `config_test` |

mod codes;
mod config_test;
mod fix;

pub(crate) use codes::explained;
pub(crate) use config_test::config_test;
use findings::render::{self, Style};
use findings::repeated::repeated;
use findings::source::SourceMap;
use findings::{Finding, Language, Severity};
use inspect::configuration::{Checked, Found, Scope, Texts, check, group_by_node};
use inspect::terminal;
use keepalived_conf::pair;

use crate::arguments::offline::CheckOptions;
use crate::arguments::standfast::Format;

/// Exit status of a check that found errors.
pub(crate) const FOUND: u8 = 2;
/// Exit status of a strict check that found warnings only.
pub(crate) const WARNED: u8 = 1;
/// Exit status when a file cannot be read.
pub(crate) const UNREADABLE: u8 = 6;

/// `standfast check`.
pub(crate) fn run(options: &CheckOptions) -> u8 {
    if let Some(code) = &options.explain {
        return codes::explain(code);
    }
    let texts = Texts::default();
    let Found { nodes, unreadable } = group_by_node(&options.files, &texts);
    for (path, error) in &unreadable {
        eprintln!("{}: {error}", path.display());
    }
    if options.pair && unreadable.is_empty() && nodes.len() < 2 {
        eprintln!("--pair needs the files of at least two nodes");
        return FOUND;
    }
    let ids = &options.config_id;
    if ids.len() > 1 && ids.len() != nodes.len() {
        if !unreadable.is_empty() {
            return UNREADABLE;
        }
        eprintln!("give -i once, or once per node");
        return FOUND;
    }
    let scope = |node: usize| Scope {
        // The files of several nodes cannot all be for this machine.
        elsewhere: options.elsewhere || options.pair,
        config_id: ids.get(node).or(ids.first()).map(String::as_str),
        for_reload: false,
    };
    let check_all = || -> Vec<Checked> {
        nodes.iter().enumerate().map(|(at, it)| check(it, &texts, &scope(at))).collect()
    };
    let colour = terminal::colour(options.color);
    if options.fix.fix
        && let Err(status) = fix::run(check_all, &texts, options.fix, colour)
    {
        return status;
    }
    let json = options.json || options.format == Format::Json;
    if json {
        process::output::reserve();
    }
    let output = Output { json, style: Style { colour, width: terminal::WIDTH } };
    let checked = check_all();
    let mut rendered: Vec<RenderedFindings> =
        checked.iter().flat_map(|it| render_node(it, output)).collect();
    if options.pair && unreadable.is_empty() {
        rendered.extend(compare(&checked, output));
        if ids.len() < 2 && checked.iter().any(has_id_lines) {
            let summary =
                "@ID lines were read with the same ID for all nodes: give -i once per node\n";
            rendered.push(RenderedFindings {
                summary: summary.to_owned(),
                ..RenderedFindings::default()
            });
        }
    }
    process::output::print(&if json {
        let all: Vec<&render::Record> = rendered.iter().flat_map(|it| &it.records).collect();
        // Strings and numbers can always be serialised.
        serde_json::to_string_pretty(&all).unwrap_or_default() + "\n"
    } else {
        let texts = rendered.iter().map(|it| it.text.as_str());
        texts.chain(rendered.iter().map(|it| it.summary.as_str())).collect()
    });
    if !unreadable.is_empty() {
        return UNREADABLE;
    }
    match rendered.iter().filter_map(|it| it.worst).max() {
        Some(Severity::Error) => FOUND,
        Some(Severity::Warning | Severity::Deprecated) if options.strict => WARNED,
        _ => 0,
    }
}

/// Whether the node's keepalived.conf has `@ID` lines, which apply only to some nodes.
fn has_id_lines(node: &Checked) -> bool {
    let sources = node.failover.iter().flat_map(|it| it.loaded.sources.files());
    sources
        .flat_map(|(_, file)| file.text().lines())
        .filter_map(|line| line.split_whitespace().next()?.strip_prefix('@'))
        .any(|id| id.trim_start_matches('^') != "standfast")
}

/// Renders the findings about the files of a node.
fn render_node(node: &Checked, output: Output) -> Vec<RenderedFindings> {
    let mut rendered = Vec::new();
    let mut names: Vec<String> = Vec::new();
    if let Some(file) = &node.failover {
        names.push(file.path.display().to_string());
        rendered.push(RenderedFindings::new(
            &names[0],
            &file.findings,
            &file.loaded.sources,
            output,
        ));
    }
    if let Some(file) = &node.proxy {
        let all = std::iter::once(&file.path).chain(&file.extra_paths);
        let name = all.map(|it| it.display().to_string()).collect::<Vec<_>>().join(" and ");
        rendered.push(RenderedFindings::new(&name, &file.findings, &file.sources, output));
        names.push(name);
    }
    if let Some(both) = node.combined.as_ref().filter(|it| !it.findings.is_empty()) {
        rendered.push(RenderedFindings::new(
            &names.join(" with "),
            &both.findings,
            &both.sources,
            output,
        ));
    }
    rendered
}

/// Renders the conflicts between the nodes.
fn compare(nodes: &[Checked], output: Output) -> Vec<RenderedFindings> {
    const NAME: &str = "together";
    let failover: Vec<_> = nodes.iter().filter_map(|it| it.failover.as_ref()).collect();
    let sides: Vec<pair::Node<'_>> = failover
        .iter()
        .map(|it| pair::Node {
            sources: &it.loaded.sources,
            tree: &it.loaded.tree,
            model: &it.model,
        })
        .collect();
    let virtual_routers = pair::check(&sides);
    let proxies: Vec<_> = nodes
        .iter()
        .filter_map(|it| it.proxy.as_ref())
        .filter_map(|it| {
            Some(diagnose::Proxy { sources: &it.sources, config: it.config.as_ref()? })
        })
        .collect();
    let models: Vec<_> = failover.iter().map(|it| &it.model).collect();
    let proxies = diagnose::compare(&proxies, &models);
    let mut rendered = Vec::new();
    if !virtual_routers.diagnostics.is_empty() {
        rendered.push(RenderedFindings::new(
            NAME,
            &virtual_routers.diagnostics,
            &virtual_routers.sources,
            output,
        ));
    }
    if !proxies.findings.is_empty() {
        rendered.push(RenderedFindings::new(NAME, &proxies.findings, &proxies.sources, output));
    }
    if rendered.is_empty() {
        let is_unread = |it: &Checked| it.proxy.as_ref().is_some_and(|it| it.config.is_none());
        let verdict = match nodes.iter().any(is_unread) {
            true => "not compared, because a haproxy.cfg has errors",
            false => "no conflicts",
        };
        rendered.push(RenderedFindings {
            summary: format!("{NAME}: {verdict}\n"),
            ..RenderedFindings::default()
        });
    }
    rendered
}

/// How findings are printed.
#[derive(Clone, Copy)]
struct Output {
    json: bool,
    style: Style,
}

/// Findings about one file of any language, or about several together.
#[derive(Default)]
struct RenderedFindings {
    text: String,
    summary: String,
    records: Vec<render::Record>,
    worst: Option<Severity>,
}

impl RenderedFindings {
    fn new<L: Language>(
        name: &str,
        findings: &[Finding<L>],
        sources: &SourceMap,
        output: Output,
    ) -> Self {
        let (mut text, mut records) = (String::new(), Vec::new());
        if output.json {
            // Repeated findings are not grouped, because an editor marks each location.
            records.extend(findings.iter().map(|it| render::record(it, sources)));
        } else {
            for group in repeated(findings) {
                text += &render::group(&group, sources, output.style);
                text += "\n\n";
            }
        }
        let counts = render::summary(findings);
        let mut summary = format!("{name}: {counts}\n");
        if summary.chars().count() > output.style.width {
            summary = format!("{name}:\n    {counts}\n");
        }
        Self { text, summary, records, worst: findings.iter().map(|it| it.severity).max() }
    }
}
