//! The keyword table: every block, every keyword, declared once.
//!
//! ```text
//!                    ┌─► lowering (dispatch, ranges, defaults)   ─► model
//!  BLOCKS (const) ───┼─► diagnostics ("did you mean")
//!                    ├─► `standfast keywords`, docs/keywords.md
//!                    └─► tests (valid and out-of-range examples; nothing is forgotten)
//! ```
//!
//! The submodules hold the declarations, one per part of the language. Health check keywords are declared
//! in `crate::checker`.

mod balancer;
mod bfd;
mod global;
mod instance;
mod lines;
mod reference;
mod root;
mod suggest;
mod track;

use std::any::Any;
use std::sync::LazyLock;

use rustc_hash::FxHashMap;

use crate::checker::{self, Check};
use crate::lower::slot::Slot;
use crate::model::{Global, Instance};

pub use reference::reference_page;
pub(crate) use suggest::similar;
pub use suggest::{Suggestion, suggest};

/// Who acts on a keyword.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Role {
    /// The supervisor and the surroundings of every role.
    Daemon,
    /// VRRP and everything tracked.
    Failover,
    /// BFD sessions.
    Bfd,
    /// IPVS and the checkers.
    Balancer,
    /// Mail.
    Mail,
    /// SNMP.
    Snmp,
    /// D-Bus.
    Dbus,
    /// Nobody: accepted so that files go on working, without meaning here.
    Nobody,
}

impl Role {
    /// The word for people.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Daemon => "daemon",
            Self::Failover => "failover",
            Self::Bfd => "bfd",
            Self::Balancer => "balancer",
            Self::Mail => "mail",
            Self::Snmp => "snmp",
            Self::Dbus => "dbus",
            Self::Nobody => "nobody",
        }
    }
}

