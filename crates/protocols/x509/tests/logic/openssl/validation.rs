//! Path validation gives the verdicts, error codes and depths of `openssl verify`.
//!
//! Set `X509_SEED` to explore other random chains.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use asn1_rs::oid;
use rustls::pki_types::{CertificateDer, UnixTime};
use standfast_x509::Purpose;
use standfast_x509::verify::ChainVerifier;

use crate::openssl::pki::{
    ALT_NAME, BASIC_CONSTRAINTS, Cert, Crl, Extension, FAR_AHEAD, Identity, KEY_USAGE, LONG_AGO,
    NOW, ORGANIZATION, TOMORROW, TRUE, UNKNOWN, YESTERDAY, attribute, pem, sequence, tlv,
};

const EXTENDED_KEY_USAGE: &[u8] = &oid!(raw 2.5.29.37);
const NAME_CONSTRAINTS: &[u8] = &oid!(raw 2.5.29.30);
const CRL_SCOPE: &[u8] = &oid!(raw 2.5.29.28);
const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;
const EMAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const URI: u8 = 0x86;
const IP: u8 = 0x87;

/// Errors as (depth, `X509_V_ERR_` code), in the order in which they are reported.
type Errors = Vec<(usize, u32)>;

/// Changes a case at one depth of its chain.
type Edit = fn(&mut Case, usize);

/// Edits of the certificate at any depth.
const CERTIFICATE_EDITS: &[(&str, Edit)] = &[
    ("expired", |case, at| case.cert(at).validity = [LONG_AGO, YESTERDAY]),
    ("not yet valid", |case, at| case.cert(at).validity = [TOMORROW, FAR_AHEAD]),
    ("version 1", |case, at| case.cert(at).version = 1),
    ("no key identifiers", |case, at| case.cert(at).has_key_ids = false),
    ("bad signature", |case, at| case.cert(at).is_forged = true),
    ("CA:FALSE", |case, at| case.cert(at).set(Extension::new(BASIC_CONSTRAINTS, sequence(&[])))),
    ("no basic constraints", |case, at| case.cert(at).remove(BASIC_CONSTRAINTS)),
    ("path length 0", |case, at| case.limit_path(at, 0)),
    ("path length 1", |case, at| case.limit_path(at, 1)),
    ("digitalSignature", |case, at| case.key_usage(at, 0x80)),
    ("keyEncipherment", |case, at| case.key_usage(at, 0x20)),
    ("keyCertSign and cRLSign", |case, at| case.key_usage(at, 0x06)),
    ("keyCertSign without cRLSign", |case, at| {
        case.key_usage(at, 0x84);
        case.enable_crls();
    }),
    ("only keyCertSign marks a CA", |case, at| {
        case.key_usage(at, 0x86);
        case.cert(at).remove(BASIC_CONSTRAINTS);
    }),
    ("serverAuth", |case, at| case.extended_usage(at, &oid!(raw 1.3.6.1.5.5.7.3.1))),
    ("clientAuth", |case, at| case.extended_usage(at, &oid!(raw 1.3.6.1.5.5.7.3.2))),
    ("anyExtendedKeyUsage", |case, at| case.extended_usage(at, &oid!(raw 2.5.29.37.0))),
    ("nsCertType server", |case, at| {
        case.cert(at).set(Extension::new(&oid!(raw 2.16.840.1.113730.1.1), vec![3, 2, 6, 0x40]));
    }),
    ("unknown critical extension", |case, at| {
        case.cert(at).set(Extension::critical(UNKNOWN, vec![5, 0]));
    }),
    ("critical policy", |case, at| {
        let policies = sequence(&[&sequence(&[&tlv(6, &[UNKNOWN])])]);
        case.cert(at).set(Extension::critical(&oid!(raw 2.5.29.32), policies));
    }),
    ("no alternative names", |case, at| case.cert(at).remove(ALT_NAME)),
];

