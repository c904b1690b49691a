//! The multicast groups that interfaces have joined. A socket is not a reliable source: it keeps a membership that its
//! interface has lost.

use std::collections::HashSet;
use std::net::IpAddr;

/// Interface index and group of each membership in this thread's network namespace, as far as they can be read.
pub fn all() -> HashSet<(u32, IpAddr)> {
    let [v4, v6] = ["igmp", "igmp6"].map(|name| {
        let bytes = std::fs::read(format!("/proc/thread-self/net/{name}")).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    });
    of_ipv4(&v4).chain(v6.lines().filter_map(of_ipv6)).collect()
}

/// The line of an interface is followed by an indented one for each group.
fn of_ipv4(text: &str) -> impl Iterator<Item = (u32, IpAddr)> {
    let mut index: Option<u32> = None;
    text.lines().filter_map(move |line| {
        let word = line.split_ascii_whitespace().next()?;
        if !line.starts_with('\t') {
            index = word.parse().ok();
            return None;
        }
        Some((index?, IpAddr::from(u32::from_str_radix(word, 16).ok()?.to_ne_bytes())))
    })
}

/// A line has the fields index, name and group.
fn of_ipv6(line: &str) -> Option<(u32, IpAddr)> {
    let mut words = line.split_ascii_whitespace();
    let index = words.next()?.parse().ok()?;
    Some((index, IpAddr::from(u128::from_str_radix(words.nth(1)?, 16).ok()?.to_be_bytes())))
}
