//! Verifies a peer's certificate chain, and reports failures with OpenSSL's error numbers.
//!
//! This module validates the chain, and the library checks each signature. The library's own verifier treats every
//! certificate in `ca-file` as a bare key: it ignores its dates, path length and purposes, and those of a root
//! above it. It also rejects what `openssl x509 -req` and `openssl ca -gencrl` still produce: version 1
//! certificates, CA certificates used by hosts, critical policies, and some revocation list versions.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, LazyLock};

use aws_lc_rs::signature::{
    RSA_PKCS1_1024_8192_SHA1_FOR_LEGACY_USE_ONLY as SHA1, UnparsedPublicKey,
};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::der::{Oid, Sequence, decode};
use crate::schema::TrustSettings;
use crate::signed::algorithm_oid;
use crate::{
    Certificate, Coverage, Purpose, RevocationList, Signed, Violation, ocsp, oid, seconds,
};

/// The signatures that the library can check.
static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms
});

/// Numbers of OpenSSL's `X509_V_ERR_…`.
const UNSPECIFIED: u32 = 1;
/// A trusted intermediate has signed, whose own issuer is not among the authorities.
const NO_ROOT: u32 = 2;
const NO_LIST: u32 = 3;
const BAD_SIGNATURE: u32 = 7;
const BAD_LIST: u32 = 8;
const NOT_YET_VALID: u32 = 9;
const EXPIRED: u32 = 10;
const LIST_EXPIRED: u32 = 12;
const SELF_SIGNED: u32 = 18;
const SELF_SIGNED_IN_CHAIN: u32 = 19;
const NO_ISSUER: u32 = 20;
const LEAF_UNVERIFIED: u32 = 21;
const REVOKED: u32 = 23;
const PATH_TOO_LONG: u32 = 25;
const OTHER_PURPOSE: u32 = 26;
const REJECTED: u32 = 28;
const NOT_UNDERSTOOD: u32 = 34;
const NAME_NOT_PERMITTED: u32 = 47;
const NAME_EXCLUDED: u32 = 48;

/// No chain has more authorities.
const DEEPEST: usize = 8;
/// The search for a chain checks so many signatures at most.
const CHECKS: usize = 100;
/// A signature by a key that the other side has sent counts as so many: it may have chosen a slow one.
const FOREIGN: usize = 5;

/// Authorities, and what they do not stand for any more.
#[derive(Debug)]
pub struct Judge {
    authorities: Vec<CertificateDer<'static>>,
    /// Those whose marks do not let them vouch for the purpose.
    rejected: Vec<CertificateDer<'static>>,
    /// Those whose marks let them: they need no root.
    marked: Vec<CertificateDer<'static>>,
    /// Those that may sign, by their plain names.
    signers: HashMap<Vec<u8>, Vec<Signer>>,
    /// `None`: there is no `crl-file`, and nobody asks.
    lists: Option<Vec<List>>,
    /// A chain must not end with an intermediate.
    needs_root: bool,
}

#[derive(Debug)]
struct Signer {
    /// Among the authorities.
    place: usize,
    /// Chains end with it: no other one has signed it.
    is_root: bool,
}

/// The search for the best chain from a certificate to a root.
struct Search<'a> {
    judge: &'a Judge,
    /// What came with the certificate.
    sent: Vec<Certificate<'a>>,
    purpose: Purpose,
    now: i64,
    /// From the certificate upwards. `true`: that one stands in `ca-file`.
    chain: Vec<(Certificate<'a>, bool)>,
    /// What is left of [`CHECKS`].
    checks: usize,
    /// What is wrong with the best one until now.
    best: Option<Vec<Flaw>>,
    /// The root of that one.
    root: Option<Certificate<'a>>,
}

/// A revocation list.
#[derive(Debug)]
struct List {
    signer: ListSigner,
    /// The plain name.
    issuer: Vec<u8>,
    until: Option<i64>,
    serials: HashSet<Vec<u8>>,
    /// See [`RevocationList`].
    is_partial: bool,
    scope: Option<Vec<u8>>,
    key_id: Option<Vec<u8>>,
}

impl List {
    /// It says that another key than this one has signed it, and its signature does not say otherwise.
    fn disowns(&self, by: &Certificate<'_>) -> bool {
        let ListSigner::Unknown(der) = &self.signer else { return false };
        self.key_id.as_deref().zip(by.key_id()).is_some_and(|(named, own)| named != own)
            && !has_signed(by, der)
    }
}

