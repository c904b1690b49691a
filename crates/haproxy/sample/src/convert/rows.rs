//! The table of converters.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use proxy_select::hash::{avalanche, crc32, djb2, sdbm, wt6};

use super::codes::{STANDARD, URL, from_base64, to_base64, to_hex, url_decode, url_encode};
use super::digest::{ALGORITHMS, crc32c, digest, hmac, sha1, xxh3, xxh32, xxh64};
use super::{
    Row, WHEN_CONDITIONS, aes, controls, evaluate_when, fix, forwarded, json, jwe, look_up,
    look_up_groups, look_up_key, mqtt, operand, protobuf, text, text_or_variable,
};
use crate::args::{Arg, Args, Kind};
use crate::date::Date;
use crate::fetch::counters::key_of;
use crate::fetch::message::value_in;
use crate::fetch::state::{clock, proxy_or_current, set_variable, variable};
use crate::inputs::{Inputs, ServerStatus};
use crate::jwt_certificate::{JwtCertificate, NoJwtCertificate};
use crate::pattern::Method;
use crate::users::constant_time_eq;
use crate::value::Type::{self, Address, Binary, Bool, Int, Text};
use crate::value::Value;
use crate::variables::Conditions;
use crate::verify_errors::verify_error_name;

/// A converter from a string to a string.
macro_rules! texts {
    ($name:literal, |$it:ident, $args:ident| $result:expr) => {
        Row::new(&[$name], Some(Text), Some(Text), |value, $args, _| {
            let $it = value.into_bytes();
            Some(Value::Text(Cow::Owned($result)))
        })
    };
}

/// A converter of binary input.
macro_rules! bytes {
    ($name:literal, $output:expr, |$it:ident, $args:ident| $result:expr) => {
        Row::new(&[$name], Some(Binary), Some($output), |value, $args, _| {
            let $it = value.into_binary();
            Value::Binary(Cow::Owned($result)).cast($output)
        })
    };
}

/// A 32-bit hash. A non-zero argument applies the avalanche function.
macro_rules! hash {
    ($name:literal, $function:expr) => {
        Row::new(&[$name], Some(Binary), Some(Int), |value, args, _| {
            let hash: u32 = $function(&value.into_binary());
            let spread = args.int(0).is_some_and(|it| it != 0);
            Some(Value::Int(i64::from(if spread { avalanche(hash) } else { hash })))
        })
        .args(0, &[Kind::Int])
    };
}

/// An arithmetic converter with one operand.
macro_rules! calculate {
    ($name:literal, |$a:ident, $b:ident| $result:expr) => {
        Row::new(&[$name], Some(Int), Some(Int), |value, args, inputs| {
            let ($a, $b) = (value.to_int()?, operand(args, inputs)?);
            Some(Value::Int($result))
        })
        .args(1, &[Kind::Operand])
    };
}

/// A converter of an integer, without arguments.
macro_rules! number {
    ($name:literal, $output:expr, |$it:ident| $result:expr) => {
        Row::new(&[$name], Some(Int), Some($output), |value, _, _| {
            let $it = value.to_int()?;
            Some($result)
        })
    };
}

/// Formats a timestamp with `$per_second` units per second, in local time or UTC.
macro_rules! time {
    ($name:literal, $per_second:literal, $is_local:literal) => {
        Row::new(&[$name], Some(Int), Some(Text), |value, args, inputs| {
            strftime(value, args, $per_second, $is_local.then_some(inputs))
        })
        .args(1, &[Kind::Text, Kind::Int])
    };
}

