//! Commands on a whole backend.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::proxy::Mode;
use proxy_core::state::{Generation, ProxyState};

use super::command::{Call, CommandResult};
use super::dynamic::{self, Obstacle};
use super::limit::backend_index;

const NO_SUCH_BACKEND: &str = "No such backend.\n";

/// The arguments of `add backend`.
struct NewBackend<'a> {
    name: &'a str,
    defaults: &'a str,
    mode: Option<Mode>,
    guid: Option<&'a str>,
}

impl<'a> NewBackend<'a> {
    fn parse(call: &'a Call<'_>) -> Result<Self, String> {
        let (name, defaults) = (call.word(0), call.word(2));
        if name.is_empty() {
            return Err("Require backend name.\n".to_owned());
        }
        if let Some(wrong) = haproxy_cfg::invalid_character(name) {
            return Err(format!("Invalid character '{wrong}' in backend name.\n"));
        }
        if call.word(1) != "from" || defaults.is_empty() {
            return Err("Usage: add backend <name> from <defproxy>.\n".to_owned());
        }
        let mut new = Self { name, defaults, mode: None, guid: None };
        for option in call.words[3..].chunks(2) {
            match option {
                [key, word] if key == "mode" && new.mode.is_none() => {
                    new.mode = Some(parse_mode(word)?);
                }
                [key, guid] if key == "guid" && new.guid.is_none() => new.guid = Some(guid),
                _ => {
                    let usage = "add backend <name> from <defproxy> [mode <px_mode>] [guid <val>]";
                    return Err(format!("Usage: {usage}.\n"));
                }
            }
        }
        Ok(new)
    }

    /// Creates the backend, without an id. Also returns the warnings about it.
    fn instantiate(&self, generation: &Generation) -> Result<(Proxy, String), String> {
        let Self { name, defaults, .. } = *self;
        let templates = &generation.config.templates;
        let Some(template) = templates.get(defaults) else {
            let hint = match generation.config.global.purges_defaults {
                true => " 'tune.defaults.purge' has removed all of them.",
                false => "",
            };
            return Err(format!("Cannot find default proxy '{defaults}'.{hint}\n"));
        };
        let Some(mode) = self.mode.or(template.mode) else {
            return Err(format!(
                "Mode is required as '{defaults}' default proxy does not explicitly defines it.\n"
            ));
        };
        if let Some(other) = template.unsupported_mode {
            return Err(format!(
                "Dynamic backends only support TCP or HTTP mode, whereas default proxy '{defaults}' uses 'mode {other}'.\n"
            ));
        }
        let conflict = match (generation.frontend(name), generation.backend(name)) {
            (Some(front), _) if front.config.kind.is_backend() => Some("proxy"),
            (Some(_), _) => Some("frontend"),
            (_, Some(_)) => Some("backend"),
            _ => templates.contains_key(name).then_some("defaults"),
        };
        if let Some(kind) = conflict {
            return Err(failure(&format!("name is already used by other proxy '{kind} {name}'.")));
        }
        let (mut proxy, warnings) = template.instantiate(name, mode).map_err(|it| failure(&it))?;
        (proxy.guid, proxy.is_unpublished) = (self.guid.map(Into::into), true);
        Ok((proxy, warnings))
    }
}

fn parse_mode(word: &str) -> Result<Mode, &'static str> {
    match word {
        "tcp" => Ok(Mode::Tcp),
        "http" => Ok(Mode::Http),
        "log" | "spop" | "udp" => {
            Err("Dynamic backends are compatible with only TCP or HTTP mode.\n")
        }
        _ => Err("Unknown proxy mode.\n"),
    }
}

fn failure(cause: &str) -> String {
    format!("Error during backend creation : {}\n", cause.trim_end())
}

