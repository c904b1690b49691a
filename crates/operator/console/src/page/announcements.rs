//! Anycast addresses, and whether this node announces them.

use control::snapshot::{Announcement, AnnouncementState, Item};

use super::View;
use super::html::{Encoded, Span, put};

pub(super) fn write(out: &mut String, view: &View<'_>) {
    let all = || view.status.failover.iter().flat_map(|snapshot| &snapshot.announcements);
    if all().next().is_none() {
        return;
    }
    out.push_str("<section id=\"announcements\">\n<header><h2>Announced to the routers</h2></header>\n<table>\n");
    for it in all() {
        let addresses: Vec<&str> = it.addresses.iter().map(Item::address).collect();
        put!(
            out,
            "<tr><th>{}</th><td>{}</td><td><b class=\"state {}\">{}</b> <time title=\"since {}\">{}</time></td><td>{}",
            it.name,
            addresses.join(", "),
            css_class(it.state),
            it.state.as_str(),
            view.clock(it.since),
            Span(it.since.until(view.now)),
            it.cause
        );
        if view.may_change {
            action(out, it);
        }
        out.push_str("</td></tr>\n");
    }
    out.push_str("</table>\n</section>\n");
}

/// The CSS class for a state. It reuses the classes of virtual routers.
fn css_class(state: AnnouncementState) -> &'static str {
    match state {
        AnnouncementState::Announced => "master",
        AnnouncementState::Draining => "backup",
        AnnouncementState::Withdrawn => "fault",
    }
}

fn action(out: &mut String, of: &Announcement) {
    let (action, text, question) = match (of.withdrawn_by_operator, of.state) {
        (true, _) => {
            ("reclaim", "Announce again", "will be announced whenever this node can serve it")
        }
        (_, AnnouncementState::Announced) => {
            ("handover", "Withdraw", "will be served only by the other nodes that announce it")
        }
        _ => return,
    };
    put!(
        out,
        " <button type=\"button\" data-post=\"/v1/instances/{}/{}\" data-ask=\"{} {}.\">{}</button>",
        Encoded(&of.name),
        action,
        of.name,
        question,
        text
    );
}
