//! The control plane's side of the traits through which the request path calls it.

use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;

use haproxy_cfg::model::section::Resolvers;
use haproxy_cfg::model::{Config, Proxy};
use http::Head;
use lua::Datum;
use proxy_core::state::control::{
    Admin, ControlPlane, LocalFuture, LocalResponse, LocalServices, Observer, Resolver, Statistics,
};
use proxy_core::state::{Generation, Process, ProxyState};
use proxy_io::hosts::Requester;

use crate::acme::{challenges, nodes};
use crate::admin::watchers::Watchers;
use crate::admin::{api, stats};
use crate::running::Started;
use crate::{dns, mail};

#[derive(Debug)]
struct Plane;

impl ControlPlane for Plane {}

impl LocalServices for Plane {
    fn statistics_page(
        &self,
        generation: &Generation,
        proxy: &Arc<Proxy>,
        request: &Head,
        body: Option<&[u8]>,
        is_admin: bool,
    ) -> Option<LocalResponse> {
        stats::respond(generation, proxy, request, body, is_admin).map(LocalResponse::from)
    }

    fn metrics(&self, request: &Head) -> LocalResponse {
        stats::prometheus(request).into()
    }

    fn acme_challenge<'a>(
        &'a self,
        config: &'a Config,
        request: &'a Head,
        response: &'a mut Head,
        query_nodes: bool,
    ) -> LocalFuture<'a, Option<Vec<u8>>> {
        Box::pin(async move {
            let mut proof = challenges::key_authorization(request);
            if proof.is_none() && query_nodes {
                proof = nodes::query_nodes(request, &config.acme_nodes).await;
            }
            let is_ours = proof.is_some() || nodes::is_forwarded(request, &config.acme_nodes);
            is_ours.then(|| challenges::build_response(response, proof))
        })
    }
}

impl Resolver for Plane {
    fn resolve<'a>(
        &'a self,
        section: &'a Resolvers,
        ipv4_first: bool,
        name: &'a str,
    ) -> LocalFuture<'a, Option<IpAddr>> {
        Box::pin(dns::look_up(section, ipv4_first, name))
    }

    fn resolve_for_script<'a>(
        &'a self,
        section: Option<&'a Resolvers>,
        ipv4_first: Option<bool>,
        host: &'a str,
        port: u16,
    ) -> Pin<Box<dyn Future<Output = Vec<SocketAddr>> + Send + 'a>> {
        Box::pin(dns::look_up_anywhere(Requester::Script, section, ipv4_first, host, port))
    }
}

impl Admin for Plane {
    fn run_command(
        &self,
        generation: &Generation,
        words: &[String],
        payload: Option<&str>,
    ) -> Option<String> {
        Some(api::run_for_script(
            words,
            payload,
            generation.loaded_id,
            &**generation.process.extension::<Started>().0.get()?,
        ))
    }

    fn process_statistics(&self, generation: &Generation) -> Statistics {
        for_scripts(stats::output::info_values(generation))
    }

    fn statistics(
        &self,
        generation: &Generation,
        proxy: &str,
        kind: i64,
        name: &str,
    ) -> Option<Statistics> {
        stats::output::object_values(generation, proxy, kind, name).map(for_scripts)
    }
}

impl Observer for Plane {
    fn availability_changed(&self, process: &Process) {
        process.extension::<Watchers>().notify();
    }

    fn send_alert(&self, generation: &Generation, proxy: &ProxyState, level: u8, text: &str) {
        mail::send_alert(generation, proxy, level, text);
    }
}

/// Creates the initial process state, with a control plane.
pub fn new_process() -> Process {
    Process::new(Some(&Plane))
}

fn for_scripts(columns: Vec<(&'static str, stats::Value)>) -> Statistics {
    let datum = |value| match value {
        stats::Value::None => Datum::Nil,
        stats::Value::Number(number) => Datum::Int(number),
        stats::Value::Text(text) => text.into(),
    };
    columns.into_iter().map(|(name, value)| (name, datum(value))).collect()
}
