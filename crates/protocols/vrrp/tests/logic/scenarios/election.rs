//! Master election: priorities, owners, preemption, different intervals, and late nodes.

use std::time::Duration;

use vrrp::State::{Backup, Master};
use vrrp::{
    Announced, Auth, Cause, EventKind, Family, Garp, Input, Secret, Track, TrackerState, Version,
};

use crate::scenarios::{V, cause, fifo, lan, lines, pair, settled, states, tracker, until};
use crate::support::lan::{Lan, secs};
use crate::support::{ms, router, script, unicast, vip};

#[test]
fn start_waits_master_down_time_regardless_of_configured_state() {
    let mut first = router(V, 0, Version::V2, Family::V4, 150);
    first.state_master = true;
    let mut lan = lan(vec![first]);
    lan.boot(0);
    assert_eq!(lan.state(0, V), Backup);
    let waited = until(&mut lan, |lan| lan.state(0, V) == Master);
    assert!((waited - 3414.062).abs() < 0.01, "{waited}");
    assert_eq!(lan.holders(V), [0]);
    assert_eq!(
        lines(&mut lan, 0)[..3],
        [
            "(V) Entering BACKUP STATE (init)",
            "(V) Receive advertisement timeout",
            "(V) Entering MASTER STATE",
        ]
    );
    assert_eq!(fifo(&mut lan, 0), ["INSTANCE V BACKUP 150", "INSTANCE V MASTER 150"]);
}

#[test]
fn an_owner_is_master_at_once() {
    let mut lan = lan(vec![router(V, 0, Version::V3, Family::V6, 255)]);
    lan.boot(0);
    let waited = until(&mut lan, |lan| lan.state(0, V) == Master);
    assert!(waited < 0.01, "{waited}");
    assert_eq!(fifo(&mut lan, 0), ["INSTANCE V MASTER 255"]);
}

#[test]
fn the_higher_priority_wins_and_its_death_is_noticed() {
    let mut lan = settled(pair(150, 100));
    assert_eq!(states(&lan), [Master, Backup]);
    lan.kill(0);
    let waited = until(&mut lan, |lan| lan.state(1, V) == Master);
    // Three intervals and the skew of priority 100, counted from the last advert.
    assert!((2609.0..=3611.0).contains(&waited), "{waited}");
    assert!(matches!(cause(&lan, 1), Cause::MasterDown { last: Some((_, 150)), .. }));
}

#[test]
fn nodes_with_same_source_address_elect_one_master() {
    let first = router(V, 0, Version::V2, Family::V4, 150);
    let mut copied = router(V, 1, Version::V2, Family::V4, 100);
    copied.source = first.source;
    let mut lan = settled(lan(vec![first, copied]));
    assert_eq!(states(&lan), [Master, Backup]);
    lan.kill(0);
    until(&mut lan, |lan| lan.state(1, V) == Master);
    lan.boot(0);
    lan.run(ms(5000));
    assert_eq!(lan.holders(V), [0]);
}

#[test]
fn a_returning_higher_priority_preempts() {
    let mut lan = settled(pair(150, 100));
    lan.kill(0);
    lan.run(ms(5000));
    lines(&mut lan, 1);
    lan.boot(0);
    let waited = until(&mut lan, |lan| lan.state(0, V) == Master);
    assert!((3414.0..3415.0).contains(&waited), "{waited}");
    lan.run(ms(1));
    assert_eq!(states(&lan), [Master, Backup]);
    assert_eq!(lan.holders(V), [0]);
    assert_eq!(
        lines(&mut lan, 1),
        [
            "(V) Master received advert from 198.51.100.1 with higher priority 150, ours 100",
            "(V) Entering BACKUP STATE",
        ]
    );
    assert!(matches!(cause(&lan, 0), Cause::Preempted { theirs: 100, ours: 150, .. }));
}

#[test]
fn nopreempt_leaves_the_lower_master() {
    let mut high = router(V, 0, Version::V2, Family::V4, 150);
    high.preempt = false;
    let mut lan = settled(lan(vec![high, router(V, 1, Version::V2, Family::V4, 100)]));
    lan.kill(0);
    lan.run(ms(5000));
    lan.boot(0);
    lan.run(ms(60_000));
    assert_eq!(states(&lan), [Backup, Master]);
}

