//! Recognises commands that only test whether a process is running, such as `killall -0 haproxy`. They can be
//! evaluated without starting them.

use super::command::Command;

/// Process names up to this length are never truncated by the kernel.
const MAX_NAME_LEN: usize = 14;

/// A command that only tests whether a process is running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LivenessCheck {
    /// The process name: letters, digits, `-` and `_`.
    pub process: String,
    /// The program of the command. Each one matches process names differently.
    pub program: Program,
}

/// A program that finds processes by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// `killall -0`: compares the kernel's name, and fails for processes that it may not signal.
    Killall,
    /// `pidof`: compares the command's last component.
    Pidof,
    /// `pgrep`: searches for a part of the kernel's name.
    Pgrep {
        /// `-x`: match the whole name.
        exact: bool,
    },
    /// `pkill -0`: as `pgrep`, and fails for processes that it may not signal.
    Pkill {
        /// `-x`: match the whole name.
        exact: bool,
    },
}

impl Program {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Killall => "killall",
            Self::Pidof => "pidof",
            Self::Pgrep { .. } => "pgrep",
            Self::Pkill { .. } => "pkill",
        }
    }

    /// Whether it finds only processes that the command's user may signal.
    pub const fn signals(self) -> bool {
        matches!(self, Self::Killall | Self::Pkill { .. })
    }
}

impl Command {
    /// The equivalent check, if the command only tests whether a process runs. The command may be wrapped in `sh -c`,
    /// and may redirect its output to /dev/null.
    pub fn liveness_check(&self) -> Option<LivenessCheck> {
        let words: Vec<&str> = self.words.iter().map(String::as_str).collect();
        let [shell, "-c", line] = words[..] else { return check(&words) };
        let line: Vec<&str> = line.split_ascii_whitespace().collect();
        match system_program(shell)? {
            "bash" => check(&without_redirections(&line, true)),
            // In these shells `&>` runs the command in the background, so it always succeeds.
            "sh" | "dash" => check(&without_redirections(&line, false)),
            _ => None,
        }
    }
}

fn check(words: &[&str]) -> Option<LivenessCheck> {
    let (program, args) = words.split_first()?;
    let program = system_program(program)?;
    // Without a shell, `>` and `/dev/null` are further process names. That is harmless for `pidof`, which needs only
    // one name to match; the other programs fail.
    let quiet = if program == "pidof" { without_redirections(args, true) } else { args.to_vec() };
    let (process, options) = quiet.split_last()?;
    let has = |option| options.contains(&option);
    let only = |known: &[&str]| options.iter().all(|option| known.contains(option));
    let exact = has("-x");
    let program = match program {
        "killall" if has("-0") && only(&["-0", "-q"]) => Program::Killall,
        "pidof" if only(&["-s"]) => Program::Pidof,
        "pgrep" if only(&["-x"]) => Program::Pgrep { exact },
        "pkill" if has("-0") && only(&["-0", "-x"]) => Program::Pkill { exact },
        _ => return None,
    };
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let is_name = (1..=MAX_NAME_LEN).contains(&process.len())
        && !process.starts_with('-')
        && process.chars().all(plain);
    is_name.then(|| LivenessCheck { process: (*process).to_owned(), program })
}

/// The name of a system program; `None` for a path outside the system directories.
fn system_program(path: &str) -> Option<&str> {
    match path.rsplit_once('/') {
        None => Some(path),
        Some(("/bin" | "/sbin" | "/usr/bin" | "/usr/sbin", name)) => Some(name),
        Some(_) => None,
    }
}

/// Removes redirections to /dev/null. If `bash` is set, that includes `&>`.
fn without_redirections<'a>(words: &[&'a str], bash: bool) -> Vec<&'a str> {
    let is_redirection = |operator: &str| {
        matches!(operator, ">" | "1>" | "2>" | ">>") || bash && matches!(operator, "&>" | ">&")
    };
    let mut left = Vec::new();
    let mut words = words.iter().copied().peekable();
    while let Some(word) = words.next() {
        if is_redirection(word) && words.next_if_eq(&"/dev/null").is_some() {
            continue;
        }
        if word != "2>&1" && !word.strip_suffix("/dev/null").is_some_and(is_redirection) {
            left.push(word);
        }
    }
    left
}

#[cfg(test)]
mod tests {
    use findings::source::Span;

    use super::*;

    fn recognised(words: &[&str]) -> Option<String> {
        let words = words.iter().map(|word| (*word).to_owned()).collect();
        let check = Command { words, user: None, span: Span::NOWHERE }.liveness_check()?;
        Some(format!("{:?} {}", check.program, check.process))
    }

    #[test]
    fn pure_liveness_commands_are_recognised() {
        for (line, expected) in [
            ("killall -0 haproxy", "Killall haproxy"),
            ("/usr/bin/killall -q -0 haproxy", "Killall haproxy"),
            ("pidof haproxy", "Pidof haproxy"),
            ("/sbin/pidof nginx > /dev/null 2>&1", "Pidof nginx"),
            ("pgrep haproxy", "Pgrep { exact: false } haproxy"),
            ("pkill -0 -x haproxy", "Pkill { exact: true } haproxy"),
        ] {
            let words: Vec<&str> = line.split(' ').collect();
            assert_eq!(recognised(&words).as_deref(), Some(expected), "{line}");
        }
        for (shell, line) in [
            ("/bin/sh", "killall -0 haproxy >/dev/null 2>&1"),
            ("/bin/bash", "killall -0 haproxy &> /dev/null"),
            ("bash", "/usr/bin/killall -0 haproxy 2>/dev/null"),
        ] {
            assert_eq!(
                recognised(&[shell, "-c", line]).as_deref(),
                Some("Killall haproxy"),
                "{line}"
            );
        }
    }

    #[test]
    fn other_commands_are_not_recognised() {
        for line in [
            "killall haproxy",
            "killall -9 haproxy",
            "killall -0",
            "killall -0 haproxy nginx",
            "killall -0 haproxy > /dev/null",
            "killall -0 /usr/sbin/haproxy",
            "killall -0 a-process-with-a-long-name",
            "killall -0 haproxy.",
            "/usr/local/bin/killall -0 haproxy",
            "pgrep -f haproxy",
            "pgrep hap.*",
            "pgrep haproxy > /dev/null",
            "pidof",
            "kill -0 17",
            "systemctl is-active --quiet haproxy",
            "/etc/keepalived/check.sh",
            "sh killall -0 haproxy",
        ] {
            let words: Vec<&str> = line.split(' ').collect();
            assert_eq!(recognised(&words), None, "{line}");
        }
        for line in [
            "killall -0 haproxy &> /dev/null",
            "killall -0 haproxy || exit 1",
            "killall -0 haproxy; true",
            "killall -0 haproxy > /tmp/log",
            "killall -0 $NAME",
            "! killall -0 haproxy",
        ] {
            assert_eq!(recognised(&["/bin/sh", "-c", line]), None, "{line}");
        }
    }
}
