//! Starting real programs.

use std::fs::File;
use std::io::Read as _;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::thread;

use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, poll};
use nix::unistd::pipe2;
use standfast_sys as sys;
use sys::channel::{Channel, Incoming};
use sys::process::{Child, Command, Credentials, Group, Stdio, Step};

const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;
const SIGUSR1: i32 = 10;

/// The names of this program when a test runs itself in a new process.
const NEW_PROCESS: &str = "new-process";
const FAILING: &str = "failing";

fn shell(script: &str) -> Command {
    Command::new("/bin/sh").args(["-c", script])
}

fn pipe() -> (File, OwnedFd) {
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC).unwrap();
    (reader.into(), writer)
}

/// Runs it to its end and returns what it printed.
fn output(command: Command) -> String {
    let (mut reader, writer) = pipe();
    let mut child = {
        // The command holds our end of the pipe.
        let command = command.stdout(Stdio::Descriptor(writer));
        command.spawn().unwrap()
    };
    let mut text = String::new();
    reader.read_to_string(&mut text).unwrap();
    assert!(child.wait().unwrap().success(), "{text}");
    text
}

fn wait_readable(fd: impl std::os::fd::AsFd) {
    let mut fds = [PollFd::new(fd.as_fd(), PollFlags::POLLIN)];
    assert_eq!(poll(&mut fds, 10_000_u16).unwrap(), 1, "nothing within 10 s");
}

fn ended(child: &mut Child) -> ExitStatus {
    wait_readable(&*child);
    assert!(child.has_ended());
    child.try_wait().unwrap().unwrap()
}

#[test]
fn the_result_can_be_waited_for_by_descriptor() {
    let mut child = shell("exit 7").spawn().unwrap();
    assert_eq!(ended(&mut child).code(), Some(7));
    assert_eq!(child.wait().unwrap().code(), Some(7));
    // Signalling a reaped process is harmless.
    child.signal(SIGTERM).unwrap();
    child.signal_group(SIGTERM).unwrap();
}

#[test]
fn arguments_and_environment_arrive() {
    let command = shell("echo \"$0|$1|$2|${PATH+set}\"").args(["name", "a b", ""]);
    assert_eq!(output(command), "name|a b||set\n");
    let command = shell("echo \"${HOME-none}|${PATH+set}\"").env_remove("HOME");
    assert_eq!(output(command), "none|set\n");
}

#[test]
fn descriptors_and_signal_masks_do_not_leak_into_a_program() {
    // A descriptor without close-on-exec, as a careless library would leave it.
    let (reader, _writer) = nix::unistd::pipe().unwrap();
    let text = output(Command::new("/bin/ls").args(["/proc/self/fd"]));
    // The three standard descriptors, and the directory that `ls` reads.
    assert_eq!(text, "0\n1\n2\n3\n", "{}", reader.as_raw_fd());
    let blocked = sys::signals::Signals::block(&[sys::signals::Signal::Terminate]).unwrap();
    let text = output(Command::new("/bin/grep").args(["-E", "^Sig(Blk|Ign)", "/proc/self/status"]));
    assert_eq!(text, "SigBlk:\t0000000000000000\nSigIgn:\t0000000000000000\n");
    drop(blocked);
}

#[test]
fn swapped_descriptors_get_their_requested_numbers() {
    let (one, other) =
        (sys::memfd::sealed("a", b"A").unwrap(), sys::memfd::sealed("b", b"B").unwrap());
    let (a, b): (OwnedFd, OwnedFd) = (one.into(), other.into());
    // Each gets the number of the other.
    let (a_number, b_number) = (a.as_raw_fd(), b.as_raw_fd());
    let script = format!(
        "cat /proc/self/fd/{a_number} /proc/self/fd/{b_number}; set -- /proc/$$/fd/*; echo $#"
    );
    let text = output(shell(&script).descriptor(a, b_number).descriptor(b, a_number));
    // The three standard descriptors, our two, and the directory that the shell reads.
    assert_eq!(text, "BA6\n");
}

#[test]
fn wrong_numbers_are_refused() {
    let file = || OwnedFd::from(sys::memfd::create("x").unwrap());
    let error = shell("").descriptor(file(), 2).spawn().unwrap_err();
    assert_eq!(error.step, Step::Prepare);
    let error = shell("").descriptor(file(), 7).descriptor(file(), 7).spawn().unwrap_err();
    assert_eq!(error.step, Step::Prepare);
    assert_eq!(shell("\0").spawn().unwrap_err().step, Step::Prepare);
}