/// Node 0, with the higher priority and a `preempt_delay` of 20 s, has just joined a master.
fn joined_with_preempt_delay() -> Lan {
    let mut high = router(V, 0, Version::V2, Family::V4, 150);
    high.preempt_delay = Duration::from_secs(20);
    let mut lan = lan(vec![high, router(V, 1, Version::V2, Family::V4, 100)]);
    lan.boot(1);
    lan.run(ms(5000));
    lan.boot(0);
    lan
}

#[test]
fn preempt_delay_starts_with_the_first_lower_advert() {
    let mut lan = joined_with_preempt_delay();
    let waited = until(&mut lan, |lan| lan.state(0, V) == Master);
    // The delay, and what was left of the timer after it.
    assert!((20_000.0..24_500.0).contains(&waited), "{waited}");
    assert!(lines(&mut lan, 0).contains(&"(V) start preempt delay (20.000000)".to_owned()));
}

/// The master may have its low priority because its service has failed.
#[test]
fn preempt_delay_continues_after_crash() {
    let mut lan = joined_with_preempt_delay();
    lan.run(ms(10_000));
    lan.crash_and_resume(0);
    let waited = until(&mut lan, |lan| lan.state(0, V) == Master);
    assert!((10_000.0..14_500.0).contains(&waited), "{waited}");
}

#[test]
fn preempt_delay_does_not_count_without_a_master() {
    let mut only = router(V, 0, Version::V2, Family::V4, 150);
    only.preempt_delay = Duration::from_secs(300);
    let mut lan = lan(vec![only]);
    lan.boot(0);
    assert!(until(&mut lan, |lan| lan.state(0, V) == Master) < 3415.0);
}

#[test]
fn equal_priorities_are_decided_by_the_address() {
    let mut lan = pair(100, 100);
    lan.boot(0);
    lan.boot(1);
    lan.run(ms(10_000));
    assert_eq!(states(&lan), [Backup, Master]);
    // But a MASTER is not preempted by an equal.
    lan.kill(1);
    lan.run(ms(5000));
    lan.boot(1);
    lan.run(ms(20_000));
    assert_eq!(states(&lan), [Master, Backup]);
}

#[test]
fn a_v3_backup_learns_the_interval_of_the_master() {
    let mut slow = router(V, 0, Version::V3, Family::V4, 150);
    slow.advert_interval = Duration::from_secs(2);
    let mut fast = router(V, 1, Version::V3, Family::V4, 100);
    fast.advert_interval = ms(100);
    let mut lan = lan(vec![slow, fast]);
    lan.boot(0);
    lan.run(ms(8000));
    lan.boot(1);
    lan.run(ms(10_000));
    assert_eq!(states(&lan)[0], Master);
    let view = lan.nodes[1].engine.as_ref().unwrap().router(lan.id(1, V)).unwrap();
    assert_eq!(view.master_interval, Duration::from_secs(2));
    // 3 × 2 s, and a skew of 156/256 × 2 s.
    assert_eq!(view.master_down, Duration::from_micros(7_218_750));
}

#[test]
fn a_v2_interval_that_differs_is_rejected() {
    let mut slow = router(V, 0, Version::V2, Family::V4, 150);
    slow.advert_interval = Duration::from_secs(2);
    let mut lan = lan(vec![slow, router(V, 1, Version::V2, Family::V4, 100)]);
    lan.boot(0);
    lan.boot(1);
    lan.run(ms(20_000));
    assert_eq!(states(&lan), [Master, Master], "as in Keepalived, they reject each other");
    let text = lines(&mut lan, 1);
    let rejected = text.iter().filter(|line| line.contains("rejected")).count();
    assert_eq!(rejected, 1, "reported once: {text:?}");
}

