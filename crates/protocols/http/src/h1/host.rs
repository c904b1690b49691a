//! A host in the request target must match the `Host` header, because rules may use one and servers the other.

use crate::{Head, Version};

/// Checks a target that does not start with `/`, or that of `CONNECT`. Removes the scheme's default port from the
/// target and from `Host`. `host` is the index of the `Host` header.
pub(super) fn check(
    head: &mut Head,
    host: Option<usize>,
    lenient: bool,
) -> Result<(), &'static str> {
    match same_host(head, host) {
        Err(_) if lenient => Ok(()),
        result => result,
    }
}

/// Whether every server derives the same host and path from the request. Lenient parsing also accepts other requests.
pub fn has_unambiguous_target(request: &Head) -> bool {
    let (target, host) =
        (request.target(), request.headers().position(|(name, _)| name == b"host"));
    // An HTTP/2 target is always a URL, even if a rule has removed `Host`.
    let has_host = host.is_some() || request.version() == Version::Http2;
    let agrees = || has_host && same_host(&mut request.clone(), host).is_ok();
    !request.all(b"host").any(is_ambiguous)
        && !target.contains(&b'#')
        && (target.starts_with(b"/") || target == b"*" || agrees())
}

/// Whether the target is neither a path nor a URL. Rules find no path in `admin`, but some servers do.
pub fn has_invalid_target_form(request: &Head) -> bool {
    let target = request.target();
    let has_form = target.starts_with(b"/")
        || target == b"*" && allows_asterisk(request)
        || scheme(target).is_some();
    !has_form && request.method() != b"CONNECT"
}

/// Whether the method may have the target `*`. Beside `OPTIONS`, extension methods such as SSDP's `M-SEARCH` use it.
fn allows_asterisk(request: &Head) -> bool {
    !matches!(request.method(), b"GET" | b"HEAD" | b"POST" | b"PUT" | b"DELETE" | b"TRACE")
}

/// Whether rules and servers may parse this host differently: it is a list, or contains a delimiter.
pub(super) fn is_ambiguous(host: &[u8]) -> bool {
    const IS_AMBIGUOUS: [bool; 256] = byte_class!(|byte| matches!(
        byte,
        0..=b' ' | 0x7f | b',' | b'/' | b'?' | b'#' | b'@' | b'\\'
    ));
    host.iter().any(|&byte| IS_AMBIGUOUS[usize::from(byte)])
}

pub(super) const AMBIGUOUS: &str =
    "an ambiguous host, which servers and rules may parse differently";
const DIFFERENT: &str = "the host in the target differs from the Host header";

fn same_host(head: &mut Head, host: Option<usize>) -> Result<(), &'static str> {
    let target = head.target();
    let header = host.map(|index| head.header(index).1);
    if head.method() == b"CONNECT" {
        let (name, port) = split(target);
        let port = port.filter(|port| !port.is_empty()).ok_or("CONNECT without host and port")?;
        if name.is_empty() || target.contains(&b'/') {
            return Err("CONNECT without host and port");
        }
        if is_ambiguous(name) {
            return Err(AMBIGUOUS);
        }
        let is_default = matches!(port, b"80" | b"443");
        let Some(header) = header else { return Ok(()) };
        if header.eq_ignore_ascii_case(target) {
            if let (Some(index), true) = (host, is_default) {
                let name = name.to_vec();
                head.replace(index, &name);
            }
            return Ok(());
        }
        let bare = header.strip_suffix(b":").unwrap_or(header);
        return if is_default && bare.eq_ignore_ascii_case(name) { Ok(()) } else { Err(DIFFERENT) };
    }
    if target == b"*" {
        return Ok(());
    }
    let (scheme, start) = scheme(target).ok_or("a target that is neither a path nor a URL")?;
    let length = target[start..].iter().position(|&byte| byte == b'/');
    let end = length.map_or(target.len(), |length| start + length);
    let authority = &target[start..end];
    // For some servers `http:///a/b` is `/b` of the host `a`, and `http://a?@b/` is for `a`.
    let is_nameless = |host: &[u8]| matches!(host.first(), None | Some(b':'));
    if authority.rsplit(|&byte| byte == b'@').next().is_none_or(is_nameless)
        || authority.split(|&byte| byte == b'@').any(is_ambiguous)
    {
        return Err(AMBIGUOUS);
    }
    let after_user = authority.iter().rposition(|&byte| byte == b'@').map_or(0, |at| at + 1);
    let authority = &authority[after_user..];
    let name = without_default_port(scheme, authority);
    if header.is_some_and(|header| !without_default_port(scheme, header).eq_ignore_ascii_case(name))
    {
        return Err(DIFFERENT);
    }
    if name.len() < authority.len() {
        let name = name.to_vec();
        let target = [&target[..start + after_user], &name, &target[end..]].concat();
        head.set_target(&target);
        if let Some(index) = host {
            head.replace(index, &name);
        }
    }
    Ok(())
}

/// Removes an empty port, or the scheme's default port. An authority with two ports is invalid, and is left unchanged.
pub(crate) fn without_default_port<'a>(scheme: &[u8], authority: &'a [u8]) -> &'a [u8] {
    let default_port: &[u8] = match scheme {
        _ if scheme.eq_ignore_ascii_case(b"http") => b"80",
        _ if scheme.eq_ignore_ascii_case(b"https") => b"443",
        _ => b"",
    };
    match split(authority) {
        (name, Some(port))
            if (port.is_empty() || port == default_port) && split(name).1.is_none() =>
        {
            name
        }
        _ => authority,
    }
}

/// The scheme, and where the authority begins.
fn scheme(target: &[u8]) -> Option<(&[u8], usize)> {
    let end = crate::url::scheme_end(target)?;
    let scheme = &target[..end];
    let is_valid = scheme.first()?.is_ascii_alphabetic()
        && scheme.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte));
    is_valid.then_some((scheme, end + 3))
}

/// Splits host and port. Colons in a bracketed IPv6 address do not count.
fn split(authority: &[u8]) -> (&[u8], Option<&[u8]>) {
    match authority.iter().rposition(|&byte| byte == b':') {
        Some(colon) if authority[colon + 1..].iter().all(u8::is_ascii_digit) => {
            (&authority[..colon], Some(&authority[colon + 1..]))
        }
        _ => (authority, None),
    }
}
