//! The servers that a client may see and change. Only a token from `api_backend_token` is limited.

use control::overrides::Target;

use crate::request::Problem;

/// Every handler of a route with `Right::List` or `Right::Override` must apply the scope of its request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scope {
    /// All servers.
    #[default]
    All,
    /// The servers of these proxy backends.
    Backends(Vec<String>),
}

impl Scope {
    /// Whether the client may see and change this target.
    pub(crate) fn allows(&self, target: &Target) -> bool {
        match (self, target) {
            (Self::All, _) => true,
            (Self::Backends(names), Target::Server { backend, .. }) => names.contains(backend),
            (Self::Backends(_), Target::RealServer { .. } | Target::Address { .. }) => false,
        }
    }

    /// Refuses a target outside the scope. Call it before looking the target up, so that no name is revealed.
    pub(crate) fn check(&self, target: &Target) -> Result<(), Problem> {
        match self {
            Self::Backends(names) if !self.allows(target) => {
                let names = names.join(", ");
                Err(Problem::new(403, format!("this token is limited to the backends {names}"))
                    .hint("name a server of these backends as BACKEND/SERVER, or use the token from api_token"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_token_reaches_only_named_servers_of_its_backends() {
        let scope = Scope::Backends(vec!["app".into()]);
        let server = |backend: &str| Target::Server { backend: backend.into(), server: "a".into() };
        assert!(scope.check(&server("app")).is_ok());
        for target in [
            server("app2"),
            server("*"),
            Target::RealServer { virtual_server: "app".into(), real_server: "a".into() },
            Target::Address { ip: [198, 51, 100, 21].into(), port: None },
        ] {
            assert_eq!(scope.check(&target).unwrap_err().status, 403, "{target}");
            assert!(Scope::All.check(&target).is_ok());
        }
    }
}