#[test]
fn only_one_of_two_owners_stays_master() {
    let mut lan = lan(vec![
        router(V, 0, Version::V3, Family::V4, 255),
        router(V, 1, Version::V3, Family::V4, 255),
    ]);
    lan.boot(0);
    lan.boot(1);
    lan.run(ms(5000));
    assert_eq!(states(&lan), [Backup, Master], "the lower address backs off");
    lan.kill(1);
    until(&mut lan, |lan| lan.state(0, V) == Master);
    let view = lan.nodes[0].engine.as_ref().unwrap().router(lan.id(0, V)).unwrap();
    assert_eq!(view.effective_priority, 255);
}

#[test]
fn owner_yields_to_owner_that_does_not_receive_its_adverts() {
    // The other owner does not receive our adverts.
    let mut lan = lan(vec![
        router(V, 0, Version::V3, Family::V4, 255),
        router(V, 1, Version::V3, Family::V4, 255),
    ]);
    lan.faults[0].drop_out[1] = true;
    lan.boot(0);
    lan.boot(1);
    lan.run(ms(500));
    assert_eq!(states(&lan), [Master, Master]);
    lan.faults[0].drop_out = vec![false, true];
    // Now node 0's adverts are dropped; those of node 1 (the higher address) arrive.
    lan.faults[0].drop_out = vec![true, false];
    lan.run(ms(3000));
    assert_eq!(states(&lan), [Backup, Master]);
}

#[test]
fn a_late_master_with_nopreempt_yields() {
    let mut high = router(V, 0, Version::V2, Family::V4, 150);
    high.preempt = false;
    let mut lan = settled(lan(vec![high, router(V, 1, Version::V2, Family::V4, 100)]));
    assert_eq!(states(&lan), [Master, Backup]);
    lan.pause(0, ms(10_000));
    lan.run(ms(20_000));
    assert_eq!(states(&lan), [Backup, Master], "the new master stays");
    assert!(lines(&mut lan, 0).iter().any(|line| line.contains("our last advert was")));
}

/// Clients have learned the hardware address of the second master.
#[test]
fn the_master_announces_again_when_a_late_second_one_has_stepped_down() {
    let mut low = router(V, 1, Version::V2, Family::V4, 100);
    low.preempt = false;
    let mut lan = settled(lan(vec![router(V, 0, Version::V2, Family::V4, 150), low]));
    lan.faults[0].drop_out = vec![true, true];
    lan.run(ms(20_000));
    assert_eq!(states(&lan), [Master, Master]);
    lan.pause(1, ms(5000));
    lan.faults[0].drop_out = vec![false, false];
    lan.run(ms(4900));
    lan.nodes[0].announced.clear();
    lan.run(ms(1000));
    assert_eq!((states(&lan), lan.broken.clone()), (vec![Master, Backup], None));
    assert!(!lan.nodes[0].announced.is_empty());
    lan.run(ms(10_000));
    lan.nodes[0].announced.clear();
    lan.run(ms(10_000));
    assert!(lan.nodes[0].announced.is_empty(), "only one reminder is sent");
}

#[test]
fn a_late_master_with_nopreempt_yields_when_it_resumes_or_reloads() {
    let resume: fn(&mut Lan) = |lan| lan.crash_and_resume(0);
    let reload: fn(&mut Lan) = |lan| {
        let config = Box::new(lan.nodes[0].config.clone());
        lan.input(0, Input::Reload(config));
    };
    for action in [resume, reload] {
        let mut high = router(V, 0, Version::V2, Family::V4, 150);
        high.preempt = false;
        let mut lan = settled(lan(vec![high, router(V, 1, Version::V2, Family::V4, 100)]));
        fifo(&mut lan, 0);
        action(&mut lan);
        assert_eq!(states(&lan), [Master, Backup], "it is not late");
        lan.pause(0, ms(10_001));
        lan.run(ms(10_000));
        action(&mut lan);
        assert_eq!(lan.holders(V), [1]);
        lan.run(ms(10_000));
        assert_eq!((states(&lan), lan.broken.clone()), (vec![Backup, Master], None));
        assert_eq!(fifo(&mut lan, 0), ["INSTANCE V BACKUP 150"]);
    }
}

