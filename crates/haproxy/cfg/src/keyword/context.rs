//! Parser state that the keyword tables share: the environment, `global` settings that affect later lines, and the
//! expression compiler.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use findings::files::ReadError;
use findings::source::Span;
use sample::variables::Scope;
use sample::{Condition, Expression, Format, FormatTarget, Mention, Needs, pattern, variables};

use crate::diagnostics::{Consistency, Finding, Findings, Usage};
use crate::files::inputs;
use crate::files::overlay::{Overlay, Snapshot};
use crate::files::state_file::SavedAddresses;
use crate::keyword::arguments::{Args, Fault, bad, bad_name, no_effect};
use crate::model::acme::AcmeCertificate;
use crate::model::bind::{Certificate, PemFile, ServerTls, Versions};
use crate::model::check::Checks;
use crate::model::fcgi::Application;
use crate::model::log::ProfileRef;
use crate::model::proxy::Capture;
use crate::model::section::Cache;
use crate::model::server::DefaultFiles;
use crate::model::{Global, Name, When};
use crate::rule::action::patterns::Target;
use crate::rule::{ErrorPage, SCOPES, list};
use crate::syntax::lexer::Word;
use crate::tls::certificate_chain::ExtraFiles;
use crate::tls::crt_store::Stored;
use crate::{Change, Environment, Options, Passphrases};

pub(crate) struct Context<'a> {
    pub(crate) environment: &'a dyn Environment,
    pub(crate) options: &'a Options,
    pub(crate) findings: Findings,
    /// The content of [`Self::binary_file`] by path. Thousands of proxies may name the same file.
    files: RefCell<BTreeMap<PathBuf, Arc<[u8]>>>,
    /// The valid responses of `errorfile` by path.
    pub(crate) responses: BTreeMap<PathBuf, Arc<[u8]>>,
    /// Warnings about the lists of `ssl-default-bind-…` and `ssl-default-server-…`, deferred until
    /// a line with TLS uses them.
    pub(crate) default_tls_warnings: [Vec<Finding>; 2],
    /// The `global` keywords seen so far, among those for which the first line wins.
    pub(crate) seen_keywords: Vec<&'static str>,
    /// The `global` settings, once they are parsed.
    pub(crate) global: Global,
    /// `http-errors` sections.
    pub(crate) http_errors: Vec<(String, Vec<ErrorPage>)>,
    /// `cache` sections.
    pub(crate) caches: Vec<Arc<Cache>>,
    /// `healthcheck` sections.
    pub(crate) health_checks: BTreeMap<String, Arc<Checks>>,
    /// `log-profile` sections.
    pub(crate) log_profiles: BTreeMap<String, ProfileRef>,
    /// `fcgi-app` sections.
    pub(crate) applications: Vec<Arc<Application>>,
    /// Certificates of `crt-store` sections.
    pub(crate) stored: Vec<Stored>,
    /// The certificates that JWT converters name, each with whether it decrypts.
    pub(crate) jwt_certificates: Vec<(Word, bool)>,
    /// `ssl-f-use` of the frontend that is being read.
    pub(crate) certificates: Vec<Certificate>,
    /// The loaded `ca-file` and `crl-file` files.
    pub(crate) ca_files: BTreeMap<PathBuf, PemFile>,
    /// The `ca-file` and `crl-file` files of `default-server` lines.
    pub(crate) default_files: DefaultFiles,
    /// The CA files that have been checked for a root CA. Thousands of servers may name the same file.
    pub(crate) checked_ca_files: BTreeSet<String>,
    /// The certificates that are issued through ACME.
    pub(crate) managed: Vec<Arc<AcmeCertificate>>,
    /// The files of all certificates that were read.
    pub(crate) certificate_files: BTreeSet<PathBuf>,
    /// The type and name of the current section.
    pub(crate) section: String,
    pub(crate) name: String,
    /// Whether the section is a disabled proxy or an unused `defaults`. The hosts, tables and
    /// servers that it names need not exist.
    pub(crate) is_disabled: bool,
    /// The current rule set, as a bit of [`list`].
    pub(crate) list: u8,
    /// Slots of `capture request` and `capture response`.
    pub(crate) captures: [Vec<Capture>; 2],
    /// References to stick tables, which are checked after all sections.
    pub(crate) tables: Vec<Word>,
    /// References to backends in `log` lines, which are checked after all sections.
    pub(crate) log_backends: Vec<Word>,
    /// References in expressions, which are checked after all sections.
    pub(crate) mentions: Vec<(Span, Mention)>,
    /// The backends that rules, filters and expressions refer to.
    pub(crate) named_backends: HashSet<Name>,
    /// The location of the first use of each pattern list and map.
    pub(crate) list_spans: Vec<Span>,
    /// The files that rules modify, which are resolved after all sections.
    pub(crate) changed_lists: Vec<Arc<Target>>,
    /// `server-state-base`
    pub(crate) state_base: Option<PathBuf>,
    /// `server-state-file-name` by proxy.
    pub(crate) state_files: BTreeMap<Arc<str>, String>,
    /// The saved addresses for `init-addr last`.
    pub(crate) saved: SavedAddresses,
    /// The environment with the changes of `default-path` and `setenv`.
    pub(crate) overlay: &'a Overlay<'a>,
    /// The overlay's state at each line of [`Global::lua_files`].
    pub(crate) lua_snapshots: Vec<Snapshot>,
    pub(crate) ca_base: Option<PathBuf>,
    pub(crate) crt_base: Option<PathBuf>,
    pub(crate) key_base: Option<PathBuf>,
    /// `ssl-load-extra-files` and related settings.
    pub(crate) extras: ExtraFiles,
    /// `ssl-passphrase-cmd`, and the passphrases that are known so far.
    pub(crate) passphrases: Passphrases,
    /// See [`crate::model::global::OcspUpdate::issuers`].
    pub(crate) issuers: BTreeSet<Arc<[u8]>>,
    /// `ssl-default-bind-…`
    pub(crate) bind_tls: ServerTls,
    /// `ssl-default-server-…`
    pub(crate) server_versions: Versions,
    /// `ssl-default-server-options no-tls-tickets`
    pub(crate) server_no_tickets: bool,
    /// `ssl-server-verify`
    pub(crate) verify_servers: bool,
    /// `unix-bind`
    pub(crate) unix: UnixBind,
    /// Whether a setting needs `CAP_NET_ADMIN`: `usesrc`, `set-mark`.
    pub(crate) needs_net_admin: bool,
    /// The inputs that are unavailable when the current rule runs.
    pub(crate) missing: Needs,
    /// The inputs that the current rule's expressions and condition read.
    pub(crate) rule_needs: Needs,
    /// The inputs of expressions that cannot be evaluated again after a wait: all except the conditions of rules that
    /// have no side effects.
    pub(crate) unrepeatable_needs: Needs,
    /// The expressions of the current rule's action.
    pub(crate) rule_expressions: Vec<Expression>,
    /// See [`crate::Loaded::changed_lines`].
    pub(crate) changed: Vec<(Change, Span)>,
    /// The compiler of expressions, conditions and formats.
    pub(crate) compiler: sample::Compiler<'a>,
}

