//! The IPVS of the real kernel.

use std::collections::BTreeSet;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::SockProtocol;

use super::message::{self, Depth, Query};
use super::{
    DestinationState, Info, IpvsKernel, ModuleError, Request, ServiceKey, ServiceState, SyncDaemon,
    Table, Timeouts, load_module,
};
use crate::KernelError;
use crate::ReceiveBuffer;
use crate::codec::{Message, NLM_F_DUMP, NLM_F_REQUEST};
use crate::command_socket::CommandSocket;

const FAMILY: &str = "IPVS";
/// Maximum number of attempts for a dump that is interrupted by changes.
const DUMP_ATTEMPTS: usize = 8;

/// How long loading the module may take.
const MODULE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why IPVS is not available.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The kernel has no IPVS, and loading it failed.
    #[error("the kernel has no IPVS{}", cause_suffix(.0.as_ref()))]
    Missing(Option<ModuleError>),
    /// The network namespace of IPVS cannot be entered. The text has its name and the reason.
    #[error("net_namespace_ipvs {0}")]
    Namespace(String),
    /// Netlink failed.
    #[error(transparent)]
    Kernel(#[from] KernelError),
}

impl OpenError {
    /// Whether the kernel has no IPVS.
    #[must_use]
    pub const fn is_missing(&self) -> bool {
        matches!(self, Self::Missing(_))
    }

    /// The remedy, as a sentence without full stop.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Missing(_) => {
                "run `modprobe ip_vs` on the host (in a container: on the host too, before it \
                 starts), and install the kernel's full set of modules if there is no such module \
                 (linux-image-amd64 instead of a cloud kernel, linux-modules-extra, \
                 kernel-modules-core)"
            }
            Self::Kernel(KernelError::Refused { errno: Errno::EPERM | Errno::EACCES, .. })
            | Self::Kernel(KernelError::Socket(Errno::EPERM | Errno::EACCES)) => {
                "run as root, or with CAP_NET_ADMIN (in a container: --cap-add NET_ADMIN)"
            }
            Self::Namespace(_) => "create it with `ip netns add`; entering it needs CAP_SYS_ADMIN",
            Self::Kernel(_) => "check the kernel log (dmesg)",
        }
    }
}

fn cause_suffix(error: Option<&ModuleError>) -> String {
    error.map(|error| format!(": {error}")).unwrap_or_default()
}

/// IPVS in the network namespace in which it was opened.
#[derive(Debug)]
pub struct Ipvs {
    socket: CommandSocket,
    /// Number of the generic netlink family.
    family: u16,
}

impl Ipvs {
    /// Opens with the default receive buffer, and loads the module if needed.
    pub fn open() -> Result<Self, OpenError> {
        Self::with(ReceiveBuffer::default(), true)
    }

    /// Opens the socket and looks up the netlink family; loads the module if needed and wanted.
    /// Blocks meanwhile.
    pub fn with(buffer: ReceiveBuffer, load: bool) -> Result<Self, OpenError> {
        let socket = CommandSocket::open(SockProtocol::NetlinkGeneric, buffer)?;
        let mut ipvs = Self { socket, family: 0 };
        if !ipvs.resolve()? {
            if load {
                load_module(MODULE_TIMEOUT).map_err(|error| OpenError::Missing(Some(error)))?;
            }
            if !load || !ipvs.resolve()? {
                return Err(OpenError::Missing(None));
            }
        }
        Ok(ipvs)
    }

    /// Version and size of the kernel's IPVS.
    pub fn info(&mut self) -> Result<Info, KernelError> {
        self.query_one(Query::Info, message::parse_info)
    }

    fn read_services(&mut self, depth: Depth) -> Result<Vec<ServiceState>, KernelError> {
        self.query(Query::Services, |message| message::parse_service(message, depth))
    }

    fn read_destinations(
        &mut self,
        key: &ServiceKey,
        depth: Depth,
    ) -> Result<Vec<DestinationState>, KernelError> {
        let read = |message: &Message<'_>| message::parse_destination(message, key, depth);
        self.query(Query::Destinations(key), read)
    }

    /// Reads the settings of the destinations of these services.
    fn read_table(&mut self, services: Vec<ServiceState>) -> Result<Table, KernelError> {
        let mut table = Table::new();
        for ServiceState { key, service, .. } in services {
            let entry = table.insert(key, service);
            for state in self.read_destinations(&key, Depth::Settings)? {
                entry.insert(state.address, state.destination);
            }
        }
        Ok(table)
    }

