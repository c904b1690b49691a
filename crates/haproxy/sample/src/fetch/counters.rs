//! Stick table counters: `sc_http_req_rate(0)`, `sc0_get_gpc0`, `src_conn_cur(table)`, and the `table_…`
//! converters. Each name has a prefix that selects the entry and a suffix that selects the data.

use std::sync::Arc;

use proxy_select::Time;
use proxy_select::stick::{Data, Key, Table};

use super::state::{clock, proxy_or_current};
use crate::args::{Arg, Args, Kind};
use crate::expression::Needs;
use crate::inputs::Inputs;
use crate::value::{Type, Value};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Counter {
    source: EntrySource,
    operation: Operation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EntrySource {
    /// `sc_`: the entry tracked by the counter in the first argument.
    Given,
    /// `sc0_` to `sc2_`
    Fixed(usize),
    /// `src_`: the client's address.
    Source,
    /// `table_`: the converter's input.
    Value,
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    /// The stored value.
    Read(Data),
    /// The stored value in units of 1024.
    Kibibytes(Data),
    /// Adds one first.
    Increment(Data),
    /// Adds one to `conn_cnt` first, and nothing to `conn_rate`.
    Connection,
    /// Resets the value to 0, and returns the previous one.
    Clear(Data),
    /// Whether the counter tracks an entry.
    Tracked,
    /// How many connections track the entry.
    Trackers,
    /// The milliseconds since the entry's last use. `Expire` gives those until it expires.
    Idle,
    Expire,
}

impl Operation {
    fn from_name(name: &str, source: EntrySource) -> Option<Self> {
        let data = |name| Data::from_word(name).filter(|data| *data != Data::ServerKey);
        if let Some(name) = name.strip_prefix("inc_") {
            return name.starts_with("gpc").then(|| data(name).map(Self::Increment))?;
        }
        if let Some(name) = name.strip_prefix("clr_") {
            return name.starts_with("gpc").then(|| data(name).map(Self::Clear))?;
        }
        if source != EntrySource::Value {
            if let Some(name) = name.strip_prefix("get_") {
                return name.starts_with("gp").then(|| data(name).map(Self::Read))?;
            }
            if name.starts_with("gp") && !name.ends_with("_rate") {
                return None;
            }
        }
        Some(match name {
            "kbytes_in" => Self::Kibibytes(Data::BytesInCount),
            "kbytes_out" => Self::Kibibytes(Data::BytesOutCount),
            "bytes_in_cnt" | "bytes_out_cnt" => return None,
            "updt_conn_cnt" if source == EntrySource::Source => Self::Connection,
            "trackers" if source != EntrySource::Source => Self::Trackers,
            "tracked" if matches!(source, EntrySource::Given | EntrySource::Fixed(_)) => {
                Self::Tracked
            }
            "idle" if source == EntrySource::Value => Self::Idle,
            "expire" if source == EntrySource::Value => Self::Expire,
            "server_id" if source != EntrySource::Value => return None,
            _ => Self::Read(data(name)?),
        })
    }

    fn is_array(self) -> bool {
        match self {
            Self::Read(data)
            | Self::Kibibytes(data)
            | Self::Increment(data)
            | Self::Clear(data) => data.is_array(),
            _ => false,
        }
    }

    fn of(self, table: &Table, key: &Key, index: u32, now: Time) -> Option<u64> {
        let row = || table.row_of(key, now);
        Some(match self {
            Self::Read(data) | Self::Kibibytes(data) => {
                let value = table.get(key, data, index, now);
                // A key without an entry reads as 0, even for data that is not stored.
                let value = value.or_else(|| (!table.contains(key, now)).then_some(0))?;
                if matches!(self, Self::Kibibytes(_)) { value / 1024 } else { value }
            }
            // A rule that counts and denies (`… ge 0`) must deny even if the count cannot be stored.
            Self::Increment(data) => table.add(key, data, index, 1, now).unwrap_or(0),
            Self::Connection => table.count(key, Data::ConnectionCount, now)?,
            Self::Clear(data) => {
                let before = table.get(key, data, index, now)?;
                table.set(key, data, index, 0, now);
                before
            }
            Self::Tracked => 1,
            Self::Trackers => row().map_or(0, |row| u64::from(row.uses)),
            Self::Expire => row()?.expires?.as_millis() as u64,
            Self::Idle => {
                let all = table.settings().expire?;
                all.saturating_sub(row()?.expires?).as_millis() as u64
            }
        })
    }
}

impl Counter {
    /// The fetch of this name.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        let (prefix, suffix) = name.split_once('_')?;
        let source = match prefix {
            "sc" => EntrySource::Given,
            "sc0" => EntrySource::Fixed(0),
            "sc1" => EntrySource::Fixed(1),
            "sc2" => EntrySource::Fixed(2),
            "src" => EntrySource::Source,
            _ => return None,
        };
        Some(Self { source, operation: Operation::from_name(suffix, source)? })
    }

    /// The converter of this name.
    pub(crate) fn converter(name: &str) -> Option<Self> {
        let source = EntrySource::Value;
        Some(Self {
            source,
            operation: Operation::from_name(name.strip_prefix("table_")?, source)?,
        })
    }

    /// Every combination of a prefix and a suffix. [`Self::from_name`] and [`Self::converter`] accept a subset.
    pub(crate) fn candidates() -> impl Iterator<Item = String> {
        let stored = Data::ALL.iter().flat_map(|data| {
            ["", "get_", "inc_", "clr_"].map(|operation| format!("{operation}{}", data.word()))
        });
        let derived =
            ["kbytes_in", "kbytes_out", "updt_conn_cnt", "trackers", "tracked", "idle", "expire"];
        stored.chain(derived.map(str::to_owned)).flat_map(|suffix| {
            ["sc", "sc0", "sc1", "sc2", "src", "table"].map(|prefix| format!("{prefix}_{suffix}"))
        })
    }

    /// The arguments: the index for an array, then the counter for `sc_`, then the table.
    pub(crate) fn signature(self) -> (&'static [Kind], usize) {
        use Kind::{Int, OtherTable, Table};
        match (self.operation.is_array(), self.source) {
            (false, EntrySource::Given) => (&[Int, OtherTable], 1),
            (true, EntrySource::Given) => (&[Int, Int, OtherTable], 2),
            (false, EntrySource::Fixed(_)) => (&[OtherTable], 0),
            (true, EntrySource::Fixed(_)) => (&[Int, OtherTable], 1),
            (true, _) => (&[Int, Table], 1),
            (false, EntrySource::Source) => (&[Table], 0),
            (false, EntrySource::Value)
                if matches!(self.operation, Operation::Idle | Operation::Expire) =>
            {
                (&[Table, Int], 0)
            }
            (false, EntrySource::Value) => (&[Table], 0),
        }
    }

    pub(crate) fn kind(self) -> Type {
        if matches!(self.operation, Operation::Tracked) { Type::Bool } else { Type::Int }
    }

    pub(crate) fn needs(self) -> Needs {
        match self.operation {
            Operation::Increment(_) | Operation::Connection | Operation::Clear(_) => {
                Needs::EFFECT.union(Needs::CLIENT)
            }
            _ => Needs::CLIENT,
        }
    }

    /// As a fetch.
    pub(crate) fn get(self, inputs: &Inputs<'_>, args: &[Arg]) -> Option<Value<'static>> {
        let array = usize::from(self.operation.is_array());
        let index = if array == 1 { args.int(0)? as u32 } else { 0 };
        let now = clock(inputs);
        let slot = match self.source {
            EntrySource::Source | EntrySource::Value => {
                let table = inputs.process.table(proxy_or_current(inputs, args.name(array)))?;
                let key = Key::from_address(table.settings().kind, inputs.client.source?.ip())?;
                return self.value(&table, &key, index, now);
            }
            EntrySource::Fixed(slot) => slot,
            EntrySource::Given => usize::try_from(args.int(array)?).ok()?,
        };
        let tracked = inputs.tracked.get(slot).and_then(Option::as_ref);
        if matches!(self.operation, Operation::Tracked) {
            return Some(Value::Bool(tracked.is_some()));
        }
        let tracked = tracked?;
        let table = match args.last() {
            Some(Arg::Name(other)) => {
                let other = inputs.process.table(other)?;
                // Only `src_…` creates an entry. The tracked key may even have another type.
                let changes =
                    matches!(self.operation, Operation::Increment(_) | Operation::Clear(_));
                if changes && !other.contains(&tracked.key, now) {
                    return Some(Value::Int(0));
                }
                other
            }
            _ => Arc::clone(&tracked.table),
        };
        self.value(&table, &tracked.key, index, now)
    }

    /// As a converter.
    pub(crate) fn convert(
        self,
        value: Value<'_>,
        args: &[Arg],
        inputs: &Inputs<'_>,
    ) -> Option<Value<'static>> {
        let array = usize::from(self.operation.is_array());
        let index = if array == 1 { args.int(0)? as u32 } else { 0 };
        let table = inputs.process.table(proxy_or_current(inputs, args.name(array)))?;
        let key = key_of(&table, &value)?;
        let found = self.value(&table, &key, index, clock(inputs));
        found.or_else(|| args.int(1).filter(|_| array == 0).map(Value::Int))
    }

    fn value(self, table: &Table, key: &Key, index: u32, now: Time) -> Option<Value<'static>> {
        self.operation.of(table, key, index, now).map(super::number)
    }
}

pub(crate) fn key_of(table: &Table, value: &Value<'_>) -> Option<Key> {
    value.key(table.settings().kind)
}
