//! Looks up this host's fully qualified name in DNS. Many mail servers reject a greeting or sender without a
//! domain.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::settings::MailConfig;

/// How long an alert waits for the name. A later result is used for the next alert.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// That timeout during a stop or an upgrade, when the little time left is needed for the mail server.
pub(super) const URGENT_LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);

/// Which settings are defaults derived from a host name without a domain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unqualified {
    pub(super) router_id: bool,
    pub(super) from: bool,
    pub(super) helo: bool,
}

/// The cached name, because name servers may be unreachable when an alert is due.
#[derive(Clone, Default)]
pub(super) struct QualifiedName(Arc<OnceLock<String>>);

impl QualifiedName {
    /// Puts the name into the settings that lack it.
    pub(super) async fn complete(self, mut config: MailConfig, timeout: Duration) -> MailConfig {
        let Unqualified { router_id, from, helo } = config.unqualified;
        if (router_id || from || helo) && self.0.get().is_none() {
            let known = Arc::clone(&self.0);
            let search = sys::blocking::call(move || {
                if let Some(name) = sys::users::canonical_host_name().filter(|it| it.contains('.'))
                {
                    let _ = known.set(name);
                }
                Ok(())
            });
            let _ = tokio::time::timeout(timeout, search).await;
        }
        let Some(name) = self.0.get() else { return config };
        if router_id {
            config.router_id.clone_from(name);
        }
        if from && let Some((user, _)) = config.from.rsplit_once('@') {
            config.from = format!("{user}@{name}");
        }
        if helo {
            config.helo.clone_from(name);
        }
        config
    }
}
