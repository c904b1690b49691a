//! Serialises the validated model for transfer from the supervisor to the role processes.
//!
//! ```text
//!  supervisor                                      role
//!  text ─► model ─► encode(model, Share) ─► memfd ─► Passed: the model without virtual servers,
//!                                                    and each of these, still encoded
//! ```
//!
//! Each role gets only its [`Share`], without source locations. Both ends are the same program, so the format is
//! unversioned. It consists of the host snapshot ([`Outside`]), the number of virtual servers, the model without
//! them, and each virtual server, as length-prefixed postcard records.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use crate::model::balancer::VirtualServer;
use crate::model::checker::CheckerKind;
use crate::model::vrrp::Auth;
use crate::model::webhook::Webhooks;
use crate::model::{Model, Outside, Secret};

/// What of a model is passed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// All of it.
    Whole,
    /// All but the virtual servers, their groups and `SSL`.
    Failover,
    /// `global_defs`, the virtual servers and what their checks refer to.
    Balancer,
    /// What a role without privileges may show: all but secrets.
    Shown,
}

/// Bytes that are no model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PassingError(postcard::Error);

impl fmt::Display for PassingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the received configuration is invalid: {}", self.0)
    }
}

impl std::error::Error for PassingError {}

/// Writes a share of the model.
///
/// # Errors
/// When writing fails, or a path of the model is no text.
pub fn encode(model: &Model, share: Share, mut to: impl io::Write) -> io::Result<()> {
    write_model(model, share, &mut to)
}

/// Not generic, so that the serializers are compiled once, and at this crate's optimisation level.
fn write_model(model: &Model, share: Share, to: &mut dyn io::Write) -> io::Result<()> {
    let servers = if share == Share::Failover { &[][..] } else { &model.virtual_servers };
    let mut frame = Vec::new();
    write_outside(to, &mut frame, &model.outside, share)?;
    to.write_all(&length(servers.len())?)?;
    write_frame(to, &mut frame, &part(model, share))?;
    for server in servers {
        if share == Share::Shown {
            write_frame(to, &mut frame, &shown_server(server))?;
        } else {
            write_frame(to, &mut frame, server)?;
        }
    }
    Ok(())
}

/// Writes what was encoded before, with new answers of the machine.
///
/// # Errors
/// When writing fails, or the bytes are no encoded model.
pub fn encode_anew(
    bytes: &[u8],
    outside: &Outside,
    share: Share,
    mut to: impl io::Write,
) -> io::Result<()> {
    let (_, rest) = frame(bytes).ok_or_else(|| io::Error::other(CUT))?;
    write_outside(&mut to, &mut Vec::new(), outside, share)?;
    to.write_all(rest)
}

/// Keys are for the failover role.
fn write_outside(
    to: &mut dyn io::Write,
    frame: &mut Vec<u8>,
    outside: &Outside,
    share: Share,
) -> io::Result<()> {
    match share {
        Share::Balancer if !outside.keys.is_empty() => {
            write_frame(to, frame, &Outside { keys: BTreeMap::new(), ..outside.clone() })
        }
        Share::Shown => write_frame(to, frame, &Outside::default()),
        _ => write_frame(to, frame, outside),
    }
}

/// The length goes first. `frame` is memory to be used again.
fn write_frame(
    to: &mut dyn io::Write,
    frame: &mut Vec<u8>,
    value: &impl Serialize,
) -> io::Result<()> {
    frame.clear();
    frame.extend([0; LENGTH]);
    *frame = postcard::to_extend(value, std::mem::take(frame)).map_err(io::Error::other)?;
    let length = length(frame.len() - LENGTH)?;
    frame[..LENGTH].copy_from_slice(&length);
    to.write_all(frame)
}

/// Bytes that say how long a frame is, or how many there are.
const LENGTH: usize = size_of::<u32>();

fn length(length: usize) -> io::Result<[u8; LENGTH]> {
    Ok(u32::try_from(length).map_err(io::Error::other)?.to_le_bytes())
}

/// The model that was encoded; what was not in the share is empty.
///
/// # Errors
/// When the bytes are not the whole of an encoded model.
pub fn decode(bytes: &[u8]) -> Result<Model, PassingError> {
    let passed = Passed::open(bytes)?;
    let mut model = passed.model()?;
    model.virtual_servers.reserve(passed.virtual_servers.len());
    for server in &passed.virtual_servers {
        model.virtual_servers.push(server.decode()?);
    }
    Ok(model)
}

/// An encoded model. Its virtual servers are decoded one by one, so that many thousands need never
/// be in memory together; and since those of two models are equal if their bytes are, a reload need
/// not decode what did not change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Passed<'a> {
    /// Everything but the virtual servers.
    pub head: EncodedHead<'a>,
    /// The virtual servers, in the order of the file.
    pub virtual_servers: Vec<EncodedServer<'a>>,
    outside: &'a [u8],
}

