//! Certificates that authorities make by ACME: each is tended by a task on a thread of its own, which never
//! waits for traffic, and traffic never waits for it.
//!
//! ```text
//!  Schedule ─► due ─► Order ◄─► authority        (crate `acme` decides, `client` asks)
//!                      │  └─► challenges: pages and handshakes that any thread answers
//!                      ▼
//!               chain and key ─► Keeper: the disk    ─► the running configuration, as `commit ssl cert`
//! ```
//!
//! | file | what |
//! |---|---|
//! | `managed` | what is known of each certificate, for `acme status` |
//! | `challenges` | what proves at the moment that a name is ours |
//! | `client` | requests to an authority |
//! | `addresses` | whether this machine has gained an address |
//! | `nodes` | other nodes with the same address |
//! | `renewer` | the course of one certificate |
//! | `stapling` | what authorities say of certificates (OCSP), whoever has ordered them |

mod addresses;
pub(crate) mod challenges;
mod client;
mod managed;
pub(crate) mod nodes;
mod renewer;
pub(crate) mod stapling;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use proxy_core::state::World;
use proxy_io::background::Background;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use self::managed::ManagedCertificate;
use self::renewer::Renewer;
use self::stapling::Stapling;
use crate::running::Running;

pub(crate) use self::managed::ManagedCertificates;

/// Writes the files of certificates and accounts, which a proxy without privileges may not.
pub trait Keeper: std::fmt::Debug + Send + Sync {
    /// Puts this into a file that the configuration names for it.
    ///
    /// # Errors
    /// Why it is not there now.
    fn keep(&self, file: &Path, pem: &str) -> Result<(), String>;
}

/// Seconds after 1970.
fn now() -> i64 {
    i64::try_from(sys::clock::unix_now().as_secs()).unwrap_or(i64::MAX)
}

/// The thread on which certificates are tended. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Authorities(Background<Arc<World>>);

impl Authorities {
    /// Begins the thread, which tends nothing yet.
    ///
    /// # Errors
    /// The system has no thread or no descriptors for it.
    pub(crate) fn start(
        running: Arc<dyn Running>,
        keeper: Option<Arc<dyn Keeper>>,
    ) -> io::Result<Self> {
        // The runtime API may be asked about them before the thread runs.
        let world = running.world();
        world.process.extension::<ManagedCertificates>().arrange(&world);
        let work = |mut received: mpsc::UnboundedReceiver<Arc<World>>| async move {
            tokio::task::spawn_local(stapling::tend(Arc::clone(&running)));
            let renewer = Rc::new(Renewer::new(running, keeper));
            let mut tended: BTreeMap<PathBuf, (Arc<ManagedCertificate>, AbortHandle)> =
                BTreeMap::new();
            while let Some(mut world) = received.recv().await {
                // One that came while a file was written has the certificate before.
                while let Ok(newer) = received.try_recv() {
                    world = newer;
                }
                world.process.extension::<Stapling>().changed.notify_one();
                let certificates = world.process.extension::<ManagedCertificates>().arrange(&world);
                tended.retain(|_, (own, task)| {
                    let stays = certificates.iter().any(|it| Arc::ptr_eq(it, own));
                    if !stays {
                        task.abort();
                    }
                    stays
                });
                for certificate in certificates {
                    tended.entry(certificate.file.clone()).or_insert_with(|| {
                        let tending = renewer::tend(Arc::clone(&certificate), Rc::clone(&renewer));
                        (certificate, tokio::task::spawn_local(tending).abort_handle())
                    });
                }
            }
        };
        Background::start("acme", work).map(Self)
    }

    /// From now on the certificates of this configuration are tended.
    pub(crate) fn follow(&self, world: &Arc<World>) {
        self.0.tell(Arc::clone(world));
    }
}
