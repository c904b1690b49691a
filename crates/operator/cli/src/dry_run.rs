//! `standfast try`: shows how a haproxy.cfg would handle a request, and compares that with the expected result.
//!
//! | task | module |
//! |---|---|
//! | building the request and selecting the frontend | `request` |
//! | the result as text and JSON | `report` |
//! | test case files | `cases` |

mod cases;
mod report;
mod request;

use std::path::PathBuf;

use findings::render::{self, Style};
use findings::source::SourceMap;
use haproxy_cfg::{Environment, HaproxyLevel};
use inspect::configuration::{CheckEnvironment, Texts};
use inspect::{services, terminal};
use proxy_admin::trial::DryRun;

use self::report::Report;
use crate::arguments::standfast::{Client, TryOptions};

/// Exit status: a result differs from the expected one.
const DIFFERS: u8 = 1;
/// Exit status: the configuration or the request is invalid.
const INVALID: u8 = 2;

/// A configuration and its text.
struct Subject {
    trial: DryRun,
    sources: SourceMap,
}

/// `standfast try`.
pub(crate) fn run(options: TryOptions) -> u8 {
    match try_requests(options) {
        Ok(status) => status,
        Err(error) => {
            terminal::print_error(&error);
            INVALID
        }
    }
}

fn try_requests(options: TryOptions) -> Result<u8, String> {
    let TryOptions { words, mut files, client, cases, all, json } = options;
    if json {
        process::output::reserve();
    }
    // The configuration comes first, then the request: an upper-case method, and a URL.
    let is_url = |word: &String| word.contains("://");
    let is_method = |word: &String| word.bytes().all(|byte| byte.is_ascii_uppercase());
    let mut request = words.len();
    if words.last().is_some_and(is_url) {
        request -= 1;
        request -= usize::from(request > 0 && is_method(&words[request - 1]));
    }
    let (configuration, request) = words.split_at(request);
    files.extend(configuration.iter().map(PathBuf::from));
    if files.is_empty() {
        files = services::proxy();
    }
    if request.is_empty() && cases.is_none() {
        return Err(
            "no request given. Example: standfast try haproxy.cfg GET https://www.example.com/\n\
                    (or a file of requests: --cases FILE)"
                .to_owned(),
        );
    }
    let subject =
        Subject::read(&files, &CheckEnvironment { texts: &Texts::default(), elsewhere: false })?;
    let mut status = 0;
    if !request.is_empty() {
        let report = subject.evaluate(request, &client)?;
        process::output::print(&if json { report.json() } else { report.text(all) });
    }
    if let Some(path) = cases {
        let outcome = cases::run(&subject, &path, &client)?;
        process::output::print(&if json { outcome.json() } else { outcome.text() });
        if outcome.differs() {
            status = DIFFERS;
        }
    }
    Ok(status)
}

impl Subject {
    fn read(files: &[PathBuf], environment: &dyn Environment) -> Result<Self, String> {
        let options = haproxy_cfg::Options { ignore_unresolved: true, ..Default::default() };
        let loaded = haproxy_cfg::load(files, &options, environment);
        let Some(config) = loaded.config else {
            let style = Style { colour: terminal::colours(&std::io::stderr()), ..Style::default() };
            let alerts =
                loaded.findings.iter().filter(|finding| finding.class == HaproxyLevel::Alert);
            let texts: Vec<_> =
                alerts.map(|finding| render::text(finding, &loaded.sources, style)).collect();
            return Err(
                texts.join("\n\n") + "\n\nthe configuration has errors: no request was tried"
            );
        };
        Ok(Self { trial: DryRun::new(config), sources: loaded.sources })
    }

    fn evaluate(&self, request: &[String], client: &Client) -> Result<Report, String> {
        let input = request::build(self.trial.config(), request, client)?;
        let result = self
            .trial
            .run(proxy_admin::new_process(), &input)
            .map_err(|error| error.to_string())?;
        Ok(Report::new(self, request, &input, result))
    }
}
