//! Fetch and converter names as Lua scripts spell them: `req_hdr` for `req.hdr`.

use crate::{convert, fetch};

/// The fetch that scripts call by this name.
pub fn fetch_called(name: &str) -> Option<String> {
    if fetch::find(name).is_some() {
        return Some(name.to_owned());
    }
    fetch::names().find(|known| is_written(known, name)).map(str::to_owned)
}

/// The converter that scripts call by this name.
pub fn converter_called(name: &str) -> Option<String> {
    if convert::find(name).is_some() {
        return Some(name.to_owned());
    }
    convert::names().find(|known| is_written(known, name)).map(str::to_owned)
}

/// In scripts, underscores replace the dots, dashes and plus signs of a name.
fn is_written(known: &str, name: &str) -> bool {
    let plain = |byte: u8| if matches!(byte, b'.' | b'-' | b'+') { b'_' } else { byte };
    known.len() == name.len() && known.bytes().map(plain).eq(name.bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_write_underscores() {
        assert_eq!(fetch_called("req_hdr").as_deref(), Some("req.hdr"));
        assert_eq!(fetch_called("sc0_http_req_rate").as_deref(), Some("sc0_http_req_rate"));
        assert_eq!(converter_called("set_var").as_deref(), Some("set-var"));
        assert_eq!(fetch_called("req-hdr"), None);
    }
}
