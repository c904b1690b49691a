//! The state machine of one order (RFC 8555, section 7.4).
//!
//! ```text
//!  directory ─► nonce ─► account ─► order ─► authorizations ─► provision challenges ─►
//!  poll authorizations ─► finalize ─► poll order ─► download chain
//! ```

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest;
use serde_json::{Value, json};

use crate::base64url;
use crate::certificate::{self, Subject};
use crate::failure::{Failure, problem_type};
use crate::key::{ExternalAccount, Key, KeyError};
use crate::message::{Request, Response, timestamp};

/// Maximum number of retries of one request after `badNonce` or status 503.
const MAX_RETRIES: u32 = 5;
/// Maximum number of new orders because another client has finalized ours.
const MAX_REORDERS: u32 = 3;
/// Maximum delay within an order.
const MAX_DELAY: Duration = Duration::from_secs(60);
/// Maximum number of polls. They take several minutes.
const MAX_POLLS: u32 = 60;

/// How the CA validates a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChallengeKind {
    /// With an HTTP request to port 80.
    #[default]
    Http,
    /// With a TXT record.
    Dns,
    /// With a TLS handshake on port 443.
    TlsAlpn,
}

impl ChallengeKind {
    /// The name in the protocol.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http-01",
            Self::Dns => "dns-01",
            Self::TlsAlpn => "tls-alpn-01",
        }
    }
}

/// What to order, and from which CA.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The URL of the CA's directory.
    pub directory: String,
    /// An e-mail address or a URL.
    pub contact: Option<String>,
    /// The user's existing account with the CA.
    pub external: Option<ExternalAccount>,
    /// How the CA validates the names.
    pub challenge: ChallengeKind,
    /// One of the CA's certificate profiles.
    pub profile: Option<String>,
    /// The names and addresses in the certificate.
    pub subjects: Vec<Subject>,
    /// The identifier of the certificate that this order replaces (RFC 9773, section 5).
    pub replaces: Option<String>,
    /// The account key.
    pub account: Arc<Key>,
    /// The certificate's key.
    pub key: Arc<Key>,
}

/// What the CA must find to validate one name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Challenge {
    /// The name.
    pub subject: Subject,
    /// How it is validated.
    pub kind: ChallengeKind,
    /// The last segment of the path for `http-01`.
    pub token: String,
    /// The token and the account key's thumbprint (RFC 8555, section 8.1). It is not secret.
    pub key_authorization: String,
}

impl Challenge {
    /// The name of the TXT record, such as `_acme-challenge.example.com`.
    pub fn record(&self) -> String {
        format!("_acme-challenge.{}", self.subject.to_string().trim_start_matches("*."))
    }

    /// The value of the TXT record.
    pub fn text(&self) -> String {
        base64url(digest::digest(&digest::SHA256, self.key_authorization.as_bytes()).as_ref())
    }
}

/// What the caller must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send this request and pass the response to [`Order::handle_response`].
    Send(Request),
    /// Serve the challenges until the order ends, and call [`Order::provisioned`] once they are ready.
    Provision {
        /// One for each name that needs validation.
        challenges: Vec<Challenge>,
        /// When the order or the first of its authorizations expires, if the CA says so.
        expires: Option<i64>,
    },
    /// Wait this long.
    Wait(Duration),
    /// The order is complete. This is the certificate, its chain and its key as PEM.
    Done(String),
}

/// An authorization that needs validation.
#[derive(Clone, Debug)]
struct PendingAuthorization {
    url: String,
    challenge_url: String,
    challenge: Challenge,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Directory,
    Account,
    Order,
    /// Fetch the authorization at this index of `Order::authorizations`.
    Authorization(usize),
    /// Wait for the caller to provision the challenges.
    Provision,
    /// Ask the CA to validate the challenge at this index of `Order::pending`.
    StartValidation(usize),
    /// Poll the authorization at this index of `Order::pending`.
    PollAuthorization(usize),
    /// Poll the order until it can be finalized.
    PollReady,
    Finalize,
    /// Poll the order until the certificate is issued.
    PollIssued,
    Download,
    Done(String),
}