pub(super) static ROWS: &[Row] = &[
    // Strings.
    texts!("lower", |it, _args| it.to_ascii_lowercase()),
    texts!("upper", |it, _args| it.to_ascii_uppercase()),
    Row::new(&["length"], Some(Text), Some(Int), |value, _, _| {
        Some(Value::Int(value.bytes().len() as i64))
    }),
    // Until 2.9 a missing word is an empty string, so that a map's default applies. A missing field has no value.
    Row::new(&["word"], Some(Text), Some(Text), |value, args, inputs| {
        let empty = || (!inputs.process.conversions().missing_word_fails).then(|| Value::text(b""));
        part(value, args, false).or_else(empty)
    })
    .args(2, &[Kind::Int, Kind::Text, Kind::Int]),
    Row::new(&["field"], Some(Text), Some(Text), |value, args, _| part(value, args, true))
        .args(2, &[Kind::Int, Kind::Text, Kind::Int]),
    Row::new(&["bytes"], Some(Binary), Some(Binary), |value, args, inputs| {
        let length = value.bytes().len();
        let start = usize::try_from(operand(args, inputs)?).ok()?.min(length);
        let count = match args.get(1) {
            Some(Arg::Variable(_)) => usize::try_from(operand(&args[1..], inputs)?).ok()?,
            // A negative length means the rest, as in HAProxy.
            _ => args.int(1).and_then(|count| usize::try_from(count).ok()).unwrap_or(length),
        };
        Some(slice(value, start, start.saturating_add(count).min(length)))
    })
    .args(1, &[Kind::Operand, Kind::Operand]),
    Row::new(&["ltrim"], Some(Text), Some(Text), |value, args, _| {
        let text = value.bytes();
        let start = text.iter().position(|byte| !args.text(0).contains(byte));
        let (start, end) = (start.unwrap_or(text.len()), text.len());
        drop(text);
        Some(slice(value, start, end))
    })
    .args(1, &[Kind::Text]),
    Row::new(&["rtrim"], Some(Text), Some(Text), |value, args, _| {
        let end = value.bytes().iter().rposition(|byte| !args.text(0).contains(byte));
        Some(slice(value, 0, end.map_or(0, |at| at + 1)))
    })
    .args(1, &[Kind::Text]),
    Row::new(&["has_ctl"], Some(Binary), Some(Bool), |value, args, _| {
        let mask = controls(args.text(0))?;
        Some(Value::Bool(value.bytes().iter().any(|byte| match byte {
            0..32 => mask >> byte & 1 == 1,
            127 => mask >> 32 & 1 == 1,
            _ => false,
        })))
    })
    .args(0, &[Kind::Text]),
    Row::new(&["cut_crlf"], Some(Text), Some(Text), |value, _, _| {
        let end = value.bytes().iter().position(|byte| b"\r\n".contains(byte));
        let end = end.unwrap_or_else(|| value.bytes().len());
        Some(slice(value, 0, end))
    }),
    Row::new(&["regsub"], Some(Text), Some(Text), |value, args, inputs| {
        let Some(Arg::Regex(regex)) = args.first() else { return None };
        let all = args.text(2).contains(&b'g');
        let new = inputs.checked(regex.substitute(&value.bytes(), args.text(1), all))?;
        Some(Value::Text(Cow::Owned(new)))
    })
    .args(2, &[Kind::Regex, Kind::Text, Kind::Text]),
    Row::new(&["concat"], Some(Text), Some(Text), |value, args, inputs| {
        let middle = args.variable(1).and_then(|name| variable(inputs, name));
        let middle = middle.map(Value::into_bytes).unwrap_or_default();
        let parts = [&*value.bytes(), args.text(0), &middle, args.text(2)].concat();
        Some(Value::Text(Cow::Owned(parts)))
    })
    .args(0, &[Kind::Text, Kind::Variable, Kind::Text]),
    Row::new(&["add_item"], Some(Text), Some(Text), |value, args, inputs| {
        let item = args.variable(1).and_then(|name| variable(inputs, name));
        let item = [&*item.map(Value::into_bytes).unwrap_or_default(), args.text(2)].concat();
        let text = value.bytes();
        let delimiter = if text.is_empty() || item.is_empty() { b"" } else { args.text(0) };
        Some(Value::Text(Cow::Owned([&*text, delimiter, &item].concat())))
    })
    .args(1, &[Kind::Text, Kind::Variable, Kind::Text]),
    Row::new(&["strcmp"], Some(Text), Some(Int), |value, args, inputs| {
        let (one, other) = (value.bytes(), variable(inputs, args.variable(0)?)?.into_bytes());
        let differs = one.iter().zip(&*other).find(|(a, b)| a != b);
        let by_length = one.len() as i64 - other.len() as i64;
        Some(Value::Int(differs.map_or(by_length, |(a, b)| i64::from(*a) - i64::from(*b))))
    })
    .args(1, &[Kind::Variable]),
    Row::new(&["secure_memcmp"], Some(Binary), Some(Bool), |value, args, inputs| {
        let other = variable(inputs, args.variable(0)?)?.into_binary();
        Some(Value::Bool(constant_time_eq(&value.bytes(), &other)))
    })
    .args(1, &[Kind::Variable]),
    Row::new(&["host_only"], Some(Text), Some(Text), |value, _, _| {
        Some(Value::Text(Cow::Owned(text::host_of(&value.bytes()).to_ascii_lowercase())))
    }),
    texts!("reverse", |it, _args| it.iter().rev().copied().collect()),
    Row::new(&["reverse_dom"], Some(Text), Some(Text), |value, _, _| {
        let name = value.into_bytes();
        let name = name.strip_suffix(b".").unwrap_or(&name[..]);
        let labels: Vec<&[u8]> = name.rsplit(|byte| *byte == b'.').collect();
        let is_whole = labels.iter().all(|label| !label.is_empty());
        is_whole.then(|| Value::Text(Cow::Owned(labels.join(&b'.'))))
    }),
    Row::new(&["port_only"], Some(Text), Some(Int), |value, _, _| {
        Some(Value::Int(i64::from(text::port_of(&value.bytes()))))
    }),
    Row::new(&["language"], Some(Text), Some(Text), |value, args, _| {
        let default = || Some(args.text(1)).filter(|it| !it.is_empty());
        text::language(&value.bytes(), args.text(0)).or_else(default).map(Value::text)
    })
    .args(1, &[Kind::Text, Kind::Text]),
    texts!("param", |it, args| {
        let delimiter = args.text(1).first().copied().unwrap_or(b'&');
        let mut parts = it.split(|&byte| byte == delimiter);
        // Unlike `urlp`, it also finds a name without a value.
        let alone = |part: &[u8]| (part == args.text(0)).then_some(&b""[..]);
        parts.find_map(|part| value_in(part, args.text(0), false).or(alone(part)))?.to_vec()
    })
    .args(1, &[Kind::Text, Kind::Text]),
    Row::new(&["rfc7239_is_valid"], Some(Text), Some(Bool), |value, _, _| {
        Some(Value::Bool(forwarded::is_valid(&value.bytes())))
    }),
    texts!("rfc7239_field", |it, args| forwarded::field(&it, args.text(0))?).args(1, &[Kind::Text]),
    Row::new(&["rfc7239_n2nn"], Some(Text), Some(Text), |value, _, _| {
        Some(forwarded::node(std::str::from_utf8(&value.bytes()).ok()?)?.0)
    }),
    Row::new(&["rfc7239_n2np"], Some(Text), Some(Text), |value, _, _| {
        forwarded::node(std::str::from_utf8(&value.bytes()).ok()?)?.1
    }),
    Row::new(&["rfc7239_nn"], None, Some(Text), |value, _, _| forwarded::node_name(value)),
    Row::new(&["rfc7239_np"], None, Some(Text), |value, _, _| forwarded::node_port(value)),
    number!("x509_v_err_str", Text, |it| {
        Value::Text(Cow::Owned(
            verify_error_name(it).unwrap_or_else(|| it.to_string()).into_bytes(),
        ))
    }),
    // Encodings.
    texts!("url_enc", |it, _args| url_encode(&it)).args(0, &[Kind::Text]),
    texts!("url_dec", |it, args| url_decode(&it, args.int(0).is_some_and(|form| form != 0))?)
        .args(0, &[Kind::Int]),
    texts!("json", |it, args| json::escape(&it, args.int(0).unwrap_or(0))?)
        .args(0, &[Kind::Word(json::CODES)]),
    bytes!("base64", Text, |it, _args| to_base64(&it, STANDARD)),
    bytes!("ub64enc", Text, |it, _args| to_base64(&it, URL)),
    bytes!("b64dec", Binary, |it, _args| from_base64(&it, STANDARD)?),
    bytes!("ub64dec", Binary, |it, _args| from_base64(&it, URL)?),
    bytes!("hex", Text, |it, _args| to_hex(&it)),
    Row::new(&["hex2i"], Some(Text), Some(Int), |value, _, _| {
        let number = value.bytes().iter().try_fold(0, |number: i64, &digit| {
            Some(number << 4 | i64::from(char::from(digit).to_digit(16)?))
        });
        number.map(Value::Int)
    }),
    bytes!("be2hex", Text, |it, args| {
        text::chunks(&it, args.text(0), args.int(1).unwrap_or(0), args.int(2) == Some(1), to_hex)
    })
    .args(0, &[Kind::Text, Kind::Int, Kind::Int]),
    bytes!("le2dec", Text, |it, args| {
        text::chunks(&it, args.text(0), args.int(1)?.min(8), args.int(2) == Some(1), |chunk| {
            let number = chunk.iter().rfold(0_u64, |sum, &byte| sum << 8 | u64::from(byte));
            number.to_string().into_bytes()
        })
    })
    .args(2, &[Kind::Text, Kind::Int, Kind::Int]),
    bytes!("base2", Text, |it, _args| {
        it.iter().flat_map(|byte| format!("{byte:08b}").into_bytes()).collect()
    }),
    bytes!("be2dec", Text, |it, args| {
        text::chunks(&it, args.text(0), args.int(1)?.min(8), args.int(2) == Some(1), |chunk| {
            let number = chunk.iter().fold(0_u64, |sum, &byte| sum << 8 | u64::from(byte));
            number.to_string().into_bytes()
        })
    })
    .args(2, &[Kind::Text, Kind::Int, Kind::Int]),
    number!("htonl", Binary, |it| {
        Value::Binary(Cow::Owned((it as u32).to_be_bytes().to_vec()))
    }),
    // Digests and hashes.
    bytes!("sha1", Binary, |it, _args| sha1(&it)),
    bytes!("sha2", Binary, |it, args| {
        digest(
            match args.int(0) {
                Some(224) => 2,
                Some(384) => 4,
                Some(512) => 5,
                _ => 3,
            },
            &it,
        )
    })
    .args(0, &[Kind::Int]),
    bytes!("digest", Binary, |it, args| digest(args.int(0)?, &it))
        .args(1, &[Kind::Word(ALGORITHMS)]),
    Row::new(&["hmac"], Some(Binary), Some(Binary), |value, args, inputs| {
        let key = decoded(args, 1, inputs)?;
        Some(Value::Binary(Cow::Owned(hmac(args.int(0)?, &key, &value.bytes()))))
    })
    .args(2, &[Kind::Word(ALGORITHMS), Kind::TextOrVariable]),
    hash!("crc32", crc32),
    hash!("crc32c", crc32c),
    hash!("djb2", djb2),
    hash!("sdbm", sdbm),
    hash!("wt6", wt6),
    Row::new(&["xxh32"], Some(Binary), Some(Int), |value, args, _| {
        let seed = args.int(0).unwrap_or(0) as u32;
        Some(Value::Int(i64::from(xxh32(&value.into_binary(), seed))))
    })
    .args(0, &[Kind::Int]),
    Row::new(&["xxh64"], Some(Binary), Some(Int), |value, args, _| {
        let seed = args.int(0).unwrap_or(0) as u64;
        Some(Value::Int(xxh64(&value.into_binary(), seed) as i64))
    })
    .args(0, &[Kind::Int]),
    Row::new(&["xxh3"], Some(Binary), Some(Int), |value, args, _| {
        let seed = args.int(0).unwrap_or(0) as u64;
        Some(Value::Int(xxh3(&value.into_binary(), seed) as i64))
    })
    .args(0, &[Kind::Int]),
    // Ciphers.
    Row::new(&["aes_cbc_dec"], Some(Binary), Some(Binary), |value, args, inputs| {
        let (key, iv) = (aes_key(args, inputs)?, cbc_iv(args, inputs)?);
        Some(Value::Binary(Cow::Owned(aes::cbc_decrypt(&key, iv, &value.bytes())?)))
    })
    .args(3, &[Kind::Int, BASE64, BASE64, BASE64]),
    Row::new(&["aes_cbc_enc"], Some(Binary), Some(Binary), |value, args, inputs| {
        let (key, iv) = (aes_key(args, inputs)?, cbc_iv(args, inputs)?);
        Some(Value::Binary(Cow::Owned(aes::cbc_encrypt(&key, iv, &value.bytes())?)))
    })
    .args(3, &[Kind::Int, BASE64, BASE64, BASE64]),
    Row::new(&["aes_gcm_dec"], Some(Binary), Some(Binary), |value, args, inputs| {
        let ([key, nonce, aad], tag) = (gcm_arguments(args, inputs)?, decoded(args, 3, inputs)?);
        let plaintext = aes::gcm_decrypt([&key, &nonce, &aad], &value.bytes(), &tag)?;
        Some(Value::Binary(Cow::Owned(plaintext)))
    })
    .args(4, &[Kind::Int, BASE64, BASE64, BASE64, BASE64]),
    Row::new(&["aes_gcm_enc"], Some(Binary), Some(Binary), |value, args, inputs| {
        let [key, nonce, aad] = gcm_arguments(args, inputs)?;
        let (ciphertext, tag) = aes::gcm_encrypt([&key, &nonce, &aad], &value.bytes())?;
        let tag = Value::Text(Cow::Owned(to_base64(&tag, STANDARD)));
        set_variable(inputs, args.variable(3)?, Some(tag));
        Some(Value::Binary(Cow::Owned(ciphertext)))
    })
    .args(4, &[Kind::Int, BASE64, BASE64, Kind::Variable, BASE64]),
    // Messages of other protocols.
    Row::new(&["fix_is_valid"], Some(Binary), Some(Bool), |value, _, _| {
        fix::is_valid(&value.bytes()).map(Value::Bool)
    })
    .decides(),
    Row::new(&["fix_tag_value"], Some(Binary), Some(Binary), |value, args, _| {
        let message = value.bytes();
        fix::value(&message, args.text(0)).map(|it| Value::Binary(Cow::Owned(it.to_vec())))
    })
    .args(1, &[Kind::Text]),
    Row::new(&["mqtt_is_valid"], Some(Binary), Some(Bool), |value, _, _| {
        mqtt::is_valid(&value.bytes()).map(Value::Bool)
    })
    .decides(),
    Row::new(&["mqtt_field_value"], Some(Binary), Some(Text), |value, args, _| {
        let message = value.bytes();
        let found = mqtt::value(&message, args.text(0), args.text(1))?;
        // Clients with an empty identifier must not all stick to one server.
        (!found.is_empty()).then(|| Value::Binary(Cow::Owned(found.into_owned())))
    })
    .args(2, &[Kind::Text, Kind::Text]),
    Row::new(&["protobuf"], Some(Binary), Some(Binary), |value, args, _| {
        protobuf_field(&value.bytes(), args)
    })
    .args(1, &[Kind::Text, Kind::Word(protobuf::TYPES)]),
    Row::new(&["ungrpc"], Some(Binary), Some(Binary), |value, args, _| {
        protobuf::unframed(&value.bytes()).find_map(|message| protobuf_field(message, args))
    })
    .args(1, &[Kind::Text, Kind::Word(protobuf::TYPES)]),
    // Captures.
    Row::new(&["capture-req"], Some(Text), Some(Text), |value, args, inputs| {
        capture(false, value, args, inputs)
    })
    .args(1, &[Kind::Int]),
    Row::new(&["capture-res"], Some(Text), Some(Text), |value, args, inputs| {
        capture(true, value, args, inputs)
    })
    .args(1, &[Kind::Int]),
    // Numbers.
    calculate!("add", |a, b| a.saturating_add(b)),
    calculate!("sub", |a, b| a.saturating_sub(b)),
    calculate!("mul", |a, b| a.saturating_mul(b)),
    calculate!("div", |a, b| if b == 0 { i64::MAX } else { a.saturating_div(b) }),
    calculate!("mod", |a, b| a.checked_rem(b).unwrap_or(0)),
    calculate!("and", |a, b| a & b),
    calculate!("or", |a, b| a | b),
    calculate!("xor", |a, b| a ^ b),
    number!("neg", Int, |it| Value::Int(it.saturating_neg())),
    number!("cpl", Int, |it| Value::Int(!it)),
    number!("not", Bool, |it| Value::Bool(it == 0)),
    number!("bool", Bool, |it| Value::Bool(it != 0)),
    number!("odd", Bool, |it| Value::Bool(it & 1 == 1)),
    number!("even", Bool, |it| Value::Bool(it & 1 == 0)),
    Row::new(&["iif"], Some(Bool), Some(Text), |value, args, _| {
        Some(Value::text(args.text(usize::from(value.to_int()? == 0))))
    })
    .args(2, &[Kind::Text, Kind::Text]),
    // Dates.
    Row::new(&["date"], Some(Text), Some(Int), |value, _, _| {
        Some(Value::Int(http::date::read(&value.bytes())?.try_into().ok()?))
    }),
    Row::new(&["http_date"], Some(Int), Some(Text), |value, args, _| {
        let time = value.to_int()?.saturating_add(args.int(0).unwrap_or(0));
        let (unit, digits) = match args.int(1) {
            Some(1) => (1000, 3),
            Some(2) => (1_000_000, 6),
            _ => (1, 0),
        };
        let date = Date::new(time.div_euclid(unit), 0).http();
        let rest = time.rem_euclid(unit);
        let rest = if digits == 0 { String::new() } else { format!(".{rest:0digits$}") };
        Some(Value::Text(Cow::Owned(format!("{date}{rest} GMT").into_bytes())))
    })
    .args(0, &[Kind::Int, Kind::Word("s ms us")]),
    time!("utime", 1, false),
    time!("ltime", 1, true),
    time!("ms_utime", 1000, false),
    time!("ms_ltime", 1000, true),
    time!("us_utime", 1_000_000, false),
    time!("us_ltime", 1_000_000, true),
    // Addresses.
    Row::new(&["ipmask"], Some(Address), Some(Address), |value, args, _| {
        let address = value.to_address()?.to_canonical();
        Some(Value::Address(match (address, args.first(), args.get(1)) {
            (IpAddr::V4(it), Some(Arg::Mask4(mask)), _) => {
                IpAddr::V4(Ipv4Addr::from_bits(it.to_bits() & mask))
            }
            (IpAddr::V6(it), _, Some(Arg::Mask6(mask))) => {
                IpAddr::V6(Ipv6Addr::from_bits(it.to_bits() & mask))
            }
            _ => return None,
        }))
    })
    .args(1, &[Kind::Mask4, Kind::Mask6]),
    // Documents.
    Row::new(&["json_query"], Some(Text), Some(Text), |value, args, inputs| {
        json::query(&value.bytes(), args.text(0), args.int(1).is_some(), inputs)
    })
    .args(1, &[Kind::Text, Kind::Word("int")]),
    Row::new(&["jwt_header_query"], Some(Text), Some(Text), |value, args, inputs| {
        token(&value, args, 0, inputs)
    })
    .args(0, &[Kind::Text, Kind::Word("int")]),
    Row::new(&["jwt_payload_query"], Some(Text), Some(Text), |value, args, inputs| {
        token(&value, args, 1, inputs)
    })
    .args(0, &[Kind::Text, Kind::Word("int")]),
    Row::new(&["jwt_verify"], Some(Text), Some(Int), |value, args, inputs| {
        let algorithm = text_or_variable(args, 0, inputs)?;
        let secret = text_or_variable(args, 1, inputs)?;
        let Some(Arg::Keys(keys)) = args.last() else { return None };
        let key = keys.find(&secret);
        let key = key.as_deref();
        Some(Value::Int(json::verify(&value.bytes(), &algorithm, (&secret, key), inputs)))
    })
    .args(2, &[Kind::TextOrVariable, Kind::Secret]),
    Row::new(&["jwt_verify_cert"], Some(Text), Some(Int), |value, args, inputs| {
        let algorithm = text_or_variable(args, 0, inputs)?;
        let found = certificate(&text_or_variable(args, 1, inputs)?, inputs);
        let key = found.ok().map(JwtCertificate::public_key);
        Some(Value::Int(match json::verify(&value.bytes(), &algorithm, (b"", key), inputs) {
            // HAProxy's numbers for an unknown and for an unavailable certificate.
            -5 if matches!(found, Err(NoJwtCertificate::Disabled)) => -7,
            result => result,
        }))
    })
    .args(2, &[Kind::TextOrVariable, Kind::TextOrVariable]),
    Row::new(&["jwt_decrypt_cert"], Some(Text), Some(Binary), |value, args, inputs| {
        let found = certificate(&text_or_variable(args, 0, inputs)?, inputs).ok()?;
        decrypted_token(&value, found.private_key()?, inputs)
    })
    .args(1, &[Kind::TextOrVariable]),
    Row::new(&["jwt_decrypt_jwk"], Some(Text), Some(Binary), |value, args, inputs| {
        if let [Arg::Jwk(key)] = args {
            return decrypted_token(&value, key, inputs);
        }
        decrypted_token(&value, &jwe::Key::from_jwk(&text_or_variable(args, 0, inputs)?)?, inputs)
    })
    .args(1, &[Kind::Jwk]),
    Row::new(&["jwt_decrypt_secret"], Some(Text), Some(Binary), |value, args, inputs| {
        decrypted_token(&value, &jwe::Key::Secret(decoded(args, 0, inputs)?), inputs)
    })
    .args(1, &[BASE64]),
    // Variables, and the state of the process.
    Row::new(&["set-var"], None, None, |value, args, inputs| {
        let name = args.variable(0)?;
        let numbers = (1..args.len()).filter_map(|at| args.int(at));
        if inputs.admits(&Conditions::of(numbers), name, &value) {
            set_variable(inputs, name, Some(value.clone().into_owned()));
        }
        Some(value)
    })
    .args(1, &[Kind::Variable, CONDITION, CONDITION, CONDITION, CONDITION]),
    Row::new(&["unset-var"], None, None, |value, args, inputs| {
        set_variable(inputs, args.variable(0)?, None);
        Some(value)
    })
    .args(1, &[Kind::Variable]),
    Row::new(&["in_table"], None, Some(Bool), |value, args, inputs| {
        let table = inputs.process.table(args.name(0))?;
        Some(Value::Bool(table.contains(&key_of(&table, &value)?, clock(inputs))))
    })
    .args(0, &[Kind::Table]),
    Row::new(&["fe_exists"], Some(Text), Some(Bool), |value, _, inputs| {
        let name = value.bytes();
        Some(Value::Bool(
            std::str::from_utf8(&name).is_ok_and(|it| inputs.process.has_frontend(it)),
        ))
    }),
    Row::new(&["nbsrv"], Some(Text), Some(Int), |value, _, inputs| {
        let name = value.bytes();
        let status = inputs.process.proxy(std::str::from_utf8(&name).ok()?)?;
        Some(Value::Int(i64::from(status.usable_servers)))
    }),
    Row::new(&["srv_queue"], Some(Text), Some(Int), |value, _, inputs| {
        Some(Value::Int(i64::from(server_named(&value.bytes(), inputs)?.queued)))
    }),
    Row::new(&["srv_is_up"], Some(Text), Some(Bool), |value, _, inputs| {
        Some(Value::Bool(server_named(&value.bytes(), inputs)?.up))
    }),
    Row::new(&["when"], None, None, |value, args, inputs| {
        evaluate_when(args, inputs)?.then_some(value)
    })
    .args(1, &[Kind::Word(WHEN_CONDITIONS), Kind::Acl]),
    Row::new(&["debug"], None, None, |value, args, inputs| {
        let sink = match args.name(1) {
            "" => crate::inputs::DEFAULT_RING,
            name => name,
        };
        inputs.process.debug(sink, &debug_line(args.text(0), &value));
        Some(value)
    })
    .args(0, &[Kind::Text, Kind::Sink]),
];

