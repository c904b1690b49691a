//! Selection orders observed in HAProxy 2.6.12, and the invariants of slots and queues.

use std::net::Ipv4Addr;

use super::*;
use crate::hash::{Function, HashType};

const START: Time = Time::from_millis(1000);

fn pool(settings: Settings, weights: &[u32]) -> Pool {
    let members =
        (1..).zip(weights).map(|(id, &weight)| Member { id, weight, ..Member::default() });
    Pool::new(settings, members)
}

fn by(algorithm: Algorithm) -> Settings {
    Settings { algorithm, ..Settings::default() }
}

/// Sends requests one at a time, and returns the selected servers, numbered from 1.
fn order(pool: &mut Pool, all_criteria: impl IntoIterator<Item = SelectionCriteria>) -> String {
    let mut order = String::new();
    for criteria in all_criteria {
        match pool.assign(&criteria, START) {
            Assignment::Server(server) => {
                order += &(server + 1).to_string();
                assert_eq!(pool.release(server, START), None);
            }
            _ => order.push('-'),
        }
    }
    order
}

#[test]
fn selection_sequences_match_haproxy() {
    use Algorithm::{LeastConnections, RoundRobin, StaticRoundRobin};
    for (algorithm, weights, expected) in [
        (RoundRobin, &[1, 1, 1][..], "123123123123123123123123"),
        (RoundRobin, &[2, 2, 1], "121231212312123121231212"),
        (RoundRobin, &[3, 1], "111211121112111211121112"),
        (RoundRobin, &[5, 3, 2], "121312121312131212131213"),
        (RoundRobin, &[1, 2, 4], "332313233231323323132332"),
        (RoundRobin, &[10, 7, 3, 1], "121312121421312121312121"),
        (RoundRobin, &[100, 50], "112112112112112112112112"),
        (RoundRobin, &[4, 6], "221212212122121221212212"),
        (StaticRoundRobin, &[1, 1, 1], "123123123123123123123123"),
        (StaticRoundRobin, &[2, 2, 1], "121231212312123121231212"),
        (StaticRoundRobin, &[3, 1], "111211121112111211121112"),
        (StaticRoundRobin, &[5, 3, 2], "112131212311213121231121"),
        (StaticRoundRobin, &[1, 2, 4], "132323313232331323233132"),
        (StaticRoundRobin, &[10, 7, 3, 1], "121212311212131212134121"),
        (StaticRoundRobin, &[100, 50], "112112112112112112112112"),
        (StaticRoundRobin, &[4, 6], "121221212212122121221212"),
        (LeastConnections, &[1, 1, 1], "123123123123123123123123"),
        (LeastConnections, &[1, 2, 4], "123123123123123123123123"),
    ] {
        let found = order(&mut pool(by(algorithm), weights), [SelectionCriteria::default(); 24]);
        assert_eq!(found, expected, "{algorithm:?} {weights:?}");
    }
}

#[test]
fn static_round_robin_keeps_position_when_servers_change() {
    let mut pool = pool(by(Algorithm::StaticRoundRobin), &[1; 5]);
    assert_eq!(order(&mut pool, [SelectionCriteria::default(); 3]), "123");
    pool.set_usable(4, Usable::No);
    assert_eq!(order(&mut pool, [SelectionCriteria::default(); 3]), "412");
    pool.set_usable(4, Usable::Yes);
    assert_eq!(order(&mut pool, [SelectionCriteria::default(); 4]), "3451");
}

