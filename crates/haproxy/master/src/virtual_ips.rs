//! Allows binding to a virtual IP on a node that does not currently hold it, without the `ip_nonlocal_bind` sysctl:
//! the local keepalived.conf shows that the address may be added. That file also lists the webhooks, which receive the
//! proxy's events too.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use journal::webhook::WebhookConfig;
use proxy_admin::listen::BindError;

use crate::options::Options;

/// Reads keepalived.conf, whose parser belongs to the other half of the program.
#[derive(Clone, Copy)]
pub struct KeepalivedFile {
    /// The file that this machine's failover service reads.
    pub default_path: fn() -> PathBuf,
    pub virtual_ips: fn(&Path) -> BTreeSet<IpAddr>,
    pub webhooks: fn(&Path) -> Option<WebhookConfig>,
}

static READER: OnceLock<KeepalivedFile> = OnceLock::new();

impl KeepalivedFile {
    /// Installs this reader for the whole process. `main` calls it first.
    pub fn install(self) {
        READER.get_or_init(|| self);
    }

    fn installed() -> &'static Self {
        READER.get().expect("`main` installs the reader")
    }
}

/// This machine's virtual IPs. The file is read when an address is missing, which is rare.
pub struct VirtualIps {
    path: PathBuf,
    all: OnceCell<BTreeSet<IpAddr>>,
    /// Addresses that were already logged.
    logged: RefCell<BTreeSet<IpAddr>>,
}

impl VirtualIps {
    pub(crate) fn new(options: &Options) -> Self {
        Self::of_file(keepalived_conf(options))
    }

    pub fn of_file(path: PathBuf) -> Self {
        Self { path, all: OnceCell::new(), logged: RefCell::default() }
    }

    /// Whether this missing address is a virtual IP. Logs this once.
    pub fn is_virtual_ip(&self, address: IpAddr) -> bool {
        let read = || (KeepalivedFile::installed().virtual_ips)(&self.path);
        let all = || sys::panics::contained(read).unwrap_or_default();
        let is_virtual = self.all.get_or_init(all).contains(&address);
        if is_virtual && self.logged.borrow_mut().insert(address) {
            log::info!(
                "{address} is not on this machine, but is a virtual IP in {}: binding to it anyway",
                self.path.display()
            );
        }
        is_virtual
    }

    /// Describes an error, with advice if the address is missing.
    pub(super) fn explain(&self, error: &BindError) -> String {
        if !error.is_absent() {
            return error.to_string();
        }
        format!(
            "{error}: no interface has this address. If it is a virtual IP, {} must list it (or \
             name another file with --keepalived-conf FILE)",
            self.path.display()
        )
    }
}

/// The webhooks in this machine's keepalived.conf.
pub(crate) fn webhooks(options: &Options) -> Option<WebhookConfig> {
    let read = || (KeepalivedFile::installed().webhooks)(&keepalived_conf(options));
    sys::panics::contained(read).ok()?
}

/// The file of `--keepalived-conf`, or else that of this machine's failover service.
pub(crate) fn keepalived_conf(options: &Options) -> PathBuf {
    options.keepalived_conf.clone().unwrap_or_else(KeepalivedFile::installed().default_path)
}
