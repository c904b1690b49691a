//! The request parameters passed to a script, as HAProxy sends them: those of CGI (RFC 3875, section 4) and common
//! extensions.

use std::net::SocketAddr;
use std::ops::Range;

use super::record::write_pair;
use crate::{Head, Version, spelling};

/// The ranges of the script name and of `PATH_INFO` in a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    pub name: Range<usize>,
    pub path_info: Option<Range<usize>>,
}

/// The identity in the `Authorization` header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Login {
    /// `Basic` or `Bearer`
    pub scheme: &'static str,
    /// Empty if the header names no user.
    pub user: Vec<u8>,
}

/// The inputs of the parameters that are not part of the request.
#[derive(Clone, Debug, Default)]
pub struct CgiContext<'a> {
    /// `DOCUMENT_ROOT`
    pub root: &'a str,
    /// The script name to append to a path that ends with `/`.
    pub index: Option<&'a str>,
    /// The client's address, or `None` on a Unix socket.
    pub client: Option<SocketAddr>,
    /// The address that the client connected to.
    pub server: Option<SocketAddr>,
    /// The client uses TLS.
    pub secure: bool,
    pub login: Option<Login>,
    /// `SERVER_SOFTWARE`
    pub software: &'a str,
    /// Headers that are not passed on.
    pub hidden: &'a [&'a str],
    /// The body length in bytes.
    pub length: u64,
    /// Configured parameters that replace or extend the defaults. Each name occurs once.
    pub overrides: Vec<(String, Vec<u8>)>,
}

/// Why a request cannot be mapped to a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathError {
    /// The request has no path.
    NoPath,
    /// The path has an invalid escape or an encoded NUL.
    Path,
}

/// Encodes parameters.
struct Writer<'a> {
    own: &'a [(String, Vec<u8>)],
    out: Vec<u8>,
}

impl Writer<'_> {
    /// The configured value of a parameter, which overrides the default.
    fn override_for(&self, name: &str) -> Option<&[u8]> {
        self.own.iter().find(|(own, _)| own == name).map(|(_, value)| &value[..])
    }

    fn add(&mut self, name: &str, value: &[u8]) {
        if self.override_for(name).is_none() {
            write_pair(name.as_bytes(), value, &mut self.out);
        }
    }
}

impl CgiContext<'_> {
    /// Encodes the parameters of a request. `split` finds the script in the decoded path; if it returns `None`, the
    /// whole path is the script.
    pub fn write(
        &self,
        request: &Head,
        split: impl Fn(&[u8]) -> Option<Script>,
    ) -> Result<Vec<u8>, PathError> {
        let mut writer = Writer { own: &self.overrides, out: Vec::with_capacity(1024) };
        for (name, value) in request.headers() {
            match name {
                b"content-length" | b"transfer-encoding" => {}
                b"content-type" => writer.add("CONTENT_TYPE", value),
                _ if self
                    .hidden
                    .iter()
                    .any(|hidden| spelling::is_same(hidden.as_bytes(), name)) => {}
                _ => writer.add(&format!("HTTP_{}", cgi_name(name)), value),
            }
        }
        for (name, value) in &self.overrides {
            write_pair(name.as_bytes(), value, &mut writer.out);
        }
        if let Some(login) = &self.login {
            writer.add("AUTH_TYPE", login.scheme.as_bytes());
            if !login.user.is_empty() {
                writer.add("REMOTE_USER", &login.user);
            }
        }
        self.add_path(request, split, &mut writer)?;
        self.add_connection(request, &mut writer);
        writer.add("CONTENT_LENGTH", self.length.to_string().as_bytes());
        writer.add("SERVER_SOFTWARE", self.software.as_bytes());
        Ok(writer.out)
    }

    /// Adds the parameters that derive from the path and the query.
    fn add_path(
        &self,
        request: &Head,
        split: impl Fn(&[u8]) -> Option<Script>,
        writer: &mut Writer<'_>,
    ) -> Result<(), PathError> {
        let origin_form =
            (request.version() == Version::Http2).then(|| crate::url::without_host(request));
        let target = origin_form.as_deref().unwrap_or(request.target());
        // A rule has removed the whole path from an HTTP/2 URL.
        let root_target = origin_form.as_deref().filter(|_| request.path().is_empty());
        let uri;
        let request = match writer.override_for("REQUEST_URI").or(root_target) {
            // The script and the query then come from this URI.
            Some(own) => {
                uri = Head::request(b"GET", own, Version::Http11);
                &uri
            }
            None => request,
        };
        if request.path().first() != Some(&b'/') {
            return Err(PathError::NoPath);
        }
        let path = decoded(request.path()).ok_or(PathError::Path)?;
        let found = split(&path).unwrap_or(Script { name: 0..path.len(), path_info: None });
        let own = |name: &str| writer.override_for(name).map(<[u8]>::to_vec);
        let root = own("DOCUMENT_ROOT").unwrap_or_else(|| self.root.into());
        let script = own("SCRIPT_NAME");
        // A configured `SCRIPT_NAME` disables the derived `PATH_INFO`.
        let rest = found.path_info.filter(|_| script.is_none()).map(|rest| path[rest].to_vec());
        let rest = own("PATH_INFO").or(rest);
        let script = script.unwrap_or_else(|| {
            // Only the script name gets the index: a trailing slash in `PATH_INFO` is not a directory.
            let name = &path[found.name];
            let index = self.index.filter(|_| name.ends_with(b"/")).unwrap_or_default();
            [name, index.as_bytes()].concat()
        });
        writer.add("GATEWAY_INTERFACE", b"CGI/1.1");
        writer.add("DOCUMENT_ROOT", &root);
        writer.add("SCRIPT_NAME", &script);
        writer.add("SCRIPT_FILENAME", &[&root[..], &script].concat());
        if let Some(rest) = rest {
            writer.add("PATH_INFO", &rest);
            writer.add("PATH_TRANSLATED", &[&root[..], &rest].concat());
        }
        writer.add("REQUEST_URI", target);
        if let Some(query) = request.query().filter(|query| !query.is_empty()) {
            writer.add("QUERY_STRING", query);
        }
        Ok(())
    }

    /// Adds the method, the protocol and both addresses.
    fn add_connection(&self, request: &Head, writer: &mut Writer<'_>) {
        writer.add("REQUEST_METHOD", request.method());
        writer.add("SERVER_PROTOCOL", request.version().name().as_bytes());
        let address = self.server.map(|server| server.ip().to_canonical().to_string());
        match (request.get(b"host"), address) {
            (Some(host), _) => writer.add("SERVER_NAME", host),
            (None, Some(address)) => writer.add("SERVER_NAME", address.as_bytes()),
            (None, None) => {}
        }
        let port = |end: Option<SocketAddr>| end.map_or(0, |end| end.port()).to_string();
        writer.add("SERVER_PORT", port(self.server).as_bytes());
        let client = self.client.map(|client| client.ip().to_canonical().to_string());
        writer.add("REMOTE_ADDR", client.as_deref().unwrap_or("unix").as_bytes());
        writer.add("REMOTE_PORT", port(self.client).as_bytes());
        if self.secure {
            writer.add("HTTPS", b"on");
        }
    }
}

