//! Name constraints: the names that a CA may issue certificates for (RFC 5280, section 4.2.1.10).

use crate::der::{Element, Field, SequenceOf, constructed, decode};
use crate::schema::{DIRECTORY_NAME, DNS_NAME, GeneralSubtree, IP_ADDRESS, RFC822_NAME, URI};
use crate::{Certificate, Name, oid};

const PERMITTED: u8 = constructed(0);
const EXCLUDED: u8 = constructed(1);

/// How a certificate violates a CA's name constraints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A name is outside the permitted subtrees.
    NotPermitted,
    /// A name is in an excluded subtree.
    Excluded,
}

impl Certificate<'_> {
    /// Checks all names of a certificate `below` this CA against the CA's name constraints.
    ///
    /// # Errors
    /// The first violation. Constraints that cannot be parsed or compared count as violated.
    pub fn allows(&self, below: &Certificate<'_>, is_leaf: bool) -> Result<(), Violation> {
        let Some(constraints) = self.extension(oid::NAME_CONSTRAINTS) else { return Ok(()) };
        let [permitted, excluded] = subtrees(constraints).ok_or(Violation::NotPermitted)?;
        let common = below.subject.common_names();
        let attributes = |name| (1..).map_while(move |index| below.subject.entry(name, index));
        // OpenSSL's order, which decides the error if several names are in violation.
        let mut names = Vec::new();
        if !below.subject.content().is_empty() {
            names.push((DIRECTORY_NAME, below.subject.der));
        }
        names.extend(attributes(b"emailAddress").map(|name| (RFC822_NAME, name)));
        names.extend(below.alternative_names().map(|name| (name.tag, name.content)));
        // Without a DNS name, the common name identifies the host.
        if is_leaf && !names.iter().any(|(kind, _)| *kind == DNS_NAME) {
            // Servers are verified by its text, and ACLs see its raw bytes.
            let forms = common.iter().map(|name| &**name).chain(attributes(b"CN"));
            names.extend(forms.filter(|name| is_host(name)).map(|name| (DNS_NAME, name)));
        }
        for (kind, name) in names {
            let compare = |bases: &[Element<'_>]| -> Vec<_> {
                let of_kind = bases.iter().filter(|base| base.tag == kind);
                of_kind.map(|base| is_within(kind, name, base.content)).collect()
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

/// The bases of the permitted and of the excluded subtrees. `None` if any part is not understood.
fn subtrees(constraints: &[u8]) -> Option<[Vec<Element<'_>>; 2]> {
    fn bases<const TAG: u8>(der: &[u8]) -> Option<Vec<Element<'_>>> {
        let subtrees: Field<'_, TAG, GeneralSubtree<'_>> = decode(der)?;
        subtrees.checked_items().map(|subtree| Some(subtree?.base)).collect()
    }
    let (mut permitted, mut excluded) = (Vec::new(), Vec::new());
    for field in decode::<SequenceOf<'_, Element<'_>>>(constraints)?.checked_items() {
        match field? {
            Element { tag: PERMITTED, der, .. } => permitted.extend(bases::<PERMITTED>(der)?),
            Element { der, .. } => excluded.extend(bases::<EXCLUDED>(der)?),
        }
    }
    Some([permitted, excluded])
}

/// Whether a common name looks like a host name. A person's name has spaces, or no dot.
fn is_host(name: &[u8]) -> bool {
    name.contains(&b'.') && name.iter().all(|it| it.is_ascii_alphanumeric() || b"-_.*".contains(it))
}

/// Whether a name is in the subtree of `base`. `None` if that cannot be decided.
fn is_within(kind: u8, name: &[u8], base: &[u8]) -> Option<bool> {
    match kind {
        DNS_NAME => {
            let name = name.strip_suffix(b".").unwrap_or(name);
            let is_within =
                base.is_empty() || name.eq_ignore_ascii_case(base) || is_below(name, base);
            // `*.example.com` also matches `secret.example.com`.
            let overlaps = name.strip_prefix(b"*").is_some_and(|domain| is_below(base, domain));
            (is_within || !overlaps).then_some(is_within)
        }
        RFC822_NAME if base.contains(&b'@') => Some(name.eq_ignore_ascii_case(base)),
        RFC822_NAME => Some(is_at(&name[name.iter().rposition(|&byte| byte == b'@')? + 1..], base)),
        URI => {
            let rest = &name[name.windows(3).position(|part| part == b"://")? + 3..];
            let authority = rest.split(|byte| b"/?#".contains(byte)).next()?;
            let host = authority.split(|&byte| byte == b':').next()?;
            (!authority.contains(&b'@')).then(|| is_at(host, base))
        }
        IP_ADDRESS if base.len() != name.len() * 2 => Some(false),
        IP_ADDRESS => {
            let (network, mask) = base.split_at(name.len());
            Some(name.iter().zip(network).zip(mask).all(|((a, b), mask)| (a ^ b) & mask == 0))
        }
        DIRECTORY_NAME => {
            Some(Name::split(name)?.0.canonical().starts_with(&Name::split(base)?.0.canonical()))
        }
        _ => None,
    }
}

/// Whether a host is in a domain, which may start with a dot.
fn is_below(host: &[u8], domain: &[u8]) -> bool {
    let domain = domain.strip_prefix(b".").unwrap_or(domain);
    let dot = host.len().checked_sub(domain.len() + 1);
    dot.is_some_and(|dot| host[dot] == b'.' && host[dot + 1..].eq_ignore_ascii_case(domain))
}

/// For e-mail addresses and URIs, a base is one host or, with a leading dot, all hosts of a domain.
fn is_at(host: &[u8], base: &[u8]) -> bool {
    if base.starts_with(b".") { is_below(host, base) } else { host.eq_ignore_ascii_case(base) }
}
