//! The extra files of a certificate, and the intermediate CA certificates that complete its chain.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use x509::Certificate;

/// `ssl-load-extra-files` and related settings.
#[derive(Clone, Debug)]
pub struct ExtraFiles {
    /// `bundle`: load certificates with several key types under one name.
    pub(crate) bundles: bool,
    /// `key`: load keys from separate files.
    pub(crate) keys: bool,
    /// `ocsp`: load OCSP responses.
    pub(crate) responses: bool,
    /// `issuer`: load CA certificates that are not sent to clients.
    pub(crate) issuers: bool,
    /// `ssl-load-extra-del-ext`: the key of `a.crt` is `a.key`, not `a.crt.key`.
    pub(crate) strips_extension: bool,
    /// `ssl-skip-self-issued-ca`
    pub(crate) skips_roots: bool,
    /// `issuers-chain-path`: the path and content of each PEM file.
    pub(crate) chains: Vec<(PathBuf, Vec<u8>)>,
}

impl Default for ExtraFiles {
    fn default() -> Self {
        let (strips_extension, skips_roots, chains) = (false, false, Vec::new());
        Self {
            bundles: true,
            keys: true,
            responses: true,
            issuers: true,
            strips_extension,
            skips_roots,
            chains,
        }
    }
}

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";
/// Starts the line that names the file of an appended chain. PEM readers ignore text between blocks.
const CHAIN_FILE: &str = "Chain from ";

/// The certificates of a PEM file, each as text and as DER.
fn certificates(pem: &str) -> Vec<(&str, Vec<u8>)> {
    let mut found = Vec::new();
    let mut rest = pem;
    while let Some(start) = rest.find(BEGIN) {
        let Some(length) = rest[start..].find(END) else { break };
        let text = &rest[start..start + length + END.len()];
        found.extend(x509::from_pem(text.as_bytes()).map(|der| (text, der)));
        rest = &rest[start + length..];
    }
    found
}

impl ExtraFiles {
    /// The path of a certificate's extra file with this extension, such as `key`.
    pub(crate) fn extra_file(&self, path: &Path, extension: &str) -> PathBuf {
        if self.strips_extension && path.extension().is_some_and(|it| it == "crt") {
            return path.with_extension(extension);
        }
        let mut longer = path.as_os_str().to_owned();
        longer.push(".");
        longer.push(extension);
        longer.into()
    }

    /// The PEM text to serve for a certificate file: with its chain from `issuers-chain-path` if it
    /// has none, and without root CAs if `ssl-skip-self-issued-ca` is set.
    #[must_use]
    pub fn complete(&self, pem: Vec<u8>) -> Vec<u8> {
        if self.chains.is_empty() && !self.skips_roots {
            return pem;
        }
        let Ok(mut text) = String::from_utf8(pem.clone()) else { return pem };
        let own = certificates(&text);
        if let [(_, der)] = &own[..]
            && let Some((path, chain)) = self.chains.iter().find(|(_, chain)| is_issuer(chain, der))
        {
            text.extend(["\n", CHAIN_FILE, &path.to_string_lossy(), "\n"]);
            text.push_str(&String::from_utf8_lossy(chain));
        }
        if self.skips_roots {
            let all = certificates(&text);
            let roots: Vec<String> = all
                .iter()
                // A self-signed leaf may appear a second time, as its own chain.
                .filter(|(_, der)| *der != all[0].1)
                .filter(|(_, der)| {
                    Certificate::parse(der).is_some_and(|it| it.issuer.der == it.subject.der)
                })
                .map(|(text, _)| (*text).to_owned())
                .collect();
            for root in roots {
                text = text.replace(&root, "");
            }
        }
        text.into_bytes()
    }

    /// The file of `issuers-chain-path` that [`Self::complete`] has appended to this PEM text.
    #[must_use]
    pub fn chain_file(pem: &[u8]) -> Option<String> {
        let text = String::from_utf8_lossy(pem);
        text.lines().find_map(|line| line.strip_prefix(CHAIN_FILE)).map(str::to_owned)
    }

    /// The CA certificates, as PEM, from which [`Self::complete`] may remove a root. An OCSP
    /// request needs the issuer's certificate.
    pub fn skipped_issuers(&self, pem: &[u8]) -> Vec<Arc<[u8]>> {
        if !self.skips_roots {
            return Vec::new();
        }
        let text = String::from_utf8_lossy(pem);
        let all = certificates(&text);
        let Some(((_, own), others)) = all.split_first() else { return Vec::new() };
        let chains =
            self.chains.iter().map(|(_, chain)| &chain[..]).filter(|chain| is_issuer(chain, own));
        others.iter().map(|(text, _)| text.as_bytes()).chain(chains).map(Arc::from).collect()
    }
}

/// Whether the first certificate of `chain` is the issuer of `der`.
fn is_issuer(chain: &[u8], der: &[u8]) -> bool {
    let ca = x509::from_pem(chain);
    let ca = ca.as_deref().and_then(Certificate::parse);
    let own = Certificate::parse(der);
    own.zip(ca).is_some_and(|(own, ca)| own.names_issuer(&ca))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A certificate with a dummy key. Only its subject and issuer matter.
    fn certificate(subject: u8, issuer: u8) -> String {
        let name =
            |letter: u8| vec![0x30, 12, 0x31, 10, 0x30, 8, 6, 3, 0x55, 4, 3, 0x0c, 1, letter];
        let key = [0x30, 9, 0x30, 4, 6, 2, 0x2a, 3, 3, 1, 0];
        let time = [0x17, 13].iter().chain(b"260101000000Z").copied().collect::<Vec<u8>>();
        let algorithm = [0x30, 4, 6, 2, 0x2a, 3];
        let validity = [vec![0x30, 30], time.clone(), time].concat();
        let content =
            [&[2, 1, 1][..], &algorithm, &name(issuer), &validity, &name(subject), &key].concat();
        let content = [&[0x30, content.len() as u8][..], &content, &algorithm, &[3, 1, 0]].concat();
        let der = [&[0x30, 0x81, content.len() as u8][..], &content].concat();
        let digits = String::from_utf8(sample::encode_base64(&der)).unwrap();
        format!("{BEGIN}\n{digits}\n{END}\n")
    }

    #[test]
    fn a_lone_certificate_gets_the_chain_of_its_issuer() {
        let (leaf, middle, root) =
            (certificate(b'a', b'm'), certificate(b'm', b'r'), certificate(b'r', b'r'));
        let other = certificate(b'x', b'r');
        let mut extras = ExtraFiles::default();
        let complete = |extras: &ExtraFiles, pem: &str| {
            let text = String::from_utf8(extras.complete(pem.into())).unwrap();
            certificates(&text).into_iter().map(|(text, _)| format!("{text}\n")).collect::<Vec<_>>()
        };
        assert_eq!(complete(&extras, &leaf).concat(), leaf);
        extras.chains = vec![
            ("a".into(), other.clone().into()),
            ("b".into(), format!("{middle}{root}").into()),
        ];
        assert_eq!(ExtraFiles::chain_file(&extras.complete(leaf.clone().into())).unwrap(), "b");
        assert_eq!(complete(&extras, &leaf), [leaf.clone(), middle.clone(), root.clone()]);
        // A certificate that already has a chain keeps it.
        let own = format!("{leaf}{other}");
        assert_eq!(complete(&extras, &own), [leaf.clone(), other]);
        extras.skips_roots = true;
        assert_eq!(complete(&extras, &leaf), [leaf, middle]);
        // A self-signed leaf is not removed as a root.
        assert_eq!(complete(&extras, &root), [root]);
    }
}