/// Who has signed a list. Its name does not tell: anybody can take one, and an authority keeps it with a new key.
#[derive(Debug)]
enum ListSigner {
    /// The one in `ca-file` with this key.
    Known(Vec<u8>),
    /// Nobody there. Here is the list itself: the other side may send who has.
    Unknown(Vec<u8>),
}

fn now_of(now: UnixTime) -> i64 {
    i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
}

impl Judge {
    /// From `ca-file` and `crl-file`.
    ///
    /// # Errors
    /// One of them cannot be used; the text says why.
    pub fn new(trusted: &[u8], revoked: Option<&[u8]>, purpose: Purpose) -> Result<Self, String> {
        let mut all = with_trust_marks(trusted)?;
        // Of two copies OpenSSL keeps the first: one that is rejected may stand before a list that has it too.
        let mut refused = Vec::new();
        all.retain(|it| {
            let is_trusted = is_trusted_for(it, purpose);
            refused.extend((!is_trusted).then(|| bare(it)));
            !is_trusted || !refused.contains(&bare(it))
        });
        let [authorities, rejected] = [true, false].map(|trusted| {
            all.iter()
                .filter(|it| is_trusted_for(it, purpose) == trusted)
                .map(bare)
                .collect::<Vec<_>>()
        });
        let marked =
            all.iter().filter(|it| bare(it).len() < it.len() && is_trusted_for(it, purpose));
        let marked = marked.map(bare).collect();
        listed(trusted)?;
        let lists = revoked.map(|revoked| lists([revoked, trusted], &authorities)).transpose()?;
        let signers = signers(&authorities, &rejected);
        Ok(Self { authorities, rejected, marked, signers, lists, needs_root: true })
    }

    /// Lets chains end with any of the authorities, whoever has signed that one.
    #[must_use]
    pub fn with_partial_chains(mut self) -> Self {
        for signer in self.signers.values_mut().flatten() {
            signer.is_root = true;
        }
        self.needs_root = false;
        self
    }

    /// It stands in `ca-file` itself.
    fn knows(&self, der: &[u8]) -> bool {
        self.authorities.iter().any(|known| **known == *der)
    }

    /// `ca-file` marks this authority as rejected, in this or another certificate for its name and key.
    fn rejects(&self, it: &Certificate<'_>) -> bool {
        let mut all = self.rejected.iter().filter_map(|der| Certificate::parse(der));
        all.any(|bad| bad.key_bits == it.key_bits && bad.subject.plain() == it.subject.plain())
    }

