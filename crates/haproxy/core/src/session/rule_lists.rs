//! Runs a list of rules, and awaits the actions that wait for something.
//!
//! [`rules::run`] evaluates rules until one has a [`Verdict`]. [`Session::run_rules`] carries that out and resumes the list.
//! What differs between the lists is behind [`RuleList`].

use std::borrow::Cow;
use std::time::Duration;

use haproxy_cfg::model::action::{Action, BodyAmount, Reply, Rule};
use http::h1::Framing;
use proxy_io::buffer::Buffer;
use proxy_io::clock::{self, Millis};
use proxy_select::stick::Data;
use proxy_transport::side::{Gone, unless_gone};
use proxy_transport::sockopt::Disconnect;
use proxy_transport::transport::Transport;
use sample::inputs::{Bytes, Waiting};
use sample::termination::{Cause, Phase};

use super::{ClientProtocol, Session};
use crate::filters::script::action::{self, ChannelChanges, Inspection};
use crate::filters::script::service;
use crate::filters::spoe::Agents;
use crate::filters::{reports, resolve};
use crate::rules;
use crate::state::ProxyState;
use crate::txn::conditions::Received;
use crate::txn::termination::{Abort, Halt};
use crate::txn::verdict::Verdict;
use crate::txn::{InspectState, local_response, size};

/// The result of a list that lets the session continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The next phase follows.
    Passed,
    /// A service responds, so later rules of this proxy are skipped.
    Service,
    /// `switch-mode http`
    SwitchToHttp,
}

