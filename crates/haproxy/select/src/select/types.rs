//! The inputs, results and settings of a pool.

use crate::hash::HashType;

/// How a backend chooses.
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
    /// `option redispatch` without `option persist`: who waits for a server that goes down may go to
    /// another one.
    pub redispatch: bool,
    /// `fullconn`: from so many sessions on, `maxconn` counts instead of `minconn`.
    pub fullconn: u32,
    /// Where the numbers of `random` begin.
    pub seed: u64,
}

/// `hash-preserve-affinity`: how long a request keeps to its server on the ring, before it goes to the next one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Affinity {
    /// `always`
    #[default]
    Always,
    /// `maxconn`: while it need not wait there.
    WithRoom,
    /// `maxqueue`: while it may wait there.
    WithQueue,
}

impl Settings {
    /// Weights and slow starts of servers change nothing but whether a server is used at all
    /// (`static-rr`, `map-based` hashes).
    pub fn is_static(&self) -> bool {
        match self.algorithm {
            Algorithm::StaticRoundRobin => true,
            Algorithm::Hash => !self.hash.consistent,
            _ => false,
        }
    }

    /// Whether a pool takes a weight for a server that has `usual` in the file. In a static pool any other than that and
    /// 0 would move the clients of all servers.
    pub fn takes_weight(&self, weight: u32, usual: u32) -> bool {
        !self.is_static() || weight == usual || weight == 0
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
    /// `leasttime`: the server that answers soonest, counted by [`super::Pool::report`].
    LeastTime,
}

/// One server, as configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// `id`: where it stands on the ring of consistent hashing, and its turn in `first`.
    pub id: u32,
    /// `hash-key`: where it stands on the ring instead.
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
    /// What it can be used for now.
    pub usable: Usable,
}

impl Member {
    /// It could get new requests.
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
    /// What it can be used for.
    pub usable: Usable,
    /// See [`super::Pool::set_throttle`].
    pub throttle: u32,
    /// See [`super::Pool::set_weight`]; `None`: unchanged.
    pub weight: Option<u32>,
}

/// What a server can be used for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Usable {
    /// All requests.
    #[default]
    Yes,
    /// Only clients that belong to it (`DRAIN`, `NOLB`).
    OnlyReturning,
    /// Nothing.
    No,
}

/// What a request asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SelectionCriteria {
    /// The hash of its key ([`HashType::hash`]), for [`Algorithm::Hash`].
    pub hash: Option<u32>,
    /// The server that the client belongs to (cookie, stick table, `use-server`).
    pub server: Option<usize>,
    /// That server and no other, usable or not (`force-persist`, `option persist`).
    pub force: bool,
    /// The client belongs to that server: another one will not do if the queue there is full.
    pub stays: bool,
    /// The server that has just failed: another one, if there is any.
    pub avoid: Option<usize>,
    /// `set-priority-class`: lower goes first.
    pub class: i32,
    /// `set-priority-offset`, in milliseconds: as if it had come so much later.
    pub offset: i32,
}

/// What a request gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignment {
    /// A slot of this server.
    Server(usize),
    /// A place in a queue. Its turn comes out of [`super::Pool::give_back`] or [`super::Pool::next`].
    Wait(Ticket),
    /// Nothing.
    Unavailable(Unavailable),
}

/// A place in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub(super) u64);

/// Why there is no server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// None can be used.
    NoServer,
    /// As many as `maxqueue` allows wait for the only server that would do.
    QueueFull(usize),
}
