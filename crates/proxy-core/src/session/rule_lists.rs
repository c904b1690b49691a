//! Runs a list of rules, and awaits the actions that wait for something.
//!
//! [`rules::run`] evaluates rules until one has a [`Verdict`]. [`Session::run_rules`] carries that out and resumes the list.
//! What differs between the lists is behind [`RuleList`].

use std::borrow::Cow;
use std::time::Duration;

use balance::stick::Data;
use haproxy_cfg::model::action::{Action, Reply, Rule};
use http::h1::Framing;
use proxy_io::buffer::Buffer;
use proxy_io::clock::{self, Millis};
use proxy_transport::side::{Gone, unless_gone};
use proxy_transport::sockopt::Disconnect;
use proxy_transport::transport::Stream;
use sample::inputs::Bytes;

use super::{ClientProtocol, Session};
use crate::filters::script::action::{self, Inspection, Said};
use crate::filters::script::service;
use crate::filters::spoe::Agents;
use crate::filters::{reports, resolve};
use crate::rules;
use crate::state::ProxyState;
use crate::txn::conditions::Received;
use crate::txn::termination::{End, Halt};
use crate::txn::verdict::Verdict;
use crate::txn::{Opening, local_response, size};

/// The result of a list that lets the session continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The next phase follows.
    Passed,
    /// A service responds, so later rules of this proxy are skipped.
    Service,
    /// `switch-mode http`
    Http,
}

/// What rules can see of a stream or a body at this moment.
pub(super) struct Visible<'a> {
    pub(super) data: Cow<'a, [u8]>,
    /// No more data is waited for.
    pub(super) is_complete: bool,
    /// A test of `res.body` that does not match waits for more.
    pub(super) awaits_response_body: bool,
}

/// What a Lua action may wait for beside its own sockets and timers.
#[derive(Default)]
pub(super) struct ScriptLimits {
    /// It may read more from the client.
    pub(super) reads_client: bool,
    /// The end of `inspect-delay`.
    pub(super) deadline: Option<Millis>,
}

/// One run of a list that can wait: `tcp-request content`, `http-request`, or `tcp-response content` and `http-response`.
///
/// The configuration allows each action only in some lists. The methods with a default are for actions that not all have.
pub(super) trait RuleList {
    /// Prepares for evaluating the `remaining` rules. `false`: the list is over.
    fn resume(&mut self, session: &mut Session, remaining: &[Rule]) -> Result<bool, End>;

    /// What has arrived of the stream or the body. `client` is the client's input buffer.
    fn visible<'a>(&'a self, client: &'a Buffer) -> Visible<'a>;