/// `unix-bind`
#[derive(Default)]
pub(crate) struct UnixBind {
    pub(crate) prefix: String,
    pub(crate) permissions: (Option<u32>, Option<u32>, Option<u32>),
}

impl<'a> Context<'a> {
    pub(crate) fn new(
        environment: &'a Overlay<'a>,
        files: &'a ExpressionFiles<'a>,
        options: &'a Options,
    ) -> Self {
        Self {
            environment,
            options,
            findings: Findings::default(),
            files: RefCell::default(),
            responses: BTreeMap::new(),
            default_tls_warnings: Default::default(),
            seen_keywords: Vec::new(),
            global: Global::default(),
            http_errors: Vec::new(),
            caches: Vec::new(),
            health_checks: BTreeMap::new(),
            log_profiles: BTreeMap::new(),
            applications: Vec::new(),
            stored: Vec::new(),
            jwt_certificates: Vec::new(),
            certificates: Vec::new(),
            ca_files: BTreeMap::new(),
            default_files: DefaultFiles::default(),
            checked_ca_files: BTreeSet::new(),
            managed: Vec::new(),
            certificate_files: BTreeSet::new(),
            section: "global".to_owned(),
            name: String::new(),
            list: list::REQUEST,
            captures: [Vec::new(), Vec::new()],
            tables: Vec::new(),
            log_backends: Vec::new(),
            mentions: Vec::new(),
            named_backends: HashSet::new(),
            is_disabled: false,
            list_spans: Vec::new(),
            changed_lists: Vec::new(),
            state_base: None,
            state_files: BTreeMap::new(),
            saved: SavedAddresses::default(),
            overlay: environment,
            lua_snapshots: Vec::new(),
            ca_base: None,
            crt_base: None,
            key_base: None,
            extras: ExtraFiles::default(),
            passphrases: Passphrases::default(),
            issuers: BTreeSet::new(),
            bind_tls: ServerTls::default(),
            server_versions: Versions::default(),
            server_no_tickets: false,
            verify_servers: !options.no_server_verify,
            unix: UnixBind::default(),
            needs_net_admin: false,
            missing: Needs::empty(),
            rule_needs: Needs::empty(),
            unrepeatable_needs: Needs::empty(),
            rule_expressions: Vec::new(),
            changed: Vec::new(),
            compiler: sample::Compiler::new(files, Vec::new()),
        }
    }

