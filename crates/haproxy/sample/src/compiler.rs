//! Compiles expressions, conditions and formats from configuration words, and holds what they share: files, user
//! lists and named ACLs.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::args::Arg;
use crate::condition::{Acl, Condition, Inner, Term, Test};
use crate::convert::{self, json::PublicKeys};
use crate::error::{Error, Result};
use crate::expression::{Expression, Needs, Program};
use crate::format::{Format, FormatTarget};
use crate::pattern::file::{self, Layout};
use crate::pattern::{Method, Net, Patterns, Reference, path_in};
use crate::script;
use crate::users::UserList;
use crate::value::Type;
use crate::variables::Name;

/// The files, environment and name resolution that expressions need at compile time.
pub trait Files {
    /// Reads a pattern file or a map.
    fn read(&self, path: &str) -> Result<String, String>;

    /// The text of a list named with `opt@`; empty if it cannot be opened.
    ///
    /// # Errors
    /// The file exists, but is refused.
    fn read_optional(&self, path: &str) -> Result<String, String> {
        Ok(self.read(path).unwrap_or_default())
    }

    /// The PEM text of a public key; `None` if `path` names no file.
    ///
    /// # Errors
    /// The file exists, but is not PEM.
    fn read_key(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        Ok(self.read(path).ok().map(String::into_bytes))
    }

    /// Receives the text of each list or map that was read, to report doubtful entries.
    fn check_entries(&self, _path: &str, _text: &str, _layout: Layout) {}

    /// An environment variable, for `env()`.
    fn environment(&self, _name: &str) -> Option<String> {
        None
    }

    /// Resolves a host name that is used as an address pattern.
    fn addresses(&self, _host: &str) -> Vec<IpAddr> {
        Vec::new()
    }
}

/// An implementation without any files.
pub struct NoFiles;

impl Files for NoFiles {
    fn read(&self, path: &str) -> Result<String, String> {
        Err(format!("failed to open pattern file <{path}>"))
    }
}

/// A configuration object that an expression refers to, explicitly or by default, or a problem to report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mention {
    Table(Arc<str>),
    Proxy(Arc<str>),
    /// A proxy that an ACL uses as a frontend.
    Frontend(Arc<str>),
    /// A proxy that an ACL uses as a backend.
    Backend(Arc<str>),
    /// A backend and one of its servers.
    Server(Arc<str>, Arc<str>),
    Ring(Arc<str>),
    /// A fetch whose value is constant or missing, with the reason.
    NoEffect(Arc<str>, &'static str),
    /// A criterion whose match method HAProxy ignores, because a converter follows: `path_beg,lower`.
    IgnoredMethod(Arc<str>),
    /// A criterion that needs patterns but has none.
    NoPattern(Arc<str>),
    /// A problem with a key that HAProxy accepts silently.
    WeakKey(String),
    /// A certificate that verifies or decrypts JWTs.
    JwtCertificate {
        /// Its name in a `crt-store`, or its file.
        name: String,
        /// Its private key is needed.
        decrypts: bool,
    },
    /// A problem with a group in `defaults`, whose rules may never run.
    UnknownGroup(String),
}

/// The compiler for a whole configuration. Call [`Self::start_proxy`] at the start of each proxy.
pub struct Compiler<'a> {
    pub(crate) files: &'a dyn Files,
    pub(crate) users: Vec<Arc<UserList>>,
    pub(crate) keys: PublicKeys,
    pub(crate) proxy: Arc<str>,
    pub(crate) is_disabled: bool,
    acls: BTreeMap<String, Arc<Acl>>,
    /// Those of [`PREDEFINED`] that the proxy has used.
    predefined: BTreeMap<&'static str, Arc<Acl>>,
    lists: Vec<Arc<Reference>>,
    /// The lists loaded from files, by path and by each layout that gives the same entries.
    loaded: BTreeMap<(String, Layout), Arc<Reference>>,
    /// The lists whose host names were replaced by addresses, by path. Only address ACLs use them: the others need the
    /// names.
    resolved: BTreeMap<String, Arc<Reference>>,
    /// Servers that expressions name, with their backends.
    pub(crate) servers: BTreeSet<(Arc<str>, Arc<str>)>,
    pub(crate) variables: HashSet<Name>,
    /// The combined needs of all expressions.
    pub(crate) needs: Needs,
    pub(crate) mentions: Vec<Mention>,
    pub(crate) scripts: script::Names,
}

