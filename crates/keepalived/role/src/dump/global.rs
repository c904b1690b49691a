//! The first section of Keepalived's dump files: global settings, one per line.

use std::fmt::Display;

use keepalived_conf::model::Global;

/// The lines of the section.
#[derive(Debug, Default)]
pub struct GlobalLines(pub Vec<String>);

impl GlobalLines {
    /// Appends `NAME = VALUE`.
    pub fn put(&mut self, name: &str, value: impl Display) {
        self.0.push(format!("{name} = {value}"));
    }

    /// Appends the node's name and the settings for mail, which every role prints.
    pub fn put_node(&mut self, router_id: &str, global: &Global) {
        self.put("Router ID", router_id);
        let mail = &global.mail;
        if let Some((host, port)) = &mail.server {
            self.put("Smtp server", host);
            self.put("Smtp server port", port);
        }
        if let Some(from) = &mail.from {
            self.put("Email notification from", from);
        }
        if !mail.recipients.is_empty() {
            self.0.push("Email notification".to_owned());
            self.0.extend(mail.recipients.iter().map(|to| format!("  {to}")));
        }
    }
}

/// `--dump-conf`: logs the content of a dump file.
pub fn log_dump(text: &str) {
    for line in text.lines().filter(|line| !line.is_empty()) {
        log::info!("{line}");
    }
}
