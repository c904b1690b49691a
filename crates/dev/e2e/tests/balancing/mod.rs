//! Load balancing: the same configurations, the same clients and the same failures, with Debian's
//! Keepalived and with Standfast, on a kernel that has IPVS.
//!
//! The program runs itself again in a virtual machine (`tools/vm`), or on this machine when its
//! kernel has IPVS and we are root; the inner run executes the scenarios and the outer one checks them.
//! A scenario's notes must equal Keepalived's notes, which are recorded in `expected/`.
//! `cargo test --test product -- balancing checks::` runs one family.
//!
//! | variable | effect |
//! |---|---|
//! | `STANDFAST_COMPARE=1` | runs Keepalived and compares it with `expected/` |
//! | `STANDFAST_COMPARE=record` | runs Keepalived and rewrites `expected/` |
//! | `STANDFAST_CONFIGS` | a directory of further configurations, whose tables are compared with a running Keepalived's |
//! | `STANDFAST_NOTES=1` | prints the inner run's output, with the notes and duration of each scenario |
//! | `STANDFAST_VM=always` | uses the virtual machine although this kernel has IPVS |

mod adopt;
mod cases;
mod checks;
mod drain;
mod expected;
mod harness;
mod marks;
mod reload;
mod server;
mod snmp;
mod soak;
mod stop;
mod strangers;
mod syncd;
mod table;
mod traffic;
mod transitions;
mod vrf;

use std::process::{Command, ExitCode};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use e2e::Outcome;
use lab::heartbeat;
use lab::journal::Journal;
use lab::subject::{Mode, Subject};
use lab::vm::{self, Size};
use libtest_mimic::{Arguments, Failed, Trial};
use serde_json::json;

use self::harness::Harness;

/// The virtual machine is small because the scenarios mostly wait.
const SIZE: Size = Size { memory: 2048, processors: 2, limit: Duration::from_secs(1800) };

/// How many scenarios run concurrently.
const THREADS: usize = 12;

/// How long the outer run waits for one result. It exceeds the machine's time limit.
const RESULT_TIMEOUT: Duration = Duration::from_secs(1900);

/// If this variable is set, the notes are printed.
const NOTES: &str = "STANDFAST_NOTES";

/// The prefix of a result line in the inner run's output.
const RESULT: &str = "@result ";

/// A test, and what its notes are compared with.
pub(crate) struct Scenario {
    name: String,
    body: Box<dyn Fn(&mut Harness) + Send + Sync>,
    reference: Reference,
}

/// What the notes of a scenario ([`Harness::note`]) are compared with.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reference {
    /// Keepalived's notes in `expected/`.
    Recorded,
    /// The notes of Keepalived, which runs the scenario first.
    Live,
    /// Nothing: Keepalived lacks the feature, or has a bug in it.
    None,
}

impl Scenario {
    /// A scenario for both programs, whose notes must match the recorded ones.
    pub(crate) fn new(
        name: impl Into<String>,
        body: impl Fn(&mut Harness) + Send + Sync + 'static,
    ) -> Self {
        Self { name: name.into(), body: Box::new(body), reference: Reference::Recorded }
    }

    /// Runs the scenario only with Standfast.
    pub(crate) fn standfast_only(self) -> Self {
        Self { reference: Reference::None, ..self }
    }

    /// For a scenario from outside the repository, which has no recorded notes.
    pub(crate) fn unrecorded(self) -> Self {
        Self { reference: Reference::Live, ..self }
    }
}

/// The scenarios of this [`Mode`], named with their families. The longest come first.
fn scenarios() -> Vec<Scenario> {
    let families = [
        ("soak", soak::scenarios()),
        ("snmp", snmp::scenarios()),
        ("checks", checks::scenarios()),
        ("strangers", strangers::scenarios()),
        ("transitions", transitions::scenarios()),
        ("stop", stop::scenarios()),
        ("marks", marks::scenarios()),
        ("drain", drain::scenarios()),
        ("reload", reload::scenarios()),
        ("adopt", adopt::scenarios()),
        ("traffic", traffic::scenarios()),
        ("syncd", syncd::scenarios()),
        ("vrf", vrf::scenarios()),
        ("table", table::scenarios()),
    ];
    let is_default = Mode::current() == Mode::Standfast;
    let named = families.into_iter().flat_map(|(family, list)| {
        list.into_iter().map(move |it| Scenario { name: format!("{family}::{}", it.name), ..it })
    });
    named.filter(|it| is_default || it.reference == Reference::Recorded).collect()
}

pub(crate) fn main() -> ExitCode {
    let run = if vm::inside() { inner } else { outer };
    run(e2e::arguments()).unwrap_or_else(|error| {
        eprintln!("balancing: {error}");
        ExitCode::FAILURE
    })
}

/// Runs each scenario as a test that waits for its result from the inner run.
fn outer(mut arguments: Arguments) -> Outcome<ExitCode> {
    // A missing program fails before the machine is booted.
    e2e::daemon()?;
    arguments.test_threads = Some(1);
    let run = Arc::new(OnceLock::new());
    let trials = scenarios().into_iter().map(|Scenario { name, reference, .. }| {
        let run = Arc::clone(&run);
        Trial::test(name.clone(), move || {
            let notes = await_result(run.get_or_init(start), &name)?;
            match (reference, Mode::current()) {
                (Reference::Recorded, Mode::Record) => Ok(expected::record(&name, &notes)?),
                (Reference::Recorded, _) => Ok(expected::check(&name, &notes)?),
                (Reference::Live | Reference::None, _) => Ok(()),
            }
        })
    });
    Ok(libtest_mimic::run(&arguments, trials.collect()).exit_code())
}

