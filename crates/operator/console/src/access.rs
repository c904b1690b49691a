//! Access control: which clients may read, and which may make changes.
//!
//! | client | may |
//! |---|---|
//! | unix socket, root or the daemon's user | change, and see free text |
//! | unix socket, others (the file's mode admits only members of `api_group`) | see traffic |
//! | TCP with a token | what the token allows |
//! | TCP with a token as the password of a browser | read |
//! | TCP with an `api_backend_token` | list and change the servers of its backends |
//! | another node that proves `api_read_token` | read this node's summary, journal and error counts |
//! | another node that proves `api_token` | also exchange overrides, and see recent requests |
//! | TCP on a loopback address without a token | read |
//! | TCP without a token | check this node's health |
//!
//! Read access does not include client addresses and request paths, which monitoring systems and local processes must
//! not see. Free text (script output, configuration values) may contain secrets, so no token grants access to it.
//!
//! A browser can send requests from other sites to a loopback address. With DNS rebinding, such a request has the
//! site's name in `Host`; otherwise the site appears in `Origin`.

use std::net::IpAddr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use http::Head;
use keepalived_conf::api_settings::{Token, TokenKind};

use crate::node_tls::Access;
use crate::request::scope::Scope;
use crate::request::{Problem, Request};

/// Decodes the digits of Basic credentials, without their padding.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));

/// What a client may do, in ascending order. [`Right::includes`] has the exceptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Right {
    /// Check this node's health.
    Health,
    /// Read this node's summary and events: a node with either token.
    Node,
    /// Exchange overrides: a node with `api_token`.
    Group,
    /// List the servers within the request's [`Scope`]. Routes require it; no client has exactly this right.
    List,
    /// Override the servers within the request's [`Scope`]: an `api_backend_token`.
    Override,
    /// Read everything but traffic and free text.
    Read,
    /// Also see client addresses and request paths.
    Traffic,
    /// Also make changes.
    Change,
    /// Also see free text.
    Root,
}

impl From<TokenKind> for Right {
    fn from(kind: TokenKind) -> Self {
        match kind {
            TokenKind::Read => Self::Read,
            TokenKind::Write => Self::Change,
            TokenKind::Backend => Self::Override,
        }
    }
}

impl Right {
    /// Whether it may see client addresses and request paths.
    pub(crate) fn sees_paths(self) -> bool {
        self == Self::Group || self >= Self::Traffic
    }

    /// Whether a client with this right may use a route that requires `needed`.
    fn includes(self, needed: Self) -> bool {
        match needed {
            Self::Node => self >= Self::Node && self != Self::Override,
            // Not with a bearer token, which may have crossed the network in clear text.
            Self::Group => matches!(self, Self::Group | Self::Root),
            Self::Override => self == Self::Override || self >= Self::Change,
            _ => self >= needed,
        }
    }
}

/// Where a request comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Client {
    /// The unix socket.
    Local {
        /// Whether it is root, or the daemon's user.
        is_owner: bool,
    },
    /// A TCP port.
    Remote {
        /// Whether both ends are on this machine.
        is_loopback: bool,
    },
    /// Another node.
    Node {
        /// The token that it has proven.
        access: Access,
    },
}

/// Refuses a request with status 401 or 403 if its client lacks the required right.
pub(crate) fn check(
    needed: Right,
    client: Client,
    head: &Head,
    tokens: &[Token],
) -> Result<(), Problem> {
    let given = right(client, head, tokens)?;
    if !given.includes(needed) {
        return Err(denial(needed, given, client, head));
    }
    if matches!(needed, Right::Group | Right::Override | Right::Change)
        && http::url::is_cross_site(head)
    {
        return Err(Problem::new(403, "cross-origin request refused")
            .hint("only pages from this server may make changes"));
    }
    Ok(())
}

