//! One client of the master CLI: its lines, its settings, and the process that gets each command.

use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::ops::ControlFlow;

use haproxy_cfg::model::bind::Level;
use proxy_admin::api::Prompt;

use super::commands::{self, DENIED};
use super::forward::{self, Ending};
use super::{Client, SharedCliState, lock};

/// Limits for a line, which may hold thousands of commands, and for a payload.
const MAX_LINE_BYTES: u64 = 4 << 20;
const MAX_PAYLOAD_BYTES: usize = 64 << 20;

const NO_DEBUG_MODE: &str = "mcli-debug-mode is not supported: the master has no proxies to inspect. \
    Send the command to the worker with '@1'.\n";

/// A client's connection.
struct Session<'a> {
    client: &'a dyn Client,
    input: BufReader<Box<dyn Read + 'a>>,
    shared: &'a SharedCliState,
    settings: Settings,
    /// The process that gets commands without `@`; empty: the master.
    target: String,
}

/// What a client has set. The master keeps it, because the worker gets each command on a new connection.
struct Settings {
    level: Level,
    /// `experimental-mode on`
    experimental: bool,
    /// `expert-mode on`
    expert: bool,
    /// `set severity-output`
    severity: Option<String>,
    prompt: Prompt,
}

/// Serves a client until it disconnects, quits or has requested a reload.
pub(super) fn serve(client: &dyn Client, level: Level, shared: &SharedCliState) -> io::Result<()> {
    let (input, settings) = (BufReader::new(client.reader()), Settings::new(level));
    let mut session = Session { client, input, shared, settings, target: String::new() };
    while session.run_line()?.is_continue() {}
    Ok(())
}

