//! Tests with files that `openssl` writes.

mod formats;
