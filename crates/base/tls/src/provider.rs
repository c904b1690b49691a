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
    fn complete(self: Box<Self>, theirs: &[u8]) -> Result<SharedSecret, Error> {
        let invalid = Error::from(PeerMisbehaved::InvalidKeyShare);
        if theirs.first() != Some(&UNCOMPRESSED) {
            return Err(invalid);
        }
        let theirs = UnparsedPublicKey::new(&ECDH_P521, theirs);
        agreement::agree_ephemeral(self.private, theirs, invalid, |secret| Ok(secret.into()))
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
    fn only_whole_points_on_the_curve_are_taken() {
        let point = P521.start().unwrap().pub_key().to_vec();
        let is_taken = |point: &[u8]| P521.start().unwrap().complete(point).is_ok();
        assert!(is_taken(&point));
        let mut beside = point.clone();
        beside[100] ^= 1;
        let compressed = [&[2], &point[1..67]].concat();
        assert!(![&beside, &compressed, &point[..100], &[]].into_iter().any(is_taken));
    }
}