/// `add backend`: the backend starts unpublished and without servers.
pub(super) fn add(call: &mut Call<'_>) -> CommandResult {
    let generation = &call.generation;
    let (mut proxy, warnings) = NewBackend::parse(call)?.instantiate(generation)?;
    let mut config = (*generation.config).clone();
    config.guids.add_proxy(&proxy).map_err(|why| failure(&format!("GUID insertion : {why}.")))?;
    let mut ids = config.next_proxy_id..=i32::MAX.cast_unsigned();
    let id = ids.find(|id| generation.proxy_with_id(*id).is_none());
    proxy.id = id.ok_or_else(|| failure("no spare proxy ID available."))?;
    config.next_proxy_id = proxy.id;
    if proxy.reads_destination() {
        config.needs |= sample::Needs::DESTINATION;
    }
    let name = Arc::clone(&proxy.name);
    config.add_proxy(proxy);
    call.apply(config)?;
    log::info!("CLI : 'backend {name}' : New backend registered.");
    let limit = call.proxy.generation().backend(&name).and_then(|it| dynamic::refusal(it));
    let limit = limit.map(|why| format!(" (no support for dynamic servers: {why})"));
    Ok(format!("{warnings}New backend registered{}.\n", limit.unwrap_or_default()))
}

/// The index of the backend that `word` names, if it can be deleted now.
pub(super) fn removable(generation: &Generation, word: &str) -> Result<usize, Obstacle> {
    let index = backend_index(generation, word);
    let index = index.ok_or_else(|| Obstacle::Lasting(NO_SUCH_BACKEND.to_owned()))?;
    let backend: &ProxyState = &generation.proxies[index];
    let config = &backend.config;
    let obstacles = [
        (config.kind.is_frontend(), "Cannot delete a listen section."),
        (
            config.dispatch.is_some(),
            "Deletion of backend with deprecated dispatch/transparent options is not supported.",
        ),
        (config.stick_table.is_some(), "Cannot remove a backend with stick-table."),
        (
            generation.config.named_backends.contains(&config.name),
            "This proxy cannot be removed at runtime due to other configuration elements pointing to it.",
        ),
        (
            config.is_log_backend || config.mode == Mode::Udp,
            "Only TCP or HTTP proxies can be removed at runtime.",
        ),
        (!config.is_unpublished, "Backend must be unpublished prior to its deletion."),
        (config.expects_servers(), "Only a backend without server can be deleted."),
    ];
    if let Some((_, text)) = obstacles.into_iter().find(|(applies, _)| *applies) {
        return Err(Obstacle::Lasting(format!("{text}\n")));
    }
    match backend.back.sessions.load(Relaxed) {
        0 => Ok(index),
        _ => Err(Obstacle::Busy("Backend still has attached streams on it.\n")),
    }
}

/// `del backend`
pub(super) fn delete(call: &mut Call<'_>) -> CommandResult {
    if call.words.len() > 1 {
        return Err("Usage: del backend <name>.\n".to_owned());
    }
    let index = removable(&call.generation, call.word(0))?;
    let mut config = (*call.generation.config).clone();
    let proxy = config.proxies.remove(index);
    config.guids.remove(proxy.guid.as_ref());
    call.apply(config)?;
    log::info!("CLI : 'backend {}' : Backend deleted.", proxy.name);
    Ok("Backend deleted.\n".to_owned())
}

/// `publish backend` and `unpublish backend`
pub(super) fn publish(call: &Call<'_>, on: bool) -> CommandResult {
    let index = backend_index(&call.generation, call.word(0)).ok_or(NO_SUCH_BACKEND)?;
    if call.generation.proxies[index].config.disabled {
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
    let at = backend_index(&call.generation, call.word(0)).ok_or(NO_SUCH_BACKEND)?;
    let mut config = (*call.generation.config).clone();
    let mut proxy = (*config.proxies[at]).clone();
    change(&mut proxy);
    config.proxies[at] = Arc::new(proxy);
    call.apply(config)?;
    Ok(String::new())
}