/// An order in progress.
#[derive(Debug)]
pub struct Order {
    plan: Plan,
    step: Step,
    nonce: Option<String>,
    /// The last request was only for a nonce.
    wants_nonce: bool,
    /// Retries of the current request.
    retries: u32,
    /// Orders that another client has finalized.
    reorders: u32,
    /// Polls since validation started.
    polls: u32,
    /// The finalize request was sent and not refused, so the certificate may exist.
    is_finalized: bool,
    wait: Option<Duration>,
    new_nonce: String,
    new_account: String,
    new_order: String,
    account: Option<String>,
    order: String,
    finalize: String,
    certificate: String,
    authorizations: Vec<String>,
    pending: Vec<PendingAuthorization>,
    /// The earliest `expires` of the order and its authorizations.
    expires: Option<i64>,
}

impl Order {
    /// Starts an order.
    pub fn new(plan: Plan) -> Self {
        Self {
            plan,
            step: Step::Directory,
            nonce: None,
            wants_nonce: false,
            retries: 0,
            reorders: 0,
            polls: 0,
            is_finalized: false,
            wait: None,
            new_nonce: String::new(),
            new_account: String::new(),
            new_order: String::new(),
            account: None,
            order: String::new(),
            finalize: String::new(),
            certificate: String::new(),
            authorizations: Vec::new(),
            pending: Vec::new(),
            expires: None,
        }
    }

    /// After a failure, returns the order for the next attempt if its certificate may exist. CAs limit
    /// the certificates for the same names, and count those that were never downloaded.
    pub fn resumed(self) -> Option<Self> {
        let again = Self { step: Step::PollReady, nonce: None, retries: 0, polls: 0, ..self };
        again.is_finalized.then_some(again)
    }

    /// The current step, for status output and errors.
    pub fn activity(&self) -> String {
        let challenge = self.plan.challenge.name();
        match &self.step {
            Step::Directory => "fetching the directory".to_owned(),
            Step::Account => "registering the account".to_owned(),
            Step::Order => "placing the order".to_owned(),
            Step::Authorization(_) => "fetching the authorizations".to_owned(),
            Step::Provision => format!("preparing the {challenge} challenge"),
            Step::StartValidation(index) | Step::PollAuthorization(index) => {
                format!("validating {} with {challenge}", self.pending[*index].challenge.subject)
            }
            Step::PollReady | Step::Finalize | Step::PollIssued => {
                "finalizing the order".to_owned()
            }
            Step::Download | Step::Done(_) => "downloading the certificate".to_owned(),
        }
    }

    /// What the caller must do next.
    ///
    /// # Errors
    /// The request cannot be signed.
    pub fn action(&mut self) -> Result<Action, Failure> {
        if let Some(wait) = self.wait.take() {
            return Ok(Action::Wait(wait));
        }
        match &self.step {
            Step::Directory => return Ok(Action::Send(Request::get(&self.plan.directory))),
            Step::Done(pem) => return Ok(Action::Done(pem.clone())),
            Step::Provision => {
                let challenges = self.pending.iter().map(|it| it.challenge.clone()).collect();
                return Ok(Action::Provision { challenges, expires: self.expires });
            }
            _ => {}
        }
        self.wants_nonce = self.nonce.is_none();
        let Some(nonce) = self.nonce.take() else {
            return Ok(Action::Send(Request { method: "HEAD", ..Request::get(&self.new_nonce) }));
        };
        let (url, payload) = self.request().map_err(|error| self.failure(error))?;
        let account = self.account.as_deref();
        let signed = self.plan.account.sign_request((&url, &nonce), account, payload.as_ref());
        let body = signed.map_err(|error| self.failure(error))?;
        self.is_finalized |= self.step == Step::Finalize;
        Ok(Action::Send(Request { url, method: "POST", body }))
    }