/// A message from the inner run.
#[derive(Clone)]
enum Message {
    /// The notes of a scenario, or why it failed.
    Result {
        name: String,
        notes: Result<String, String>,
    },
    Ended(String),
}

/// Starts the inner run with the arguments of this one.
fn start() -> Journal<Message> {
    let results = Journal::default();
    let sender = results.clone();
    thread::spawn(move || {
        let args: Vec<String> = std::env::args().skip(1).collect();
        let mut last = Vec::new();
        let size = Size { limit: SIZE.limit + soak::duration(), ..SIZE };
        let status = vm::rerun(size, &args, |line| {
            if std::env::var_os(NOTES).is_some() {
                eprintln!("{line}");
            }
            // The result may follow the runner's unfinished line about another scenario.
            let Some(result) = line.split_once(RESULT).and_then(|(_, rest)| read(rest)) else {
                last.push(line.to_owned());
                let surplus = last.len().saturating_sub(80);
                last.drain(..surplus);
                return;
            };
            sender.push(result);
        });
        let end = match status {
            Ok(status) => format!("the machine ended with {status}"),
            Err(error) => error.to_string(),
        };
        sender.push(Message::Ended(format!("{end}; its last output:\n{}", last.join("\n"))));
    });
    results
}

fn read(text: &str) -> Option<Message> {
    let value: serde_json::Value = serde_json::from_str(text).ok()?;
    let field = |name: &str| value[name].as_str().map(str::to_owned);
    let notes = field("notes").map(Ok).or_else(|| field("failure").map(Err))?;
    Some(Message::Result { name: field("name")?, notes })
}

fn await_result(results: &Journal<Message>, wanted: &str) -> Result<String, String> {
    let result = results.wait(RESULT_TIMEOUT + soak::duration(), |all| {
        all.iter().find_map(|message| match message {
            Message::Result { name, notes } if name == wanted => Some(notes.clone()),
            Message::Ended(how) => Some(Err(how.clone())),
            Message::Result { .. } => None,
        })
    });
    result.unwrap_or_else(|| Err("no result".to_owned()))
}

/// Runs the scenarios and prints a line for each result.
fn inner(mut arguments: Arguments) -> Outcome<ExitCode> {
    e2e::enter()?;
    // Load the modules before a scenario has to wait for them. A missing module makes its scenarios fail.
    let _ = Command::new("modprobe").arg("-qa").args(MODULES).status();
    arguments.test_threads = Some(THREADS);
    let subject = e2e::daemon()?;
    let trials = scenarios().into_iter().map(|scenario| {
        let subject = subject.clone();
        Trial::test(scenario.name.clone(), move || {
            let start = Instant::now();
            let result = notes(&scenario, &subject).map_err(|error| {
                format!("{error}\n(the machine stalled for {:.1?})", heartbeat::stalled(start))
            });
            let line = json!({
                "name": scenario.name,
                "seconds": start.elapsed().as_secs(),
                "notes": result.as_ref().ok(),
                "failure": result.as_ref().err(),
            });
            println!("{RESULT}{line}");
            // The line above has the reason.
            result.map(drop).map_err(|_| Failed::without_message())
        })
    });
    Ok(libtest_mimic::run(&arguments, trials.collect()).exit_code())
}

const MODULES: &[&str] = &[
    "veth",
    "bridge",
    "ipip",
    "ip_gre",
    "fou",
    "macvlan",
    "vrf",
    "nf_tables",
    "ip_vs",
    "ip_vs_rr",
    "ip_vs_wrr",
    "ip_vs_lc",
    "ip_vs_wlc",
    "ip_vs_lblc",
    "ip_vs_lblcr",
    "ip_vs_sh",
    "ip_vs_mh",
    "ip_vs_dh",
    "ip_vs_fo",
    "ip_vs_ovf",
    "ip_vs_sed",
    "ip_vs_nq",
    "ip_vs_twos",
    "ip_vs_pe_sip",
];

/// Runs the scenario and returns its notes.
fn notes(scenario: &Scenario, subject: &Subject) -> Outcome<String> {
    match scenario.reference {
        Reference::Recorded if Mode::current() != Mode::Record => {
            run_scenario(scenario, subject, Some(&expected::read(&scenario.name)?))
        }
        Reference::Recorded => run_scenario(scenario, subject, None),
        Reference::Live => {
            let theirs = run_scenario(scenario, &e2e::keepalived()?, None)?;
            let ours = run_scenario(scenario, subject, Some(&theirs))?;
            expected::compare(&theirs, &ours)?;
            Ok(ours)
        }
        Reference::None => run_scenario(scenario, subject, Some("")),
    }
}

fn run_scenario(scenario: &Scenario, subject: &Subject, expected: Option<&str>) -> Outcome<String> {
    let mut harness = Harness::new(subject, expected);
    e2e::catch(|| (scenario.body)(&mut harness))
        .map_err(|message| format!("({subject}) {message}\n{}", harness.diagnostics()))?;
    Ok(harness.into_notes())
}
