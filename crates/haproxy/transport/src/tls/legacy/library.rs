//! Translates the settings of a line into an OpenSSL context.

mod session;

use std::io;
use std::sync::Arc;

use haproxy_cfg::algorithms::{SCHEMES, SECURITY_LEVEL, find_scheme, scheme_words};
use haproxy_cfg::model::bind::{DhParameters, Versions};
use openssl::bn::BigNum;
use openssl::dh::Dh;
use openssl::error::ErrorStack;
use openssl::pkey::{Id, PKey, Params, Private};
use openssl::ssl::{
    AlpnError, Ssl, SslContext, SslContextBuilder, SslMethod, SslMode, SslOptions,
    SslSessionCacheMode, SslVersion, select_next_proto,
};
use openssl::stack::Stack;
use openssl::x509::{X509, X509Name};
use rustls::server::danger::ClientCertVerifier as _;

use super::clients::Listener;
use super::{Identity, PeerCheck, Policy, other_curves, other_signatures};

pub(super) use self::session::Session;

/// The name and version of the library for old peers, if the program has one.
pub fn version() -> Option<&'static str> {
    Some(openssl::version::version())
}

/// Checks that OpenSSL has what a line names and rustls lacks.
pub(super) fn check(policy: &Policy) -> Result<(), String> {
    let mut builder = builder(policy, false)?;
    let curves = other_curves(&policy.settings).into_iter().filter(|it| !it.starts_with('?'));
    for curve in curves {
        set_list("curves", curve, |it| builder.set_groups_list(it))?;
    }
    for scheme in other_signatures(&policy.settings) {
        set_list("sigalgs", scheme, |it| builder.set_sigalgs_list(it))?;
    }
    Ok(())
}

/// The settings of a line, or of one certificate on a `bind` line, in OpenSSL's form.
#[derive(Clone, Debug)]
pub(super) struct Context(SslContext);

impl Context {
    /// For a `bind` line.
    pub(super) fn for_clients(listener: &Listener<'_>) -> Result<Self, String> {
        let mut builder = builder(&listener.line.policy, listener.verifier.is_some())?;
        let key = set_identity(&mut builder, listener.identity)?;
        if let Some(parameters) = dh_parameters(listener.identity, &key, &listener.line.dh)
            && let Err(error) = parameters.and_then(|it| builder.set_tmp_dh(&it))
        {
            log::warn!("cannot use the DH parameters, so DHE is disabled: {}", reason(&error));
        }
        configure_listener(&mut builder, listener).map_err(|error| reason(&error).to_owned())?;
        Ok(Self(builder.build()))
    }

    /// For a `server` line.
    pub(super) fn for_server(policy: &Policy, own: Option<&Identity>) -> Result<Self, String> {
        let mut builder = builder(policy, own.is_some())?;
        own.map(|own| set_identity(&mut builder, own)).transpose()?;
        // The crate has no safe way to offer a session again.
        builder.set_options(SslOptions::NO_TICKET);
        builder.set_session_cache_mode(SslSessionCacheMode::OFF);
        Ok(Self(builder.build()))
    }

    /// Starts a session with a client.
    pub(super) fn accept(&self, check: Option<PeerCheck>) -> io::Result<Session> {
        let mut ssl = Ssl::new(&self.0)?;
        ssl.set_accept_state();
        Session::new(ssl, check)
    }

    /// Starts a session with a server. `name` must be a valid host name.
    pub(super) fn connect(
        &self,
        name: Option<&str>,
        alpn: &[Vec<u8>],
        check: Option<PeerCheck>,
    ) -> io::Result<Session> {
        let mut ssl = Ssl::new(&self.0)?;
        ssl.set_connect_state();
        name.map(|name| ssl.set_hostname(name)).transpose()?;
        ssl.set_alpn_protos(&wire_format(alpn))?;
        Session::new(ssl, check)
    }
}