/// An argument for [`decoded`].
const BASE64: Kind = Kind::TextOrVariable;

/// The bytes of an argument that is base64, or a variable that holds base64.
fn decoded(args: &[Arg], at: usize, inputs: &Inputs<'_>) -> Option<Vec<u8>> {
    from_base64(&text_or_variable(args, at, inputs)?, STANDARD)
}

/// The key of an `aes_…` converter, if it has the number of bits that the first argument specifies.
fn aes_key(args: &[Arg], inputs: &Inputs<'_>) -> Option<Vec<u8>> {
    decoded(args, 2, inputs).filter(|key| args.int(0) == Some(key.len() as i64 * 8))
}

/// The nonce of `aes_cbc_…`, truncated or padded with zeros as in HAProxy.
fn cbc_iv(args: &[Arg], inputs: &Inputs<'_>) -> Option<[u8; aes::BLOCK_LENGTH]> {
    let mut iv = decoded(args, 1, inputs)?;
    iv.resize(aes::BLOCK_LENGTH, 0);
    iv.try_into().ok()
}

/// The key, nonce and additional authenticated data of `aes_gcm_…`.
fn gcm_arguments(args: &[Arg], inputs: &Inputs<'_>) -> Option<[Vec<u8>; 3]> {
    let aad = if matches!(args[4], Arg::None) { Vec::new() } else { decoded(args, 4, inputs)? };
    Some([aes_key(args, inputs)?, decoded(args, 1, inputs)?, aad])
}

