//! `POST /v1/instances/{name}/handover` and `…/reclaim`.

use std::time::Duration;

use control::api::{Reply, RouterRequest};
use control::daemon::{Found, HandoverOptions, Status};
use control::drain::{HandoverPreview, MAX_DEADLINE};
use diagnose::text::drain as text;
use serde::Serialize;

use crate::daemon::{FAILOVER, unexpected};
use crate::overview;
use crate::request::{Problem, Request, Response};
use crate::state::Console;

/// The body of the response.
#[derive(Serialize)]
struct Outcome {
    message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    preview: Option<Box<HandoverPreview>>,
}

pub(crate) async fn hand_over(
    console: &Console,
    name: &str,
    request: &Request,
) -> Result<Response, Problem> {
    let HandoverOptions { force, deadline_ms, dry_run } = request.json()?;
    let deadline = deadline_ms.map(Duration::from_millis);
    if deadline.is_some_and(|it| it > Duration::from_secs(MAX_DEADLINE.into())) {
        let hours = MAX_DEADLINE / 3600;
        return Err(Problem::new(400, format!("the deadline can be at most {hours} h")));
    }
    let link = &console.link;
    let cached = link.status().await?;
    let is_announcement = matches!(find(&cached.status, name)?, Some(Found::Announcement(_)));
    if is_announcement && (dry_run || deadline.is_some()) {
        let reason = format!("{name} is an announce_instance: it has no dry run and no deadline");
        return Err(Problem::new(400, reason).hint("its drain lasts for drain_time"));
    }
    if !force {
        overview::check_successor(console, &cached.status, name).await?;
    }
    let instance = name.to_owned();
    let (message, preview) = if dry_run {
        match link.role(FAILOVER, &RouterRequest::PreviewHandover { instance, deadline }).await? {
            Reply::Preview(preview) => (text::preview(&preview), Some(preview)),
            Reply::Error(reason) => return Err(Problem::new(409, reason)),
            other => return Err(unexpected(&other)),
        }
    } else {
        let since = cached.status.failover.as_ref().map(|it| it.time).unwrap_or_default();
        let command = RouterRequest::Handover { instance, deadline };
        let moved = link.command(FAILOVER, &command, &request.by).await?;
        // The handover has succeeded, even if the status cannot be read now.
        let connections = (link.status().await)
            .map(|cached| text::after_handover(&cached.status.moving_with(name), since));
        (format!("{moved}\n{}", connections.unwrap_or_default()), None)
    };
    Ok(Response::json(200, &Outcome { message: message.trim_end().to_owned(), preview }))
}

/// Returns the message for the client.
pub(crate) async fn reclaim(console: &Console, name: &str, by: &str) -> Result<String, Problem> {
    find(&console.link.status().await?.status, name)?;
    console.link.command(FAILOVER, &RouterRequest::Reclaim { instance: name.to_owned() }, by).await
}

/// What a name refers to. `None`: the failover role is absent, which the command for it will report.
fn find<'a>(status: &'a Status, name: &str) -> Result<Option<Found<'a>>, Problem> {
    let found = status.failover.as_ref().map(|_| status.find(name));
    found.transpose().map_err(|reason| Problem::new(404, reason))
}

/// Refuses an upgrade while this node forwards packets for a drain: the new process would start without the rules.
pub(crate) async fn upgrade_refusal(console: &Console) -> Option<control::daemon::Upgrade> {
    let cached = console.link.status().await.ok()?;
    let instances = cached.status.failover.iter().flat_map(|it| &it.instances);
    let forwarding = instances.flat_map(|it| &it.forwarding).next()?;
    let reason = format!(
        "it would reset the connections that {} still drains; repeat it when that has ended, in at \
         most {}",
        forwarding.node,
        control::span(forwarding.deadline_in)
    );
    let version = cached.status.daemon.version.clone();
    Some(control::daemon::Upgrade { version, refused: Some(reason) })
}
