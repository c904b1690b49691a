//! MIB tables and their columns. Requests are served by ordered search, and only the requested values are computed.
//!
//! An object's name is `ENTRY.column.index`. Objects without an index of their own are the columns of a
//! table with one row, whose index is 0.

use std::cell::OnceCell;

use agentx::{Oid, Range, Value, VarBind};

use super::MibData;

/// A table, or a group of scalar objects.
pub(super) trait Table: 'static {
    /// The OID prefix of its objects.
    const ENTRY: &'static [u32];
    /// The columns, in the order of their numbers.
    const COLUMNS: &'static [Column<Self>];
    /// The data from which the columns compute their values.
    type Row<'a>;

    /// The keys of the existing rows.
    fn keys(data: &MibData) -> Vec<Key>;

    /// The row at a position.
    fn row(data: &MibData, position: RowPosition) -> Option<Self::Row<'_>>;
}

/// The location of a row's data: list indexes, whose meaning depends on the table.
pub(super) type RowPosition = [usize; 3];

/// A row's SNMP index and the location of its data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    index: Vec<u32>,
    position: RowPosition,
}

impl Key {
    pub(super) fn new(index: impl Into<Vec<u32>>, position: RowPosition) -> Self {
        Self { index: index.into(), position }
    }

    /// The rows of a list, numbered from 1.
    pub(super) fn numbered(count: usize) -> Vec<Self> {
        (0..count).map(|at| Self::new([at as u32 + 1], [at, 0, 0])).collect()
    }

    /// The rows of several lists: each has the number of its list and its own.
    pub(super) fn of_lists(lengths: impl Iterator<Item = usize>) -> Vec<Self> {
        let keys = lengths.enumerate().flat_map(|(list, length)| {
            (0..length).map(move |at| Self::new([list as u32 + 1, at as u32 + 1], [list, at, 0]))
        });
        keys.collect()
    }
}

/// An object's value; `None` if it does not exist for this row.
pub(super) type ObjectValue = Option<Value>;

pub(super) struct Column<T: Table + ?Sized> {
    /// The column's sub-identifier.
    id: u32,
    show: for<'a> fn(&T::Row<'a>) -> ObjectValue,
}

/// A column by its number; the comment beside it has its name in the MIB.
pub(super) const fn column<T: Table + ?Sized>(
    id: u32,
    show: for<'a> fn(&T::Row<'a>) -> ObjectValue,
) -> Column<T> {
    Column { id, show }
}

/// The value of a column in a row.
pub(super) fn shown<T: Table>(row: &T::Row<'_>, id: u32) -> ObjectValue {
    let column = T::COLUMNS.iter().find(|column| column.id == id)?;
    (column.show)(row)
}

/// A table with its current rows.
pub(super) struct Rows<T> {
    keys: OnceCell<Vec<Key>>,
    table: std::marker::PhantomData<T>,
}

/// A table of any type.
pub(super) trait Objects {
    /// The OID prefix of its objects.
    fn entry(&self) -> &'static [u32];

    /// The value of an object of this table.
    fn get(&self, data: &MibData, name: &[u32]) -> Value;

    /// The first object after a name, or of that name if it is `included`.
    fn next(&self, data: &MibData, name: &[u32], included: bool) -> Option<VarBind>;
}

/// A table whose rows are computed on first use.
pub(super) fn objects<T: Table>() -> Box<dyn Objects> {
    Box::new(Rows::<T> { keys: OnceCell::new(), table: std::marker::PhantomData })
}

impl<T: Table> Rows<T> {
    fn keys(&self, data: &MibData) -> &[Key] {
        self.keys.get_or_init(|| {
            let mut keys = T::keys(data);
            keys.sort_unstable();
            // Of two rows with the same index, the second could not be requested.
            keys.dedup_by(|second, first| second.index == first.index);
            keys
        })
    }
}

impl<T: Table> Objects for Rows<T> {
    fn entry(&self) -> &'static [u32] {
        T::ENTRY
    }

    fn get(&self, data: &MibData, name: &[u32]) -> Value {
        let Some([id, index @ ..]) = name.strip_prefix(T::ENTRY) else {
            return Value::NoSuchObject;
        };
        let Some(column) = T::COLUMNS.iter().find(|column| column.id == *id) else {
            return Value::NoSuchObject;
        };
        let keys = self.keys(data);
        let found = keys.binary_search_by(|key| key.index[..].cmp(index)).ok();
        let row = found.and_then(|at| T::row(data, keys[at].position));
        row.and_then(|row| (column.show)(&row)).unwrap_or(Value::NoSuchInstance)
    }

    fn next(&self, data: &MibData, name: &[u32], included: bool) -> Option<VarBind> {
        let rest = match name.strip_prefix(T::ENTRY) {
            Some(rest) => rest,
            None if name < T::ENTRY => &[],
            None => return None,
        };
        let keys = self.keys(data);
        let is_before = |key: &Key, index: &[u32]| match included {
            true => key.index[..] < *index,
            false => key.index[..] <= *index,
        };
        T::COLUMNS.iter().find_map(|column| {
            let first = match rest {
                [id, ..] if *id > column.id => keys.len(),
                [id, index @ ..] if *id == column.id => {
                    keys.partition_point(|key| is_before(key, index))
                }
                _ => 0,
            };
            keys[first..].iter().find_map(|key| {
                let value = (column.show)(&T::row(data, key.position)?)?;
                let name = [T::ENTRY, &[column.id], &key.index].concat();
                Some(VarBind { name: Oid::from(name), value })
            })
        })
    }
}

/// The value of an object.
pub(super) fn get(tables: &[Box<dyn Objects>], data: &MibData, name: &[u32]) -> Value {
    let mut value = Value::NoSuchObject;
    for table in tables {
        match table.get(data, name) {
            Value::NoSuchObject => {}
            Value::NoSuchInstance => value = Value::NoSuchInstance,
            found => return found,
        }
    }
    value
}

/// The first object of a range, in tables that are ordered by their entries. The scalar objects of a group may come
/// before and after a table.
pub(super) fn next(tables: &[Box<dyn Objects>], data: &MibData, range: &Range) -> VarBind {
    let mut first: Option<VarBind> = None;
    for table in tables {
        if first.as_ref().is_some_and(|first| first.name[..] < *table.entry()) {
            break;
        }
        let found = table.next(data, &range.start, range.included);
        first = match (first, found) {
            (Some(first), Some(found)) if found.name > first.name => Some(first),
            (first, found) => found.or(first),
        };
    }
    match first {
        Some(found) if range.end.is_empty() || found.name < range.end => found,
        _ => VarBind { name: range.start.clone(), value: Value::EndOfMibView },
    }
}
