//! Writes DER, the encoding of certificates and certificate signing requests.

/// Elements in a fixed order.
pub const SEQUENCE: u8 = 0x30;
/// Elements in any order.
pub const SET: u8 = 0x31;
/// A number.
pub const INTEGER: u8 = 2;
/// Bits; the first byte says how many of the last one are unused.
pub const BITS: u8 = 3;
/// Bytes.
pub const OCTETS: u8 = 4;
/// The name of an algorithm, an extension, …
pub const OBJECT: u8 = 6;

/// An element with its length, which is below 64 KiB.
pub fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let mut out = vec![tag];
    match length {
        0..0x80 => out.push(length as u8),
        0x80..0x100 => out.extend([0x81, length as u8]),
        _ => out.extend([&[0x82], &(length as u16).to_be_bytes()[..]].concat()),
    }
    out.extend(parts.concat());
    out
}

/// A second after 1970, as certificates have it.
pub fn time(seconds: u64) -> Vec<u8> {
    const DAY: u64 = 24 * 60 * 60;
    let (year, month, day) = http::date::civil((seconds / DAY) as i64);
    let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
    // Until 2049 a time has two digits for its year.
    let (tag, year) =
        if year < 2050 { (0x17, format!("{:02}", year % 100)) } else { (0x18, year.to_string()) };
    let text = format!("{year}{month:02}{day:02}{hour:02}{minute:02}{second:02}Z");
    element(tag, &[text.as_bytes()])
}

/// The part of a distinguished name that says what a certificate is for.
pub fn common_name(name: &str) -> Vec<u8> {
    let entry = [element(OBJECT, &[&[0x55, 4, 3]]), element(0x0c, &[name.as_bytes()])].concat();
    element(SET, &[&element(SEQUENCE, &[&entry])])
}

/// An extension. Who does not know a critical one must refuse the certificate.
pub fn extension(kind: &[u8], critical: bool, value: &[u8]) -> Vec<u8> {
    let flag: &[u8] = if critical { &[1, 1, 0xff] } else { &[] };
    element(SEQUENCE, &[&element(OBJECT, &[kind]), flag, &element(OCTETS, &[value])])
}
