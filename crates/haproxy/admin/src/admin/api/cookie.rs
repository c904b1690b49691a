//! `cookie … dynamic`: its key, and whether it is used.

use super::backend::change;
use super::command::{Call, CommandResult};

/// `set dynamic-cookie-key backend`
pub(super) fn set_key(call: &mut Call<'_>) -> CommandResult {
    let key = call.word(1).to_owned();
    if !call.word(0).is_empty() && key.is_empty() {
        return Err("String value expected.\n".to_owned());
    }
    change(call, |proxy| {
        if let Some(dynamic) = proxy.cookie.as_mut().and_then(|cookie| cookie.dynamic.as_mut()) {
            dynamic.clone_from(&key);
        }
        proxy.cookie_key = Some(key);
    })
}

/// `enable dynamic-cookie backend`
pub(super) fn enable(call: &mut Call<'_>) -> CommandResult {
    change(call, |proxy| {
        if let Some(cookie) = &mut proxy.cookie {
            cookie.dynamic = Some(proxy.cookie_key.clone().unwrap_or_default());
        }
    })
}

/// `disable dynamic-cookie backend`
pub(super) fn disable(call: &mut Call<'_>) -> CommandResult {
    change(call, |proxy| proxy.cookie.iter_mut().for_each(|cookie| cookie.dynamic = None))
}