fn certificate<'a>(
    name: &[u8],
    inputs: &Inputs<'a>,
) -> Result<&'a JwtCertificate, NoJwtCertificate> {
    inputs.process.jwt_certificate(&crate::raw::hide(name))
}

fn decrypted_token(
    token: &Value<'_>,
    key: &jwe::Key,
    inputs: &Inputs<'_>,
) -> Option<Value<'static>> {
    inputs.record.has_credentials.set(true);
    let plaintext = jwe::decrypt(&token.bytes(), key, inputs.process.jwe_algorithms())?;
    Some(Value::Binary(Cow::Owned(plaintext)))
}

/// The line that `debug` writes. As in HAProxy, a NUL ends the value, and unprintable bytes become dots.
fn debug_line(prefix: &[u8], value: &Value<'_>) -> Vec<u8> {
    let kind = match value {
        Value::Bool(_) => "bool",
        Value::Int(_) => "sint",
        Value::Address(IpAddr::V4(_)) => "ipv4",
        Value::Address(IpAddr::V6(_)) => "ipv6",
        Value::Text(_) => "str",
        Value::Binary(_) => "bin",
        Value::Method(_) => "meth",
    };
    let parts: [&[u8]; 5] = [b"[debug] ", prefix, b": type=", kind.as_bytes(), b" <"];
    let mut line = parts.concat();
    let printable = |byte: u8| if matches!(byte, b' '..=b'~') { byte } else { b'.' };
    line.extend(value.bytes().iter().copied().take_while(|byte| *byte != 0).map(printable));
    line.push(b'>');
    line
}