    /// The chain ends with an intermediate whose issuer `ca-file` lacks. That may be a public one, which came with the
    /// site's own chain. The issuer's name is enough: a root may have signed in a way that the library cannot check.
    fn lacks_root(&self, chain: &[&Certificate<'_>]) -> bool {
        let [_, .., last] = chain else { return false };
        let mut marked = self.marked.iter().filter_map(|der| Certificate::parse(der));
        !self.signers.contains_key(&last.issuer.plain())
            && !marked.any(|good| chain.iter().any(|it| it.signed.content == good.signed.content))
    }

    /// Everything that is wrong with a certificate and its authorities: some of it may be ignored, and the rest counts
    /// all the same. It is good if good authorities lead from it to a root in `ca-file`, or it stands there without them.
    pub fn flaws(
        &self,
        der: &[u8],
        sent: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Vec<Flaw> {
        let Some(leaf) = Certificate::parse(der) else {
            return vec![Flaw { depth: 0, number: UNSPECIFIED }];
        };
        let mut search = self.search((der, &leaf), sent, purpose, now);
        search.best.take().unwrap_or_else(|| {
            let is_whole = search.sent.last().is_some_and(is_self_issued);
            let number = if is_whole { SELF_SIGNED_IN_CHAIN } else { NO_ISSUER };
            let (first, issuer) = match self.issuer(&leaf, sent) {
                Ok(issuer) => (Flaw { depth: search.sent.len().max(1), number }, Some(issuer)),
                Err(number) => (Flaw { depth: 0, number }, None),
            };
            let revoked = self.revoked(&leaf, issuer.as_ref().as_slice(), search.now);
            let revoked = revoked.map(|number| Flaw { depth: 0, number });
            // OpenSSL tells both, and who ignores only one of them lets no stranger in.
            let second = (first == Flaw { depth: 0, number: NO_ISSUER })
                .then_some(Flaw { number: LEAF_UNVERIFIED, ..first });
            [first].into_iter().chain(second).chain(search.flaws()).chain(revoked).collect()
        })
    }

    /// The name of the root to which a certificate and those that came with it lead, in DER.
    pub fn root(&self, chain: &[Vec<u8>], purpose: Purpose, now: UnixTime) -> Option<Vec<u8>> {
        let (der, sent) = chain.split_first()?;
        let leaf = Certificate::parse(der)?;
        Some(self.search((der, &leaf), sent, purpose, now).root?.subject.der.to_vec())
    }

    /// Looks for the best chain from a certificate to a root.
    fn search<'a>(
        &'a self,
        (der, leaf): (&[u8], &Certificate<'a>),
        sent: &'a [impl AsRef<[u8]>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Search<'a> {
        let mut search = Search {
            judge: self,
            sent: sent.iter().filter_map(|it| Certificate::parse(it.as_ref())).collect(),
            purpose,
            now: now_of(now),
            chain: vec![(leaf.clone(), false)],
            checks: CHECKS,
            best: None,
            root: None,
        };
        let is_known = self.knows(der);
        if !(is_known && is_self_issued(leaf)) {
            search.climb();
        }
        if is_known && search.best.is_none() {
            search.reach_root();
        }
        search
    }

    /// Looks for who has signed a certificate, among the authorities and the `others` that came with it.
    fn issuer<'a>(
        &'a self,
        leaf: &Certificate<'_>,
        others: &'a [CertificateDer<'_>],
    ) -> Result<Certificate<'a>, u32> {
        if is_self_issued(leaf) && is_signed(&leaf.signed, leaf) {
            return Err(SELF_SIGNED);
        }
        let (mut found, name) = (Err(NO_ISSUER), leaf.issuer.plain());
        for issuer in self.all(others).filter(|it| it.subject.plain() == name && it.may_sign()) {
            if is_signed(&leaf.signed, &issuer) {
                return Ok(issuer);
            }
            found = Err(BAD_SIGNATURE);
        }
        found
    }

    /// Whose certificates may stand in a chain: of the `others` no more than a search would check.
    fn all<'a>(
        &'a self,
        others: &'a [CertificateDer<'_>],
    ) -> impl Iterator<Item = Certificate<'a>> {
        let others = others.iter().take(CHECKS / FOREIGN).map(|it| &**it);
        others.chain(self.authorities.iter().map(|it| &**it)).filter_map(Certificate::parse)
    }

    /// What the lists of its issuer say against a certificate. `above`: the chain goes on with these.
    fn revoked(&self, it: &Certificate<'_>, above: &[&Certificate<'_>], now: i64) -> Option<u32> {
        let (all, name) = (self.lists.as_ref()?, it.issuer.plain());
        // An issuer that has signed its own other key stands there twice, and may sign lists with either.
        let issuers: Vec<_> = above.iter().take_while(|by| by.subject.plain() == name).collect();
        let may_be_his = |list: &&List| match &list.signer {
            ListSigner::Known(key) => {
                issuers.is_empty() || issuers.iter().any(|by| by.key_bits == key)
            }
            ListSigner::Unknown(_) => true,
        };
        let lists = all.iter().filter(|list| list.issuer == name).filter(may_be_his);
        // With a new key an authority may use its numbers again.
        let is_his = |list: &List| {
            issuers.is_empty()
                || it.issuer_key_id().is_some_and(|id| list.key_id.as_deref() == Some(id))
                || issuers.iter().any(|by| !list.disowns(by))
        };
        if lists.clone().any(|list| list.serials.contains(it.serial) && is_his(list)) {
            return Some(REVOKED);
        }
        if above.is_empty() && is_self_issued(it) {
            // Nobody else speaks of a root.
            return None;
        }
        let is_for_it = |list: &&List| {
            list.scope.as_ref().is_none_or(|scope| it.coverage(scope) == Coverage::Complete)
        };
        let mut flaw = NO_LIST;
        for list in lists.filter(|list| !list.is_partial).filter(is_for_it) {
            let is_forged = match &list.signer {
                ListSigner::Known(_) => false,
                ListSigner::Unknown(der) => !issuers.iter().any(|by| has_signed(by, der)),
            };
            match (is_forged, list.until.is_some_and(|until| until < now)) {
                (false, false) => return None,
                (false, true) => flaw = LIST_EXPIRED,
                (true, _) if flaw == NO_LIST => flaw = BAD_LIST,
                (true, _) => {}
            }
        }
        Some(flaw)
    }
}