#[test]
fn a_reload_that_shortens_the_interval_makes_no_master_late() {
    let mut config = router(V, 0, Version::V3, Family::V4, 150);
    (config.preempt, config.advert_interval) = (false, ms(1000));
    let mut lan = settled(lan(vec![config]));
    let mut config = lan.nodes[0].config.clone();
    config.routers[0].advert_interval = ms(10);
    lan.input(0, Input::Reload(Box::new(config)));
    assert_eq!(states(&lan), [Master]);
}

#[test]
fn paused_backup_reads_queued_adverts_before_taking_over() {
    let mut lan = settled(pair(150, 100));
    lan.pause(1, ms(30_000));
    lan.run(ms(40_000));
    assert_eq!(states(&lan), [Master, Backup]);
    assert_eq!(fifo(&mut lan, 1), ["INSTANCE V BACKUP 100"]);
}

/// A BACKUP stalls. Before it reads the queued adverts, a tracked session goes down and raises its priority above the
/// master's.
fn backup_raised_by_stall(millis: u64) -> Lan {
    let mut low = router(V, 1, Version::V2, Family::V4, 100);
    low.tracks = vec![Track { reverse: true, ..script(1, Some(-20)) }];
    let mut lan = settled(lan(vec![router(V, 0, Version::V2, Family::V4, 110), low]));
    lan.pause(1, ms(millis + 1));
    lan.run(ms(millis));
    tracker(&mut lan, 1, 1, TrackerState::Down);
    lan
}

#[test]
fn priority_raised_by_stall_counts_from_end_of_stall() {
    for millis in [1000, 2000, 2700, 5000, 30_000] {
        let mut lan = backup_raised_by_stall(millis);
        lan.run(ms(2000));
        tracker(&mut lan, 1, 1, TrackerState::Up);
        lan.run(ms(10_000));
        assert_eq!(fifo(&mut lan, 1), ["INSTANCE V BACKUP 100"], "{millis}");

        let mut lan = backup_raised_by_stall(millis);
        let waited = until(&mut lan, |lan| lan.state(1, V) == Master);
        // Three intervals and the skew of priority 120.
        assert!((3531.0..3533.0).contains(&waited), "{millis}: {waited}");
    }
}

#[test]
fn master_stays_if_its_priority_is_lower_only_during_backup_stall() {
    for millis in [2700, 3300, 5000, 30_000] {
        let mut high = router(V, 0, Version::V2, Family::V4, 110);
        high.tracks = vec![script(1, Some(-20))];
        let mut lan = settled(lan(vec![high, router(V, 1, Version::V2, Family::V4, 100)]));
        lan.pause(1, ms(millis));
        tracker(&mut lan, 0, 1, TrackerState::Down);
        lan.run(ms(millis + 1000));
        tracker(&mut lan, 0, 1, TrackerState::Up);
        lan.run(ms(10_000));
        assert_eq!(fifo(&mut lan, 1), ["INSTANCE V BACKUP 100"], "{millis}");
    }
}

#[test]
fn second_master_is_reported_with_hint() {
    let mut lan = settled(pair(150, 100));
    lan.nodes[0].events.clear();
    // Node 1 receives no adverts, but its own arrive.
    lan.faults[0].drop_out = vec![true, false];
    lan.run(ms(200_000));
    assert_eq!(states(&lan), [Master, Master]);
    let reports: Vec<_> = lan.nodes[0]
        .events
        .iter()
        .map(|(_, event)| event)
        .filter(|event| matches!(event.kind, EventKind::SecondMaster { .. }))
        .collect();
    assert!((3..=5).contains(&reports.len()), "about once a minute: {}", reports.len());
    assert!(reports[0].hint().unwrap().contains("198.51.100.2"));
    let fifo = fifo(&mut lan, 0);
    assert!(fifo.iter().any(|line| line == "INSTANCE V MASTER_RX_LOWER_PRI 150"));
    let announced = lan.nodes[0].announced.len();
    assert!(announced > 100, "overrides the other's announcements: {announced}");
}

