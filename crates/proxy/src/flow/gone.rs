//! Waiting that ends when the client has gone.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Poll, ready};

use http::h1::Framing;

use super::Side;
use crate::headers;

/// When a client that has closed its connection is not served any more.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Gone {
    /// However it went.
    Anyhow,
    /// If it broke off, or has said nothing: what it said before an orderly end goes to the server all the same.
    Wordless,
    /// If a part of this body is missing.
    Within(Framing),
}

/// Waits for something, but no longer than the client does, if it is told. `None`: that one has gone.
pub(crate) async fn unless_gone<T>(
    mut client: Option<(&mut Side, Gone)>,
    what: impl Future<Output = T>,
) -> Option<T> {
    let mut what = pin!(what);
    poll_fn(|context| {
        if let Poll::Ready(done) = what.as_mut().poll(context) {
            return Poll::Ready(Some(done));
        }
        let Some((client, gone)) = &mut client else { return Poll::Pending };
        let broken = ready!(client.poll_gone(context));
        let is_gone = match *gone {
            Gone::Anyhow => true,
            Gone::Wordless => broken || client.input.is_empty(),
            Gone::Within(body) => !headers::is_complete(client.input.bytes(), body),
        };
        if is_gone { Poll::Ready(None) } else { Poll::Pending }
    })
    .await
}
