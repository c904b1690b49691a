//! The parameters of a role's process.

use std::fs::File;
use std::io;

use control::supervisor::{Launch, fd};
use sys::channel::Channel;

/// The largest launch message, in bytes.
const MAX_LAUNCH: u64 = 1 << 20;

/// What a role inherits from the supervisor.
#[derive(Debug)]
pub struct Inherited {
    /// Parameters other than the configuration.
    pub launch: Launch,
    /// The role's part of the configuration.
    pub configuration: File,
    /// The channel to the supervisor.
    pub channel: Channel,
    /// The state store, which outlives the role.
    pub store: File,
}

impl Inherited {
    /// Takes the descriptors that the supervisor left open.
    ///
    /// # Errors
    /// The process was not started by the supervisor.
    pub fn take() -> io::Result<Self> {
        let channel = Channel::from_fd(sys::inherited::take(fd::CHANNEL)?)?;
        let store = File::from(sys::inherited::take(fd::STORE)?);
        let launch = File::from(sys::inherited::take(fd::LAUNCH)?);
        let bytes = sys::memfd::read_all(&launch, MAX_LAUNCH)?;
        let launch = serde_json::from_slice(&bytes).map_err(io::Error::other)?;
        let configuration = File::from(sys::inherited::take(fd::MODEL)?);
        Ok(Self { launch, configuration, channel, store })
    }
}
