//! Decides which of a proxy's filters see requests and responses, and in which order: `filter-sequence`, or else the
//! order of the `filter` lines.

use std::sync::Arc;

use sorting::Arrange as _;

use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::similar_name;
use crate::model::action::{Action, Rule};
use crate::model::spoe::Event;
use crate::model::{Name, Proxy};
use crate::syntax::lexer::Word;

/// The compression filters of requests and of responses.
const COMPRESSORS: [&str; 2] = ["comp-req", "comp-res"];

/// The filters of a proxy that is being parsed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Draft {
    /// The name of each filter, in the order of the `filter` lines.
    declared: Vec<String>,
    /// The names in `filter-sequence request` and in `filter-sequence response`.
    listed: [Vec<Word>; 2],
}

impl Draft {
    /// Records a `filter` line.
    pub(crate) fn declare(&mut self, name: &str) {
        self.declared.push(name.to_owned());
    }

    /// Parses a `filter-sequence` line. Lines for the same direction add up.
    pub(crate) fn line(&mut self, args: &mut Args<'_>) -> Result<(), Fault> {
        let direction = args.choice(&[("request", 0), ("response", 1)])?;
        let list = args.need("a list of filters")?;
        self.listed[direction].extend(list.text.split_terminator(',').map(|it| list.with_text(it)));
        Ok(())
    }

    /// Whether a `filter` line declares compression.
    pub(crate) fn has_compressor(&self) -> bool {
        self.declared.iter().any(|name| COMPRESSORS.contains(&name.as_str()))
    }

    /// Orders the proxy's Lua filters, and disables the filters that do not run. `caches`: those of its `filter cache`
    /// lines.
    ///
    /// # Errors
    /// A sequence names an unknown filter, puts compression before a Lua filter, or omits `fcgi-app`.
    pub(crate) fn apply(&self, proxy: &mut Proxy, caches: &[Name]) -> Result<(), Fault> {
        for (direction, listed) in self.listed.iter().enumerate() {
            self.check(direction)?;
            let runs = |name: &str| listed.is_empty() || listed.iter().any(|it| it.text == name);
            let is_response = direction == 1;
            let order = self.order(direction);
            let scripts = order.iter().filter_map(|index| self.rank(*index, is_script));
            proxy.script_order[direction] = scripts.collect();

            if let Some(compression) = &mut proxy.compression {
                let name = COMPRESSORS[direction];
                let exists = !self.has_compressor() || self.declared.iter().any(|it| it == name);
                let rules =
                    if is_response { &mut compression.response } else { &mut compression.request };
                // A sequence does not apply to compression without a `filter` line, because it cannot name it.
                rules.is_enabled &= exists && (runs(name) || !self.has_compressor());
            }
            if !runs("spoe") {
                remove_events(proxy, is_response);
            }
            if !runs(["bwlim-in", "bwlim-out"][direction]) {
                let limits = proxy.bandwidth.iter().filter(|it| it.upload != is_response);
                let names: Vec<_> = limits.map(|it| Arc::clone(&it.name)).collect();
                remove_rules(
                    proxy,
                    |action| matches!(action, Action::LimitBandwidth { name, .. } if names.contains(name)),
                );
            }
            if is_response {
                let first = order.iter().take_while(|index| !is_script(&self.declared[**index]));
                let first = first.filter_map(|index| self.rank(*index, |name| name == "cache"));
                proxy.caches_before_scripts =
                    first.filter_map(|rank| caches.get(rank).cloned()).collect();
                if !runs("cache") {
                    remove_rules(
                        proxy,
                        |action| matches!(action, Action::StoreInCache(name) if caches.contains(name)),
                    );
                }
            }
        }
        Ok(())
    }

    fn check(&self, direction: usize) -> Result<(), Fault> {
        let listed = &self.listed[direction];
        if let Some(unknown) = listed.iter().find(|it| !self.declared.contains(&it.text)) {
            let message =
                format!("invalid filter name: '{}' is not defined on the proxy", unknown.text);
            let known = self.declared.iter().map(String::as_str);
            return Err(Box::new(similar_name(message, unknown, known)));
        }
        let compressor = COMPRESSORS[direction];
        let mut later = listed.iter().skip_while(|it| it.text != compressor);
        if let Some(script) = later.find(|it| is_script(&it.text)) {
            let message = format!(
                "'{}' must precede '{compressor}': Lua filters cannot see compressed data",
                script.text
            );
            return Err(bad(script, message));
        }
        match listed.first() {
            Some(first)
                if self.declared.iter().any(|it| it == "fcgi-app")
                    && listed.iter().all(|it| it.text != "fcgi-app") =>
            {
                Err(bad(
                    first,
                    "'filter-sequence' must list 'fcgi-app': FastCGI cannot work without it",
                ))
            }
            _ => Ok(()),
        }
    }

    /// The indexes of the filters that run in this direction, in their order. A name selects all filters that have it.
    fn order(&self, direction: usize) -> Vec<usize> {
        let listed = &self.listed[direction];
        let position =
            |index: &usize| listed.iter().position(|it| it.text == self.declared[*index]);
        let mut order: Vec<_> = (0..self.declared.len()).collect();
        order.retain(|index| listed.is_empty() || position(index).is_some());
        order.arrange_by_key(position);
        order
    }

    /// How many filters of its kind precede the one at `index`. `None`: it is of another kind.
    fn rank(&self, index: usize, is_of_kind: fn(&str) -> bool) -> Option<usize> {
        let earlier = self.declared[..index].iter().filter(|name| is_of_kind(name));
        is_of_kind(&self.declared[index]).then(|| earlier.count())
    }
}

fn is_script(name: &str) -> bool {
    name.starts_with("lua.")
}

/// Stops the proxy's SPOE engines from reacting to the events of one direction.
fn remove_events(proxy: &mut Proxy, of_response: bool) {
    for message in proxy.engines.iter_mut().flat_map(|it| &mut Arc::make_mut(it).messages) {
        message.event.take_if(|(event, _)| {
            matches!(event, Event::ServerSession | Event::TcpResponse | Event::HttpResponse)
                == of_response
        });
    }
}

/// Removes the rules that start a filter which does not run.
fn remove_rules(proxy: &mut Proxy, is_unwanted: impl Fn(&Action) -> bool) {
    for rules in [
        &mut proxy.request_rules,
        &mut proxy.response_rules,
        &mut proxy.content_rules.0,
        &mut proxy.tcp_response_rules.0,
    ] {
        rules.retain(|rule: &Rule| !is_unwanted(&rule.action));
    }
}
