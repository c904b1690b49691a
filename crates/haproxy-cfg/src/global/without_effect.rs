//! `global` keywords of HAProxy 1.5 to 3.x that are accepted but have no effect.

use crate::keyword::{Keyword, allowed_in::ANY, done, ignored, reason};
use crate::model::Global;

/// One row for each reason.
pub(crate) static KEYWORDS: &[Keyword<Global>] = &[
    done(
        &[
            "nosplice",
            "noktls",
            "nopoll",
            "noevports",
            "nokqueue",
            "limited-quic",
            "expose-experimental-directives",
            "expose-deprecated-directives",
        ],
        ANY,
    )
    .negatable()
    .note("not needed: Standfast always behaves this way"),
    ignored(
        &[
            "51degrees-allow-unmatched",
            "51degrees-cache-size",
            "51degrees-data-file",
            "51degrees-difference",
            "51degrees-drift",
            "51degrees-property-name-list",
            "51degrees-property-separator",
            "51degrees-use-performance-graph",
            "51degrees-use-predictive-graph",
            "deviceatlas-json-file",
            "deviceatlas-log-level",
            "deviceatlas-properties-cookie",
            "deviceatlas-separator",
            "wurfl-cache-size",
            "wurfl-data-file",
            "wurfl-information-list",
            "wurfl-information-list-separator",
            "wurfl-patch-file",
        ],
        ANY,
    )
    .because("device detection is not supported"),
    ignored(
        &[
            "cpu-affinity",
            "cpu-policy",
            "cpu-set",
            "max-threads-per-group",
            "numa-cpu-mapping",
            "thread-group",
            "thread-groups",
            "thread-hard-limit",
        ],
        ANY,
    )
    .because("threads are configured only by nbthread and cpu-map"),
    ignored(&["stats bind-process"], ANY).because(reason::ONE_PROCESS),
    ignored(&["shm-stats-file", "shm-stats-file-max-objects", "stats-file"], ANY)
        .because("statistics are not saved; a reload with -W keeps the counters"),
    ignored(
        &[
            "anonkey",
            "debug",
            "force-cfg-parser-pause",
            "profiling.memory",
            "stress-level",
            "trace",
            "tune.fail-alloc",
            "warn-blocked-traffic-after",
        ],
        ANY,
    )
    .because("it belongs to HAProxy's debugging tools"),
    ignored(
        &[
            "tune.glitches.kill.cpu-usage",
            "tune.h1.be.glitches-threshold",
            "tune.h1.fe.glitches-threshold",
            "tune.h2.be.glitches-threshold",
            "tune.h2.fe.glitches-threshold",
            "tune.quic.be.sec.glitches-threshold",
            "tune.quic.fe.sec.glitches-threshold",
            "tune.quic.frontend.glitches-threshold",
        ],
        ANY,
    )
    .because("protocol glitches are not counted; the limits against floods are fixed"),
    ignored(&["ssl-dh-param-file", "tune.ssl.default-dh-param"], ANY)
        .because("DHE ciphers are not supported, only ECDHE"),
    ignored(&["ssl-passphrase-cmd"], ANY).because("encrypted private keys are not supported"),
    ignored(
        &[
            "ssl-engine",
            "ssl-mode-async",
            "ssl-provider-path",
            "tune.ssl.certificate-compression",
            "tune.ssl.force-private-cache",
            "tune.ssl.keyupdate-rate-limit",
            "tune.ssl.keyupdate-threshold",
            "tune.ssl.ssl-ctx-cache-size",
        ],
        ANY,
    )
    .because("it configures OpenSSL, which Standfast does not use"),
    ignored(
        &[
            "tune.quic.be.cc.cubic-min-losses",
            "tune.quic.be.cc.hystart",
            "tune.quic.be.cc.max-frame-loss",
            "tune.quic.be.cc.max-win-size",
            "tune.quic.be.cc.reorder-ratio",
            "tune.quic.be.max-idle-timeout",
            "tune.quic.be.stream.data-ratio",
            "tune.quic.be.stream.max-concurrent",
            "tune.quic.be.stream.rxbuf",
            "tune.quic.be.tx.pacing",
            "tune.quic.be.tx.udp-gso",
        ],
        ANY,
    )
    .because("HTTP/3 to servers is not supported"),
    ignored(
        &[
            "tune.quic.cc-hystart",
            "tune.quic.cc.cubic.min-losses",
            "tune.quic.disable-tx-pacing",
            "tune.quic.fe.cc.cubic-min-losses",
            "tune.quic.fe.cc.hystart",
            "tune.quic.fe.cc.max-frame-loss",
            "tune.quic.fe.cc.max-win-size",
            "tune.quic.fe.cc.reorder-ratio",
            "tune.quic.fe.sock-per-conn",
            "tune.quic.fe.stream.data-ratio",
            "tune.quic.fe.stream.max-total",
            "tune.quic.fe.tx.pacing",
            "tune.quic.frontend.default-max-window-size",
            "tune.quic.frontend.max-tx-mem",
            "tune.quic.frontend.max-window-size",
            "tune.quic.frontend.stream-data-ratio",
            "tune.quic.max-frame-loss",
            "tune.quic.mem.tx-max",
            "tune.quic.reorder-ratio",
            "tune.quic.socket-owner",
            "tune.quic.zero-copy-fwd-send",
        ],
        ANY,
    )
    .because("Standfast's QUIC library is not tuned by it"),
    ignored(
        &[
            "maxpipes",
            "tune.applet.zero-copy-forwarding",
            "tune.disable-fast-forward",
            "tune.disable-zero-copy-forwarding",
            "tune.h1.zero-copy-fwd-recv",
            "tune.h1.zero-copy-fwd-send",
            "tune.h2.zero-copy-fwd-send",
            "tune.pipesize",
            "tune.pt.zero-copy-forwarding",
        ],
        ANY,
    )
    .because("it tunes HAProxy's splicing and zero-copy forwarding"),
    ignored(
        &[
            "tune.h2.be.max-frames-at-once",
            "tune.h2.be.rxbuf",
            "tune.h2.fe.max-frames-at-once",
            "tune.h2.fe.max-rst-at-once",
            "tune.h2.fe.max-total-streams",
            "tune.h2.fe.rxbuf",
            "tune.h2.log-errors",
        ],
        ANY,
    )
    .because("Standfast's HTTP/2 implementation has no such setting"),
    ignored(&["tune.zlib.memlevel", "tune.zlib.windowsize"], ANY)
        .because("gzip and deflate keep no per-response memory to limit"),
    ignored(&["tune.pool-high-fd-ratio", "tune.pool-low-fd-ratio"], ANY)
        .because("idle server connections are closed when 7/8 of the file descriptors are in use"),
    ignored(
        &[
            "tune.notsent-lowat.client",
            "tune.notsent-lowat.server",
            "tune.rcvbuf.backend",
            "tune.sndbuf.backend",
            "tune.sndbuf.frontend",
        ],
        ANY,
    )
    .because("only the .client and .server forms of tune.rcvbuf and tune.sndbuf apply to TCP"),
    ignored(&["tune.lua.burst-timeout", "tune.lua.log.loggers", "tune.lua.log.stderr"], ANY)
        .because("Standfast's Lua runtime has no such setting"),
    ignored(&["tune.renice.runtime", "tune.renice.startup"], ANY)
        .because("the process priority is not changed; use Nice= in the systemd unit"),
    ignored(
        &[
            "mworker-prealloc",
            "no-memory-trimming",
            "prealloc-fd",
            "tune.buffers.limit",
            "tune.buffers.reserve",
            "tune.bufsize.small",
            "tune.defaults.purge",
            "tune.memory.hot-size",
            "tune.pattern.cache-size",
        ],
        ANY,
    )
    .because("it tunes HAProxy's memory management"),
    ignored(
        &[
            "busy-polling",
            "noepoll",
            "tune.epoll.mask-events",
            "tune.events.max-events-at-once",
            "tune.fd.edge-triggered",
            "tune.idletimer",
            "tune.listener.default-shards",
            "tune.listener.multi-queue",
            "tune.max-checks-per-thread",
            "tune.max-rules-at-once",
            "tune.maxaccept",
            "tune.maxpollevents",
            "tune.peers.max-updates-at-once",
            "tune.recv_enough",
            "tune.ring.queues",
            "tune.runqueue-depth",
            "tune.sched.low-latency",
            "tune.streams-elasticity",
            "tune.takeover-other-tg-connections",
        ],
        ANY,
    )
    .because("it tunes HAProxy's event loop and scheduler"),
    ignored(
        &[
            "h1-do-not-close-on-insecure-transfer-encoding",
            "httpclient.resolvers.disabled",
            "stats calculate-max-counters",
            "tune.cli.max-payload-size",
        ],
        ANY,
    ),
];
