//! Commands on ACME certificates: `acme renew`, `acme status`, `acme challenge_ready`.

use super::command::{Call, CommandResult};
use crate::acme::ManagedCertificates;

pub(super) fn renew(call: &mut Call<'_>) -> CommandResult {
    let name = call.word(0);
    if name.is_empty() {
        return Err("'acme renew' expects the name of a certificate\n".to_owned());
    }
    call.generation.process.extension::<ManagedCertificates>().renew(name).map(|()| String::new())
}

pub(super) fn status(call: &mut Call<'_>) -> CommandResult {
    Ok(call.generation.process.extension::<ManagedCertificates>().status(&call.generation.config))
}

pub(super) fn ready(call: &mut Call<'_>) -> CommandResult {
    let (name, word, domain) = (call.word(0), call.word(1), call.word(2));
    if word != "domain" || domain.is_empty() {
        return Err("'acme challenge_ready' expects <certfile> domain <domain>\n".to_owned());
    }
    match call.generation.process.extension::<ManagedCertificates>().ready(name, domain)? {
        0 => Ok("All challenges are ready, starting the validation.\n".to_owned()),
        left => Ok(format!("{left} remaining challenges to be ready\n")),
    }
}
