//! Finds expired issuer certificates, trusted CAs and revocation lists in the proxy's files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use control::proxy::LoadedList;
use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::{Bind, PemFile, ServerTls, Verify};
use x509::verify::{certificates, has_signed};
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
    let lists = proxy_admin::api::revocation_lists(config).into_iter();
    let mut paths: Vec<PathBuf> = lists.filter(is_new).map(|it| it.path).collect();
    paths.dedup();
    paths
}

/// OpenSSL's numbers, as `crt-ignore-err` has them.
const NO_LIST: u32 = 3;
const EXPIRED: u32 = 10;
const LIST_EXPIRED: u32 = 12;

/// A `crl-file`, and the files of the authorities that it goes with.
type Files<'a> = (&'a PemFile, [Option<&'a PemFile>; 2]);

/// Those of [`judges`] that have a `crl-file`.
fn in_use<'a>(
    config: &'a Config,
    binds: impl Iterator<Item = &'a Bind>,
    forgives: impl Fn(&ServerTls) -> bool,
) -> impl Iterator<Item = Files<'a>> {
    judges(config, binds, forgives).filter_map(|(lists, trusted)| Some((lists?, trusted)))
}

/// The files by which clients or servers are judged, each set once. A `bind` line that `forgives` does not count.
fn judges<'a>(
    config: &'a Config,
    binds: impl Iterator<Item = &'a Bind>,
    forgives: impl Fn(&ServerTls) -> bool,
) -> impl Iterator<Item = (Option<&'a PemFile>, [Option<&'a PemFile>; 2])> {
    let mut all = BTreeMap::new();
    let mut add = |lists: Option<&'a PemFile>, trusted: [Option<&'a PemFile>; 2]| {
        let paths = trusted.map(|it| it.map(|it| &it.path));
        all.insert((lists.map(|it| &it.path), paths), (lists, trusted));
    };
    for tls in binds.filter_map(|it| it.tls.as_ref()).filter(|it| !forgives(it)) {
        for own in tls.certificates.iter().map(|it| it.settings.as_deref()) {
            if own.and_then(|it| it.verify).unwrap_or(tls.verify) == Verify::None {
                continue;
            }
            let named = own.and_then(|it| it.ca_file.as_ref()).or(tls.ca_file.as_ref());
            let unnamed = own.and_then(|it| it.ca_verify_file.as_ref());
            let lists = own.and_then(|it| it.crl_file.as_ref()).or(tls.crl_file.as_ref());
            add(lists, [named, unnamed.or(tls.ca_verify_file.as_ref())]);
        }
    }
    let servers = config.proxies.iter().filter(|it| !it.disabled).flat_map(|it| &it.servers);
    for tls in servers.filter_map(|it| it.tls_in_use()).filter(|it| it.verify != Verify::None) {
        add(tls.crl_file.as_ref(), [tls.ca_file.as_ref(), None]);
    }
    all.into_values()
}

/// Whether `crt-ignore-err` or `ca-ignore-err` has this error. An empty list is `all`.
fn ignores(errors: Option<&[u32]>, error: u32) -> bool {
    errors.is_some_and(|errors| errors.is_empty() || errors.contains(&error))
}

/// Files of `ca-file` with no authority that lasts beyond two weeks, or a quarter of its life; and when the last one ends.
pub(super) fn authorities<'a>(
    config: &'a Config,
    binds: impl Iterator<Item = &'a Bind>,
    now: i64,
) -> BTreeMap<PathBuf, i64> {
    const SOON: i64 = 14 * 86_400;
    let ending = |trusted: [Option<&PemFile>; 2]| {
        let files = trusted.into_iter().flatten();
        let all: Vec<_> =
            files.clone().flat_map(|it| certificates(it).unwrap_or_default()).collect();
        let times = all.iter().filter_map(|der| Certificate::parse(der));
        let times =
            times.filter_map(|it| x509::seconds(it.not_after).zip(x509::seconds(it.not_before)));
        let (until, from) = times.max()?;
        let path = PathBuf::from(&*files.clone().next()?.path);
        (until - now < ((until - from) / 4).clamp(0, SOON)).then_some((path, until))
    };
    let forgives = |tls: &ServerTls| ignores(tls.ignored_ca_errors.as_deref(), EXPIRED);
    judges(config, binds, forgives).filter_map(|(_, trusted)| ending(trusted)).collect()
}

