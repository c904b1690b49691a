//! State that an optional feature keeps with the process or with a transaction. It is found by its type, so a feature
//! that keeps its type private is the only one that can reach it.

use std::any::Any;
use std::sync::OnceLock;

/// At most one value of each type, shared by all threads. Values are created at first use and never removed.
#[derive(Debug, Default)]
pub(crate) struct SharedExtensions(OnceLock<Box<(Box<dyn Any + Send + Sync>, Self)>>);

impl SharedExtensions {
    pub(crate) fn get<T: Any + Default + Send + Sync>(&self) -> &T {
        let mut list = self;
        loop {
            let (value, next) =
                &**list.0.get_or_init(|| Box::new((Box::new(T::default()), Self::default())));
            match value.downcast_ref() {
                Some(value) => return value,
                None => list = next,
            }
        }
    }
}
