//! Formats and compares distinguished names.

use std::borrow::Cow;
use std::fmt::Write as _;

use crate::der::{BIT_STRING, BMP_STRING, SEQUENCE, TELETEX_STRING, UNIVERSAL_STRING, decode};
use crate::oid;
use crate::schema::{AttributeTypeAndValue, RdnSequence};

/// A distinguished name.
#[derive(Clone, Debug)]
pub struct Name<'a> {
    entries: Vec<Entry<'a>>,
    content: &'a [u8],
    /// The name as DER.
    pub der: &'a [u8],
}

/// One attribute, such as `CN=client`.
#[derive(Clone, Debug)]
struct Entry<'a> {
    oid: &'a [u8],
    /// The string type.
    tag: u8,
    value: &'a [u8],
    /// The value with its tag and length.
    der: &'a [u8],
    /// It is in the same multi-valued RDN as the previous attribute.
    is_joined: bool,
}

impl<'a> Name<'a> {
    /// Parses a name, and returns it with the rest of the input.
    pub fn split(input: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let name = Self::new(decode(input)?)?;
        let rest = &input[name.der.len()..];
        Some((name, rest))
    }

    pub(crate) fn new(name: RdnSequence<'a>) -> Option<Self> {
        let (content, der) = (name.content, name.der);
        let mut entries = Vec::new();
        for rdn in name.checked_items() {
            for (index, attribute) in rdn?.checked_items().enumerate() {
                let AttributeTypeAndValue { kind, value } = attribute?;
                entries.push(Entry {
                    oid: kind.content,
                    tag: value.tag,
                    value: match value.tag {
                        BIT_STRING => value.content.get(1..).unwrap_or_default(),
                        SEQUENCE => value.der,
                        _ => value.content,
                    },
                    der: value.der,
                    is_joined: index > 0,
                });
            }
        }
        Some(Self { entries, content, der })
    }

    /// The RDNs as DER, without the enclosing `SEQUENCE`.
    pub(crate) fn content(&self) -> &'a [u8] {
        self.content
    }

    /// The canonical form for comparisons, which ignores case, extra spaces and the string type (RFC
    /// 5280, section 7.1). If one name is a prefix of another, so is its canonical form.
    pub fn canonical(&self) -> Vec<u8> {
        let mut plain = Vec::new();
        for entry in &self.entries {
            let text = entry.text().to_ascii_lowercase();
            let words = text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
            for part in [entry.oid, &words.collect::<Vec<_>>().join(&b' ')] {
                plain.extend(part.len().to_be_bytes());
                plain.extend(part);
            }
        }
        plain
    }

    /// Whether both names have the same canonical form.
    pub(crate) fn matches(&self, other: &Name<'_>) -> bool {
        self.der == other.der
            || self.entries.len() == other.entries.len() && self.canonical() == other.canonical()
    }

    /// `/C=DE/O=Example/CN=client`
    pub fn one_line(&self) -> Vec<u8> {
        let text = |it: &Entry<'_>| [b"/", it.short_name().as_bytes(), b"=", it.value].concat();
        self.entries.iter().flat_map(text).collect()
    }

    /// `C = DE, O = Example, CN = client`
    pub fn spaced(&self) -> String {
        let text =
            |it: &Entry<'_>| format!("{} = {}", it.short_name(), String::from_utf8_lossy(it.value));
        self.entries.iter().map(text).collect::<Vec<_>>().join(", ")
    }

    /// `CN=client,O=Example,C=DE`
    pub fn rfc2253(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for entry in self.entries.iter().rev() {
            let kind = entry.short_name();
            // Unknown attributes, and values that are not strings, are written in hexadecimal.
            let value = if matches!(kind, Cow::Owned(_))
                || matches!(entry.tag, BIT_STRING | SEQUENCE)
            {
                let digits = entry.der.iter().flat_map(|byte| format!("{byte:02X}").into_bytes());
                std::iter::once(b'#').chain(digits).collect()
            } else {
                escaped(&entry.text())
            };
            out.extend([kind.as_bytes(), b"=", &value].concat());
            out.push(if entry.is_joined { b'+' } else { b',' });
        }
        out.pop();
        out
    }

    /// The common names, converted to UTF-8.
    pub(crate) fn common_names(&self) -> Vec<Cow<'a, [u8]>> {
        self.entries.iter().filter(|it| it.oid == oid::COMMON_NAME).map(Entry::text).collect()
    }

    /// The raw value of an attribute, by its short name. Occurrence 1 is the first, −1 the last.
    pub fn entry(&self, name: &[u8], occurrence: i64) -> Option<&'a [u8]> {
        let mut all =
            self.entries.iter().filter(|it| it.short_name().as_bytes().eq_ignore_ascii_case(name));
        let found = if occurrence < 0 {
            all.nth_back(occurrence.unsigned_abs() as usize - 1)
        } else {
            all.nth(occurrence.max(1) as usize - 1)
        };
        found.map(|it| it.value)
    }
}

