//! The functions through which the classes reach the proxy. They are created once for each interpreter, and find the
//! current host in a thread-local variable.

use std::cell::Cell;
use std::sync::Arc;

use mlua::{LightUserData, Lua, MultiValue, Table, Value};
use scoped_tls_hkt::scoped_thread_local;

use super::{Dropped, StoredValue};
use crate::datum::engine::{Copier, TOO_LARGE};
use crate::{Datum, Host, helper};

/// The first value of a yield that is meant for the proxy. Scripts cannot create it.
pub(super) const WAIT: LightUserData = LightUserData(std::ptr::dangling_mut());

/// What a script and the proxy exchange during one step, apart from arguments and results.
#[derive(Debug, Default)]
pub(super) struct Frame {
    /// The request's `set_priv` value. It may belong to another interpreter.
    pub(super) private: Option<StoredValue>,
    /// What `core.done` or `txn:done` would have yielded, had it been able to.
    pub(super) ending: Option<MultiValue>,
    /// The script has called `coroutine.running`, so it may hold a reference to its coroutine.
    pub(super) is_exposed: bool,
}

scoped_thread_local!(static mut HOST: for<'a> &'a mut (dyn Host + 'a));
scoped_thread_local!(static mut FRAME: Frame);

thread_local! {
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread runs a script. A second one would wait for the interpreter that the first has locked.
pub(super) fn is_running() -> bool {
    IS_RUNNING.get()
}

/// Calls `run`, and meanwhile directs the calls of scripts to `host` and `frame`.
pub(super) fn serve<R>(host: &mut dyn Host, frame: &mut Frame, run: impl FnOnce() -> R) -> R {
    struct Running;

    impl Drop for Running {
        fn drop(&mut self) {
            IS_RUNNING.set(false);
        }
    }

    IS_RUNNING.set(true);
    let _running = Running;
    HOST.set(host, || FRAME.set(frame, run))
}

/// Adds the functions to `inner`. `dropped` identifies the interpreter.
pub(super) fn install(lua: &Lua, inner: &Table, dropped: &Dropped) -> mlua::Result<()> {
    inner.raw_set("wait", WAIT)?;
    inner.raw_set("bind", lua.create_function(bind)?)?;
    let expose = |_: &Lua, ()| Ok(with_frame(|frame| frame.is_exposed = true).is_some());
    inner.raw_set("expose", lua.create_function(expose)?)?;
    let end = |_: &Lua, values| Ok(with_frame(|frame| frame.ending = Some(values)).is_some());
    inner.raw_set("set_ending", lua.create_function(end)?)?;

    let ours = Arc::clone(dropped);
    let get = move |_: &Lua, ()| {
        Ok(with_frame(|frame| {
            frame.private.as_ref().filter(|it| it.belongs_to(&ours)).map(|it| it.value.clone())
        }))
    };
    inner.raw_set("get_priv", lua.create_function(get)?)?;
    let ours = Arc::clone(dropped);
    let set = move |_: &Lua, (_, value): (bool, Value)| {
        with_frame(|frame| match &mut frame.private {
            Some(kept) if kept.belongs_to(&ours) => kept.value = value,
            // `nil` does not remove the value of another interpreter.
            _ if value.is_nil() => {}
            private => *private = Some(StoredValue { value, dropped: Arc::clone(&ours) }),
        });
        Ok(())
    };
    inner.raw_set("set_priv", lua.create_function(set)?)
}

/// `None` for a finalizer that runs between two steps.
fn with_frame<R>(access: impl FnOnce(&mut Frame) -> R) -> Option<R> {
    FRAME.is_set().then(|| FRAME.with(access))
}

/// Creates a function for the host call `name`, which puts the `fixed` arguments before its own. It returns `true` and
/// the results, `nil` if there are none, or `false` and a message.
fn bind(lua: &Lua, (name, fixed): (String, MultiValue)) -> mlua::Result<mlua::Function> {
    let fixed = Copier::append(fixed, Vec::new())?;
    lua.create_function(move |_, given: MultiValue| {
        let mut args = Vec::with_capacity(fixed.len() + given.len());
        args.extend_from_slice(&fixed);
        let args = Copier::append(given, args).map_err(|_| TOO_LARGE.to_owned());
        let results = args.and_then(|args| {
            helper::call(&name, &args).unwrap_or_else(|| match HOST.is_set() {
                true => HOST.with(|host| host.call(&name, args)),
                false => Err("no script is running".to_owned()),
            })
        });
        let (status, results) = match results {
            Ok(results) => ((!results.is_empty()).then_some(true), results),
            Err(why) => (Some(false), vec![why.into()]),
        };
        Ok((status, Datum::arguments(results)))
    })
}
