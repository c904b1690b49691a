//! Reads PEM files, tolerating the formatting that editors and scripts leave.

use std::path::{Path, PathBuf};

use findings::files::ReadError;
use x509::pem::Unusable;

use crate::diagnostics::{Consistency, Finding, HaproxyLevel};
use crate::keyword::arguments::{Fault, bad};
use crate::keyword::context::Context;
use crate::syntax::lexer::Word;

/// The PEM text of a file that a line names.
pub(crate) fn named_file(
    context: &Context<'_>,
    word: &Word,
    path: &Path,
) -> Result<Vec<u8>, Fault> {
    let bytes = context.binary_file(word, &path.to_string_lossy())?;
    let refusal =
        |cause: Unusable| bad(word, format!("unable to load PEM: {}", cause.describe(path)));
    ::tls::pem::read(&bytes).map_err(refusal)
}

/// The PEM texts of files in a directory or next to a certificate. HAProxy starts without those
/// that it cannot use, so they are skipped with a warning.
pub(crate) fn found_files(
    context: &mut Context<'_>,
    word: &Word,
    paths: impl IntoIterator<Item = PathBuf>,
) -> Result<Vec<Vec<u8>>, Fault> {
    let mut found = Vec::new();
    for path in paths {
        let cause = match context.environment.read(&path).map(|bytes| ::tls::pem::read(&bytes)) {
            Ok(Ok(pem)) => {
                found.push(pem);
                continue;
            }
            Err(ReadError::Missing | ReadError::Directory) => continue,
            Err(error) => format!("'{}' cannot be read: {error}", path.display()),
            Ok(Err(cause @ Unusable::Format(_))) => cause.describe(&path),
            Ok(Err(cause)) => return Err(bad(word, cause.describe(&path))),
        };
        let finding = Finding::warning(Consistency::Certificate, format!("file skipped: {cause}"));
        context.findings.push(finding.class(HaproxyLevel::Notice).at(word.span, ""));
    }
    Ok(found)
}

/// The blocks whose label ends with `CERTIFICATE`, each through its END line if it has one.
fn certificate_blocks(pem: &str) -> impl Iterator<Item = &str> {
    const BEGIN: &str = "-----BEGIN ";
    const TAIL: &str = "CERTIFICATE-----";
    let starts = pem.match_indices(BEGIN).map(|(at, _)| at);
    starts.filter(|&at| at == 0 || pem[..at].ends_with(['\r', '\n'])).filter_map(|at| {
        let rest = pem[at + BEGIN.len()..].split(BEGIN).next()?;
        let (label, body) = rest.split_once(TAIL).filter(|(label, _)| !label.contains('-'))?;
        let length = body.find(TAIL).map_or(body.len(), |end| end + TAIL.len());
        Some(&pem[at..][..BEGIN.len() + label.len() + TAIL.len() + length])
    })
}

fn is_certificate(block: &str) -> bool {
    let read = x509::verify::certificates(block.as_bytes());
    read.is_ok_and(|all| all.iter().all(|der| x509::Certificate::parse(der).is_some()))
}

/// The first certificate of a file, if it is intact. The file may also contain keys.
pub(crate) fn first_certificate(pem: &str) -> Option<&str> {
    certificate_blocks(pem).next().filter(|block| is_certificate(block))
}

/// The whole file, or only its intact certificates if another part is unreadable.
pub(crate) fn readable_certificates(pem: &[u8]) -> String {
    let text = String::from_utf8_lossy(pem);
    if x509::verify::certificates(pem).is_ok() {
        return text.into_owned();
    }
    certificate_blocks(&text)
        .filter(|block| is_certificate(block))
        .flat_map(|it| [it, "\n"])
        .collect()
}

/// Whether the file has CA certificates but no trust anchor: none is self-signed or has trust settings.
pub(crate) fn lacks_root(pem: &[u8]) -> bool {
    let blocks = x509::blocks(pem, "CERTIFICATE");
    let all: Vec<_> = blocks.iter().filter_map(|der| x509::Certificate::parse(der)).collect();
    all.iter().any(x509::Certificate::may_sign)
        && all.iter().all(|it| it.issuer.canonical() != it.subject.canonical())
        && x509::blocks(pem, "TRUSTED CERTIFICATE").is_empty()
}

/// The readable blocks of a partly damaged file, if they include a certificate and a key.
pub(crate) fn without_damaged_blocks(pem: &[u8]) -> Option<String> {
    const BEGIN: &str = "\n-----BEGIN ";
    let text = format!("\n{}", String::from_utf8_lossy(pem));
    let (whole, damaged): (Vec<&str>, Vec<&str>) =
        text.split(BEGIN).skip(1).partition(|block| is_readable(block));
    // A damaged certificate remains an error: a reload must not replace a complete chain with a half-written one.
    if damaged.iter().any(|block| starts_certificate(block)) {
        return None;
    }
    let has = |label: &str| whole.iter().any(|block| block.contains(label));
    (!damaged.is_empty() && has("CERTIFICATE-----") && has("PRIVATE KEY-----"))
        .then(|| format!("{BEGIN}{}\n", whole.join(BEGIN)))
}

/// Whether the text after `-----BEGIN ` starts a non-empty certificate.
fn starts_certificate(block: &str) -> bool {
    let (first, rest) = block.split_once('\n').unwrap_or((block, ""));
    first.trim_end() == "CERTIFICATE-----" && !rest.trim_start().starts_with("-----END ")
}

/// Whether the text after `-----BEGIN ` is a label, base64 lines, and an END line with the same label.
fn is_readable(block: &str) -> bool {
    let Some((label, rest)) = block.split_once("-----") else { return false };
    let end = format!("-----END {label}-----");
    let Some((body, _)) = rest.split_once(end.as_str()) else { return false };
    let is_base64 =
        |it: char| it.is_ascii_alphanumeric() || it.is_whitespace() || "+/=".contains(it);
    body.trim_start_matches(' ').starts_with(['\r', '\n'])
        && !body.trim().is_empty()
        && body.chars().all(is_base64)
}
