//! Finds expired issuer certificates, trusted CAs and revocation lists in the proxy's files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use control::proxy::LoadedList;
use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::{Bind, PemFile, ServerTls, Verify};
use x509::verify::{certificates, has_signed};
use x509::{Certificate, RevocationList, blocks};

/// The certificate files whose direct issuer has expired. Higher issuers do not count: chains keep old cross-signatures
/// on purpose.
pub(super) fn chains<'a>(binds: impl Iterator<Item = &'a Bind>, now: i64) -> Vec<PathBuf> {
    let is_expired = |pem: &[u8]| {
        let all = blocks(pem, "CERTIFICATE");
        let mut chain = all.iter().filter_map(|der| Certificate::parse(der));
        let Some(issuer) = chain.next().map(|own| own.issuer.canonical()) else { return false };
        let issuers = chain.filter(|it| it.subject.canonical() == issuer);
        issuers.filter_map(|it| x509::seconds(it.not_after)).max().is_some_and(|end| end < now)
    };
    let all = binds.filter_map(|it| it.tls.as_ref()).flat_map(|it| &it.certificates);
    let paths: BTreeSet<_> = all.filter(|it| is_expired(&it.pem)).map(|it| &it.path).collect();
    paths.into_iter().cloned().collect()
}

/// The `crl-file`s with a CRL that is newer than the `active` ones. The runtime API may have installed an even newer
/// one.
pub(super) fn unloaded_lists(config: &Config, active: &[LoadedList]) -> Vec<PathBuf> {
    let is_new = |list: &LoadedList| {
        let mut known = active.iter().filter(|it| it.path == list.path).peekable();
        known.peek().is_some() && known.all(|it| it.issuer != list.issuer || it.since < list.since)
    };
    let lists = proxy_admin::api::revocation_lists(config).into_iter();
    let mut paths: Vec<PathBuf> = lists.filter(is_new).map(|it| it.path).collect();
    paths.dedup();
    paths
}

/// OpenSSL's verification error codes, as in `crt-ignore-err`.
const UNABLE_TO_GET_CRL: u32 = 3;
const CERT_HAS_EXPIRED: u32 = 10;
const CRL_HAS_EXPIRED: u32 = 12;

/// A `crl-file`, and the CA files that are used with it.
type Files<'a> = (&'a PemFile, [Option<&'a PemFile>; 2]);

/// Those of [`verification_files`] that have a `crl-file`.
fn with_crl_file<'a>(
    config: &'a Config,
    binds: impl Iterator<Item = &'a Bind>,
    ignores_error: impl Fn(&ServerTls) -> bool,
) -> impl Iterator<Item = Files<'a>> {
    verification_files(config, binds, ignores_error)
        .filter_map(|(lists, trusted)| Some((lists?, trusted)))
}

