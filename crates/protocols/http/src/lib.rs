//! HTTP messages: version-independent heads, and a codec for each protocol. No I/O.
#![forbid(unsafe_code)]

/// A table of the bytes that meet a condition. One lookup is faster than several comparisons.
macro_rules! byte_class {
    (|$byte:ident| $condition:expr) => {{
        let (mut table, mut index) = ([false; 256], 0);
        while index < table.len() {
            let $byte = index as u8;
            table[index] = $condition;
            index += 1;
        }
        table
    }};
}

pub mod cache_control;
pub mod cookie;
pub mod date;
pub mod fcgi;
pub mod forwarded;
pub mod h1;
pub mod h2;
pub mod h3;
mod head;
pub mod list;
mod reason;
pub mod spelling;
pub mod url;

pub use head::{Head, Version};
pub use reason::reason;