#[test]
fn announcements_keep_their_schedule() {
    let mut config = router(V, 0, Version::V2, Family::V4, 150);
    config.garp.refresh = Duration::from_secs(10);
    let mut lan = lan(vec![config]);
    lan.boot(0);
    until(&mut lan, |lan| lan.state(0, V) == Master);
    let start = secs(lan.now);
    lan.run(ms(36_000));
    let announced: Vec<(f64, Announced, u32)> = lan.nodes[0]
        .announced
        .iter()
        .map(|&(at, what, repeat)| ((secs(at) - start).round(), what, repeat))
        .collect();
    let all = Announced::All;
    assert_eq!(
        announced,
        [(0.0, all, 5), (5.0, all, 5), (15.0, all, 1), (25.0, all, 1), (35.0, all, 1)]
    );
}

/// The former master keeps the addresses for a moment, and answers ARP requests for them.
#[test]
fn successor_of_live_master_announces_again_after_addresses_are_removed() {
    let config = |node, priority| router(V, node, Version::V2, Family::V4, priority);
    let mut lan = lan(vec![config(0, 150), config(1, 100)]);
    lan.boot(1);
    lan.run(ms(5000));
    lan.boot(0);
    until(&mut lan, |lan| lan.state(0, V) == Master);
    lan.run(ms(1000));
    let announced = &lan.nodes[0].announced;
    let times: Vec<f64> = announced.iter().map(|(at, ..)| secs(*at)).collect();
    assert_eq!(times.len(), 2, "{announced:?}");
    assert!((0.1..0.3).contains(&(times[1] - times[0])), "{announced:?}");
}

/// A settled pair with these announcements, without fast takeover.
fn pair_with(garp: Garp) -> Lan {
    let config = |node, priority| {
        let mut config = router(V, node, Version::V2, Family::V4, priority);
        (config.garp, config.fast_takeover) = (garp, false);
        config
    };
    settled(lan(vec![config(0, 150), config(1, 100)]))
}

/// The sizes of the sets that a node has announced.
fn sets(lan: &Lan, node: usize) -> Vec<u32> {
    lan.nodes[node].announced.iter().map(|(.., repeat)| *repeat).collect()
}

#[test]
fn successor_sends_configured_number_of_announcements() {
    for (repeat, expected) in [(5, [4, 1]), (2, [1, 1]), (1, [1, 1])] {
        let mut lan = pair_with(Garp { repeat, delay: Duration::ZERO, ..Garp::default() });
        lan.input(0, Input::Stop);
        lan.run(ms(10_000));
        assert_eq!(sets(&lan, 1), expected, "garp_master_repeat {repeat}");
    }
}

#[test]
fn lower_priority_advert_causes_configured_number_of_announcements() {
    for (delay, expected) in [(0, &[2, 1][..]), (2000, &[2, 1, 3])] {
        let garp = Garp { lower_prio_repeat: 3, lower_prio_delay: ms(delay), ..Garp::default() };
        let mut lan = pair_with(garp);
        lan.nodes[0].announced.clear();
        lan.faults[0].drop_out[0] = true;
        until(&mut lan, |lan| lan.state(1, V) == Master);
        lan.faults[0].drop_out[0] = false;
        lan.run(ms(10_000));
        assert_eq!(sets(&lan, 0), expected, "garp_lower_prio_delay of {delay} ms");
    }
}

#[test]
fn unicast_nodes_elect_master_and_report_silent_peers() {
    let mut configs = Vec::new();
    for (node, priority) in [150, 100, 50].into_iter().enumerate() {
        let mut config = router(V, node, Version::V3, Family::V4, priority);
        unicast(&mut config, node, 0, 3);
        configs.push(config);
    }
    let mut lan = lan(configs);
    lan.boot(0);
    lan.run(ms(5000));
    let log = lines(&mut lan, 0);
    assert!(log.iter().any(|line| line.contains("any of the 2 unicast peers")), "{log:?}");
    lan.boot(1);
    lan.boot(2);
    lan.run(ms(10_000));
    assert_eq!(states(&lan), [Master, Backup, Backup]);
}