/// The revocation lists of `crl-file` and of `ca-file`: OpenSSL keeps them together.
fn lists(files: [&[u8]; 2], authorities: &[CertificateDer<'_>]) -> Result<Vec<List>, String> {
    let read = |pem| CertificateRevocationListDer::pem_slice_iter(pem);
    // A download that failed. With certificates in it HAProxy starts, and lets nobody in.
    if read(files[0]).next().is_none() && certificates(files[0]).is_err() {
        return Err("crl-file: contains no revocation list".to_owned());
    }
    let authorities = authorities.iter().filter_map(|it| Certificate::parse(it));
    let authorities: Vec<_> = authorities.map(|it| (it.subject.plain(), it)).collect();
    let lists = files.into_iter().flat_map(read).map(|der| {
        // The error has the bytes of the line, which may be a whole key.
        let der = der.map_err(|_| "crl-file: a PEM block is damaged or incomplete")?;
        let list =
            RevocationList::parse(&der).ok_or("crl-file: a revocation list cannot be parsed")?;
        let issuer = list.name.plain();
        let by = authorities.iter().find(|(name, it)| *name == issuer && has_signed(it, &der));
        Ok(List {
            signer: match by {
                Some((_, it)) => ListSigner::Known(it.key_bits.to_vec()),
                None => ListSigner::Unknown(der.to_vec()),
            },
            issuer,
            until: list.until.and_then(seconds),
            serials: list.revoked().map(|(serial, _)| serial.to_vec()).collect(),
            is_partial: list.is_partial,
            scope: list.scope.map(<[u8]>::to_vec),
            key_id: list.key_id.map(<[u8]>::to_vec),
        })
    });
    lists.collect()
}

/// Those of `ca-file` that may sign, by their names. One that a `rejected` authority has signed is no root.
fn signers(
    authorities: &[CertificateDer<'_>],
    rejected: &[CertificateDer<'_>],
) -> HashMap<Vec<u8>, Vec<Signer>> {
    let rejected: Vec<_> = rejected.iter().filter_map(|der| Certificate::parse(der)).collect();
    let all = authorities.iter().enumerate();
    let all = all.filter_map(|(place, der)| Some((place, Certificate::parse(der)?)));
    let all: Vec<_> = all.filter(|(_, it)| it.may_sign()).collect();
    let names: Vec<_> = all.iter().map(|(_, it)| it.subject.plain()).collect();
    let mut signers = HashMap::<_, Vec<_>>::new();
    for ((place, it), own) in all.iter().zip(&names) {
        let issuer = it.issuer.plain();
        let others =
            all.iter().zip(&names).filter(|((other, _), name)| other != place && **name == issuer);
        let rejected = rejected.iter().filter(|by| by.subject.plain() == issuer);
        let mut others = others.map(|((_, by), _)| by).chain(rejected).peekable();
        // One that has its issuer's name may be signed by another key of that issuer.
        let is_root = others.peek().is_none()
            || *own == issuer && is_signed(&it.signed, it)
            || !others.any(|by| is_signed(&it.signed, by));
        signers.entry(own.clone()).or_default().push(Signer { place: *place, is_root });
    }
    signers
}

impl Search<'_> {
    /// Tries everybody who may have signed the last one of the chain, those of `ca-file` first.
    fn climb(&mut self) {
        let Some((last, _)) = self.chain.last().filter(|_| self.chain.len() <= DEEPEST) else {
            return;
        };
        let (judge, signed, name) = (self.judge, last.signed, last.issuer.plain());
        let known = judge.signers.get(&name).into_iter().flatten().filter_map(|signer| {
            Some((Certificate::parse(&judge.authorities[signer.place])?, Some(signer)))
        });
        let sent = self.sent.iter().filter(|it| {
            it.subject.plain() == name
                && it.version >= 3
                && it.authority().is_some()
                && it.may_sign()
        });
        let sent: Vec<_> = sent.map(|it| (it.clone(), None)).collect();
        for (issuer, signer) in known.chain(sent) {
            if self.chain.iter().any(|(it, _)| it.signed.content == issuer.signed.content) {
                continue;
            }
            let cost = if signer.is_some() { 1 } else { FOREIGN };
            if self.checks < cost || self.best.as_ref().is_some_and(Vec::is_empty) {
                return;
            }
            self.checks -= cost;
            if is_signed(&signed, &issuer) {
                self.chain.push((issuer, signer.is_some()));
                match signer {
                    Some(Signer { is_root: true, .. }) => self.reach_root(),
                    _ => self.climb(),
                }
                self.chain.pop();
            }
        }
    }

    /// The chain is whole.
    fn reach_root(&mut self) {
        let mut flaws = self.flaws();
        let chain: Vec<_> = self.chain.iter().map(|(it, _)| it).collect();
        if self.judge.needs_root && self.judge.lacks_root(&chain) {
            flaws.insert(0, Flaw { depth: chain.len() - 1, number: NO_ROOT });
        }
        for (depth, it) in chain.iter().enumerate() {
            let revoked = self.judge.revoked(it, &chain[depth + 1..], self.now);
            flaws.extend(revoked.map(|number| Flaw { depth, number }));
        }
        if self.best.as_ref().is_none_or(|best| flaws.len() < best.len()) {
            self.best = Some(flaws);
            self.root = self.chain.last().map(|(it, _)| it.clone());
        }
    }

    /// What is wrong with the certificates of the chain, whose signatures are good.
    fn flaws(&self) -> Vec<Flaw> {
        let mut flaws = Vec::new();
        for (depth, (it, is_known)) in self.chain.iter().enumerate() {
            // An authority's certificate for its own new key is no further link.
            let below = self.chain[..depth].iter().map(|(it, _)| it).enumerate();
            let below = below.filter(|(depth, it)| *depth == 0 || !is_self_issued(it));
            let between = below.clone().count().saturating_sub(1);
            let numbers = [
                dated(it, self.now).err(),
                (!is_known && !it.extensions.critical().all(is_understood))
                    .then_some(NOT_UNDERSTOOD),
                (!it.is_for(self.purpose) || depth == 0 && !it.has_key_for(self.purpose))
                    .then_some(OTHER_PURPOSE),
                (depth > 0 && !is_known && self.judge.rejects(it)).then_some(REJECTED),
                it.authority().is_some_and(|most| most < between).then_some(PATH_TOO_LONG),
            ];
            flaws.extend(numbers.into_iter().flatten().map(|number| Flaw { depth, number }));
            flaws.extend(below.filter_map(|(depth, below)| {
                let number = match it.allows(below, depth == 0).err()? {
                    Violation::NotPermitted => NAME_NOT_PERMITTED,
                    Violation::Excluded => NAME_EXCLUDED,
                };
                Some(Flaw { depth, number })
            }));
        }
        flaws
    }
}

/// Something that is wrong with a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flaw {
    /// 0: with the other side's own one; 1: with its issuer's; and so on.
    pub depth: usize,
    /// OpenSSL's number.
    pub number: u32,
}

impl Flaw {
    /// The issuer that the certificate names has not signed it.
    pub fn is_forgery(&self) -> bool {
        self.number == BAD_SIGNATURE
    }

    /// Sorts flaws as OpenSSL finds them: it goes along the chain once for each kind, upwards or downwards.
    pub fn turn(&self) -> (u8, usize) {
        let (upwards, downwards) = (self.depth, usize::MAX - self.depth);
        match self.number {
            NOT_UNDERSTOOD | OTHER_PURPOSE | PATH_TOO_LONG => (1, upwards),
            NO_LIST | BAD_LIST | LIST_EXPIRED | REVOKED => (2, upwards),
            BAD_SIGNATURE | LEAF_UNVERIFIED | NOT_YET_VALID | EXPIRED => (3, downwards),
            NAME_NOT_PERMITTED | NAME_EXCLUDED => (4, downwards),
            _ => (0, upwards),
        }
    }
}

/// An extension that may be critical: key usages, alternative names, basic constraints, constraints of names, where
/// lists are; and those of policies, which HAProxy does not ask for.
fn is_understood(extension: &[u8]) -> bool {
    matches!(
        extension,
        oid::KEY_USAGE
            | oid::EXTENDED_KEY_USAGE
            | oid::NETSCAPE_CERT_TYPE
            | oid::SUBJECT_ALT_NAME
            | oid::BASIC_CONSTRAINTS
            | oid::NAME_CONSTRAINTS
            | oid::CRL_DISTRIBUTION_POINTS
            | oid::CERTIFICATE_POLICIES
            | oid::POLICY_MAPPINGS
            | oid::POLICY_CONSTRAINTS
            | oid::INHIBIT_ANY_POLICY
    )
}

fn is_self_issued(it: &Certificate<'_>) -> bool {
    it.is_self_issued()
}

/// Whether a certificate is of this time.
fn dated(it: &Certificate<'_>, now: i64) -> Result<(), u32> {
    match (seconds(it.not_before), seconds(it.not_after)) {
        (Some(from), Some(_)) if now < from => Err(NOT_YET_VALID),
        (Some(_), Some(until)) if now <= until => Ok(()),
        _ => Err(EXPIRED),
    }
}

/// Whether the owner of that certificate has signed this.
fn is_signed(signed: &Signed<'_>, by: &Certificate<'_>) -> bool {
    ALGORITHMS.all.iter().any(|algorithm| {
        algorithm.public_key_alg_id().as_ref() == by.key_algorithm
            && signed.has_algorithm(algorithm.signature_alg_id().as_ref())
            && algorithm.verify_signature(by.key_bits, signed.content, signed.signature).is_ok()
    })
}

/// Whether the owner of that certificate has signed this revocation list, OCSP response or certificate. Some still do
/// so with SHA-1.
pub fn has_signed(by: &Certificate<'_>, list: &[u8]) -> bool {
    let Some(signed) = Signed::parse(list) else { return false };
    let is_old = algorithm_oid(signed.algorithm) == Some(oid::RSA_SHA1);
    let old =
        || UnparsedPublicKey::new(&SHA1, by.key_bits).verify(signed.content, signed.signature);
    is_signed(&signed, by) || is_old && old().is_ok()
}

/// Whether an OCSP response comes from this authority, or from a responder that it has certified for that.
pub fn has_answered(
    issuer: &Certificate<'_>,
    response: &ocsp::Response<'_>,
    now: UnixTime,
) -> bool {
    let now = now_of(now);
    let is_delegate = |it: &Certificate<'_>| {
        seconds(it.not_after).is_some_and(|end| now <= end) && is_signed(&it.signed, issuer)
    };
    has_signed(issuer, response.signed)
        || response.delegates().any(|it| is_delegate(&it) && has_signed(&it, response.signed))
}