/// The named ACLs of a proxy.
#[derive(Clone, Debug, Default)]
pub struct Acls(BTreeMap<String, Arc<Acl>>);

/// ACLs that need no declaration.
const PREDEFINED: &[(&str, &[&str])] = &[
    ("FALSE", &["always_false"]),
    ("HTTP", &["req.proto_http"]),
    ("HTTP_1.0", &["req.ver", "1.0"]),
    ("HTTP_1.1", &["req.ver", "1.1"]),
    ("HTTP_2.0", &["req.ver", "2.0"]),
    ("HTTP_3.0", &["req.ver", "3.0"]),
    ("HTTP_CONTENT", &["req.hdr_val(content-length)", "gt", "0"]),
    ("HTTP_URL_ABS", &["url_reg", "^[^/:]*://"]),
    ("HTTP_URL_SLASH", &["url_beg", "/"]),
    ("HTTP_URL_STAR", &["url", "*"]),
    ("LOCALHOST", &["src", "127.0.0.1/8", "::1"]),
    ("METH_CONNECT", &["method", "CONNECT"]),
    ("METH_DELETE", &["method", "DELETE"]),
    ("METH_GET", &["method", "GET", "HEAD"]),
    ("METH_HEAD", &["method", "HEAD"]),
    ("METH_OPTIONS", &["method", "OPTIONS"]),
    ("METH_POST", &["method", "POST"]),
    ("METH_PUT", &["method", "PUT"]),
    ("METH_TRACE", &["method", "TRACE"]),
    ("RDP_COOKIE", &["req.rdp_cookie_cnt", "gt", "0"]),
    ("REQ_CONTENT", &["req.len", "gt", "0"]),
    ("TRUE", &["always_true"]),
    ("WAIT_END", &["wait_end"]),
];

