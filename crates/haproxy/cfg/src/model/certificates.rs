//! The certificates of a `bind` line. A runtime command changes one among thousands, so the list can be copied and
//! searched without reading each certificate.

use std::fmt;
use std::hash::BuildHasher as _;
use std::ops::Deref;
use std::sync::Arc;

use findings::source::Span;
use rustc_hash::FxBuildHasher;
use sample::JwtCertificate;

use super::bind::Certificate;

/// A certificate that stays loaded even if no line uses it: one of a `crt-store`, or one for JWTs.
#[derive(Clone, Debug)]
pub struct StoredCertificate {
    /// The certificate. It may lack a private key.
    pub certificate: Arc<Certificate>,
    /// Its parsed keys, if its `jwt` option is on.
    pub jwt: Option<Arc<JwtCertificate>>,
}

impl StoredCertificate {
    /// Stores a certificate with this `jwt` setting.
    #[must_use]
    pub fn new(certificate: Certificate, jwt: bool) -> Self {
        let jwt = jwt.then(|| Arc::new(JwtCertificate::new(&certificate.pem)));
        Self { certificate: Arc::new(certificate), jwt }
    }

    /// Stores a certificate that no line of the configuration has loaded.
    #[must_use]
    pub fn from_pem(name: &str, pem: Arc<[u8]>, jwt: bool) -> Self {
        Self::new(Certificate::new(name.into(), name.into(), pem, Span::NOWHERE), jwt)
    }
}

/// Certificates in the order of the configuration. Copies share the list until one is changed.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct CertificateList(Arc<Shared>);

#[derive(Clone, Default, PartialEq, Eq)]
struct Shared {
    certificates: Vec<Arc<Certificate>>,
    /// One for each certificate.
    summaries: Vec<Summary>,
}

/// The properties of a certificate that a [`Selection`] tests.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Summary {
    name_hash: u32,
    /// Its line in a `crt-list`, or 0.
    line: u32,
    has_options: bool,
    is_default: bool,
    has_ocsp: bool,
}

/// Selects certificates of a [`CertificateList`].
#[derive(Clone, Copy, Debug)]
pub enum Selection<'a> {
    All,
    /// Those whose [`Certificate::path`] has this name in the runtime API.
    Named(&'a str),
    /// Those with [`Certificate::settings`].
    WithOptions,
    /// Those with [`Certificate::is_default`].
    MarkedDefault,
    /// Those with an OCSP response or an `ocsp-update` setting.
    WithOcsp,
}

impl CertificateList {
    /// The selected certificates with their indexes.
    pub fn select(&self, selection: Selection<'_>) -> Vec<(usize, &Certificate)> {
        let found = match selection {
            Selection::All => self.indexes(|_| true),
            Selection::Named(name) => {
                let hash = name_hash(name);
                let mut found = self.indexes(|it| it.name_hash == hash);
                found.retain(|index| self[*index].path.to_string_lossy() == name);
                found
            }
            Selection::WithOptions => self.indexes(|it| it.has_options),
            Selection::MarkedDefault => self.indexes(|it| it.is_default),
            Selection::WithOcsp => self.indexes(|it| it.has_ocsp),
        };
        found.into_iter().map(|index| (index, &*self[index])).collect()
    }

    /// The highest line number of this `crt-list`, or 0.
    #[must_use]
    pub fn last_line(&self, list: &str) -> u32 {
        let is_listed =
            |it: &Certificate| it.list_entry.as_ref().is_some_and(|it| *it.list == *list);
        let mut last = 0;
        for (summary, certificate) in self.0.summaries.iter().zip(self).rev() {
            if summary.line > last && is_listed(certificate) {
                last = summary.line;
            }
        }
        last
    }

    /// Replaces each selected certificate for which `replacement` returns one.
    pub fn replace(
        &mut self,
        selection: Selection<'_>,
        replacement: impl Fn(&Certificate) -> Option<Certificate>,
    ) {
        let selected = self.select(selection).into_iter();
        let new: Vec<_> =
            selected.filter_map(|(index, it)| Some((index, replacement(it)?))).collect();
        for (index, certificate) in new {
            let shared = Arc::make_mut(&mut self.0);
            shared.summaries[index] = Summary::of(&certificate);
            shared.certificates[index] = Arc::new(certificate);
        }
    }

    /// Removes each selected certificate for which `is_removed` is true.
    pub fn remove(&mut self, selection: Selection<'_>, is_removed: impl Fn(&Certificate) -> bool) {
        let selected = self.select(selection).into_iter().rev();
        let gone: Vec<_> =
            selected.filter_map(|(index, it)| is_removed(it).then_some(index)).collect();
        for index in gone {
            let shared = Arc::make_mut(&mut self.0);
            shared.summaries.remove(index);
            shared.certificates.remove(index);
        }
    }

    fn indexes(&self, is_selected: impl Fn(&Summary) -> bool) -> Vec<usize> {
        let mut found = Vec::new();
        for (index, summary) in self.0.summaries.iter().enumerate() {
            if is_selected(summary) {
                found.push(index);
            }
        }
        found
    }
}

impl Deref for CertificateList {
    type Target = [Arc<Certificate>];

    fn deref(&self) -> &Self::Target {
        &self.0.certificates
    }
}

impl<'a> IntoIterator for &'a CertificateList {
    type Item = &'a Arc<Certificate>;
    type IntoIter = std::slice::Iter<'a, Arc<Certificate>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl Extend<Arc<Certificate>> for CertificateList {
    fn extend<I: IntoIterator<Item = Arc<Certificate>>>(&mut self, certificates: I) {
        for certificate in certificates {
            let shared = Arc::make_mut(&mut self.0);
            shared.summaries.push(Summary::of(&certificate));
            shared.certificates.push(certificate);
        }
    }
}

impl fmt::Debug for CertificateList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self).finish()
    }
}

impl Summary {
    fn of(certificate: &Certificate) -> Self {
        Self {
            name_hash: name_hash(&certificate.path.to_string_lossy()),
            line: certificate.list_entry.as_ref().map_or(0, |it| it.line),
            has_options: certificate.settings.is_some(),
            is_default: certificate.is_default,
            has_ocsp: certificate.ocsp_response.is_some() || certificate.ocsp_update.is_some(),
        }
    }
}

fn name_hash(name: &str) -> u32 {
    FxBuildHasher.hash_one(name) as u32
}