/// What a client or a server signs during the handshake, so that its certificate is its own.
///
/// # Errors
/// The signature is not good.
pub fn handshake(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    tls13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    let known = &ALGORITHMS;
    let is_unread = ParsedCertificate::try_from(certificate).is_err();
    let Some(old) = is_unread.then(|| Certificate::parse(certificate)).flatten() else {
        return match tls13 {
            true => rustls::crypto::verify_tls13_signature(message, certificate, signed, known),
            false => rustls::crypto::verify_tls12_signature(message, certificate, signed, known),
        };
    };
    let is_allowed = !tls13
        || !matches!(
            signed.scheme,
            SignatureScheme::RSA_PKCS1_SHA256
                | SignatureScheme::RSA_PKCS1_SHA384
                | SignatureScheme::RSA_PKCS1_SHA512
        );
    let algorithms = known.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    let good = algorithms.flat_map(|(_, algorithms)| *algorithms).any(|algorithm| {
        algorithm.public_key_alg_id().as_ref() == old.key_algorithm
            && algorithm.verify_signature(old.key_bits, message, signed.signature()).is_ok()
    });
    match is_allowed && good {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(Error::InvalidCertificate(CertificateError::BadSignature)),
    }
}

/// The library's error for a number: it says which alert the other side gets.
pub fn error(number: u32) -> Error {
    let other = |text: &str| {
        CertificateError::Other(rustls::OtherError(Arc::new(std::io::Error::other(text))))
    };
    Error::InvalidCertificate(match number {
        EXPIRED => CertificateError::Expired,
        NOT_YET_VALID => CertificateError::NotValidYet,
        BAD_SIGNATURE | BAD_LIST => CertificateError::BadSignature,
        REVOKED => CertificateError::Revoked,
        LIST_EXPIRED => CertificateError::ExpiredRevocationList,
        NO_LIST => CertificateError::UnknownRevocationStatus,
        OTHER_PURPOSE => CertificateError::InvalidPurpose,
        NOT_UNDERSTOOD => CertificateError::UnhandledCriticalExtension,
        REJECTED => other("was issued by a CA that ca-file marks as rejected"),
        PATH_TOO_LONG => other("has a longer chain than a CA allows"),
        NAME_NOT_PERMITTED | NAME_EXCLUDED => {
            other("has a name that a CA's name constraints do not allow")
        }
        _ => CertificateError::UnknownIssuer,
    })
}

