//! haproxy.cfg: parses the text into a validated model, with findings. All its I/O goes through [`Environment`].
//!
//! ```text
//!  files ─► reader (words, variables, `.if`) ─► sections ─► keyword tables ─► resolve ─► model::Config
//! ```
//!
//! | folder | contents |
//! |---|---|
//! | `syntax` | from text to sections of lines: quotes, escapes, variables, `.if` |
//! | `files` | the [`Environment`], the inventory of what was read, Lua files, state files |
//! | `keyword` | what all keyword tables share: rows, arguments, values, addresses, parser state, the reference |
//! | `sections` | the order of sections; `global`, `resolvers`, `peers`, `cache` and the like; `log` lines |
//! | `proxy` | `defaults`, `frontend`, `backend` and `listen`, with `bind`, `server`, `option` and `timeout` |
//! | `tls` | TLS options, certificates and keys, `crt-store`, `acme` |
//! | `rule` | `acl`, `http-request` and the other rules, their actions, generated responses |
//! | `check` | health checks |
//! | `resolve` | the passes after parsing: name resolution, consistency checks, risks of an outage |
//! | [`model`] | the result |
//!
//! [`diagnostics`] has the finding codes, and `version` the differences between HAProxy versions.
#![forbid(unsafe_code)]

mod check;
pub mod diagnostics;
mod files;
mod keyword;
pub mod model;
mod proxy;
mod resolve;
mod rule;
mod sections;
mod syntax;
mod tls;
mod version;

use std::collections::{BTreeSet, HashSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use findings::source::{FileId, SourceMap, Span};
use findings::{CodeInfo, Public, render};

pub use diagnostics::{Code, Finding, HaProxy, HaproxyLevel};
pub use files::environment::{Environment, Memory, System, on_disk};
pub use files::inputs;
pub use files::lua_files::proxies as proxies_for_scripts;
pub use files::lua_lists::call as lists_for_scripts;
pub use files::state_file::{States, publication_line, restore_publication, restore_tls};
pub use files::stats_file;
pub use keyword::reference;
pub use model::Config;
pub use resolve::outages;
pub use sections::cpus;
pub use syntax::conditional::FEATURES;
pub use syntax::lexer::written_words;
pub use syntax::outline;
pub use syntax::outline::Outline;
pub use tls::algorithms;
pub use tls::certificate_chain::ExtraFiles;
pub use tls::passphrase::{PassphraseCommand, Passphrases, has_decrypted_key, without_keys};
pub use tls::{is_system_ca, resolve_path, system_cas};
pub use version::{Change, RECORD as VERSION_RECORD, Version};

use self::files::overlay;
use self::proxy::{bind, server};
use self::rule::action;
use self::sections::small_sections;
use self::syntax::{conditional, lexer, reader};

/// All keywords by line type, each with whether it has an effect.
pub fn keywords() -> [(&'static str, Vec<(&'static str, bool)>); 5] {
    [
        ("global", keyword::names(sections::GLOBAL)),
        ("defaults, frontend, listen, backend", keyword::names(sections::PROXY)),
        ("bind", keyword::names(bind::TABLES)),
        ("server", keyword::names(server::TABLES)),
        ("tcp-request, tcp-response, http-request, http-response", keyword::names(action::ACTIONS)),
    ]
}

