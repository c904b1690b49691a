//! Compares checks: whether they are equal, and whether their results are interchangeable, so that
//! one can continue with the other's state.

use std::hash::{DefaultHasher, Hasher as _};
use std::net::SocketAddr;
use std::time::Duration;

use keepalived_conf::model::checker::{Checker, CheckerKind, Timing};
use probe::http::Version;
use tls::Settings;

use super::plan::{CheckPlan, RsPlan};

impl CheckPlan {
    /// Whether it is a `MISC_CHECK` whose script cannot be run.
    pub(crate) fn lacks_script(&self) -> bool {
        matches!(self.checker.kind, CheckerKind::Misc(_)) && self.script.is_none()
    }

    /// Whether a running check with this plan can continue with the other plan.
    pub(super) fn is_equivalent(&self, other: &Self) -> bool {
        let Checker { kind, schedule, log_all_failures, block: _ } = &self.checker;
        let theirs = &other.checker;
        *kind == theirs.kind
            && Timing { alpha: theirs.schedule.alpha, ..*schedule } == theirs.schedule
            && *log_all_failures == theirs.log_all_failures
            && self.script == other.script
    }

    /// Like [`Self::fingerprint`], but ignores the changes across which Keepalived keeps a result at a reload: explicit
    /// defaults, the `virtualhost` of its `block`, `enable_sni` and `payload`.
    pub(super) fn loose_fingerprint(&self, block: &RsPlan, server: SocketAddr) -> u64 {
        let mut kind = self.checker.kind.clone();
        kind.targets().iter_mut().for_each(|target| target.complete(server));
        match &mut kind {
            CheckerKind::Http(http) => {
                if let Some(tls) = &mut http.tls {
                    tls.sni = false;
                }
                for page in &mut http.pages {
                    if page.host.as_deref() == block.settings.model.virtualhost.as_deref() {
                        page.host = None;
                    }
                    if page.status == [(200, 299)] {
                        page.status.clear();
                    }
                }
            }
            CheckerKind::Udp(udp) => udp.payload = None,
            _ => {}
        }
        fingerprint(&kind)
    }
}

/// Computes [`CheckPlan::fingerprint`]. As in Keepalived, credentials (the user of a script, the `SSL` block) and the
/// HTTP version are ignored.
pub(super) fn fingerprint(kind: &CheckerKind) -> u64 {
    let keyword = kind.keyword();
    let bytes = match kind {
        CheckerKind::Misc(misc) => {
            postcard::to_stdvec(&(keyword, &misc.command.words, misc.dynamic))
        }
        // The value is reported at once, whatever the weight.
        CheckerKind::File(file) => postcard::to_stdvec(&(keyword, &file.file)),
        kind => {
            let mut kind = kind.clone();
            kind.targets().iter_mut().for_each(|target| target.timeout = Duration::ZERO);
            if let CheckerKind::Http(http) = &mut kind {
                http.version = Version::default();
                if let Some(tls) = &mut http.tls {
                    *tls = Settings { sni: tls.sni, ..Settings::default() };
                }
            }
            postcard::to_stdvec(&(keyword, kind))
        }
    };
    let mut hasher = DefaultHasher::new();
    // Serialisation can only fail for lack of memory.
    hasher.write(&bytes.unwrap_or_default());
    hasher.finish()
}