/// Whether a keyword has a life outside this table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// In use.
    Current,
    /// Works; another keyword says the same. Keepalived says nothing about it.
    Alias(&'static str),
    /// Works, with a complaint: what to write instead (a keyword or advice).
    Deprecated(&'static str),
    /// Accepted without any effect.
    Ignored(&'static str),
    /// Keepalived does not know it here any more, but many tutorials have it. It has no effect, and
    /// the complaint is no reason to refuse a reload: what to do.
    Obsolete(&'static str),
}

/// What [`Keyword::since`] says of a keyword that only Standfast knows.
pub const OURS: &str = "Standfast only";

/// The argument of a keyword.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value {
    /// None; further words are ignored.
    Flag,
    /// `on off true false yes no`; absent is on.
    Bool,
    /// A whole number.
    Int {
        /// Least.
        min: i64,
        /// Greatest.
        max: i64,
        /// What is counted; may be empty.
        unit: &'static str,
    },
    /// Seconds with up to six decimals.
    Seconds {
        /// Least, microseconds.
        min: u64,
        /// Greatest, microseconds.
        max: u64,
    },
    /// Milliseconds with up to three decimals.
    Millis {
        /// Least, microseconds.
        min: u64,
        /// Greatest, microseconds.
        max: u64,
    },
    /// A weight, and whether its sign is turned: `NUMBER [reverse]`.
    Weight {
        /// Greatest number; the least is its negative.
        most: i64,
    },
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A word or a quoted string of at most so many bytes.
    Text {
        /// Greatest length in bytes.
        max: usize,
    },
    /// A path.
    Path,
    /// The name of an interface, at most 15 bytes.
    Interface,
    /// An IP address.
    Address {
        /// `[4]`, `[6]` or both families.
        families: &'static [u8],
    },
    /// A program with its arguments, then `[USER [GROUP]]`.
    Command,
    /// A block without a name.
    Block(BlockId),
    /// A block with a name.
    Named(BlockId),
    /// Something of its own.
    Special {
        /// How it is written.
        grammar: &'static str,
        /// An example that is right, without the keyword.
        good: &'static str,
        /// An example that is wrong; empty if nothing is.
        bad: &'static str,
    },
}

/// What 0 means to a keyword whose range begins above it. Templates and the sample file of Keepalived
/// write it for "none" and "the least", which is no reason to refuse a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Zero {
    /// An error.
    Wrong,
    /// 1, with a warning.
    One,
    /// As if the line were not there, with a warning.
    Ignored,
    /// The same, and Keepalived says nothing.
    Default,
}

/// Where the value of a keyword goes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    /// The keyword is more than a value in a place: the lowering of its block has code for it.
    Lowering,
    /// A place among the settings of the whole daemon.
    Global(fn(&mut Global) -> &mut dyn Slot),
    /// A place in the `vrrp_instance` that the keyword stands in.
    Instance(fn(&mut Instance) -> &mut dyn Slot),
    /// A [`Field`] in the model of the keyword's block.
    Field(&'static (dyn Any + Send + Sync)),
    /// The place of this keyword of `vrrp_instance`, in the instance that all others begin as copies of.
    DefaultOf(&'static str),
}

/// The field that holds a keyword's value, in the model of the keyword's block.
pub(crate) struct Field<T>(pub(crate) fn(&mut T) -> &mut dyn Slot);

/// A keyword, or an option of a line.
#[derive(Clone, Copy, Debug)]
pub struct Keyword {
    /// As it is written.
    pub name: &'static str,
    /// What follows it.
    pub value: Value,
    /// The default, in words; empty if there is none.
    pub default: &'static str,
    /// Who acts on it.
    pub role: Role,
    /// One line.
    pub doc: &'static str,
    /// First version of Keepalived that has it, if later than 2.2.7; [`OURS`]; else empty.
    pub since: &'static str,
    /// Whether it is current.
    pub standing: Standing,
    /// It stands without its argument: Keepalived says so and goes on, instead of stopping.
    pub lenient: bool,
    /// Other names of it.
    pub(crate) aliases: &'static [&'static str],
    /// Names that it had once: they work, with a complaint.
    pub(crate) old_names: &'static [&'static str],
    /// What it means without its argument, if it may stand alone.
    pub alone: Option<&'static str>,
    /// What 0 means, where it is below the range.
    pub(crate) zero: Zero,
    /// A number out of range is read as the nearest within, with a complaint.
    pub(crate) nearest: bool,
    /// A number with anything behind it is none.
    pub(crate) exact: bool,
    /// Of several lines in a block the first counts.
    pub(crate) once: bool,
    /// Where its value goes.
    pub(crate) target: Target,
}

impl Keyword {
    /// A current keyword.
    pub const fn new(
        name: &'static str,
        value: Value,
        default: &'static str,
        role: Role,
        doc: &'static str,
    ) -> Self {
        Self {
            name,
            value,
            default,
            role,
            doc,
            since: "",
            standing: Standing::Current,
            lenient: false,
            aliases: &[],
            old_names: &[],
            alone: None,
            zero: Zero::Wrong,
            nearest: false,
            exact: false,
            once: false,
            target: Target::Lowering,
        }
    }

    /// First version that has it.
    pub const fn since(mut self, version: &'static str) -> Self {
        self.since = version;
        self
    }

    /// Beyond Keepalived, which ignores it with a complaint.
    pub const fn ours(mut self) -> Self {
        self.since = OURS;
        self
    }

    /// In other words than the row that it is made from.
    pub(crate) const fn says(mut self, doc: &'static str) -> Self {
        self.doc = doc;
        self
    }