    /// Reports that the challenges of [`Action::Provision`] are ready.
    pub fn provisioned(&mut self) {
        if self.step == Step::Provision {
            self.step = Step::StartValidation(0);
        }
    }

    /// Handles the response to the last [`Action::Send`].
    ///
    /// # Errors
    /// The attempt has failed.
    pub fn handle_response(&mut self, response: &Response) -> Result<(), Failure> {
        self.nonce = response.nonce.clone().or(self.nonce.take());
        let body = response.json();
        if std::mem::take(&mut self.wants_nonce) {
            return match (response.is_success(), &self.nonce) {
                (false, _) => self.retry_or_fail(response, &body),
                (true, None) => Err(self.failure("the response has no 'Replay-Nonce' header")),
                (true, Some(_)) => Ok(()),
            };
        }
        if self.is_taken(&body) && self.reorders < MAX_REORDERS {
            *self = Self { reorders: self.reorders + 1, ..Self::new(self.plan.clone()) };
            return Ok(());
        }
        // Orders can share an authorization. Let's Encrypt responds with 409 while it validates one.
        let is_validating = matches!(self.step, Step::StartValidation(_)) && response.status == 409;
        if response.is_success() || is_validating {
            self.retries = 0;
            self.step = self.next_step(response, &body)?;
            return Ok(());
        }
        // A CA rejects `replaces` if the certificate is unknown, belongs to another account or has
        // been replaced. Only the last case has a standard error type.
        let is_transient =
            matches!(response.status, 429 | 503) || problem_type(&body) == Some("badNonce");
        if self.step == Step::Order && !is_transient && self.plan.replaces.take().is_some() {
            return Ok(());
        }
        self.retry_or_fail(response, &body)
    }

    fn failure(&self, reason: impl ToString) -> Failure {
        Failure::refused(self.activity(), reason.to_string())
    }

    /// The URL and the payload of the current step. A request without a payload is a POST-as-GET.
    fn request(&self) -> Result<(String, Option<Value>), KeyError> {
        let plan = &self.plan;
        Ok(match &self.step {
            Step::Account => {
                let mut account = json!({ "termsOfServiceAgreed": true });
                if let Some(contact) = &plan.contact {
                    let is_url = contact.contains(':');
                    let contact =
                        if is_url { contact.clone() } else { format!("mailto:{contact}") };
                    account["contact"] = json!([contact]);
                }
                if let Some(external) = &plan.external {
                    account["externalAccountBinding"] =
                        plan.account.bind(&self.new_account, external)?;
                }
                (self.new_account.clone(), Some(account))
            }
            Step::Order => {
                let names = plan.subjects.iter().map(|subject| {
                    let kind = if matches!(subject, Subject::Host(_)) { "dns" } else { "ip" };
                    json!({ "type": kind, "value": subject.to_string() })
                });
                let mut order = json!({ "identifiers": names.collect::<Vec<_>>() });
                if let Some(profile) = &plan.profile {
                    order["profile"] = profile.as_str().into();
                }
                if let Some(replaces) = &plan.replaces {
                    order["replaces"] = replaces.as_str().into();
                }
                (self.new_order.clone(), Some(order))
            }
            Step::Authorization(index) => (self.authorizations[*index].clone(), None),
            Step::StartValidation(index) => {
                (self.pending[*index].challenge_url.clone(), Some(json!({})))
            }
            Step::PollAuthorization(index) => (self.pending[*index].url.clone(), None),
            Step::Finalize => {
                let request = certificate::request(&plan.key, &plan.subjects)?;
                (self.finalize.clone(), Some(json!({ "csr": base64url(&request) })))
            }
            Step::Download => (self.certificate.clone(), None),
            Step::Directory
            | Step::Provision
            | Step::PollReady
            | Step::PollIssued
            | Step::Done(_) => (self.order.clone(), None),
        })
    }

