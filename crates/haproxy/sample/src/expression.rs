//! An expression: a fetch and converters, compiled.

use std::fmt;
use std::sync::Arc;

use crate::args::Arg;
use crate::convert::Converter;
use crate::fetch::Source;
use crate::inputs::Inputs;
use crate::pattern::{Reference, TooManySteps};
use crate::value::{Found, Type, Value};
use crate::variables::Name;

bitflags::bitflags! {
    /// The inputs that an expression reads. If one is unavailable, the expression has no value.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Needs: u32 {
        /// The head of the request.
        const REQUEST = 1;
        /// The head of the response.
        const RESPONSE = 1 << 1;
        /// The body of the request or the response.
        const BODY = 1 << 2;
        /// The bytes that `tcp-request content` and similar rules inspect.
        const PAYLOAD = 1 << 3;
        /// The selected backend.
        const BACKEND = 1 << 4;
        /// The selected server, or the connection to it.
        const SERVER = 1 << 5;
        /// The client's TLS session.
        const TLS = 1 << 6;
        /// The value may change when more bytes arrive.
        const MAY_CHANGE = 1 << 7;
        /// It has a side effect on a variable or a counter.
        const EFFECT = 1 << 8;
        /// The client's connection.
        const CLIENT = 1 << 9;
        /// Once there is a value, it is final.
        const DECIDES = 1 << 10;
        /// The kernel's information about a socket.
        const SOCKET = 1 << 11;
        /// Random values and secrets of TLS sessions.
        const KEYS = 1 << 12;
        /// The head of the current message, whether request or response.
        const MESSAGE = 1 << 13;
        /// Anything that a Lua fetch or `unique-id-format` may read.
        const SCRIPT = 1 << 14;
        /// The path of the request.
        const PATH = 1 << 15;
        /// The source address of the connection to the server.
        const SERVER_SOURCE = 1 << 16;
        /// The address that the client connected to, from before NAT.
        const DESTINATION = 1 << 17;
        /// The state of the request's streams and of their connections.
        const STREAM = 1 << 18;
        /// Whether the request's password is correct.
        const PASSWORD = 1 << 24;
        /// A head that may have to be parsed from a TCP stream.
        const HEAD = Self::REQUEST.bits() | Self::MESSAGE.bits();
    }
}

/// A fetch and its converters. Clones share it.
#[derive(Clone)]
pub struct Expression(Arc<Program>);

pub(crate) struct Program {
    pub(crate) text: String,
    pub(crate) source: Source,
    pub(crate) args: Vec<Arg>,
    pub(crate) steps: Vec<Step>,
    /// `None`: the type is known only at run time.
    pub(crate) kind: Option<Type>,
    pub(crate) needs: Needs,
}

/// A converter with its arguments.
pub(crate) struct Step {
    pub(crate) converter: Converter,
    pub(crate) args: Vec<Arg>,
}

impl fmt::Debug for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Expression").field(&self.0.text).finish()
    }
}

impl fmt::Display for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.text)
    }
}

impl PartialEq for Expression {
    /// Compares only the text: the files and lists behind it may differ.
    fn eq(&self, other: &Self) -> bool {
        self.0.text == other.0.text
    }
}

impl From<Program> for Expression {
    fn from(program: Program) -> Self {
        Self(Arc::new(program))
    }
}

impl Expression {
    pub fn eval<'a>(&'a self, inputs: &Inputs<'a>) -> Found<'a> {
        match self.0.source.get(inputs, &self.0.args) {
            Found::Value(value) => self.0.convert(value, inputs).into(),
            other => other,
        }
    }

    /// Its text, if it is `str(…)` alone.
    pub fn constant(&self) -> Option<&str> {
        use crate::args::Args as _;
        let is_constant = self.0.text.starts_with("str(") && self.0.steps.is_empty();
        is_constant.then(|| std::str::from_utf8(self.0.args[..].text(0)).ok()).flatten()
    }