#[test]
fn hashes_select_the_same_servers_as_haproxy() {
    let keys = "a ab abc hello www.example.com Zürich user-12345 0 - /x/y key9 key10 key11 key12 key13 key14 key15 \
                key16 key17 key18 key19 key20 12345 7";
    // Each with weights 1,1,1,1,1,1,1 and 3,1,5,2.
    for (word, even, weighted) in [
        ("map-based sdbm", "762151771274567123456677", "331432431331231343133321"),
        ("map-based djb2", "427235441573456712345174", "341134231133133412313311"),
        ("map-based wt6", "212346141734324517276613", "231133131423231314332111"),
        ("map-based crc32", "566326551535257215226325", "234211441431443343343324"),
        ("map-based sdbm avalanche", "443742431251156222714463", "323411331333231333114433"),
        ("map-based djb2 avalanche", "262376531413456753151366", "331211331131333313144133"),
        ("map-based wt6 avalanche", "331376721116767422766445", "333313341333433332431112"),
        ("map-based crc32 avalanche", "667776611631217451344164", "333121231423133343311144"),
        ("consistent sdbm avalanche", "321213163562452665527524", "421313113312332333323423"),
        ("consistent sdbm", "556477653714444444444465", "331413133314444444444413"),
        ("consistent djb2", "554435753224444444444445", "334133433331111111111143"),
        ("consistent wt6", "163631533162367233773363", "433331333112331233123313"),
        ("consistent crc32", "547116363264514225355114", "343113343313344433333113"),
        ("consistent crc32 avalanche", "321532143433516222736471", "421331133433114411333411"),
        ("consistent wt6 avalanche", "564721423766655611611633", "331321323343233111131134"),
    ] {
        let words: Vec<_> = word.split(' ').collect();
        let function = match words[1] {
            "sdbm" => Function::Sdbm,
            "djb2" => Function::Djb2,
            "wt6" => Function::Wt6,
            _ => Function::Crc32,
        };
        let hash = HashType {
            consistent: words[0] == "consistent",
            function,
            avalanche: words.len() == 3,
        };
        let settings = Settings { hash, ..by(Algorithm::Hash) };
        for (weights, expected) in [(&[1; 7][..], even), (&[3, 1, 5, 2], weighted)] {
            let mut pool = pool(settings, weights);
            let criteria = |key: &str| SelectionCriteria {
                hash: Some(hash.hash(key.as_bytes())),
                ..SelectionCriteria::default()
            };
            let found = order(&mut pool, keys.split(' ').map(criteria));
            // A request without the header (`-`) has no key and goes round robin.
            let without_gap = |order: &str| [&order[..8], &order[9..]].concat();
            assert_eq!(without_gap(&found), without_gap(expected), "{word} {weights:?}");
        }
    }
}

#[test]
fn updated_ring_selects_like_a_new_ring() {
    let hash = HashType { consistent: true, ..HashType::default() };
    let settings = Settings { hash, ..by(Algorithm::Hash) };
    let mut pool = pool(settings, &[3, 1, 5, 2, 4, 1]);
    for step in 0..200 {
        let number = crate::hash::avalanche(step) as usize;
        match number % 3 {
            0 => pool.set_weight(number / 3 % 6, step % 7),
            1 => drop(pool.set_usable(number / 3 % 6, Usable::No)),
            _ => drop(pool.set_usable(number / 3 % 6, Usable::Yes)),
        }
        let mut new = Pool::new(settings, (0..6).filter_map(|index| pool.member(index).copied()));
        // Covers the whole ring, including the fallback from the nearest server.
        let all_criteria = (0..=51).map(|part| SelectionCriteria {
            hash: Some(u32::MAX / 51 * part),
            avoid: Some(part as usize % 7),
            ..SelectionCriteria::default()
        });
        assert_eq!(
            order(&mut pool, all_criteria.clone()),
            order(&mut new, all_criteria),
            "step {step}"
        );
    }
}

#[test]
fn client_addresses_select_the_same_servers_as_haproxy() {
    let plain = HashType::default();
    let spread = HashType { avalanche: true, ..plain };
    let ring = HashType { consistent: true, ..plain };
    let spread_ring = HashType { consistent: true, ..spread };
    for (hash, even, weighted) in [
        (plain, "312312312312312312312312", "441424414243441424414243"),
        (spread, "211121331211221311312321", "144414424444131414444214"),
        (spread_ring, "213121311323331113111221", "242111344244444144141424"),
        (ring, "222222222222222222222222", "111111111111111111111111"),
    ] {
        let criteria = |last| {
            let address = Ipv4Addr::new(127, 0, 0, last);
            SelectionCriteria {
                hash: Some(hash.hash_address(address.into())),
                ..SelectionCriteria::default()
            }
        };
        for (weights, expected) in [(&[1, 1, 1][..], even), (&[2, 2, 1, 7], weighted)] {
            let mut pool = pool(Settings { hash, ..by(Algorithm::Hash) }, weights);
            assert_eq!(order(&mut pool, (1..=24).map(criteria)), expected, "{hash:?} {weights:?}");
        }
    }
}

/// A small deterministic random number generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }
}

#[test]
fn each_round_follows_the_weights() {
    let mut rng = Rng(1);
    for algorithm in [Algorithm::RoundRobin, Algorithm::StaticRoundRobin] {
        for _ in 0..200 {
            let weights: Vec<u32> = (0..=rng.below(8)).map(|_| 1 + rng.below(20) as u32).collect();
            let mut pool = pool(by(algorithm), &weights);
            for _ in 0..3 {
                let mut counts = vec![0_u32; weights.len()];
                for _ in 0..weights.iter().sum::<u32>() {
                    let Assignment::Server(server) =
                        pool.assign(&SelectionCriteria::default(), START)
                    else {
                        panic!("no server")
                    };
                    counts[server] += 1;
                    pool.release(server, START);
                }
                for (count, weight) in counts.iter().zip(&weights) {
                    assert!(count.abs_diff(*weight) <= 1, "{algorithm:?} {weights:?}: {counts:?}");
                }
            }
        }
    }
}

