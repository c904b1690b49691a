//! Builds a certification path, and checks the certificates on it.

use super::code::{self, VerifyError};
use super::revocation::CrlStore;
use super::signature::is_signed;
use super::trust::TrustStore;
use crate::certificate::KEY_CERT_SIGN;
use crate::{Certificate, Purpose, Violation, oid, seconds};

/// The most CAs in a path.
const MAX_DEPTH: usize = 8;
/// The most signature checks for one peer.
const SIGNATURE_BUDGET: usize = 100;
/// The cost of a check with a key that the peer sent: it may have chosen a slow one.
const UNTRUSTED_KEY_COST: usize = 5;

/// What a path is validated against.
#[derive(Clone, Copy)]
pub(super) struct Policy<'a> {
    pub store: &'a TrustStore,
    pub crls: Option<&'a CrlStore>,
    pub allows_partial_chain: bool,
    pub purpose: Purpose,
    /// In Unix time.
    pub now: i64,
}

/// A path that ends at a trust anchor.
pub(super) struct Anchored<'a> {
    pub anchor: Certificate<'a>,
    pub errors: Vec<VerifyError>,
}

struct Link<'a> {
    certificate: Certificate<'a>,
    /// It is a CA from `ca-file`.
    is_trusted: bool,
    is_anchor: bool,
}

/// Builds paths from one peer's certificate.
pub(super) struct PathBuilder<'a> {
    policy: Policy<'a>,
    /// The other certificates that the peer sent.
    sent: Vec<Certificate<'a>>,
    /// The leaf first.
    path: Vec<Link<'a>>,
    is_leaf_trusted: bool,
    /// What is left of [`SIGNATURE_BUDGET`].
    budget: usize,
    /// The path with the fewest errors so far.
    best: Option<Anchored<'a>>,
}

impl<'a> PathBuilder<'a> {
    /// `None` if the leaf cannot be parsed.
    pub(super) fn new(
        policy: Policy<'a>,
        leaf: &'a [u8],
        sent: &'a [impl AsRef<[u8]>],
    ) -> Option<Self> {
        Some(Self {
            policy,
            path: vec![Link::untrusted(Certificate::parse(leaf)?)],
            sent: sent.iter().filter_map(|it| Certificate::parse(it.as_ref())).collect(),
            is_leaf_trusted: policy.store.contains(leaf),
            budget: SIGNATURE_BUDGET,
            best: None,
        })
    }

