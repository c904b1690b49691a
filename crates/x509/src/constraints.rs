//! Name constraints: the names that a CA may issue certificates for (RFC 5280, section 4.2.1.10).

use super::{Certificate, Name, SEQUENCE, element, expect, optional};

/// Tags of the kinds of names.
pub(super) const MAIL: u8 = 0x81;
pub(super) const HOST: u8 = 0x82;
const DIRECTORY: u8 = 0xa4;
pub(super) const URI: u8 = 0x86;
pub(super) const ADDRESS: u8 = 0x87;

/// Why an authority may not stand above a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A name is not among those that it may sign for.
    NotPermitted,
    /// A name is among those that it may not sign for.
    Excluded,
}

impl Certificate<'_> {
    /// Whether its constraints allow all names of a certificate below it. `is_leaf`: that one is the end of its chain.
    ///
    /// # Errors
    /// They do not. What cannot be read or compared is not allowed.
    pub fn allows(&self, below: &Certificate<'_>, is_leaf: bool) -> Result<(), Violation> {
        let Some(constraints) = self.extension(&[0x55, 0x1d, 0x1e]) else { return Ok(()) };
        let [permitted, excluded] = lists(constraints).ok_or(Violation::NotPermitted)?;
        let common = below.subject.common_names();
        let mut names: Vec<_> = below.alternative_names().collect();
        let entries = |name| (1..).map_while(move |place| below.subject.entry(name, place));
        // Without alternative names the common name says which host it is.
        if is_leaf && !names.iter().any(|(kind, _)| *kind == HOST) {
            // Servers are verified by its text; rules see its bytes.
            names.extend(common.iter().filter(|name| is_host(name)).map(|name| (HOST, &**name)));
            names.extend(entries(b"CN").filter(|name| is_host(name)).map(|name| (HOST, name)));
        }
        names.extend(entries(b"emailAddress").map(|name| (MAIL, name)));
        if !below.subject.content().is_empty() {
            names.push((DIRECTORY, below.subject.der));
        }
        for (kind, name) in names {
            let compare = |list: &[(u8, &[u8])]| -> Vec<_> {
                let of_kind = list.iter().filter(|(other, _)| *other == kind);
                of_kind.map(|(_, base)| is_within(kind, name, base)).collect()
            };
            let permits = compare(&permitted);
            if !permits.is_empty() && !permits.contains(&Some(true)) {
                return Err(Violation::NotPermitted);
            }
            if compare(&excluded).iter().any(|within| *within != Some(false)) {
                return Err(Violation::Excluded);
            }
        }
        Ok(())
    }
}

/// Kinds and bases of names.
type Subtrees<'a> = Vec<(u8, &'a [u8])>;

/// The names that are permitted, and those that are excluded.
fn lists(constraints: &[u8]) -> Option<[Subtrees<'_>; 2]> {
    let (mut der, _) = expect(constraints, SEQUENCE)?;
    let mut lists = [Vec::new(), Vec::new()];
    for (list, tag) in lists.iter_mut().zip([0xa0, 0xa1]) {
        let (subtrees, rest) = optional(der, tag);
        let mut subtrees = subtrees.unwrap_or_default();
        while !subtrees.is_empty() {
            let (subtree, next) = expect(subtrees, SEQUENCE)?;
            let (kind, base, _) = element(subtree)?;
            list.push((kind, base));
            subtrees = next;
        }
        der = rest;
    }
    der.is_empty().then_some(lists)
}

/// Common names of people have spaces, or no dot.
fn is_host(name: &[u8]) -> bool {
    name.contains(&b'.') && name.iter().all(|it| it.is_ascii_alphanumeric() || b"-_.*".contains(it))
}

/// Whether a name is one of those that `base` stands for. `None`: it may be.
fn is_within(kind: u8, name: &[u8], base: &[u8]) -> Option<bool> {
    match kind {
        HOST => {
            let name = name.strip_suffix(b".").unwrap_or(name);
            let is_within =
                base.is_empty() || name.eq_ignore_ascii_case(base) || is_below(name, base);
            // `*.example.com` is good for `secret.example.com` too.
            let may_be = name.strip_prefix(b"*").is_some_and(|domain| is_below(base, domain));
            (is_within || !may_be).then_some(is_within)
        }
        MAIL if base.contains(&b'@') => Some(name.eq_ignore_ascii_case(base)),
        MAIL => Some(is_at(&name[name.iter().rposition(|&byte| byte == b'@')? + 1..], base)),
        URI => {
            let rest = &name[name.windows(3).position(|part| part == b"://")? + 3..];
            let authority = rest.split(|byte| b"/?#".contains(byte)).next()?;
            let host = authority.split(|&byte| byte == b':').next()?;
            (!authority.contains(&b'@')).then(|| is_at(host, base))
        }
        ADDRESS if base.len() != name.len() * 2 => Some(false),
        ADDRESS => {
            let (network, mask) = base.split_at(name.len());
            Some(name.iter().zip(network).zip(mask).all(|((a, b), mask)| (a ^ b) & mask == 0))
        }
        DIRECTORY => Some(Name::split(name)?.0.plain().starts_with(&Name::split(base)?.0.plain())),
        _ => None,
    }
}

/// The host is in that domain, which may begin with a dot.
fn is_below(host: &[u8], domain: &[u8]) -> bool {
    let domain = domain.strip_prefix(b".").unwrap_or(domain);
    let dot = host.len().checked_sub(domain.len() + 1);
    dot.is_some_and(|dot| host[dot] == b'.' && host[dot + 1..].eq_ignore_ascii_case(domain))
}

/// For mail and URIs a base is one host or, with a dot before it, all hosts of a domain.
fn is_at(host: &[u8], base: &[u8]) -> bool {
    if base.starts_with(b".") { is_below(host, base) } else { host.eq_ignore_ascii_case(base) }
}