#[test]
fn missing_program_reports_an_execute_error() {
    let error = Command::new("/nonexistent").spawn().unwrap_err();
    assert_eq!((error.step, error.source.kind()), (Step::Execute, std::io::ErrorKind::NotFound));
    assert_eq!(
        error.to_string(),
        "cannot execute the file: No such file or directory (os error 2)"
    );
}

#[test]
fn a_file_without_interpreter_line_needs_the_shell() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("script");
    testkit::write_script(&path, "echo \"got $1\"\n");
    let error = Command::new(&path).spawn().unwrap_err();
    assert_eq!((error.step, error.source.raw_os_error()), (Step::Execute, Some(8)));
    assert_eq!(output(Command::new(&path).args(["it"]).shell_fallback()), "got it\n");
}

/// A script that holds a lease on a file, so that executing the file blocks as on a hung file system. It retries while
/// a process that another test has just created holds the file open for writing.
const HOLDER: &str = "$| = 1; $SIG{IO} = 'IGNORE'; open(my $file, '<', $ARGV[0]) or die; \
                      until (fcntl($file, 1024, 1)) { die $! if ++$tries > 1000; select(undef, undef, undef, 0.01) } \
                      print \"held\\n\"; sleep 60";

#[test]
fn hanging_file_blocks_only_its_own_process() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("script");
    testkit::write_script(&path, "#!/bin/sh\nexit 7\n");
    let (mut reader, writer) = pipe();
    let mut holder = Command::new("/usr/bin/perl")
        .args(["-e", HOLDER, path.to_str().unwrap()])
        .stdout(Stdio::Descriptor(writer))
        .spawn()
        .unwrap();
    reader.read_exact(&mut [0; 5]).unwrap();
    let mut later = Command::new(&path).spawn_nonblocking().unwrap();
    let mut ends = Command::new(&path).spawn_nonblocking().unwrap();
    assert_eq!(ended(&mut shell("exit 3").spawn_nonblocking().unwrap()).code(), Some(3));
    match Command::new("/nonexistent").spawn_nonblocking() {
        Err(error) => assert_eq!(error.step, Step::Execute),
        // The timeout expired before `execve` failed.
        Ok(mut child) => assert_eq!(ended(&mut child).code(), Some(127)),
    }
    assert!(!later.has_ended() && !ends.has_ended());
    ends.signal_group(SIGTERM).unwrap();
    assert_eq!(ended(&mut ends).signal(), Some(SIGTERM));
    holder.signal(SIGKILL).unwrap();
    assert_eq!(ended(&mut holder).signal(), Some(SIGKILL));
    assert_eq!(ended(&mut later).code(), Some(7));
}

#[test]
fn a_group_is_ended_as_a_whole() {
    let (mut reader, writer) = pipe();
    let mut child =
        shell("sleep 1000 & echo ready; wait").stdout(Stdio::Descriptor(writer)).spawn().unwrap();
    let mut line = [0; 6];
    reader.read_exact(&mut line).unwrap();
    assert_eq!(child.try_wait().unwrap(), None);
    child.signal_group(SIGKILL).unwrap();
    assert_eq!(ended(&mut child).signal(), Some(SIGKILL));
    // The pipe ends when the grandchild is gone too.
    let mut rest = Vec::new();
    reader.read_to_end(&mut rest).unwrap();
}

#[test]
fn a_program_ends_with_the_thread_that_started_it() {
    let sleeper = || Command::new("/bin/sleep").args(["1000"]).die_with_parent(SIGUSR1);
    for start in [|it: Command| it.spawn(), |it: Command| it.spawn_nonblocking()] {
        let starter = thread::spawn(move || start(sleeper()).unwrap());
        let mut child = starter.join().unwrap();
        assert_eq!(ended(&mut child).signal(), Some(SIGUSR1));
    }
}