/// `backend/server`, or a server of the request's backend.
fn server_named(name: &[u8], inputs: &Inputs<'_>) -> Option<ServerStatus> {
    let name = std::str::from_utf8(name).ok()?;
    let (backend, server) =
        name.split_once('/').unwrap_or_else(|| (proxy_or_current(inputs, ""), name));
    inputs.process.server(backend, server)
}

const CONDITION: Kind = Kind::Word(Conditions::WORDS);

/// The map converters of each match method, with strings, integers and addresses as results.
macro_rules! maps {
    ($($method:ident $input:ident [$($name:literal),+] $int:literal $ip:literal $key:literal),+ $(,)?) => {
        &[$(
            map(&[$($name),+], $input, Text, &[Kind::Map(Method::$method, Text), Kind::Text]),
            map(&[$int], $input, Int, &[Kind::Map(Method::$method, Int), Kind::Text]),
            map(&[$ip], $input, Address, &[Kind::Map(Method::$method, Address), Kind::Text]),
            Row::new(&[$key], Some($input), Some(Text), look_up_key)
                .args(1, &[Kind::Map(Method::$method, Text)]),
        )+
            Row::new(&["map_regm"], Some(Text), Some(Text), look_up_groups)
            .args(1, &[Kind::Map(Method::Reg, Text), Kind::Text]),
        ]
    };
}

