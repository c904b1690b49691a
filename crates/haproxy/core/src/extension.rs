//! State that an optional feature keeps with the process or with a transaction. It is found by its type, so a feature
//! that keeps its type private is the only one that can reach it.

use std::any::Any;
use std::sync::OnceLock;

/// At most one value of each type, for one transaction. While empty, it allocates nothing and a lookup costs one
/// comparison.
#[derive(Debug, Default)]
pub(crate) struct Extensions(Vec<Box<dyn Any>>);

impl Extensions {
    #[inline]
    pub(crate) fn get<T: Any>(&self) -> Option<&T> {
        self.0.iter().find_map(|value| value.downcast_ref())
    }

    #[inline]
    pub(crate) fn get_mut<T: Any>(&mut self) -> Option<&mut T> {
        self.0.iter_mut().find_map(|value| value.downcast_mut())
    }

    pub(crate) fn get_or_default<T: Any + Default>(&mut self) -> &mut T {
        let index = self.position::<T>().unwrap_or_else(|| {
            self.0.push(Box::<T>::default());
            self.0.len() - 1
        });
        self.0[index].downcast_mut().expect("it was found or added by its type")
    }

    /// Adds a value, or replaces the one of its type.
    pub(crate) fn insert<T: Any>(&mut self, value: Box<T>) {
        self.take::<T>();
        self.0.push(value);
    }

    #[inline]
    pub(crate) fn take<T: Any>(&mut self) -> Option<Box<T>> {
        let index = self.position::<T>()?;
        self.0.swap_remove(index).downcast().ok()
    }

    #[inline]
    fn position<T: Any>(&self) -> Option<usize> {
        self.0.iter().position(|value| value.is::<T>())
    }
}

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
