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

/// The component that acts on a keyword.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Role {
    /// The supervisor, and settings common to all roles.
    Daemon,
    /// VRRP and its trackers.
    Failover,
    Bfd,
    /// IPVS and the checkers.
    Balancer,
    Mail,
    Snmp,
    Dbus,
    /// The keyword is accepted for compatibility, and has no effect.
    Unused,
}

impl Role {
    /// The name shown to users.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Daemon => "daemon",
            Self::Failover => "failover",
            Self::Bfd => "bfd",
            Self::Balancer => "balancer",
            Self::Mail => "mail",
            Self::Snmp => "snmp",
            Self::Dbus => "dbus",
            Self::Unused => "nobody",
        }
    }
}

/// The support status of a keyword.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeywordStatus {
    Current,
    /// Another name for this keyword. Keepalived accepts it without a warning.
    Alias(&'static str),
    /// Works, with a warning. Holds the replacement keyword, or advice.
    Deprecated(&'static str),
    /// Accepted without any effect. Holds the reason.
    Ignored(&'static str),
    /// Removed from Keepalived, but common in tutorials. It has no effect, and its warning does not block a reload.
    /// Holds advice.
    Obsolete(&'static str),
}

/// The value of [`Keyword::since`] for Standfast extensions.
pub const STANDFAST_ONLY: &str = "Standfast only";

/// The argument of a keyword.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value {
    /// No argument; further words are ignored.
    Flag,
    /// `on off true false yes no`; absent is on.
    Bool,
    Int {
        min: i64,
        max: i64,
        /// May be empty.
        unit: &'static str,
    },
    /// Seconds with up to six decimals.
    Seconds {
        /// In microseconds.
        min: u64,
        /// In microseconds.
        max: u64,
    },
    /// Milliseconds with up to three decimals.
    Millis {
        /// In microseconds.
        min: u64,
        /// In microseconds.
        max: u64,
    },
    /// `NUMBER [reverse]`.
    Weight {
        /// The range is `-max..=max`.
        max: i64,
    },
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A word or a quoted string.
    Text {
        /// In bytes.
        max: usize,
    },
    Path,
    /// The name of an interface, at most 15 bytes.
    Interface,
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
    /// A keyword-specific syntax.
    Special {
        grammar: &'static str,
        /// A valid example, without the keyword.
        good: &'static str,
        /// An invalid example; empty if there is none.
        bad: &'static str,
    },
}

/// The meaning of 0 for a keyword whose range starts above it. Templates and Keepalived's sample file use it for "none"
/// or "minimum", which must not block a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Zero {
    Invalid,
    /// Treated as 1, with a warning.
    One,
    /// The line is ignored, with a warning.
    Ignored,
    /// Like `Ignored`, but Keepalived does not warn.
    Default,
}

/// Where a keyword's value is stored.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    /// The keyword does not map to a field: the lowering of its block handles it.
    Lowering,
    /// A field of the global settings.
    Global(fn(&mut Global) -> &mut dyn Slot),
    /// A field of the enclosing `vrrp_instance`.
    Instance(fn(&mut Instance) -> &mut dyn Slot),
    /// A [`Field`] in the model of the keyword's block.
    Field(&'static (dyn Any + Send + Sync)),
    /// The field of this `vrrp_instance` keyword, in the template that all instances are copied from.
    DefaultOf(&'static str),
}

/// The field that holds a keyword's value, in the model of the keyword's block.
pub(crate) struct Field<T>(pub(crate) fn(&mut T) -> &mut dyn Slot);

/// A keyword, or an option of a line.
#[derive(Clone, Copy, Debug)]
pub struct Keyword {
    pub name: &'static str,
    pub value: Value,
    /// The default, in words; empty if there is none.
    pub default: &'static str,
    pub role: Role,
    /// A one-line description.
    pub doc: &'static str,
    /// First version of Keepalived that has it, if later than 2.2.7; [`STANDFAST_ONLY`]; else empty.
    pub since: &'static str,
    pub status: KeywordStatus,
    /// A missing argument is not fatal: Keepalived warns and continues.
    pub lenient: bool,
    pub(crate) aliases: &'static [&'static str],
    /// Former names, which work with a deprecation warning.
    pub(crate) old_names: &'static [&'static str],
    /// The implied argument, if it may be omitted.
    pub alone: Option<&'static str>,
    /// What 0 means, where it is below the range.
    pub(crate) zero: Zero,
    /// An out-of-range number is clamped, with an error message.
    pub(crate) nearest: bool,
    /// A number with trailing characters is invalid.
    pub(crate) exact: bool,
    /// If the keyword is repeated in a block, the first line applies.
    pub(crate) once: bool,
    pub(crate) target: Target,
}