/// Edits of a CA, at depth 1 or above.
const CA_EDITS: &[(&str, Edit)] = &[
    ("missing", |case, at| case.chain[at].source = Source::Missing),
    ("only sent", |case, at| case.chain[at].source = Source::Sent),
    ("trusted", |case, at| case.chain[at].source = Source::Trusted),
    ("other key", |case, at| {
        let is_root = at + 1 == case.chain.len();
        let cert = case.cert(at);
        cert.subject.key |= 0x40;
        if is_root {
            cert.issuer.key |= 0x40;
        }
    }),
    ("name in another case", |case, at| {
        let issuer = &mut case.cert(at - 1).issuer;
        *issuer = Identity::new(&format!("ca  {at}"), issuer.key);
    }),
    ("permitted domain", |case, at| case.constrain(at, PERMITTED, DNS, b"example.com")),
    ("other permitted domain", |case, at| case.constrain(at, PERMITTED, DNS, b"ample.com")),
    ("excluded domain", |case, at| case.constrain(at, EXCLUDED, DNS, b".EXAMPLE.com")),
    ("permitted e-mail host", |case, at| case.constrain(at, PERMITTED, EMAIL, b"example.com")),
    ("permitted e-mail domain", |case, at| case.constrain(at, PERMITTED, EMAIL, b".example.com")),
    ("excluded mailbox", |case, at| case.constrain(at, EXCLUDED, EMAIL, b"a@example.com")),
    ("excluded URI domain", |case, at| case.constrain(at, EXCLUDED, URI, b".example.com")),
    ("permitted network", |case, at| {
        case.constrain(at, PERMITTED, IP, &[198, 51, 100, 0, 255, 255, 255, 0]);
    }),
    ("other permitted network", |case, at| {
        case.constrain(at, PERMITTED, IP, &[203, 0, 113, 0, 255, 255, 255, 0]);
    }),
    ("permitted organization", |case, at| case.constrain_organization(at, PERMITTED, b"TEST")),
    ("excluded organization", |case, at| case.constrain_organization(at, EXCLUDED, b"Test")),
    ("CRL", |case, _| case.enable_crls()),
    ("CRL of version 1", |case, at| case.crl(at, |crl| crl.version = 1)),
    ("CRL without nextUpdate", |case, at| case.crl(at, |crl| crl.next_update = None)),
    ("expired CRL", |case, at| case.crl(at, |crl| crl.next_update = Some(YESTERDAY))),
    ("future CRL", |case, at| case.crl(at, |crl| crl.this_update = TOMORROW)),
    ("CRL with a bad signature", |case, at| case.crl(at, |crl| crl.is_forged = true)),
    ("no CRL", |case, at| case.crl(at, |crl| *crl = Crl::new(&Identity::new("Other", 0x20)))),
    ("CRL revokes", |case, at| {
        let serial = case.cert(at - 1).serial.clone();
        case.crl(at, |crl| crl.revoked.push(serial));
    }),
    ("CRL with an unknown critical extension", |case, at| {
        case.crl(at, |crl| crl.extensions.push(Extension::critical(UNKNOWN, vec![5, 0])));
    }),
    ("CRL only for CAs", |case, at| case.crl_scope(at, &[0x82, 1, 0xff])),
    ("CRL only for some reasons", |case, at| case.crl_scope(at, &[0x83, 2, 6, 0x40])),
    ("CRL of another distribution point", |case, at| case.crl_scope(at, &distribution_point())),
];

/// Where the verifier finds a CA certificate.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Source {
    Sent,
    Trusted,
    Missing,
}

pub(crate) struct Link {
    pub cert: Cert,
    source: Source,
    /// The CRL that this CA issues.
    crl: Crl,
}

impl Link {
    fn new(cert: Cert, source: Source) -> Self {
        Self { crl: Crl::new(&cert.subject), cert, source }
    }
}

pub(crate) struct Case {
    /// The leaf first.
    pub chain: Vec<Link>,
    purpose: Purpose,
    checks_crls: bool,
    allows_partial_chain: bool,
}

impl Case {
    /// A valid chain of `length` certificates whose root is trusted.
    pub(crate) fn new(length: usize) -> Self {
        let identity = |depth: usize| match depth.min(length - 1) {
            0 => Identity::new("www.example.com", 0),
            depth => Identity::new(&format!("CA {depth}"), depth as u8),
        };
        let mut leaf = Cert::leaf(&identity(0), &identity(1));
        let names = [
            tlv(DNS, &[b"www.example.com"]),
            tlv(EMAIL, &[b"a@example.com"]),
            tlv(URI, &[b"https://www.example.com/a"]),
            tlv(IP, &[&[198, 51, 100, 1]]),
        ];
        leaf.set(Extension::new(ALT_NAME, sequence(&[&names.concat()])));
        let cas = (1..length).map(|depth| Cert::ca(&identity(depth), &identity(depth + 1)));
        let mut chain: Vec<_> =
            [leaf].into_iter().chain(cas).map(|cert| Link::new(cert, Source::Sent)).collect();
        chain[length - 1].source = Source::Trusted;
        Self { chain, purpose: Purpose::Client, checks_crls: false, allows_partial_chain: false }
    }

    fn cert(&mut self, at: usize) -> &mut Cert {
        &mut self.chain[at].cert
    }

