//! The drift in the group, for `standfast status` and `standfast doctor`.

use control::overview::{Kind, Nodes, Problem};

/// The drift that this node's own problems do not include, each problem with its node in the subject.
pub(super) fn of_others(nodes: &Nodes) -> Vec<Problem> {
    let own = nodes.nodes.first().map_or(&[][..], |it| &it.problems);
    let others = nodes.drift().filter(|(_, it)| !own.iter().any(|own| std::ptr::eq(own, *it)));
    let named = |(node, problem): (&str, &Problem)| {
        let subject = match &*problem.subject {
            subject if subject.is_empty() || subject == node => node.to_owned(),
            subject => format!("{node}: {subject}"),
        };
        // The command would have to run on that node.
        Problem { subject, command: String::new(), ..problem.clone() }
    };
    others.map(named).collect()
}

/// All drift, that of this node first.
pub(super) fn all(nodes: &Nodes) -> Vec<Problem> {
    let own = nodes.nodes.iter().take(1).flat_map(|it| &it.problems);
    let own = own.filter(|it| it.kind.is_some_and(Kind::is_drift));
    own.cloned().chain(of_others(nodes)).collect()
}
