//! Services that other programs added, and servers that they added to our services.

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::harness::Harness;

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::new("services_of_others_are_left_alone", left_alone),
        Scenario::new("a_service_that_exists", existing),
        Scenario::new("external_change_is_reverted", repaired).standfast_only(),
    ]
}

const RR: &str = "lb_algo rr\n  lb_kind NAT\n  protocol TCP";

/// Adds services of another program, by address and by mark.
fn add_foreign_services(harness: &Harness) {
    for line in [
        "ipvsadm -A -t 198.51.100.77:80 -s lc",
        "ipvsadm -a -t 198.51.100.77:80 -r 203.0.113.70:80 -m -w 7",
        "ipvsadm -A -u 198.51.100.100:80 -s sh",
        "ipvsadm -A -f 77 -s rr",
    ] {
        harness.run(line);
    }
}

fn left_alone(harness: &mut Harness) {
    harness.director_only();
    add_foreign_services(harness);
    let before = harness.table();
    let one = server("198.51.100.100 80", RR, &real("203.0.113.11 80", ""));
    let two = one.clone() + &server("198.51.100.100 81", RR, &real("203.0.113.11 81", ""));
    harness.start(&two);
    harness.wait_for_entry("-a -t 198.51.100.100:81");
    let table = harness.table();
    assert!(before.iter().all(|line| table.contains(line)), "at the start: {table:?}");
    harness.note_all("table after the start", table);
    harness.reload(&one);
    harness.wait_for_no_entry("198.51.100.100:81");
    let table = harness.table();
    assert!(before.iter().all(|line| table.contains(line)), "after a reload: {table:?}");
    harness.note_all("table after the reload", table);
    harness.stop();
    assert_eq!(harness.table(), before, "after the end");
}

/// Keepalived keeps the existing scheduler and weights; Standfast changes them to match the file. Both keep an unknown
/// server at the first start, and remove the whole service when they stop.
fn existing(harness: &mut Harness) {
    harness.director_only();
    for line in [
        "ipvsadm -A -t 198.51.100.100:80 -s rr",
        "ipvsadm -a -t 198.51.100.100:80 -r 203.0.113.11:80 -m -w 1",
        "ipvsadm -a -t 198.51.100.100:80 -r 203.0.113.99:80 -m -w 5",
    ] {
        harness.run(line);
    }
    let reals = real("203.0.113.11 80", "") + &real("203.0.113.12 80", "");
    harness.start(&server("198.51.100.100 80", RR, &reals));
    harness.wait_for_entry("203.0.113.12");
    harness.note_settled("table", Harness::table);
    harness.stop();
    let table = harness.table();
    harness.note_all("table after the end", table);
}

fn count_reverts(harness: &Harness) -> usize {
    harness.log_lines(&["; reverted"]).len()
}

fn repaired(harness: &mut Harness) {
    harness.director_only();
    let reals = real("203.0.113.11 80", "weight 3") + &real("203.0.113.12 80", "weight 4");
    harness.start(&server("198.51.100.100 80", RR, &reals));
    harness.wait_for_entry("203.0.113.12");
    let expected = harness.table();
    for (what, line) in [
        ("a weight", "ipvsadm -e -t 198.51.100.100:80 -r 203.0.113.11:80 -m -w 30"),
        ("a destination", "ipvsadm -d -t 198.51.100.100:80 -r 203.0.113.12:80"),
        ("a scheduler", "ipvsadm -E -t 198.51.100.100:80 -s wlc"),
        ("a service", "ipvsadm -D -t 198.51.100.100:80"),
        ("everything", "ipvsadm -C"),
    ] {
        let before = count_reverts(harness);
        harness.run(line);
        harness.until(&format!("{what} is reverted and logged"), || {
            (count_reverts(harness) > before && harness.table() == expected).then_some(())
        });
    }
    let status: serde_json::Value =
        serde_json::from_str(&harness.command("server list --json")).expect("JSON");
    assert!(status.to_string().contains("203.0.113.11"), "{status}");
    harness.stop();
}
