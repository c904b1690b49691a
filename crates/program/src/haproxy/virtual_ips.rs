//! Allows binding to a virtual IP on a node that does not currently hold it, without the `ip_nonlocal_bind` sysctl:
//! the local keepalived.conf shows that the address may be added. That file also lists the webhooks, which receive the
//! proxy's events too.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use findings::files::ReadError;
use journal::webhook::WebhookConfig;
use keepalived_conf::model::Model;
use proxy_admin::listen::BindError;

use crate::cli::haproxy::Options;
use crate::reading::{self, Opened};
use crate::services;

/// This machine's virtual IPs. The file is read when an address is missing, which is rare.
pub(crate) struct VirtualIps {
    path: PathBuf,
    all: OnceCell<BTreeSet<IpAddr>>,
    /// Addresses that were already logged.
    logged: RefCell<BTreeSet<IpAddr>>,
}

impl VirtualIps {
    /// The virtual IPs of `--keepalived-conf`, or else those of this machine's failover service.
    pub(super) fn new(options: &Options) -> Self {
        let service = Self::from_service();
        Self { path: options.keepalived_conf.clone().unwrap_or(service.path), ..service }
    }

    /// The virtual IPs in the file that this machine's failover service reads.
    pub(crate) fn from_service() -> Self {
        Self { path: services::failover(), all: OnceCell::new(), logged: RefCell::default() }
    }

    /// Whether this missing address is a virtual IP. Logs this once.
    pub(crate) fn is_virtual_ip(&self, address: IpAddr) -> bool {
        let all = || sys::panics::contained(|| read(&self.path)).unwrap_or_default();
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

fn read(path: &Path) -> BTreeSet<IpAddr> {
    let model = match model(path) {
        Ok(model) => model,
        Err(ReadError::Missing) => return BTreeSet::new(),
        Err(error) => {
            log::warn!("cannot read the virtual IPs: {}: {error}", path.display());
            return BTreeSet::new();
        }
    };
    model.virtual_addresses().map(|it| it.network.address).collect()
}

fn model(path: &Path) -> Result<Model, ReadError> {
    let opened = Opened::new(path)?;
    let tree =
        opened.load(&reading::load_options(services::config_id(path).as_deref(), false)).tree;
    Ok(keepalived_conf::lower::consume(tree, &crate::names::MachineNames::default()).model)
}

/// The webhooks in this machine's keepalived.conf.
pub(super) fn webhooks(options: &Options) -> Option<WebhookConfig> {
    let model = sys::panics::contained(|| model(&VirtualIps::new(options).path)).ok()?.ok()?;
    WebhookConfig::of(&model.global.webhooks)
}

/// The keepalived.conf that names the webhooks.
pub(super) fn keepalived_conf(options: &Options) -> PathBuf {
    VirtualIps::new(options).path
}
