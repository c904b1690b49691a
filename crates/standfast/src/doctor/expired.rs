//! What has expired in the proxy's files besides its own certificates: their issuers, and revocation lists.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::{Bind, Verify};
use status::proxy::LoadedList;
use x509::{Certificate, RevocationList, blocks};

/// Files of certificates in which the issuer has expired. Those above it do not count: chains keep old
/// cross-signatures on purpose.
pub(super) fn chains<'a>(binds: impl Iterator<Item = &'a Bind>, now: i64) -> Vec<PathBuf> {
    let is_expired = |pem: &[u8]| {
        let all = blocks(pem, "CERTIFICATE");
        let mut chain = all.iter().filter_map(|der| Certificate::parse(der));
        let Some(issuer) = chain.next().map(|own| own.issuer.plain()) else { return false };
        let issuers = chain.filter(|it| it.subject.plain() == issuer);
        issuers.filter_map(|it| x509::seconds(it.not_after)).max().is_some_and(|end| end < now)
    };
    let all = binds.filter_map(|it| it.tls.as_ref()).flat_map(|it| &it.certificates);
    let paths: BTreeSet<_> = all.filter(|it| is_expired(&it.pem)).map(|it| &it.path).collect();
    paths.into_iter().cloned().collect()
}

/// Files of `crl-file` with a list that is newer than those `in_force`. The runtime API may have brought a still newer one.
pub(super) fn unloaded_lists(config: &Config, in_force: &[LoadedList]) -> Vec<PathBuf> {
    let is_new = |list: &LoadedList| {
        let mut known = in_force.iter().filter(|it| it.path == list.path).peekable();
        known.peek().is_some() && known.all(|it| it.issuer != list.issuer || it.since < list.since)
    };
    let lists = proxy::api::revocation_lists(config).into_iter();
    let mut paths: Vec<PathBuf> = lists.filter(is_new).map(|it| it.path).collect();
    paths.dedup();
    paths
}

/// Files of `crl-file` with an expired list that no other one replaces, where that keeps clients or servers out.
pub(super) fn lists<'a>(
    config: &'a Config,
    binds: impl Iterator<Item = &'a Bind>,
    now: i64,
) -> Vec<PathBuf> {
    /// OpenSSL's number, as `crt-ignore-err` has it.
    const LIST_EXPIRED: u32 = 12;
    let is_ignored = |errors: &Vec<u32>| errors.is_empty() || errors.contains(&LIST_EXPIRED);
    let mut files = BTreeMap::new();
    for tls in binds.filter_map(|it| it.tls.as_ref()) {
        if tls.ignored_errors.as_ref().is_some_and(is_ignored) {
            continue;
        }
        for own in tls.certificates.iter().map(|it| it.settings.as_deref()) {
            let verify = own.and_then(|it| it.verify).unwrap_or(tls.verify);
            let file = own.and_then(|it| it.revoked.as_ref()).or(tls.revoked.as_ref());
            files.extend(file.filter(|_| verify != Verify::None).map(|it| (&*it.path, &*it.pem)));
        }
    }
    let servers = config.proxies.iter().filter(|it| !it.disabled).flat_map(|it| &it.servers);
    let verified = servers.filter_map(|it| it.tls.as_ref()).filter(|it| it.verify != Verify::None);
    files.extend(verified.filter_map(|it| it.revoked.as_ref()).map(|it| (&*it.path, &*it.pem)));
    let is_expired = |pem: &[u8]| {
        let all = blocks(pem, "X509 CRL");
        let all = all.iter().filter_map(|der| RevocationList::parse(der));
        let (old, new): (Vec<_>, Vec<_>) =
            all.partition(|it| it.until.and_then(x509::seconds).is_some_and(|end| end < now));
        old.iter().any(|old| !new.iter().any(|new| replaces(new, old)))
    };
    files.into_iter().filter(|(_, pem)| is_expired(pem)).map(|(path, _)| path.into()).collect()
}

/// A list speaks for all certificates that another one spoke for. A delta list does not, nor does one for another part
/// of them or of another key.
fn replaces(new: &RevocationList<'_>, old: &RevocationList<'_>) -> bool {
    !new.is_partial
        && (new.scope.is_none() || new.scope == old.scope)
        && new.key_id.zip(old.key_id).is_none_or(|(new, old)| new == old)
        && new.name.plain() == old.name.plain()
}