    /// Other names say the same.
    pub(crate) const fn also(mut self, aliases: &'static [&'static str]) -> Self {
        self.aliases = aliases;
        self
    }

    /// Names that it had once say the same.
    pub(crate) const fn formerly(mut self, old_names: &'static [&'static str]) -> Self {
        self.old_names = old_names;
        self
    }

    /// The keyword by each of its other names.
    fn by_other_names(&self) -> impl Iterator<Item = Self> {
        let aliases = self.aliases.iter().map(|name| (name, Standing::Alias(self.name)));
        let old_names = self.old_names.iter().map(|name| (name, Standing::Deprecated(self.name)));
        aliases.chain(old_names).map(|(name, standing)| Self { name, standing, ..*self })
    }

    /// Deprecated in favour of `instead`.
    pub const fn deprecated(mut self, instead: &'static str) -> Self {
        self.standing = Standing::Deprecated(instead);
        self
    }

    /// Without effect, and why.
    pub const fn ignored(mut self, why: &'static str) -> Self {
        self.standing = Standing::Ignored(why);
        self.role = Role::Nobody;
        self
    }

    /// Of long ago, and what to do.
    pub(crate) const fn obsolete(mut self, advice: &'static str) -> Self {
        self.standing = Standing::Obsolete(advice);
        self.role = Role::Nobody;
        self
    }

    /// A missing argument is a complaint only.
    pub const fn lenient(mut self) -> Self {
        self.lenient = true;
        self
    }

    /// It may stand alone, and means this then.
    pub(crate) const fn alone(mut self, meaning: &'static str) -> Self {
        self.alone = Some(meaning);
        self
    }

    /// What 0 means.
    pub(crate) const fn zero(mut self, meaning: Zero) -> Self {
        self.zero = meaning;
        self
    }

    /// A number out of range counts as the nearest within.
    pub(crate) const fn nearest(mut self) -> Self {
        self.nearest = true;
        self
    }

    /// `5;` and `5s` are not read as 5. Keepalived does not, and the other nodes depend on the value.
    pub(crate) const fn exact(mut self) -> Self {
        self.exact = true;
        self
    }

    /// Of several lines the first counts, as in Keepalived: the nodes of a pair must track and group the same things.
    pub(crate) const fn once(mut self) -> Self {
        self.once = true;
        self
    }

    /// A setting of the whole daemon.
    pub(crate) const fn global(mut self, place: fn(&mut Global) -> &mut dyn Slot) -> Self {
        self.target = Target::Global(place);
        self
    }

    /// A setting of a `vrrp_instance`.
    pub(crate) const fn instance(mut self, place: fn(&mut Instance) -> &mut dyn Slot) -> Self {
        self.target = Target::Instance(place);
        self
    }

    /// Its value goes to this place.
    pub(crate) const fn fills<T: 'static>(mut self, place: &'static Field<T>) -> Self {
        self.target = Target::Field(place);
        self
    }

    /// The name of the setting: its own, or that of the keyword that says the same.
    pub(crate) const fn setting(&self) -> &'static str {
        match self.standing {
            Standing::Alias(of) => of,
            _ => self.name,
        }
    }

    /// Whether a block follows it.
    pub fn opens_block(&self) -> bool {
        match self.value {
            Value::Block(_) | Value::Named(_) => true,
            Value::Special { grammar, .. } => grammar.ends_with("{ … }"),
            _ => false,
        }
    }

    /// How it is written, without its name.
    pub fn grammar(&self) -> String {
        let grammar = match self.value {
            Value::Flag => String::new(),
            Value::Bool => "[BOOL]".to_owned(),
            Value::Int { .. } => "NUMBER".to_owned(),
            Value::Seconds { .. } => "SECONDS".to_owned(),
            Value::Millis { .. } => "MILLISECONDS".to_owned(),
            Value::Weight { .. } => "NUMBER [reverse]".to_owned(),
            Value::Choice(words) => words.join(" | "),
            Value::Text { .. } => "TEXT".to_owned(),
            Value::Path => "PATH".to_owned(),
            Value::Interface => "INTERFACE".to_owned(),
            Value::Address { families } => match families {
                [4] => "IPV4".to_owned(),
                [6] => "IPV6".to_owned(),
                _ => "IP".to_owned(),
            },
            Value::Command => "COMMAND [USER [GROUP]]".to_owned(),
            Value::Block(_) => "{ … }".to_owned(),
            Value::Named(_) => "NAME { … }".to_owned(),
            Value::Special { grammar, .. } => grammar.to_owned(),
        };
        if self.alone.is_some() { format!("[{grammar}]") } else { grammar }
    }

    /// Its range in words; empty if it has none.
    pub fn range(&self) -> String {
        match self.value {
            Value::Int { min, max, unit } => {
                let unit = if unit.is_empty() { String::new() } else { format!(" {unit}") };
                match (min, max) {
                    (i64::MIN, i64::MAX) => unit.trim().to_owned(),
                    (_, i64::MAX) => format!("{min} or more{unit}"),
                    _ => format!("{min} to {max}{unit}"),
                }
            }
            Value::Seconds { min, max } => {
                format!("{} to {} s", decimal(min), decimal(max))
            }
            Value::Millis { min, max } => {
                format!("{} to {} ms", decimal(min * 1000), decimal(max * 1000))
            }
            Value::Text { max } if max != usize::MAX => format!("up to {max} bytes"),
            Value::Interface => "up to 15 bytes".to_owned(),
            _ => String::new(),
        }
    }
}

