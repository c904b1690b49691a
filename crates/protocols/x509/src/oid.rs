//! Object identifiers, as the content of their DER encoding.

macro_rules! oids {
    ($($name:ident = $($arcs:literal).+;)*) => {
        $(pub(crate) const $name: &[u8] = &asn1_rs::oid!(raw $($arcs).+);)*
    };
}

// Extensions.
oids! {
    SUBJECT_KEY_ID = 2.5.29.14;
    KEY_USAGE = 2.5.29.15;
    SUBJECT_ALT_NAME = 2.5.29.17;
    BASIC_CONSTRAINTS = 2.5.29.19;
    DELTA_CRL_INDICATOR = 2.5.29.27;
    ISSUING_DISTRIBUTION_POINT = 2.5.29.28;
    NAME_CONSTRAINTS = 2.5.29.30;
    CRL_DISTRIBUTION_POINTS = 2.5.29.31;
    CERTIFICATE_POLICIES = 2.5.29.32;
    POLICY_MAPPINGS = 2.5.29.33;
    AUTHORITY_KEY_ID = 2.5.29.35;
    POLICY_CONSTRAINTS = 2.5.29.36;
    EXTENDED_KEY_USAGE = 2.5.29.37;
    INHIBIT_ANY_POLICY = 2.5.29.54;
    AUTHORITY_INFO_ACCESS = 1.3.6.1.5.5.7.1.1;
    ACME_IDENTIFIER = 1.3.6.1.5.5.7.1.31;
    NETSCAPE_CERT_TYPE = 2.16.840.1.113730.1.1;
}

// Extended key usages.
oids! {
    ANY_EXTENDED_KEY_USAGE = 2.5.29.37.0;
    SERVER_AUTH = 1.3.6.1.5.5.7.3.1;
    CLIENT_AUTH = 1.3.6.1.5.5.7.3.2;
    OCSP_SIGNING = 1.3.6.1.5.5.7.3.9;
    NETSCAPE_SERVER_GATED_CRYPTO = 2.16.840.1.113730.4.1;
    MICROSOFT_SERVER_GATED_CRYPTO = 1.3.6.1.4.1.311.10.3.3;
}

// Keys, signatures and digests.
oids! {
    RSA = 1.2.840.113549.1.1.1;
    RSA_SHA1 = 1.2.840.113549.1.1.5;
    RSA_PSS = 1.2.840.113549.1.1.10;
    RSA_SHA256 = 1.2.840.113549.1.1.11;
    RSA_SHA384 = 1.2.840.113549.1.1.12;
    RSA_SHA512 = 1.2.840.113549.1.1.13;
    EC_PUBLIC_KEY = 1.2.840.10045.2.1;
    ECDSA_SHA256 = 1.2.840.10045.4.3.2;
    ECDSA_SHA384 = 1.2.840.10045.4.3.3;
    ECDSA_SHA512 = 1.2.840.10045.4.3.4;
    ED25519 = 1.3.101.112;
    SHA1 = 1.3.14.3.2.26;
}

// Encrypted private keys.
oids! {
    PBKDF2 = 1.2.840.113549.1.5.12;
    PBES2 = 1.2.840.113549.1.5.13;
    HMAC_SHA1 = 1.2.840.113549.2.7;
    HMAC_SHA256 = 1.2.840.113549.2.9;
    HMAC_SHA384 = 1.2.840.113549.2.10;
    HMAC_SHA512 = 1.2.840.113549.2.11;
    AES_128_CBC = 2.16.840.1.101.3.4.1.2;
    AES_192_CBC = 2.16.840.1.101.3.4.1.22;
    AES_256_CBC = 2.16.840.1.101.3.4.1.42;
}

// Attributes, content types and access methods.
oids! {
    COMMON_NAME = 2.5.4.3;
    EXTENSION_REQUEST = 1.2.840.113549.1.9.14;
    PKCS7_SIGNED_DATA = 1.2.840.113549.1.7.2;
    OCSP = 1.3.6.1.5.5.7.48.1;
}

/// OpenSSL's short name of a key or signature algorithm.
pub(crate) fn algorithm_name(oid: &[u8]) -> &'static str {
    match oid {
        RSA => "rsaEncryption",
        RSA_SHA1 => "RSA-SHA1",
        RSA_PSS => "RSASSA-PSS",
        RSA_SHA256 => "RSA-SHA256",
        RSA_SHA384 => "RSA-SHA384",
        RSA_SHA512 => "RSA-SHA512",
        EC_PUBLIC_KEY => "id-ecPublicKey",
        ECDSA_SHA256 => "ecdsa-with-SHA256",
        ECDSA_SHA384 => "ecdsa-with-SHA384",
        ECDSA_SHA512 => "ecdsa-with-SHA512",
        ED25519 => "ED25519",
        _ => "UNDEF",
    }
}