    /// Looks up the number of the netlink family; `false` if it does not exist.
    fn resolve(&mut self) -> Result<bool, KernelError> {
        let seq = self.socket.next_seq();
        self.socket.writer.clear();
        message::put_get_family(FAMILY, seq, &mut self.socket.writer);
        match self.socket.query(seq, message::GENL_ID_CTRL, false, message::parse_family) {
            Ok(Some(families)) => match families.first() {
                Some(family) => {
                    self.family = *family;
                    Ok(true)
                }
                None => Err(KernelError::Malformed("generic netlink family")),
            },
            Ok(None) => Err(KernelError::Overrun),
            Err(error) if error.errno() == Some(Errno::ENOENT) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Sends a query with a single response.
    fn query_one<T>(
        &mut self,
        query: Query<'_>,
        read: impl Fn(&Message<'_>) -> Option<T>,
    ) -> Result<T, KernelError> {
        let all = self.query(query, read)?;
        all.into_iter().next().ok_or(KernelError::Malformed("IPVS response"))
    }

    /// Sends a query and reads the whole response.
    fn query<T>(
        &mut self,
        query: Query<'_>,
        read: impl Fn(&Message<'_>) -> Option<T>,
    ) -> Result<Vec<T>, KernelError> {
        let dump = query.is_dump();
        let flags = if dump { NLM_F_REQUEST | NLM_F_DUMP } else { NLM_F_REQUEST };
        let mut may_retry = true;
        for _ in 0..DUMP_ATTEMPTS {
            let (family, seq) = (self.family, self.socket.next_seq());
            self.socket.writer.clear();
            message::put_query(query, (family, flags, seq), &mut self.socket.writer);
            match self.socket.query(seq, family, dump, &read) {
                Ok(Some(items)) => return Ok(items),
                Ok(None) => {}
                // The module may have been reloaded: then the family has another number.
                Err(error) if may_retry && error.errno() == Some(Errno::ENOENT) => {
                    may_retry = false;
                    if !self.resolve()? || self.family == family {
                        return Err(error);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Err(KernelError::Unstable)
    }

    fn apply_once(&mut self, requests: &[Request]) -> Vec<Result<(), KernelError>> {
        let family = self.family;
        self.socket.apply(requests, |request, (flags, seq), writer| {
            message::put(request, (family, flags, seq), writer)
        })
    }
}

impl IpvsKernel for Ipvs {
    fn apply(&mut self, requests: &[Request]) -> Vec<Result<(), KernelError>> {
        let results = self.apply_once(requests);
        // The same error for all requests can mean that the module was reloaded: then the family
        // has another number.
        let unknown = |result: &Result<(), KernelError>| {
            matches!(result, Err(KernelError::Refused { errno: Errno::ENOENT, .. }))
        };
        if !results.is_empty() && results.iter().all(unknown) {
            let before = self.family;
            if matches!(self.resolve(), Ok(true)) && self.family != before {
                return self.apply_once(requests);
            }
        }
        results
    }

    fn services(&mut self) -> Result<Vec<ServiceState>, KernelError> {
        self.read_services(Depth::Counters)
    }

    fn service(&mut self, key: &ServiceKey) -> Result<Option<ServiceState>, KernelError> {
        let read = |message: &Message<'_>| message::parse_service(message, Depth::Counters);
        match self.query_one(Query::Service(key), read) {
            Ok(state) => Ok(Some(state)),
            Err(error) if error.errno() == Some(Errno::ESRCH) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn destinations(&mut self, key: &ServiceKey) -> Result<Vec<DestinationState>, KernelError> {
        self.read_destinations(key, Depth::Counters)
    }

    fn timeouts(&mut self) -> Result<Timeouts, KernelError> {
        self.query_one(Query::Config, message::parse_config)
    }

    fn daemons(&mut self) -> Result<Vec<SyncDaemon>, KernelError> {
        self.query(Query::Daemons, message::parse_daemon)
    }

    fn interface_index(&mut self, name: &str) -> Option<u32> {
        self.socket.interface_index(name)
    }

    fn table(&mut self) -> Result<Table, KernelError> {
        let services = self.read_services(Depth::Settings)?;
        self.read_table(services)
    }

    fn table_of(&mut self, keys: &BTreeSet<ServiceKey>) -> Result<Table, KernelError> {
        let services = self.services_of(keys)?;
        self.read_table(services)
    }
}
