//! Certificates, CRLs and their validation.

mod formats;
mod openssl;
