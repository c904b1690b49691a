//! What haproxy.cfg brings to the crate `findings`: its codes, what HAProxy would say, passwords.

use std::collections::HashSet;
use std::ops::Range;
use std::path::Path;
use std::sync::LazyLock;

use findings::Severity;

use crate::password;
use crate::small_sections::KINDS;

findings::family! {
    /// What is wrong with the text itself.
    Syntax {
        Quoting = "SH0101" "quoting": "A quote, a brace or an escape is not ended, or a variable has no valid name. Inside double quotes `$` begins a variable and `\\$` is a dollar; inside single quotes nothing has a meaning.";
        Unreadable = "SH0102" "unreadable": "A file that the configuration needs cannot be read.";
        Conditional = "SH0103" "conditional": "A line that begins with `.` (`.if`, `.elif`, `.else`, `.endif`) is not understood, or not closed.";
        NoFinalNewline = "SH0104" "no-final-newline": "The last line does not end with a newline. The file may have been cut off on its way here, as by a full disk: `maxconn 1` may have been `maxconn 1000`.";
        Empty = "SH0108" "empty-haproxy-cfg": "The file is empty, as after it was saved on a full disk. A proxy that serves refuses it at a reload; after the next start nothing is served.";
        OddSpace = "SH0120" "odd-space": "A no-break space or another Unicode space outside quotes is read as a normal space. HAProxy takes it for part of a word. `standfast check --fix` replaces it.";
        PastedCharacter = "SH0121" "pasted-character": "An invisible character, a typographic quote or dash, or a Unicode space inside a value looks like plain text and means something else. They come from web pages and word processors. In keywords, options, patterns and passwords it is an error, and `standfast check --fix` replaces it. In a variable, an unquoted header value or log format, or a map value of one word it is kept, with a warning. Text such as a response body or a description may contain any character. To keep all such characters of a file, add the comment line `# standfast: literal` to it.";
        EntryEnd = "SH0122" "entry-end": "The end of a line in an ACL list or a map is part of its entry, which then probably never matches. `#` starts a comment only at the start of a line. Trailing blanks count with the methods `beg`, `end`, `sub` and `reg`, and are dropped with all others.";
        Limit = "SH0130" "limit-exceeded": "The configuration exceeds a limit: 64 MiB in all files, 2,000,000 words, 1 MiB in a line, 100 levels of `.if` or of ACLs that use each other, or 10,000 errors. Reading stops and the configuration is refused. Check that the file is a configuration, and move long lists into map or ACL files.";
        OutsideSections = "SH0105" "outside-sections": "A line stands before the first section of its file.";
        Message = "SH0106" "message": "A message of the file itself: `.notice`, `.warning`, `.alert` or `.diag`.";
        Version = "SH0107" "version": "Standfast reads haproxy.cfg as HAProxy 2.6.12 does, unless the variable STANDFAST_HAPROXY_VERSION names another version. A line with `.if` that a later version decides otherwise may leave out a rule that somebody relies on. Write `setenv STANDFAST_HAPROXY_VERSION 3.2` (or whichever version ran this file) as the first line of `global`: HAProxy reads that line too.";
    }
}
findings::family! {
    /// What is wrong with a keyword or its arguments.
    Usage {
        Unknown = "SH0201" "unknown-word": "No keyword of this name exists here, in any HAProxy from 1.5 to 3.x.";
        Removed = "SH0202" "removed-word": "HAProxy has removed this keyword. It is read as its successor where that is possible.";
        Arguments = "SH0203" "arguments": "An argument is missing, or there is one too many.";
        Value = "SH0204" "value": "The value is not of the right kind, or out of range.";
        Misplaced = "SH0205" "misplaced": "The keyword has no effect in this section.";
        NotActedOn = "SH0206" "not-acted-on": "The keyword or value is known, and has no effect in Standfast. `zero-warning` does not count this warning; `check --strict` does.";
        Unenforced = "SH0209" "unenforced": "The line restricts access or sets a security level, and Standfast cannot enforce it. Provide the protection in another way, and remove the keyword.";
        UnsetSecret = "SH0210" "unset-secret": "A password or key is empty because its variable is unset or empty. The service takes variables from /etc/default/haproxy; a drop-in counts only for the unit that it belongs to.";
        Never = "SH0208" "never": "A condition looks at what is not there when its rule runs: it finds nothing, as in HAProxy.";
        Expression = "SH0207" "expression": "A sample expression, an ACL, a condition or a log format is not understood.";
    }
}
findings::family! {
    /// What is wrong with the whole.
    Consistency {
        Duplicate = "SH0301" "duplicate": "Two things have the same name.";
        Undefined = "SH0302" "undefined": "Something is named that does not exist.";
        Modes = "SH0303" "modes": "A frontend and its backend do not speak the same `mode`.";
        NeedsHttp = "SH0304" "needs-http": "This works in `mode http` only.";
        Timeouts = "SH0305" "timeouts": "Without `timeout client`, `timeout connect` and `timeout server`, dead connections stay for ever.";
        Order = "SH0306" "order": "Rules are evaluated by kind, not in the order of the file: one of these is evaluated before a line above it.";
        NoListener = "SH0307" "no-listener": "A frontend has no `bind` line.";
        Unresolved = "SH0308" "unresolved": "A host name has no address.";
        NoLog = "SH0309" "no-log": "A log format is set, and no log target.";
        Inherited = "SH0311" "inherited": "A proxy cannot run the rules of this `defaults` section, or it is unclear which proxies are made of it.";
        Certificate = "SH0313" "certificate": "A certificate is expired or not valid yet, so clients will refuse it; or a file that belongs to it cannot be used.";
        Unused = "SH0312" "unused": "No frontend leads to this backend, or no rule names this ACL. Often its name is written differently where it should stand.";
        Unreachable = "SH0310" "unreachable": "A rule stands after one that always ends the list.";
        Warned = "SH0314" "zero-warning": "With `zero-warning` in `global`, a warning of `haproxy -c` prevents the start, and a reload is refused. The place is that of the first such warning.";
    }
}
findings::family! {
    /// What works until something fails.
    Outages {
        SameAddress = "SH0401" "same-address": "Two proxies listen on the same address. Both start, and the system gives each new connection to one of them, as it likes; of a unix socket only the last one gets clients. Mostly a line was copied and not changed.";
        Unchecked = "SH0402" "unchecked-server": "A server without `check` gets its share of clients also when it is dead, though others could serve them.";
        Descriptors = "SH0403" "descriptors": "Each connection needs two descriptors: the client's and the server's. With fewer than `maxconn` needs, the process does not start (`strict-limits`) or refuses clients below its limit.";
        ProxyLimit = "SH0404" "proxy-limit": "`maxconn` in `global` is the limit of all proxies together. A larger one in a proxy or in `defaults` is never reached: clients wait before.";
        BlockedChecks = "SH0405" "blocked-checks": "Without a user, `option mysql-check` reads the greeting and hangs up. MySQL and MariaDB count that as an error, and after max_connect_errors (100) of them in a row refuse the host: the proxy, and with it every client. A night without clients is enough. A user without any right is enough.";
        ReturningWriter = "SH0406" "returning-writer": "One database takes all writes, and others are `backup`. When the first one answers again it gets new connections at once, while old ones go on with another: two databases are written to, which in a Galera cluster makes transactions fail, and the first one may not have caught up.";
        AbsentAddress = "SH0407" "absent-address": "No interface of this machine has the address of a `bind` line, so the start fails, though the file is valid. A virtual IP that another node has now is listened on all the same if keepalived.conf lists it.";
        HeldProcesses = "SH0408" "held-processes": "An application such as PHP-FPM serves one connection in each of its processes, also while it has no request. Connections beyond that number are accepted by its system and hear nothing, until `timeout server` ends them. With `maxconn` requests wait here instead, and with `http-reuse always` connections that wait serve everybody.";
        Privileged = "SH0409" "privileged": "Without `user` or `uid` the process that clients talk to stays who started it, which mostly is root. Whoever takes it over has the machine.";
        OpenStatistics = "SH0410" "open-statistics": "A section with a `stats` line of its own inherits no `stats` line from `defaults`, not even `stats auth`. Everybody who reaches its page sees it, and with `stats admin` may take servers out.";
        OpenAdministration = "SH0411" "open-administration": "With `stats admin if TRUE` everybody who sees the page of statistics may take servers out. Nothing in this section asks for a password or turns anybody away, and it listens on all addresses or on a public one: only a firewall can protect it.";
    }
}
findings::codes!(Syntax, Usage, Consistency, Outages);