const fn map(
    names: &'static [&'static str],
    input: Type,
    output: Type,
    args: &'static [Kind],
) -> Row {
    Row::new(names, Some(input), Some(output), |value, args, inputs| {
        inputs.checked(look_up(value, args))?
    })
    .args(1, args)
}

pub(super) static MAPS: &[Row] = maps![
    Str Text ["map", "map_str"] "map_str_int" "map_str_ip" "map_str_key",
    Beg Text ["map_beg"] "map_beg_int" "map_beg_ip" "map_beg_key",
    End Text ["map_end"] "map_end_int" "map_end_ip" "map_end_key",
    Sub Text ["map_sub"] "map_sub_int" "map_sub_ip" "map_sub_key",
    Dir Text ["map_dir"] "map_dir_int" "map_dir_ip" "map_dir_key",
    Dom Text ["map_dom"] "map_dom_int" "map_dom_ip" "map_dom_key",
    Reg Text ["map_reg"] "map_reg_int" "map_reg_ip" "map_reg_key",
    Int Int ["map_int"] "map_int_int" "map_int_ip" "map_int_key",
    Ip Address ["map_ip"] "map_ip_int" "map_ip_ip" "map_ip_key",
];

/// A substring, borrowed if the value was.
fn slice<'a>(value: Value<'a>, start: usize, end: usize) -> Value<'a> {
    let cut = |text: Cow<'a, [u8]>| match text {
        Cow::Borrowed(text) => Cow::Borrowed(&text[start..end]),
        Cow::Owned(mut text) => {
            text.truncate(end);
            text.drain(..start);
            Cow::Owned(text)
        }
    };
    match value {
        Value::Binary(text) => Value::Binary(cut(text)),
        other => Value::Text(cut(other.into_bytes())),
    }
}

