//! Evaluates rules, in the form in which the kernel lists them, for a VRRP advert.

use super::*;

fn chain(name: &str, hook: Option<(u32, i32)>, drops: bool, rules: &[&[Expression]]) -> Chain {
    let rule = |(at, expressions): (usize, &&[Expression])| Rule {
        handle: at as u64 + 1,
        expressions: expressions.to_vec(),
    };
    Chain {
        family: INET,
        table: "filter".into(),
        name: name.into(),
        hook,
        drops,
        kind: "filter".into(),
        rules: rules.iter().enumerate().map(rule).collect(),
    }
}

/// Evaluates an advert that arrives on eth0 from an unknown source.
fn evaluate(chains: Vec<Chain>) -> Disposition {
    evaluate_with(chains, true)
}

fn evaluate_with(chains: Vec<Chain>, is_new: bool) -> Disposition {
    let mut header =
        [0x45, 0xc0, 0, 40, 0, 0, 0, 0, 255, 112, 0, 0, 0, 0, 0, 0, 224, 0, 0, 18].map(Some);
    header[12..16].fill(None);
    let packet = Packet {
        family: Family::V4,
        interface: ("eth0", 2),
        is_outgoing: false,
        protocol: 112,
        is_new,
        network: &header,
        transport: &[],
    };
    let mut ruleset = Ruleset { chains, ..Ruleset::default() };
    let element = |byte: u8| Element { key: vec![byte], ..Element::default() };
    ruleset
        .sets
        .insert((INET, "filter".into(), "protocols".into()), vec![element(6), element(112)]);
    ruleset.evaluate(&packet)
}

const INPUT: Option<(u32, i32)> = Some((1, 0));

fn protocol(number: u8) -> [Expression; 2] {
    let value = vec![number];
    [Expression::Meta { to: 0, key: 16 }, Expression::Compare { from: 0, how: 0, value }]
}

fn and(mut expressions: Vec<Expression>, verdict: Verdict) -> Vec<Expression> {
    expressions.push(Expression::Verdict(verdict));
    expressions
}

fn dropped(chain: &str, rule: Option<u64>) -> Disposition {
    let (table, chain) = ("filter".into(), chain.into());
    Disposition::Dropped(RuleLocation { family: "inet", table, chain, rule })
}

#[test]
fn policy_drops_packet_that_no_rule_accepts() {
    let tcp = and(protocol(6).to_vec(), Verdict::Accept);
    let vrrp = and(protocol(112).to_vec(), Verdict::Accept);
    assert_eq!(evaluate(vec![chain("input", INPUT, true, &[&tcp])]), dropped("input", None));
    assert_eq!(evaluate(vec![chain("input", INPUT, true, &[&tcp, &vrrp])]), Disposition::Passes);
    assert_eq!(evaluate(vec![chain("input", INPUT, false, &[&tcp])]), Disposition::Passes);
}

#[test]
fn advert_does_not_match_established_state() {
    let mask = 6_u32.to_ne_bytes().to_vec();
    let established = vec![
        Expression::Conntrack { to: 0, key: 0 },
        Expression::Bitwise { from: 0, to: 0, mask, xor: vec![0; 4] },
        Expression::Compare { from: 0, how: 1, value: vec![0; 4] },
    ];
    let rule = and(established, Verdict::Accept);
    let input = chain("input", INPUT, true, &[&rule]);
    assert_eq!(evaluate(vec![input.clone()]), dropped("input", None));
    // The result is unknown if the packet may be a reply, or if tracking is off.
    assert_eq!(evaluate_with(vec![input.clone()], false), Disposition::Unknown);
    let mut untracked = protocol(17).to_vec();
    untracked.push(Expression::Untracks);
    let raw = |rule: &[Expression]| chain("raw", Some((0, -300)), false, &[rule]);
    assert_eq!(evaluate(vec![raw(&untracked), input.clone()]), dropped("input", None));
    assert_eq!(evaluate(vec![raw(&untracked[2..]), input]), Disposition::Unknown);
}