#[test]
fn full_server_does_not_catch_up_on_missed_turns() {
    let members = (1..=3).map(|id| Member { id, maxconn: 1, ..Member::default() });
    let mut pool = Pool::new(by(Algorithm::RoundRobin), members);
    assert_eq!(pool.assign(&SelectionCriteria::default(), START), Assignment::Server(0));
    assert!(!order(&mut pool, [SelectionCriteria::default(); 600]).contains('1'));
    pool.release(0, START);
    let after = order(&mut pool, [SelectionCriteria::default(); 60]);
    assert!(after.matches('1').count() <= 23, "{after}");
}

#[test]
fn a_server_that_flaps_takes_no_turns_from_the_others() {
    let mut rng = Rng(1);
    for _ in 0..100 {
        let weights: Vec<u32> =
            (0..3 + rng.below(4)).map(|_| [1, 1, 2, 10, 100][rng.below(5)]).collect();
        let (flaps, up, down) = (rng.below(weights.len()), 1 + rng.below(4), rng.below(4));
        let mut pool = pool(by(Algorithm::RoundRobin), &weights);
        let (mut got, mut due) = (String::new(), vec![0.0; weights.len()]);
        for (usable, requests) in [(Usable::Yes, up), (Usable::No, down)].repeat(200) {
            pool.set_usable(flaps, usable);
            got += &order(&mut pool, vec![SelectionCriteria::default(); requests]);
            for &server in pool.in_use() {
                due[server] +=
                    f64::from(requests as u32 * weights[server]) / f64::from(pool.total_weight());
            }
        }
        for (number, due) in (1..).zip(due) {
            let got = got.matches(&number.to_string()).count() as f64;
            assert!(
                (got - due).abs() < 3.0 + due / 10.0,
                "{weights:?}: {number} has {got} of {due}"
            );
        }
    }
}

#[test]
fn raised_weight_takes_effect_immediately() {
    let by_command: fn(&mut Pool) = |pool| pool.set_weight(2, 256);
    let by_reload: fn(&mut Pool) = |pool| {
        let member = Member { weight: 256, ..Member::default() };
        pool.replace_servers(
            by(Algorithm::RoundRobin),
            0..3,
            (0..3).map(|index| (member, (), Some(index))),
        );
    };
    for raise in [by_command, by_reload] {
        let mut pool = pool(by(Algorithm::RoundRobin), &[256, 256, 1]);
        (0..600).find(|_| order(&mut pool, [SelectionCriteria::default()]) == "3").expect("a turn");
        raise(&mut pool);
        assert!(order(&mut pool, [SelectionCriteria::default(); 12]).matches('3').count() >= 3);
    }
}

#[test]
fn no_slot_and_no_waiter_is_lost() {
    use Algorithm::{
        First, Hash, LeastConnections, LeastTime, Random, RoundRobin, StaticRoundRobin,
    };
    for algorithm in
        [RoundRobin, StaticRoundRobin, LeastConnections, First, Random(2), Hash, LeastTime]
    {
        for seed in 0..20 {
            let mut rng = Rng(seed);
            let members = (1..5).map(|id| Member {
                id,
                weight: 1 + rng.below(3) as u32,
                backup: id == 4,
                maxconn: 1 + rng.below(3) as u32,
                maxqueue: rng.below(4) as u32,
                ..Member::default()
            });
            let members: Vec<_> = members.collect();
            let hash = HashType { consistent: seed % 2 == 0, ..HashType::default() };
            let balance_factor = if seed % 4 == 0 { 150 } else { 0 };
            let settings = Settings { redispatch: true, hash, balance_factor, ..by(algorithm) };
            let mut pool = Pool::new(settings, members);
            churn(&mut pool, &mut rng);
        }
    }
}

