//! DNS queries and responses (RFC 1035 §4.1). No I/O.

use std::net::IpAddr;

use hickory_proto::op::{self, Header, Message, MessageType, OpCode};
use hickory_proto::rr::{Name, RData, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

/// An encoded query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    id: u16,
    bytes: Vec<u8>,
}

impl Query {
    /// A recursive query with this id; `None` if the name is invalid.
    pub fn new(id: u16, record: RecordType, name: &str) -> Option<Self> {
        // Labels may have any bytes (RFC 2181 §11): `0/25.2.0.192.in-addr.arpa`.
        let labels = name.strip_suffix('.').unwrap_or(name).split('.').map(str::as_bytes);
        let mut name = Name::from_str_relaxed(name).or_else(|_| Name::from_labels(labels)).ok()?;
        name.set_fqdn(true);
        let mut message = Message::new(id, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.add_query(op::Query::query(name, record));
        Some(Self { id, bytes: message.to_vec().ok()? })
    }

    /// The datagram.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// With a length prefix, for TCP.
    pub fn with_length(&self) -> Vec<u8> {
        let length = u16::try_from(self.bytes.len()).unwrap_or(u16::MAX);
        [&length.to_be_bytes(), self.bytes.as_slice()].concat()
    }
}

/// The header of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// RCODE: 0 is NOERROR.
    pub code: u8,
    /// TC: the response is truncated.
    pub truncated: bool,
    /// ANCOUNT.
    pub answers: u16,
}

/// Why a message does not answer the query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unrelated {
    /// Fewer than twelve bytes.
    #[error("of {0} bytes")]
    Short(usize),
    #[error("with the wrong ID")]
    OtherId,
    #[error("that is a query")]
    IsQuery,
}

/// Decodes the header of a response. The records are not checked: a response without an error
/// succeeds even if its records are invalid.
pub fn head(bytes: &[u8], query: &Query) -> Result<Head, Unrelated> {
    let [i, d, flags, code, _, _, an, count, _, _, _, _, ..] = bytes else {
        return Err(Unrelated::Short(bytes.len()));
    };
    if u16::from_be_bytes([*i, *d]) != query.id {
        return Err(Unrelated::OtherId);
    }
    if flags & 0x80 == 0 {
        return Err(Unrelated::IsQuery);
    }
    Ok(Head {
        code: code & 0xf,
        truncated: flags & 0x02 != 0,
        answers: u16::from_be_bytes([*an, *count]),
    })
}

/// Decodes a response. Invalid authority or additional records are left out if it is complete without them: forwarders
/// miscount or truncate them, and other clients do not read that far.
pub fn decode(bytes: &[u8]) -> Option<Message> {
    Message::from_vec(bytes).ok().or_else(|| decode_each(bytes)).or_else(|| {
        let mut bytes = bytes.to_vec();
        // NSCOUNT and ARCOUNT.
        bytes.get_mut(8..12)?.fill(0);
        let message = decode_each(&bytes)?;
        // SRV records would lose the addresses of their hosts.
        let has_services = message.answers.iter().any(|it| it.record_type() == RecordType::SRV);
        (!has_services && !message.answers.is_empty()).then_some(message)
    })
}

/// Decodes record by record, and leaves out invalid ones of types on which the answer does not depend.
fn decode_each(bytes: &[u8]) -> Option<Message> {
    use RecordType::{A, AAAA, CNAME, OPT};

    let mut decoder = BinDecoder::new(bytes);
    let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
    let mut message = Message::new(metadata.id, metadata.message_type, metadata.op_code);
    message.metadata = metadata;
    for _ in 0..counts.queries {
        message.queries.push(op::Query::read(&mut decoder).ok()?);
    }
    let queried = message.queries.first().map(op::Query::query_type);
    for (section, count, is_additional) in [
        (&mut message.answers, counts.answers, false),
        (&mut message.authorities, counts.authorities, false),
        (&mut message.additionals, counts.additionals, true),
    ] {
        for _ in 0..count {
            let mut start = decoder.clone(u16::try_from(decoder.index()).ok()?);
            let kind = skip_record(&mut decoder)?;
            match Message::read_records(&mut start, 1, is_additional, metadata.op_code) {
                Ok((_, Some(edns), _)) => message.metadata.merge_response_code(edns.rcode_high()),
                Ok((record, None, _)) => section.extend(record),
                Err(_) if queried == Some(kind) || matches!(kind, A | AAAA | CNAME | OPT) => {
                    return None;
                }
                Err(_) => {}
            }
        }
    }
    Some(message)
}

/// Moves past a record and returns its type. Zeros in place of a lost record look like one of type 0, which is
/// reserved.
fn skip_record(decoder: &mut BinDecoder<'_>) -> Option<RecordType> {
    Name::read(decoder).ok()?;
    let kind = RecordType::read(decoder).ok().filter(|it| *it != RecordType::ZERO)?;
    // CLASS and TTL.
    decoder.read_slice(6).ok()?;
    let length = decoder.read_u16().ok()?.unverified();
    decoder.read_slice(usize::from(length)).ok()?;
    Some(kind)
}

/// The data of the answer section's records as text; `None` if they cannot be decoded.
pub fn records(bytes: &[u8]) -> Option<Vec<String>> {
    let message = decode(bytes)?;
    Some(message.answers.iter().map(|record| text(&record.data)).collect())
}

fn text(data: &RData) -> String {
    match data {
        // RFC 3597 §5
        RData::Unknown { rdata, .. } => {
            let bytes = &rdata.anything;
            let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("\\# {} {digits}", bytes.len())
        }
        data => data.to_string(),
    }
}

/// The expected texts that no record matches. Case, quotes, repeated blanks, a final dot and the
/// notation of addresses are ignored.
pub(super) fn missing(expected: &[String], received: &[String]) -> Vec<String> {
    let received: Vec<String> = received.iter().map(|text| normalize(text)).collect();
    expected.iter().filter(|text| !received.contains(&normalize(text))).cloned().collect()
}

fn normalize(text: &str) -> String {
    let words = text.split_whitespace().map(|word| {
        let word = word.trim_matches('"');
        match word.parse::<IpAddr>() {
            Ok(address) => address.to_string(),
            Err(_) => word.strip_suffix('.').unwrap_or(word).to_ascii_lowercase(),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// The name of a response code.
pub(super) fn code_name(code: u8) -> String {
    let names = ["NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED"];
    match names.get(usize::from(code)) {
        Some(name) => (*name).to_owned(),
        None => format!("response code {code}"),
    }
}