#[test]
fn advert_does_not_match_firewalld_dnat_rule() {
    let flag = 0x20_u32.to_ne_bytes().to_vec();
    let dnat = vec![
        Expression::Conntrack { to: 0, key: 2 },
        Expression::Bitwise { from: 0, to: 0, mask: flag, xor: vec![0; 4] },
        Expression::Compare { from: 0, how: 1, value: vec![0; 4] },
    ];
    let rules = [and(dnat, Verdict::Accept), vec![Expression::Verdict(Verdict::Drop)]];
    let input = chain("input", INPUT, false, &[&rules[0], &rules[1]]);
    assert_eq!(evaluate(vec![input]), dropped("input", Some(2)));
}

#[test]
fn rule_on_unknown_source_gives_unknown_result() {
    let from = |how, value: &[u8], verdict| {
        let load = Expression::Payload { to: 0, base: 1, offset: 12, len: value.len() };
        and(vec![load, Expression::Compare { from: 0, how, value: value.to_vec() }], verdict)
    };
    let run = |drops, rule: &[Expression]| evaluate(vec![chain("input", INPUT, drops, &[rule])]);
    let peer = [198, 51, 100, 2];
    assert_eq!(run(true, &from(0, &peer, Verdict::Accept)), Disposition::Unknown);
    assert_eq!(run(false, &from(1, &peer, Verdict::Drop)), Disposition::Unknown);
    // The destination is known, and the rule is for another multicast group.
    let elsewhere = [&peer[..], &[224, 0, 0, 5]].concat();
    assert_eq!(run(true, &from(0, &elsewhere, Verdict::Accept)), dropped("input", None));
    // The certain drop is reported, not an earlier possible one.
    assert_eq!(run(true, &from(0, &peer, Verdict::Drop)), dropped("input", None));
}

#[test]
fn jumps_and_returns_are_followed() {
    let jump = [Expression::Verdict(Verdict::Jump("more".into()))];
    let drop = and(protocol(112).to_vec(), Verdict::Drop);
    let back = [Expression::Verdict(Verdict::Return)];
    let with = |more: Chain| evaluate(vec![chain("input", INPUT, false, &[&jump]), more]);
    assert_eq!(with(chain("more", None, false, &[&drop])), dropped("more", Some(1)));
    assert_eq!(with(chain("more", None, false, &[&back, &drop])), Disposition::Passes);
}

#[test]
fn set_lookups_are_evaluated() {
    let meta = Expression::Meta { to: 0, key: 16 };
    let lookup = |set: &str, inverted| Expression::Lookup {
        from: 0,
        set: set.into(),
        inverted,
        maps: false,
    };
    let rule = |set, inverted| and(vec![meta.clone(), lookup(set, inverted)], Verdict::Accept);
    let run = |set, inverted| evaluate(vec![chain("input", INPUT, true, &[&rule(set, inverted)])]);
    assert_eq!(run("protocols", false), Disposition::Passes);
    assert_eq!(run("protocols", true), dropped("input", None));
    assert_eq!(run("unread", false), Disposition::Unknown);
    let map = Expression::Lookup { from: 0, set: "unread".into(), inverted: false, maps: true };
    let rule = [meta.clone(), map];
    assert_eq!(evaluate(vec![chain("input", INPUT, true, &[&rule])]), Disposition::Unknown);
}

#[test]
fn unknown_expression_gives_unknown_result() {
    let rule = and(vec![Expression::Unknown], Verdict::Drop);
    assert_eq!(evaluate(vec![chain("input", INPUT, false, &[&rule])]), Disposition::Unknown);
}

#[test]
fn interval_contains_keys_between_its_boundaries() {
    let boundary =
        |key: u8, ends_interval| Element { key: vec![key], ends_interval, ..Element::default() };
    let all = [boundary(20, true), boundary(10, false), boundary(20, false), boundary(30, true)];
    let is_in = |key: u8| find_element(&all, &[key]).unwrap().is_some();
    assert_eq!([9, 10, 19, 20, 29, 30].map(is_in), [false, true, true, true, true, false]);
}

#[test]
fn iptables_conntrack_match_is_evaluated() {
    let mut info = vec![0; 160];
    info[146] = 1;
    info[150] = 6;
    assert_eq!(matches("conntrack", &info, true), Some(false));
    info[150] = 8;
    assert_eq!(matches("conntrack", &info, true), Some(true));
    info[148] = 1;
    assert_eq!(matches("conntrack", &info, true), Some(false));
    assert_eq!(matches("conntrack", &[], true), None);
}