/// The certificates of the authorities and all lists, in DER. Lists count in `ca-file` too.
fn contents((lists, trusted): Files<'_>) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let trusted = trusted.into_iter().flatten();
    let authorities = trusted.clone().flat_map(|it| certificates(it).unwrap_or_default());
    let authorities = authorities.map(|it| it.to_vec());
    (authorities.collect(), trusted.chain([lists]).flat_map(|it| blocks(it, "X509 CRL")).collect())
}

/// Files of `crl-file` with an expired list that no other one replaces, where that keeps clients or servers out.
pub(super) fn lists<'a>(
    config: &'a Config,
    binds: impl Iterator<Item = &'a Bind>,
    now: i64,
) -> Vec<PathBuf> {
    let is_expired = |files: &Files<'_>| {
        let (authorities, all) = contents(*files);
        let authorities: Vec<_> =
            authorities.iter().filter_map(|der| Certificate::parse(der)).collect();
        let all = all.iter().filter_map(|der| Some((RevocationList::parse(der)?, der)));
        let (old, new): (Vec<_>, Vec<_>) =
            all.partition(|(it, _)| it.until.and_then(x509::seconds).is_some_and(|end| end < now));
        old.iter().any(|(old, der)| {
            !new.iter().any(|(new, _)| replaces(new, old)) && !is_retired(old, der, &authorities)
        })
    };
    let forgives = |tls: &ServerTls| ignores(tls.ignored_errors.as_deref(), LIST_EXPIRED);
    let files = in_use(config, binds, forgives).filter(is_expired);
    let mut paths: Vec<PathBuf> = files.map(|(lists, _)| (*lists.path).into()).collect();
    paths.dedup();
    paths
}

/// A root of its name is trusted, but not with the key that has signed it. Of an intermediate nobody can tell: the other
/// side may bring the former certificate along.
fn is_retired(list: &RevocationList<'_>, der: &[u8], authorities: &[Certificate<'_>]) -> bool {
    let name = list.name.plain();
    let mut named = authorities.iter().filter(|it| it.subject.plain() == name).peekable();
    named.peek().is_some() && named.all(|it| it.issuer.plain() == name && !has_signed(it, der))
}

/// Files of `crl-file`, each with the names of the authorities of which it has no list.
pub(super) fn missing_lists<'a>(
    config: &'a Config,
    binds: impl Iterator<Item = &'a Bind>,
    now: i64,
) -> BTreeMap<PathBuf, BTreeSet<String>> {
    let forgives = |tls: &ServerTls| {
        [&tls.ignored_errors, &tls.ignored_ca_errors]
            .iter()
            .any(|it| ignores(it.as_deref(), NO_LIST))
    };
    let mut missing = BTreeMap::<_, BTreeSet<_>>::new();
    for files in in_use(config, binds, forgives) {
        let (authorities, all) = contents(files);
        let all = all.iter().filter_map(|der| Some((RevocationList::parse(der)?, der)));
        let whole: Vec<_> = all.filter(|(list, _)| !list.is_partial).collect();
        let authorities = authorities.iter().filter_map(|der| Certificate::parse(der));
        for it in authorities.filter(Certificate::may_sign) {
            let name = it.subject.plain();
            let has_list =
                whole.iter().any(|(list, der)| list.name.plain() == name && has_signed(&it, der));
            if !has_list && x509::seconds(it.not_after).is_some_and(|end| now <= end) {
                missing.entry((*files.0.path).into()).or_default().insert(it.subject.spaced());
            }
        }
    }
    missing
}

/// A list speaks for all certificates that another one spoke for. A delta list does not, nor does one for another part
/// of them or of another key.
fn replaces(new: &RevocationList<'_>, old: &RevocationList<'_>) -> bool {
    !new.is_partial
        && (new.scope.is_none() || new.scope == old.scope)
        && new.key_id.zip(old.key_id).is_none_or(|(new, old)| new == old)
        && new.name.plain() == old.name.plain()
}
