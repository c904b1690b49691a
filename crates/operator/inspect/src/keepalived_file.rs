//! What the proxy needs from this machine's keepalived.conf.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use findings::files::ReadError;
use journal::webhook::WebhookConfig;
use keepalived_conf::model::Model;
use proxy_master::KeepalivedFile;
use supervisor::names::MachineNames;
use supervisor::reading::{self, ConfigFiles};

use crate::services;

pub const READER: KeepalivedFile =
    KeepalivedFile { default_path: services::failover, virtual_ips, webhooks };

fn virtual_ips(path: &Path) -> BTreeSet<IpAddr> {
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
    let opened = ConfigFiles::new(path)?;
    let tree =
        opened.load(&reading::load_options(services::config_id(path).as_deref(), false)).tree;
    Ok(keepalived_conf::lower::consume(tree, &MachineNames::default()).model)
}

fn webhooks(path: &Path) -> Option<WebhookConfig> {
    WebhookConfig::of(&model(path).ok()?.global.webhooks)
}
