//! `vrrp_script`, `vrrp_track_process`, `track_file`, and the lists that refer to them.

use super::BlockId as B;
use super::Role::Failover;
use super::Value::{Command, Flag, Path};
use super::{Block, Content, Field, Keyword, U32, U32_SECONDS, Value, Zero, int, micros, special};
use crate::model::{TrackFile, TrackProcess, TrackScript};

const fn kw(name: &'static str, value: Value, default: &'static str, doc: &'static str) -> Keyword {
    Keyword::new(name, value, default, Failover, doc)
}

const SCRIPT_TIME: Value = micros(1, U32_SECONDS as u64 * 1_000_000);
const PROCESS_DELAY: Value = micros(1, 3_600_000_000);

/// A list of references with weights.
const fn references(id: B, title: &'static str, doc: &'static str, good: &'static str) -> Block {
    Block {
        id,
        title,
        doc,
        content: Content::Lines {
            grammar: "NAME [weight NUMBER [reverse | noreverse]]",
            options: Some(B::TrackOptions),
            good,
            bad: "nothing_of_this_name weight 500",
        },
    }
}

pub(super) const BLOCKS: &[Block] = &[
    Block {
        id: B::VrrpScript,
        title: "vrrp_script",
        doc: "A script that runs periodically. Its exit status is tracked.",
        content: Content::Keywords(&[&[
            kw("script", Command, "", "Command to run. Required.").fills(&Field(|s: &mut TrackScript| &mut s.script)).lenient(),
            kw("interval", SCRIPT_TIME, "1", "Time from the start of one run to the start of the next.").zero(Zero::One).fills(&Field(|s: &mut TrackScript| &mut s.interval)),
            kw(
                "timeout",
                SCRIPT_TIME,
                "interval", "Time after which the script is terminated and counts as failed; by default at least 1 s.",
            ).zero(Zero::One).fills(&Field(|s: &mut TrackScript| &mut s.timeout)),
            kw(
                "weight",
                Value::Weight { max: 253 },
                "0", "−253 to 253. 0: failure is FAULT; positive: added while it succeeds; negative: subtracted while it fails.",
            ).fills(&Field(|s: &mut TrackScript| &mut s.weight)).nearest(),
            kw("rise", int(1, U32), "1", "Consecutive successes before the script counts as up.").fills(&Field(|s: &mut TrackScript| &mut s.rise)).zero(Zero::One),
            kw("fall", int(1, U32), "1", "Consecutive failures before the script counts as failed.").fills(&Field(|s: &mut TrackScript| &mut s.fall)).zero(Zero::One),
            kw(
                "user",
                special("USER [GROUP]", "root root", ""),
                "script_user", "User and group that run the command.",
            ).fills(&Field(|s: &mut TrackScript| &mut s.script.user)),
            kw("init_fail", Flag, "", "With a weight, start as failed until the script succeeds.").fills(&Field(|s: &mut TrackScript| &mut s.init_fail)),
        ]]),
    },
    Block {
        id: B::VrrpTrackProcess,
        title: "vrrp_track_process",
        doc: "Tracks the number of matching processes.",
        content: Content::Keywords(&[&[
            kw(
                "process",
                special("NAME [ARGUMENT …]", "sleep 10", ""),
                "", "Process name, followed by the arguments that `param_match` compares.",
            ).once(),
            kw(
                "param_match",
                special("[initial | partial]", "initial", "final"),
                "", "Compare all arguments, or only the leading ones; with `initial` the last one may be a prefix.",
            ).fills(&Field(|p: &mut TrackProcess| &mut p.param_match)),
            kw(
                "weight",
                Value::Weight { max: 254 },
                "0", "−254 to 254, as for a script.",
            ).fills(&Field(|p: &mut TrackProcess| &mut p.weight)).lenient().once(),
            kw("quorum", int(1, 65_535), "1", "Minimum number of processes.").fills(&Field(|p: &mut TrackProcess| &mut p.quorum)),
            kw(
                "quorum_max",
                int(0, 65_535),
                "no limit", "Maximum number of processes; 0: none may run.",
            ).fills(&Field(|p: &mut TrackProcess| &mut p.quorum_max)),
            kw("delay", PROCESS_DELAY, "0", "Sets both delays.").zero(Zero::Ignored),
            kw("terminate_delay", PROCESS_DELAY, "0", "Delay before a lost quorum takes effect.").zero(Zero::Ignored).fills(&Field(|p: &mut TrackProcess| &mut p.terminate_delay)),
            kw("fork_delay", PROCESS_DELAY, "0", "Delay before a regained quorum takes effect.").zero(Zero::Ignored).fills(&Field(|p: &mut TrackProcess| &mut p.fork_delay)),
            kw("full_command", Flag, "", "Compare the whole path.").fills(&Field(|p: &mut TrackProcess| &mut p.full_command)),
        ]]),
    },
    Block {
        id: B::TrackFile,
        title: "track_file",
        doc: "A file that contains a number to track.",
        content: Content::Keywords(&[&[
            kw("file", Path, "", "Path of the file. Required.").fills(&Field(|f: &mut TrackFile| &mut f.path)).lenient().once(),
            kw(
                "weight",
                Value::Weight { max: 254 },
                "1", "−254 to 254: multiplies the number; −254 or less is FAULT. 0: any number but 0 is FAULT.",
            ).fills(&Field(|f: &mut TrackFile| &mut f.weight)).lenient().once(),
            kw(
                "init_file",
                special("[NUMBER] [overwrite]", "1 overwrite", "x"),
                "", "Write this number (default 0) on startup if the file does not exist; with `overwrite`, always.",
            ).fills(&Field(|f: &mut TrackFile| &mut f.init)),
        ]]),
    },
    references(B::TrackInterfaceList, "track_interface", "Interfaces.", "eth1 weight -10"),
    references(
        B::TrackScriptList,
        "track_script",
        "Scripts that are defined above.",
        "chk weight 5",
    ),
    references(
        B::TrackFileList,
        "track_file (list)",
        "Files that are defined above.",
        "file weight 5",
    ),
    references(
        B::TrackProcessList,
        "track_process",
        "Processes that are defined above.",
        "proc weight 5 reverse",
    ),
    references(
        B::TrackBfdList,
        "track_bfd",
        "BFD sessions that are defined above.",
        "bfd weight 5",
    ),
    Block {
        id: B::TrackOptions,
        title: "options of a tracked thing",
        doc: "Options after the name.",
        content: Content::Options(&[
            kw("weight", int(-254, 254), "as defined", "Overrides the weight of the definition."),
            kw("reverse", Flag, "", "Swap up and down."),
            kw("noreverse", Flag, "", "Do not swap up and down.").also(&["no_reverse"]).since("2.3"),
        ]),
    },
];
