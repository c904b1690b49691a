//! Variables of the whole process: `get var`, `set var`.

use std::path::PathBuf;

use haproxy_cfg::{HaproxyLevel, Memory, Options};
use proxy_io::lock::lock;
use sample::value::{Type, Value};
use sample::variables::{Name, Scope};

use super::command::{Call, CommandResult};

/// `get var`
pub(super) fn get(call: &mut Call<'_>) -> CommandResult {
    let full = call.word(0);
    if full.is_empty() {
        return Err("Missing process-wide variable identifier.\n".to_owned());
    }
    let variables = lock(&call.generation.variables);
    let name =
        full.strip_prefix("proc.").map(|name| Name { scope: Scope::Process, name: name.into() });
    let Some(value) = name.and_then(|name| variables.get(&name).cloned()) else {
        return Err("Variable not found.\n".to_owned());
    };
    let kind = match (value.kind(), &value) {
        (Type::Bool, _) => "bool",
        (Type::Int, _) => "sint",
        (Type::Address, Value::Address(std::net::IpAddr::V6(_))) => "ipv6",
        (Type::Address, _) => "ipv4",
        (Type::Text, _) => "str",
        (Type::Binary, _) => "bin",
        (Type::Method, _) => "meth",
    };
    let text = match &value {
        Value::Bool(it) => u8::from(*it).to_string(),
        Value::Int(it) => it.to_string(),
        Value::Address(it) => it.to_string(),
        Value::Text(it) | Value::Binary(it) | Value::Method(it) => it
            .iter()
            .map(|byte| if (b' '..=b'~').contains(byte) { char::from(*byte) } else { '.' })
            .collect(),
    };
    let response = format!("{full}: type={kind} value=<{text}>\n");
    let version = call.generation.config.global.version;
    call.session.omit_blank_line = !version.has(haproxy_cfg::Change::BlankAfterVariable);
    Ok(response)
}

/// `set var`: what `set-var` and `set-var-fmt` of `global` do.
pub(super) fn set(call: &mut Call<'_>) -> CommandResult {
    let (keyword, rest) = match call.words {
        [] => return Err("Missing process-wide variable identifier.\n".to_owned()),
        [_, kind, rest @ ..] if kind == "fmt" => ("set-var-fmt", rest),
        [_, kind, rest @ ..] if kind == "expr" => ("set-var", rest),
        [_, rest @ ..] => ("set-var", rest),
    };
    let name = call.word(0);
    if !name.starts_with("proc.") {
        return Err(format!(
            "'set var': cannot set variable '{name}', only scope 'proc' is permitted here.\n"
        ));
    }
    if rest.is_empty() {
        return Err("Missing either 'expr', 'fmt' or expression.\n".to_owned());
    }
    let quote = |text: &str| format!("'{}'", text.replace('\'', "'\\''"));
    let text = format!("global\n    {keyword} {} {}\n", quote(name), quote(&rest.join(" ")));
    let path = PathBuf::from("runtime API");
    let here = Memory::new().with(&path, text);
    let loaded = haproxy_cfg::load(&[path], &Options::default(), &here);
    let errors = loaded.findings.iter().filter(|finding| finding.class == HaproxyLevel::Alert);
    let errors: String = errors.map(|finding| format!("{}\n", finding.message)).collect();
    match loaded.config {
        Some(config) if errors.is_empty() => {
            call.generation.set_variables(&config.global.variables);
            Ok(String::new())
        }
        _ => Err(errors),
    }
}