/// The standard HTTP methods. Neither `-i` nor `set-method` changes how they match.
pub(crate) const STANDARD_METHODS: [&str; 8] =
    ["CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "POST", "PUT", "TRACE"];

impl<'a> Compiler<'a> {
    /// Creates a compiler with these user lists.
    pub fn new(files: &'a dyn Files, users: Vec<Arc<UserList>>) -> Self {
        let (acls, lists, servers) = (BTreeMap::new(), Vec::new(), BTreeSet::new());
        let scripts = script::Names::default();
        let (variables, needs, mentions) = (HashSet::new(), Needs::empty(), Vec::new());
        Self {
            files,
            users,
            keys: PublicKeys::default(),
            proxy: "".into(),
            is_disabled: false,
            acls,
            predefined: BTreeMap::new(),
            lists,
            loaded: BTreeMap::new(),
            resolved: BTreeMap::new(),
            servers,
            variables,
            needs,
            mentions,
            scripts,
        }
    }

    /// Reuses lists that were loaded earlier.
    #[must_use]
    pub fn with_lists(mut self, lists: Vec<Arc<Reference>>) -> Self {
        for list in &lists {
            let Some(path) = &list.file else { continue };
            let layouts = if list.is_map { &[Layout::Map][..] } else { &Layout::OF_LISTS };
            self.loaded.extend(layouts.iter().map(|it| ((path.clone(), *it), Arc::clone(list))));
        }
        self.lists = lists;
        self
    }

    /// Reuses keys that were loaded earlier, and adds new ones to the same set.
    #[must_use]
    pub fn with_keys(mut self, keys: PublicKeys) -> Self {
        self.keys = keys;
        self
    }

    /// The keys of all `jwt_verify` so far.
    pub fn keys(&self) -> &PublicKeys {
        &self.keys
    }

    /// Declares the script functions that expressions may call as `lua.name`.
    pub fn declare_scripts(&mut self, fetches: Vec<String>, converters: Vec<String>) {
        self.scripts = script::Names { fetches, converters };
    }

    /// Starts a new proxy. The previous proxy's ACLs are dropped, and omitted table and backend names refer to this
    /// proxy. An empty name means `defaults`, where they refer to the proxy that runs the rule.
    pub fn start_proxy(&mut self, proxy: &str) {
        self.proxy = proxy.into();
        self.is_disabled = false;
        self.acls.clear();
        self.predefined.clear();
    }

    /// Sets whether the current proxy is disabled. If so, a `userlist` that it names need not exist.
    pub fn set_disabled(&mut self, is_disabled: bool) {
        self.is_disabled = is_disabled;
    }

    /// Exchanges the ACLs of the current proxy for others: its formats are compiled when all proxies are read.
    pub fn swap_acls(&mut self, acls: &mut Acls) {
        std::mem::swap(&mut self.acls, &mut acls.0);
    }

    /// Adds a `userlist` section.
    pub fn add_users(&mut self, list: Arc<UserList>) {
        self.users.push(list);
    }

    /// All lists of patterns and maps so far.
    pub fn lists(&self) -> &[Arc<Reference>] {
        &self.lists
    }

    /// Numbers all lists for the runtime API. As in HAProxy, the numbers count up and skip those assigned with `-u`,
    /// even on a later line.
    pub fn number_lists(&self) {
        let given: HashSet<u32> = self.lists.iter().filter_map(|list| list.id()).collect();
        let free = (0..).filter(|number| !given.contains(number));
        for (list, number) in self.lists.iter().filter(|list| list.id().is_none()).zip(free) {
            list.set_id(number);
        }
    }

    /// Servers that expressions name so far, with their backends.
    pub fn servers(&self) -> &BTreeSet<(Arc<str>, Arc<str>)> {
        &self.servers
    }

    /// Variables that expressions name so far.
    pub fn variables(&self) -> &HashSet<Name> {
        &self.variables
    }

    /// Takes the references collected since the last call. The caller checks that they exist once all is parsed.
    pub fn mentions(&mut self) -> Vec<Mention> {
        std::mem::take(&mut self.mentions)
    }

    /// The combined needs of all expressions so far.
    pub fn needs(&self) -> Needs {
        self.needs
    }

    /// Names of the ACLs of the current proxy.
    pub fn acls(&self) -> impl Iterator<Item = &str> {
        self.acls.keys().map(String::as_str)
    }

    /// The ACLs of the current proxy that no existing condition uses.
    pub fn unused_acls(&self) -> impl Iterator<Item = &str> {
        let unused = self.acls.iter().filter(|(_, acl)| Arc::strong_count(acl) == 1);
        unused.map(|(name, _)| name.as_str())
    }

    /// Whether a word begins with the name of a converter.
    pub fn names_converter(word: &str) -> bool {
        let name = word.split(['(', ',']).next().unwrap_or_default();
        convert::find(name).is_some() || name.starts_with("lua.")
    }

    /// Compiles one word: `src,ipmask(24)`.
    pub fn expression(&mut self, word: &str) -> Result<Expression> {
        let parsed = self.parse(word, false)?;
        if parsed.end < word.len() {
            let rest = &word[parsed.end..];
            return Err(Error::new(parsed.end..word.len(), format!("unexpected '{rest}'"))
                .help("separate converters with commas"));
        }
        Ok(parsed.program.into())
    }

    /// Compiles a log-format string for the given kind of output.
    pub fn format(&mut self, text: &str, target: FormatTarget) -> Result<Format> {
        let format = Format::parse(text, target, &mut |text| {
            let parsed = self.parse(text, false)?;
            Ok((parsed.program.into(), parsed.end))
        })?;
        self.needs |= format.needs();
        Ok(format)
    }

    /// Adds a line to a named ACL. `words` are the words after the name.
    pub fn acl<W: AsRef<str>>(&mut self, name: &str, words: &[W]) -> Result<()> {
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        let test = self.test(&words)?;
        let acl = self.acls.entry(name.to_owned()).or_default();
        Arc::make_mut(acl).tests.push(test);
        Ok(())
    }

    /// Makes later lines with this name extend the predefined ACL instead of replacing it. `false`: there is none.
    pub fn declare_predefined(&mut self, name: &str) -> bool {
        let found = PREDEFINED.iter().find(|(known, _)| *known == name);
        found.is_some_and(|(_, words)| self.acl(name, words).is_ok())
    }

    /// Compiles a condition. The first word may be `if` or `unless`.
    pub fn condition<W: AsRef<str>>(&mut self, words: &[W]) -> Result<Condition> {
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        let unless = words.first() == Some(&"unless");
        let mut at = usize::from(unless || words.first() == Some(&"if"));
        let mut any = vec![Vec::new()];
        let mut negated = false;
        while let Some(&word) = words.get(at) {
            let position = at;
            at += 1;
            if word == "||" || word.eq_ignore_ascii_case("or") {
                negated = false;
                any.push(Vec::new());
                continue;
            }
            let name = word.trim_start_matches('!');
            let marks = word.len() - name.len();
            negated ^= marks % 2 == 1;
            if name.is_empty() {
                continue;
            }
            let acl = if name == "{" {
                let Some(length) = words[at..].iter().position(|word| *word == "}") else {
                    let message = "missing closing '}' in condition";
                    return Err(Error::new(marks..word.len(), message)
                        .help("put spaces around each brace")
                        .in_word(position));
                };
                let test = self.test(&words[at..at + length]);
                let test = test.map_err(|error| {
                    let word = error.word + at;
                    error.in_word(word)
                })?;
                at += length + 1;
                Arc::new(Acl { tests: vec![test] })
            } else {
                self.named(name).map_err(|error| error.moved(marks).in_word(position))?
            };
            if let Some(all) = any.last_mut() {
                all.push(Term { negated: std::mem::take(&mut negated), acl });
            }
        }
        // As in HAProxy, either side of an "or" may be empty, and a "!" may dangle: templates emit one with each ACL.
        any.retain(|all| !all.is_empty());
        // A template's empty list may also leave a bare "if", which is never true.
        if any.is_empty() && !matches!(words[..], ["if" | "unless"]) {
            let last = words.len().saturating_sub(1);
            let end = words.last().map_or(0, |word| word.len());
            return Err(
                Error::new(0..end, "an ACL is missing at the end of the condition").in_word(last)
            );
        }
        Ok(Condition(Arc::new(Inner { text: words.join(" "), unless, any })))
    }

    fn named(&mut self, name: &str) -> Result<Arc<Acl>> {
        if let Some(acl) = self.acls.get(name) {
            return Ok(Arc::clone(acl));
        }
        if let Some(acl) = self.predefined.get(name) {
            return Ok(Arc::clone(acl));
        }
        if let Some((name, words)) = PREDEFINED.iter().find(|(known, _)| *known == name) {
            let acl = Arc::new(Acl { tests: vec![self.test(words)?] });
            self.predefined.insert(name, Arc::clone(&acl));
            return Ok(acl);
        }
        let known = self.acls().chain(PREDEFINED.iter().map(|(name, _)| *name));
        Err(Error::new(0..name.len(), format!("no such ACL : '{name}'"))
            .naming(name)
            .suggest_similar(name, known))
    }

    /// One line of an ACL: criterion, options, patterns.
    fn test(&mut self, words: &[&str]) -> Result<Test> {
        let Some(criterion) = words.first() else {
            return Err(Error::new(0..0, "missing fetch method"));
        };
        // HAProxy applies the next word as a converter after a plain fetch. After a criterion, it is only a pattern.
        if let Some(next) = words.get(1).filter(|_| criterion.ends_with(','))
            && Self::names_converter(next)
        {
            if Self::is_criterion(criterion) {
                let message = format!("unexpected space before converter '{next}'");
                let error = Error::new(0..next.len(), message).in_word(1);
                return Err(error.help("remove the space or the comma"));
            }
            let joined = format!("{criterion}{next}");
            let words: Vec<&str> =
                [joined.as_str()].into_iter().chain(words[2..].iter().copied()).collect();
            return self.test(&words).map_err(|error| match error.word {
                0 => Error { at: 0..criterion.len(), ..error },
                word => error.in_word(word + 1),
            });
        }
        let parsed = self.parse(criterion, true)?;
        if parsed.end < criterion.len() {
            let rest = &criterion[parsed.end..];
            let position = parsed.end..criterion.len();
            return Err(Error::new(position, format!("unexpected '{rest}'")));
        }
        let mut is_method_ignored = parsed.method.is_some() && !parsed.program.steps.is_empty();
        let users = self.list_of_groups(&parsed.program);
        let expression = Expression::from(parsed.program);
        let mut method = parsed.method;
        let (mut fold, mut as_map, mut resolve, mut id) = (false, false, true, None);
        let mut files = Vec::new();
        let mut at = 1;
        while let Some(word) = words.get(at).filter(|word| word.starts_with('-')) {
            let position = at;
            at += 1;
            let refused = |message: String| Error::new(0..word.len(), message).in_word(position);
            let mut value = |what: &str| {
                at += 1;
                words.get(at - 1).ok_or_else(|| refused(format!("'{word}' needs {what}")))
            };
            match *word {
                "-i" => fold = true,
                "-n" => resolve = false,
                "-M" => as_map = true,
                "-f" => files.push((value("a file")?, position + 1)),
                "-u" => {
                    let number = value("a number")?;
                    let parsed = number.parse::<u32>();
                    id =
                        Some(parsed.map_err(|_| refused(format!("'{number}' is not a valid id")))?);
                }
                "-m" => {
                    let name = value("a matching method")?;
                    let Some(found) = Method::from_word(name) else {
                        let message = format!("unknown matching method '{name}'");
                        return Err(Error::new(0..name.len(), message)
                            .suggest_similar(name, Method::ALL.iter().map(|(name, _)| *name))
                            .in_word(position + 1));
                    };
                    (method, is_method_ignored) = (Some(found), false);
                }
                "--" => break,
                _ => {
                    return Err(refused(format!("'{word}' is not a valid ACL option"))
                        .help("put '--' before any pattern that begins with '-'"));
                }
            }
        }
        let users = users.filter(|_| method.is_none());
        if let Some(users) = &users {
            if files.is_empty() && at == words.len() {
                self.refuse_group(Error::new(0..criterion.len(), "no groups specified"))?;
            }
            for (position, word) in words.iter().enumerate().skip(at) {
                self.known_group(users, word, word, position)?;
            }
        }
        if is_method_ignored {
            self.mentions.push(Mention::IgnoredMethod((*criterion).into()));
        }
        let is_standard =
            |word: &&str| STANDARD_METHODS.iter().any(|it| it.eq_ignore_ascii_case(word));
        let is_mixed = fold
            && method.is_none()
            && expression.fixed_kind() == Some(Type::Method)
            && words[at..].iter().any(is_standard);
        fold &= !is_mixed;
        let of_versions = method.is_none()
            && matches!(criterion.trim_end_matches(','), "req.ssl_ver" | "req_ssl_ver");
        let method = match (method, expression.fixed_kind()) {
            (Some(method), _) => method,
            // Among binary fetches, only the legacy `payload` names have a default method.
            (None, Some(kind)) if kind != Type::Binary || criterion.starts_with("payload") => {
                Method::of(kind)
            }
            _ => {
                let message = format!(
                    "matching method must be specified first (using '-m') when using a sample \
                     fetch of this type ('{criterion}')"
                );
                return Err(
                    Error::new(0..criterion.len(), message).help("for strings, add '-m str'")
                );
            }
        };
        let keyword = criterion.split(['(', ',']).next().unwrap_or_default();
        if words.len() == 1 && !matches!(method, Method::Bool | Method::Found) {
            self.mentions.push(Mention::NoPattern(keyword.into()));
        }
        // Addresses have no case, so one index is enough. Groups whose names differ in case are different groups.
        fold &= method != Method::Ip && users.is_none();
        let (mut lists, mut origins) = (Vec::new(), Vec::new());
        for (file, position) in files {
            let layout = if as_map { Layout::Map } else { Layout::of_list(method) };
            let list = self.load(file, layout, resolve && method == Method::Ip && !as_map);
            let list = list.map_err(|e| Error::new(0..file.len(), e).in_word(position))?;
            if let Some(users) = &users {
                for entry in list.entries() {
                    self.known_group(users, &entry.key, file, position)?;
                }
            }
            list.mark_acl();
            lists.push(list);
            origins.push(vec![position]);
        }
        let (mut patterns, mut positions) =
            self.patterns(method, &words[at..], at, resolve, of_versions);
        // The other methods on such a line also match in upper case, which is how clients send them.
        for (position, word) in words.iter().enumerate().skip(at) {
            if is_mixed && !is_standard(word) && word.contains(|c: char| c.is_ascii_lowercase()) {
                patterns.push(word.to_ascii_uppercase());
                positions.push(position);
            }
        }
        // Create the list even without patterns: `add acl` may add some, and list numbers must match HAProxy's.
        let patterns = patterns.into_iter().map(|pattern| (pattern, None));
        let description = format!("acl '{keyword}'");
        let list = Arc::new(Reference::new(id, None, description, false, patterns));
        self.lists.push(Arc::clone(&list));
        lists.push(list);
        origins.push(positions);
        let patterns =
            Patterns::of_lists(method, fold, lists).map_err(|(list, entry, error)| {
                let positions = &origins[list];
                let position = positions.get(entry).or(positions.first()).copied().unwrap_or(0);
                let word = words.get(position).copied().unwrap_or_default();
                let is_host = method == Method::Ip && word.contains(['.', ':']);
                Error::new(0..word.len(), error).in_word(position).naming(if is_host {
                    word
                } else {
                    ""
                })
            })?;
        Ok(Test { expression, patterns })
    }

    /// The list whose groups the patterns of this criterion must name.
    fn list_of_groups(&self, criterion: &Program) -> Option<Arc<UserList>> {
        let [Arg::Users(list)] = &criterion.args[..] else { return None };
        let is_plain = criterion.text.starts_with("http_auth_group") && criterion.steps.is_empty();
        (is_plain && !self.is_disabled).then(|| Arc::clone(list))
    }

    /// Rejects a name that is not a group of the list, because a `deny` for it would never match. `word` is the name,
    /// or the file that contains it.
    fn known_group(
        &mut self,
        list: &UserList,
        name: &str,
        word: &str,
        position: usize,
    ) -> Result<()> {
        if list.groups.iter().any(|group| group == name) {
            return Ok(());
        }
        let message = format!("userlist '{}' has no group '{name}'", list.name);
        let mut error = Error::new(0..word.len(), message);
        if name == word {
            error =
                error.naming(name).suggest_similar(name, list.groups.iter().map(String::as_str));
        }
        self.refuse_group(error.in_word(position))
    }

    /// In `defaults`, the error is only recorded as a mention.
    fn refuse_group(&mut self, error: Error) -> Result<()> {
        if !self.proxy.is_empty() {
            return Err(error);
        }
        self.mentions.push(Mention::UnknownGroup(error.message));
        Ok(())
    }

    /// The patterns of a line, with their word indexes. Operators stay with their numbers: `gt 5`.
    fn patterns(
        &self,
        method: Method,
        words: &[&str],
        first: usize,
        resolve: bool,
        of_versions: bool,
    ) -> (Vec<String>, Vec<usize>) {
        let (mut patterns, mut positions) = (Vec::new(), Vec::new());
        let mut operator = "";
        for (position, word) in words.iter().enumerate() {
            if method.input_type() == Type::Int || method == Method::Len {
                if matches!(*word, "eq" | "ge" | "gt" | "le" | "lt") {
                    operator = word;
                    continue;
                }
                let plain = operator.is_empty() || operator == "eq";
                let number = match word.split_once('.') {
                    _ if of_versions => with_minors(word),
                    // As in HAProxy, a comparison ignores the fractional part.
                    Some((whole, _)) if !plain => whole.to_owned(),
                    _ => (*word).to_owned(),
                };
                patterns.push(if plain { number } else { format!("{operator} {number}") });
            } else if method == Method::Ip
                && resolve
                && let Some(nets) = self.nets(word)
            {
                patterns.extend(nets);
            } else {
                patterns.push((*word).to_owned());
            }
            positions.resize(patterns.len(), first + position);
        }
        (patterns, positions)
    }

    /// Expands an address pattern: a network as is, or a host name into its addresses with the mask that follows it.
    /// `None`: it is neither.
    fn nets(&self, pattern: &str) -> Option<Vec<String>> {
        if pattern.parse::<Net>().is_ok() {
            return Some(vec![pattern.to_owned()]);
        }
        let (host, mask) = pattern.split_at(pattern.find('/').unwrap_or(pattern.len()));
        // A mask after a host name is an IPv4 mask.
        let addresses = self.files.addresses(host).into_iter();
        let addresses = addresses.filter(|address| mask.is_empty() || address.is_ipv4());
        let nets: Vec<String> = addresses.map(|address| format!("{address}{mask}")).collect();
        (!nets.is_empty()).then_some(nets)
    }

    /// Loads a map file, or returns it if it is already loaded.
    pub fn map(&mut self, path: &str) -> Result<Arc<Reference>, String> {
        self.load(path, Layout::Map, false)
    }

    /// Loads a map or a list. With `resolve` it holds addresses, and host names are resolved.
    fn load(
        &mut self,
        name: &str,
        layout: Layout,
        resolve: bool,
    ) -> Result<Arc<Reference>, String> {
        let path = path_in(name);
        let known = self.resolved.get(path).filter(|_| resolve).or_else(|| {
            let written = self.loaded.get(&(path.to_owned(), layout));
            written.filter(|list| !resolve || list.has_only_addresses())
        });
        if let Some(list) = known {
            return Ok(Arc::clone(list));
        }
        let text = match name.starts_with("opt@") {
            true => self.files.read_optional(path)?,
            false => self.files.read(path)?,
        };
        self.files.check_entries(path, &text, layout);
        let lines = file::lines(&text, layout);
        let is_map = layout == Layout::Map;
        let kind = if is_map { "map" } else { "acl" };
        let description = format!("pattern loaded from file '{path}' used by {kind}");
        let file = Some(path.to_owned());
        // One at a time: there may be millions.
        let patterns = lines.clone().map(|it| (it.key(), it.value()));
        let mut list = Reference::new(None, file.clone(), description.clone(), is_map, patterns);
        // Few files contain host names. For all others this builds the index that the ACL will use.
        let has_names = resolve && !list.has_only_addresses();
        if has_names {
            let mut patterns = Vec::new();
            for line in lines.map(|line| line.key()) {
                let wrong =
                    || format!("'{line}' is not a valid IPv4 or IPv6 address (in file '{path}')");
                let nets = self.nets(line).ok_or_else(wrong)?;
                patterns.extend(nets.into_iter().map(|net| (net, None)));
            }
            list = Reference::new(None, file, description, is_map, patterns);
        }
        let list = Arc::new(list);
        if has_names {
            self.resolved.insert(path.to_owned(), Arc::clone(&list));
        } else if !is_map && file::suits_all_methods(&text) {
            self.loaded
                .extend(Layout::OF_LISTS.map(|it| ((path.to_owned(), it), Arc::clone(&list))));
        } else {
            self.loaded.insert((path.to_owned(), layout), Arc::clone(&list));
        }
        self.lists.push(Arc::clone(&list));
        Ok(list)
    }
}

/// Adds missing minor numbers to a version or a range of versions: `2:3.1` becomes `2.0:3.1`.
fn with_minors(word: &str) -> String {
    let versions = word.split([':', '-']).map(|version| match version {
        _ if version.is_empty() || version.contains('.') => version.to_owned(),
        major => format!("{major}.0"),
    });
    versions.collect::<Vec<_>>().join(":")
}
