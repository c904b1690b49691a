//! The interface from the request path to the control plane, which is built on top of this crate.

use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;

use haproxy_cfg::model::section::Resolvers;
use haproxy_cfg::model::{Config, Proxy};
use http::Head;
use http::h1::Framing;
use lua::Datum;
use proxy_io::socket::Socket;

use super::{Generation, Process, ProxyState};

/// The path under which a CA asks for the token of an `http-01` challenge.
pub const ACME_PATH: &[u8] = b"/.well-known/acme-challenge/";

/// A [`Report`] is sent in chunks of about this many bytes.
pub const REPORT_CHUNK_SIZE: usize = 16 << 10;

/// A future of the control plane. It runs on the caller's thread.
pub type LocalFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Statistics by column name, as Lua scripts see them.
pub type Statistics = Vec<(&'static str, Datum)>;

/// A response that the proxy makes itself.
#[derive(Debug)]
pub struct LocalResponse {
    /// Its status line and headers, without `content-length`.
    pub head: Head,
    pub body: LocalBody,
}

/// The body of a [`LocalResponse`].
#[derive(Debug)]
pub enum LocalBody {
    /// An error page, or nothing.
    Short(&'static str),
    /// A body that grows with the configuration.
    Report(Box<dyn Report>),
}

/// The whole control plane. It keeps its state in extensions of the [`Process`].
pub trait ControlPlane: LocalServices + Resolver + Admin + Observer + Debug + Sync {}

/// Services that respond to requests in place of a server.
pub trait LocalServices {
    /// Responds to an authorized request for the `stats uri` of `proxy`. `body` is that of a POST, if all of it has
    /// arrived. `is_admin`: a `stats admin` condition matches.
    fn statistics_page(
        &self,
        generation: &Generation,
        proxy: &Arc<Proxy>,
        request: &Head,
        body: Option<&[u8]>,
        is_admin: bool,
    ) -> Option<LocalResponse>;

    /// Responds to a scrape of `use-service prometheus-exporter`.
    fn metrics(&self, request: &Head) -> LocalResponse;

    /// Responds to a request under [`ACME_PATH`]: fills in `response` and returns the body. Other nodes are asked for an
    /// unknown token if `queries_nodes` is set. `None`: the request goes to the rules like any other.
    fn acme_challenge<'a>(
        &'a self,
        config: &'a Config,
        request: &'a Head,
        response: &'a mut Head,
        queries_nodes: bool,
    ) -> LocalFuture<'a, Option<Vec<u8>>>;
}

/// A long response body that is written as fast as its client reads.
pub trait Report: Debug {
    /// Whether `http-response` rules see the response. As in HAProxy, they do not see that of `stats uri`.
    fn applies_response_rules(&self) -> bool;

    /// Writes the body to `pipe`, in chunks or until the pipe closes.
    fn send<'a>(
        &'a self,
        generation: &'a Generation,
        pipe: Socket,
        framing: Framing,
    ) -> LocalFuture<'a, io::Result<()>>;

    /// The whole body.
    fn to_text<'a>(&'a self, generation: &'a Generation) -> LocalFuture<'a, String>;
}

/// Name resolution.
pub trait Resolver {
    /// `do-resolve`: asks the name servers of a section for an address.
    fn resolve<'a>(
        &'a self,
        section: &'a Resolvers,
        ipv4_first: bool,
        name: &'a str,
    ) -> LocalFuture<'a, Option<IpAddr>>;

    /// The addresses for a request of Lua's HTTP client, from the system or from the name servers of `section`.
    fn resolve_for_script<'a>(
        &'a self,
        section: Option<&'a Resolvers>,
        ipv4_first: Option<bool>,
        host: &'a str,
        port: u16,
    ) -> Pin<Box<dyn Future<Output = Vec<SocketAddr>> + Send + 'a>>;
}

/// The runtime API and the statistics, for Lua scripts.
pub trait Admin {
    /// Runs a command at the admin level for a script of `generation`, and returns the response. `None`: the proxy is not
    /// running yet.
    fn run_command(
        &self,
        generation: &Generation,
        words: &[String],
        payload: Option<&str>,
    ) -> Option<String>;

    /// The figures of `show info`.
    fn process_statistics(&self, generation: &Generation) -> Statistics;

    /// The statistics of a proxy's frontend (`kind` 0) or backend (1), or of its server (2) or listener (3) `name`.
    fn statistics(
        &self,
        generation: &Generation,
        proxy: &str,
        kind: i64,
        name: &str,
    ) -> Option<Statistics>;
}

/// Receives changes in the health of servers and backends.
pub trait Observer {
    /// A frontend or backend may have become able or unable to serve.
    fn availability_changed(&self, process: &Process);

    /// Sends an `email-alert`, if the proxy wants alerts of this syslog level.
    fn send_alert(&self, generation: &Generation, proxy: &ProxyState, level: u8, text: &str);
}
