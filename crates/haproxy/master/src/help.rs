//! The output of `-v`, `-vv` and an invalid command line. Tools parse `HAProxy version N`, `TARGET  = …` and
//! `Feature list : +X -Y`; the rest is for people.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use haproxy_cfg::{System, Version};

use crate::options::VersionFormat;

/// The options, printed for an invalid command line.
pub(super) const USAGE: &str = "\
Usage : haproxy [-f <cfgfile|cfgdir>]* [ -vdVD ] [ -n <maxconn> ] [ -p <pidfile> ]
        [ -C <dir> ] [-- <cfgfile>*]
        -v prints the version ; -vv also prints build options.
        -vq/-vqs/-vqb print only the version, the release or the branch.
        -d stays in the foreground with debug output ; -db only stays in the foreground.
        -V is verbose, and overrides -q
        -D runs in the background ; -C changes to <dir> before reading files.
        -W runs in master-worker mode; SIGUSR2 reloads.
        -Ws does the same, and notifies systemd when it is ready.
        -q is quiet
        -c checks the configuration and exits
        -cc evaluates a condition and returns the result as exit status
        -n limits the number of connections
        -m limits it to what fits in this many megabytes
        -N limits the connections of proxies without 'maxconn'
        -4 resolves names to IPv4 addresses only
        -dR is 'noreuseport' ; -dG is 'nogetaddrinfo' ; -dV is 'ssl-server-verify none'
        -dS, -dF and -dZ are 'nosplice' ; -dI is 'insecure-fork-wanted'
        -dC[line] prints the configuration after preprocessing, and exits
        -dK lists the keywords ; -dL lists the loaded libraries
        -L sets the local peer name (default: the host name)
        -p writes the pid to this file
        -dr starts even if a server's name does not resolve
        -dW treats warnings as errors
        -sf/-st [pid ]* stops these processes gracefully/immediately.
        -x <unix_socket> takes over the listeners of the process at this socket
        -S <bind>[,<bind options>...] listens for master CLI commands
        --keepalived-conf <file> lists virtual IPs that may be bound while absent
                                 (default: /etc/keepalived/keepalived.conf)
        -dD has no effect: 'standfast check' reports suspicious lines.
        -dc -de -dk -dM -dp -dt -dT -dv have no effect: they debug HAProxy's internals.

";

/// HAProxy's features that scripts ask for and that are missing here.
const ABSENT: [&str; 7] = ["51DEGREES", "DEVICEATLAS", "LUA", "OT", "QUIC", "WURFL", "ZLIB"];

/// The built-in filters, as `-vv` lists them.
const FILTERS: [&str; 8] = [
    "[BWLIM] bwlim-in",
    "[BWLIM] bwlim-out",
    "[CACHE] cache",
    "[COMP] comp-req",
    "[COMP] comp-res",
    "[COMP] compression",
    "[FCGI] fcgi-app",
    "[SPOE] spoe",
];

/// The output of `-v` and its variants.
pub(super) fn version(format: VersionFormat) -> String {
    let version = Version::of(&System);
    match format {
        VersionFormat::Banner => banner(version),
        VersionFormat::Build => banner(version) + &build_options(),
        VersionFormat::Full => version.with_standfast_version() + "\n",
        VersionFormat::Release => format!("{version}\n"),
        VersionFormat::Branch => version.branch() + "\n",
    }
}

fn banner(version: Version) -> String {
    format!(
        "HAProxy version {} 2026/12/17 - Standfast {}, replacing HAProxy\n\
         Status: this is not HAProxy; it is a replacement that reads haproxy.cfg.\n\
         Running on: {}\n",
        version.with_standfast_version(),
        env!("CARGO_PKG_VERSION"),
        uname(),
    )
}