/// A reference implementation that scans all servers. The sorted order must select the same one.
fn select_by_scanning(pool: &Pool, avoid: Option<usize>) -> Option<usize> {
    let of = |server: usize| &pool.servers[server];
    let free = pool.group.iter().copied();
    let free = free.filter(|&server| Some(server) != avoid && pool.has_room(server));
    match pool.settings.algorithm {
        Algorithm::LeastConnections => {
            free.min_by_key(|&server| (pool.load(server), of(server).changed))
        }
        Algorithm::First => free.min_by_key(|&server| of(server).member.id),
        _ => free.min_by_key(|&server| {
            let (it, weight) = (of(server), i64::from(of(server).weight()));
            let tie = (i64::from(it.remainder) - weight).div_euclid(16);
            match it.turn {
                Some(turn) if turn <= pool.position => (0, turn, tie, it.changed),
                None => (1, 0, -weight, 0),
                Some(turn) => (2, turn, tie, it.changed),
            }
        }),
    }
}

/// Applies random events, then completes all requests, and checks that every queued request was served.
fn churn(pool: &mut Pool, rng: &mut Rng) {
    let (mut taken, mut waiting): (Vec<usize>, Vec<Ticket>) = (Vec::new(), Vec::new());
    let grant = |granted: Option<(Ticket, usize)>,
                 taken: &mut Vec<usize>,
                 waiting: &mut Vec<Ticket>| {
        let Some((ticket, server)) = granted else { return false };
        let index =
            waiting.iter().position(|it| *it == ticket).expect("only a queued request gets a slot");
        waiting.swap_remove(index);
        taken.push(server);
        true
    };
    for step in 0..400 {
        let now = START + Duration::from_millis(step);
        match rng.below(10) {
            0..=4 => {
                let criteria = SelectionCriteria {
                    hash: (rng.below(2) == 0).then_some(rng.below(1000) as u32),
                    server: (rng.below(4) == 0).then_some(rng.below(4)),
                    class: rng.below(3) as i32,
                    offset: rng.below(50) as i32,
                    ..SelectionCriteria::default()
                };
                match pool.assign(&criteria, now) {
                    Assignment::Server(server) => taken.push(server),
                    Assignment::Wait(ticket) => waiting.push(ticket),
                    Assignment::Unavailable(_) => {}
                }
            }
            5 | 6 if !taken.is_empty() => {
                let server = taken.swap_remove(rng.below(taken.len()));
                grant(pool.release(server, now), &mut taken, &mut waiting);
            }
            7 if !waiting.is_empty() => {
                let ticket = waiting.swap_remove(rng.below(waiting.len()));
                assert!(pool.withdraw(ticket) && !pool.withdraw(ticket));
            }
            8 => {
                let usable = [Usable::Yes, Usable::OnlyPersistent, Usable::No][rng.below(3)];
                let refused = pool.set_usable(rng.below(4), usable);
                waiting.retain(|ticket| !refused.contains(ticket));
                while grant(pool.next(now), &mut taken, &mut waiting) {}
            }
            _ => {
                pool.set_weight(rng.below(4), rng.below(4) as u32);
                pool.set_throttle(rng.below(4), [1, 30, 100][rng.below(3)]);
                while grant(pool.next(now), &mut taken, &mut waiting) {}
            }
        }
        for server in 0..4 {
            let here = taken.iter().filter(|&&it| it == server).count();
            assert_eq!(pool.served(server) as usize, here);
            let max = pool.limit(server).expect("a limit") as usize;
            assert!(here <= max || pool.servers[server].throttle < 100, "more than maxconn");
        }
        let snapshot = |pool: &Pool| {
            let weights = pool.group.iter().map(|&it| pool.servers[it].before).collect::<Vec<_>>();
            format!(
                "{:?}",
                (&pool.group, &pool.order, pool.total, pool.usable, weights, &pool.map, &pool.ring)
            )
        };
        let incremental = snapshot(pool);
        pool.ring = Ring::default();
        pool.regroup();
        assert_eq!(incremental, snapshot(pool), "an incremental update equals a rebuild");
        if !pool.order.is_empty() {
            let avoid = Some(rng.below(5));
            assert_eq!(pool.best(avoid, now), select_by_scanning(pool, avoid), "{pool:?}");
        }
        let queued = pool.queued() + (0..4).map(|server| pool.queued_at(server)).sum::<usize>();
        assert_eq!([queued, pool.queued_anywhere()], [waiting.len(); 2]);
    }
    for server in 0..4 {
        pool.set_usable(server, Usable::Yes);
        pool.set_weight(server, 1);
        pool.set_throttle(server, 100);
    }
    while grant(pool.next(START), &mut taken, &mut waiting) {}
    while let Some(server) = taken.pop() {
        grant(pool.release(server, START), &mut taken, &mut waiting);
    }
    assert_eq!(waiting, [], "no request remains queued");
    assert_eq!((0..4).map(|server| pool.served(server)).sum::<u32>(), 0);
}

