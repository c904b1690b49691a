//! What virtual routers and sync groups track: ten tables of the same kind, such as
//! `vrrpTrackedScriptTable` and `vrrpSyncTrackedScriptTable`.

use keepalived_conf::model::Tracked;

use super::table::{Column, Key, Objects, RowPosition, Table, column, objects};
use super::values::{int, text, truth};
use super::{MibData, keepalived};

/// Defines tables. Each line has the type name, table number, first column, list of owners and list of tracked objects.
macro_rules! tracked {
    ($($name:ident, $table:literal, $first:literal, $owners:ident, $list:ident;)*) => {
        pub(super) fn tables() -> Vec<Box<dyn Objects>> {
            vec![$(objects::<$name>()),*]
        }

        $(struct $name;

        impl Table for $name {
            const ENTRY: &'static [u32] = &keepalived![2, $table, 1];
            const COLUMNS: &'static [Column<Self>] = &[
                // …Name
                column($first, |tracked| text(&tracked.name)),
                // …Weight
                column($first + 1, |tracked| int(tracked.weight.value)),
                // …WgtRev
                column($first + 2, |tracked| truth(tracked.weight.reverse)),
            ];
            type Row<'a> = &'a Tracked;

            fn keys(data: &MibData) -> Vec<Key> {
                Key::of_lists(data.model.$owners.iter().map(|it| it.tracks.$list.len()))
            }

            fn row(data: &MibData, [owner, at, _]: RowPosition) -> Option<&Tracked> {
                data.model.$owners.get(owner)?.tracks.$list.get(at)
            }
        })*
    };
}

tracked! {
    Interfaces, 4, 1, vrrp, interfaces;
    Scripts, 5, 2, vrrp, scripts;
    Files, 12, 2, vrrp, files;
    Sessions, 17, 2, vrrp, bfds;
    Processes, 20, 2, vrrp, processes;
    GroupInterfaces, 14, 1, sync_groups, interfaces;
    GroupScripts, 15, 2, sync_groups, scripts;
    GroupFiles, 16, 2, sync_groups, files;
    GroupSessions, 19, 2, sync_groups, bfds;
    GroupProcesses, 22, 2, sync_groups, processes;
}