/// Microseconds as decimal seconds.
pub fn decimal(micros: u64) -> String {
    let (whole, rest) = (micros / 1_000_000, micros % 1_000_000);
    if rest == 0 {
        return whole.to_string();
    }
    format!("{whole}.{rest:06}").trim_end_matches('0').to_owned()
}

/// A kind of block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum BlockId {
    Root,
    GlobalDefs,
    NotificationEmail,
    LinkbeatInterfaces,
    InterfaceUpDownDelays,
    GarpGroup,
    GarpGroupInterfaces,
    TrackGroup,
    TrackGroupMembers,
    StaticAddresses,
    StaticRoutes,
    StaticRules,
    VrrpScript,
    VrrpTrackProcess,
    TrackFile,
    VrrpSyncGroup,
    SyncGroupMembers,
    TrackInterfaceList,
    TrackScriptList,
    TrackFileList,
    TrackProcessList,
    TrackBfdList,
    AnnounceInstance,
    AnnouncedAddresses,
    VrrpInstance,
    Authentication,
    AuthHmac,
    UnicastPeers,
    VirtualAddresses,
    ExcludedAddresses,
    VirtualRoutes,
    VirtualRules,
    BfdInstance,
    Ssl,
    VirtualServerGroup,
    VirtualServer,
    RealServer,
    Check(Check),
    AddressOptions,
    RouteOptions,
    EncapOptions,
    RuleOptions,
    TrackOptions,
    PeerOptions,
}

/// A block: its keywords, or the lines that it holds.
#[derive(Clone, Copy, Debug)]
pub struct Block {
    /// Which.
    pub id: BlockId,
    /// How it is called in the reference page and in diagnostics: its keyword, with those of the
    /// blocks round it where it needs them to be told apart.
    pub title: &'static str,
    /// One line.
    pub doc: &'static str,
    /// What it holds.
    pub content: Content,
}

/// What a block holds.
#[derive(Clone, Copy, Debug)]
pub enum Content {
    /// Lines that begin with a keyword.
    Keywords(&'static [&'static [Keyword]]),
    /// Lines of one shape.
    Lines {
        /// How a line is written.
        grammar: &'static str,
        /// The options of a line.
        options: Option<BlockId>,
        /// A line that is right.
        good: &'static str,
        /// A line that is wrong; empty if nothing is.
        bad: &'static str,
    },
    /// Not a block of the file: the options of lines of other blocks.
    Options(&'static [Keyword]),
}

