//! `peers`: with whom stick tables are shared.

use findings::source::Span;

use crate::arguments::{Args, Fault};
use crate::context::Context;
use crate::diagnostics::{Consistency, Finding};
use crate::keyword::{Keyword, field, ignored, key, place::ANY};
use crate::lexer::Word;
use crate::model::section::Peers;
use crate::reader::{Prefix, Section};
use crate::value::{OFF, ON};
use crate::{bind, server, small_sections, stick_table};

/// A section while it is read.
pub(crate) struct Draft {
    peers: Peers,
    /// Our name.
    own: String,
    /// `default-server`
    defaults: server::Draft,
    /// `default-bind`
    bind_options: Vec<Word>,
    /// Our address in a `peer` line, and where that stands.
    address: Option<(Word, Span)>,
}

/// One row for each keyword.
static PEERS: &[&[Keyword<Draft>]] = &[&[
    key("peer", "<name> <address>:<port> [<option>…]", ANY, peer),
    key("server", "<name> [<address>:<port>] [<option>…]", ANY, peer),
    key("default-server", "<option>…", ANY, |context, it, args| {
        it.defaults.defaults(context, args)
    }),
    key("bind", "<address>[,…] [<option>…]", ANY, |context, it, args| {
        let address = args.need("[<address>]:<port>")?;
        let words = args.rest();
        let bind = bind_of(context, args.place, address, &it.bind_options, words)?;
        it.peers.binds.push(bind);
        Ok(())
    }),
    key("default-bind", "<option>…", ANY, |_, it, args| {
        it.bind_options.extend_from_slice(args.rest());
        Ok(())
    }),
    key("table", stick_table::ARGUMENTS, ANY, |context, it, args| {
        let name = args.text("a name")?;
        it.peers.tables.push((name, stick_table::table(context, args)?));
        Ok(())
    }),
    field("disabled", ON, |it| &mut it.peers.disabled),
    field("enabled", OFF, |it| &mut it.peers.disabled),
    ignored(&["log", "shards"], ANY),
]];

/// Reads a section.
pub(crate) fn section(section: &Section, name: &str, context: &mut Context<'_>) -> Peers {
    context.begin("peers", name);
    let mut draft = Draft {
        peers: Peers { name: name.to_owned(), ..Peers::default() },
        own: context.local_peer(),
        defaults: server::Draft::new(),
        bind_options: Vec::new(),
        address: None,
    };
    small_sections::lines(PEERS, section, context, &mut draft);
    let Draft { mut peers, own, bind_options, address, .. } = draft;
    if let Some((address, place)) = address.filter(|_| peers.binds.is_empty()) {
        let bind = bind_of(context, place, &address, &bind_options, &[]);
        peers.binds.extend(context.keep(bind));
    }
    if peers.local.is_none() {
        let message = format!("Removing incomplete section 'peers {name}' (no peer named '{own}')");
        let finding = Finding::warning(Consistency::Undefined, message);
        context.findings.push(finding.at(section.head.words[0].place, ""));
    }
    peers
}

/// Options of `default-bind` come before those of the line.
fn bind_of(
    context: &mut Context<'_>,
    place: Span,
    address: &Word,
    defaults: &[Word],
    options: &[Word],
) -> Result<crate::model::bind::Bind, Fault> {
    let words: Vec<Word> =
        std::iter::once(address).chain(defaults).chain(options).cloned().collect();
    bind::line(context, &mut Args::new("bind", place, &words, Prefix::None))
}

fn peer(context: &mut Context<'_>, it: &mut Draft, args: &mut Args<'_>) -> Result<(), Fault> {
    let (place, words) = (args.place, args.rest());
    let own = words.first().is_some_and(|name| name.text == it.own);
    if own {
        it.peers.local = Some(it.peers.peers.len());
    }
    let address = words.get(1).filter(|word| !(own && server::is_option(word)));
    if own {
        it.address = address.map(|address| (address.clone(), place));
    }
    let read = if address.is_some() { server::line } else { server::named };
    let mut line = Args::new(&args.keyword, place, words, args.prefix);
    let server = read(&it.defaults, context, &mut line)?;
    args.warnings.append(&mut line.warnings);
    it.peers.peers.push(server);
    Ok(())
}
