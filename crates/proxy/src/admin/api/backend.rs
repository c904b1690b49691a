//! Commands on a whole backend.

use std::sync::Arc;

use haproxy_cfg::model::Proxy;

use super::command::{Call, CommandResult};

/// `publish backend` and `unpublish backend`
pub(super) fn publish(call: &Call<'_>, on: bool) -> CommandResult {
    if on && call.generation.backend(call.word(0)).is_some_and(|it| it.config.disabled) {
        return Err("No effect on a disabled backend.\n".to_owned());
    }
    change(call, |proxy| (proxy.is_unpublished, proxy.is_publication_overridden) = (!on, true))?;
    Ok(if on { "Backend published.\n" } else { "Backend unpublished.\n" }.to_owned())
}

/// Changes the settings of the backend that the call names.
pub(super) fn change(call: &Call<'_>, change: impl FnOnce(&mut Proxy)) -> CommandResult {
    if call.word(0).is_empty() {
        return Err("A backend name is expected.\n".to_owned());
    }
    let at = call.generation.backends.get(call.word(0)).copied().ok_or("No such backend.\n")?;
    let mut config = (*call.generation.config).clone();
    let mut proxy = (*config.proxies[at]).clone();
    change(&mut proxy);
    config.proxies[at] = Arc::new(proxy);
    call.apply(config)?;
    Ok(String::new())
}