/// The command-line options that affect parsing.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// `-L`: the local peer name; by default the host name.
    pub local_peer: Option<String>,
    /// `-C`: the working directory, for the paths in [`Config::inputs`].
    pub directory: Option<PathBuf>,
    /// `-W`, `-Ws`: master-worker mode.
    pub master_worker: bool,
    /// `-S`: the master CLI sockets, with their options.
    pub master_api: Vec<String>,
    /// `-dr`: an unresolvable server name is not an error.
    pub ignore_unresolved: bool,
    /// `-dW`: a warning is an error.
    pub zero_warning: bool,
    /// `-N`: the default `maxconn` of proxies.
    pub proxy_maxconn: Option<u32>,
    /// `-dV`: like `ssl-server-verify none` before the first line.
    pub no_server_verify: bool,
    /// `-dR`: like `noreuseport`.
    pub no_reuse_port: bool,
    /// `-dS`: like `nosplice`.
    pub no_splice: bool,
    /// `-dI`: like `insecure-fork-wanted`.
    pub may_fork: bool,
    /// `-dG`: like `nogetaddrinfo`.
    pub ipv4_first: bool,
    /// `-4`: like `dns-accept-family ipv4` after the last line.
    pub only_ipv4: bool,
    /// For a line that is added at run time: the version of the running configuration. `None`: the text specifies it.
    pub version: Option<Version>,
    /// For a `server` line that is added at run time: the backend's checks specify their own ports.
    pub checks_specify_ports: bool,
    /// `-c`: the configuration will not run, so the functions of `core.register_init` are not called.
    pub check_only: bool,
}

/// The result of loading a configuration.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The configuration; `None` if there are errors.
    pub config: Option<Config>,
    /// The findings, in source order.
    pub findings: Vec<Finding>,
    pub sources: SourceMap,
    /// The lines that were read without a named version, and that HAProxy 2.6 reads differently.
    changed: Vec<(Change, Span)>,
    zero_warning: bool,
}

/// Whether the program can start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Valid,
    Invalid,
    /// There is no error, and nothing to listen on.
    NoListener,
}

impl Verdict {
    /// HAProxy's exit code with `-c`.
    #[must_use]
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Valid => 0,
            Self::Invalid => 1,
            Self::NoListener => 2,
        }
    }
}

impl Loaded {
    /// Whether the program can start with this configuration.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let Some(config) = &self.config else { return Verdict::Invalid };
        if self.refused_warnings().is_some() {
            Verdict::Invalid
        } else if !config.listens() {
            Verdict::NoListener
        } else {
            Verdict::Valid
        }
    }

    /// The error that `zero-warning` turns warnings into. It is not among the findings, because a
    /// worker must load what its master has accepted, even if a warning has appeared since.
    #[must_use]
    pub fn refused_warnings(&self) -> Option<Finding> {
        let strict = self.config.as_ref()?.global.zero_warning || self.zero_warning;
        // HAProxy does not have this warning, and starts.
        let no_effect = diagnostics::Usage::NotActedOn.into();
        let is_counted = |it: &&Finding| it.class == HaproxyLevel::Warning && it.code != no_effect;
        let first = self.findings.iter().find(is_counted).filter(|_| strict)?;
        let message = "Some warnings were found and 'zero-warning' is set";
        let mut finding = Finding::error(diagnostics::Consistency::Warned, message);
        finding.primary.clone_from(&first.primary);
        Some(finding)
    }

    /// Advice about each line whose meaning differs from HAProxy 2.6, unless a version is named.
    #[must_use]
    pub fn changed_lines(&self) -> Vec<Finding> {
        // A line of `defaults` is recorded once for each proxy.
        let mut seen = HashSet::new();
        let distinct =
            self.changed.iter().filter(|(change, span)| seen.insert((*change as u8, *span)));
        distinct.map(|(change, span)| change.finding(*span)).collect()
    }

    /// The findings in HAProxy's stderr format, for a terminal: one line each, followed by its help lines.
    #[must_use]
    pub fn lines(&self, pid: u32) -> String {
        self.render(pid, None)
    }

    /// Like [`Self::lines`], but without configuration values, for a log.
    #[must_use]
    pub fn public_lines(&self, pid: u32) -> String {
        let mut out = self.render(pid, Some(&Public::new(&self.sources)));
        if out.contains('…') {
            let _ = writeln!(
                out,
                "[NOTICE]   ({pid}) : config : values are not logged: 'haproxy -c' shows them"
            );
        }
        out
    }

    fn render(&self, pid: u32, public: Option<&Public<'_, HaProxy>>) -> String {
        let mut out = String::new();
        let refusal = self.refused_warnings();
        for finding in self.findings.iter().chain(&refusal) {
            let label = match finding.class {
                HaproxyLevel::Nothing => continue,
                HaproxyLevel::Notice => "[NOTICE]  ",
                HaproxyLevel::Warning => "[WARNING] ",
                HaproxyLevel::Alert => "[ALERT]   ",
            };
            let line = match public {
                Some(public) => public.line(finding),
                None => render::line(finding, &self.sources),
            };
            let _ = writeln!(out, "{label} ({pid}) : config : {line}");
            match public {
                Some(public) => out.extend(public.help(finding).map(|it| it + "\n")),
                None => out.extend(finding.help.iter().map(|it| format!("   | {it}\n"))),
            }
        }
        for file in self.invalid_files() {
            let path = self.sources.file(file).path().display();
            let _ = writeln!(
                out,
                "[ALERT]    ({pid}) : config : Error(s) found in configuration file : {path}"
            );
        }
        out
    }

    /// The files that have syntax or usage errors, which do not depend on other files.
    fn invalid_files(&self) -> BTreeSet<FileId> {
        let is_local = |it: &&Finding| matches!(it.code, Code::Syntax(_) | Code::Usage(_));
        let errors =
            self.findings.iter().filter(|it| it.class == HaproxyLevel::Alert).filter(is_local);
        errors.filter_map(|it| Some(it.primary.as_ref()?.span.file)).collect()
    }

    /// The description of each finding code.
    pub fn codes() -> impl Iterator<Item = CodeInfo> {
        Code::all().map(Code::info)
    }
}

