//! ACME certificates and OCSP updates. Each certificate has a task on a dedicated thread, so that these tasks and
//! traffic never wait for each other.
//!
//! ```text
//!  Schedule ─► due ─► Order ◄─► CA        (crate `acme` decides, `client` sends)
//!                      │  └─► challenges: HTTP responses and handshakes on any thread
//!                      ▼
//!               chain and key ─► CertificateWriter ─► the active configuration, as `commit ssl cert`
//! ```
//!
//! | file | job |
//! |---|---|
//! | `managed` | the state of each certificate, for `acme status` |
//! | `challenges` | pending challenges |
//! | `client` | requests to a CA |
//! | `addresses` | whether this machine has gained an address |
//! | `nodes` | forwards challenges to other nodes with the same address |
//! | `renewer` | the renewal task of one certificate |
//! | `stapling` | OCSP updates, for certificates from any source |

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

use proxy_core::state::Generation;
use proxy_io::background::Background;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use self::managed::ManagedCertificate;
use self::renewer::Renewer;
use self::stapling::Stapling;
use crate::running::Running;

pub(crate) use self::managed::ManagedCertificates;

/// Writes certificate and account key files, which an unprivileged proxy cannot do itself.
pub trait CertificateWriter: std::fmt::Debug + Send + Sync {
    /// Writes `pem` to a file that the configuration names for this purpose.
    ///
    /// # Errors
    /// The reason why the file was not written.
    fn write(&self, file: &Path, pem: &str) -> Result<(), String>;
}

/// The Unix time, in seconds.
fn now() -> i64 {
    i64::try_from(sys::clock::unix_now().as_secs()).unwrap_or(i64::MAX)
}

/// The thread for ACME and OCSP updates. Dropping this stops it.
#[derive(Debug)]
pub(crate) struct AcmeThread(Background<Arc<Generation>>);

impl AcmeThread {
    /// Starts the thread, without certificate tasks yet.
    ///
    /// # Errors
    /// Out of threads or descriptors.
    pub(crate) fn start(
        running: Arc<dyn Running>,
        writer: Option<Arc<dyn CertificateWriter>>,
    ) -> io::Result<Self> {
        // The runtime API may be queried for the certificates before the thread runs.
        let generation = running.generation();
        generation.process.extension::<ManagedCertificates>().reconcile(&generation);
        let work = |mut received: mpsc::UnboundedReceiver<Arc<Generation>>| async move {
            tokio::task::spawn_local(stapling::run(Arc::clone(&running)));
            let renewer = Rc::new(Renewer::new(running, writer));
            let mut tasks: BTreeMap<PathBuf, (Arc<ManagedCertificate>, AbortHandle)> =
                BTreeMap::new();
            while let Some(mut generation) = received.recv().await {
                // Skip to the newest generation: one queued during a file write has the previous certificate.
                while let Ok(newer) = received.try_recv() {
                    generation = newer;
                }
                generation.process.extension::<Stapling>().changed.notify_one();
                let certificates =
                    generation.process.extension::<ManagedCertificates>().reconcile(&generation);
                tasks.retain(|_, (own, task)| {
                    let stays = certificates.iter().any(|it| Arc::ptr_eq(it, own));
                    if !stays {
                        task.abort();
                    }
                    stays
                });
                for certificate in certificates {
                    tasks.entry(certificate.file.clone()).or_insert_with(|| {
                        let renewing = renewer::run(Arc::clone(&certificate), Rc::clone(&renewer));
                        (certificate, tokio::task::spawn_local(renewing).abort_handle())
                    });
                }
            }
        };
        Background::start("acme", work).map(Self)
    }

    /// Manages the certificates of this generation from now on.
    pub(crate) fn follow(&self, generation: &Arc<Generation>) {
        self.0.send(Arc::clone(generation));
    }
}
