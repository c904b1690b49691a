//! Commands that select the certificates for `jwt_verify_cert` and `jwt_decrypt_cert`.

use std::sync::Arc;

use haproxy_cfg::model::bind::Certificate;
use haproxy_cfg::model::certificates::StoredCertificate;

use super::command::{Call, CommandResult};
use super::pem_show::NOT_FOUND;
use crate::certificates::{Kind, PemStores, current};

/// `show ssl jwt`
pub(super) fn show(call: &mut Call<'_>) -> CommandResult {
    let enabled =
        call.generation.config.stored_certificates.iter().filter(|(_, it)| it.jwt.is_some());
    Ok(enabled.fold("# filename\n".to_owned(), |out, (name, _)| out + name + "\n"))
}

/// `add ssl jwt` and `del ssl jwt`
pub(super) fn set(call: &mut Call<'_>, is_enabled: bool) -> CommandResult {
    let (name, config) = (call.word(0), &call.generation.config);
    if name.is_empty() {
        let verb = if is_enabled { "add" } else { "del" };
        return Err(format!("'{verb} ssl jwt' expects a filename\n"));
    }
    let mut stores = PemStores::lock(&call.generation.process);
    let pem =
        current(config, stores.of(Kind::Certificate), Kind::Certificate, name).ok_or(NOT_FOUND)?;
    let changed = call.proxy.modify_config(&mut |config| {
        let new = match config.stored_certificates.get(name) {
            Some(old) => StoredCertificate::new(Certificate::clone(&old.certificate), is_enabled),
            None => StoredCertificate::from_pem(name, Arc::clone(&pem), is_enabled),
        };
        Arc::make_mut(&mut config.stored_certificates).insert(name.into(), new);
    });
    changed.map(|()| String::new()).map_err(|error| error + "\n")
}
