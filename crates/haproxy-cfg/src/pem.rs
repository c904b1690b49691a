//! The text of PEM files, as editors and scripts leave it.

/// The first certificate of a file, if it is whole. Keys may lie beside it.
pub(crate) fn first_certificate(pem: &str) -> Option<&str> {
    const END: &str = "-----END CERTIFICATE-----";
    let rest = &pem[pem.find("-----BEGIN CERTIFICATE-----")?..];
    let first = &rest[..rest.find(END)? + END.len()];
    x509::Certificate::parse(&x509::from_pem(first.as_bytes())?).map(|_| first)
}

/// There are authorities, and no chain can end with any: none is self-signed or has marks of trust.
pub(crate) fn lacks_root(pem: &[u8]) -> bool {
    let blocks = x509::blocks(pem, "CERTIFICATE");
    let all: Vec<_> = blocks.iter().filter_map(|der| x509::Certificate::parse(der)).collect();
    all.iter().any(x509::Certificate::may_sign)
        && all.iter().all(|it| it.issuer.plain() != it.subject.plain())
        && x509::blocks(pem, "TRUSTED CERTIFICATE").is_empty()
}

/// The readable blocks of a file that has others too, if a certificate and a key are among them.
pub(crate) fn without_damage(pem: &[u8]) -> Option<String> {
    const BEGIN: &str = "\n-----BEGIN ";
    let text = format!("\n{}", String::from_utf8_lossy(pem));
    let (whole, damaged): (Vec<&str>, Vec<&str>) =
        text.split(BEGIN).skip(1).partition(|block| is_readable(block));
    // That stays an error: a reload must not replace a whole chain by one that is half written.
    if damaged.iter().any(|block| begins_certificate(block)) {
        return None;
    }
    let has = |label: &str| whole.iter().any(|block| block.contains(label));
    (!damaged.is_empty() && has("CERTIFICATE-----") && has("PRIVATE KEY-----"))
        .then(|| format!("{BEGIN}{}\n", whole.join(BEGIN)))
}

/// What follows `-----BEGIN ` is the first line of a certificate, and its end does not come next.
fn begins_certificate(block: &str) -> bool {
    let (first, rest) = block.split_once('\n').unwrap_or((block, ""));
    first.trim_end() == "CERTIFICATE-----" && !rest.trim_start().starts_with("-----END ")
}

/// What follows `-----BEGIN ` is a label, lines of Base64, and the end with that label.
fn is_readable(block: &str) -> bool {
    let Some((label, rest)) = block.split_once("-----") else { return false };
    let end = format!("-----END {label}-----");
    let Some((body, _)) = rest.split_once(end.as_str()) else { return false };
    let fits = |it: char| it.is_ascii_alphanumeric() || it.is_whitespace() || "+/=".contains(it);
    body.trim_start_matches(' ').starts_with(['\r', '\n'])
        && !body.trim().is_empty()
        && body.chars().all(fits)
}