#[test]
fn queue_is_ordered_by_priority_then_arrival() {
    let mut pool =
        Pool::new(by(Algorithm::RoundRobin), [Member { maxconn: 1, ..Member::default() }]);
    let mut request = |class, offset, at| {
        pool.assign(
            &SelectionCriteria { class, offset, ..SelectionCriteria::default() },
            START + Duration::from_millis(at),
        )
    };
    assert_eq!(request(0, 0, 0), Assignment::Server(0));
    let waits = [
        request(0, 0, 1),
        request(0, 0, 2),
        request(0, -10, 3),
        request(-1, 0, 4),
        request(1, -900, 5),
    ];
    let served: Vec<_> =
        std::iter::from_fn(|| Some(Assignment::Wait(pool.release(0, START)?.0))).collect();
    assert_eq!(served, [3, 2, 0, 1, 4].map(|number: usize| waits[number]));
}

#[test]
fn backups_serve_only_without_active_servers() {
    let members = [false, true, true].map(|backup| Member { backup, ..Member::default() });
    for (all_backups, expected) in [(false, "2222"), (true, "2323")] {
        let mut pool = Pool::new(Settings { all_backups, ..Settings::default() }, members);
        assert_eq!(order(&mut pool, [SelectionCriteria::default(); 4]), "1111");
        pool.set_usable(0, Usable::No);
        assert_eq!(order(&mut pool, [SelectionCriteria::default(); 4]), expected);
        pool.set_usable(0, Usable::Yes);
        assert_eq!(order(&mut pool, [SelectionCriteria::default(); 4]), "1111");
    }
}

#[test]
fn persistent_client_gets_its_server_or_is_queued_for_it() {
    let member = Member { maxconn: 1, maxqueue: 1, ..Member::default() };
    let mut pool = Pool::new(by(Algorithm::RoundRobin), [member; 2]);
    let persistent = SelectionCriteria { server: Some(1), ..SelectionCriteria::default() };
    assert_eq!(pool.assign(&persistent, START), Assignment::Server(1));
    let Assignment::Wait(first) = pool.assign(&persistent, START) else {
        panic!("it waits for its server")
    };
    assert_eq!(pool.queued_at(1), 1);
    let stays = SelectionCriteria { is_strict: true, ..persistent };
    assert_eq!(
        pool.assign(&stays, START),
        Assignment::Unavailable(Unavailable::QueueFull(1)),
        "without redispatch"
    );
    assert_eq!(
        pool.assign(&persistent, START),
        Assignment::Server(0),
        "the queue is full: another server"
    );
    assert_eq!(pool.release(0, START), None, "the other server is not its own");
    assert_eq!(pool.release(1, START), Some((first, 1)));
    pool.set_usable(1, Usable::No);
    assert_eq!(pool.assign(&persistent, START), Assignment::Server(0));
    let forced = pool.assign(&SelectionCriteria { force: true, ..persistent }, START);
    assert!(matches!(forced, Assignment::Wait(_)), "{forced:?}");
    pool.set_usable(0, Usable::No);
    assert_eq!(
        pool.assign(&SelectionCriteria::default(), START),
        Assignment::Unavailable(Unavailable::NoServer)
    );
}

#[test]
fn a_drained_server_keeps_its_clients() {
    let mut pool = pool(by(Algorithm::RoundRobin), &[1, 1]);
    pool.set_usable(0, Usable::OnlyPersistent);
    let persistent = SelectionCriteria { server: Some(0), ..SelectionCriteria::default() };
    assert_eq!(
        order(&mut pool, [SelectionCriteria::default(), persistent, SelectionCriteria::default()]),
        "212"
    );
}

#[test]
fn hashed_request_leaves_the_queue_of_a_drained_server() {
    let members = (1..=2).map(|id| Member { id, maxconn: 1, ..Member::default() });
    let mut pool = Pool::new(Settings { redispatch: false, ..by(Algorithm::Hash) }, members);
    let new = SelectionCriteria { hash: Some(0), ..SelectionCriteria::default() };
    assert_eq!(pool.assign(&new, START), Assignment::Server(0));
    let all_criteria = [SelectionCriteria { server: Some(0), ..new }, new];
    let [Assignment::Wait(persistent), Assignment::Wait(hashed)] =
        all_criteria.map(|it| pool.assign(&it, START))
    else {
        panic!("the server is full");
    };
    pool.set_usable(0, Usable::OnlyPersistent);
    assert_eq!([pool.next(START), pool.next(START)], [Some((hashed, 1)), None]);
    assert_eq!(pool.release(0, START), Some((persistent, 0)));
}