/// Whether a name in a certificate, which may have a wildcard in its first part, is that of a host.
pub fn covers(pattern: &str, host: &str) -> bool {
    let (pattern, host) = (pattern.to_ascii_lowercase(), host.to_ascii_lowercase());
    let wild = || {
        let ((first, domain), (label, rest)) = pattern.split_once('.').zip(host.split_once('.'))?;
        let (start, end) = first.split_once('*')?;
        let covered = label.strip_prefix(start)?.ends_with(end);
        Some(covered && domain == rest)
    };
    pattern == host || wild() == Some(true)
}

const USUAL: &str = "CERTIFICATE-----";

/// The certificates of a file, in its order.
///
/// # Errors
/// It has none, or a damaged one.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    Ok(with_trust_marks(pem)?.iter().map(bare).collect())
}

fn bare(der: &CertificateDer<'_>) -> CertificateDer<'static> {
    decode::<Sequence<'_>>(der).map_or(&**der, |it| it.der).to_vec().into()
}

/// Whether the trust settings of a `TRUSTED CERTIFICATE` (`openssl x509 -addtrust`, `-addreject`) allow
/// this purpose. A certificate without settings is trusted for any.
fn is_trusted_for(der: &[u8], purpose: Purpose) -> bool {
    let settings = decode::<Sequence<'_>>(der).and_then(|it| decode(&der[it.der.len()..]));
    let Some(TrustSettings { trust, reject }) = settings else { return true };
    let matches = |usage: Oid<'_>| match usage.content {
        oid::SERVER_AUTH => purpose == Purpose::Server,
        oid::CLIENT_AUTH => purpose == Purpose::Client,
        other => other == oid::ANY_EXTENDED_KEY_USAGE,
    };
    trust.is_none_or(|usages| usages.items().any(matches))
        && !reject.is_some_and(|usages| usages.items().any(matches))
}

