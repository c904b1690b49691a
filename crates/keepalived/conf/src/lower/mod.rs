//! Lowers the syntax tree to the model: interprets each line with the keyword table, reports problems,
//! and resolves defaults.
//!
//! ```text
//!  Tree ─► global_defs ─► blocks from top to bottom ─► cross-block checks ─────► Model
//!                          (a name must be defined       (sync groups, duplicate
//!                           above its use)                router ids, VMAC names)
//! ```

mod address;
mod announcement;
mod auth;
mod balancer;
mod bfd;
mod complete;
pub(crate) mod context;
mod devices;
mod forwarding;
pub(crate) mod global;
mod groups;
mod instance;
mod interfaces;
mod literal;
mod lookup;
mod mail;
mod names;
mod route;
mod rule;
mod script;
pub(crate) mod server;
mod server_group;
pub(crate) mod slot;
mod strict;
pub(crate) mod track;
mod webhook;

pub use global::permission_bits;
pub use names::{BuiltinNames, NameKind, NameTables};

use crate::diagnostic::Diagnostic;
use crate::keywords::{BlockId, Keyword};
use crate::model::global::LvsSyncDaemon;
use crate::model::{Global, Instance, Model, Name, SyncGroup, Weight};
use crate::tree::{Item, Tree};
use context::Context;
use global::GlobalDraft;
use track::Kind;

/// The result of lowering a tree.
#[derive(Clone, Debug, Default)]
pub struct Lowered {
    /// Invalid settings are omitted, or replaced by their defaults.
    pub model: Model,
    /// In the order in which they were found.
    pub diagnostics: Vec<Diagnostic>,
}

/// Builds the model from a tree.
pub fn lower(tree: &Tree, tables: &dyn NameTables) -> Lowered {
    let (mut lowering, blocks) = Lowering::start(&tree.items, tables);
    for (index, keyword) in blocks {
        lowering.block(&tree.items[index], keyword);
    }
    lowering.finish()
}

/// Like [`lower`], but frees each block after reading it, to reduce peak memory.
pub fn consume(tree: Tree, tables: &dyn NameTables) -> Lowered {
    let (mut lowering, blocks) = Lowering::start(&tree.items, tables);
    let mut blocks = blocks.into_iter().peekable();
    for (index, item) in tree.items.into_iter().enumerate() {
        if let Some((_, keyword)) = blocks.next_if(|(next, _)| *next == index) {
            lowering.block(&item, keyword);
        }
    }
    lowering.finish()
}

/// The model under construction.
struct Lowering<'a> {
    cx: Context<'a>,
    model: Model,
    groups: Vec<SyncGroup>,
    /// Instances that cannot be used.
    invalid: Vec<Name>,
}

