//! `fcgi-app`: parameters and protocol settings for servers with `proto fcgi`.

use findings::source::Span;
use sample::pattern::Regex;
use sample::{Condition, Format};

use super::Name;
use super::log::Logging;

/// An application.
#[derive(Clone, Debug, Default)]
pub struct Application {
    /// Its name.
    pub name: Name,
    /// Where it is declared.
    pub place: Span,
    /// `docroot`
    pub root: String,
    /// `index`: the script in a path that ends with `/`.
    pub index: Option<String>,
    /// `path-info`: the first group is the script, the second one what follows it.
    pub path_info: Option<Regex>,
    /// `set-param`: names as the application sees them. Of several for one name the last counts.
    pub parameters: Vec<(String, Format, Option<Condition>)>,
    /// `pass-header`: fields that would not be passed on.
    pub passed: Vec<(String, Option<Condition>)>,
    /// `log-stderr`
    pub logs: Logging,
    /// `option keep-conn`
    pub keep: bool,
    /// `option get-values`
    pub ask: bool,
    /// `option mpxs-conns`
    pub multiplexes: bool,
    /// `option max-reqs`: so many requests at the same time.
    pub requests: u32,
}