/// The right of a client for this request.
pub(crate) fn right(client: Client, head: &Head, tokens: &[Token]) -> Result<Right, Problem> {
    let is_loopback = match client {
        Client::Local { is_owner: true } => return Ok(Right::Root),
        Client::Local { is_owner: false } => return Ok(Right::Traffic),
        Client::Node { access: Access::Read } => return Ok(Right::Node),
        Client::Node { access: Access::Write } => return Ok(Right::Group),
        Client::Remote { is_loopback } => is_loopback,
    };
    if head.has(b"authorization") {
        return matching(head, tokens).map(|(right, _)| right).max().ok_or_else(|| {
            Problem::new(401, "this token is not valid")
                .hint("valid tokens are in the files named by api_token, api_read_token and api_backend_token")
        });
    }
    let by_address = head.get(b"host").is_none_or(is_address);
    Ok(if is_loopback && by_address { Right::Read } else { Right::Health })
}

/// Sets the scope of a request, and adds its token to the name of its sender.
pub(crate) fn identify(client: Client, request: &mut Request, tokens: &[Token]) {
    let Client::Remote { .. } = client else { return };
    let matches: Vec<_> = matching(&request.head, tokens).collect();
    let Some(&(right, token)) = matches.iter().max_by_key(|(right, _)| *right) else { return };
    request.by = format!("{} with the token {}", request.by, token.name());
    if right == Right::Override {
        // Several lines may name the same file.
        let backends = matches.iter().flat_map(|(_, token)| &token.backends);
        request.scope = Scope::Backends(backends.cloned().collect());
    }
}

/// The tokens that match the `Authorization` header, each with the right that it gives this request.
fn matching<'t>(head: &Head, tokens: &'t [Token]) -> impl Iterator<Item = (Right, &'t Token)> {
    let given = head.get(b"authorization").and_then(Credentials::read);
    tokens.iter().filter_map(move |token| {
        Some((given.as_ref()?.right(token.secret.as_ref()?.bytes(), token.kind.into())?, token))
    })
}

fn denial(needed: Right, given: Right, client: Client, head: &Head) -> Problem {
    match client {
        _ if needed == Right::Root => Problem::new(
            403,
            "only root on the unix socket may see configuration values and script output",
        )
        .hint("use sudo on the node"),
        _ if needed == Right::Group => {
            Problem::new(403, "only a node with the same api_token may use this path")
        }
        Client::Local { .. } => Problem::new(403, "only root may make changes").hint("use sudo"),
        Client::Node { .. } => Problem::new(403, "node authentication does not allow this path"),
        Client::Remote { .. } if given == Right::Override => {
            Problem::new(403, "this token is limited to the servers of some backends")
                .hint("use it with /v1/servers, or use the token from api_token")
        }
        Client::Remote { .. } if head.has(b"authorization") => {
            Problem::new(403, "this token is read-only").hint("use the token from api_token")
        }
        Client::Remote { is_loopback: true } if Right::Read.includes(needed) => {
            Problem::new(403, "the Host header is neither an IP address nor localhost")
                .hint("use the address, or send a token: Authorization: Bearer TOKEN")
        }
        Client::Remote { .. } => Problem::new(401, "a token is missing")
            .hint("send Authorization: Bearer TOKEN, with the token from the api_token file"),
    }
}

/// The content of an `Authorization` header.
enum Credentials {
    Token(Vec<u8>),
    /// A browser sends it with every request, also with those that its user did not make.
    Password(Vec<u8>),
}

impl Credentials {
    fn read(value: &[u8]) -> Option<Self> {
        let (scheme, rest) = value.split_at_checked(value.iter().position(|&it| it == b' ')?)?;
        let rest = rest.trim_ascii();
        match scheme.to_ascii_lowercase().as_slice() {
            b"bearer" => Some(Self::Token(rest.to_vec())),
            b"basic" => {
                let digits = rest.split(|&byte| byte == b'=').next()?;
                let text = BASE64.decode(digits).ok()?;
                let name = text.iter().position(|&byte| byte == b':')?;
                Some(Self::Password(text[name + 1..].to_vec()))
            }
            _ => None,
        }
    }

    /// The right that these credentials give, if they match a token that allows `right`.
    fn right(&self, token: &[u8], right: Right) -> Option<Right> {
        let (Self::Token(given) | Self::Password(given)) = self;
        verify_slices_are_equal(token, given).ok()?;
        match self {
            Self::Token(_) => Some(right),
            Self::Password(_) => right.includes(Right::Read).then_some(Right::Read),
        }
    }
}

