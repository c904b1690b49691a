//! The primitive ASN.1 types of [`crate::schema`], read and written with `asn1-rs`.
//!
//! Values stay borrowed, undecoded bytes. OpenSSL loads many that DER forbids (a BOOLEAN of 1, an
//! unsorted SET, a PrintableString with `_`), and the library's own value types would reject them.

use std::marker::PhantomData;

use asn1_rs::{
    Any, CheckDerConstraints, Class, Error, FromBer, FromDer, Header, Length, ParseResult, Tag,
    Tagged, ToDer as _,
};

// Identifier octets.
pub(crate) const BOOLEAN: u8 = 1;
pub(crate) const INTEGER: u8 = 2;
pub(crate) const BIT_STRING: u8 = 3;
pub(crate) const OCTET_STRING: u8 = 4;
pub(crate) const NULL: u8 = 5;
pub(crate) const OID: u8 = 6;
pub(crate) const ENUMERATED: u8 = 0x0a;
pub(crate) const UTF8_STRING: u8 = 0x0c;
pub(crate) const TELETEX_STRING: u8 = 0x14;
pub(crate) const UTC_TIME: u8 = 0x17;
pub(crate) const GENERALIZED_TIME: u8 = 0x18;
pub(crate) const UNIVERSAL_STRING: u8 = 0x1c;
pub(crate) const BMP_STRING: u8 = 0x1e;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;

const CONSTRUCTED: u8 = 0x20;
const TAG_NUMBER: u8 = 0x1f;

/// The identifier octet of `[number]` on a primitive value.
pub(crate) const fn primitive(number: u8) -> u8 {
    0x80 | number
}

/// The identifier octet of `[number]` on a constructed value.
pub(crate) const fn constructed(number: u8) -> u8 {
    primitive(number) | CONSTRUCTED
}

/// An element of any type: ASN.1's `ANY`, or a `CHOICE`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Element<'a> {
    /// The identifier octet.
    pub tag: u8,
    pub content: &'a [u8],
    /// The element with its tag and length.
    pub der: &'a [u8],
}

impl Element<'_> {
    pub(crate) fn is_constructed(&self) -> bool {
        self.tag & CONSTRUCTED != 0
    }
}

impl<'a> FromDer<'a> for Element<'a> {
    #[inline]
    fn from_der(input: &'a [u8]) -> ParseResult<'a, Self> {
        // Cheaper than `Any::from_der`, and this runs for every fetch of a certificate field.
        let (rest, header) = Header::from_der(input)?;
        let (content, rest) =
            rest.split_at_checked(header.length().definite()?).ok_or(Error::InvalidLength)?;
        let der = &input[..input.len() - rest.len()];
        Ok((rest, Self { tag: der[0], content, der }))
    }
}

// `#[derive(DerSequence)]` requires `FromBer` and `CheckDerConstraints` of every field.
impl<'a> FromBer<'a> for Element<'a> {
    fn from_ber(input: &'a [u8]) -> ParseResult<'a, Self> {
        Self::from_der(input)
    }
}

impl CheckDerConstraints for Element<'_> {
    fn check_constraints(any: &Any<'_>) -> asn1_rs::Result<()> {
        Any::check_constraints(any)
    }
}

/// An element with the identifier octet `TAG`. `T` is the item type of a `SEQUENCE OF` or `SET OF`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Field<'a, const TAG: u8, T = ()> {
    pub content: &'a [u8],
    /// The element with its tag and length.
    pub der: &'a [u8],
    item: PhantomData<T>,
}

pub(crate) type Boolean<'a> = Field<'a, BOOLEAN>;
pub(crate) type Integer<'a> = Field<'a, INTEGER>;
pub(crate) type BitString<'a> = Field<'a, BIT_STRING>;
pub(crate) type OctetString<'a> = Field<'a, OCTET_STRING>;
pub(crate) type Oid<'a> = Field<'a, OID>;
pub(crate) type GeneralizedTime<'a> = Field<'a, GENERALIZED_TIME>;
/// A `SEQUENCE` that is decoded later, or never.
pub(crate) type Sequence<'a> = Field<'a, SEQUENCE>;
pub(crate) type SequenceOf<'a, T> = Field<'a, SEQUENCE, T>;

impl<'a> BitString<'a> {
    /// The bits of a key or signature. `None` if they do not fill whole bytes.
    pub(crate) fn bytes(&self) -> Option<&'a [u8]> {
        self.content.strip_prefix(&[0])
    }
}

impl<'a, const TAG: u8, T: FromDer<'a>> Field<'a, TAG, T> {
    /// Decodes the items lazily, and skips those of another type.
    pub(crate) fn items(self) -> impl Iterator<Item = T> {
        let mut input = self.content;
        std::iter::from_fn(move || {
            while !input.is_empty() {
                if let Ok((rest, item)) = T::from_der(input) {
                    input = rest;
                    return Some(item);
                }
                input = Element::from_der(input).ok()?.0;
            }
            None
        })
    }

    /// Decodes the items lazily. An invalid one is `None`, and ends the list.
    pub(crate) fn checked_items(self) -> impl Iterator<Item = Option<T>> {
        asn1_rs::SequenceIterator::<T, asn1_rs::DerParser>::new(self.content).map(Result::ok)
    }
}

impl<'a, const TAG: u8, T> FromDer<'a> for Field<'a, TAG, T> {
    #[inline]
    fn from_der(input: &'a [u8]) -> ParseResult<'a, Self> {
        let (rest, Element { tag, content, der }) = Element::from_der(input)?;
        if tag != TAG {
            return Err(Error::InvalidTag.into());
        }
        Ok((rest, Self { content, der, item: PhantomData }))
    }
}

impl<'a, const TAG: u8, T> FromBer<'a> for Field<'a, TAG, T> {
    fn from_ber(input: &'a [u8]) -> ParseResult<'a, Self> {
        Self::from_der(input)
    }
}

impl<const TAG: u8, T> CheckDerConstraints for Field<'_, TAG, T> {
    fn check_constraints(any: &Any<'_>) -> asn1_rs::Result<()> {
        Any::check_constraints(any)
    }
}

impl<const TAG: u8, T> Tagged for Field<'_, TAG, T> {
    const TAG: Tag = Tag((TAG & TAG_NUMBER) as u32);
}

/// Decodes the first value of `der`, and ignores what follows it.
pub(crate) fn decode<'a, T: FromDer<'a>>(der: &'a [u8]) -> Option<T> {
    T::from_der(der).ok().map(|(_, value)| value)
}

/// The value of a `BOOLEAN DEFAULT FALSE`.
pub(crate) fn is_true<const TAG: u8>(flag: Option<Field<'_, TAG>>) -> bool {
    flag.is_some_and(|flag| flag.content != [0])
}

/// Encodes an element whose content is the concatenation of `parts`.
pub(crate) fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let class = if tag & primitive(0) == 0 { Class::Universal } else { Class::ContextSpecific };
    let number = Tag((tag & TAG_NUMBER).into());
    let header =
        Header::new(class, tag & CONSTRUCTED != 0, number, Length::Definite(content.len()));
    Any::new(header, &content).to_der_vec().expect("writing to a vector cannot fail")
}
