//! `fcgi-app`: parameters and protocol settings for servers with `proto fcgi`.

use findings::source::Span;
use sample::pattern::Regex;
use sample::{Condition, Format};

use super::Name;
use super::log::Logging;

/// An `fcgi-app` section.
#[derive(Clone, Debug, Default)]
pub struct Application {
    pub name: Name,
    /// The location of the section header.
    pub span: Span,
    /// `docroot`
    pub root: String,
    /// The value of `SERVER_SOFTWARE`.
    pub software: String,
    /// `index`: the script name to append to a path that ends with `/`.
    pub index: Option<String>,
    /// `path-info`: the first group captures the script name, the second the rest of the path.
    pub path_info: Option<Regex>,
    /// `set-param`, with names as the application sees them. If a name repeats, the last one wins.
    pub parameters: Vec<(String, Format, Option<Condition>)>,
    /// `pass-header`: headers to pass that are withheld by default.
    pub pass_headers: Vec<(String, Option<Condition>)>,
    /// `log-stderr`
    pub logs: Logging,
    /// `option keep-conn`
    pub keep_conn: bool,
    /// `option get-values`
    pub get_values: bool,
    /// `option mpxs-conns`
    pub multiplexes: bool,
    /// `option max-reqs`: the maximum number of concurrent requests.
    pub max_requests: u32,
}