/// Converts a header name to its CGI form.
pub(super) fn cgi_name(name: &[u8]) -> String {
    let byte = |byte: &u8| match byte.to_ascii_uppercase() {
        byte if byte.is_ascii_alphanumeric() => char::from(byte),
        _ => '_',
    };
    name.iter().map(byte).collect()
}

/// Percent-decodes a path. NUL is rejected: it would truncate the file name, so the script that runs would differ from
/// the path that rules saw.
fn decoded(path: &[u8]) -> Option<Vec<u8>> {
    let digit = |at: usize| path.get(at).and_then(|&digit| char::from(digit).to_digit(16));
    let (mut out, mut at) = (Vec::with_capacity(path.len() + 16), 0);
    while let Some(&byte) = path.get(at) {
        let byte = match byte {
            b'%' => {
                let byte = digit(at + 1)? << 4 | digit(at + 2)?;
                at += 2;
                byte as u8
            }
            byte => byte,
        };
        if byte == 0 {
            return None;
        }
        out.push(byte);
        at += 1;
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::record::pairs;
    use super::*;

    type Parameters = BTreeMap<String, String>;

    /// Splits a path after `.php`.
    fn php(path: &[u8]) -> Option<Script> {
        let end = path.windows(4).position(|it| it == b".php")? + 4;
        let rest = (path.get(end) == Some(&b'/')).then_some(end..path.len());
        (end == path.len() || rest.is_some()).then_some(Script { name: 0..end, path_info: rest })
    }

    fn write(request: &Head, context: &CgiContext<'_>) -> Result<Parameters, PathError> {
        let text = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
        let written = context.write(request, php)?;
        let mut found = Parameters::new();
        for (name, value) in pairs(&written) {
            assert_eq!(found.insert(text(name), text(value)), None, "twice: {}", text(name));
        }
        Ok(found)
    }

    fn context() -> CgiContext<'static> {
        CgiContext {
            root: "/srv",
            index: Some("index.php"),
            client: Some("192.0.2.1:1000".parse().unwrap()),
            server: Some("[2001:db8::1]:443".parse().unwrap()),
            software: "HAProxy",
            hidden: &["proxy", "authorization", "proxy-authorization"],
            ..CgiContext::default()
        }
    }

    fn parameters_for(target: &str) -> Parameters {
        write(&Head::request(b"GET", target.as_bytes(), Version::Http11), &context())
            .expect("a path")
    }

    #[test]
    fn script_is_derived_from_the_path() {
        let parts = |target: &str| {
            let found = parameters_for(target);
            let get = |name: &str| found.get(name).cloned().unwrap_or_else(|| "-".to_owned());
            ["SCRIPT_NAME", "PATH_INFO", "QUERY_STRING", "REQUEST_URI"].map(get)
        };
        assert_eq!(parts("/"), ["/index.php", "-", "-", "/"]);
        assert_eq!(parts("/a/?b=c"), ["/a/index.php", "-", "b=c", "/a/?b=c"]);
        assert_eq!(parts("/a.php/b%20c?"), ["/a.php", "/b c", "-", "/a.php/b%20c?"]);
        assert_eq!(parts("/a+b??"), ["/a+b", "-", "?", "/a+b??"]);
        assert_eq!(parts("http://h/x?y"), ["/x", "-", "y", "http://h/x?y"]);
        let found = parameters_for("/a.php/b");
        assert_eq!(found["SCRIPT_FILENAME"], "/srv/a.php");
        assert_eq!(found["PATH_TRANSLATED"], "/srv/b");
    }

    #[test]
    fn invalid_paths_are_rejected() {
        for (target, error) in [
            ("/a.jpg%00.php", PathError::Path),
            ("/a%zz", PathError::Path),
            ("/a%2", PathError::Path),
            ("*", PathError::NoPath),
            ("http://h", PathError::NoPath),
            ("h:80", PathError::NoPath),
        ] {
            let request = Head::request(b"GET", target.as_bytes(), Version::Http11);
            assert_eq!(write(&request, &context()), Err(error), "{target}");
        }
    }

    #[test]
    fn headers_become_parameters() {
        let mut request = Head::request(b"POST", b"/a", Version::Http10);
        for (name, value) in [
            ("x-a.b", "1"),
            ("content-type", "text/plain"),
            ("content-length", "9"),
            ("proxy", "evil"),
            ("proxy_authorization", "evil"),
            ("authorization", "Basic x"),
        ] {
            request.add(name.as_bytes(), value.as_bytes());
        }
        let login = Some(Login { scheme: "Basic", user: b"me".to_vec() });
        let found = write(&request, &CgiContext { length: 3, login, ..context() }).unwrap();
        for (name, value) in [
            ("HTTP_X_A_B", "1"),
            ("CONTENT_TYPE", "text/plain"),
            ("CONTENT_LENGTH", "3"),
            ("AUTH_TYPE", "Basic"),
            ("REMOTE_USER", "me"),
            ("REMOTE_ADDR", "192.0.2.1"),
            ("REMOTE_PORT", "1000"),
            ("SERVER_NAME", "2001:db8::1"),
            ("SERVER_PORT", "443"),
            ("SERVER_PROTOCOL", "HTTP/1.0"),
            ("REQUEST_METHOD", "POST"),
        ] {
            assert_eq!(found.get(name).map(String::as_str), Some(value), "{name}");
        }
        for name in [
            "HTTP_PROXY",
            "HTTP_PROXY_AUTHORIZATION",
            "HTTP_AUTHORIZATION",
            "HTTP_CONTENT_LENGTH",
            "HTTPS",
        ] {
            assert!(!found.contains_key(name), "{name}");
        }
    }

    #[test]
    fn http2_url_without_a_path_means_the_root() {
        let write_http2 =
            |target: &[u8]| write(&Head::request(b"GET", target, Version::Http2), &context());
        let found = write_http2(b"https://h").unwrap();
        assert_eq!([&found["REQUEST_URI"], &found["SCRIPT_NAME"]], ["/", "/index.php"]);
        let found = write_http2(b"https://h?a").unwrap();
        assert_eq!([&found["REQUEST_URI"], &found["SCRIPT_NAME"]], ["/?a", "/index.php"]);
        assert_eq!(found["QUERY_STRING"], "a");
        assert_eq!(write_http2(b"items/7"), Err(PathError::NoPath));
    }

    #[test]
    fn overrides_apply_to_derived_parameters() {
        let own = |name: &str, value: &str| {
            let own = vec![(name.to_owned(), value.as_bytes().to_vec())];
            let mut request = Head::request(b"GET", b"/x.php/y?z", Version::Http11);
            request.add(b"host", b"h");
            write(&request, &CgiContext { overrides: own, ..context() }).expect("a path")
        };
        assert_eq!(own("DOCUMENT_ROOT", "/o")["SCRIPT_FILENAME"], "/o/x.php");
        assert_eq!(own("DOCUMENT_ROOT", "/o")["PATH_TRANSLATED"], "/o/y");
        assert_eq!(own("SCRIPT_NAME", "/s")["SCRIPT_FILENAME"], "/srv/s");
        assert!(!own("SCRIPT_NAME", "/s").contains_key("PATH_INFO"));
        assert_eq!(own("QUERY_STRING", "q")["SCRIPT_NAME"], "/x.php");
        assert_eq!(own("HTTP_HOST", "other")["HTTP_HOST"], "other");
        let found = own("REQUEST_URI", "/a.php?b");
        assert_eq!([&found["REQUEST_URI"], &found["SCRIPT_NAME"]], ["/a.php?b", "/a.php"]);
        assert_eq!(found["QUERY_STRING"], "b");
    }
}
