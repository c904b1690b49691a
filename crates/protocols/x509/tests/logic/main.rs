//! Certificates, CRLs and their validation.

mod openssl;