/// A context with the versions and algorithms of a line. Its trust store stays empty, because `x509` verifies peers.
fn builder(policy: &Policy, has_client_certificates: bool) -> Result<SslContextBuilder, String> {
    let failed = |error: ErrorStack| format!("OpenSSL cannot be set up: {}", reason(&error));
    let version = |number: &u8| match number {
        10 => SslVersion::TLS1,
        11 => SslVersion::TLS1_1,
        12 => SslVersion::TLS1_2,
        _ => SslVersion::TLS1_3,
    };
    let Policy { settings, range, .. } = policy;
    let mut builder = SslContext::builder(SslMethod::tls()).map_err(failed)?;
    builder
        .set_options(SslOptions::ALL | SslOptions::NO_COMPRESSION | SslOptions::NO_RENEGOTIATION);
    builder.set_mode(SslMode::RELEASE_BUFFERS | SslMode::NO_AUTO_CHAIN);
    // Neither is left to openssl.cnf, which cannot be read in a `chroot`. `@SECLEVEL` overrides the level.
    builder.set_security_level(settings.security_level.unwrap_or(SECURITY_LEVEL).into());
    builder.set_min_proto_version(Some(version(range.start()))).map_err(failed)?;
    builder.set_max_proto_version(Some(version(range.end()))).map_err(failed)?;
    if let Some(text) = &settings.ciphers {
        set_list("ciphers", text, |it| builder.set_cipher_list(it))?;
    }
    if let Some(text) = &settings.suites {
        set_list("ciphersuites", text, |it| builder.set_ciphersuites(it))?;
    }
    if let Some(text) = &settings.curves {
        let words = text.split(':').map(|word| word.trim_start_matches(['?', '*']));
        set_known("curves", words.collect(), |it| builder.set_groups_list(it))?;
    }
    if let Some(words) = signatures(settings, has_client_certificates) {
        set_known("sigalgs", words, |it| builder.set_sigalgs_list(it))?;
    }
    Ok(builder)
}

/// The allowed signature schemes. The crate sets one list for both sides, so each scheme must suit both.
fn signatures(settings: &Versions, has_client_certificates: bool) -> Option<Vec<&str>> {
    let of_clients = settings.client_signatures.as_deref().filter(|_| has_client_certificates);
    let first = settings.signatures.as_deref().or(of_clients)?;
    let is_same = |one: &str, other: &str| {
        let scheme = find_scheme(SCHEMES, one);
        one.eq_ignore_ascii_case(other) || scheme.is_some() && scheme == find_scheme(SCHEMES, other)
    };
    let suits_clients =
        |word: &&str| of_clients.is_none_or(|text| scheme_words(text).any(|it| is_same(it, word)));
    Some(scheme_words(first).filter(suits_clients).collect())
}

fn set_list(
    keyword: &str,
    text: &str,
    mut set: impl FnMut(&str) -> Result<(), ErrorStack>,
) -> Result<(), String> {
    // The crate panics at a NUL.
    match !text.contains('\0') && set(text).is_ok() {
        true => Ok(()),
        false => Err(format!("{keyword} '{text}': not supported by OpenSSL")),
    }
}

/// Sets those of the words that OpenSSL knows. It refuses a list with a name that only rustls has.
fn set_known(
    keyword: &str,
    words: Vec<&str>,
    mut set: impl FnMut(&str) -> Result<(), ErrorStack>,
) -> Result<(), String> {
    let mut known = Vec::new();
    for word in words.iter().copied().filter(|word| !word.is_empty()) {
        known.push(word);
        if set_list(keyword, &known.join(":"), &mut set).is_err() {
            known.pop();
        }
    }
    set_list(keyword, &if known.is_empty() { words } else { known }.join(":"), set)
}

fn set_identity(builder: &mut SslContextBuilder, own: &Identity) -> Result<PKey<Private>, String> {
    let key = tls::plain_key(&own.pem.0).ok_or("the certificate has no private key")?;
    let mut set = || {
        for (index, der) in own.certified.cert.iter().enumerate() {
            let certificate = X509::from_der(der)?;
            match index {
                0 => builder.set_certificate(&certificate)?,
                _ => builder.add_extra_chain_cert(certificate)?,
            }
        }
        let key = PKey::private_key_from_der(key.secret_der())?;
        builder.set_private_key(&key).map(|()| key)
    };
    set().map_err(|error| format!("OpenSSL refuses the certificate: {}", reason(&error)))
}

