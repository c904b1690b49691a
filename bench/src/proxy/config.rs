//! The configuration that both programs get.
//!
//! It uses variables that [`super::stage`] sets for each process: `PORT`, `SERVER` (the address of
//! the servers) and `SOCKET` (the runtime API). Files are in the working directory.

use std::fmt;

use super::peers::server::HTTP1_PORT;

/// A `listen` section with one server, and what surrounds it.
#[derive(Clone, Copy)]
pub(super) struct Config<'a> {
    pub(super) threads: usize,
    /// Lines for `global`. Further sections may follow them.
    pub(super) global: &'a str,
    pub(super) mode: &'a str,
    /// Options of `bind`.
    pub(super) bind: &'a str,
    /// Lines for the `listen` section.
    pub(super) rules: &'a str,
    pub(super) server_port: u16,
    /// Options of `server`.
    pub(super) server: &'a str,
}

pub(super) const HTTP: Config<'_> = Config {
    threads: 1,
    global: "",
    mode: "http\n  http-reuse always",
    bind: "",
    rules: "",
    server_port: HTTP1_PORT,
    server: "",
};

pub(super) const TCP: Config<'_> = Config { mode: "tcp", ..HTTP };

pub(super) const TLS: Config<'_> = Config { bind: "ssl crt site.pem alpn h2,http/1.1", ..HTTP };

/// What a typical site has: ACLs, header rules and a persistence cookie.
pub(super) const RULES: Config<'_> = Config {
    rules: "option forwardfor
  acl api path_beg /api/
  acl admin path_beg /admin
  acl inside src 192.0.2.0/24
  http-request deny if admin !inside
  http-request deny if api !inside
  http-request set-header X-Forwarded-Proto http
  http-request set-header X-Request-Start t=%Ts
  http-response del-header Server
  cookie SERVERID insert indirect nocache",
    server: "cookie s1",
    ..HTTP
};

impl fmt::Display for Config<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { threads, global, mode, bind, rules, server_port, server } = self;
        write!(
            f,
            r#"global
  maxconn 6000
  no strict-limits
  nbthread {threads}
  stats socket "$SOCKET" level admin
  {global}
defaults
  timeout connect 5s
  timeout client 5m
  timeout server 5m
  mode {mode}
listen web
  bind ":$PORT" {bind}
  {rules}
  server s1 "$SERVER:{server_port}" {server}
"#
        )
    }
}