/// What rules can see of a stream or a body at this moment.
pub(super) struct VisibleData<'a> {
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
    fn resume(&mut self, session: &mut Session, remaining: &[Rule]) -> Result<bool, Abort>;

    /// What has arrived of the stream or the body. `client` is the client's input buffer.
    fn visible<'a>(&'a self, client: &'a Buffer) -> VisibleData<'a>;

    /// Presents these bytes to expressions as the stream's payload, as the body, or as both.
    fn received(bytes: Bytes<'_>) -> Received<'_>;

    /// Handles a rule that needs more bytes, and returns the index of the rule that is evaluated next. The list may start
    /// over only if `may_restart` is set.
    async fn wait(
        &mut self,
        session: &mut Session,
        rules: &[Rule],
        index: usize,
        may_restart: bool,
    ) -> Result<usize, Abort>;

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
    fn after_script(&mut self, _: &mut Session, _: ChannelChanges) -> Vec<u8> {
        Vec::new()
    }

    /// `wait-for-body`
    async fn wait_for_body(
        &mut self,
        _: &mut Session,
        _time: Option<Duration>,
        _amount: BodyAmount,
    ) -> Result<(), Abort> {
        Ok(())
    }

    /// `pause`
    async fn pause(&mut self, session: &mut Session, until: Millis) -> Result<(), Abort> {
        session.delay(until, Phase::Request).await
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
    ) -> Result<Outcome, Abort> {
        let mut index = 0;
        while list.resume(self, &rules[index..])? {
            self.check_password().await?;
            let visible = list.visible(&self.client.input);
            let received =
                L::received(Bytes { data: &visible.data, complete: visible.is_complete });
            let saved_state = self.txn.inspect_state;
            if visible.awaits_response_body {
                self.txn.inspect_state = InspectState::ResponseBodyPending;
            }
            let mut verdict = rules::run(rules, &mut index, &mut self.txn, received);
            self.txn.inspect_state = saved_state;
            self.txn.overrides.waiting =
                verdict.waiting_rule(rules, index).map(|it| Waiting::Rule(it.span));

            if let Verdict::Script(action) = verdict {
                let ScriptLimits { reads_client, deadline } = list.script_limits();
                let inspection = Inspection {
                    stream: reads_client.then_some(&mut self.client.transport),
                    deadline,
                };
                let (txn, timer, mut effects) =
                    (&mut self.txn, &mut self.timer, ChannelChanges::default());
                verdict =
                    Box::pin(action::run(action, txn, received, timer, &mut effects, inspection))
                        .await;
                let for_client = list.after_script(self, effects);
                if !for_client.is_empty() {
                    Box::pin(self.send_raw(&for_client)).await;
                }
            }

            match verdict {
                Verdict::Pass => break,
                Verdict::Wait => index = list.wait(self, rules, index, true).await?,
                Verdict::WaitHere => index = list.wait(self, rules, index, false).await?,
                Verdict::WaitForBody(time, amount) => {
                    list.wait_for_body(self, time, amount).await?;
                }
                Verdict::Pause(time) => list.pause(self, clock::now() + time).await?,
                Verdict::SendHints => self.send_hints().await,
                Verdict::SendGroup(engine, group) => {
                    list.agents(self).send_group(proxy, engine, group).await?;
                }
                Verdict::Resolve(action, name) => {
                    Box::pin(self.resolve(action, name, list.resolve_deadline())).await?;
                }
                Verdict::AuthRequest(service) => {
                    Box::pin(self.authorize(service)).await.inspect_err(|abort| {
                        // A client abort is not a denial.
                        if !matches!(abort, Abort::Close) {
                            self.txn.count_denied_request(proxy);
                        }
                    })?;
                }
                Verdict::Service(name) => {
                    service::request(&mut self.txn, name);
                    return Ok(Outcome::Service);
                }
                Verdict::Prometheus => {
                    self.txn.mark_local_response();
                    return reports::metrics(&mut self.txn).map(|()| Outcome::Service);
                }
                Verdict::SwitchToHttp(protocol) => {
                    self.protocol = protocol.map_or(self.protocol, ClientProtocol::from_proto);
                    return Ok(Outcome::SwitchToHttp);
                }
                Verdict::CloseServer => {
                    list.close_server();
                    break;
                }
                Verdict::Respond { body, denied } => {
                    // An error in a condition responds before `index` has passed its rule, and always denies.
                    list.respond(self, &rules[index.saturating_sub(1)].action, denied);
                    return Err(Abort::Respond(body));
                }
                Verdict::Tarpit(reply) => return Err(self.tarpit(proxy, reply).await),
                Verdict::Reject(disconnect) => {
                    list.reject(self, disconnect);
                    return Err(Abort::Close);
                }
                Verdict::Continue
                | Verdict::Script(_)
                | Verdict::ExpectProxy
                | Verdict::ExpectNetscaler => {}
            }
        }
        self.check_password().await?;
        self.txn.overrides.waiting = None;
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
    ) -> Result<(), Abort> {
        let aborts_on_close = deadline.is_none() && self.txn.aborts_on_close();
        let client = aborts_on_close.then_some((&mut self.client, Gone::Always));
        let deadline = deadline.unwrap_or(clock::NEVER);
        let resolving = resolve::do_resolve(action, name, deadline, &mut self.txn, &mut self.timer);
        if unless_gone(client, resolving).await.is_none() {
            self.txn.record_halt(Halt::ClientAbort, Phase::Request);
            return Err(Abort::Close);
        }
        self.txn.check_cancelled(Phase::Request)
    }

    /// Holds the request for `timeout tarpit`, then denies it.
    async fn tarpit(&mut self, proxy: &ProxyState, reply: &Reply) -> Abort {
        let started = clock::now();
        self.txn.count_denied_request(proxy);
        self.txn.count(Data::ErrorCount, 1);
        self.txn.set_termination(Cause::ProxyAbort, Phase::Tarpit);
        if let Transport::Multiplexed(stream) = &self.client.transport {
            stream.ignore_body();
        }
        let time = self.txn.tarpit_timeout(&proxy.config);
        let waiting = self.timer.until(started.saturating_add(time));
        // A client that closes its connection frees its `maxconn` slot.
        unless_gone(Some((&mut self.client, Gone::Always)), waiting).await;
        self.txn.record.request = -1;
        self.txn.record.queue = (clock::now() - started) as i64;
        Abort::Respond(local_response::reply(&mut self.txn, reply))
    }

    /// Sends the 103 response that `early-hint` rules have built.
    async fn send_hints(&mut self) {
        let hints = rules::take_hints(&mut self.txn);
        if self.txn.request.version() != http::Version::Http10 {
            self.txn.record.bytes_read += size(&hints);
            self.send_interim_response(&hints).await;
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
