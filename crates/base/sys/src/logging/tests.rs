use std::os::unix::net::UnixDatagram;

use super::*;

struct Fixture {
    directory: tempfile::TempDir,
    paths: Paths,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let paths = Paths {
            journal: directory.path().join("journal"),
            syslog: directory.path().join("log"),
        };
        Self { directory, paths }
    }

    fn logger(&self, settings: Settings) -> Logger {
        Logger::open(settings, &self.paths).unwrap()
    }

    fn log(&self, logger: &Logger, level: Level, text: &str) {
        logger.log_to(
            &Record::builder().level(level).args(format_args!("{text}")).build(),
            &self.paths,
        );
    }
}

fn received(socket: &UnixDatagram) -> String {
    let mut buffer = [0; 4096];
    socket.set_nonblocking(true).unwrap();
    let length = socket.recv(&mut buffer).unwrap();
    String::from_utf8(buffer[..length].to_vec()).unwrap()
}

#[test]
fn syslog_lines_match_the_c_library() {
    let fixture = Fixture::new();
    let receiver = UnixDatagram::bind(&fixture.paths.syslog).unwrap();
    let logger = fixture.logger(Settings { facility: 17, ..Settings::syslog("Keepalived_vrrp") });
    fixture.log(&logger, Level::Info, "(A) Entering MASTER STATE");
    let line = received(&receiver);
    let (head, text) = line.split_once(" Keepalived_vrrp[").unwrap();
    // local1 is 17; info is 6.
    assert!(head.starts_with("<142>") && head.len() == "<142>Nov 21 12:01:20".len(), "{line}");
    assert_eq!(text, format!("{}]: (A) Entering MASTER STATE", std::process::id()));
    fixture.log(&logger, Level::Error, "one\ntwo");
    assert!(received(&receiver).ends_with("]: one"));
    assert!(received(&receiver).starts_with("<139>"));
}

#[test]
fn the_journal_gets_fields() {
    let fixture = Fixture::new();
    let receiver = UnixDatagram::bind(&fixture.paths.journal).unwrap();
    let logger = fixture.logger(Settings::syslog("Keepalived_vrrp"));
    let values = [("instance", "A"), ("new state", "MASTER"), ("1", "x")];
    logger.log_to(
        &Record::builder()
            .level(Level::Warn)
            .key_values(&values)
            .args(format_args!("text"))
            .build(),
        &fixture.paths,
    );
    let pid = std::process::id();
    assert_eq!(
        received(&receiver),
        format!(
            "MESSAGE=text\nPRIORITY=4\nSYSLOG_FACILITY=3\nSYSLOG_IDENTIFIER=Keepalived_vrrp\n\
             SYSLOG_PID={pid}\nINSTANCE=A\nNEW_STATE=MASTER\nF_1=x\n"
        )
    );
    fixture.log(&logger, Level::Debug, "one\ntwo");
    assert!(received(&receiver).starts_with("MESSAGE\n\x07\0\0\0\0\0\0\0one\ntwo\nPRIORITY=6\n"));
}

#[test]
fn full_or_missing_receiver_loses_lines_without_blocking() {
    let fixture = Fixture::new();
    let receiver = UnixDatagram::bind(&fixture.paths.syslog).unwrap();
    let logger = fixture.logger(Settings::syslog("test"));
    let long = "x".repeat(8_000);
    let mut sent = 0;
    while logger.lost.load(Ordering::Relaxed) == 0 {
        fixture.log(&logger, Level::Info, &long);
        sent += 1;
        assert!(sent < 10_000, "the receiver's queue has no limit");
    }
    fixture.log(&logger, Level::Info, "lost too");
    assert_eq!(logger.lost.load(Ordering::Relaxed), 2);
    drop(receiver);
    fixture.log(&logger, Level::Info, "lost because the receiver is gone");
    std::fs::remove_file(&fixture.paths.syslog).unwrap();
    let receiver = UnixDatagram::bind(&fixture.paths.syslog).unwrap();
    fixture.log(&logger, Level::Info, "here again");
    assert!(
        received(&receiver).ends_with(": 3 log line(s) lost: the log destination was too slow")
    );
    assert!(received(&receiver).ends_with(": here again"));
    assert_eq!(logger.lost.load(Ordering::Relaxed), 0);
}

#[test]
fn file_lines_have_keepalived_format() {
    let fixture = Fixture::new();
    let (path, moved) =
        (fixture.directory.path().join("k.log"), fixture.directory.path().join("k.1"));
    let settings = Settings {
        console: false,
        file: Some(path.clone()),
        flush: true,
        ..Settings::console("test")
    };
    let logger = fixture.logger(settings.clone());
    fixture.log(&logger, Level::Info, "first\nsecond \u{1b}[31m\r\0");
    let text = std::fs::read_to_string(&path).unwrap();
    let lines: Vec<_> = text.lines().collect();
    let stamp = "Sat Nov 21 12:01:20 2026".len();
    assert_eq!(lines.len(), 2, "{text}");
    assert_eq!(&lines[0][stamp..], ": first");
    assert_eq!(&lines[1][stamp..], ": second \\x1b[31m\\x0d\\x00");
    // A link is not followed.
    std::fs::rename(&path, &moved).unwrap();
    std::os::unix::fs::symlink(&moved, &path).unwrap();
    assert!(Logger::open(settings, &fixture.paths).is_err());
}

#[test]
fn absent_syslog_is_not_reported_as_loss_in_the_file() {
    let fixture = Fixture::new();
    let path = fixture.directory.path().join("k.log");
    let logger = fixture.logger(Settings { file: Some(path.clone()), ..Settings::syslog("test") });
    fixture.log(&logger, Level::Info, "first");
    fixture.log(&logger, Level::Info, "second");
    let text = std::fs::read_to_string(&path).unwrap();
    assert_eq!(text.lines().count(), 2, "{text}");
}

#[test]
fn write_to_full_pipe_does_not_block() {
    let (_reader, writer) = nix::unistd::pipe().unwrap();
    let mut written = 0;
    while write_now(&writer, &[b'x'; 1000]) {
        written += 1;
        assert!(written < 100_000, "the pipe has no limit");
    }
    assert!(written > 1);
}

#[test]
fn levels_follow_the_detail() {
    assert_eq!(priority(Level::Trace), 7);
    let logger = Logger::open(Settings::console("x"), &Paths::default()).unwrap();
    let is_enabled =
        |target, level| logger.enabled(&Metadata::builder().target(target).level(level).build());
    let enabled = |level| is_enabled("standfast_ipvs_checks::tls", level);
    let others = |level| is_enabled("rustls::client", level);
    set_detail(0);
    assert!(enabled(Level::Info) && !enabled(Level::Debug));
    set_detail(1);
    assert!(enabled(Level::Debug) && !enabled(Level::Trace));
    assert!(!others(Level::Error));
    set_detail(7);
    assert!(enabled(Level::Trace) && others(Level::Trace));
}