/// Whether a file with this name is loaded when its directory is given as the configuration.
#[must_use]
pub fn is_read_from_folder(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    name.ends_with(".cfg") && !name.starts_with('.')
}

/// Whether this word starts a section.
#[must_use]
pub fn starts_section(word: &str) -> bool {
    small_sections::KINDS.contains(&word)
}

/// The first character that is not allowed in the name of a proxy or server, or in a GUID. Such characters would break
/// statistics and the runtime API.
#[must_use]
pub fn invalid_character(name: &str) -> Option<char> {
    name.chars().find(|it| !(it.is_ascii_alphanumeric() || "-_.:".contains(*it)))
}

/// Evaluates a condition of `.if` or of the command line's `-cc`.
///
/// # Errors
/// The syntax error, with its position (from 1).
pub fn evaluate_condition(condition: &str, environment: &dyn Environment) -> Result<bool, String> {
    let environment = overlay::Overlay::new(environment, Default::default());
    let variable = |name: &str| environment.variable(name);
    let describe = |(at, message): lexer::SyntaxError| {
        format!("{message} '{condition}' at position {}", at + 1)
    };
    // Quotes and variables work as on an `.if` line.
    let words = lexer::split(condition, Span::NOWHERE, &variable).map_err(describe)?;
    let text = words.iter().map(|word| word.text.as_str()).collect::<Vec<_>>().join(" ");
    conditional::evaluate(&text, &variable).map_err(describe)
}

/// Loads files and directories, in this order, as one configuration.
pub fn load(sources: &[PathBuf], options: &Options, environment: &dyn Environment) -> Loaded {
    reader::read(sources, options, environment)
}

/// The lines of a configuration without comments, quotes and inactive branches, and with variables expanded (`-dC`).
/// Keywords are not checked.
///
/// # Errors
/// A file cannot be read, or a line cannot be split into words.
pub fn preprocess(
    sources: &[PathBuf],
    options: &Options,
    environment: &dyn Environment,
    with_numbers: bool,
) -> Result<String, Box<Loaded>> {
    reader::preprocess(sources, options, environment, with_numbers)
}

/// Reads texts, each with its path, only far enough to determine their effective lines.
pub fn outline(texts: &[(&Path, &str)], environment: &dyn Environment) -> Outline {
    reader::outline(texts, environment)
}