#[test]
fn two_groups_with_one_vrid_both_hold_their_addresses() {
    for (by_unicast, expected) in [(false, Master), (true, Backup)] {
        let mut routers = [(0, 150), (1, 100)]
            .map(|(node, priority)| router(V, node, Version::V2, Family::V4, priority));
        routers[1].addresses = vec![vip(52, Family::V4)];
        if by_unicast {
            (0..2).for_each(|node| unicast(&mut routers[node], node, 0, 2));
        }
        let mut lan = lan(routers.into());
        (0..2).for_each(|node| lan.boot(node));
        lan.run(ms(10_000));
        assert_eq!(states(&lan), [Master, expected]);
        let is_reported =
            lines(&mut lan, 1).iter().any(|it| it.contains("none of our virtual addresses"));
        assert_eq!(is_reported, !by_unicast);
    }
}

#[test]
fn changing_the_address_node_by_node_keeps_one_master() {
    for first in [0, 1] {
        let mut lan = settled(pair(150, 100));
        let mut config = lan.nodes[first].config.clone();
        config.routers[0].addresses = vec![vip(52, Family::V4)];
        lan.input(first, Input::Reload(Box::new(config)));
        lan.run(ms(10_000));
        assert_eq!(states(&lan), [Master, Backup]);
    }
}

/// Runs `end` to remove the second master, and expects the first one to announce its addresses in time.
fn assert_announces_after(mut lan: Lan, within: u64, end: impl FnOnce(&mut Lan)) {
    lan.run(ms(20_000));
    assert_eq!(states(&lan), [Master, Master]);
    end(&mut lan);
    until(&mut lan, |lan| lan.holders(V) == [0]);
    lan.nodes[0].announced.clear();
    lan.run(ms(within));
    assert!(lan.nodes[0].announced.iter().any(|(_, what, _)| *what == Announced::All));
    lan.run(ms(10_000));
    lan.nodes[0].announced.clear();
    lan.run(ms(20_000));
    assert_eq!(lan.nodes[0].announced, []);
}

fn set_password(lan: &mut Lan, node: usize) {
    let mut config = lan.nodes[node].config.clone();
    config.routers[0].auth = Auth::Pass(Secret::new(*b"secret12"));
    lan.input(node, Input::Reload(Box::new(config)));
}

#[test]
fn clients_return_when_the_master_gets_the_new_password_too() {
    let mut lan = settled(pair(150, 100));
    set_password(&mut lan, 1);
    assert_announces_after(lan, 300, |lan| set_password(lan, 0));
}

#[test]
fn clients_return_when_a_master_with_the_old_password_stops() {
    let mut lan = settled(pair(150, 100));
    set_password(&mut lan, 0);
    assert_announces_after(lan, 5000, |lan| lan.input(1, Input::Stop));
}

#[test]
fn a_rejected_master_with_a_long_interval_is_not_silent_between_its_adverts() {
    let mut lan = settled(pair(150, 100));
    lan.nodes[1].config.routers[0].advert_interval = Duration::from_secs(5);
    set_password(&mut lan, 1);
    lan.run(ms(30_000));
    lan.nodes[0].announced.clear();
    lan.run(ms(30_000));
    assert_eq!(lan.nodes[0].announced, []);
    assert_announces_after(lan, 9000, |lan| lan.input(1, Input::Release));
}

/// Keepalived 2.2.7 may send no adverts while it rejects ours.
#[test]
fn clients_return_when_a_silent_second_master_resigns() {
    let mut lan = settled(pair(150, 100));
    (lan.faults[0].drop_out[1], lan.faults[0].drop_in[1]) = (true, true);
    assert_announces_after(lan, 300, |lan| {
        lan.faults[0].drop_out[1] = false;
        lan.input(1, Input::Release);
    });
}

#[test]
fn a_new_follower_causes_an_announcement_unless_one_is_due() {
    let mut lan = pair(150, 100);
    lan.boot(0);
    for expected in [0, 1] {
        lan.run(ms(5000));
        lan.nodes[0].announced.clear();
        let router = lan.id(0, V);
        lan.input(0, Input::Followed { router });
        lan.run(ms(300));
        assert_eq!(lan.nodes[0].announced.len(), expected);
    }
}
