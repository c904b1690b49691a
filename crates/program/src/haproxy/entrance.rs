//! Parses `-S`, the address of the master's runtime API: the arguments of `stats socket`, separated by commas.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use findings::files::ReadError;
use haproxy_cfg::model::bind::{Bind, Endpoint};
use haproxy_cfg::{Environment, HaproxyLevel, Options, System};

/// The name under which the line is read.
const LINE: &str = "-S";

/// The running system, with one more file.
struct Line<'a>(String, &'a dyn Environment);

impl Environment for Line<'_> {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        if path == Path::new(LINE) { Ok(self.0.clone().into()) } else { self.1.read(path) }
    }
    fn folder(&self, path: &Path) -> Option<Vec<PathBuf>> {
        if path == Path::new(LINE) { None } else { self.1.folder(path) }
    }
    fn variable(&self, name: &str) -> Option<String> {
        self.1.variable(name)
    }
    fn user(&self, name: &str) -> Option<u32> {
        self.1.user(name)
    }
    fn group(&self, name: &str) -> Option<u32> {
        self.1.group(name)
    }
    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        self.1.addresses(host)
    }
    fn host_name(&self) -> String {
        self.1.host_name()
    }
}

/// An address with options, as in `/run/haproxy-master.sock,mode,600,level,operator`. Without options everything is
/// allowed, to us alone.
///
/// # Errors
/// What is wrong with it.
pub(super) fn read(text: &str, system: &dyn Environment) -> Result<Bind, String> {
    let words: Vec<_> =
        text.split(',').map(|word| format!("'{}'", word.replace('\'', "'\\''"))).collect();
    let (address, options) = words.split_first().ok_or("-S: no address")?;
    let line =
        format!("global\n stats socket {address} level admin mode 600 {}\n", options.join(" "));
    let loaded = haproxy_cfg::load(&[LINE.into()], &Options::default(), &Line(line, system));
    let wrong = loaded.findings.iter().find(|it| it.class == HaproxyLevel::Alert);
    if let Some(wrong) = wrong {
        return Err(format!("'-S {text}' : {}", wrong.message));
    }
    let bind = loaded.config.and_then(|mut config| config.global.api.pop());
    bind.ok_or_else(|| {
        format!("'-S {text}' : expected an address, optionally followed by bind options")
    })
}

/// The addresses that a program binds when it begins. In an upgrade our own sockets were closed by the `exec`: a file that
/// leads to one is that of a successor (`-sf`), which would be left without it.
pub(super) fn to_bind(addresses: &[String], is_upgrade: bool) -> Vec<String> {
    let is_bound =
        |it: &Endpoint| matches!(it, Endpoint::Unix(path) if proxy::listen::is_bound(path));
    let is_taken =
        |text: &str| read(text, &System).is_ok_and(|it| it.endpoints.iter().any(is_bound));
    addresses.iter().filter(|it| !(is_upgrade && is_taken(it))).cloned().collect()
}

#[cfg(test)]
mod tests {
    use haproxy_cfg::Memory;
    use haproxy_cfg::model::bind::Level;

    use super::*;

    #[test]
    fn an_address_with_options_is_read_as_a_stats_socket() {
        let system = Memory::new().with_user("adm", 4);
        let read = |text| read(text, &system);
        let it = read("/run/haproxy-master.sock,mode,660,group,adm").unwrap();
        assert_eq!(it.endpoints, [Endpoint::Unix("/run/haproxy-master.sock".into())]);
        assert_eq!((it.permissions, it.level), ((Some(0o660), None, Some(4)), Level::Admin));
        let it = read("ipv4@127.0.0.1:9999,level,user").unwrap();
        assert_eq!(it.endpoints, [Endpoint::Ip("127.0.0.1:9999".parse().unwrap())]);
        assert_eq!((it.permissions.0, it.level), (Some(0o600), Level::User));
        assert_eq!(read(":9999").unwrap().endpoints, read("*:9999").unwrap().endpoints);
        assert_eq!(read("fd@7").unwrap().endpoints, [Endpoint::Descriptor(7)]);
        for wrong in ["", "/run/x,mode", "/run/x,mode,rw", "/run/x,colour,red", "fd@x"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
