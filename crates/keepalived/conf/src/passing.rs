//! Serialises the validated model for transfer from the supervisor to the role processes.
//!
//! ```text
//!  supervisor                                      role
//!  text ─► model ─► encode(model, Share) ─► memfd ─► EncodedModel: the model without virtual servers,
//!                                                    and each of these, still encoded
//! ```
//!
//! Each role gets only its [`Share`], without source locations. Both ends are the same program, so the format is
//! unversioned. It consists of the host snapshot ([`HostData`]), the number of virtual servers, the model without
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
use crate::model::{HostData, Model, Secret};

/// The part of a model that a role receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    Whole,
    /// All but the virtual servers, their groups and `SSL`.
    Failover,
    /// `global_defs`, the virtual servers and what their checks refer to.
    Balancer,
    /// Everything except secrets, for unprivileged roles.
    Redacted,
}

/// The bytes are not a valid encoded model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodeError(postcard::Error);

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the received configuration is invalid: {}", self.0)
    }
}

impl std::error::Error for DecodeError {}

/// Writes a share of the model.
///
/// # Errors
/// Writing fails, or a path in the model is not valid UTF-8.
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
        if share == Share::Redacted {
            write_frame(to, &mut frame, &server_without_secrets(server))?;
        } else {
            write_frame(to, &mut frame, server)?;
        }
    }
    Ok(())
}

/// Copies an encoded model, replacing its host snapshot.
///
/// # Errors
/// Writing fails, or the bytes are not an encoded model.
pub fn replace_host_data(
    bytes: &[u8],
    outside: &HostData,
    share: Share,
    mut to: impl io::Write,
) -> io::Result<()> {
    let (_, rest) = frame(bytes).ok_or_else(|| io::Error::other(TRUNCATED))?;
    write_outside(&mut to, &mut Vec::new(), outside, share)?;
    to.write_all(rest)
}

/// Writes the host snapshot. Only the failover role and the whole model get the keys.
fn write_outside(
    to: &mut dyn io::Write,
    frame: &mut Vec<u8>,
    outside: &HostData,
    share: Share,
) -> io::Result<()> {
    match share {
        Share::Balancer if !outside.keys.is_empty() => {
            write_frame(to, frame, &HostData { keys: BTreeMap::new(), ..outside.clone() })
        }
        Share::Redacted => write_frame(to, frame, &HostData::default()),
        _ => write_frame(to, frame, outside),
    }
}

/// Writes a length-prefixed record. `frame` is a reusable buffer.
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

/// The size of a length or count field.
const LENGTH: usize = size_of::<u32>();

fn length(length: usize) -> io::Result<[u8; LENGTH]> {
    Ok(u32::try_from(length).map_err(io::Error::other)?.to_le_bytes())
}

/// Decodes a model. Parts that were not in the share are empty.
///
/// # Errors
/// The bytes are not exactly one encoded model.
pub fn decode(bytes: &[u8]) -> Result<Model, DecodeError> {
    let passed = EncodedModel::open(bytes)?;
    let mut model = passed.model()?;
    model.virtual_servers.reserve(passed.virtual_servers.len());
    for server in &passed.virtual_servers {
        model.virtual_servers.push(server.decode()?);
    }
    Ok(model)
}

/// An encoded model. Its virtual servers are decoded individually, so they never all have to be in memory. They can be
/// compared as bytes, so a reload need not decode the unchanged ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedModel<'a> {
    pub head: EncodedHead<'a>,
    /// In file order.
    pub virtual_servers: Vec<EncodedServer<'a>>,
    outside: &'a [u8],
}

/// Everything but the virtual servers, encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EncodedHead<'a>(&'a [u8]);

/// A virtual server, encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EncodedServer<'a>(&'a [u8]);

impl<'a> EncodedModel<'a> {
    /// Splits the bytes into records, without decoding them.
    pub fn open(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (outside, rest) = frame(bytes).ok_or(TRUNCATED)?;
        let (count, rest) = rest.split_first_chunk().ok_or(TRUNCATED)?;
        let count = u32::from_le_bytes(*count) as usize;
        let (head, mut rest) = frame(rest).ok_or(TRUNCATED)?;
        // A corrupt count must not cause a large allocation.
        let mut virtual_servers = Vec::with_capacity(count.min(rest.len() / LENGTH));
        for _ in 0..count {
            let (server, after) = frame(rest).ok_or(TRUNCATED)?;
            virtual_servers.push(EncodedServer(server));
            rest = after;
        }
        if !rest.is_empty() {
            return Err(DecodeError(postcard::Error::DeserializeBadEncoding));
        }
        Ok(Self { head: EncodedHead(head), virtual_servers, outside })
    }

    /// Decodes the model without its virtual servers.
    pub fn model(&self) -> Result<Model, DecodeError> {
        Ok(Model { outside: decode_exact(self.outside)?, ..decode_exact(self.head.0)? })
    }
}

impl EncodedServer<'_> {
    pub fn decode(&self) -> Result<VirtualServer, DecodeError> {
        decode_exact(self.0)
    }
}

const TRUNCATED: DecodeError = DecodeError(postcard::Error::DeserializeUnexpectedEnd);

/// The first frame, and what follows it.
fn frame(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<LENGTH>()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

/// Decodes a value that must span all of the bytes.
fn decode_exact<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok(_) => Err(DecodeError(postcard::Error::DeserializeBadEncoding)),
        Err(error) => Err(DecodeError(error)),
    }
}

/// The part of a model that a role gets, besides the virtual servers and [`HostData`].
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
        Share::Redacted => Cow::Owned(without_secrets(model)),
    }
}

/// The model for [`Share::Redacted`], with secrets removed.
fn without_secrets(model: &Model) -> Model {
    let mut redacted = Model {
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
    redacted.global.mail.login = None;
    redacted.global.webhooks = Webhooks::default();
    for instance in redacted.vrrp.iter_mut().chain([&mut *redacted.global.vrrp.instances]) {
        match &mut instance.settings.auth {
            Auth::None => {}
            Auth::Pass(secret) | Auth::Ah(secret) => *secret = Secret::default(),
            Auth::Hmac(hmac) => hmac.keys.clear(),
        }
    }
    redacted
}

/// A copy of a virtual server without the `SSL` block's password, which each `SSL_GET` contains.
fn server_without_secrets(server: &VirtualServer) -> VirtualServer {
    let mut redacted = server.clone();
    for checker in redacted.real_servers.iter_mut().flat_map(|real| real.checkers.iter_mut()) {
        if let CheckerKind::Http(http) = &mut checker.kind
            && let Some(tls) = &mut http.tls
        {
            tls.password = None;
        }
    }
    redacted
}