    /// Starts a section with no ACLs. The ACLs of `defaults` apply only to the rules in `defaults`.
    pub(crate) fn start_section(&mut self, section: &str, name: &str) {
        section.clone_into(&mut self.section);
        name.clone_into(&mut self.name);
        self.saved.file = None;
        self.is_disabled = false;
        self.compiler.start_proxy(if section == "defaults" { "" } else { name });
    }

    /// Records that `change` affects the line at `span`.
    pub(crate) fn record_change(&mut self, change: Change, span: Span) {
        if !self.global.version.is_named() {
            self.changed.push((change, span));
        }
    }

    /// Like [`Self::record_change`]; returns whether the line has the new meaning.
    pub(crate) fn has_changed(&mut self, change: Change, span: Span) -> bool {
        self.record_change(change, span);
        self.global.version.has(change)
    }

    /// Resolves the path of a server state file against `server-state-base`.
    pub(crate) fn state_path(&self, path: &Path) -> PathBuf {
        match &self.state_base {
            Some(base) if path.is_relative() => base.join(path),
            _ => path.to_owned(),
        }
    }

    /// Records the warnings and the error of a parsed line.
    pub(crate) fn report(&mut self, args: Args<'_>, result: Result<(), Fault>) {
        self.list_spans.resize(self.compiler.lists().len(), args.span);
        self.findings.extend(args.warnings);
        self.findings.extend(result.err().map(|fault| *fault));
    }

    /// Returns the value, or records the error as a finding.
    pub(crate) fn ok_or_report<T>(&mut self, read: Result<T, Fault>) -> Option<T> {
        read.map_err(|fault| self.findings.push(*fault)).ok()
    }

    /// Runs `work`, and returns its findings instead of recording them.
    pub(crate) fn isolate_findings(&mut self, work: impl FnOnce(&mut Self)) -> Vec<Finding> {
        let others = std::mem::take(&mut self.findings);
        work(self);
        std::mem::replace(&mut self.findings, others).into_vec()
    }

    /// Warns that a known keyword has no effect.
    pub(crate) fn warn_no_effect(&mut self, word: &str, span: Span) {
        self.findings.push(no_effect(word, span));
    }

    /// The name of this host in statistics.
    pub(crate) fn node(&self) -> String {
        self.global.node.clone().unwrap_or_else(|| self.environment.host_name())
    }

    /// `description` of `global`.
    pub(crate) fn description(&self) -> String {
        self.global.description.clone().unwrap_or_default()
    }

    /// The name of the local peer.
    pub(crate) fn local_peer(&self) -> String {
        let written = self.options.local_peer.clone().or_else(|| self.global.local_peer.clone());
        written.unwrap_or_else(|| self.environment.host_name())
    }

    pub(crate) fn user(&self, args: &mut Args<'_>) -> Result<u32, Fault> {
        let word = args.need("a user name")?;
        let found = self.environment.user(&word.text);
        found.ok_or_else(|| {
            unknown_account(word, format!("cannot find user id for '{}'", word.text))
        })
    }

    pub(crate) fn group(&self, args: &mut Args<'_>) -> Result<u32, Fault> {
        let word = args.need("a group name")?;
        let found = self.environment.group(&word.text);
        found.ok_or_else(|| {
            unknown_account(word, format!("cannot find group id for '{}'", word.text))
        })
    }

    /// Parses the name of an existing network namespace. `*` means the client's namespace.
    pub(crate) fn namespace(&self, args: &mut Args<'_>) -> Result<String, Fault> {
        let word = args.need("a name")?;
        if word.text != "*" && !self.environment.has_namespace(&word.text) {
            return Err(bad(word, format!("Cannot open namespace '{}'.", word.text)));
        }
        Ok(word.text.clone())
    }