    /// The best path of CAs with valid signatures. A trusted leaf is its own anchor if there is none.
    pub(super) fn search(&mut self) -> Option<Anchored<'a>> {
        if !(self.is_leaf_trusted && self.top().is_self_issued()) {
            self.try_issuers();
        }
        if self.is_leaf_trusted && self.best.is_none() {
            self.record_path();
        }
        self.best.take()
    }

    /// The errors of the path that OpenSSL would build, after [`Self::search`] has failed. It follows
    /// names and key identifiers, even to a certificate that is not a CA or did not sign. Never empty.
    pub(super) fn diagnose(mut self) -> Vec<VerifyError> {
        let mut errors = Vec::new();
        while self.path.len() <= MAX_DEPTH && !self.is_anchored() {
            let (depth, signed) = (self.path.len() - 1, self.top().signed);
            let mut issuers = self.issuers();
            let key_id = self.top().issuer_key_id();
            issuers.retain(|it| {
                // OpenSSL does not return from the trust store to what the peer sent.
                (it.is_trusted || !self.path[depth].is_trusted)
                    && it.certificate.may_have_key_id(key_id)
            });
            let is_self_signed = self.top().names_issuer(self.top());
            let signer = issuers
                .iter()
                .position(|it| self.spend_budget(it) && is_signed(&signed, &it.certificate));
            if signer.is_none() {
                if issuers.is_empty() || is_self_signed {
                    break;
                }
                errors.push(VerifyError { depth, code: code::CERT_SIGNATURE_FAILURE });
            }
            self.path.push(issuers.swap_remove(signer.unwrap_or(0)));
        }
        // The peer could have made up everything below the highest broken link.
        let forged = errors.last().map(|it| it.depth + 1);
        let not_ca = (1..self.path.len()).rfind(|&depth| !self.is_valid_ca(depth));
        let authentic_from = forged.max(not_ca).filter(|_| self.is_anchored());
        errors.extend(self.path_errors(authentic_from.unwrap_or(self.path.len())));
        // A sound path that the search gave up on counts as incomplete too.
        if authentic_from.is_none() {
            let depth = self.path.len() - 1;
            let codes: &[u32] = match (self.top().names_issuer(self.top()), depth) {
                (true, 0) => &[code::DEPTH_ZERO_SELF_SIGNED_CERT],
                (true, _) => &[code::SELF_SIGNED_CERT_IN_CHAIN],
                // OpenSSL reports both, so ignoring only one of them admits no unknown peer.
                (false, 0) => &[
                    code::UNABLE_TO_GET_ISSUER_CERT_LOCALLY,
                    code::UNABLE_TO_VERIFY_LEAF_SIGNATURE,
                ],
                (false, _) => &[code::UNABLE_TO_GET_ISSUER_CERT_LOCALLY],
            };
            errors.splice(..0, codes.iter().map(|&number| VerifyError { depth, code: number }));
        }
        errors
    }

    fn top(&self) -> &Certificate<'a> {
        &self.path[self.path.len() - 1].certificate
    }

    fn is_anchored(&self) -> bool {
        self.path.last().is_some_and(|link| link.is_anchor)
    }

    /// The certificates with the name of the top one's issuer that are not on the path, trusted ones first.
    fn issuers(&self) -> Vec<Link<'a>> {
        let name = self.top().issuer.canonical();
        let trusted = self.policy.store.named(&name).map(|(certificate, entry)| Link {
            certificate,
            is_trusted: true,
            is_anchor: entry.is_anchor,
        });
        let sent = self.sent.iter().filter(|it| it.subject.canonical() == name);
        let is_new = |issuer: &Link<'_>| {
            let content = issuer.certificate.signed.content;
            self.path.iter().all(|link| link.certificate.signed.content != content)
        };
        trusted.chain(sent.cloned().map(Link::untrusted)).filter(is_new).collect()
    }

    /// Deducts a signature check with this key from the budget. False if too little is left.
    fn spend_budget(&mut self, issuer: &Link<'_>) -> bool {
        let cost = if issuer.is_trusted { 1 } else { UNTRUSTED_KEY_COST };
        self.budget.checked_sub(cost).map(|rest| self.budget = rest).is_some()
    }

    /// Extends the path with each CA that signed its top, depth first, until one path has no errors.
    fn try_issuers(&mut self) {
        if self.path.len() > MAX_DEPTH {
            return;
        }
        let signed = self.top().signed;
        for issuer in self.issuers().into_iter().filter(Link::is_ca) {
            if self.best.as_ref().is_some_and(|best| best.errors.is_empty())
                || !self.spend_budget(&issuer)
            {
                return;
            }
            if is_signed(&signed, &issuer.certificate) {
                self.path.push(issuer);
                if self.is_anchored() {
                    self.record_path();
                } else {
                    self.try_issuers();
                }
                self.path.pop();
            }
        }
    }

    /// Keeps the current, anchored path if it is the best so far.
    fn record_path(&mut self) {
        let errors = self.path_errors(0);
        if self.best.as_ref().is_none_or(|best| errors.len() < best.errors.len()) {
            self.best = Some(Anchored { anchor: self.top().clone(), errors });
        }
    }

    /// All errors of the current path except those of signatures and of a missing anchor.
    ///
    /// Certificates below the depth `authentic_from` may be forged by the peer. Their name constraints are skipped,
    /// because comparing them takes quadratic time.
    fn path_errors(&self, authentic_from: usize) -> Vec<VerifyError> {
        let Policy { store, crls, allows_partial_chain, now, .. } = self.policy;
        let chain: Vec<_> = self.path.iter().map(|link| &link.certificate).collect();
        let top = chain.len() - 1;
        let mut errors = Vec::new();
        let is_intermediate = self.is_anchored() && !self.top().is_self_issued();
        if is_intermediate && !allows_partial_chain && store.lacks_root(&chain) {
            errors.push(VerifyError { depth: top, code: code::UNABLE_TO_GET_ISSUER_CERT });
        }
        for (depth, certificate) in chain.iter().enumerate() {
            let own = self.certificate_errors(depth).into_iter().flatten();
            // Each unauthenticated issuer could cost a signature check of a large CRL.
            let end = if depth + 1 < authentic_from { depth + 2 } else { chain.len() };
            let above = &chain[depth + 1..end.min(chain.len())];
            let revocation = crls.into_iter().flat_map(|crls| crls.check(certificate, above, now));
            // A CA's certificate for its own new key is exempt from name constraints.
            let is_exempt = depth > 0 && certificate.is_self_issued();
            let constraining = &chain[authentic_from.max(depth + 1)..];
            let violations = constraining.iter().rev().filter(|_| !is_exempt).filter_map(|ca| {
                Some(match ca.allows(certificate, depth == 0).err()? {
                    Violation::NotPermitted => code::PERMITTED_VIOLATION,
                    Violation::Excluded => code::EXCLUDED_VIOLATION,
                })
            });
            errors.extend(
                own.chain(revocation)
                    .chain(violations)
                    .map(|number| VerifyError { depth, code: number }),
            );
        }
        errors
    }

    /// Whether a certificate may sign at this depth. Only the top one may lack `CA:TRUE`.
    fn is_valid_ca(&self, depth: usize) -> bool {
        let certificate = &self.path[depth].certificate;
        certificate.may_sign()
            && (depth + 1 == self.path.len() || certificate.ca_path_length().is_some())
    }

    /// Checks the extensions and dates of one certificate, in OpenSSL's order.
    fn certificate_errors(&self, depth: usize) -> [Option<u32>; 7] {
        let Policy { store, purpose, now, .. } = self.policy;
        let link = &self.path[depth];
        let (certificate, is_leaf) = (&link.certificate, depth == 0);
        let may_sign = !is_leaf && certificate.may_sign();
        let fits_purpose = certificate.is_for(purpose)
            && if is_leaf { certificate.has_key_for(purpose) } else { may_sign };
        // A CA's certificate for its own new key does not count towards the path length.
        let below = self.path[..depth].iter().skip(1);
        let intermediates = below.filter(|link| !link.certificate.is_self_issued()).count();
        let is_too_long = intermediates > 0
            && certificate.ca_path_length().is_some_and(|limit| limit < intermediates);
        [
            (!certificate.extensions.critical().all(is_supported))
                .then_some(code::UNHANDLED_CRITICAL_EXTENSION),
            (!is_leaf && !self.is_valid_ca(depth)).then_some(code::INVALID_CA),
            (!fits_purpose).then_some(code::INVALID_PURPOSE),
            (!is_leaf && !link.is_trusted && store.rejects(certificate))
                .then_some(code::CERT_REJECTED),
            is_too_long.then_some(code::PATH_LENGTH_EXCEEDED),
            date_error(certificate, now),
            (!is_leaf && !may_sign && !certificate.allows_key_usage(KEY_CERT_SIGN))
                .then_some(code::KEYUSAGE_NO_CERTSIGN),
        ]
    }
}

impl<'a> Link<'a> {
    fn untrusted(certificate: Certificate<'a>) -> Self {
        Self { certificate, is_trusted: false, is_anchor: false }
    }

    /// Whether the search may use it as an issuer. Only a trusted CA may lack `CA:TRUE`.
    fn is_ca(&self) -> bool {
        let it = &self.certificate;
        it.may_sign() && (self.is_trusted || it.version >= 3 && it.ca_path_length().is_some())
    }
}

/// Whether an extension may be critical. Policies are, because HAProxy never enables policy checks.
fn is_supported(extension: &[u8]) -> bool {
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

/// A date that cannot be parsed counts as expired.
fn date_error(certificate: &Certificate<'_>, now: i64) -> Option<u32> {
    match (seconds(certificate.not_before), seconds(certificate.not_after)) {
        (Some(start), Some(_)) if now < start => Some(code::CERT_NOT_YET_VALID),
        (Some(_), Some(end)) if now <= end => None,
        _ => Some(code::CERT_HAS_EXPIRED),
    }
}
