//! The mail settings, from the checked model.

use std::path::PathBuf;
use std::time::Duration;

use journal::retry::RetryPolicy;
use keepalived_conf::model::Secret;
use keepalived_conf::model::global::{Global, MailSecurity};

use super::host::Unqualified;

/// The mail server, the recipients and other settings.
#[derive(Clone, Debug, PartialEq)]
pub struct MailConfig {
    /// `router_id`, the prefix of every subject in brackets; default: the host name.
    pub router_id: String,
    /// `notification_email`, as configured: `ops@example.net` or `Ops <ops@example.net>`. Not
    /// empty.
    pub recipients: Vec<String>,
    /// `notification_email_from`, as configured; default USER@HOST.
    pub from: String,
    /// `smtp_server`: name or address, and port.
    pub server: (String, u16),
    /// `smtp_helo_name`; default: the host name.
    pub helo: String,
    /// The defaults that the mail thread completes: the role must not wait for DNS.
    pub unqualified: Unqualified,
    /// `smtp_connect_timeout`: for connecting, and for each reply of the server before the message.
    pub timeout: Duration,
    /// `smtp_security`.
    pub security: MailSecurity,
    /// `smtp_login`: user and password. Sent only over TLS, or to an address of this host's
    /// loopback interface.
    pub login: Option<(String, Secret)>,
    /// `smtp_ca`: the CA file in PEM format; `None`: the system's CAs.
    pub ca: Option<PathBuf>,
    /// Alerts within this time after the first one share a message. Not configurable: 2 s.
    pub window: Duration,
    /// Other limits and intervals that are not configurable. An attempt may take 5 min.
    pub retry: RetryPolicy,
}

impl MailConfig {
    /// The settings of `global_defs`; `None` if there are no recipients or no server.
    pub fn of(global: &Global) -> Option<Self> {
        let mail = &global.mail;
        let server = mail.server.clone()?;
        if mail.recipients.is_empty() {
            return None;
        }
        let host = host_name();
        let is_short = !host.contains('.');
        Some(Self {
            router_id: global.router_id.clone().unwrap_or_else(|| host.clone()),
            recipients: mail.recipients.clone(),
            from: mail.from.clone().unwrap_or_else(|| format!("{}@{host}", user_name())),
            server,
            helo: mail.helo.clone().unwrap_or(host),
            unqualified: Unqualified {
                router_id: is_short && global.router_id.is_none(),
                from: is_short && mail.from.is_none(),
                helo: is_short && mail.helo.is_none(),
            },
            timeout: mail.timeout,
            security: mail.security,
            login: mail.login.clone(),
            ca: mail.ca.clone(),
            window: Duration::from_secs(2),
            retry: RetryPolicy { attempt: Duration::from_secs(300), ..RetryPolicy::default() },
        })
    }
}

fn user_name() -> String {
    let user = nix::unistd::User::from_uid(nix::unistd::Uid::effective());
    user.ok().flatten().map_or_else(|| "root".to_owned(), |user| user.name)
}

/// The fully qualified host name, if /etc/hosts has it: mail servers prefer that.
fn host_name() -> String {
    let short = sys::users::host_name();
    let table = sys::fsafe::text_or_empty("/etc/hosts");
    qualified_name(&short, &table).unwrap_or(short)
}

/// The first name in the line of /etc/hosts that contains the short name.
fn qualified_name(short: &str, table: &str) -> Option<String> {
    let lines = table.lines().map(|line| line.split('#').next().unwrap_or_default());
    let mut names = lines.map(|line| line.split_whitespace().skip(1));
    let mut line = names.find(|line| line.clone().any(|name| name == short))?;
    line.next().filter(|name| name.contains('.')).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_file_completes_the_host_name() {
        let table = "127.0.0.1 localhost\n# 10.0.0.1 a.example lb1\n198.51.100.1 lb1.example lb1\n";
        assert_eq!(qualified_name("lb1", table).as_deref(), Some("lb1.example"));
        assert_eq!(qualified_name("localhost", table), None);
        assert_eq!(qualified_name("lb2", table), None);
    }

    #[test]
    fn without_recipients_or_server_there_is_no_mail() {
        let mut global = Global::default();
        assert!(MailConfig::of(&global).is_none());
        global.mail.server = Some(("192.0.2.25".into(), 25));
        assert!(MailConfig::of(&global).is_none());
        global.mail.recipients.push("ops@example.net".into());
        global.router_id = Some("lb1".into());
        let config = MailConfig::of(&global).unwrap();
        assert_eq!((config.router_id.as_str(), config.timeout.as_secs()), ("lb1", 30));
        assert!(config.from.contains('@'));
    }

    #[test]
    fn passwords_are_not_shown() {
        let mut global = Global::default();
        global.mail.server = Some(("192.0.2.25".into(), 25));
        global.mail.recipients.push("ops@example.net".into());
        global.mail.login = Some(("lb".into(), Secret::new("hunter2")));
        assert!(!format!("{:?}", MailConfig::of(&global)).contains("hunter2"));
    }
}