#[test]
fn program_with_blocked_signals_is_ended_only_by_sigkill() {
    for (blocks_all, last) in [(false, SIGTERM), (true, SIGKILL)] {
        let sleeper = Command::new("/bin/sleep").args(["1000"]);
        let mut child =
            if blocks_all { sleeper.block_all_signals() } else { sleeper }.spawn().unwrap();
        for signal in [SIGTERM, SIGKILL] {
            // The first may have ended it.
            let _ = child.signal(signal);
        }
        assert_eq!(ended(&mut child).signal(), Some(last));
    }
}

#[test]
fn a_program_leads_a_group_unless_it_joins_ours() {
    let ids = "read -r pid comm state ppid group rest < /proc/self/stat; \
               [ $pid = $group ] && echo leads; true";
    assert_eq!(output(shell(ids).group(Group::Inherit)), "");
    assert_eq!(output(shell(ids)), "leads\n");
}

#[test]
fn program_runs_as_another_user() {
    let credentials = Credentials { uid: 65534, gid: 65534, groups: vec![65533] };
    let command = shell("id -u; id -g; id -G").run_as(credentials);
    if nix::unistd::geteuid().is_root() {
        assert_eq!(output(command), "65534\n65534\n65534 65533\n");
    } else {
        assert_eq!(command.spawn().unwrap_err().step, Step::Groups);
    }
}

#[test]
fn our_own_program_can_be_started_under_a_name() {
    let text = output(Command::itself().name("other-name").args(["--list"]));
    assert!(text.contains("our_own_program_can_be_started_under_a_name: test"));
}

#[test]
fn many_threads_start_programs_at_once() {
    let threads: Vec<_> = (0..8)
        .map(|number| {
            thread::spawn(move || {
                for _ in 0..20 {
                    let mut child = shell(&format!("exit {number}")).spawn().unwrap();
                    assert_eq!(child.wait().unwrap().code(), Some(number));
                }
            })
        })
        .collect();
    for thread in threads {
        thread.join().unwrap();
    }
}

/// Runs one test of this file in a new process ([`Command::itself`]). The test recognises that process by `name`.
fn in_new_process(name: &str, test: &str) -> Command {
    Command::itself().name(name).args(["--exact", test, "--nocapture"])
}

fn is_named(name: &str) -> bool {
    std::env::args().next().is_some_and(|own| own == name)
}

#[test]
fn a_role_finds_its_descriptors() {
    const TEST: &str = "process::a_role_finds_its_descriptors";
    if is_named(NEW_PROCESS) {
        let file = File::from(sys::inherited::take(5).unwrap());
        let channel = Channel::from_fd(sys::inherited::take(3).unwrap()).unwrap();
        assert!(sys::inherited::take(4).is_err());
        channel.send(&sys::memfd::read_all(&file, 100).unwrap(), &[]).unwrap();
        return;
    }
    let (here, there) = Channel::pair().unwrap();
    let file = sys::memfd::sealed("launch", b"contents").unwrap();
    let mut child = in_new_process(NEW_PROCESS, TEST)
        .descriptor(there.into(), 3)
        .descriptor(file.into(), 5)
        .stderr(Stdio::Inherit)
        .spawn()
        .unwrap();
    assert!(child.wait().unwrap().success());
    let Incoming::Message { bytes, .. } = here.receive().unwrap() else { panic!("no message") };
    assert_eq!(bytes, b"contents");
}

#[test]
fn foreground_exits_with_the_status_that_the_daemon_reports() {
    const TEST: &str = "process::foreground_exits_with_the_status_that_the_daemon_reports";
    if is_named(NEW_PROCESS) || is_named(FAILING) {
        let starting = sys::daemon::daemonize().unwrap();
        // This is the daemon. It prints a line, then detaches from the terminal.
        println!("session {}", nix::unistd::getsid(None).unwrap() != nix::unistd::getpid());
        if is_named(FAILING) {
            starting.failed(6).unwrap();
        } else {
            starting.ready().unwrap();
        }
        println!("this goes nowhere");
        std::process::exit(0);
    }
    let (mut reader, writer) = pipe();
    let mut child =
        in_new_process(NEW_PROCESS, TEST).stdout(Stdio::Descriptor(writer)).spawn().unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
    let mut text = String::new();
    reader.read_to_string(&mut text).unwrap();
    assert!(text.contains("session true") && !text.contains("nowhere"), "{text}");
    let mut child = in_new_process(FAILING, TEST).spawn().unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(6));
}

