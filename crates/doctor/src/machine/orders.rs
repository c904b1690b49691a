//! The services that a shell script starts, stops or reloads.

/// Words of `systemctl`, `service` and init scripts that change something.
const ORDERS: [&str; 7] =
    ["start", "stop", "restart", "reload", "reload-or-restart", "try-restart", "kill"];
/// What follows these programs is only text, or happens on another machine.
const ELSEWHERE: [&str; 7] = ["echo", "printf", "log", "logger", "mail", "mailx", "ssh"];

/// Whether a command of this text gives the service an order.
pub(super) fn are_given(text: &str, service: &str) -> bool {
    let text = text.replace("\\\n", " ");
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let lines = lines.filter_map(|line| line.split(" #").next());
    let mut commands = lines.flat_map(|line| line.split([';', '|', '&', '(', ')', '`']));
    commands.any(|command| is_order(command, service))
}

fn is_order(command: &str, service: &str) -> bool {
    let words = command.split([' ', '\t', '>']).map(|word| word.trim_matches(['"', '\'']));
    let words =
        words.take_while(|word| !ELSEWHERE.contains(&word.rsplit('/').next().unwrap_or(word)));
    let words: Vec<&str> = words.collect();
    let is_manager = |word: &&str| {
        matches!(word.rsplit('/').next(), Some("systemctl" | "service" | "invoke-rc.d"))
    };
    let is_named = words.iter().any(|word| word.trim_end_matches(".service") == service);
    let has_script = words.iter().any(|word| word.ends_with(&format!("/init.d/{service}")));
    (has_script || is_named && words.iter().any(is_manager))
        && words.iter().any(|word| ORDERS.contains(word) || *word == "--now")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_are_told_from_questions_and_remarks() {
        for text in [
            "if ! pidof nginx; then\n\tsystemctl stop keepalived\nfi",
            "pidof nginx || sudo /bin/systemctl --no-block stop keepalived.service>/dev/null",
            "systemctl disable --now keepalived",
            "systemctl stop \\\n  keepalived",
            "echo gone; service keepalived stop",
            "/etc/rc.d/init.d/keepalived restart",
            "sh -c 'systemctl stop nginx keepalived'",
        ] {
            assert!(are_given(text, "keepalived"), "{text}");
        }
        for text in [
            "systemctl is-active keepalived && systemctl start nginx",
            "#systemctl stop keepalived",
            "exit 1 # not systemctl stop keepalived",
            "echo \"say systemctl start keepalived\"",
            "/usr/bin/logger 'failed to systemctl start keepalived'",
            "mail -s 'please run systemctl restart keepalived' root",
            "log 'will systemctl stop keepalived'",
            "ssh lb2 systemctl restart keepalived",
            "systemctl stop keepalived-exporter",
            "killall keepalived",
        ] {
            assert!(!are_given(text, "keepalived"), "{text}");
        }
    }
}