impl Session<'_> {
    /// Reads a line and runs its commands. `Break` closes the session.
    fn run_line(&mut self) -> io::Result<ControlFlow<()>> {
        let line = read_line(&mut self.input, MAX_LINE_BYTES, true)?;
        let Some(line) = line.filter(|line| !proxy_admin::api::is_http(line)) else {
            return Ok(ControlFlow::Break(()));
        };
        let (commands, payload) = match proxy_admin::api::with_payload(&line) {
            Some((commands, end)) => (commands, Some(self.read_payload(end)?)),
            None => (&*line, None),
        };
        let commands = split_commands(commands);
        if commands.is_empty() {
            self.write_prompt()?;
        }
        for (index, command) in commands.iter().enumerate() {
            let payload = payload.as_deref().filter(|_| index + 1 == commands.len());
            if self.run_command(command, payload)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            self.write_prompt()?;
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Reads a payload up to the line `end`. Returns it as it is forwarded after the command, including that line.
    fn read_payload(&mut self, end: &str) -> io::Result<String> {
        let mut text = format!("<<{end}\n");
        while text.len() < MAX_PAYLOAD_BYTES {
            // A client that has sent the whole payload needs no prompt, and may not be reading yet.
            if self.settings.prompt.is_shown && self.input.buffer().is_empty() {
                self.write("+ ")?;
            }
            let line = read_line(&mut self.input, MAX_PAYLOAD_BYTES as u64, false)?
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            text.push_str(&line);
            text.push('\n');
            if line == end {
                return Ok(text);
            }
        }
        Err(io::ErrorKind::InvalidData.into())
    }

    /// Runs a command or forwards it to a worker.
    fn run_command(&mut self, text: &str, payload: Option<&str>) -> io::Result<ControlFlow<()>> {
        let (prefix, command) = match text.starts_with('@') {
            true => text.split_once([' ', '\t']).unwrap_or((text, "")),
            false => ("", text),
        };
        let command = command.trim_start();
        let target = match prefix.trim_start_matches('@') {
            _ if prefix.is_empty() => self.target.clone(),
            "master" | "0" => String::new(),
            target => target.to_owned(),
        };
        let words: Vec<_> = command.split_ascii_whitespace().collect();
        if prefix.is_empty() || target.is_empty() {
            if words.first() == Some(&"quit") {
                return Ok(ControlFlow::Break(()));
            }
            if let Some(result) = self.settings.change(&words) {
                self.write(&result.err().map(|why| format!("{why}\n")).unwrap_or_default())?;
                return Ok(ControlFlow::Continue(()));
            }
        }
        let takes_line = prefix.starts_with("@@") && !target.is_empty();
        match words[..] {
            [] if takes_line => {
                let command = self.settings.prompt.command();
                self.forward(&target, &command, None, Ending::Interactive)?;
            }
            [] => {
                if !target.is_empty() && lock(self.shared).find(&target).is_none() {
                    self.report_unknown(&target)?;
                }
                // An unknown target is kept too: commands that are meant for it must not reach another process.
                self.target = target;
            }
            _ if takes_line => self.forward(&target, command, payload, Ending::of_line(command))?,
            _ if !target.is_empty() => {
                self.forward(&target, command, payload, Ending::of(command))?;
            }
            _ => {
                self.write(&commands::run(&words, self.settings.level, self.shared, self.client))?;
                if matches!(words[..], ["reload" | "hard-reload"]) {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn forward(
        &mut self,
        target: &str,
        command: &str,
        payload: Option<&str>,
        ending: Ending,
    ) -> io::Result<()> {
        let request = self.settings.as_commands() + command + payload.unwrap_or("\n");
        match forward::send(target, &request, self.shared)? {
            Some(worker) => forward::copy_response(&worker, ending, self.client, &mut self.input),
            None => self.report_unknown(target),
        }
    }

    fn report_unknown(&self, target: &str) -> io::Result<()> {
        self.write(&format!("Can't find the target PID matching the prefix '@{target}'\n"))
    }

    /// Writes a prompt such as `master> ` or `[0:00:01:07] 1271(xe)> `, if the client wants one.
    fn write_prompt(&self) -> io::Result<()> {
        let Settings { prompt, experimental, expert, .. } = self.settings;
        if !prompt.is_shown {
            return Ok(());
        }
        let state = lock(self.shared);
        let (name, since) = match state.find(&self.target) {
            Some(worker) => (worker.pid.to_string(), Some(worker.since)),
            None if !self.target.is_empty() => (format!("[gone] {}", self.target), None),
            None if state.reloads.1 > 0 => ("master[ReloadFailed]".to_owned(), Some(state.started)),
            None => ("master".to_owned(), Some(state.started)),
        };
        drop(state);
        let time = since.and_then(|it| prompt.time(it.elapsed())).map(|it| it + " ");
        let modes = match (experimental, expert) {
            (true, true) => "(xe)",
            (true, false) => "(x)",
            (false, true) => "(e)",
            (false, false) => "",
        };
        self.write(&format!("{}{name}{modes}> ", time.unwrap_or_default()))
    }

    fn write(&self, text: &str) -> io::Result<()> {
        self.client.writer().write_all(&sample::raw::show(text.as_bytes()))
    }
}

impl Settings {
    fn new(level: Level) -> Self {
        Self {
            level,
            experimental: false,
            expert: false,
            severity: None,
            prompt: Prompt::default(),
        }
    }

    /// Runs a command that changes a setting, or returns why it cannot. `None`: it is another command.
    fn change(&mut self, words: &[&str]) -> Option<Result<(), &'static str>> {
        let is_on = words.get(1) == Some(&"on");
        match *words {
            ["prompt", ref modes @ ..] => return Some(self.prompt.change(modes)),
            ["operator", ..] if self.level < Level::Operator => return Some(Err(DENIED)),
            ["operator", ..] => self.level = Level::Operator,
            ["user", ..] => self.level = Level::User,
            ["expert-mode" | "experimental-mode" | "mcli-debug-mode", ..]
                if self.level < Level::Admin =>
            {
                return Some(Err(DENIED));
            }
            ["expert-mode", ..] => self.expert = is_on,
            ["experimental-mode", ..] => self.experimental = is_on,
            ["mcli-debug-mode", ..] if is_on => return Some(Err(NO_DEBUG_MODE)),
            ["mcli-debug-mode", ..] => {}
            ["set", "severity-output", word @ ("none" | "number" | "string"), ..] => {
                self.severity = Some(word.to_owned());
            }
            ["set", "severity-output", ..] => {
                return Some(Err("one of 'none', 'number', 'string' is a required argument\n"));
            }
            _ => return None,
        }
        Some(Ok(()))
    }

    /// The commands that apply these settings in a worker. It gives the master's connections the admin level.
    fn as_commands(&self) -> String {
        let severity = self.severity.as_ref().map(|it| format!("set severity-output {it} -;"));
        let experimental = if self.experimental { "experimental-mode on -;" } else { "" };
        let expert = if self.expert { "expert-mode on -;" } else { "" };
        let level = match self.level {
            Level::Admin => "",
            Level::Operator => "operator -;",
            Level::User => "user -;",
        };
        format!("{}{experimental}{expert}{level}", severity.unwrap_or_default())
    }
}

/// Splits a line into commands. `@@1 a; b` is a single one: the worker gets the rest of the line.
fn split_commands(line: &str) -> Vec<&str> {
    let (mut commands, mut at) = (Vec::new(), 0);
    for part in proxy_admin::api::split(line, [';']) {
        if part.trim_start().starts_with("@@") {
            commands.push(line[at..].trim_start());
            break;
        }
        // Do not trim the end: a trailing space may be escaped.
        commands.push(part.trim_start());
        at += part.len() + 1;
    }
    commands.retain(|command| !command.is_empty());
    commands
}

/// Reads a line and strips its terminator. If input ends within a line of commands, those before the last `;` are
/// returned. `None`: input has ended, or the line is too long.
fn read_line(
    reader: &mut impl io::BufRead,
    max_bytes: u64,
    is_command: bool,
) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    let is_within_limit = (reader.take(max_bytes).read_until(b'\n', &mut line)? as u64) < max_bytes;
    if line.pop_if(|last| *last == b'\n').is_none() {
        let end = proxy_admin::api::last_separator(&line).filter(|_| is_command && is_within_limit);
        let Some(end) = end else { return Ok(None) };
        line.truncate(end);
    }
    let line = sample::raw::hide(&line);
    Ok(Some(line.trim_end_matches('\r').to_owned()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::time::Instant;

    use sys::channel::Channel;

    use super::super::{WorkerEntry, new_state};
    use super::*;

    /// The output for a client of this level that sends `text` and closes.
    fn output_of(level: Level, text: &str) -> String {
        let (mut client, ours) = UnixStream::pair().unwrap();
        client.write_all(text.as_bytes()).unwrap();
        client.shutdown(std::net::Shutdown::Write).unwrap();
        serve(&ours, level, &new_state()).unwrap();
        drop(ours);
        io::read_to_string(client).unwrap()
    }

    #[test]
    fn level_can_be_lowered_while_a_worker_is_the_target() {
        let text = output_of(Level::Admin, "@1; user; @master show cli level\n");
        assert_eq!(text, "Can't find the target PID matching the prefix '@1'\nuser\n\n");
    }

    #[test]
    fn a_line_may_have_thousands_of_commands() {
        let text = format!("{}show cli level\n", "operator;".repeat(8000));
        assert_eq!(output_of(Level::Admin, &text), "operator\n\n");
    }

    #[test]
    fn master_responds_as_haproxy_does() {
        let output_of = |text| output_of(Level::Admin, text);
        assert_eq!(output_of("show version\n"), "3.4.0\n\n");
        let text = output_of("show proc\n");
        assert!(
            text.starts_with("#<PID>          <type>          <reloads>       <uptime> "),
            "{text}"
        );
        assert!(text.contains("master          0 [failed: 0]   0d00h00m00s"), "{text}");
        let not_found = "Can't find the target PID matching the prefix '@!99'\n";
        assert_eq!(output_of("@!99 show info\n"), not_found);
        assert_eq!(output_of("show versi"), "", "half a line is no command");
    }

    #[test]
    fn level_limits_the_commands_of_a_client() {
        assert_eq!(
            output_of(Level::User, "reload\noperator; show cli level\n").matches("denied").count(),
            1
        );
        assert_eq!(
            output_of(Level::Admin, "operator; show cli level\nuser;show cli level\n"),
            "operator\n\nuser\n\n"
        );
        let session = |level, experimental| {
            Settings { experimental, ..Settings::new(level) }.as_commands() + "show info"
        };
        assert_eq!(session(Level::Admin, false), "show info");
        assert_eq!(session(Level::Operator, false), "operator -;show info");
        assert_eq!(session(Level::Admin, true), "experimental-mode on -;show info");
    }

    /// Receives a forwarded client, as the worker does.
    fn accept_forwarded(channel: &Channel) -> UnixStream {
        loop {
            if let Ok(sys::channel::Incoming::Message { descriptors, .. }) = channel.receive() {
                return UnixStream::from(descriptors.into_iter().next().unwrap());
            }
            std::thread::yield_now();
        }
    }

    #[test]
    fn payload_is_forwarded_and_not_run_as_commands() {
        let (ours, theirs) = Channel::pair().unwrap();
        let shared = new_state();
        lock(&shared).worker = Some(WorkerEntry { pid: 7, since: Instant::now(), channel: ours });
        let (mut client, master_side) = UnixStream::pair().unwrap();
        client.write_all(b"@1 add map m <<\na b\nshow version\n\n").unwrap();
        client.shutdown(std::net::Shutdown::Write).unwrap();
        let session = std::thread::spawn(move || serve(&master_side, Level::Operator, &shared));
        let worker = accept_forwarded(&theirs);
        let received = io::read_to_string(&worker).unwrap();
        assert_eq!(received, "operator -;add map m <<\na b\nshow version\n\n");
        (&worker).write_all(b"done\n").unwrap();
        drop(worker);
        session.join().unwrap().unwrap();
        assert_eq!(io::read_to_string(client).unwrap(), "done\n");
    }

    #[test]
    fn ring_is_streamed_until_the_client_disconnects() {
        let (ours, theirs) = Channel::pair().unwrap();
        let shared = new_state();
        lock(&shared).worker = Some(WorkerEntry { pid: 7, since: Instant::now(), channel: ours });
        let (mut client, master_side) = UnixStream::pair().unwrap();
        client.write_all(b"@1 show events r -w\n").unwrap();
        let session = std::thread::spawn(move || serve(&master_side, Level::Admin, &shared));
        let worker = accept_forwarded(&theirs);
        let mut received = BufReader::new(&worker);
        assert_eq!(
            read_line(&mut received, MAX_LINE_BYTES, true).unwrap().as_deref(),
            Some("show events r -w")
        );
        for text in ["one\n", "two\n"] {
            (&worker).write_all(text.as_bytes()).unwrap();
            let mut copied = [0; 4];
            client.read_exact(&mut copied).unwrap();
            assert_eq!(copied, text.as_bytes());
        }
        client.shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(
            read_line(&mut received, MAX_LINE_BYTES, true).unwrap(),
            None,
            "the worker sees EOF"
        );
        (&worker).write_all(b"last\n").unwrap();
        drop(worker);
        session.join().unwrap().unwrap();
        assert_eq!(io::read_to_string(client).unwrap(), "last\n");
    }
}
