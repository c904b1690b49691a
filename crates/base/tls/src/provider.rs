//! The cryptography provider: AWS-LC, with the curve P-521 added.

use std::sync::Arc;

use aws_lc_rs::agreement::{self, ECDH_P521, EphemeralPrivateKey, PublicKey, UnparsedPublicKey};
use aws_lc_rs::rand::SystemRandom;
use rustls::crypto::{ActiveKeyExchange, CryptoProvider, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved};

/// The first byte of a point with both coordinates. TLS allows no other form (RFC 8446, section 4.2.8.2).
const UNCOMPRESSED: u8 = 4;

/// The cryptography provider of the whole product.
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    provider.kx_groups.push(&P521);
    Arc::new(provider)
}

/// Key exchange on the curve P-521, which AWS-LC has and rustls does not offer. Some hardened servers require it, and
/// with TLS 1.2 a server may use a P-521 certificate only if the client offers that curve.
#[derive(Debug)]
struct P521;

struct Exchange {
    private: EphemeralPrivateKey,
    public: PublicKey,
}

impl SupportedKxGroup for P521 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let private = EphemeralPrivateKey::generate(&ECDH_P521, &SystemRandom::new());
        let private = private.map_err(|_| Error::FailedToGetRandomBytes)?;
        let public = private.compute_public_key().map_err(|_| Error::FailedToGetRandomBytes)?;
        Ok(Box::new(Exchange { private, public }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, peer_key: &[u8]) -> Result<SharedSecret, Error> {
        let invalid = Error::from(PeerMisbehaved::InvalidKeyShare);
        if peer_key.first() != Some(&UNCOMPRESSED) {
            return Err(invalid);
        }
        let peer_key = UnparsedPublicKey::new(&ECDH_P521, peer_key);
        agreement::agree_ephemeral(self.private, peer_key, invalid, |secret| Ok(secret.into()))
    }

    fn pub_key(&self) -> &[u8] {
        self.public.as_ref()
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_uncompressed_points_on_the_curve_are_accepted() {
        let point = P521.start().unwrap().pub_key().to_vec();
        let is_accepted = |point: &[u8]| P521.start().unwrap().complete(point).is_ok();
        assert!(is_accepted(&point));
        let mut off_curve = point.clone();
        off_curve[100] ^= 1;
        let compressed = [&[2], &point[1..67]].concat();
        assert!(![&off_curve, &compressed, &point[..100], &[]].into_iter().any(is_accepted));
    }
}
