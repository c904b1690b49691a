//! Pending ACME challenges. Any thread responds to them: to a token request before the frontend's rules run, and to a
//! `tls-alpn-01` handshake before a certificate is chosen.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use acme::{Challenge, ChallengeKind};
use http::{Head, Version};
use proxy_core::state::control::ACME_PATH;
use proxy_transport::tls::acme::AlpnChallenge;
use sample::pattern::{Reference, Which};

/// Whether any challenge is pending. While none is, traffic reads only this flag.
static ANY_PENDING: AtomicBool = AtomicBool::new(false);
static PENDING: RwLock<Vec<Arc<PendingChallenge>>> = RwLock::new(Vec::new());

/// The challenge for one name.
#[derive(Debug)]
struct PendingChallenge {
    challenge: Challenge,
    /// For `tls-alpn-01`.
    _handshake: Option<AlpnChallenge>,
}

/// Keeps challenges published until it is dropped.
#[derive(Debug)]
pub(super) struct ChallengeGuard {
    pending: Vec<Arc<PendingChallenge>>,
    map: Option<Arc<Reference>>,
}

/// Publishes these challenges. Their tokens and thumbprints are also added to `map`.
///
/// # Errors
/// No certificate can be made for `tls-alpn-01`.
pub(super) fn open(
    challenges: &[Challenge],
    map: Option<&Arc<Reference>>,
) -> Result<ChallengeGuard, String> {
    let proof = |challenge: &Challenge| {
        let is_handshake = challenge.kind == ChallengeKind::TlsAlpn;
        let _handshake = is_handshake.then(|| AlpnChallenge::open(challenge)).transpose()?;
        Ok(Arc::new(PendingChallenge { challenge: challenge.clone(), _handshake }))
    };
    let pending = challenges.iter().map(proof).collect::<Result<Vec<_>, String>>()?;
    for challenge in challenges {
        let thumbprint =
            challenge.key_authorization.split_once('.').map(|(_, thumbprint)| thumbprint);
        if let Some(map) = map {
            map.add(&challenge.token, thumbprint)?;
        }
    }
    let mut all = PENDING.write().unwrap_or_else(PoisonError::into_inner);
    all.extend(pending.iter().cloned());
    ANY_PENDING.store(true, Ordering::Release);
    Ok(ChallengeGuard { pending, map: map.cloned() })
}

impl Drop for ChallengeGuard {
    fn drop(&mut self) {
        let mut all = PENDING.write().unwrap_or_else(PoisonError::into_inner);
        all.retain(|it| !self.pending.iter().any(|own| Arc::ptr_eq(own, it)));
        ANY_PENDING.store(!all.is_empty(), Ordering::Release);
        if let Some(map) = &self.map {
            for own in &self.pending {
                map.remove(Which::Key(&own.challenge.token));
            }
        }
    }
}

fn find(which: impl Fn(&PendingChallenge) -> bool) -> Option<Arc<PendingChallenge>> {
    let all = PENDING.read().unwrap_or_else(PoisonError::into_inner);
    all.iter().find(|proof| which(proof)).cloned()
}

/// The key authorization for an `http-01` request. `None`: the request is not for a pending token.
pub(crate) fn key_authorization(request: &Head) -> Option<Vec<u8>> {
    if !ANY_PENDING.load(Ordering::Acquire) {
        return None;
    }
    let token = request.path().strip_prefix(ACME_PATH)?;
    let found = find(|it| {
        it.challenge.kind == ChallengeKind::Http && it.challenge.token.as_bytes() == token
    })?;
    Some(found.challenge.key_authorization.clone().into_bytes())
}

/// Builds the response head for a token request, and returns the body. Without `proof` the response is a 404.
pub(crate) fn build_response(head: &mut Head, proof: Option<Vec<u8>>) -> Vec<u8> {
    let (status, reason) = if proof.is_some() { (200, "OK") } else { (404, "Not Found") };
    let body = proof.unwrap_or_default();
    head.begin_response(status, reason.as_bytes(), Version::Http11);
    head.add(b"content-length", body.len().to_string().as_bytes());
    head.add(b"content-type", b"application/octet-stream");
    body
}
