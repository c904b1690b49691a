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
    /// What an expression looks at. Where that is not there, it finds nothing.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Needs: u32 {
        /// The head of the request.
        const REQUEST = 1;
        /// The head of the response.
        const RESPONSE = 1 << 1;
        /// The body of the request or the response.
        const BODY = 1 << 2;
        /// Bytes of the stream that `tcp-request content` and its like inspect.
        const PAYLOAD = 1 << 3;
        /// The backend is chosen.
        const BACKEND = 1 << 4;
        /// The server is chosen, or the connection to it stands.
        const SERVER = 1 << 5;
        /// The client's TLS session.
        const TLS = 1 << 6;
        /// What it finds may change with more bytes of the stream.
        const MAY_CHANGE = 1 << 7;
        /// It changes something: a variable, a counter.
        const EFFECT = 1 << 8;
        /// The client's connection.
        const CLIENT = 1 << 9;
        /// Where it finds something, that does not change any more.
        const DECIDES = 1 << 10;
        /// What the system knows of a connection.
        const SOCKET = 1 << 11;
        /// Random values and secrets of TLS sessions.
        const KEYS = 1 << 12;
        /// The head of the message that is worked on, whichever it is.
        const MESSAGE = 1 << 13;
        /// Whatever a fetch in Lua, or `unique-id-format`, asks for.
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
        /// A head that may have to be looked for in a stream.
        const HEAD = Self::REQUEST.bits() | Self::MESSAGE.bits();
    }
}

/// A fetch and converters. Copies share it.
#[derive(Clone)]
pub struct Expression(Arc<Program>);

pub(crate) struct Program {
    pub(crate) text: String,
    pub(crate) source: Source,
    pub(crate) args: Vec<Arg>,
    pub(crate) steps: Vec<Step>,
    /// `None`: it depends on what is found.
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
    /// Equal texts: files and lists behind them may differ.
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
    /// What it finds.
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

    /// What its converters make of a value, in place of what it would find.
    pub fn convert<'a>(&'a self, value: Value<'a>, inputs: &Inputs<'a>) -> Option<Value<'a>> {
        self.0.convert(value, inputs)
    }

    /// What the map of its first converter says to a key. That needs no connection.
    ///
    /// # Errors
    /// A regular expression gave up.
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

    /// Gives all values to `visit` until it says `true`: conditions look at each field of a name, while
    /// [`Self::eval`] has the last one. `None`: there may be more later.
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

    /// The type of what it finds. A variable may have another one than text.
    pub fn kind(&self) -> Type {
        self.0.kind.unwrap_or(Type::Text)
    }

    /// The type, if it is known before something is found.
    pub(crate) fn fixed_kind(&self) -> Option<Type> {
        self.0.kind
    }

    /// It is a part of the message or stream, and so finds the same as long as the inputs are the same.
    pub(crate) fn is_stable(&self) -> bool {
        let Program { args, steps, needs, .. } = &*self.0;
        steps.is_empty()
            && needs.intersects(Needs::HEAD | Needs::PAYLOAD)
            && !needs.contains(Needs::EFFECT)
            && !args.iter().any(|arg| matches!(arg, Arg::Condition(_)))
    }

    /// It only looks at the client's address, perhaps through masks and maps. Nothing that the client does later
    /// changes what it finds. The destination does not count: `set-dst` may have changed it since a rule saw it.
    pub(crate) fn is_of_addresses(&self) -> bool {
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

    /// What it looks at.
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