    /// Applies its converters to `value` instead of to the fetched value.
    pub fn convert<'a>(&'a self, value: Value<'a>, inputs: &Inputs<'a>) -> Option<Value<'a>> {
        self.0.convert(value, inputs)
    }

    /// Looks a key up in the map of its first converter. This needs no connection.
    ///
    /// # Errors
    /// A regular expression exceeded its step limit.
    pub fn look_up<'a>(&'a self, key: &'a [u8]) -> Result<Option<Value<'a>>, TooManySteps> {
        let args = self.0.steps.first().map_or(&[][..], |step| &step.args);
        crate::convert::look_up(Value::text(key), args)
    }

    /// The map and its default value, if the last converter returns one of their values.
    pub(crate) fn final_map(&self) -> Option<(&Reference, Option<&[u8]>)> {
        let step = self.0.steps.last().filter(|step| step.converter.returns_map_value())?;
        let Some(Arg::Map(patterns, _)) = step.args.first() else { return None };
        let default = match step.args.get(1) {
            Some(Arg::Text(default)) => Some(&**default),
            _ => None,
        };
        Some((patterns.lists().next()?, default))
    }

    /// Passes each value to `visit` until it returns `true`. Conditions test every header of a name, whereas
    /// [`Self::eval`] returns the last. `None`: more values may arrive later.
    ///
    /// As in HAProxy, the search ends at a value for which a converter finds nothing, and after a lookup in a stick
    /// table. Otherwise a client could append an address of an allow list to its own.
    pub(crate) fn any<'a>(
        &'a self,
        inputs: &Inputs<'a>,
        visit: &mut dyn FnMut(Value<'a>) -> bool,
    ) -> Option<bool> {
        let program = &*self.0;
        let mut is_match = false;
        let mut ends_search = |value| {
            let Some(value) = program.convert(value, inputs) else { return true };
            is_match = is_match || visit(value);
            is_match || program.steps.iter().any(|step| step.converter.reads_table())
        };
        program.source.any(inputs, &program.args, &mut ends_search)?;
        Some(is_match)
    }

    /// As it was written.
    pub fn text(&self) -> &str {
        &self.0.text
    }

    /// The result type. For a variable this is `Text`, although its value may have another type.
    pub fn kind(&self) -> Type {
        self.0.kind.unwrap_or(Type::Text)
    }

    /// The result type, if it is known at compile time.
    pub(crate) fn fixed_kind(&self) -> Option<Type> {
        self.0.kind
    }

    /// Whether it only extracts a part of the message or stream, so that the same inputs give the same value.
    pub(crate) fn is_stable(&self) -> bool {
        let Program { args, steps, needs, .. } = &*self.0;
        steps.is_empty()
            && needs.intersects(Needs::HEAD | Needs::PAYLOAD)
            && !needs.contains(Needs::EFFECT)
            && !args.iter().any(|arg| matches!(arg, Arg::Condition(_)))
    }

    /// Whether it reads only the client's address, possibly through masks and maps, so that its value cannot change
    /// later. The destination does not qualify: `set-dst` may have changed it since a rule read it.
    pub(crate) fn reads_only_client_address(&self) -> bool {
        let looks_up =
            |step: &Step| matches!(step.args.first(), Some(Arg::Map(..) | Arg::Mask4(_)));
        self.0.source.is_client() && self.0.steps.iter().all(looks_up)
    }

    /// Whether it reads a variable that `selects`, also through `acl()`.
    pub(crate) fn reads_variable(&self, selects: &dyn Fn(&Name) -> bool) -> bool {
        let Program { args, steps, .. } = &*self.0;
        args.iter().chain(steps.iter().flat_map(|step| &step.args)).any(|arg| match arg {
            Arg::Variable(name) => selects(name),
            Arg::Condition(condition) => {
                condition.tests().any(|(it, _)| it.reads_variable(selects))
            }
            _ => false,
        })
    }

    /// Whether it returns the text of the path, or of a variable that `holds_path`, and not a map's verdict on it.
    pub(crate) fn returns_path(&self, holds_path: &dyn Fn(&Name) -> bool) -> bool {
        let Program { source, args, steps, .. } = &*self.0;
        let is_path = source.needs().contains(Needs::PATH)
            || matches!(args.first(), Some(Arg::Variable(name)) if holds_path(name));
        is_path && !steps.iter().any(|step| matches!(step.args.first(), Some(Arg::Map(..))))
    }

    /// Whether it is a fetch of the path without converters.
    pub(crate) fn is_plain_path(&self) -> bool {
        self.0.steps.is_empty() && self.0.source.needs().contains(Needs::PATH)
    }

    /// Whether its value is final only when the session has ended.
    pub(crate) fn is_known_at_end(&self) -> bool {
        self.0.source.is_known_at_end()
    }

    /// The inputs that it reads.
    pub fn needs(&self) -> Needs {
        self.0.needs
    }
}

impl Program {
    fn convert<'a>(&'a self, value: Value<'a>, inputs: &Inputs<'a>) -> Option<Value<'a>> {
        let mut value = value;
        for Step { converter, args } in &self.steps {
            value = converter.convert(value, args, inputs)?;
        }
        Some(value)
    }
}