    fn limit_path(&mut self, at: usize, limit: u8) {
        self.cert(at)
            .set(Extension::critical(BASIC_CONSTRAINTS, sequence(&[TRUE, &[2, 1, limit]])));
    }

    fn key_usage(&mut self, at: usize, bits: u8) {
        self.cert(at).set(Extension::critical(KEY_USAGE, vec![3, 2, 0, bits]));
    }

    fn extended_usage(&mut self, at: usize, usage: &[u8]) {
        self.cert(at).set(Extension::new(EXTENDED_KEY_USAGE, sequence(&[&tlv(6, &[usage])])));
    }

    fn constrain(&mut self, at: usize, subtrees: u8, kind: u8, base: &[u8]) {
        let value = sequence(&[&tlv(subtrees, &[&sequence(&[&tlv(kind, &[base])])])]);
        self.cert(at).set(Extension::critical(NAME_CONSTRAINTS, value));
    }

    fn constrain_organization(&mut self, at: usize, subtrees: u8, organization: &[u8]) {
        let name = sequence(&[&tlv(0x31, &[&attribute(ORGANIZATION, 0x13, organization)])]);
        self.constrain(at, subtrees, 0xa4, &name);
    }

    fn enable_crls(&mut self) {
        self.checks_crls = true;
    }

    fn crl(&mut self, at: usize, edit: impl FnOnce(&mut Crl)) {
        self.enable_crls();
        edit(&mut self.chain[at].crl);
    }

    fn crl_scope(&mut self, at: usize, scope: &[u8]) {
        self.crl(at, |crl| {
            crl.extensions.retain(|it| it.id != CRL_SCOPE);
            crl.extensions.push(Extension::critical(CRL_SCOPE, sequence(&[scope])));
        });
    }

    /// The CA file. An unrelated root keeps it from being empty.
    fn ca_file(&self) -> String {
        let other = Identity::new("Unrelated", 0x30);
        let trusted = self.chain.iter().filter(|it| it.source == Source::Trusted);
        let all = trusted.map(|it| it.cert.to_der()).chain([Cert::ca(&other, &other).to_der()]);
        all.map(|der| pem("CERTIFICATE", &der)).collect()
    }

    fn sent(&self) -> Vec<CertificateDer<'static>> {
        let sent = self.chain[1..].iter().filter(|it| it.source == Source::Sent);
        sent.map(|it| it.cert.to_der().into()).collect()
    }

    fn crl_file(&self) -> Option<String> {
        let crls = self.chain.iter().map(|it| pem("X509 CRL", &it.crl.to_der()));
        self.checks_crls.then(|| crls.collect())
    }

    pub(crate) fn our_errors(&self) -> Errors {
        let crls = self.crl_file();
        let crls = crls.as_ref().map(String::as_bytes);
        let mut chain_verifier =
            ChainVerifier::new(self.ca_file().as_bytes(), crls, self.purpose).unwrap();
        if self.allows_partial_chain {
            chain_verifier = chain_verifier.with_partial_chains();
        }
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
        let errors =
            chain_verifier.verify(&self.chain[0].cert.to_der(), &self.sent(), self.purpose, now);
        errors.iter().map(|it| (it.depth, it.code)).collect()
    }

    /// `openssl verify` continues after some errors, and stops at the others.
    pub(crate) fn openssl_errors(&self) -> Errors {
        let folder = tempfile::tempdir().unwrap();
        let write =
            |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
        let mut command = Command::new("openssl");
        command.current_dir(&folder).args(["verify", "-no-CApath", "-no-CAstore", "-CAfile", "ca"]);
        command.args(["-attime", &NOW.to_string(), "-purpose"]);
        command.arg(if self.purpose == Purpose::Client { "sslclient" } else { "sslserver" });
        write("ca", &self.ca_file());
        let sent: String = self.sent().iter().map(|der| pem("CERTIFICATE", der)).collect();
        if !sent.is_empty() {
            write("sent", &sent);
            command.args(["-untrusted", "sent"]);
        }
        if let Some(crls) = self.crl_file() {
            write("crls", &crls);
            // HAProxy checks the whole chain.
            command.args(["-crl_check_all", "-CRLfile", "crls"]);
        }
        if self.allows_partial_chain {
            command.arg("-partial_chain");
        }
        write("leaf", &pem("CERTIFICATE", &self.chain[0].cert.to_der()));
        let output = command.arg("leaf").output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        let parse = |line: &str| {
            let (code, rest) = line.strip_prefix("error ")?.split_once(" at ")?;
            Some((rest.split_once(" depth")?.0.parse().ok()?, code.parse().ok()?))
        };
        let errors: Errors = text.lines().filter_map(parse).collect();
        assert_eq!(output.status.success(), errors.is_empty(), "{text}");
        errors
    }

    /// Whether the case has one of the [`intended_differences`].
    fn differs_on_purpose(&self) -> bool {
        let (root, below) = self.chain.split_last().unwrap();
        let has_unverifiable_anchor = below.iter().zip(&self.chain[1..]).any(|(link, issuer)| {
            let is_signed = !link.cert.is_forged && link.cert.issuer.key == issuer.cert.subject.key;
            link.source == Source::Trusted && !is_signed
        });
        let has_scoped_root_crl = root.crl.extensions.iter().any(|it| it.id == CRL_SCOPE);
        has_unverifiable_anchor || has_scoped_root_crl
    }
}

