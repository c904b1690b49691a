//! A test case and the conditions under which it runs.

use e2e::Test;

use crate::http2::subject::is_haproxy;

/// A test function that panics if the proxy misbehaves. `case!(function)` creates one.
#[derive(Clone, Copy)]
pub(crate) struct Case {
    /// The function's path, including the crate and the group.
    path: &'static str,
    body: fn(),
    standfast_only: bool,
    needs_root: bool,
    is_exclusive: bool,
}

impl Case {
    pub(crate) const fn new(path: &'static str, body: fn()) -> Self {
        Self { path, body, standfast_only: false, needs_root: false, is_exclusive: false }
    }

    /// HAProxy 2.6 lacks the feature, or behaves differently.
    pub(crate) const fn standfast_only(self) -> Self {
        Self { standfast_only: true, ..self }
    }

    /// The proxy changes its user.
    pub(crate) const fn needs_root(self) -> Self {
        Self { needs_root: true, ..self }
    }

    /// The test loads the CPUs.
    pub(crate) const fn exclusive(self) -> Self {
        Self { is_exclusive: true, ..self }
    }

    /// Converts the case to a test that runs in its own network namespace.
    pub(crate) fn test(self) -> Test {
        let name = self.path.trim_start_matches("product::http2::");
        let test = Test::new(name, move || e2e::private_network().map(|()| (self.body)()))
            .has_standfast(self.standfast_only || !is_haproxy())
            .needs_root(self.needs_root);
        if self.is_exclusive { test.exclusive() } else { test }
    }
}