    /// Presents these bytes to expressions as the stream's payload, as the body, or as both.
    fn received(bytes: Bytes<'_>) -> Received<'_>;

    /// Handles a rule that needs more bytes, and returns the index of the rule that is evaluated next. The list may start
    /// over only if `may_restart` is set.
    async fn wait(
        &mut self,
        session: &mut Session,
        rules: &[Rule],
        at: usize,
        may_restart: bool,
    ) -> Result<usize, End>;

    /// Counts a response that `action` has made, and sets the termination state.
    fn respond(&self, session: &mut Session, action: &Action, is_denied: bool);

    /// `reject` and `silent-drop`
    fn reject(&self, session: &mut Session, disconnect: Disconnect);

    /// The SPOE agents, with access to the message that this list inspects.
    fn agents<'a>(&'a mut self, session: &'a mut Session) -> Agents<'a>;

    /// What a Lua action may wait for.
    fn script_limits(&self) -> ScriptLimits {
        ScriptLimits::default()
    }

    /// Applies what a Lua action has done to the streams. Returns the bytes that it has for the client.
    fn after_script(&mut self, _: &mut Session, _: Said) -> Vec<u8> {
        Vec::new()
    }

    /// `wait-for-body`
    async fn wait_for_body(
        &mut self,
        _: &mut Session,
        _time: Option<Duration>,
        _at_least: Option<u64>,
    ) -> Result<(), End> {
        Ok(())
    }

    /// `pause`
    async fn pause(&mut self, session: &mut Session, until: Millis) -> Result<(), End> {
        session.delay(until, b'R').await
    }

    /// Until when `do-resolve` waits.
    fn resolve_deadline(&self) -> Option<Millis> {
        None
    }

    /// `tcp-response content close`
    fn close_server(&mut self) {}
}

impl Session {
    /// Runs `rules` of `proxy` to their end.
    ///
    /// # Errors
    /// A rule has responded or ended the session, or a wait has failed.
    pub(super) async fn run_rules<L: RuleList>(
        &mut self,
        proxy: &ProxyState,
        rules: &[Rule],
        list: &mut L,
    ) -> Result<Outcome, End> {
        let mut at = 0;
        while list.resume(self, &rules[at..])? {
            let visible = list.visible(&self.client.input);
            let received =
                L::received(Bytes { data: &visible.data, complete: visible.is_complete });
            let opening = self.txn.opening;
            if visible.awaits_response_body {
                self.txn.opening = Opening::Answered;
            }
            let mut verdict = rules::run(rules, &mut at, &mut self.txn, received);
            self.txn.opening = opening;

            if let Verdict::Script(action) = verdict {
                let ScriptLimits { reads_client, deadline } = list.script_limits();
                let inspection = Inspection {
                    stream: reads_client.then_some(&mut self.client.stream),
                    deadline,
                };
                let (txn, timer, mut said) = (&mut self.txn, &mut self.timer, Said::default());
                verdict =
                    Box::pin(action::run(action, txn, received, timer, &mut said, inspection))
                        .await;
                let for_client = list.after_script(self, said);
                if !for_client.is_empty() {
                    Box::pin(self.send(&for_client)).await;
                }
            }

            match verdict {
                Verdict::Pass => break,
                Verdict::Wait => at = list.wait(self, rules, at, true).await?,
                Verdict::WaitHere => at = list.wait(self, rules, at, false).await?,
                Verdict::Body(time, at_least) => list.wait_for_body(self, time, at_least).await?,
                Verdict::Pause(time) => list.pause(self, clock::now() + time).await?,
                Verdict::Hint => self.send_hints().await,
                Verdict::SendGroup(engine, group) => {
                    list.agents(self).send_group(proxy, engine, group).await?
                }
                Verdict::Resolve(action, name) => {
                    Box::pin(self.resolve(action, name, list.resolve_deadline())).await?
                }
                Verdict::Ask(service) => {
                    Box::pin(self.authorize(service)).await.inspect_err(|end| {
                        // A client abort is not a denial.
                        if !matches!(end, End::Close) {
                            self.txn.denied(proxy);
                        }
                    })?
                }
                Verdict::Service(name) => {
                    service::request(&mut self.txn, name);
                    return Ok(Outcome::Service);
                }
                Verdict::Prometheus => {
                    self.txn.answer_here();
                    return reports::metrics(&mut self.txn).map(|()| Outcome::Service);
                }
                Verdict::Http(protocol) => {
                    self.speaks = protocol.map_or(self.speaks, ClientProtocol::only);
                    return Ok(Outcome::Http);
                }
                Verdict::Part => {
                    list.close_server();
                    break;
                }
                Verdict::Answer { body, denied } => {
                    // An error in a condition responds before `index` has passed its rule, and always denies.
                    list.respond(self, &rules[at.saturating_sub(1)].action, denied);
                    return Err(End::Answer(body));
                }
                Verdict::Tarpit(reply) => return Err(self.tarpit(proxy, reply).await),
                Verdict::Reject(disconnect) => {
                    list.reject(self, disconnect);
                    return Err(End::Close);
                }
                Verdict::Go
                | Verdict::Script(_)
                | Verdict::ExpectProxy
                | Verdict::ExpectNetscaler => {}
            }
        }
        Ok(Outcome::Passed)
    }

    /// `do-resolve`. Without a `deadline` it is an `http-request` rule, whose wait `option abortonclose` can end.
    ///
    /// # Errors
    /// The client disconnected, or the request was cancelled. No later rule runs: disconnecting must not bypass a rule
    /// that checks the address.
    async fn resolve(
        &mut self,
        action: &Action,
        name: String,
        deadline: Option<Millis>,
    ) -> Result<(), End> {
        let may_leave = deadline.is_none() && self.txn.aborts_on_close();
        let client = may_leave.then_some((&mut self.client, Gone::Anyhow));
        let deadline = deadline.unwrap_or(clock::NEVER);
        let resolving = resolve::name(action, name, deadline, &mut self.txn, &mut self.timer);
        if unless_gone(client, resolving).await.is_none() {
            self.txn.halted(Halt::Client, b'R');
            return Err(End::Close);
        }
        self.txn.unless_cut(b'R')
    }

    /// Holds the request for `timeout tarpit`, then denies it.
    async fn tarpit(&mut self, proxy: &ProxyState, reply: &Reply) -> End {
        let began = clock::now();
        self.txn.denied(proxy);
        self.txn.count(Data::ErrorCount, 1);
        self.txn.letters(b"PT");
        if let Stream::Http2(stream) = &self.client.stream {
            stream.ignore_body();
        }
        let time = self.txn.tarpit_timeout(&proxy.config);
        let over = self.timer.until(began.saturating_add(time));
        let client =
            self.txn.may_leave_tarpit(&proxy.config).then_some((&mut self.client, Gone::Anyhow));
        unless_gone(client, over).await;
        self.txn.record.request = -1;
        self.txn.record.queue = (clock::now() - began) as i64;
        End::Answer(local_response::reply(&mut self.txn, reply))
    }

    /// Sends the 103 response that `early-hint` rules have built.
    async fn send_hints(&mut self) {
        let hints = rules::take_hints(&mut self.txn);
        if self.txn.request.version() != http::Version::Http10 {
            self.txn.record.bytes_read += size(&hints);
            self.tell(&hints).await;
        }
    }

    /// The SPOE agents, with access to a request whose body has this framing.
    pub(super) fn request_agents(&mut self, framing: Framing) -> Agents<'_> {
        Agents {
            txn: &mut self.txn,
            timer: &mut self.timer,
            source: &mut self.client,
            framing,
            is_response: false,
        }
    }
}