impl Block {
    /// Every keyword of the block, by each of its names, in the order of the table.
    pub fn keywords(&self) -> impl Iterator<Item = &'static Keyword> {
        INDEX.blocks[&self.id].1.iter().copied()
    }

    /// The rows of the table.
    fn rows(&self) -> impl Iterator<Item = &'static Keyword> {
        let lists: &'static [&'static [Keyword]] = match self.content {
            Content::Keywords(lists) => lists,
            Content::Options(_) | Content::Lines { .. } => &[],
        };
        let options: &'static [Keyword] = match self.content {
            Content::Options(options) => options,
            _ => &[],
        };
        lists.iter().copied().flatten().chain(options)
    }

    /// Finds a keyword by its exact name.
    pub fn find(&self, name: &str) -> Option<&'static Keyword> {
        INDEX.keywords.get(&(self.id, name)).copied()
    }
}

/// Every block, in the order of the reference page.
pub fn blocks() -> impl Iterator<Item = &'static Block> {
    [root::BLOCKS, global::BLOCKS, track::BLOCKS, instance::BLOCKS, bfd::BLOCKS]
        .into_iter()
        .chain([balancer::BLOCKS, checker::BLOCKS, lines::BLOCKS])
        .flatten()
}

/// The block of that kind.
pub fn block(id: BlockId) -> &'static Block {
    INDEX.blocks[&id].0
}

/// Blocks that have a keyword of this name.
pub fn blocks_with(name: &str) -> &'static [BlockId] {
    INDEX.homes.get(name).map_or(&[], Vec::as_slice)
}

/// Hashed cheaply: there is a look-up for every line.
#[derive(Default)]
struct Index {
    blocks: FxHashMap<BlockId, (&'static Block, Vec<&'static Keyword>)>,
    keywords: FxHashMap<(BlockId, &'static str), &'static Keyword>,
    homes: FxHashMap<&'static str, Vec<BlockId>>,
}

static INDEX: LazyLock<Index> = LazyLock::new(|| {
    let mut index = Index::default();
    for block in blocks() {
        let mut keywords = Vec::new();
        for row in block.rows() {
            keywords.push(row);
            keywords.extend(row.by_other_names().map(|other| &*Box::leak(Box::new(other))));
        }
        for keyword in &keywords {
            index.keywords.insert((block.id, keyword.name), keyword);
            if !matches!(block.content, Content::Options(_)) {
                index.homes.entry(keyword.name).or_default().push(block.id);
            }
        }
        index.blocks.insert(block.id, (block, keywords));
    }
    index
});

// Short forms for the declarations.
const ANY: usize = usize::MAX;
const BOTH: &[u8] = &[4, 6];
pub(crate) const TEXT: Value = Value::Text { max: ANY };
pub(crate) const IP: Value = Value::Address { families: BOTH };

pub(crate) const fn int(min: i64, max: i64) -> Value {
    Value::Int { min, max, unit: "" }
}

pub(crate) const fn count(min: i64, max: i64, unit: &'static str) -> Value {
    Value::Int { min, max, unit }
}

/// Seconds from `min` to `max` microseconds.
pub(crate) const fn micros(min: u64, max: u64) -> Value {
    Value::Seconds { min, max }
}

/// Whole seconds as bounds.
pub(crate) const fn seconds(min: u64, max: u64) -> Value {
    Value::Seconds { min: min * 1_000_000, max: max * 1_000_000 }
}

pub(crate) const fn special(grammar: &'static str, good: &'static str, bad: &'static str) -> Value {
    Value::Special { grammar, good, bad }
}

/// Greatest time that Keepalived holds in a timer of 32 bits of microseconds.
pub(crate) const U32_MICROS: u64 = u32::MAX as u64;
/// The same in whole seconds. Keepalived ignores more: who writes `interval 5000` means milliseconds.
pub(crate) const U32_SECONDS: i64 = U32 / 1_000_000;
/// Greatest time that is taken at all, seconds.
pub(crate) const LONG: u64 = u32::MAX as u64;
pub(crate) const U32: i64 = u32::MAX as i64;
const I32: i64 = i32::MAX as i64;