fn distribution_point() -> Vec<u8> {
    tlv(0xa0, &[&tlv(0xa0, &[&tlv(URI, &[b"http://crl.example.com/a"])])])
}

/// Collects the results of many cases, so that one run shows every mismatch.
#[derive(Default)]
struct Comparison {
    mismatches: Vec<String>,
    /// The codes that OpenSSL reported, and 0 for success.
    codes: BTreeSet<u32>,
}

impl Comparison {
    /// The verdicts must be equal, and our errors must start with those that OpenSSL reports.
    fn check(&mut self, name: &str, case: &Case) {
        let (ours, mut theirs) = (case.our_errors(), case.openssl_errors());
        self.codes.extend(theirs.iter().map(|(_, code)| *code));
        self.codes.extend(theirs.is_empty().then_some(0));
        // OpenSSL checks a root against its own CRL, and so reports that CRL's dates twice.
        let root = case.chain.len() - 1;
        let repeated = theirs.clone();
        theirs.retain(|&(depth, code)| {
            !(depth == root
                && root > 0
                && matches!(code, 11 | 12)
                && repeated.contains(&(root - 1, code)))
        });
        // We skip the name constraints of a certificate that was not issued by a CA.
        if theirs.iter().any(|&(depth, code)| depth > 1 && code == 79) {
            theirs.retain(|(_, code)| !matches!(code, 47 | 48));
        }
        if ours.is_empty() != theirs.is_empty() || !ours.starts_with(&theirs) {
            self.mismatches.push(format!("{name}: OpenSSL {theirs:?}, ours {ours:?}"));
        }
    }

    fn finish(self) -> BTreeSet<u32> {
        assert!(self.mismatches.is_empty(), "\n{}", self.mismatches.join("\n"));
        self.codes
    }
}

#[test]
fn each_edit_at_each_depth() {
    let mut comparison = Comparison::default();
    for (edits, depths) in [(CERTIFICATE_EDITS, 0..3), (CA_EDITS, 1..3)] {
        for (name, edit) in edits {
            for depth in depths.clone() {
                let mut case = Case::new(3);
                edit(&mut case, depth);
                if !case.differs_on_purpose() {
                    comparison.check(&format!("{name} at {depth}"), &case);
                }
            }
        }
    }
    let codes = [0, 3, 7, 8, 9, 10, 11, 12, 19, 20, 23, 25, 26, 32, 34, 35, 36, 44, 47, 48, 79];
    assert_eq!(comparison.finish(), codes.into());
}

