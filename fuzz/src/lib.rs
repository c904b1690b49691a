//! The bodies of the fuzz targets. The crates' own tests run the same functions over `seeds/`, so
//! `make test` detects a broken target.
#![forbid(unsafe_code)]

pub mod acme;
pub mod agent_reply;
pub mod agentx;
pub mod bfd;
pub mod certificates;
pub mod config;
pub mod dns_reply;
pub mod engine;
pub mod expression;
pub mod fcgi;
pub mod fields;
pub mod haproxy_cfg;
pub mod http2;
pub mod http2_server;
pub mod http3;
pub mod http_messages;
pub mod http_response;
pub mod ipvs;
pub mod journal;
pub mod lua_json;
pub mod packet;
pub mod peers;
pub mod portions;
pub mod proxy_header;
pub mod runtime_api;
pub mod samples;
pub mod smtp_reply;
pub mod spoe;
pub mod syslog;
pub mod udp_reply;
