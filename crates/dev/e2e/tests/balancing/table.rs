//! The kernel's table after the same configuration, line by line.

use std::path::Path;

use crate::balancing::Scenario;
use crate::balancing::cases::{self, Case, real, server};
use crate::balancing::harness::Harness;

pub(crate) fn scenarios() -> Vec<Scenario> {
    let further = std::env::var_os("STANDFAST_CONFIGS")
        .map(|directory| cases::from_directory(Path::new(&directory)))
        .unwrap_or_default();
    let scenario =
        |Case { name, steps }| Scenario::new(name, move |harness| apply_steps(harness, &steps));
    let further = further.into_iter().map(scenario).map(Scenario::unrecorded);
    cases::all().into_iter().map(scenario).chain(further).collect()
}

/// Starts with the first text, reloads with the others, stops; notes the table after each.
fn apply_steps(harness: &mut Harness, steps: &[String]) {
    harness.director_only();
    for (index, text) in steps.iter().enumerate() {
        let text = format!("{text}{}", sentinel(index));
        if index == 0 {
            harness.start(&text);
        } else {
            harness.reload(&text);
        }
        wait_for_step(harness, index);
        harness.note_settled(&format!("table after step {index}"), |harness| {
            harness.table().into_iter().filter(|line| !line.contains(SENTINEL)).collect()
        });
        if text.contains("threshold") {
            let thresholds = harness.farm().thresholds().expect("ipvsadm");
            harness.note_all("thresholds", thresholds);
        }
        if text.contains("lvs_timeouts") {
            let timeouts = harness.run("ipvsadm -L --timeout");
            harness.note(timeouts.trim());
        }
    }
    harness.stop();
    // Keepalived 2.2.7 leaves services of a group behind whose members came by a reload.
    let left = harness.farm().table_snapshot();
    assert!(left.is_empty() || !harness.is_standfast(), "left behind: {left:?}");
}

/// The last virtual server of each configuration. Its firewall mark identifies the step.
fn sentinel(index: usize) -> String {
    let mark = format!("fwmark {}", MARKS + index);
    server(&mark, "lb_algo rr\n  lb_kind NAT", &real("203.0.113.254 80", "weight 1"))
}

const MARKS: usize = 99_000;

/// What the sentinels of all texts have in common.
const SENTINEL: &str = "-f 990";

/// Waits until the sentinel and its real server are in the kernel, those of other texts are not,
/// and nothing has changed for a while.
fn wait_for_step(harness: &Harness, index: usize) {
    let mark = format!("FWM {:08X} ", MARKS + index);
    let complete = |lines: &[String]| {
        let marks: Vec<&String> =
            lines.iter().filter(|line| line.starts_with("FWM 000182")).collect();
        matches!(marks.as_slice(), [only] if only.starts_with(&mark))
            && lines.iter().any(|line| line.starts_with("-> CB0071FE:"))
    };
    // A long table may lack lines while other scenarios have tables too (`Farm::table_snapshot`).
    harness.until("the table is complete and stable", || {
        complete(&harness.farm().table_snapshot()).then_some(())?;
        complete(&harness.wait_stable(|harness| harness.farm().table_snapshot())).then_some(())
    });
}