#[test]
fn random_combinations() {
    let seed = std::env::var("X509_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(seed);
    let mut comparison = Comparison::default();
    for _ in 0..200 {
        let length = random.usize(2..=4);
        let mut case = Case::new(length);
        case.purpose = if random.bool() { Purpose::Client } else { Purpose::Server };
        let mut name = format!("{length} certificates, {:?}", case.purpose);
        for _ in 0..random.usize(2..=3) {
            let (edits, lowest) =
                if random.bool() { (CERTIFICATE_EDITS, 0) } else { (CA_EDITS, 1) };
            let ((label, edit), depth) =
                (random.choice(edits).unwrap(), random.usize(lowest..length));
            edit(&mut case, depth);
            name += &format!(", {label} at {depth}");
        }
        if !case.differs_on_purpose() {
            comparison.check(&name, &case);
        }
    }
    let codes = comparison.finish();
    assert!(codes.contains(&0) && codes.len() > 10, "{codes:?}");
}

#[test]
fn self_signed_leaves() {
    let mut comparison = Comparison::default();
    for (name, edit) in CERTIFICATE_EDITS {
        for (trust, source) in [("trusted", Source::Trusted), ("untrusted", Source::Missing)] {
            let mut case = Case::new(1);
            case.chain[0].source = source;
            edit(&mut case, 0);
            case.checks_crls = false;
            comparison.check(&format!("{trust}, {name}"), &case);
        }
    }
    assert!(comparison.finish().is_superset(&[0, 18].into()));
}

#[test]
fn chains_that_end_with_a_trusted_intermediate() {
    let mut comparison = Comparison::default();
    for allows_partial_chain in [false, true] {
        for (root, source) in [("missing", Source::Missing), ("sent", Source::Sent)] {
            for trusted in [1, 2] {
                let mut case = Case { allows_partial_chain, ..Case::new(4) };
                case.chain[trusted].source = Source::Trusted;
                case.chain[3].source = source;
                comparison.check(&format!("{allows_partial_chain}, {root}, {trusted}"), &case);
            }
        }
    }
    assert_eq!(comparison.finish(), [0, 2].into());
}

#[test]
fn cross_signed_roots() {
    let mut comparison = Comparison::default();
    let old = Identity::new("Old root", 9);
    for (trusts_new, trusts_old) in [(true, true), (true, false), (false, true), (false, false)] {
        for expired in [None, Some(2), Some(3), Some(4)] {
            let source = |is_trusted| if is_trusted { Source::Trusted } else { Source::Missing };
            let mut case = Case::new(3);
            case.chain[2].source = source(trusts_new);
            let cross = Cert::ca(&case.chain[2].cert.subject, &old);
            case.chain.push(Link::new(cross, Source::Sent));
            case.chain.push(Link::new(Cert::ca(&old, &old), source(trusts_old)));
            if let Some(index) = expired {
                case.cert(index).validity = [LONG_AGO, YESTERDAY];
            }
            if (trusts_new, trusts_old, expired) == (true, true, Some(2)) {
                // OpenSSL does not try a second path.
                assert_eq!((case.openssl_errors(), case.our_errors()), (vec![(2, 10)], vec![]));
                continue;
            }
            comparison.check(&format!("new {trusts_new}, old {trusts_old}, {expired:?}"), &case);
        }
    }
    assert_eq!(comparison.finish(), [0, 10, 20].into());
}

#[test]
fn renewed_and_rekeyed_cas() {
    let mut comparison = Comparison::default();
    for depth in [1, 2] {
        let mut case = Case::new(3);
        let renewed = Cert { serial: vec![9], ..case.cert(depth).clone() };
        case.cert(depth).validity = [LONG_AGO, YESTERDAY];
        case.chain.push(Link::new(renewed, case.chain[depth].source));
        comparison.check(&format!("renewed at {depth}"), &case);
    }
    // The old key certifies the new one. That link does not count towards the path length.
    let mut case = Case::new(2);
    let old = case.cert(1).subject.clone();
    let new = Identity { key: 9, ..old.clone() };
    case.limit_path(1, 0);
    case.cert(0).issuer = new.clone();
    case.chain.push(Link::new(Cert::ca(&new, &old), Source::Sent));
    comparison.check("rekeyed", &case);
    assert_eq!(comparison.finish(), [0].into());
}

/// An unauthenticated peer must not make us compare thousands of its names with thousands of its
/// constraints.
#[test]
fn name_constraints_of_an_unauthenticated_ca_are_skipped() {
    let mut case = Case::new(3);
    case.constrain(1, EXCLUDED, DNS, b"example.com");
    assert_eq!(case.our_errors(), [(0, 48)]);
    case.cert(1).is_forged = true;
    assert_eq!(case.our_errors(), [(1, 7)]);
    case.chain[2].source = Source::Missing;
    assert_eq!(case.our_errors(), [(1, 20)]);
}

/// `docs/differences-haproxy.md` lists these.
#[test]
fn intended_differences() {
    let only_openssl_rejects = |case: &Case, error| {
        assert_eq!((case.openssl_errors(), case.our_errors()), (vec![error], vec![]));
    };
    // A leaf in the CA file needs no issuer.
    let mut case = Case::new(2);
    (case.chain[0].source, case.chain[1].source) = (Source::Trusted, Source::Missing);
    only_openssl_rejects(&case, (0, 20));

    // An intermediate in the CA file needs no valid signature: its root may have used SHA-1.
    let mut case = Case::new(3);
    case.chain[1].source = Source::Trusted;
    case.cert(1).is_forged = true;
    only_openssl_rejects(&case, (1, 7));

    // A root needs no CRL that covers it.
    let mut case = Case::new(2);
    case.crl_scope(1, &distribution_point());
    let points = sequence(&[&sequence(&[&distribution_point()])]);
    case.cert(0).set(Extension::new(&oid!(raw 2.5.29.31), points));
    only_openssl_rejects(&case, (1, 44));
}