fn with_trust_marks(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = String::from_utf8_lossy(pem);
    let others = ["X509 CERTIFICATE-----", "TRUSTED CERTIFICATE-----"];
    let all: Result<Vec<_>, _> = if others.iter().any(|name| text.contains(name)) {
        // Other names that OpenSSL gives them; behind a trusted one stands for what it is trusted.
        let plain = others.iter().fold(text.into_owned(), |text, name| text.replace(name, USUAL));
        CertificateDer::pem_slice_iter(plain.as_bytes()).collect()
    } else {
        CertificateDer::pem_slice_iter(pem).collect()
    };
    // The error has the bytes of the line, which may be a whole key.
    match all {
        Ok(all) if all.is_empty() => Err("contains no certificate".to_owned()),
        Ok(all) => Ok(all),
        Err(_) => Err("a PEM block is damaged or incomplete".to_owned()),
    }
}

/// All certificates of a `ca-file`.
///
/// # Errors
/// None of them can be used.
pub fn listed(pem: &[u8]) -> Result<RootCertStore, String> {
    let mut all = RootCertStore::empty();
    match all.add_parsable_certificates(certificates(pem)?).0 {
        0 => Err("no usable certificate in ca-file".to_owned()),
        _ => Ok(all),
    }
}

#[cfg(test)]
mod tests {
    use super::{covers, lists};

    #[test]
    fn a_damaged_block_is_not_quoted() {
        let files: [&[u8]; 2] = [b"-----BEGIN PRIVATE KEY-----MIGH\n", b""];
        let told = lists(files, &[]).err();
        assert_eq!(told.as_deref(), Some("crl-file: a PEM block is damaged or incomplete"));
    }

    #[test]
    fn wildcards_stand_for_one_part_of_a_name() {
        for (pattern, host) in [
            ("a.example.com", "A.example.com"),
            ("*.example.com", "a.example.com"),
            ("*.int", "a.int"),
        ] {
            assert!(covers(pattern, host), "{pattern} {host}");
        }
        for (pattern, host) in [
            ("*.example.com", "example.com"),
            ("*.example.com", "a.b.example.com"),
            ("w*.example.com", "a.example.com"),
        ] {
            assert!(!covers(pattern, host), "{pattern} {host}");
        }
    }
}
