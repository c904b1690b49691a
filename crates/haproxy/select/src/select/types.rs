//! The inputs, results and settings of a pool.

use crate::hash::HashType;

/// A backend's load balancing settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// `balance`
    pub algorithm: Algorithm,
    /// `hash-type`; only `consistent` matters here.
    pub hash: HashType,
    /// `hash-balance-factor`, in percent; 0: off.
    pub balance_factor: u32,
    /// `hash-preserve-affinity`
    pub affinity: Affinity,
    /// `option allbackups`
    pub all_backups: bool,
    /// `option redispatch` without `option persist`: requests queued for a server that goes down may move to another.
    pub redispatch: bool,
    /// `fullconn`: the number of sessions from which `maxconn` applies instead of `minconn`.
    pub fullconn: u32,
    /// The seed of `balance random`.
    pub seed: u64,
}

/// `hash-preserve-affinity`: when a request stays with its server on the ring instead of moving to the next one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Affinity {
    /// `always`
    #[default]
    Always,
    /// `maxconn`: while the server has a free slot.
    WithRoom,
    /// `maxqueue`: while the server's queue is not full.
    WithQueue,
}

impl Settings {
    /// Whether runtime weights and slow start decide only if a server is used at all (`static-rr`, `map-based` hashes).
    pub fn is_static(&self) -> bool {
        match self.algorithm {
            Algorithm::StaticRoundRobin => true,
            Algorithm::Hash => !self.hash.consistent,
            _ => false,
        }
    }

    /// Whether a server whose weight in the file is `configured` may get this weight. In a static pool, any other
    /// weight but 0 would remap the clients of all servers.
    pub fn accepts_weight(&self, weight: u32, configured: u32) -> bool {
        !self.is_static() || weight == configured || weight == 0
    }
}

/// `balance`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Algorithm {
    /// `roundrobin`
    #[default]
    RoundRobin,
    /// `static-rr`
    StaticRoundRobin,
    /// `leastconn`
    LeastConnections,
    /// `first`
    First,
    /// `random(draws)`
    Random(u32),
    /// `source`, `uri`, `url_param`, `hdr`, `rdp-cookie`, `hash`: by [`SelectionCriteria::hash`], round robin without
    /// one.
    Hash,
    /// `leasttime`: the fastest server, as measured by [`super::Pool::report`].
    LeastTime,
}

/// One server, as configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// `id`: determines its points on the consistent hashing ring, and its priority in `first`.
    pub id: u32,
    /// `hash-key`: replaces `id` on the ring.
    pub key: Option<u32>,
    /// `weight`, 0 to 256.
    pub weight: u32,
    /// `backup`
    pub backup: bool,
    /// `maxconn`; 0: without limit.
    pub maxconn: u32,
    /// `minconn`; 0: as `maxconn`.
    pub minconn: u32,
    /// `maxqueue`; 0: without limit.
    pub maxqueue: u32,
    pub usable: Usable,
}

impl Member {
    /// Whether the server can get new requests.
    pub(super) fn is_usable(&self) -> bool {
        self.usable == Usable::Yes && self.weight > 0
    }
}

impl Default for Member {
    fn default() -> Self {
        Self {
            id: 1,
            key: None,
            weight: 1,
            backup: false,
            maxconn: 0,
            minconn: 0,
            maxqueue: 0,
            usable: Usable::Yes,
        }
    }
}

/// The new state of one server, for [`super::Pool::update`].
#[derive(Clone, Copy, Debug)]
pub struct Update {
    /// The server's index.
    pub server: usize,
    pub usable: Usable,
    /// See [`super::Pool::set_throttle`].
    pub throttle: u32,
    /// See [`super::Pool::set_weight`]; `None`: unchanged.
    pub weight: Option<u32>,
}

/// Which requests a server accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Usable {
    /// All requests.
    #[default]
    Yes,
    /// Only persistent clients (`DRAIN`, `NOLB`).
    OnlyPersistent,
    No,
}

/// The properties of a request that affect server selection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SelectionCriteria {
    /// The hash of its key ([`HashType::hash`]), for [`Algorithm::Hash`].
    pub hash: Option<u32>,
    /// The server that the client persists on (cookie, stick table, `use-server`).
    pub server: Option<usize>,
    /// That server and no other, usable or not (`force-persist`, `option persist`).
    pub force: bool,
    /// Fail instead of selecting another server if that server's queue is full.
    pub is_strict: bool,
    /// A server that has just failed. It is selected only if there is no other.
    pub avoid: Option<usize>,
    /// `set-priority-class`: lower goes first.
    pub class: i32,
    /// `set-priority-offset`: milliseconds added to the arrival time.
    pub offset: i32,
}

/// The result of server selection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignment {
    /// A slot of this server.
    Server(usize),
    /// The request is queued until [`super::Pool::release`] or [`super::Pool::next`] returns its ticket.
    Wait(Ticket),
    Unavailable(Unavailable),
}

/// Identifies a queued request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub(super) u64);

/// Why there is no server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// No server is usable.
    NoServer,
    /// The queue of the only eligible server has reached `maxqueue`.
    QueueFull(usize),
}