/// The blocks that remain to be read: their indices and keywords, in file order.
type Blocks = Vec<(usize, &'static Keyword)>;

impl<'a> Lowering<'a> {
    /// Reads the global settings first, because they apply regardless of their position.
    fn start(items: &[Item], tables: &'a dyn NameTables) -> (Self, Blocks) {
        let mut cx = Context::new(items, tables);
        let mut model = Model::default();
        let mut global = GlobalDraft::default();
        for item in items {
            if &*item.keyword == "global_defs" && item.block.is_some() {
                global.block(&mut cx, item.items());
            }
        }
        let mut blocks = Vec::with_capacity(items.len());
        for (index, item) in items.iter().enumerate() {
            let Some(keyword) = cx.keyword(BlockId::Root, item) else { continue };
            match (keyword.name, &item.block) {
                ("global_defs", _) => {}
                ("SSL", Some(_)) => model.ssl = Some(cx.ssl(item)),
                (_, Some(_)) if keyword.opens_block() => blocks.push((index, keyword)),
                _ => global.line(&mut cx, item, keyword),
            }
        }
        model.global = global.finish();
        let Global { iproute_usr_dir: usr, iproute_etc_dir: etc, .. } = &model.global;
        tables.set_directories(usr.as_deref(), etc.as_deref());
        cx.script_user.clone_from(&model.global.script_user);
        let servers = blocks.iter().filter(|(_, keyword)| keyword.name == "virtual_server");
        model.virtual_servers.reserve_exact(servers.count());
        (Self { cx, model, groups: Vec::new(), invalid: Vec::new() }, blocks)
    }

    fn block(&mut self, item: &Item, keyword: &'static Keyword) {
        let Self { cx, model, .. } = self;
        if cx.diagnostics.is_stopped() {
            return;
        }
        if cx.fill(model, item, keyword) || cx.fill(&mut model.global, item, keyword) {
            return;
        }
        match keyword.name {
            "vrrp_script" => self.named(item, keyword, Kind::Script, |cx, model, name| {
                model.scripts.push(cx.script(item, name)?);
                model.scripts.last().map(|script| script.weight)
            }),
            "vrrp_track_process" => self.named(item, keyword, Kind::Process, |cx, model, name| {
                model.track_processes.push(cx.process(item, name)?);
                model.track_processes.last().map(|process| process.weight)
            }),
            "track_file" | "vrrp_track_file" => {
                self.named(item, keyword, Kind::File, |cx, model, name| {
                    model.track_files.push(cx.file(item, name)?);
                    model.track_files.last().map(|file| file.weight)
                });
            }
            "bfd_instance" => self.named(item, keyword, Kind::Bfd, |cx, model, name| {
                model.bfd_instances.push(cx.bfd(item, name, &model.bfd_instances)?);
                model.bfd_instances.last().map(|bfd| bfd.weight)
            }),
            "virtual_server_group" => self.named(item, keyword, Kind::Group, |cx, model, name| {
                model.virtual_server_groups.push(cx.server_group(item, name)?);
                Some(Weight::default())
            }),
            "vrrp_sync_group" => {
                let group = cx.sync_group(item, keyword, &model.global, &self.groups);
                self.groups.extend(group);
            }
            "vrrp_instance" => self.instance(item, keyword),
            "virtual_server" => {
                let server = cx.virtual_server(item, keyword, model);
                model.has_unused_virtual_server |= server.is_none();
                model.virtual_servers.extend(server);
            }
            _ => cx.unhandled(keyword, item),
        }
    }

    /// Lowers a block that others refer to by name. `read` returns the weight that they inherit, or `None` if the block
    /// is unusable.
    fn named(
        &mut self,
        item: &Item,
        keyword: &Keyword,
        kind: Kind,
        read: impl FnOnce(&mut Context<'a>, &mut Model, Name) -> Option<Weight>,
    ) {
        let Self { cx, model, .. } = self;
        let Some(name) = cx.block_name(item, keyword, kind) else { return };
        match read(cx, model, name.clone()) {
            Some(weight) => cx.names.define(kind, &name, weight),
            None => cx.names.mark_invalid(kind, &name),
        }
    }

    fn instance(&mut self, item: &Item, keyword: &'static Keyword) {
        let Self { cx, model, .. } = self;
        let Some(name) = cx.block_name(item, keyword, Kind::Instance) else { return };
        let vrrp = &mut model.global.vrrp;
        let mut instance = Instance::clone(&vrrp.instances);
        instance.name = name.clone();
        let mut draft = cx.instance(item, instance);
        if let (Some(interface), None) = (draft.sync_daemon.take(), &vrrp.lvs_sync_daemon) {
            // Keepalived 2.2.7 uses sync id 0 here, and a backup with the VRID as its id would drop those messages.
            let daemon = LvsSyncDaemon::new(interface, Some(name.clone()));
            vrrp.lvs_sync_daemon = Some(LvsSyncDaemon { id: Some(0), ..daemon });
        }
        cx.names.define(Kind::Instance, &name, Weight::default());
        match cx.complete(item, draft, &model.global) {
            Some(instance) => model.vrrp.push(instance),
            None => self.invalid.push(name),
        }
    }

    /// Runs the steps that need all blocks.
    fn finish(self) -> Lowered {
        let Self { mut cx, mut model, groups, invalid } = self;
        server_group::resolve_services(&mut cx, &mut model);
        cx.duplicate_vrids(&mut model.vrrp);
        model.address_vmacs = devices::assign_devices(&mut cx, &mut model.vrrp, &model.global.vrrp);
        model.sync_groups = cx.resolve_groups(groups, &mut model.vrrp, &invalid);
        cx.resolve_track_groups(&mut model.track_groups, &model.vrrp, &invalid);
        for address in &mut model.static_addresses {
            let default = &model.global.default_interface;
            address.interface.get_or_insert_with(|| default.clone());
        }
        let addresses = model.static_addresses.iter_mut().map(|line| &mut line.track_group);
        let routes = model.static_routes.iter_mut().map(|line| &mut line.track_group);
        let rules = model.static_rules.iter_mut().map(|line| &mut line.track_group);
        for name in addresses.chain(routes).chain(rules) {
            cx.check_track_group(name, &model.track_groups);
        }
        Lowered { model, diagnostics: cx.diagnostics.into_vec() }
    }
}