    /// Whether another client has finalized this order with its own key. A CA may return the same
    /// order to concurrent clients of one account: two nodes, or two key types.
    fn is_taken(&self, body: &Value) -> bool {
        match self.step {
            Step::PollReady => {
                !self.is_finalized
                    && matches!(body["status"].as_str(), Some("processing" | "valid"))
            }
            Step::Finalize => problem_type(body) == Some("orderNotReady"),
            _ => false,
        }
    }

    fn retry_or_fail(&mut self, response: &Response, problem: &Value) -> Result<(), Failure> {
        let kind = problem_type(problem);
        if kind == Some("badNonce") && self.retries < MAX_RETRIES {
            self.retries += 1;
            return Ok(());
        }
        // A finalize request may have taken effect anyway, so the next attempt polls the order first.
        if response.status == 503
            && self.step != Step::Finalize
            && self.retries < MAX_RETRIES
            && let Some(delay) = response.retry_after.filter(|it| *it <= MAX_DELAY)
        {
            self.retries += 1;
            self.wait = Some(delay.max(Duration::from_secs(1)));
            return Ok(());
        }
        // The CA has rejected the finalize request, or has forgotten the order.
        let is_rejected = matches!(response.status, 400..500) && response.status != 429;
        if is_rejected && self.step != Step::Download {
            self.is_finalized = false;
        }
        let mut failure = Failure::from_response(&self.activity(), response);
        if self.step == Step::Account
            && matches!(kind, Some("badPublicKey" | "badSignatureAlgorithm"))
        {
            failure.reason += "; replace or delete the 'account-key' file, then reload";
        }
        Err(failure)
    }

    fn next_step(&mut self, response: &Response, body: &Value) -> Result<Step, Failure> {
        let activity = self.activity();
        let missing = |name| Failure::refused(&activity, format!("the response has no '{name}'"));
        let text = |name| body[name].as_str().map(str::to_owned).ok_or_else(|| missing(name));
        let location = || response.location.clone().ok_or_else(|| missing("Location"));
        let status = body["status"].as_str().unwrap_or_default();
        Ok(match self.step.clone() {
            Step::Directory => {
                self.new_nonce = text("newNonce")?;
                self.new_account = text("newAccount")?;
                self.new_order = text("newOrder")?;
                self.plan.replaces.take_if(|_| !body["renewalInfo"].is_string());
                Step::Account
            }
            Step::Account => {
                self.account = Some(location()?);
                Step::Order
            }
            Step::Order => {
                self.order = location()?;
                self.finalize = text("finalize")?;
                self.expires = timestamp(&body["expires"]);
                let urls = body["authorizations"].as_array().into_iter().flatten();
                self.authorizations = urls.filter_map(Value::as_str).map(str::to_owned).collect();
                match self.authorizations.is_empty() {
                    true => Step::PollReady,
                    false => Step::Authorization(0),
                }
            }
            Step::Authorization(index) => {
                self.read_authorization(index, body)?;
                match (index + 1 < self.authorizations.len(), self.pending.is_empty()) {
                    (true, _) => Step::Authorization(index + 1),
                    // All authorizations are still valid from an earlier order.
                    (false, true) => Step::PollReady,
                    (false, false) => Step::Provision,
                }
            }
            Step::StartValidation(index) if index + 1 < self.pending.len() => {
                Step::StartValidation(index + 1)
            }
            Step::StartValidation(_) => {
                self.delay_poll(response);
                Step::PollAuthorization(0)
            }
            Step::PollAuthorization(index) => match status {
                "valid" if index + 1 < self.pending.len() => Step::PollAuthorization(index + 1),
                "valid" => Step::PollReady,
                "pending" | "processing" => self.poll(response, Step::PollAuthorization(index))?,
                _ => {
                    let mut failure = self.failed_authorization(body);
                    failure.retry_after = response.retry_after;
                    return Err(failure);
                }
            },
            step @ (Step::PollReady | Step::Finalize | Step::PollIssued) => match status {
                "valid" => {
                    self.certificate = text("certificate")?;
                    Step::Download
                }
                "ready" if step == Step::PollReady => Step::Finalize,
                "pending" if step == Step::PollReady => self.poll(response, step)?,
                "processing" | "ready" => self.poll(response, Step::PollIssued)?,
                _ => {
                    self.is_finalized &= status != "invalid";
                    let fallback = format!("the order is '{status}'");
                    return Err(Failure::from_problem(&activity, &body["error"], fallback));
                }
            },
            Step::Download => {
                let chain = certificate::chain(&response.body).map_err(|it| self.failure(it))?;
                let key = self.plan.key.to_pem().map_err(|it| self.failure(it))?;
                self.is_finalized = false;
                Step::Done(chain + &key)
            }
            step @ (Step::Provision | Step::Done(_)) => step,
        })
    }

