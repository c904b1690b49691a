//! `peers` sections: the nodes that stick tables are synchronized with.

use findings::source::Span;

use crate::diagnostics::{Consistency, Finding};
use crate::keyword::allowed_in::ANY;
use crate::keyword::arguments::{Args, Fault};
use crate::keyword::context::Context;
use crate::keyword::reference::{Entry, entries};
use crate::keyword::value::{OFF, ON};
use crate::keyword::{Keyword, field, ignored, key, reason};
use crate::model::section::Peers;
use crate::proxy::{bind, server, stick_table};
use crate::sections::small_sections;
use crate::syntax::lexer::Word;
use crate::syntax::reader::{Prefix, Section};

/// A `peers` section being parsed.
pub(crate) struct Draft {
    peers: Peers,
    /// The name of the local peer.
    own: String,
    /// `default-server`
    defaults: server::Draft,
    /// `default-bind`
    bind_options: Vec<Word>,
    /// Each `bind` line with its address and its options so far.
    binds: Vec<(Span, Word, Vec<Word>)>,
    /// The address on the local peer's `peer` line, and that line's location.
    address: Option<(Word, Span)>,
}

static PEERS: &[&[Keyword<Draft>]] = &[&[
    key("peer", "<name> <address>:<port> [<option>…]", ANY, peer),
    key("server", "<name> [<address>:<port>] [<option>…]", ANY, peer),
    key("default-server", "<option>…", ANY, |context, it, args| {
        it.defaults.defaults(context, args)
    }),
    key("bind", "<address>[,…] [<option>…]", ANY, |_, it, args| {
        let address = args.need("[<address>]:<port>")?.clone();
        let mut options = it.bind_options.clone();
        options.extend_from_slice(args.rest());
        it.binds.push((args.span, address, options));
        Ok(())
    }),
    key("default-bind", "<option>…", ANY, |_, it, args| {
        let words = args.rest();
        it.bind_options.extend_from_slice(words);
        // As in HAProxy, the options also apply to an earlier `bind` line, and the last one wins.
        for (_, _, options) in &mut it.binds {
            options.extend_from_slice(words);
        }
        Ok(())
    }),
    key("table", stick_table::ARGUMENTS, ANY, |context, it, args| {
        let name = args.text("a name")?;
        it.peers.tables.push((name, stick_table::table(context, args)?));
        Ok(())
    }),
    field("disabled", ON, |it| &mut it.peers.disabled),
    field("enabled", OFF, |it| &mut it.peers.disabled),
    ignored(&["log"], ANY).because("a peers section has no log of its own"),
    ignored(&["shards"], ANY).because(reason::SHARDS),
]];

pub(crate) fn section(section: &Section, name: &str, context: &mut Context<'_>) -> Peers {
    context.start_section("peers", name);
    let mut draft = Draft {
        peers: Peers { name: name.to_owned(), ..Peers::default() },
        own: context.local_peer(),
        defaults: server::Draft::new(),
        bind_options: Vec::new(),
        binds: Vec::new(),
        address: None,
    };
    small_sections::lines(PEERS, section, context, &mut draft);
    let Draft { mut peers, own, bind_options, mut binds, address, .. } = draft;
    if let Some((address, span)) = address.filter(|_| binds.is_empty()) {
        binds.push((span, address, bind_options));
    }
    for (span, address, mut words) in binds {
        words.insert(0, address);
        let bind = bind::line(context, &mut Args::new("bind", span, &words, Prefix::None));
        peers.binds.extend(context.ok_or_report(bind));
    }
    if peers.local.is_none() {
        let message = format!("Removing incomplete section 'peers {name}' (no peer named '{own}')");
        let finding = Finding::warning(Consistency::Undefined, message);
        context.findings.push(finding.at(section.head.words[0].span, ""));
    }
    peers
}

fn peer(context: &mut Context<'_>, it: &mut Draft, args: &mut Args<'_>) -> Result<(), Fault> {
    let (span, words) = (args.span, args.rest());
    let own = words.first().is_some_and(|name| name.text == it.own);
    if own {
        it.peers.local = Some(it.peers.peers.len());
    }
    let address = words.get(1).filter(|word| !(own && server::is_option(word)));
    if own {
        it.address = address.map(|address| (address.clone(), span));
    }
    let read = if address.is_some() { server::line } else { server::line_without_address };
    let mut line = Args::new(&args.keyword, span, words, args.prefix);
    let server = read(&it.defaults, context, &mut line)?;
    args.warnings.append(&mut line.warnings);
    if server.namespace.is_some() {
        context.warn_no_effect("namespace of a peer", span);
    }
    if server.socks4.is_some() {
        context.warn_no_effect("socks4 of a peer", span);
    }
    it.peers.peers.push(server);
    Ok(())
}

/// The section's keywords, for the reference.
pub(crate) fn reference() -> Vec<Entry> {
    entries(PEERS, None, &[])
}
