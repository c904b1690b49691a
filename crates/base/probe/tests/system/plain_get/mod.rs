//! An HTTP probe that accepts any response.

use standfast_probe::Target;
use standfast_probe::http::{Http, Page, Version};

pub(crate) fn http(target: Target, path: &str) -> Http {
    let pages = vec![Page { path: path.to_owned(), ..Page::default() }];
    Http { target, tls: None, tls_name: None, version: Version::V10, pages }
}