fn part<'a>(value: Value<'a>, args: &[Arg], empty: bool) -> Option<Value<'a>> {
    let count = args.int(2).unwrap_or(1);
    let position = text::part(&value.bytes(), args.text(1), empty, args.int(0)?, count)?;
    Some(slice(value, position.start, position.end))
}

/// `local` provides the time zone; `None`: UTC.
fn strftime(
    value: Value<'_>,
    args: &[Arg],
    per_second: i64,
    local: Option<&Inputs<'_>>,
) -> Option<Value<'static>> {
    let units = value.to_int()?.saturating_add(args.int(1).unwrap_or(0));
    let time = units.div_euclid(per_second);
    let mut format = String::from_utf8_lossy(args.text(0));
    if per_second > 1 {
        let nanos = units.rem_euclid(per_second) * (1_000_000_000 / per_second);
        format = Cow::Owned(crate::date::with_fraction(&format, nanos));
    }
    let offset = match local {
        Some(inputs) => {
            let since = std::time::Duration::from_secs(u64::try_from(time).ok()?);
            Some(inputs.process.utc_offset(std::time::UNIX_EPOCH.checked_add(since)?))
        }
        None => None,
    };
    let date = Date::new(time, offset.unwrap_or(0));
    let zone = match offset {
        None => "GMT".to_owned(),
        Some(0) => "UTC".to_owned(),
        Some(_) => date.zone(),
    };
    Some(Value::Text(Cow::Owned(date.format(&format, &zone).into_bytes())))
}

