//! The `prompt` command: whether a session stays open, and what follows each response.

use std::time::Duration;

const USAGE: &str = "\
Usage: prompt [help | n | i | p | timed]*
  n       run one line of commands, then close the connection
  i       keep the connection open, without a prompt
  p       keep the connection open, with a prompt
  timed   toggle the uptime in the prompt
Without an argument, the prompt is toggled.
";

/// A session's prompt mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Prompt {
    /// The connection stays open after a line.
    pub is_interactive: bool,
    /// A prompt follows each response.
    pub is_shown: bool,
    is_timed: bool,
}

impl Prompt {
    /// Applies the arguments of `prompt`.
    ///
    /// # Errors
    /// The usage, for `help` and for an unknown argument. The mode is then unchanged.
    pub fn change(&mut self, words: &[impl AsRef<str>]) -> Result<(), &'static str> {
        let (mut mode, mut toggles_time) = (None, false);
        for word in words {
            match word.as_ref() {
                "n" => mode = Some((false, false)),
                "i" => mode = Some((true, false)),
                "p" => mode = Some((true, true)),
                "timed" => toggles_time = true,
                _ => return Err(USAGE),
            }
        }
        let is_on = toggles_time || !self.is_shown;
        (self.is_interactive, self.is_shown) = mode.unwrap_or((is_on, is_on));
        self.is_timed ^= toggles_time;
        Ok(())
    }

    /// The command that gives a new session the same prompt, and keeps it open.
    pub fn command(self) -> String {
        let mode = if self.is_shown { "p" } else { "i" };
        format!("prompt {mode}{}", if self.is_timed { " timed" } else { "" })
    }

    /// The uptime as `[0:02:15:07]`, if the prompt shows it.
    pub fn time(self, uptime: Duration) -> Option<String> {
        let seconds = uptime.as_secs();
        let (days, hours, minutes) = (seconds / 86400, seconds / 3600 % 24, seconds / 60 % 60);
        self.is_timed.then(|| format!("[{days}:{hours:02}:{minutes:02}:{:02}]", seconds % 60))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timed_turns_the_prompt_on_and_toggles_the_uptime() {
        let (mut prompt, uptime) = (Prompt::default(), Duration::from_secs(93_784));
        prompt.change(&["timed"]).unwrap();
        assert_eq!(prompt.time(uptime).as_deref(), Some("[1:02:03:04]"));
        assert_eq!(prompt.command(), "prompt p timed");
        assert!(prompt.change(&["i", "x"]).is_err() && prompt.is_shown);
        prompt.change(&["timed"]).unwrap();
        assert_eq!((prompt.is_shown, prompt.time(uptime)), (true, None));
    }
}