    /// A text file that a line names.
    pub(crate) fn file(&self, word: &Word, path: &str) -> Result<Vec<u8>, Fault> {
        let text = textfile::decode(&self.binary_file(word, path)?);
        text.map_err(|nul| bad(word, format!("error reading file '{path}' : {nul}")))
    }

    /// A file that a line names, byte for byte.
    pub(crate) fn binary_file(&self, word: &Word, path: &str) -> Result<Arc<[u8]>, Fault> {
        if path == "/dev/null" {
            return Ok(Arc::from([]));
        }
        let mut files = self.files.borrow_mut();
        let resolved = self.overlay.resolve(Path::new(path));
        if let Some(known) = files.get(&resolved) {
            return Ok(Arc::clone(known));
        }
        match self.environment.read(Path::new(path)) {
            Ok(text) => Ok(Arc::clone(files.entry(resolved).or_insert(text.into()))),
            Err(error) => Err(bad(word, format!("error opening file '{path}' : {error}"))),
        }
    }

    /// The error pages of an `http-errors` section.
    pub(crate) fn http_errors(&self, word: &Word) -> Result<Vec<ErrorPage>, Fault> {
        let found = self.http_errors.iter().find(|(name, _)| *name == word.text);
        if found.is_none() && self.is_disabled {
            return Ok(Vec::new());
        }
        found.map(|(_, pages)| pages.clone()).ok_or_else(|| {
            let message = format!("unknown http-errors section '{}'", word.text);
            let known = self.http_errors.iter().map(|(name, _)| name.as_str());
            let mut finding = crate::keyword::similar_name(message, word, known);
            finding.code = Consistency::Undefined.into();
            Box::new(finding)
        })
    }

    /// Allocates a capture slot.
    pub(crate) fn new_slot(&mut self, response: bool, length: usize) -> usize {
        let list = &mut self.captures[usize::from(response)];
        list.push(Capture { header: String::new(), length });
        list.len() - 1
    }

    /// Parses the name of a stick table, whose existence is checked after all sections.
    pub(crate) fn table(&mut self, args: &mut Args<'_>) -> Result<String, Fault> {
        let word = args.need("a table name")?;
        if !self.is_disabled {
            self.tables.push(word.clone());
        }
        Ok(word.text.clone())
    }

    /// Parses a variable name such as `txn.name`. Empty `scopes` allow every scope except that of health checks.
    pub(crate) fn variable(&self, word: &Word, scopes: &[Scope]) -> Result<variables::Name, Fault> {
        let scopes = if scopes.is_empty() { SCOPES } else { scopes };
        let named = word.text.split_once('.').and_then(|(scope, name)| {
            let scope = Scope::named(scope)?;
            let valid = |it: char| it.is_ascii_alphanumeric() || "_.-".contains(it);
            (scopes.contains(&scope) && !name.is_empty() && name.chars().all(valid))
                .then(|| variables::Name { scope, name: Arc::from(name) })
        });
        named.ok_or_else(|| {
            bad_name(word, format!("invalid variable name '{}': it must start with a scope such as 'txn.', 'sess.' or 'req.'", word.text))
        })
    }

    /// Converts a compiler error into a finding that points into `words`.
    fn fault(words: &[Word], error: sample::Error) -> Fault {
        let mut finding = Finding::error(Usage::Expression, error.message);
        if let Some(word) = words.get(error.word).or(words.last()) {
            finding = finding.at(word.part(error.at), "");
        }
        finding.help.extend(error.help);
        Box::new(error.names.into_iter().fold(finding, Finding::naming))
    }

    /// Loads a map for a script, with this match method.
    pub(crate) fn load_map(&mut self, file: &str, method: &str) -> Result<Expression, String> {
        let quoted = file.replace('\\', "\\\\").replace('"', "\\\"");
        let compiled = self.compiler.expression(&format!("str(),map_{method}(\"{quoted}\")"));
        compiled.map_err(|error| error.message)
    }

    pub(crate) fn expression(&mut self, word: &Word) -> Result<Expression, Fault> {
        let compiled = self.compiler.expression(&word.text);
        let compiled = compiled.map_err(|error| Self::fault(std::slice::from_ref(word), error))?;
        self.record_mentions(word.span);
        self.check_available(word, compiled.needs())?;
        self.rule_expressions.push(compiled.clone());
        Ok(compiled)
    }

    /// A number, or an expression that gives one.
    pub(crate) fn number(&mut self, word: &Word) -> Result<Expression, Fault> {
        match word.text.parse::<i64>() {
            Ok(number) => self.expression(&word.with_text(format!("int({number})"))),
            Err(_) => self.expression(word),
        }
    }

