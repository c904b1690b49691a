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
use proxy_core::state::{Process, ProxyState, World};
use proxy_io::hosts::Asker;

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
        world: &World,
        proxy: &Arc<Proxy>,
        request: &Head,
        body: Option<&[u8]>,
        is_admin: bool,
    ) -> Option<LocalResponse> {
        stats::answer(world, proxy, request, body, is_admin).map(LocalResponse::from)
    }

    fn metrics(&self, request: &Head) -> LocalResponse {
        stats::prometheus(request).into()
    }

    fn acme_challenge<'a>(
        &'a self,
        config: &'a Config,
        request: &'a Head,
        response: &'a mut Head,
        asks_nodes: bool,
    ) -> LocalFuture<'a, Option<Vec<u8>>> {
        Box::pin(async move {
            let mut proof = challenges::page(request);
            if proof.is_none() && asks_nodes {
                proof = nodes::ask(request, &config.nodes).await;
            }
            let is_ours = proof.is_some() || nodes::is_passed_on(request, &config.nodes);
            is_ours.then(|| challenges::answer(response, proof))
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
        Box::pin(dns::look_up_anywhere(Asker::Script, section, ipv4_first, host, port))
    }
}

impl Admin for Plane {
    fn run_command(
        &self,
        world: &World,
        words: &[String],
        payload: Option<&str>,
    ) -> Option<String> {
        Some(api::say(
            words,
            payload,
            world.loaded,
            &**world.process.extension::<Started>().0.get()?,
        ))
    }

    fn process_statistics(&self, world: &World) -> Statistics {
        for_scripts(stats::output::txn(world))
    }

    fn statistics(&self, world: &World, proxy: &str, kind: i64, name: &str) -> Option<Statistics> {
        stats::output::one(world, proxy, kind, name).map(for_scripts)
    }
}

impl Observer for Plane {
    fn availability_changed(&self, process: &Process) {
        process.extension::<Watchers>().tell();
    }

    fn send_alert(&self, world: &World, proxy: &ProxyState, level: u8, text: &str) {
        mail::tell(world, proxy, level, text);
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
