//! Named `defaults` sections as `add backend` uses them. They are resolved with the configuration, because a running
//! worker cannot read the files that they name.

use super::Proxy;
use super::proxy::Mode;

/// The backends that one `defaults` section can produce.
#[derive(Clone, Debug)]
pub struct Template {
    /// The section's own `mode`.
    pub mode: Option<Mode>,
    /// The section's mode, if it is neither `tcp` nor `http`.
    pub unsupported_mode: Option<&'static str>,
    pub(crate) tcp: Prototype,
    pub(crate) http: Prototype,
}

/// A backend with an empty name, and its warnings or errors.
#[derive(Clone, Debug)]
pub(crate) struct Prototype {
    /// `None`: there are errors.
    pub(crate) proxy: Option<Box<Proxy>>,
    pub(crate) messages: Vec<String>,
}

impl Template {
    /// Creates a backend without an id, and returns it with the warnings about it, one per line.
    ///
    /// # Errors
    /// The reasons why a backend in this mode cannot inherit from the section, one per line.
    pub fn instantiate(&self, name: &str, mode: Mode) -> Result<(Proxy, String), String> {
        let prototype = if mode == Mode::Http { &self.http } else { &self.tcp };
        let quoted = format!(" '{name}'");
        let messages = prototype.messages.iter().map(|it| it.replace(" ''", &quoted) + "\n");
        match prototype.proxy.as_deref() {
            Some(proxy) => Ok((Proxy { name: name.into(), ..proxy.clone() }, messages.collect())),
            None => Err(messages.collect()),
        }
    }
}
