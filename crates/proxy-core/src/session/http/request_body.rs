//! The body of a request, where rules look at it before a server does.

use http::Head;
use http::h1::Framing;
use proxy_io::clock::{self, Millis};
use proxy_io::timer::Elapsed;
use proxy_transport::framing;
use sample::Needs;

use super::request::Rest;
use crate::session::connection::{End, Session};
use crate::state::ProxyState;
use crate::txn::{Opening, size};

impl Session {
    /// Shows expressions what has come of the body.
    pub(crate) fn show_body(&mut self, framing: Framing) {
        // `req.len` counts it too, but must not make rules wait for it.
        let is_asked = self.txn.world.config.needs.intersects(Needs::BODY | Needs::MAY_CHANGE);
        if framing == Framing::None || !is_asked {
            return;
        }
        self.client.read_for_rules();
        self.client.take_what_came();
        self.txn.body = framing::payload(self.client.input.bytes(), framing).into_owned();
    }

    /// The same with what has come since the head was read, as far as a buffer holds it. It does not wait.
    pub(crate) fn show_latest_body(&mut self, framing: Framing) {
        let most = self.limits().head;
        self.client.read_for_rules();
        self.client.has_all_of(framing, most);
        self.show_body(framing);
    }

    /// Waits for the body of the request: until it is complete, has `least` bytes, fills the buffer, or
    /// time is up.
    ///
    /// # Errors
    /// It took too long.
    pub(crate) async fn body(
        &mut self,
        time: Millis,
        least: Option<u64>,
        rest: &mut Rest,
    ) -> Result<(), End> {
        // A rule may have taken the field away, for clients that ask for a 100 and cannot read one.
        if rest.body != Framing::None
            && self.txn.request.has(b"expect")
            && std::mem::take(&mut rest.expects)
        {
            let head = Head::response(100, b"Continue", http::Version::Http11);
            self.txn.record.bytes_read += size(&head);
            self.tell(&head).await;
            self.txn.request.remove(b"expect");
        }
        if self.gather(time, least, rest).await? {
            return Ok(());
        }
        self.txn.record.request = -1;
        self.txn.count_front(|counters| &counters.request_errors);
        self.letters(b"cR");
        Err(self.error(408))
    }

    /// Waits for the body, or as much of it as is wanted. `false`: it did not come in time, or the client
    /// was silent for too long.
    ///
    /// # Errors
    /// It cannot be one.
    pub(crate) async fn gather(
        &mut self,
        time: Millis,
        least: Option<u64>,
        rest: &mut Rest,
    ) -> Result<bool, End> {
        if rest.body == Framing::None {
            return Ok(true);
        }
        let deadline = clock::now().saturating_add(time);
        let silence = self.txn.client_timeout();
        let came = |input: &[u8]| framing::payload(input, rest.body).len() as u64;
        // As much as a buffer holds beside the head is enough: nobody waits for the rest of a slow upload.
        let room = self.limits().head.saturating_sub(self.txn.request.size());
        let wanted = least.unwrap_or(u64::MAX).min(room as u64);
        let mut in_time = true;
        self.client.read_for_rules();
        while !framing::is_complete(self.client.input.bytes(), rest.body)
            && came(self.client.input.bytes()) < wanted
        {
            if framing::is_broken(self.client.input.bytes(), rest.body) {
                self.txn.count_front(|counters| &counters.request_errors);
                self.letters(b"PR");
                return Err(self.error(400));
            }
            framing::merge_chunks(&mut self.client.input, rest.body);
            // Only trailers can fill it now.
            if self.client.input.is_full() {
                break;
            }
            let more = self.client.input.fill(&mut self.client.stream);
            let until = deadline.min(clock::now().saturating_add(silence));
            match self.timer.within(until, more).await {
                Ok(Ok(1..)) => {}
                Ok(_) => {
                    rest.gone = true;
                    break;
                }
                Err(Elapsed) => {
                    in_time = false;
                    break;
                }
            }
        }
        self.show_body(rest.body);
        Ok(in_time)
    }

    /// Waits for the body, since a rule of `tcp-request content` does.
    ///
    /// # Errors
    /// It cannot be one.
    pub(crate) async fn gather_for_inspection(
        &mut self,
        deadline: Millis,
        rest: &mut Rest,
    ) -> Result<(), End> {
        self.gather(deadline.saturating_sub(clock::now()), None, rest).await?;
        self.txn.record.request = self.since_request();
        // A full buffer ends the inspection, and who only tries a configuration does not wait.
        if (rest.body == Framing::None
            || framing::is_complete(self.client.input.bytes(), rest.body))
            && self.txn.trace.is_none()
            && self.txn.world.config.global.written_for.is_at_least(2, 8)
        {
            self.txn.opening = Opening::Whole;
        }
        Ok(())
    }

    /// `tcp-request content` of a request. Rules that look at its body wait for it, up to `inspect-delay`.
    ///
    /// # Errors
    /// A rule ended the session, or the body cannot be one.
    pub(crate) async fn inspect_request(
        &mut self,
        proxy: &ProxyState,
        rest: &mut Rest,
    ) -> Result<(), End> {
        let inspected = self.inspect(proxy, Some(rest)).await;
        self.txn.opening = Opening::Settled;
        inspected.map(drop)
    }
}