impl Keyword {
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
            status: KeywordStatus::Current,
            lenient: false,
            aliases: &[],
            old_names: &[],
            alone: None,
            zero: Zero::Invalid,
            nearest: false,
            exact: false,
            once: false,
            target: Target::Lowering,
        }
    }

    /// Sets the first Keepalived version that has the keyword.
    pub const fn since(mut self, version: &'static str) -> Self {
        self.since = version;
        self
    }

    /// Marks a Standfast extension, which Keepalived ignores with a warning.
    pub const fn ours(mut self) -> Self {
        self.since = STANDFAST_ONLY;
        self
    }

    /// Replaces the description of the row that this one is derived from.
    pub(crate) const fn with_doc(mut self, doc: &'static str) -> Self {
        self.doc = doc;
        self
    }

    /// Sets the aliases.
    pub(crate) const fn also(mut self, aliases: &'static [&'static str]) -> Self {
        self.aliases = aliases;
        self
    }

    /// Sets the deprecated former names.
    pub(crate) const fn formerly(mut self, old_names: &'static [&'static str]) -> Self {
        self.old_names = old_names;
        self
    }

    /// One copy of the keyword for each alias and former name.
    fn aliases_and_old_names(&self) -> impl Iterator<Item = Self> {
        let aliases = self.aliases.iter().map(|name| (name, KeywordStatus::Alias(self.name)));
        let old_names =
            self.old_names.iter().map(|name| (name, KeywordStatus::Deprecated(self.name)));
        aliases.chain(old_names).map(|(name, standing)| Self { name, status: standing, ..*self })
    }

    /// Deprecated in favour of `instead`.
    pub const fn deprecated(mut self, instead: &'static str) -> Self {
        self.status = KeywordStatus::Deprecated(instead);
        self
    }

    /// Marks the keyword as having no effect.
    pub const fn ignored(mut self, why: &'static str) -> Self {
        self.status = KeywordStatus::Ignored(why);
        self.role = Role::Unused;
        self
    }

    /// Marks the keyword as removed from Keepalived.
    pub(crate) const fn obsolete(mut self, advice: &'static str) -> Self {
        self.status = KeywordStatus::Obsolete(advice);
        self.role = Role::Unused;
        self
    }

    /// Makes a missing argument non-fatal.
    pub const fn lenient(mut self) -> Self {
        self.lenient = true;
        self
    }

    /// Makes the argument optional, with this implied value.
    pub(crate) const fn alone(mut self, meaning: &'static str) -> Self {
        self.alone = Some(meaning);
        self
    }

    /// Sets the meaning of an out-of-range 0.
    pub(crate) const fn zero(mut self, meaning: Zero) -> Self {
        self.zero = meaning;
        self
    }

    /// Clamps out-of-range numbers.
    pub(crate) const fn nearest(mut self) -> Self {
        self.nearest = true;
        self
    }

    /// Rejects `5;` and `5s` instead of reading them as 5. Keepalived rejects them, and all nodes must agree on the
    /// value.
    pub(crate) const fn exact(mut self) -> Self {
        self.exact = true;
        self
    }

    /// Makes the first of repeated lines apply, as in Keepalived: the nodes of a pair must track and group the same
    /// items.
    pub(crate) const fn once(mut self) -> Self {
        self.once = true;
        self
    }

    /// Stores the value in a field of the global settings.
    pub(crate) const fn global(mut self, field: fn(&mut Global) -> &mut dyn Slot) -> Self {
        self.target = Target::Global(field);
        self
    }

    /// Stores the value in a field of the `vrrp_instance`.
    pub(crate) const fn instance(mut self, field: fn(&mut Instance) -> &mut dyn Slot) -> Self {
        self.target = Target::Instance(field);
        self
    }

    /// Stores the value in a field of the block's model.
    pub(crate) const fn fills<T: 'static>(mut self, field: &'static Field<T>) -> Self {
        self.target = Target::Field(field);
        self
    }

    /// The canonical name: for an alias, the name of the keyword that it refers to.
    pub(crate) const fn setting(&self) -> &'static str {
        match self.status {
            KeywordStatus::Alias(of) => of,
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

    /// The syntax of the arguments.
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

    /// The range as text; empty if there is none.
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
    pub id: BlockId,
    /// The name in the reference page and in diagnostics: the keyword, qualified by the enclosing blocks if it is
    /// ambiguous.
    pub title: &'static str,
    /// A one-line description.
    pub doc: &'static str,
    pub content: Content,
}

#[derive(Clone, Copy, Debug)]
pub enum Content {
    /// Lines that begin with a keyword.
    Keywords(&'static [&'static [Keyword]]),
    /// Lines that all have the same syntax.
    Lines {
        grammar: &'static str,
        /// The options of a line.
        options: Option<BlockId>,
        /// A valid example.
        good: &'static str,
        /// An invalid example; empty if there is none.
        bad: &'static str,
    },
    /// A pseudo-block: the options of the lines of other blocks.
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

pub fn block(id: BlockId) -> &'static Block {
    INDEX.blocks[&id].0
}

/// Blocks that have a keyword of this name.
pub fn blocks_with(name: &str) -> &'static [BlockId] {
    INDEX.blocks_by_keyword.get(name).map_or(&[], Vec::as_slice)
}

/// Uses a fast hash, because every line needs a look-up.
#[derive(Default)]
struct Index {
    blocks: FxHashMap<BlockId, (&'static Block, Vec<&'static Keyword>)>,
    keywords: FxHashMap<(BlockId, &'static str), &'static Keyword>,
    blocks_by_keyword: FxHashMap<&'static str, Vec<BlockId>>,
}

static INDEX: LazyLock<Index> = LazyLock::new(|| {
    let mut index = Index::default();
    for block in blocks() {
        let mut keywords = Vec::new();
        for row in block.rows() {
            keywords.push(row);
            keywords.extend(row.aliases_and_old_names().map(|other| &*Box::leak(Box::new(other))));
        }
        for keyword in &keywords {
            index.keywords.insert((block.id, keyword.name), keyword);
            if !matches!(block.content, Content::Options(_)) {
                index.blocks_by_keyword.entry(keyword.name).or_default().push(block.id);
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

/// The longest time that fits Keepalived's 32-bit microsecond timers.
pub(crate) const U32_MICROS: u64 = u32::MAX as u64;
/// That limit in whole seconds. Keepalived ignores larger values, such as an `interval 5000` meant as milliseconds.
pub(crate) const U32_SECONDS: i64 = U32 / 1_000_000;
/// The longest time that any keyword accepts, in seconds.
pub(crate) const LONG: u64 = u32::MAX as u64;
pub(crate) const U32: i64 = u32::MAX as i64;
const I32: i64 = i32::MAX as i64;
