//! Certificates, CRLs, OCSP responses and TLS hello messages: nothing panics, extracted parts lie
//! within the input, and names can be formatted in every form.

use sample::handshake::{ClientHello, RawHello, ServerHello};
use x509::ocsp::{self, Response};
use x509::{Certificate, EncryptedKey, Name, Purpose, RevocationList, Signed};

pub fn run(data: &[u8]) {
    if let Some(signed) = Signed::parse(data) {
        assert!(signed.content.len() + signed.signature.len() < data.len());
    }
    if let Some(certificate) = Certificate::parse(data) {
        format_name(&certificate.issuer);
        format_name(&certificate.subject);
        let _ = (certificate.key_size(), certificate.modulus_bits());
        let _ = (x509::seconds(certificate.not_before), x509::seconds(certificate.not_after));
        let _ =
            (x509::key_parts(certificate.whole_key), x509::rsa_components(certificate.key_bits));
        let canonical = certificate.as_issued();
        assert_eq!(
            Certificate::parse(&canonical).map(|it| it.as_issued()),
            Some(canonical.clone())
        );
        let _ = (certificate.printed_names(), certificate.names_issuer(&certificate));
        assert!(certificate.alternative_hosts().len() <= certificate.hosts().len());
        let _ = certificate.extension(&[0x55, 0x1d, 0x11]);
        let _ = (
            certificate.ca_path_length(),
            certificate.may_sign(),
            certificate.is_for(Purpose::Client),
        );
        let _ = certificate.has_key_for(Purpose::Server);
        assert!(
            ocsp::responder(&certificate)
                .is_none_or(|url| url[..7].eq_ignore_ascii_case("http://"))
        );
        assert!(ocsp::request(&certificate, &certificate).ends_with(certificate.serial));
        let _ = (certificate.allows(&certificate, true), certificate.coverage(data));
        if let Some(response) = Response::parse(data) {
            let _ = response.is_for(&certificate);
        }
    }
    if let Some(list) = RevocationList::parse(data) {
        format_name(&list.name);
        let _ = x509::seconds(list.since);
        assert!(list.revoked().all(|(serial, date)| serial.len() + date.len() < data.len()));
    }
    if let Some(response) = Response::parse(data) {
        if let Ok(name) = &response.responder {
            format_name(name);
        }
        assert!(response.id.len() < data.len());
        let _ = response.staple_period();
        assert!(response.signed.len() < data.len());
        response.delegates().for_each(|it| format_name(&it.subject));
    }
    for name in ["CERTIFICATE", "PUBLIC KEY"] {
        if let Some(der) = x509::block(data, name) {
            assert!(der.len() < data.len());
            let _ = x509::public_key(data);
        }
    }
    if let Some(key) = EncryptedKey::parse(data) {
        assert!(key.salt.len() + key.iv.len() + key.ciphertext.len() < data.len());
    }
    let _ = (x509::pem::binary_format(data), x509::pem::from_text(data));
    handshake(data);
}

fn format_name(name: &Name<'_>) {
    let _ = (name.one_line(), name.spaced(), name.rfc2253(), name.canonical());
    let _ = (name.entry(b"CN", 1), name.entry(b"CN", -1), name.entry(b"OU", 2));
}

fn handshake(data: &[u8]) {
    assert!(ClientHello::name(data).is_none() || RawHello::of(data).extension(0).is_some());
    for kind in [0, 10, 46] {
        assert!(ClientHello::extension_offset(data, kind).is_none_or(|at| data[at] == kind));
        let mut offsets = ClientHello::extension_offsets(data, kind);
        assert!(offsets.iter().all(|at| data[*at] == kind));
        // Bytes are rewritten as they arrive, so an offset must be known as soon as its byte is present.
        let half = data.len() / 2;
        offsets.retain(|at| *at < half);
        assert_eq!(ClientHello::extension_offsets(&data[..half], kind), offsets);
    }
    if let Some(mut hello) = ClientHello::read(data) {
        // The result must not change when more data arrives.
        let more = [data, &[23, 3, 3, 0, 1, 0]].concat();
        assert_eq!(ClientHello::read(&more).as_ref(), Some(&hello));
        hello.truncate(100);
        let lists = [&hello.ciphers, &hello.extensions, &hello.groups, &hello.formats];
        assert!(lists.iter().map(|list| list.len()).sum::<usize>() <= 100);
    }
    if let Some(hello) = ServerHello::read(data) {
        assert_eq!(hello.random.len(), 32);
    }
}
