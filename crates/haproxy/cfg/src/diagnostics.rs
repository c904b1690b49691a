//! The haproxy.cfg side of the `findings` crate: finding codes, HAProxy's severity levels, and password masking.

use std::collections::HashSet;
use std::ops::Range;
use std::path::Path;
use std::sync::LazyLock;

use findings::Severity;

use crate::sections::small_sections::KINDS;
use crate::syntax::password;

findings::family! {
    /// Syntax errors.
    Syntax {
        Quoting = "SH0101" "quoting": "A quote, brace or escape sequence is incomplete, or a variable name is invalid. Inside double quotes, `$` starts a variable and `\\$` is a literal dollar sign. Inside single quotes, no character is special.";
        Unreadable = "SH0102" "unreadable": "A file that the configuration needs cannot be read.";
        Conditional = "SH0103" "conditional": "A directive that starts with `.` (`.if`, `.elif`, `.else`, `.endif`) is invalid, or its block is not closed.";
        NoFinalNewline = "SH0104" "no-final-newline": "The last line does not end with a newline. The file may be truncated, for example by a full disk: `maxconn 1` may have been `maxconn 1000`.";
        Empty = "SH0108" "empty-haproxy-cfg": "The file is empty, which can happen when it is saved on a full disk. A running proxy rejects it on reload, but serves nothing after the next restart.";
        OddSpace = "SH0120" "odd-space": "A no-break space or another Unicode space outside quotes is read as a normal space. HAProxy treats it as part of a word. `standfast check --fix` replaces it.";
        PastedCharacter = "SH0121" "pasted-character": "An invisible character, a typographic quote or dash, or a Unicode space inside a value looks like plain text and means something else. They come from web pages and word processors. In keywords, options, patterns and passwords it is an error, and `standfast check --fix` replaces it. In a variable, an unquoted header value or log format, or a map value of one word it is kept, with a warning. Text such as a response body or a description may contain any character. To keep all such characters of a file, add the comment line `# standfast: literal` to it.";
        EntryEnd = "SH0122" "entry-end": "The end of a line in an ACL list or a map is part of its entry, which then probably never matches. `#` starts a comment only at the start of a line. Trailing blanks count with the methods `beg`, `end`, `sub` and `reg`, and are dropped with all others.";
        Limit = "SH0130" "limit-exceeded": "The configuration exceeds a limit: 64 MiB in all files, 2,000,000 words, 1 MiB in a line, 100 levels of `.if` or of ACLs that use each other, or 10,000 errors. Reading stops and the configuration is refused. Check that the file is a configuration, and move long lists into map or ACL files.";
        OutsideSections = "SH0105" "outside-sections": "A line appears before the first section of its file.";
        Message = "SH0106" "message": "The file itself prints this message with `.notice`, `.warning`, `.alert` or `.diag`.";
        Version = "SH0107" "version": "Standfast reads haproxy.cfg as HAProxy 3.4 does, unless the variable STANDFAST_HAPROXY_VERSION or the file /etc/standfast/haproxy-version names an earlier version. While none is named, `standfast check` lists the lines that meant something else in HAProxy 2.6 and in Standfast 0.1.0. Add `setenv STANDFAST_HAPROXY_VERSION 2.6` (or the version that ran this file) as the first line of `global`. HAProxy accepts that line too. Naming 3.3 or later also makes `balance random` the default.";
    }
}
findings::family! {
    /// Problems with a keyword or its arguments.
    Usage {
        Unknown = "SH0201" "unknown-word": "No HAProxy version from 1.5 to 3.x accepts this keyword here.";
        Removed = "SH0202" "removed-word": "HAProxy has removed this keyword. Where possible, Standfast reads it as its replacement.";
        Arguments = "SH0203" "arguments": "An argument is missing, or there are too many.";
        Value = "SH0204" "value": "The value has the wrong type or is out of range.";
        Misplaced = "SH0205" "misplaced": "The keyword has no effect in this section.";
        NotActedOn = "SH0206" "not-acted-on": "The keyword or value is known, and has no effect in Standfast. `zero-warning` does not count this warning; `check --strict` does.";
        Unenforced = "SH0209" "unenforced": "The line restricts access or sets a security level, and Standfast cannot enforce it. Provide the protection in another way, and remove the keyword.";
        UnsetSecret = "SH0210" "unset-secret": "A password or key is empty because its variable is unset or empty. The service takes variables from /etc/default/haproxy; a drop-in counts only for the unit that it belongs to.";
        Unsupported = "SH0211" "unsupported": "HAProxy has this feature, and Standfast does not. Ignoring the line would change what the file does.";
        Never = "SH0208" "never": "A condition reads data that is not available when its rule runs. As in HAProxy, the fetch returns nothing.";
        Expression = "SH0207" "expression": "A sample expression, ACL, condition or log format is invalid.";
    }
}
findings::family! {
    /// Inconsistencies between lines or sections. Their messages are logged whole, so they quote only names.
    Consistency {
        Duplicate = "SH0301" "duplicate": "A name is defined twice.";
        Undefined = "SH0302" "undefined": "The line refers to something that does not exist.";
        Modes = "SH0303" "modes": "A frontend and its backend use different values of `mode`.";
        NeedsHttp = "SH0304" "needs-http": "This requires `mode http`.";
        Timeouts = "SH0305" "timeouts": "Without `timeout client`, `timeout connect` and `timeout server`, dead connections are never closed.";
        Order = "SH0306" "order": "Rules are evaluated by type, not in file order. This rule is evaluated before a rule above it.";
        NoListener = "SH0307" "no-listener": "A frontend has no `bind` line.";
        Unresolved = "SH0308" "unresolved": "A host name does not resolve.";
        NoLog = "SH0309" "no-log": "A log format is set, but no log target.";
        Inherited = "SH0311" "inherited": "A proxy cannot run the rules of this `defaults` section, or it is ambiguous which proxies inherit from it.";
        Certificate = "SH0313" "certificate": "A certificate is expired or not valid yet, so clients will reject it, or one of its related files is unusable.";
        Unused = "SH0312" "unused": "No frontend uses this backend, or no rule uses this ACL. The name is often misspelled where it is meant to be used.";
        Unreachable = "SH0310" "unreachable": "The rule is unreachable because an earlier rule always stops the evaluation.";
        Warned = "SH0314" "zero-warning": "With `zero-warning` in `global`, any warning of `haproxy -c` makes a start or reload fail. The finding points to the first such warning.";
    }
}
findings::family! {
    /// Valid configurations that risk an outage. Their messages are logged whole, so they quote only names.
    Outages {
        SameAddress = "SH0401" "same-address": "Two proxies listen on the same address. Both start, and the kernel assigns each new connection to either one. With a unix socket, only the last proxy gets clients. Usually a line was copied and not edited.";
        Unchecked = "SH0402" "unchecked-server": "A server without `check` keeps receiving its share of traffic when it is down, even if other servers are available.";
        Descriptors = "SH0403" "descriptors": "Each connection needs two file descriptors: one for the client and one for the server. If the limit is too low for `maxconn`, the process does not start (`strict-limits`) or refuses clients before it reaches `maxconn`.";
        ProxyLimit = "SH0404" "proxy-limit": "`maxconn` in `global` limits all proxies together. A higher value in a proxy or in `defaults` is never reached, because clients start waiting at the global limit.";
        BlockedChecks = "SH0405" "blocked-checks": "Without a user, `option mysql-check` reads the greeting and disconnects. MySQL and MariaDB count that as an error, and block the host after max_connect_errors (100) consecutive errors. That blocks the proxy and therefore all its clients. One night without traffic is enough to trigger it. Give the check a user; it needs no privileges.";
        ReturningWriter = "SH0406" "returning-writer": "One database takes all writes, and the others are `backup`. When the primary recovers, it gets new connections immediately, while existing connections stay on the backup. Two databases then take writes, which makes transactions fail in a Galera cluster, and the primary may not have caught up yet.";
        AbsentAddress = "SH0407" "absent-address": "The address of a `bind` line is not on any interface of this host, so the start fails although the file is valid. A virtual IP that is currently on another node can be bound if keepalived.conf lists it.";
        HeldProcesses = "SH0408" "held-processes": "An application such as PHP-FPM serves one connection per process, even while the connection is idle. Its kernel accepts further connections, but they get no response until `timeout server` expires. With `maxconn`, requests wait in the proxy's queue instead. With `http-reuse always`, all clients share the idle connections.";
        Privileged = "SH0409" "privileged": "Without `user` or `uid`, the process that handles clients runs as the user who started it, usually root. An attacker who compromises the process then controls the host.";
        OpenStatistics = "SH0410" "open-statistics": "A section with its own `stats` line inherits no `stats` line from `defaults`, not even `stats auth`. Anyone who can reach its statistics page can read it, and with `stats admin` can disable servers.";
        OpenAdministration = "SH0411" "open-administration": "With `stats admin if TRUE`, anyone who can open the statistics page can disable servers. This section requires no password, has no deny rule, and listens on all addresses or on a public one. Only a firewall can protect it.";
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

/// The level at which HAProxy reports a finding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum HaproxyLevel {
    /// HAProxy does not report it.
    #[default]
    Nothing,
    /// `[NOTICE]`
    Notice,
    /// `[WARNING]`
    Warning,
    /// `[ALERT]`: HAProxy does not start.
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
        "userlist",
        "mailers",
        "cache",
        "ring",
        "http-errors",
        "acl",
    ];

    fn is_keyword(word: &str) -> bool {
        static WORDS: LazyLock<HashSet<&str>> = LazyLock::new(|| {
            let names = crate::keywords().into_iter().flat_map(|(_, names)| names);
            names.flat_map(|(name, _)| name.split(' ')).chain(KINDS.iter().copied()).collect()
        });
        WORDS.contains(word)
    }

    fn is_own_word(word: &str) -> bool {
        static WORDS: LazyLock<HashSet<String>> = LazyLock::new(|| {
            let mut words = HashSet::new();
            for entry in crate::keyword::reference::groups().into_iter().flat_map(|it| it.entries) {
                // A placeholder such as `<secret>` never appears in a file.
                let syntax = entry.syntax();
                let parts = syntax.split(|it| " []{}()|,:=@".contains(it));
                words.extend(parts.filter(|it| !it.contains(['<', '>'])).map(str::to_owned));
            }
            words
        });
        WORDS.contains(word)
    }

    /// These findings quote only keywords, names or single characters, or text that the file itself asks to log.
    fn is_logged_whole(code: Code) -> bool {
        matches!(
            code,
            Code::Usage(
                Usage::NotActedOn | Usage::Unenforced | Usage::UnsetSecret | Usage::Unsupported
            ) | Code::Syntax(
                Syntax::Message
                    | Syntax::Limit
                    | Syntax::OddSpace
                    | Syntax::PastedCharacter
                    | Syntax::EntryEnd
            ) | Code::Consistency(_)
                | Code::Outages(_)
        )
    }

    fn password(line: &str) -> Option<Range<usize>> {
        password::of(line)
    }

    fn log_line(path: &Path, line: u32, message: &str) -> String {
        format!("parsing [{}:{line}] : {message}", path.display())
    }
}