fn build_options() -> String {
    let has = |name| haproxy_cfg::FEATURES.contains(&name);
    let if_built = |name, text| if has(name) { text } else { "" };
    let names: BTreeSet<_> = haproxy_cfg::FEATURES.iter().copied().chain(ABSENT).collect();
    let mut features = String::new();
    for name in names {
        let _ = write!(features, " {}{name}", if has(name) { '+' } else { '-' });
    }
    let old_tls = proxy_admin::legacy_tls_library().unwrap_or("none");
    let libc = if cfg!(target_env = "musl") { "musl" } else { "glibc" };
    let options = [if_built("LUA", "USE_LUA=1 "), if_built("QUIC", "USE_QUIC=1 ")].concat();
    let lua = if_built("LUA", "Built with Lua version : Lua 5.3.6\n");
    let quic = if_built(
        "QUIC",
        "       quic : mode=HTTP  side=FE     mux=QUIC  flags=HTX|NO_UPG|FRAMED\n",
    );
    let filters: String = FILTERS.iter().flat_map(|filter| ["\t", filter, "\n"]).collect();
    format!(
        "Build options :\n  \
           TARGET  = linux-{libc}\n  \
           CPU     = {}\n  \
           CC      = rustc\n  \
           OPTIONS = {options}USE_SYSTEMD=1 USE_PROMEX=1\n\n\
         Feature list :{features}\n\n\
         Default settings :\n  bufsize = 16384, maxrewrite = 1024, maxpollevents = 200\n\n\
         Built with multi-threading support (MAX_THREADS=256, default={}).\n\
         {lua}\
         Built with the Prometheus exporter as a service\n\
         Built with network namespace support.\n\
         Compression algorithms supported : identity(\"identity\"), deflate(\"deflate\"), \
         raw-deflate(\"deflate\"), gzip(\"gzip\")\n\
         Built with transparent proxy support using: IP_TRANSPARENT IPV6_TRANSPARENT IP_FREEBIND\n\
         Encrypted password support via crypt(3): yes\n\
         TLS by rustls: TLSv1.2 TLSv1.3\n\
         TLS for old peers by : {old_tls}\n\n\
         Available polling systems :\n      epoll : pref=300,  test result OK\n\
         Total: 1 (1 usable), will use epoll.\n\n\
         Available multiplexer protocols :\n\
         (protocols marked as <default> cannot be specified using 'proto' keyword)\n\
         {quic}\
         \x20        h2 : mode=HTTP  side=FE|BE  mux=H2    flags=HTX|HOL_RISK|NO_UPG\n\
         \x20 <default> : mode=HTTP  side=FE|BE  mux=H1    flags=HTX\n\
         \x20        h1 : mode=HTTP  side=FE|BE  mux=H1    flags=HTX|NO_UPG\n\
         \x20      fcgi : mode=HTTP  side=BE     mux=FCGI  flags=HTX|HOL_RISK|NO_UPG\n\
         \x20 <default> : mode=TCP   side=FE|BE  mux=PASS  flags=\n\
         \x20      none : mode=TCP   side=FE|BE  mux=PASS  flags=NO_UPG\n\n\
         Available services : prometheus-exporter\n\
         Available filters :\n{filters}",
        std::env::consts::ARCH,
        std::thread::available_parallelism().map_or(1, usize::from),
    )
}

/// The output of `-dK`.
pub(super) fn keywords() -> String {
    let mut text = "# List of registered configuration keywords:\n".to_owned();
    for (section, mut names) in haproxy_cfg::keywords() {
        names.sort_unstable();
        text.push_str(&format!("{section}\n"));
        for (name, has_effect) in names {
            let remark = if has_effect { "" } else { "  (no effect here)" };
            text.push_str(&format!("\t{name}{remark}\n"));
        }
    }
    text
}

/// The output of `uname -srvm`.
fn uname() -> String {
    let read =
        |name| std::fs::read_to_string(format!("/proc/sys/kernel/{name}")).unwrap_or_default();
    format!(
        "Linux {} {} {}",
        read("osrelease").trim_end(),
        read("version").trim_end(),
        std::env::consts::ARCH
    )
}