/// The parameters in the certificate's file, else those of `ssl-dh-param-file`, else a standard group that matches the
/// key and `tune.ssl.default-dh-param`. `None`: DHE is not used.
fn dh_parameters(
    own: &Identity,
    key: &PKey<Private>,
    global: &DhParameters,
) -> Option<Result<Dh<Params>, ErrorStack>> {
    let files = [Some(&*own.pem.0), global.file.as_deref()];
    if let Some(pem) = files.into_iter().flatten().find(|pem| DhParameters::are_in(pem)) {
        return Some(Dh::params_from_pem(pem));
    }
    let max = global.max_bits?;
    let prime = match if key.id() == Id::RSA { key.bits().min(max) } else { max } {
        4096.. => BigNum::get_rfc3526_prime_4096(),
        2048.. => BigNum::get_rfc3526_prime_2048(),
        _ => BigNum::get_rfc2409_prime_1024(),
    };
    Some(prime.and_then(|prime| Dh::from_pqg(prime, None, BigNum::from_u32(2)?)))
}

fn configure_listener(
    builder: &mut SslContextBuilder,
    listener: &Listener<'_>,
) -> Result<(), ErrorStack> {
    let line = listener.line;
    if !line.prefer_client_ciphers {
        builder.set_options(SslOptions::CIPHER_SERVER_PREFERENCE | SslOptions::PRIORITIZE_CHACHA);
    }
    // A ticket lacks the client's intermediates, which sample fetches need. The cache keeps them.
    if line.no_tickets || listener.verifier.is_some() {
        builder.set_options(SslOptions::NO_TICKET);
    }
    if listener.cache_size == 0 {
        builder.set_session_cache_mode(SslSessionCacheMode::OFF);
    }
    builder.set_session_cache_size(listener.cache_size.into());
    builder.set_session_id_context(b"standfast")?;
    if let Some(verifier) = listener.verifier {
        let mut names = Stack::new()?;
        for name in verifier.root_hint_subjects() {
            names.push(X509Name::from_der(name.as_ref())?)?;
        }
        builder.set_client_ca_list(names);
    }
    // The certificate is already selected. This only acknowledges the name.
    builder.set_servername_callback(|_, _| Ok(()));
    let ours = wire_format(listener.alpn);
    builder.set_alpn_select_callback(move |_, offered| {
        let chosen = select_next_proto(&ours, offered).ok_or(AlpnError::NOACK)?;
        offered.windows(chosen.len().max(1)).find(|it| *it == chosen).ok_or(AlpnError::NOACK)
    });
    let certificate = Arc::clone(listener.certificate);
    builder.set_status_callback(move |ssl| {
        let Some(response) = certificate.current().and_then(|it| it.ocsp.as_deref()) else {
            return Ok(false);
        };
        ssl.set_ocsp_status(response).map(|()| true)
    })
}

/// ALPN protocols, each after its length.
fn wire_format(protocols: &[Vec<u8>]) -> Vec<u8> {
    let with_length = |it: &Vec<u8>| Some([&[u8::try_from(it.len()).ok()?], &it[..]].concat());
    protocols.iter().filter_map(with_length).flatten().collect()
}

fn reason(error: &ErrorStack) -> &'static str {
    error.errors().last().and_then(openssl::error::Error::reason).unwrap_or("unknown error")
}

#[cfg(test)]
mod tests {
    /// AWS-LC has functions of the same names. Its crate prefixes them, or the linker would mix the two libraries.
    #[test]
    fn calls_reach_openssl_and_not_aws_lc() {
        let version = super::version().unwrap();
        assert!(version.starts_with("OpenSSL 3") || version.starts_with("OpenSSL 4"), "{version}");
    }
}
