//! `show tls-keys` and `set ssl tls-key`: the keys of `tls-ticket-keys` files, which an operator can rotate without a
//! reload.

use std::fmt::Write as _;
use std::sync::Arc;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::{Bind, Level, TicketKeys};

use super::command::{Call, CommandResult, DENIED};

/// The distinct key files of the configuration. A file's index is its id. As in HAProxy, the last file has id 0.
fn files(config: &Config) -> Vec<&TicketKeys> {
    let binds = config.proxies.iter().flat_map(|proxy| &proxy.binds);
    let mut all: Vec<&TicketKeys> = Vec::new();
    for keys in binds.filter_map(|bind| bind.tls.as_ref()?.ticket_keys.as_ref()) {
        if !all.iter().any(|known| known.path == keys.path) {
            all.push(keys);
        }
    }
    all.reverse();
    all
}

/// The index of a file, given its id (`#0`) or its path.
fn find(all: &[&TicketKeys], wanted: &str) -> Option<usize> {
    match wanted.strip_prefix('#') {
        Some(number) => number.parse().ok().filter(|index| *index < all.len()),
        None => all.iter().position(|keys| *keys.path == *wanted),
    }
}

/// `show tls-keys`: level `user` cannot see the keys.
pub(super) fn show(call: &mut Call<'_>) -> CommandResult {
    let all = files(&call.generation.config);
    let wanted = call.word(0);
    if !wanted.is_empty() && call.session.level == Level::User {
        return Err(DENIED.to_owned());
    }
    let chosen = match wanted {
        "" | "*" => None,
        _ => Some(
            find(&all, wanted).ok_or("'show tls-keys' unable to locate referenced filename\n")?,
        ),
    };
    let mut text = String::from(if wanted.is_empty() { "# id (file)\n" } else { "# id secret\n" });
    let is_chosen = |index: &usize| chosen.is_none_or(|chosen| chosen == *index);
    for (index, file) in all.iter().enumerate().filter(|(index, _)| is_chosen(index)) {
        let mark = if wanted.is_empty() { "" } else { "# " };
        let _ = writeln!(text, "{mark}{index} ({})", file.path);
        let keys = file.keys.iter().enumerate().filter(|_| !wanted.is_empty());
        for (number, key) in keys {
            let key = sample::encode_base64(key);
            let _ = writeln!(text, "{index}.{number} {}", String::from_utf8_lossy(&key));
        }
    }
    Ok(text)
}

/// `set ssl tls-key`: adds a key and drops the oldest one.
pub(super) fn set(call: &mut Call<'_>) -> CommandResult {
    let (name, key) = (call.word(0), call.word(1));
    if name.is_empty() || key.is_empty() {
        let text = "'set ssl tls-key' expects a filename and the new TLS key in base64 encoding.\n";
        return Err(text.to_owned());
    }
    let all = files(&call.generation.config);
    let unknown = "'set ssl tls-key' unable to locate referenced filename\n";
    let file = all[find(&all, name).ok_or(unknown)?];
    let key = sample::base64(key.as_bytes());
    let key = key.ok_or("'set ssl tls-key' received invalid base64 encoded TLS key.\n")?;
    if file.keys.iter().any(|known| known.len() != key.len()) {
        return Err("'set ssl tls-key' received a key of wrong size.\n".to_owned());
    }
    let path = Arc::clone(&file.path);
    call.proxy.modify_config(&mut |config| add(config, &path, &key))?;
    Ok("TLS ticket key updated!\n".to_owned())
}

fn add(config: &mut Config, path: &str, key: &[u8]) {
    let is_used = |keys: &TicketKeys| *keys.path == *path;
    let uses = |bind: &Bind| {
        bind.tls.as_ref().and_then(|tls| tls.ticket_keys.as_ref()).is_some_and(is_used)
    };
    for proxy in config.proxies.iter_mut().filter(|proxy| proxy.binds.iter().any(uses)) {
        let binds = Arc::make_mut(proxy).binds.iter_mut().filter_map(|bind| bind.tls.as_mut());
        for keys in binds.filter_map(|tls| tls.ticket_keys.as_mut()).filter(|it| is_used(it)) {
            keys.keys.remove(0);
            keys.keys.push(key.to_vec());
        }
    }
}