impl<'a> Entry<'a> {
    /// OpenSSL's short name of the attribute type, or else its dotted identifier.
    fn short_name(&self) -> Cow<'static, str> {
        Cow::Borrowed(match self.oid {
            [0x55, 4, 3] => "CN",
            [0x55, 4, 4] => "SN",
            [0x55, 4, 5] => "serialNumber",
            [0x55, 4, 6] => "C",
            [0x55, 4, 7] => "L",
            [0x55, 4, 8] => "ST",
            [0x55, 4, 9] => "street",
            [0x55, 4, 10] => "O",
            [0x55, 4, 11] => "OU",
            [0x55, 4, 12] => "title",
            [0x55, 4, 13] => "description",
            [0x55, 4, 15] => "businessCategory",
            [0x55, 4, 16] => "postalAddress",
            [0x55, 4, 17] => "postalCode",
            [0x55, 4, 18] => "postOfficeBox",
            [0x55, 4, 19] => "physicalDeliveryOfficeName",
            [0x55, 4, 20] => "telephoneNumber",
            [0x55, 4, 23] => "facsimileTelephoneNumber",
            [0x55, 4, 41] => "name",
            [0x55, 4, 42] => "GN",
            [0x55, 4, 43] => "initials",
            [0x55, 4, 44] => "generationQualifier",
            [0x55, 4, 45] => "x500UniqueIdentifier",
            [0x55, 4, 46] => "dnQualifier",
            [0x55, 4, 49] => "distinguishedName",
            [0x55, 4, 51] => "houseIdentifier",
            [0x55, 4, 54] => "dmdName",
            [0x55, 4, 65] => "pseudonym",
            [0x55, 4, 72] => "role",
            [0x55, 4, 97] => "organizationIdentifier",
            [0x55, 4, 100] => "dnsName",
            [0x2b, 6, 1, 4, 1, 0x82, 0x37, 20, 2, 3] => "msUPN",
            [0x2b, 6, 1, 4, 1, 0x82, 0x37, 60, 2, 1, 1] => "jurisdictionL",
            [0x2b, 6, 1, 4, 1, 0x82, 0x37, 60, 2, 1, 2] => "jurisdictionST",
            [0x2b, 6, 1, 4, 1, 0x82, 0x37, 60, 2, 1, 3] => "jurisdictionC",
            [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 2] => "unstructuredName",
            [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 8] => "unstructuredAddress",
            [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1] => "emailAddress",
            [0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25] => "DC",
            [0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1] => "UID",
            [0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 3] => "mail",
            [0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 44] => "uid",
            [0x2a, 0x85, 3, 3, 0x81, 3, 1, 1] => "INN",
            [0x2a, 0x85, 3, 100, 1] => "OGRN",
            [0x2a, 0x85, 3, 100, 3] => "SNILS",
            [0x2a, 0x85, 3, 100, 5] => "OGRNIP",
            other => return Cow::Owned(dotted(other)),
        })
    }

    /// The value in UTF-8.
    fn text(&self) -> Cow<'a, [u8]> {
        // Bytes per character.
        let width = match self.tag {
            TELETEX_STRING => 1,
            BMP_STRING => 2,
            UNIVERSAL_STRING => 4,
            _ => return Cow::Borrowed(self.value),
        };
        let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, &it| sum << 8 | u32::from(it));
        let character =
            |bytes| char::from_u32(number(bytes)).unwrap_or(char::REPLACEMENT_CHARACTER);
        Cow::Owned(self.value.chunks(width).map(character).collect::<String>().into_bytes())
    }
}

/// An object identifier as `1.2.3`. The library's formatter gets `2.999` wrong and stops at 64-bit arcs.
fn dotted(oid: &[u8]) -> String {
    let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, &it| sum << 7 | u128::from(it & 0x7f));
    let mut numbers = oid.split_inclusive(|byte| byte & 0x80 == 0).map(number);
    // The first number encodes two arcs.
    let both = numbers.next().unwrap_or(0);
    let first = (both / 40).min(2);
    let mut text = format!("{first}.{}", both - first * 40);
    for number in numbers {
        // Writing to memory cannot fail.
        let _ = write!(text, ".{number}");
    }
    text
}

/// Escapes a value (RFC 2253, section 2.4). Bytes outside printable ASCII are written in hexadecimal.
fn escaped(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len());
    for (at, &byte) in value.iter().enumerate() {
        let first = at == 0;
        let last = at + 1 == value.len();
        match byte {
            b',' | b'+' | b'"' | b'\\' | b'<' | b'>' | b';' => out.extend([b'\\', byte]),
            b'#' if first => out.extend(b"\\#"),
            b' ' if first || last => out.extend(b"\\ "),
            b' '..=b'~' => out.push(byte),
            _ => out.extend(format!("\\{byte:02X}").as_bytes()),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A name with one attribute.
    fn der(number: u8, tag: u8, value: &[u8]) -> Vec<u8> {
        let n = value.len() as u8;
        [&[0x30, n + 11, 0x31, n + 9, 0x30, n + 7, 6, 3, 0x55, 4, number, tag, n], value].concat()
    }

    #[test]
    fn attributes_have_openssls_short_names() {
        let words =
            [(9, "street"), (41, "name"), (97, "organizationIdentifier"), (120, "2.5.4.120")];
        for (number, word) in words {
            let der = der(number, 12, b"a");
            assert_eq!(Name::split(&der).unwrap().0.spaced(), format!("{word} = a"));
        }
        assert_eq!(dotted(&[0x2b, 6, 1, 4, 1, 0x82, 0x37]), "1.3.6.1.4.1.311");
    }

    #[test]
    fn comparison_ignores_the_string_type() {
        let plain = |tag, value| Name::split(&der(3, tag, value)).unwrap().0.canonical();
        let usual = plain(12, "a \u{fc}".as_bytes());
        assert_eq!(plain(0x14, b" A  \xfc"), usual);
        assert_eq!(plain(0x1e, b"\0a\0 \0\xfc"), usual);
        assert_ne!(plain(0x13, b"a u"), usual);
        assert!(!usual.starts_with(&plain(12, b"a")));
    }

    #[test]
    fn names_are_escaped() {
        assert_eq!(escaped(b"Example, Inc."), b"Example\\, Inc.");
        assert_eq!(escaped(b" #a+b "), b"\\ #a\\+b\\ ");
        assert_eq!(escaped(b"#1"), b"\\#1");
        assert_eq!(escaped("M\u{fc}ller".as_bytes()), b"M\\C3\\BCller");
    }
}