    /// Compiles a format for a header, a body or a name.
    pub(crate) fn format(&mut self, word: &Word) -> Result<Format, Fault> {
        self.format_of(word, FormatTarget::Message)
    }

    /// Compiles a format whose values are not escaped: for a variable, or for data that a check sends or expects.
    pub(crate) fn value_format(&mut self, word: &Word) -> Result<Format, Fault> {
        self.format_of(word, FormatTarget::Value)
    }

    /// Compiles the next word as a variable's format. The word may be missing, because a final `""`
    /// is removed from a line.
    pub(crate) fn next_value_format(&mut self, args: &mut Args<'_>) -> Result<Format, Fault> {
        args.word().map_or_else(|| Ok(Format::literal("")), |word| self.value_format(word))
    }

    fn format_of(&mut self, word: &Word, makes: FormatTarget) -> Result<Format, Fault> {
        let compiled = self.compiler.format(&word.text, makes);
        let compiled = compiled.map_err(|error| Self::fault(std::slice::from_ref(word), error))?;
        self.record_mentions(word.span);
        self.check_available(word, compiled.needs())?;
        self.rule_expressions.extend(compiled.expressions().cloned());
        Ok(compiled)
    }

    /// Compiles the expression of a rule. As in HAProxy, its converters may be separate words: `hdr(host), lower`.
    pub(crate) fn next_expression(&mut self, args: &mut Args<'_>) -> Result<Expression, Fault> {
        let mut word = args.need("an expression")?.clone();
        while args.peek().is_some_and(sample::Compiler::names_converter)
            && let Some(next) = args.word()
        {
            word =
                Word::synthetic(&format!("{},{}", word.text, next.text), word.span.to(next.span));
        }
        self.expression(&word)
    }

    /// Compiles a format that belongs to no rule: a log format or `unique-id-format`.
    pub(crate) fn log_format(&mut self, word: &Word, makes: FormatTarget) -> Result<Format, Fault> {
        let compiled = self.compiler.format(&word.text, makes);
        self.record_mentions(word.span);
        self.unrepeatable_needs |= compiled.as_ref().map_or(Needs::empty(), Format::needs);
        compiled.map_err(|error| Self::fault(std::slice::from_ref(word), error))
    }

    /// Records the references of the last compiled expression, with its location.
    fn record_mentions(&mut self, span: Span) {
        let named = self.compiler.mentions().into_iter().map(|named| (span, named));
        self.mentions.extend(named.filter(|_| !self.is_disabled));
    }

    /// Records the inputs that an expression reads, and fails if they are unavailable at this stage.
    fn check_available(&mut self, word: &Word, needs: Needs) -> Result<(), Fault> {
        self.rule_needs |= needs;
        self.unrepeatable_needs |= needs;
        let what = match needs & self.missing {
            missing if missing.contains(Needs::REQUEST) => "request",
            missing if missing.contains(Needs::RESPONSE) => "response",
            missing if missing.contains(Needs::PAYLOAD) => "payload",
            _ => return Ok(()),
        };
        let message =
            format!("'{}' reads the {what}, which is not available at this stage", word.text);
        Err(bad(word, message))
    }

    /// Parses an optional `if …` or `unless …`.
    pub(crate) fn condition(&mut self, args: &mut Args<'_>) -> Result<Option<Condition>, Fault> {
        let condition = self.rule_condition(args)?;
        self.unrepeatable_needs |= condition.as_ref().map_or(Needs::empty(), Condition::needs);
        Ok(condition)
    }

    /// Like [`Self::condition`], for a rule of a list that can wait.
    pub(crate) fn rule_condition(
        &mut self,
        args: &mut Args<'_>,
    ) -> Result<Option<Condition>, Fault> {
        if !matches!(args.peek(), Some("if" | "unless")) {
            return Ok(None);
        }
        let words = args.list();
        let compiled = self.compiler.condition(words).map_err(|error| {
            let mut fault = Self::fault(words, error);
            fault.message = format!(
                "error detected while parsing an '{}' condition : {}",
                args.keyword, fault.message
            );
            fault
        })?;
        self.record_mentions(args.span);
        if let [word] = words {
            let runs = if word.text == "if" { "never" } else { "always" };
            let message = format!("no ACL follows '{}': the rule {runs} runs", word.text);
            self.findings.push(Finding::advice(Usage::Never, message).at(word.span, ""));
        }
        self.rule_needs |= compiled.needs();
        if compiled.needs().contains(Needs::EFFECT) {
            self.unrepeatable_needs |= compiled.needs();
        }
        if !compiled.needs().intersects(self.missing) {
            return Ok(Some(compiled));
        }
        let message = format!(
            "part of the condition '{}' never matches: it reads data that is not available in '{}' rules",
            compiled.text(),
            args.keyword
        );
        self.findings.push(Finding::warning(Usage::Never, message).at(args.span, ""));
        Ok(Some(compiled.without(self.missing)))
    }