/// The language of haproxy.cfg.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HaProxy;

/// A finding about a haproxy.cfg.
pub type Finding = findings::Finding<HaProxy>;

/// The findings of a haproxy.cfg while it is read.
pub(crate) type Findings = findings::limits::Findings<HaProxy>;

impl findings::limits::Limited for HaProxy {
    const LIMIT: Code = Code::Syntax(Syntax::Limit);
    const LIMIT_CLASS: HaproxyLevel = HaproxyLevel::Alert;
}

/// What HAProxy makes of something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum HaproxyLevel {
    /// Nothing.
    #[default]
    Nothing,
    /// `[NOTICE]`
    Notice,
    /// `[WARNING]`
    Warning,
    /// `[ALERT]`: it does not start.
    Alert,
}

impl From<Severity> for HaproxyLevel {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Advice => Self::Nothing,
            Severity::Deprecated | Severity::Warning => Self::Warning,
            Severity::Error => Self::Alert,
        }
    }
}

impl findings::Language for HaProxy {
    type Code = Code;
    type Class = HaproxyLevel;
    const PROGRAM: &'static str = "haproxy";
    const NAMING: &'static [&'static str] = &[
        "frontend",
        "backend",
        "listen",
        "server",
        "default_backend",
        "peers",
        "resolvers",
        "acl",
    ];

    fn is_keyword(word: &str) -> bool {
        static WORDS: LazyLock<HashSet<&str>> = LazyLock::new(|| {
            let names = crate::keywords().into_iter().flat_map(|(_, names)| names);
            names.flat_map(|(name, _)| name.split(' ')).chain(KINDS.iter().copied()).collect()
        });
        WORDS.contains(word)
    }

    /// These name only words of the grammar or characters, or are a text that the file asks to log.
    fn is_logged_whole(code: Code) -> bool {
        matches!(
            code,
            Code::Usage(Usage::NotActedOn | Usage::Unenforced | Usage::UnsetSecret)
                | Code::Syntax(
                    Syntax::Message
                        | Syntax::Limit
                        | Syntax::OddSpace
                        | Syntax::PastedCharacter
                        | Syntax::EntryEnd
                )
        )
    }

    fn password(line: &str) -> Option<Range<usize>> {
        password::of(line)
    }

    fn log_line(path: &Path, line: u32, message: &str) -> String {
        format!("parsing [{}:{line}] : {message}", path.display())
    }
}