/// Everything but the virtual servers, encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EncodedHead<'a>(&'a [u8]);

/// A virtual server, encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EncodedServer<'a>(&'a [u8]);

impl<'a> Passed<'a> {
    /// Finds the parts.
    ///
    /// # Errors
    /// When the bytes are no encoded model.
    pub fn open(bytes: &'a [u8]) -> Result<Self, PassingError> {
        let (outside, rest) = frame(bytes).ok_or(CUT)?;
        let (count, rest) = rest.split_first_chunk().ok_or(CUT)?;
        let count = u32::from_le_bytes(*count) as usize;
        let (head, mut rest) = frame(rest).ok_or(CUT)?;
        // A false count must not ask for much memory.
        let mut virtual_servers = Vec::with_capacity(count.min(rest.len() / LENGTH));
        for _ in 0..count {
            let (server, after) = frame(rest).ok_or(CUT)?;
            virtual_servers.push(EncodedServer(server));
            rest = after;
        }
        if !rest.is_empty() {
            return Err(PassingError(postcard::Error::DeserializeBadEncoding));
        }
        Ok(Self { head: EncodedHead(head), virtual_servers, outside })
    }

    /// The model without its virtual servers.
    ///
    /// # Errors
    /// When the bytes are no encoded model.
    pub fn model(&self) -> Result<Model, PassingError> {
        Ok(Model { outside: whole(self.outside)?, ..whole(self.head.0)? })
    }
}

impl EncodedServer<'_> {
    /// The virtual server.
    ///
    /// # Errors
    /// When the bytes are no virtual server.
    pub fn decode(&self) -> Result<VirtualServer, PassingError> {
        whole(self.0)
    }
}

/// Something is cut short.
const CUT: PassingError = PassingError(postcard::Error::DeserializeUnexpectedEnd);

/// The first frame, and what follows it.
fn frame(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<LENGTH>()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

/// A value that takes all of the bytes.
fn whole<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, PassingError> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok(_) => Err(PassingError(postcard::Error::DeserializeBadEncoding)),
        Err(error) => Err(PassingError(error)),
    }
}

/// The part of a model that a role gets, besides the virtual servers and [`Outside`].
fn part(model: &Model, share: Share) -> Cow<'_, Model> {
    match share {
        Share::Whole => Cow::Borrowed(model),
        Share::Failover => Cow::Owned(Model {
            global: model.global.clone(),
            interface_delays: model.interface_delays.clone(),
            garp_groups: model.garp_groups.clone(),
            static_addresses: model.static_addresses.clone(),
            static_routes: model.static_routes.clone(),
            static_rules: model.static_rules.clone(),
            track_groups: model.track_groups.clone(),
            scripts: model.scripts.clone(),
            track_files: model.track_files.clone(),
            track_processes: model.track_processes.clone(),
            bfd_instances: model.bfd_instances.clone(),
            vrrp: model.vrrp.clone(),
            address_vmacs: model.address_vmacs.clone(),
            announcements: model.announcements.clone(),
            sync_groups: model.sync_groups.clone(),
            needs_ipvs: !model.virtual_servers.is_empty(),
            ..Model::default()
        }),
        Share::Balancer => Cow::Owned(Model {
            global: model.global.clone(),
            track_files: model.track_files.clone(),
            bfd_instances: model.bfd_instances.clone(),
            ssl: model.ssl.clone(),
            virtual_server_groups: model.virtual_server_groups.clone(),
            ..Model::default()
        }),
        Share::Shown => Cow::Owned(shown(model)),
    }
}

/// What of a model has no secrets, or had.
fn shown(model: &Model) -> Model {
    let mut shown = Model {
        global: model.global.clone(),
        scripts: model.scripts.clone(),
        track_files: model.track_files.clone(),
        track_processes: model.track_processes.clone(),
        bfd_instances: model.bfd_instances.clone(),
        vrrp: model.vrrp.clone(),
        sync_groups: model.sync_groups.clone(),
        virtual_server_groups: model.virtual_server_groups.clone(),
        ..Model::default()
    };
    shown.global.mail.login = None;
    shown.global.webhooks = Webhooks::default();
    for instance in shown.vrrp.iter_mut().chain([&mut *shown.global.vrrp.instances]) {
        match &mut instance.settings.auth {
            Auth::None => {}
            Auth::Pass(secret) | Auth::Ah(secret) => *secret = Secret::default(),
            Auth::Hmac(hmac) => hmac.keys.clear(),
        }
    }
    shown
}

/// A virtual server without the password of the block `SSL`, of which each `SSL_GET` has a copy.
fn shown_server(server: &VirtualServer) -> VirtualServer {
    let mut shown = server.clone();
    for checker in shown.real_servers.iter_mut().flat_map(|real| real.checkers.iter_mut()) {
        if let CheckerKind::Http(http) = &mut checker.kind
            && let Some(tls) = &mut http.tls
        {
            tls.password = None;
        }
    }
    shown
}