    /// Like [`Self::condition`], with the line's location.
    pub(crate) fn when(&mut self, args: &mut Args<'_>) -> Result<When, Fault> {
        Ok(When { span: args.span, condition: self.condition(args)? })
    }

    /// Adds a line to a named ACL.
    pub(crate) fn acl(&mut self, name: &Word, words: &[Word]) -> Result<(), Fault> {
        let is_allowed = |it: &char| it.is_ascii_alphanumeric() || "-_.:".contains(*it);
        if let Some(character) = name.text.chars().find(|it| !is_allowed(it)) {
            let message =
                format!("character '{character}' is not permitted in acl name '{}'.", name.text);
            return Err(bad_name(name, message));
        }
        self.compiler.acl(&name.text, words).map_err(|error| {
            let mut fault = Self::fault(words, error);
            fault.message =
                format!("error detected while parsing ACL '{}' : {}", name.text, fault.message);
            fault
        })?;
        self.record_mentions(name.span);
        Ok(())
    }

    pub(crate) fn regex(&mut self, word: &Word) -> Result<pattern::Regex, Fault> {
        pattern::Regex::new(&word.text, false)
            .map_err(|error| bad(word, format!("regex '{}' is invalid : {error}", word.text)))
    }

    /// Compiles an inline pattern for `-m <method>`.
    pub(crate) fn patterns(
        &mut self,
        method: &str,
        ignore_case: bool,
        word: &Word,
    ) -> Result<pattern::Patterns, Fault> {
        let Some(found) = pattern::Method::from_word(method) else {
            return Err(bad(word, format!("unknown matching method '{method}'")));
        };
        pattern::Patterns::new(found, ignore_case, &[&word.text]).map_err(|error| bad(word, error))
    }

    /// Loads a map file.
    pub(crate) fn map(&mut self, word: &Word) -> Result<Arc<pattern::Reference>, Fault> {
        self.compiler.map(&word.text).map_err(|error| bad(word, error))
    }

    pub(crate) fn net(&mut self, word: &Word) -> Result<pattern::Net, Fault> {
        word.text.parse().map_err(|error: String| bad(word, error))
    }
}

/// Gives the expression compiler access to files, environment variables and host names.
pub(crate) struct ExpressionFiles<'a>(pub(crate) &'a Overlay<'a>);

impl sample::Files for ExpressionFiles<'_> {
    fn read(&self, path: &str) -> Result<String, String> {
        // A virtual list has no file; the runtime API fills it.
        if path.starts_with("virt@") {
            return Ok(String::new());
        }
        let _kind = self.0.reading(inputs::Kind::Acl);
        self.0.inputs.list(path, self.0.resolve(Path::new(path)));
        match <dyn Environment>::lines(self.0, Path::new(path)) {
            Ok(text) => Ok(sample::raw::hide(&text)),
            Err(error) => Err(format!("failed to open pattern file <{path}> : {error}")),
        }
    }

    fn read_optional(&self, path: &str) -> Result<String, String> {
        self.read(path).or_else(|error| match self.0.read(Path::new(path)) {
            Err(ReadError::Missing) => Ok(String::new()),
            _ => Err(error),
        })
    }

    fn read_key(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        let path = Path::new(path);
        let _kind = self.0.reading(inputs::Kind::Key);
        let Some(bytes) = self.0.read_if_file(path) else { return Ok(None) };
        ::tls::pem::read(&bytes).map(Some).map_err(|cause| cause.describe(path))
    }

    fn check_entries(&self, path: &str, text: &str, layout: pattern::file::Layout) {
        crate::files::side_files::check_list(self.0, path, text, layout);
    }

    fn environment(&self, name: &str) -> Option<String> {
        self.0.variable(name)
    }

    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        self.0.addresses(host)
    }
}

/// The error for a user or group that does not exist on this host.
fn unknown_account(word: &Word, message: String) -> Fault {
    let fault = *bad(word, message);
    Box::new(fault.help(format!("create it: adduser --system --group {}", word.text)))
}