#[test]
fn queued_requests_are_rejected_when_the_last_server_is_lost() {
    for gone in [Usable::No, Usable::OnlyPersistent] {
        let member = Member { maxconn: 1, ..Member::default() };
        let mut pool = Pool::new(Settings::default(), [member; 2]);
        let [_, _, Assignment::Wait(ticket)] =
            [(); 3].map(|()| pool.assign(&SelectionCriteria::default(), START))
        else {
            panic!("both are full");
        };
        assert_eq!(pool.set_usable(0, gone), []);
        assert_eq!(pool.set_usable(1, gone), [ticket]);
        pool.set_usable(0, Usable::Yes);
        assert_eq!(pool.release(0, START), None);
    }
}

#[test]
fn first_fills_one_server_after_the_other() {
    let members = [3, 1, 2].map(|id| Member { id, maxconn: 2, ..Member::default() });
    let mut pool = Pool::new(by(Algorithm::First), members);
    let servers: Vec<_> =
        (0..6).map(|_| pool.assign(&SelectionCriteria::default(), START)).collect();
    assert_eq!(servers, [1, 1, 2, 2, 0, 0].map(Assignment::Server));
    assert!(matches!(pool.assign(&SelectionCriteria::default(), START), Assignment::Wait(_)));
}

#[test]
fn least_connections_follow_weights() {
    let mut pool = pool(by(Algorithm::LeastConnections), &[1, 3]);
    for _ in 0..40 {
        pool.assign(&SelectionCriteria::default(), START);
    }
    assert_eq!((pool.served(0), pool.served(1)), (10, 30));
}

#[test]
fn a_server_that_failed_is_avoided_where_there_is_another() {
    for algorithm in
        [Algorithm::RoundRobin, Algorithm::StaticRoundRobin, Algorithm::Random(2), Algorithm::Hash]
    {
        let mut pool = pool(by(algorithm), &[1, 1]);
        let criteria =
            SelectionCriteria { avoid: Some(0), hash: Some(0), ..SelectionCriteria::default() };
        assert_eq!(order(&mut pool, [criteria; 4]), "2222", "{algorithm:?}");
        pool.set_usable(1, Usable::No);
        assert_eq!(order(&mut pool, [criteria; 2]), "11", "{algorithm:?}");
    }
}

#[test]
fn balance_factor_limits_hash_imbalance() {
    let hash = HashType { consistent: true, avalanche: true, ..HashType::default() };
    let settings = Settings { hash, balance_factor: 150, ..by(Algorithm::Hash) };
    let mut pool = pool(settings, &[1, 1, 1]);
    for _ in 0..30 {
        pool.assign(
            &SelectionCriteria { hash: Some(12345), ..SelectionCriteria::default() },
            START,
        );
    }
    let mut served = [0, 1, 2].map(|server| pool.served(server));
    served.sort_unstable();
    assert_eq!(served, [0, 15, 15], "one and a half times the average at most");
}

#[test]
fn affinity_decides_when_a_hash_skips_its_busy_server() {
    let hash = HashType { consistent: true, ..HashType::default() };
    for (affinity, expected) in [
        (Affinity::Always, "served waits refused refused"),
        (Affinity::WithRoom, "served served waits refused"),
        (Affinity::WithQueue, "served waits served waits"),
    ] {
        let members = (1..=2).map(|id| Member { id, maxconn: 1, maxqueue: 1, ..Member::default() });
        let mut pool: Pool = Pool::new(Settings { hash, affinity, ..by(Algorithm::Hash) }, members);
        let criteria = SelectionCriteria { hash: Some(12345), ..SelectionCriteria::default() };
        let outcomes = [(); 4].map(|()| match pool.assign(&criteria, START) {
            Assignment::Server(_) => "served",
            Assignment::Wait(_) => "waits",
            Assignment::Unavailable(_) => "refused",
        });
        assert_eq!(outcomes.join(" "), expected, "{affinity:?}");
    }
}

#[test]
fn queued_requests_are_rehashed_when_their_server_fails() {
    let members = (1..=3).map(|id| Member { id, maxconn: 1, ..Member::default() });
    let mut pool = Pool::new(by(Algorithm::Hash), members);
    let criteria = SelectionCriteria { hash: Some(3), ..SelectionCriteria::default() };
    assert_eq!(pool.assign(&criteria, START), Assignment::Server(0));
    let [Assignment::Wait(first), Assignment::Wait(second)] =
        [(); 2].map(|()| pool.assign(&criteria, START))
    else {
        panic!("the server is full");
    };
    pool.set_usable(0, Usable::No);
    assert_eq!([pool.next(START), pool.next(START)], [Some((first, 2)), None]);
    assert_eq!(pool.release(2, START), Some((second, 2)));
}