/// Whether a `Host` is an IP address or `localhost`. Any other name may resolve to this machine by DNS rebinding.
fn is_address(host: &[u8]) -> bool {
    let host = host_of(host);
    host.eq_ignore_ascii_case(b"localhost")
        || std::str::from_utf8(host).is_ok_and(|host| host.parse::<IpAddr>().is_ok())
}

/// An authority without its port and brackets.
fn host_of(authority: &[u8]) -> &[u8] {
    if let Some(rest) = authority.strip_prefix(b"[") {
        return rest.split(|&byte| byte == b']').next().unwrap_or(rest);
    }
    authority.split(|&byte| byte == b':').next().unwrap_or(authority)
}

#[cfg(test)]
mod tests {
    use http::Version;
    use keepalived_conf::api_settings::ApiSettings;
    use keepalived_conf::model::global::BackendToken;
    use keepalived_conf::model::{HostData, Model, Secret};

    use super::*;

    const LOOPBACK: Client = Client::Remote { is_loopback: true };
    const REMOTE: Client = Client::Remote { is_loopback: false };

    const RIGHTS: [Right; 9] = {
        use Right::*;
        [Health, Node, Group, List, Override, Read, Traffic, Change, Root]
    };

    fn tokens() -> Vec<Token> {
        let mut model = Model::default();
        model.global.api.read_token = Some("/read".into());
        model.global.api.token = Some("/all".into());
        let limited = |name: &str| BackendToken { file: "/ci".into(), backends: vec![name.into()] };
        model.global.api.backend_tokens = vec![limited("app"), limited("api")];
        let mut known = HostData::default();
        known.keys.insert("/ci".into(), Ok(Secret::new("deploy")));
        known.keys.insert("/read".into(), Ok(Secret::new("reader")));
        known.keys.insert("/all".into(), Ok(Secret::new("owner")));
        ApiSettings::of(&model).with(&known).tokens
    }

    #[track_caller]
    fn refused(needed: Right, client: Client, headers: &[(&str, &str)]) -> Option<u16> {
        let mut head = Head::request(b"POST", b"/", Version::Http11);
        for (name, value) in headers {
            head.add(name.as_bytes(), value.as_bytes());
        }
        check(needed, client, &head, &tokens()).err().map(|problem| problem.status)
    }

    #[test]
    fn rights_depend_on_transport_and_token() {
        let owner = ("authorization", "Bearer owner");
        let reader = ("authorization", "bearer reader");
        let host = ("host", "127.0.0.1:9112");
        for (needed, client, headers, expected) in [
            (Right::Change, Client::Local { is_owner: true }, &[][..], None),
            (Right::Change, Client::Local { is_owner: false }, &[], Some(403)),
            (Right::Traffic, Client::Local { is_owner: false }, &[], None),
            (Right::Root, Client::Local { is_owner: true }, &[], None),
            (Right::Root, Client::Local { is_owner: false }, &[], Some(403)),
            (Right::Root, LOOPBACK, &[owner], Some(403)),
            (Right::Read, LOOPBACK, &[host], None),
            (Right::Traffic, LOOPBACK, &[host], Some(401)),
            (Right::Change, LOOPBACK, &[host], Some(401)),
            (Right::Change, LOOPBACK, &[owner], None),
            (Right::Health, REMOTE, &[], None),
            (Right::Read, REMOTE, &[host], Some(401)),
            (Right::Read, REMOTE, &[reader], None),
            (Right::Traffic, REMOTE, &[reader], Some(403)),
            (Right::Change, REMOTE, &[reader], Some(403)),
            (Right::Change, REMOTE, &[owner], None),
            (Right::Health, REMOTE, &[("authorization", "Bearer ")], Some(401)),
            (Right::Read, REMOTE, &[("authorization", "Bearer owne")], Some(401)),
            (Right::Read, REMOTE, &[("authorization", "Basic owner")], Some(401)),
            // `x:owner` and `x:reader`: a browser's password gives read access only.
            (Right::Read, REMOTE, &[("authorization", "Basic eDpvd25lcg==")], None),
            (Right::Read, REMOTE, &[("authorization", "Basic eDpyZWFkZXI=")], None),
            (Right::Change, REMOTE, &[("authorization", "Basic eDpvd25lcg==")], Some(403)),
        ] {
            assert_eq!(
                refused(needed, client, headers),
                expected,
                "{needed:?} {client:?} {headers:?}"
            );
        }
    }

