//! The state that all connections and tasks share. The tasks and handlers that use it are in `group`, `overview` and
//! `api`.

mod connections;
mod overview;
mod peers;
mod replica;
mod slots;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use keepalived_conf::api_settings::Token;
use tokio::sync::{Mutex, Notify};

pub(crate) use self::connections::Connections;
pub(crate) use self::overview::Overview;
pub(crate) use self::peers::{Peer, Peers};
pub(crate) use self::replica::Replica;
use crate::daemon::Link;
use crate::history::JournalCache;
use crate::node_client::QuerySettings;
use crate::transport::ClientTls;

pub(crate) struct Console {
    pub(crate) link: Link,
    pub(crate) tokens: RefCell<Vec<Token>>,
    /// Wakes streaming connections when a reload has replaced the tokens.
    pub(crate) new_tokens: Notify,
    /// Whether TCP clients must use TLS.
    pub(crate) tls: RefCell<ClientTls>,
    /// How other nodes are queried.
    pub(crate) node_client: RefCell<QuerySettings>,
    /// The data of the status page that the daemon's status lacks.
    pub(crate) overview: Overview,
    /// This node's overrides.
    pub(crate) replica: Replica,
    /// The nodes with which overrides are exchanged.
    pub(crate) peers: Peers,
    /// Held while a server command is checked and stored.
    pub(crate) commands: Mutex<()>,
    /// The latest journal entries.
    pub(crate) journal: JournalCache,
    /// The daemon's user, who has the same rights as root.
    pub(crate) owner: u32,
    /// The open connections.
    pub(crate) connections: Connections,
    /// Numbers of clients that follow events: on the unix socket, and over TCP.
    pub(crate) followers: [Rc<Cell<usize>>; 2],
}