#[test]
fn fullconn_moves_the_limit_between_minconn_and_maxconn() {
    let member = Member { maxconn: 10, minconn: 2, ..Member::default() };
    let settings = Settings { fullconn: 20, ..Settings::default() };
    let mut pool = Pool::new(settings, [member]);
    assert_eq!(pool.limit(0), Some(2));
    for _ in 0..10 {
        pool.assign(&SelectionCriteria::default(), START);
    }
    assert_eq!(pool.limit(0), Some(5), "half of fullconn");
    for _ in 0..20 {
        pool.assign(&SelectionCriteria::default(), START);
    }
    assert_eq!(pool.limit(0), Some(10));
}

#[test]
fn minconn_survives_a_temporarily_lower_maxconn() {
    let member = Member { maxconn: 50, minconn: 20, ..Member::default() };
    let mut pool = Pool::new(Settings { fullconn: 1000, ..Settings::default() }, [member]);
    for (maxconn, limit) in [(1, Some(1)), (50, Some(20)), (0, None), (50, Some(20))] {
        pool.set_maxconn(0, maxconn);
        assert_eq!(pool.limit(0), limit);
    }
}

#[test]
fn new_request_counts_towards_fullconn() {
    let member = Member { maxconn: 4, minconn: 1, ..Member::default() };
    let settings = Settings { fullconn: 4, ..Settings::default() };
    let mut pool = Pool::new(settings, [member]);
    for _ in 0..4 {
        assert_eq!(pool.assign(&SelectionCriteria::default(), START), Assignment::Server(0));
    }
    let Assignment::Wait(ticket) = pool.assign(&SelectionCriteria::default(), START) else {
        panic!("it is full")
    };
    assert_eq!(pool.waits_for(ticket), None, "any server would do");
}

#[test]
fn a_slow_start_lowers_weight_and_maxconn() {
    let member = Member { weight: 10, maxconn: 100, ..Member::default() };
    let mut pool = Pool::new(Settings::default(), [member; 2]);
    pool.set_throttle(0, 10);
    assert_eq!((pool.limit(0), pool.weight(0)), (Some(10), 2));
    let requests = order(&mut pool, [SelectionCriteria::default(); 90]);
    assert_eq!(requests.matches('1').count(), 10, "2/16 beside 16/16");
    pool.set_throttle(0, 100);
    let requests = order(&mut pool, [SelectionCriteria::default(); 90]);
    assert!((43..=47).contains(&requests.matches('1').count()), "{requests}");
}

#[test]
fn least_time_avoids_slow_and_failing_servers_and_probes_them() {
    let mut pool = pool(by(Algorithm::LeastTime), &[1, 1, 1]);
    let mut now = START;
    let mut run = |pool: &mut Pool, count: u64, times: [u64; 3], fails: usize| {
        let mut counts = [0; 3];
        for _ in 0..count {
            now = now + Duration::from_millis(20);
            let Assignment::Server(server) = pool.assign(&SelectionCriteria::default(), now) else {
                panic!("no server")
            };
            counts[server] += 1;
            pool.report(server, Duration::from_millis(times[server]), server == fails);
            pool.release(server, now);
        }
        counts
    };
    let counts = run(&mut pool, 1000, [10, 11, 200], 9);
    assert!((2..=5).contains(&counts[2]), "20 seconds, a probe every 5: {counts:?}");
    let counts = run(&mut pool, 1000, [10, 200, 200], 0);
    assert!(counts[0] < 100, "it fails quickly, which is no reason to prefer it: {counts:?}");
    run(&mut pool, 3000, [50, 10, 10], 9);
    let counts = run(&mut pool, 1000, [50, 10, 10], 9);
    assert!(
        counts[1] + counts[2] > 900 && counts[2] > 100,
        "recovered servers are used again: {counts:?}"
    );
}

