//! `show peers`: the peers that stick tables are shared with, and the replication progress.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Instant, SystemTime};

use ::peers::{Position, Shared, Status};
use proxy_core::logger::line::accept_date;
use proxy_io::lock::lock;

use super::command::{Call, CommandResult};
use crate::peers::stats::{Member, PeersStats, SectionStats, State};

/// `show peers [dict|-] [<section>]`
pub(super) fn peers(call: &mut Call<'_>) -> CommandResult {
    let wanted = call.words.iter().find(|word| !matches!(word.as_str(), "dict" | "-"));
    let fits = |name: &str| wanted.is_none_or(|wanted| name == *wanted);
    let mut out = String::new();
    let all_stats = lock(&call.generation.process.extension::<PeersStats>().all).clone();
    for section in call.generation.config.peers.iter().filter(|section| fits(&section.name)) {
        let date = accept_date(SystemTime::now());
        let date = date.split('.').next().unwrap_or_default();
        match all_stats.iter().find(|stats| stats.name == section.name) {
            Some(stats) => show(stats, date, &mut out),
            None => {
                let _ = writeln!(out, "{section:p}: [{date}] id={} disabled=1", section.name);
            }
        }
    }
    match out.is_empty() && wanted.is_some() {
        true => Err("No such peers\n".to_owned()),
        false => Ok(out),
    }
}

fn show(stats: &Arc<SectionStats>, date: &str, out: &mut String) {
    let complete = if stats.complete.load(Relaxed) { "" } else { " resync=pending" };
    let _ = writeln!(out, "{:p}: [{date}] id={} disabled=0{complete}", *stats, stats.name);
    for member in &stats.members {
        let state = lock(&member.state).clone();
        self::member(member, &state, out);
        out.push_str("        shared tables:\n");
        for (index, shared) in stats.tables.iter().enumerate() {
            let position = state.positions.get(index).copied().unwrap_or_default();
            table(index + 1, shared, position, out);
        }
    }
}

fn member(member: &Member, state: &State, out: &mut String) {
    let side = if member.local { "local" } else { "remote" };
    let activity = if state.active { "active" } else { "inactive" };
    let address = member.address.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
    let status = match state.status {
        Some(Status::Accepted) if state.active || member.local => "ESTA",
        None if state.connection_attempts == 0 => "NONE",
        None | Some(Status::Accepted) => "CONN",
        Some(Status::TryAgain) => "RETR",
        Some(Status::Protocol) => "PROT",
        Some(Status::Version) => "VERS",
        Some(Status::WrongName) => "NAME",
        Some(Status::Unknown) => "UNKN",
    };
    let ago = |at: Option<Instant>| {
        at.map_or_else(|| "<NEVER>".to_owned(), |at| format!("{}s", at.elapsed().as_secs()))
    };
    let _ = writeln!(
        out,
        "  {member:p}: id={}({side},{activity}) addr={address} last_status={status} last_hdshk={}",
        member.name,
        ago(state.last_handshake)
    );
    let (sent, received) = state.heartbeats;
    let _ = writeln!(
        out,
        "        tx_hbt={sent} rx_hbt={received} no_hbt={} new_conn={} proto_err={} coll={}",
        state.faults.1, state.connection_attempts, state.faults.0, state.collisions
    );
    if let Some((own, other)) = state.addresses.filter(|_| state.active) {
        let transport = if member.tls { "SSL" } else { "RAW" };
        let _ = writeln!(out, "        xprt={transport} src={own} addr={other}");
    }
}

fn table(number: usize, Shared { name, table, .. }: &Shared, position: Position, out: &mut String) {
    let (theirs, last, bits) = position.remote;
    let changes = table.last_change();
    let _ = writeln!(
        out,
        "          {:p} local_id={number} remote_id={theirs} remote_data={bits:#x}\n              \
         last_acked={} last_pushed={} last_get={last}\n              \
         table:{:p} id={} update={changes}",
        name.as_ptr(),
        position.confirmed,
        position.sent,
        Arc::as_ptr(table),
        name.trim_start_matches('/'),
    );
}