    #[test]
    fn a_node_uses_only_the_paths_for_nodes() {
        let allowed = |client, headers: &[_]| {
            RIGHTS
                .into_iter()
                .filter(|it| refused(*it, client, headers).is_none())
                .collect::<Vec<_>>()
        };
        let owner = [("authorization", "Bearer owner")];
        let [reader, writer] = [Access::Read, Access::Write].map(|access| Client::Node { access });
        assert_eq!(allowed(reader, &owner), [Right::Health, Right::Node]);
        assert_eq!(allowed(writer, &[]), [Right::Health, Right::Node, Right::Group]);
        assert_eq!(refused(Right::Group, REMOTE, &owner), Some(403));
        assert_eq!(refused(Right::Group, LOOPBACK, &[]), Some(403));
    }

    #[test]
    fn a_backend_token_only_lists_and_overrides_the_servers_of_its_backends() {
        let bearer = ("authorization", "Bearer deploy");
        let allowed = RIGHTS.into_iter().filter(|it| refused(*it, LOOPBACK, &[bearer]).is_none());
        assert_eq!(allowed.collect::<Vec<_>>(), [Right::Health, Right::List, Right::Override]);
        // `x:deploy`: a browser would send it with the requests of other sites too.
        assert_eq!(
            refused(Right::Override, REMOTE, &[("authorization", "Basic eDpkZXBsb3k=")]),
            Some(401)
        );
        assert_eq!(refused(Right::Override, REMOTE, &[bearer, ("origin", "null")]), Some(403));
        assert_eq!(
            refused(Right::Override, REMOTE, &[("authorization", "Bearer reader")]),
            Some(403)
        );

        let identified = |value: &str| {
            let mut request = Request { by: "a client".into(), ..Request::default() };
            request.head = Head::request(b"POST", b"/", Version::Http11);
            request.head.add(b"authorization", value.as_bytes());
            identify(REMOTE, &mut request, &tokens());
            (request.by, request.scope)
        };
        let scope = Scope::Backends(vec!["app".into(), "api".into()]);
        assert_eq!(identified("Bearer deploy"), ("a client with the token ci".into(), scope));
        assert_eq!(identified("Bearer owner"), ("a client with the token all".into(), Scope::All));
    }

    #[test]
    fn loopback_port_refuses_host_names_other_than_localhost() {
        for host in ["localhost", "LOCALHOST:9112", "127.0.0.1", "[::1]:9112"] {
            assert_eq!(refused(Right::Read, LOOPBACK, &[("host", host)]), None, "{host}");
        }
        for host in ["evil.example", "127.0.0.1.evil.example:9112", "localhost.evil.example", ""] {
            assert_eq!(refused(Right::Read, LOOPBACK, &[("host", host)]), Some(403), "{host}");
        }
    }

    #[test]
    fn cross_origin_changes_are_refused() {
        let owner = Client::Local { is_owner: true };
        let host = ("host", "127.0.0.1:9112");
        for (header, expected) in [
            (("origin", "http://127.0.0.1:9112"), None),
            (("origin", "http://evil.example"), Some(403)),
            (("origin", "http://127.0.0.1:80"), Some(403)),
            (("origin", "null"), Some(403)),
            (("sec-fetch-site", "cross-site"), Some(403)),
            (("sec-fetch-site", "same-origin"), None),
        ] {
            assert_eq!(refused(Right::Change, owner, &[host, header]), expected, "{header:?}");
            assert_eq!(refused(Right::Read, owner, &[host, header]), None, "{header:?}");
        }
    }
}