/// A reload removes the first server, reverses the others and adds one.
#[test]
fn slots_and_queues_follow_their_servers_across_a_reload() {
    let member = |id| Member { id, maxconn: 1, ..Member::default() };
    let mut pool = Pool::of(by(Algorithm::RoundRobin), [1, 2, 3].map(|id| (member(id), id)));
    let to = |server| SelectionCriteria { server: Some(server), ..SelectionCriteria::default() };
    assert_eq!(
        [0, 1, 2].map(|index| pool.assign(&to(index), START)),
        [0, 1, 2].map(Assignment::Server)
    );
    let Assignment::Wait(lost) = pool.assign(&to(0), START) else { panic!("its server is full") };
    let Assignment::Wait(kept) = pool.assign(&to(1), START) else { panic!("its server is full") };
    let servers = [(3, Some(2)), (2, Some(1)), (4, None)];
    pool.replace_servers(
        by(Algorithm::RoundRobin),
        0..3,
        servers.map(|(id, old)| (member(id), id, old)),
    );
    assert_eq!([0, 1, 2].map(|index| pool.served(index)), [1, 1, 0]);
    assert_eq!(
        [1, 2, 3].map(|id| pool.find(id as usize - 1, |handle| *handle == id)),
        [None, Some(1), Some(0)]
    );
    assert_eq!(pool.next(START), Some((lost, 2)), "its server was removed, so any will do");
    assert_eq!(pool.release(1, START), Some((kept, 1)));
}

#[test]
fn ring_with_replaced_servers_equals_a_new_ring() {
    let hash = HashType { consistent: true, ..HashType::default() };
    let settings = Settings { hash, ..by(Algorithm::Hash) };
    let mut members: Vec<_> = (1..20).map(|id| Member { id, ..Member::default() }).collect();
    let mut pool = Pool::new(settings, members.clone());
    for id in 20..30 {
        members.remove(3);
        members.push(Member { id, weight: 3, ..Member::default() });
        (members[0].key, members[1].weight) = (Some(id), id % 3);
        pool.replace_servers(
            settings,
            0..members.len(),
            members.iter().map(|member| (*member, (), None)),
        );
        let new = Pool::new(settings, members.clone());
        assert_eq!(format!("{:?}", pool.ring), format!("{:?}", new.ring));
    }
}

/// One pool is updated for each added or removed server; the other rebuilds its selection each time.
#[test]
fn adding_and_deleting_single_servers_selects_like_a_rebuilt_pool() {
    use Algorithm::{First, Hash, LeastConnections, Random, RoundRobin, StaticRoundRobin};
    let ring = HashType { consistent: true, ..HashType::default() };
    let all = [RoundRobin, StaticRoundRobin, LeastConnections, First, Random(2), Hash].map(by);
    for settings in all.into_iter().chain([Settings { hash: ring, ..by(Hash) }]) {
        let mut pools = [(); 2].map(|()| pool(settings, &[1, 2, 3, 1, 2, 3]));
        let mut taken = Vec::new();
        for step in 0..3000 {
            let number = crate::hash::avalanche(step);
            let count = pools[0].servers.len();
            let (action, at) = (number % 13, number as usize / 13 % count);
            let is_idle = !taken.contains(&at) && !pools[0].servers[at].is_usable();
            let freed = (action >= 9 && !taken.is_empty()).then(|| taken.remove(at % taken.len()));
            let results = pools.each_mut().map(|pool| {
                let mut given = Vec::new();
                match action {
                    0 if count < 12 => {
                        let (id, usable) = (step + 10, Usable::No);
                        let member = Member { id, usable, maxconn: 2, ..Member::default() };
                        pool.replace_servers(settings, count..count, [(member, (), None)]);
                    }
                    1 if is_idle && count > 3 => pool.replace_servers(settings, at..at + 1, []),
                    2 => drop(pool.set_usable(at, Usable::No)),
                    3 => drop(pool.set_usable(at, Usable::Yes)),
                    4 => pool.set_maxconn(at, 1 + step % 2),
                    5..=8 => {
                        let (hash, server) = (Some(number), (action == 5).then_some(at));
                        let criteria = SelectionCriteria { hash, server, ..Default::default() };
                        if let Assignment::Server(server) = pool.assign(&criteria, START) {
                            given.push(server);
                        }
                    }
                    _ => {
                        given.extend(freed.and_then(|it| pool.release(it, START)).map(|it| it.1));
                    }
                }
                given.extend(std::iter::from_fn(|| pool.next(START)).map(|(_, server)| server));
                let mut servers = 0..pool.servers.len();
                assert!(servers.all(|it| pool.next_at(it, START).is_none()), "a slot is unused");
                given
            });
            assert_eq!(results[0], results[1], "{settings:?} {step}");
            if pools[0].servers.len() < count {
                taken.iter_mut().filter(|it| **it > at).for_each(|it| *it -= 1);
            }
            taken.extend(&results[0]);
            pools[1].regroup();
        }
    }
}