fn token(
    value: &Value<'_>,
    args: &[Arg],
    part: usize,
    inputs: &Inputs<'_>,
) -> Option<Value<'static>> {
    let part = json::token_part(&value.bytes(), part)?;
    match args.text(0) {
        b"" => Some(Value::Text(Cow::Owned(part))),
        path => json::query(&part, path, args.int(1).is_some(), inputs),
    }
}

/// A Protocol Buffers field: as bytes or, if a type is given, as a number.
fn protobuf_field(message: &[u8], args: &[Arg]) -> Option<Value<'static>> {
    let path = protobuf::path(args.text(0))?;
    match args.int(1) {
        Some(kind) => protobuf::number(message, &path, kind).map(Value::Int),
        None => protobuf::raw(message, &path).map(|it| Value::Binary(Cow::Owned(it))),
    }
}

/// Stores a value in a capture slot, truncated to fit, and passes it on. `None`: the slot does not exist.
fn capture<'a>(
    of_response: bool,
    value: Value<'a>,
    args: &[Arg],
    inputs: &Inputs<'a>,
) -> Option<Value<'a>> {
    let position = usize::try_from(args.int(0)?).ok()?;
    let max = inputs.process.slot(inputs.frontend, of_response, position)?;
    let mut kept = value.bytes().into_owned();
    kept.truncate(max);
    inputs.record.late_captures.borrow_mut().push((of_response, position, kept));
    Some(value)
}