/// The distinct sets of files with which clients or servers are verified. `bind` lines for which `ignores_error` is
/// true are skipped.
fn verification_files<'a>(
    config: &'a Config,
    binds: impl Iterator<Item = &'a Bind>,
    ignores_error: impl Fn(&ServerTls) -> bool,
) -> impl Iterator<Item = (Option<&'a PemFile>, [Option<&'a PemFile>; 2])> {
    let mut all = BTreeMap::new();
    let mut add = |lists: Option<&'a PemFile>, trusted: [Option<&'a PemFile>; 2]| {
        let paths = trusted.map(|it| it.map(|it| &it.path));
        all.insert((lists.map(|it| &it.path), paths), (lists, trusted));
    };
    for tls in binds.filter_map(|it| it.tls.as_ref()).filter(|it| !ignores_error(it)) {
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

/// The `ca-file`s whose last CA expires within two weeks or a quarter of its lifetime, whichever is shorter, each with
/// that expiry.
pub(super) fn expiring_cas<'a>(
    config: &'a Config,
    binds: impl Iterator<Item = &'a Bind>,
    now: i64,
) -> BTreeMap<PathBuf, i64> {
    const SOON: i64 = 14 * 86_400;
    let expiring = |trusted: [Option<&PemFile>; 2]| {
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
    let ignores_error =
        |tls: &ServerTls| ignores(tls.ignored_ca_errors.as_deref(), CERT_HAS_EXPIRED);
    verification_files(config, binds, ignores_error)
        .filter_map(|(_, trusted)| expiring(trusted))
        .collect()
}

/// The CA certificates and all CRLs, in DER. CRLs in a `ca-file` count too.
fn contents((lists, trusted): Files<'_>) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let trusted = trusted.into_iter().flatten();
    let cas = trusted.clone().flat_map(|it| certificates(it).unwrap_or_default());
    let cas = cas.map(|it| it.to_vec());
    (cas.collect(), trusted.chain([lists]).flat_map(|it| blocks(it, "X509 CRL")).collect())
}

/// The `crl-file`s with an expired CRL that no other CRL replaces, if that makes verification fail.
pub(super) fn lists<'a>(
    config: &'a Config,
    binds: impl Iterator<Item = &'a Bind>,
    now: i64,
) -> Vec<PathBuf> {
    let is_expired = |files: &Files<'_>| {
        let (cas, all) = contents(*files);
        let cas: Vec<_> = cas.iter().filter_map(|der| Certificate::parse(der)).collect();
        let all = all.iter().filter_map(|der| Some((RevocationList::parse(der)?, der)));
        let (old, new): (Vec<_>, Vec<_>) =
            all.partition(|(it, _)| it.until.and_then(x509::seconds).is_some_and(|end| end < now));
        old.iter().any(|(old, der)| {
            !new.iter().any(|(new, _)| replaces(new, old)) && !is_retired(old, der, &cas)
        })
    };
    let ignores_error = |tls: &ServerTls| ignores(tls.ignored_errors.as_deref(), CRL_HAS_EXPIRED);
    let files = with_crl_file(config, binds, ignores_error).filter(is_expired);
    let mut paths: Vec<PathBuf> = files.map(|(lists, _)| (*lists.path).into()).collect();
    paths.dedup();
    paths
}

/// Whether a root CA with the CRL's issuer name is trusted, but not with the key that signed the CRL. This cannot be
/// decided for an intermediate CA, because the peer may send its former certificate.
fn is_retired(list: &RevocationList<'_>, der: &[u8], cas: &[Certificate<'_>]) -> bool {
    let name = list.name.canonical();
    let mut named = cas.iter().filter(|it| it.subject.canonical() == name).peekable();
    named.peek().is_some() && named.all(|it| it.issuer.canonical() == name && !has_signed(it, der))
}

/// The `crl-file`s, each with the names of the CAs for which it has no CRL.
pub(super) fn missing_lists<'a>(
    config: &'a Config,
    binds: impl Iterator<Item = &'a Bind>,
    now: i64,
) -> BTreeMap<PathBuf, BTreeSet<String>> {
    let ignores_error = |tls: &ServerTls| {
        [&tls.ignored_errors, &tls.ignored_ca_errors]
            .iter()
            .any(|it| ignores(it.as_deref(), UNABLE_TO_GET_CRL))
    };
    let mut missing = BTreeMap::<_, BTreeSet<_>>::new();
    for files in with_crl_file(config, binds, ignores_error) {
        let (cas, all) = contents(files);
        let all = all.iter().filter_map(|der| Some((RevocationList::parse(der)?, der)));
        let complete: Vec<_> = all.filter(|(list, _)| !list.is_partial).collect();
        let cas = cas.iter().filter_map(|der| Certificate::parse(der));
        for it in cas.filter(Certificate::may_sign) {
            let name = it.subject.canonical();
            let has_list = complete
                .iter()
                .any(|(list, der)| list.name.canonical() == name && has_signed(&it, der));
            if !has_list && x509::seconds(it.not_after).is_some_and(|end| now <= end) {
                missing.entry((*files.0.path).into()).or_default().insert(it.subject.spaced());
            }
        }
    }
    missing
}

/// Whether a CRL covers all certificates that an older one covered. A delta CRL does not, nor does one with another
/// scope or key.
fn replaces(new: &RevocationList<'_>, old: &RevocationList<'_>) -> bool {
    !new.is_partial
        && (new.scope.is_none() || new.scope == old.scope)
        && new.key_id.zip(old.key_id).is_none_or(|(new, old)| new == old)
        && new.name.canonical() == old.name.canonical()
}