    /// Adds an authorization to the pending ones unless it is already valid.
    fn read_authorization(&mut self, index: usize, body: &Value) -> Result<(), Failure> {
        self.expires = self.expires.into_iter().chain(timestamp(&body["expires"])).min();
        match body["status"].as_str().unwrap_or_default() {
            "valid" => return Ok(()),
            "pending" => {}
            _ => return Err(self.failed_authorization(body)),
        }
        let (subject, kind) = (subject(body), self.plan.challenge);
        let offered = body["challenges"].as_array().map_or(&[][..], Vec::as_slice);
        let Some(challenge) = offered.iter().find(|it| it["type"] == kind.name()) else {
            let kinds: Vec<_> = offered.iter().filter_map(|it| it["type"].as_str()).collect();
            let (wanted, kinds) = (kind.name(), kinds.join(" or "));
            return Err(self.failure(format!("the CA offers {kinds} for {subject}, not {wanted}")));
        };
        let (Some(url), Some(token)) = (challenge["url"].as_str(), challenge["token"].as_str())
        else {
            return Err(self.failure("a challenge has no 'url' or no 'token'"));
        };
        let key_authorization = format!("{token}.{}", self.plan.account.thumbprint());
        self.pending.push(PendingAuthorization {
            url: self.authorizations[index].clone(),
            challenge_url: url.to_owned(),
            challenge: Challenge { subject, kind, token: token.to_owned(), key_authorization },
        });
        Ok(())
    }

    /// The failure for an authorization that is neither pending nor valid.
    fn failed_authorization(&self, body: &Value) -> Failure {
        let status = body["status"].as_str().unwrap_or_default();
        let reason = format!("the authorization for {} is '{status}'", subject(body));
        if status == "expired" {
            // No validation has failed, and the next order gets a new authorization.
            return Failure::temporary(self.activity(), reason);
        }
        let challenges = body["challenges"].as_array().into_iter().flatten();
        let problem = challenges.map(|it| &it["error"]).find(|it| it.is_object());
        Failure::from_problem(&self.activity(), problem.unwrap_or(&Value::Null), reason)
    }

    /// Schedules another poll, which is `step`.
    fn poll(&mut self, response: &Response, step: Step) -> Result<Step, Failure> {
        self.polls += 1;
        if self.polls > MAX_POLLS {
            return Err(Failure::temporary(self.activity(), "timed out waiting for the CA"));
        }
        self.delay_poll(response);
        Ok(step)
    }

    /// Waits for `Retry-After`, but at least for an exponential backoff.
    fn delay_poll(&mut self, response: &Response) {
        let backoff = Duration::from_millis(250 << self.polls.min(5));
        self.wait = Some(response.retry_after.unwrap_or_default().clamp(backoff, MAX_DELAY));
    }
}

/// The name or address that an authorization is for.
fn subject(authorization: &Value) -> Subject {
    let name = authorization["identifier"]["value"].as_str().unwrap_or_default();
    let wildcard = if authorization["wildcard"] == true { "*." } else { "" };
    name.parse().map_or_else(|_| Subject::Host(format!("{wildcard}{name}")), Subject::Address)
}

#[cfg(test)]
mod tests;
