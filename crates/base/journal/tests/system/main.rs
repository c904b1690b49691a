//! Webhooks, with real sockets and threads.

mod webhook;