#[test]
fn foreground_waits_until_a_failing_daemon_has_exited() {
    const TEST: &str = "process::foreground_waits_until_a_failing_daemon_has_exited";
    if is_named(FAILING) {
        drop(sys::daemon::daemonize().unwrap());
        // As on a busy machine.
        std::thread::sleep(std::time::Duration::from_millis(200));
        println!("the reason");
        std::process::exit(1);
    }
    let printed = tempfile::NamedTempFile::new().unwrap();
    let out = Stdio::Descriptor(printed.reopen().unwrap().into());
    let mut child = in_new_process(FAILING, TEST).stdout(out).spawn().unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(1));
    assert!(std::fs::read_to_string(printed.path()).unwrap().contains("the reason"));
}

#[test]
fn limits_and_scheduling_are_restored_for_programs() {
    const TEST: &str = "process::limits_and_scheduling_are_restored_for_programs";
    if is_named(NEW_PROCESS) {
        // These settings are process-wide, and no other test runs in this process.
        let is_oom_protected = std::fs::write("/proc/self/oom_score_adj", "-5").is_ok();
        sys::limits::remember();
        let score = || shell("cat /proc/self/oom_score_adj");
        assert!(!is_oom_protected || output(score()) == "-5\n");
        assert!(!is_oom_protected || output(score().without_oom_protection()) == "0\n");
        let report = "ulimit -n; ulimit -c; nice; taskset -p $$ | sed 's/.*: //'; \
                      ulimit -Hn";
        let before = output(shell(report));
        // Programs also inherit an affinity that was set externally.
        let (thread, first) = (nix::unistd::gettid(), sys::sched::affinity().unwrap()[0]);
        output(shell(&format!("taskset -pc {first} {thread}")));
        assert_eq!(output(shell("taskset -pc $$ | sed 's/.*: //'")), format!("{first}\n"));
        let soft = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE);
        sys::limits::raise_descriptors(soft.unwrap().0 + 1).unwrap();
        sys::limits::allow_core_dumps().unwrap();
        sys::sched::set_affinity(&sys::sched::affinity().unwrap()[..1]).unwrap();
        assert_eq!(output(shell(report)), before);
        return;
    }
    let mut child = in_new_process(NEW_PROCESS, TEST).stderr(Stdio::Inherit).spawn().unwrap();
    assert!(child.wait().unwrap().success());
}

/// The path is also right through a symbolic link, after a rename, from another directory, and after an exec.
#[test]
fn installed_path_is_the_invoked_path() {
    const TEST: &str = "process::installed_path_is_the_invoked_path";
    let own = || std::env::args().next().is_some_and(|name| name.ends_with("called"));
    if own() {
        sys::process::remember_program();
        let called = sys::process::installed().unwrap();
        assert_eq!(called.file_name().unwrap(), "called", "{called:?}");
        if sys::process::predecessor("message").is_some() {
            return;
        }
        assert!(!sys::process::is_outdated());
        std::env::set_current_dir("/").unwrap();
        let file = called.with_file_name("program");
        let old = called.with_file_name("program.old");
        std::fs::rename(&file, &old).unwrap();
        assert!(sys::process::installed().is_err());
        std::fs::copy(&old, &file).unwrap();
        assert!(sys::process::is_outdated());
        assert_eq!(sys::process::installed().unwrap(), called);
        let message = sys::memfd::sealed("message", b"").unwrap();
        let again = Command::new(&called).name("called").args(["--exact", TEST]);
        panic!("{}", sys::process::replace(&again, std::os::fd::AsFd::as_fd(&message), &[]));
    }
    let directory = tempfile::tempdir().unwrap();
    // Copy it in another process: otherwise a child of a concurrent test could inherit the copy's write descriptor, and
    // a file that is open for writing cannot be executed.
    let own_file = std::env::current_exe().unwrap();
    let copy = format!("cp {} {}/program", own_file.display(), directory.path().display());
    output(shell(&copy));
    std::os::unix::fs::symlink("program", directory.path().join("called")).unwrap();
    for call in ["./called", "PATH=.:$PATH; called"] {
        let script = format!("cd {} && {call} --exact {TEST}", directory.path().display());
        let printed = output(shell(&script));
        assert!(printed.contains("1 passed"), "{printed}");
    }
}
