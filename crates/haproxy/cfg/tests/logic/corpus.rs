//! Compares verdicts on real files with those of HAProxy 2.6.12. Nothing may crash or hang, and a verdict may
//! differ only for a reason in docs/differences-haproxy.md.
//!
//! The files are not part of the repository: `STANDFAST_CONFIGS` is their directory.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use findings::files::ReadError;
use haproxy_cfg::{Environment, HaproxyLevel, Memory, Options, load};

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../../fuzz/src/haproxy_cfg.rs"]
mod fuzzed;
#[path = "../../../../../fuzz/src/over_seeds.rs"]
mod over_seeds;

/// A host on which every file, host name and user exists, like the one on which HAProxy's verdicts were recorded.
struct Machine(Memory);

const PEM: &str = "-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n\
                   -----BEGIN PRIVATE KEY-----\n-----END PRIVATE KEY-----\n";

impl Environment for Machine {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        let name = path.to_string_lossy();
        if let Ok(text) = self.0.read(path) {
            return Ok(text);
        }
        let text = match path.extension().and_then(|it| it.to_str()) {
            Some("http") => "HTTP/1.0 503 Service Unavailable\r\n\r\n",
            Some("conf") => "nameserver 198.51.100.53\n",
            Some("crt_list") => "/etc/site.pem\n",
            Some("map" | "lst" | "txt" | "csv" | "cidr") => "",
            _ if name.contains("list") => "",
            _ => PEM,
        };
        Ok(text.into())
    }
    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>> {
        path.extension().is_some_and(|it| it == "d").then(|| vec![path.join("site.pem")])
    }
    fn variable(&self, _: &str) -> Option<String> {
        None
    }
    fn user(&self, _: &str) -> Option<u32> {
        Some(1)
    }
    fn group(&self, _: &str) -> Option<u32> {
        Some(1)
    }
    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        // A placeholder such as `<host>` does not resolve.
        if host.contains('<') { Vec::new() } else { vec![IpAddr::from([198, 51, 100, 1])] }
    }
    fn host_name(&self) -> String {
        "vm".to_owned()
    }
}

/// The files whose verdict differs from HAProxy's, and why. docs/differences-haproxy.md explains the reasons.
const DIFFERENT: &[(&str, u8, &str)] = &[
    ("068.cfg", 0, "the cipher list PROFILE=SYSTEM"),
    ("069.cfg", 0, "the cipher list PROFILE=SYSTEM"),
    ("144.cfg", 0, "keywords of HAProxy 3.x"),
    ("156.cfg", 0, "keywords of HAProxy 3.x"),
    ("085.cfg", 0, "the cipher list PROFILE=SYSTEM"),
];

#[test]
#[ignore = "needs STANDFAST_CONFIGS"]
fn verdicts_agree_or_differ_for_a_reason() {
    let folder = testkit::corpus("haproxy");
    let table = std::fs::read_to_string(folder.join("verdicts.tsv")).expect("verdicts.tsv");
    let mut differences = Vec::new();
    for row in table.lines().skip(1) {
        let cells: Vec<&str> = row.split('\t').collect();
        let [file, raw, neutral, ended, class, alerts, ..] = cells[..] else { panic!("{row}") };
        let mut text = std::fs::read(folder.join(file)).expect("a file listed in verdicts.tsv");
        text.push(b'\n');
        let machine = Machine(Memory::new().with(file, text));
        let loaded = load(&[PathBuf::from(file)], &Options::default(), &machine);
        let own = loaded.verdict().exit_code();
        // Use HAProxy's last recorded verdict: the one with all files and hosts present, and a final newline.
        let theirs =
            [ended, neutral, raw].into_iter().find_map(|it| it.parse::<u8>().ok()).unwrap();
        let expected = DIFFERENT.iter().find(|(name, ..)| *name == file).map_or(theirs, |it| it.1);
        // Removed keywords that have a replacement still work in Standfast.
        let works = class == "removed-directive-only" && own == 0;
        if own != expected && !works {
            let messages = loaded.findings.iter().filter(|it| it.class == HaproxyLevel::Alert);
            let messages: Vec<&str> = messages.map(|it| it.message.as_str()).collect();
            differences.push(format!(
                "{file}: {own}, HAProxy {theirs} ({class})\n  Standfast: {}\n  HAProxy: {alerts}",
                messages.join(" | ")
            ));
        }
    }
    assert!(
        differences.is_empty(),
        "{} verdicts differ:\n{}",
        differences.len(),
        differences.join("\n")
    );
}

/// Runs the fuzz target `haproxy_cfg` over its seeds.
#[test]
fn the_fuzz_target_passes_on_its_seeds() {
    over_seeds::over_seeds("haproxy_cfg", 8, fuzzed::run);
}
