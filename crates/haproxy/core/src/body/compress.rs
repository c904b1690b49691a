//! Compression of responses and requests, under HAProxy's conditions (`compression algo`, `type`, `offload`).
//!
//! Body data is compressed and sent as it arrives, by engines that belong to the thread: a response in progress keeps
//! only a checksum, however many clients are slow. Consecutive pieces use back-references as in any compressed stream;
//! if another response came in between, the history is reset. Only Zstandard needs memory per response (see `engine`),
//! and that memory is limited.

mod engine;

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::proxy::{Algorithm, Compression, CompressionRules};
use http::h1::{Body, Framing, write_chunk_size};
use http::{Head, Version, list};
use proxy_select::rate::Rate;

use self::engine::{Checksum, Engines, Flush, Frame};
use crate::cache::CacheWriter;
use crate::state::{Process, ProxyState, count, time};
use crate::txn::Transaction;

const SECOND: Duration = Duration::from_secs(1);
/// Megabytes for Zstandard frames if `maxzlibmem` is not set.
const DEFAULT_ZSTD_MEMORY_MB: u32 = 256;

/// The compression rates and limits of the process.
#[derive(Debug, Default)]
pub struct CompressionLimits {
    /// Bytes before compression in the last second.
    input: Rate,
    /// Bytes after compression in the last second.
    output: Rate,
    /// `maxcomprate`: the input rate, in kilobytes per second, from which new responses are not compressed. 0:
    /// unlimited.
    pub max_rate: AtomicU32,
    /// The number of responses that have a Zstandard engine of their own.
    frames: AtomicU64,
}

impl CompressionLimits {
    /// The bytes of the last second, before and after compression.
    pub fn read(&self) -> [u32; 2] {
        [&self.input, &self.output].map(|rate| rate.read(SECOND, time()))
    }

    fn is_exceeded(&self) -> bool {
        let limit = self.max_rate.load(Ordering::Relaxed);
        limit > 0 && self.input.read(SECOND, time()) >= limit.saturating_mul(1024)
    }

    /// Counts another Zstandard frame if it fits into `megabytes` (0: unlimited).
    fn claim_frame(&self, megabytes: u32) -> bool {
        let limit = match megabytes {
            0 => u64::MAX,
            megabytes => (u64::from(megabytes) << 20) / Frame::MEMORY,
        };
        let more = |frames| (frames < limit).then_some(frames + 1);
        self.frames.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok()
    }
}

/// The settings of both sides; those of the backend come first.
fn settings<'a>(
    front: &'a Proxy,
    back: &'a Proxy,
) -> impl Iterator<Item = &'a Compression> + Clone {
    [&back.compression, &front.compression].into_iter().flatten()
}

/// The settings for one direction. For each, the backend's value takes precedence over the frontend's.
struct Rules<'a> {
    algorithms: &'a [Algorithm],
    types: &'a [String],
    min_size: u64,
}

impl<'a> Rules<'a> {
    /// `None`: messages of this direction are not compressed.
    fn new(
        front: &'a Proxy,
        back: &'a Proxy,
        direction: fn(&Compression) -> &CompressionRules,
    ) -> Option<Self> {
        let all = settings(front, back).map(direction);
        all.clone().find(|it| it.is_enabled)?;
        Some(Self {
            algorithms: all.clone().map(|it| &it.algorithms).find(|it| !it.is_empty())?,
            types: all
                .clone()
                .map(|it| &it.types[..])
                .find(|it| !it.is_empty())
                .unwrap_or_default(),
            min_size: all.clone().find_map(|it| it.min_size).unwrap_or(0).max(1),
        })
    }

    /// Whether a message has a body of a suitable size and type that is not encoded yet.
    fn admit(&self, head: &Head, framing: Framing) -> bool {
        let has_body = match framing {
            Framing::Length(length) => length >= self.min_size,
            _ => framing == Framing::Chunked,
        };
        has_body
            && (self.types.is_empty() || self.types.iter().any(|it| has_type(head, it)))
            // Compressed bodies are chunked, which HTTP/1.0 does not support.
            && head.version() != Version::Http10
            && !head.has(b"content-encoding")
    }
}

fn has_type(head: &Head, prefix: &str) -> bool {
    let start = head.get(b"content-type").and_then(|kind| kind.get(..prefix.len()));
    start.is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
}

fn name(algorithm: Algorithm) -> &'static str {
    match algorithm {
        Algorithm::Identity => "identity",
        Algorithm::Gzip => "gzip",
        Algorithm::Deflate | Algorithm::RawDeflate => "deflate",
        Algorithm::Brotli => "br",
        Algorithm::Zstd => "zstd",
    }
}

/// Chooses the algorithm for this client. Call it before the request goes to a server: with `offload` it removes
/// `Accept-Encoding`, so that the server does not compress.
pub(crate) fn negotiate(front: &Proxy, back: &Proxy, request: &mut Head) -> Option<Algorithm> {
    let Rules { algorithms, .. } = Rules::new(front, back, |it| &it.response)?;
    if request.get(b"user-agent").is_some_and(is_broken_browser) {
        return None;
    }
    let accepted = request.all(b"accept-encoding").flat_map(list::words);
    let found = preferred(algorithms, accepted);
    if found.is_some() && settings(front, back).any(|it| it.offload) {
        request.claim(b"accept-encoding");
        request.remove(b"accept-encoding");
    }
    let identity = || algorithms.contains(&Algorithm::Identity).then_some(Algorithm::Identity);
    // Compressed bodies are chunked, which HTTP/1.0 does not support.
    found.or_else(identity).filter(|_| request.version() != Version::Http10)
}

/// The algorithm with the highest quality value; on a tie, the one that the client lists first, as in HAProxy. Browsers
/// give all the same quality and list gzip first, so with `zstd` or `br` the configuration's order breaks ties.
fn preferred<'a>(
    algorithms: &[Algorithm],
    accepted: impl Iterator<Item = &'a [u8]>,
) -> Option<Algorithm> {
    let accepted = accepted.map(parse_accepted_coding);
    let is = |it: Algorithm, wanted: &[u8]| wanted.eq_ignore_ascii_case(name(it).as_bytes());
    let mut best = (0.0, None);
    if algorithms.iter().any(|it| matches!(it, Algorithm::Brotli | Algorithm::Zstd)) {
        let accepted: Vec<_> = accepted.collect();
        for &algorithm in algorithms {
            let named = accepted.iter().find(|(wanted, _)| is(algorithm, wanted));
            let any = || accepted.iter().find(|(wanted, _)| wanted == b"*");
            if let Some(&(_, quality)) = named.or_else(any)
                && quality > best.0
            {
                best = (quality, Some(algorithm));
            }
        }
        return best.1;
    }
    for (wanted, quality) in accepted {
        // As in HAProxy, the last configured algorithm is tried first.
        let is_accepted = |it: &&Algorithm| wanted == b"*" || is(**it, wanted);
        if let Some(found) = algorithms.iter().rev().find(is_accepted)
            && quality > best.0
        {
            best = (quality, Some(*found));
        }
    }
    best.1
}

/// Parses an element of `Accept-Encoding` into its name and quality value.
fn parse_accepted_coding(word: &[u8]) -> (&[u8], f32) {
    let mut parts = word.split(|&byte| byte == b';').map(<[u8]>::trim_ascii);
    let wanted = parts.next().unwrap_or_default();
    let quality = parts.find_map(|part| part.strip_prefix(b"q=").or(part.strip_prefix(b"Q=")));
    let quality = quality.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
    (wanted, quality.unwrap_or(1.0))
}

/// Whether this is an old browser that advertises compression but mishandles it. Internet Explorer works from 6 SP2 on.
fn is_broken_browser(agent: &[u8]) -> bool {
    let version = || {
        let at = agent.windows(5).position(|part| part == b"MSIE ")? + 5;
        let digits = agent[at..].iter().take_while(|byte| byte.is_ascii_digit());
        Some(digits.fold(0_u32, |sum, digit| {
            sum.saturating_mul(10).saturating_add(u32::from(digit - b'0'))
        }))
    };
    agent.starts_with(b"Mozilla/4")
        && match version() {
            Some(6) => !agent.windows(3).any(|part| part == b"SV1"),
            Some(version) => version < 6,
            None => true,
        }
}

/// Whether a response may be compressed.
pub(crate) fn is_compressible(
    front: &Proxy,
    back: &Proxy,
    response: &Head,
    framing: Framing,
) -> bool {
    let Some(rules) = Rules::new(front, back, |it| &it.response) else { return false };
    let mut tags = response.all(b"etag");
    let tagged = tags.next().is_none_or(|tag| {
        let tag = tag.strip_prefix(b"W/").unwrap_or(tag);
        tag.len() > 1 && tag.starts_with(b"\"") && tag.ends_with(b"\"")
    });
    rules.admit(response, framing)
        && !(rules.types.is_empty() && has_type(response, "multipart"))
        && tagged
        && tags.next().is_none()
        && matches!(response.status(), 200..=203)
        && !response.all(b"cache-control").any(|value| list::has(value, b"no-transform"))
}

/// A body that is being compressed.
#[derive(Debug)]
pub(crate) struct BodyCompressor {
    algorithm: Algorithm,
    level: u32,
    /// The ID of the body in its thread. 0: nothing has been compressed yet.
    id: u64,
    checksum: Checksum,
    /// The Zstandard frame, until it ends.
    frame: Option<Frame>,
    /// The frontend and the backend. Their statistics count only responses.
    proxies: Option<[Arc<ProxyState>; 2]>,
    process: Arc<Process>,
}

/// Adds `Accept-Encoding` to the last `Vary` header, unless one lists it. Some caches read only one such header.
fn vary_on_encoding(response: &mut Head) {
    if response.all(b"vary").any(|value| list::has(value, b"accept-encoding")) {
        return;
    }
    let last = response.headers().enumerate().rfind(|(_, (name, _))| *name == b"vary");
    match last.map(|(index, (_, value))| (index, value.to_vec())) {
        None => response.add(b"vary", b"Accept-Encoding"),
        Some((index, value)) if value.is_empty() => response.replace(index, b"Accept-Encoding"),
        Some((index, value)) => {
            response.replace(index, &[&value[..], b",Accept-Encoding"].concat());
        }
    }
}

/// Returns the trailers after the last-chunk line. `end` may also hold trailers without that line.
pub(crate) fn after_last_chunk(end: &[u8]) -> &[u8] {
    let zeros = end.iter().take_while(|&&byte| byte == b'0').count();
    let is_size = zeros > 0 && matches!(end.get(zeros), Some(b'\r' | b'\n' | b';' | b' ' | b'\t'));
    let line = end.iter().position(|&byte| byte == b'\n');
    if is_size { line.map_or(end, |line| &end[line + 1..]) } else { end }
}

impl BodyCompressor {
    /// Starts to compress a request with this framing, and sets its `Content-Encoding`. The caller must send it in
    /// chunks. `None`: it is not compressed.
    pub(crate) fn for_request(
        txn: &mut Transaction,
        back: &Proxy,
        framing: Framing,
    ) -> Option<Box<Self>> {
        let rules = Rules::new(&txn.front.config, back, |it| &it.request)?;
        let algorithm = *rules.algorithms.first()?;
        // FastCGI needs the length of the body in advance.
        if !rules.admit(&txn.request, framing)
            || txn.request.method() == b"HEAD"
            || back.application.is_some()
        {
            return None;
        }
        let compressor = Self::new(algorithm, txn)?;
        compressor.label(&mut txn.request);
        Some(compressor)
    }

    /// Starts to compress a response. The caller must [update its head](Self::update_response_head). `None`: a CPU,
    /// rate or memory limit is reached.
    pub(crate) fn for_response(
        algorithm: Algorithm,
        txn: &mut Transaction,
        back: &Arc<ProxyState>,
    ) -> Option<Box<Self>> {
        let mut compressor = Self::new(algorithm, txn)?;
        compressor.proxies = Some([Arc::clone(&txn.front), Arc::clone(back)]);
        txn.record.compression = Some(name(algorithm));
        Some(compressor)
    }

    /// Changes the headers of a response that had this framing to those of its compressed form.
    pub(crate) fn update_response_head(&self, head: &mut Head, framing: Framing) {
        if framing != Framing::Chunked {
            head.remove(b"content-length");
            head.add(b"transfer-encoding", b"chunked");
        }
        // Compression changes the bytes, so a strong ETag becomes weak.
        let strong =
            head.headers().position(|(name, tag)| name == b"etag" && !tag.starts_with(b"W/"));
        if let Some(index) = strong {
            let weak = [b"W/", head.get(b"etag").unwrap_or_default()].concat();
            head.replace(index, &weak);
        }
        vary_on_encoding(head);
        self.label(head);
    }

    /// `None`: a CPU, rate or memory limit is reached.
    fn new(algorithm: Algorithm, txn: &Transaction) -> Option<Box<Self>> {
        let process = &txn.generation.process;
        let global = &txn.generation.config.global;
        let busy = 100 - process.activity.idle();
        let is_busy = global.max_compression_cpu.is_some_and(|limit| limit < 100 && busy >= limit);
        if is_busy || process.extension::<CompressionLimits>().is_exceeded() {
            return None;
        }
        let memory = global.max_compression_memory.unwrap_or(DEFAULT_ZSTD_MEMORY_MB);
        if algorithm == Algorithm::Zstd
            && !process.extension::<CompressionLimits>().claim_frame(memory)
        {
            return None;
        }
        Some(Box::new(Self {
            algorithm,
            level: global.tune.compression,
            id: 0,
            checksum: Checksum::new(algorithm),
            frame: None,
            proxies: None,
            process: Arc::clone(process),
        }))
    }

    /// Adds `Content-Encoding`.
    fn label(&self, head: &mut Head) {
        if self.algorithm != Algorithm::Identity {
            head.add(b"content-encoding", name(self.algorithm).as_bytes());
        }
    }

    /// Compresses the body bytes in `input` and writes chunks to `out`. Returns how many bytes were consumed, and how
    /// many of them were data. `None`: the body is invalid.
    pub(crate) fn compress(
        &mut self,
        body: &mut Body,
        input: &[u8],
        copies: &mut [CacheWriter],
        out: &mut Vec<u8>,
    ) -> Option<(usize, u64)> {
        if input.is_empty() || body.is_done() {
            return Some((0, 0));
        }
        ENGINES.with_borrow_mut(|engines| {
            let first = self.id == 0;
            if first {
                self.id = engines.next_id();
            }
            engines.switch_to(self.id, self.level);
            if first {
                engines.out.extend_from_slice(engine::header(self.algorithm));
            }
            let (mut taken, mut data) = (0, 0);
            let mut trailers = b"\r\n".to_vec();
            while taken < input.len() && !body.is_done() {
                let rest = &input[taken..];
                let piece = body.advance(rest).ok()?;
                let payload = &rest[piece.data.clone()];
                self.checksum.add(payload);
                copies.iter_mut().for_each(|copy| copy.add(payload));
                engines.compress(self.algorithm, &mut self.frame, payload, Flush::Later)?;
                if payload.is_empty() && body.is_done() {
                    trailers = after_last_chunk(piece.wire(rest)).to_vec();
                }
                taken += piece.consumed;
                data += payload.len();
            }
            let flush = if body.is_done() { Flush::End } else { Flush::Now };
            if data > 0 || flush == Flush::End {
                engines.compress(self.algorithm, &mut self.frame, b"", flush)?;
            }
            if body.is_done() {
                self.checksum.write_trailer(&mut engines.out);
            }
            if !engines.out.is_empty() {
                write_chunk_size(engines.out.len() as u64, out);
                out.extend_from_slice(&engines.out);
                out.extend_from_slice(b"\r\n");
            }
            if body.is_done() {
                out.extend_from_slice(b"0\r\n");
                out.extend_from_slice(&trailers);
            }
            self.count(data, engines.out.len(), body.is_done());
            Some((taken, data as u64))
        })
    }

    fn count(&self, input: usize, output: usize, ended: bool) {
        let counters = self
            .proxies
            .iter()
            .flat_map(|[front, back]| [&front.front.compression, &back.back.compression]);
        for [before, after, bypassed, responses] in counters {
            if self.algorithm == Algorithm::Identity {
                bypassed.fetch_add(input as u64, Ordering::Relaxed);
            } else {
                before.fetch_add(input as u64, Ordering::Relaxed);
                after.fetch_add(output as u64, Ordering::Relaxed);
            }
            if ended {
                count(responses);
            }
        }
        if self.algorithm != Algorithm::Identity {
            let limits = self.process.extension::<CompressionLimits>();
            limits.input.add(input as u32, SECOND, time());
            limits.output.add(output as u32, SECOND, time());
        }
    }
}

impl Drop for BodyCompressor {
    fn drop(&mut self) {
        if self.algorithm == Algorithm::Zstd {
            self.process.extension::<CompressionLimits>().frames.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

thread_local! {
    static ENGINES: RefCell<Engines> = RefCell::default();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(fields: &[(&str, &str)]) -> Head {
        let mut head = Head::response(200, b"OK", Version::Http11);
        fields.iter().for_each(|(name, value)| head.add(name.as_bytes(), value.as_bytes()));
        head
    }

    #[test]
    fn trailers_are_split_from_the_last_chunk() {
        for (end, trailers) in [
            ("0\r\n\r\n", "\r\n"),
            ("000\r\nx: y\r\n\r\n", "x: y\r\n\r\n"),
            ("0;a=b:c\r\n\r\n", "\r\n"),
            ("0x: y\r\n\r\n", "0x: y\r\n\r\n"),
            ("\r\n", "\r\n"),
        ] {
            assert_eq!(after_last_chunk(end.as_bytes()), trailers.as_bytes(), "{end:?}");
        }
    }

    /// What HAProxy chose for the same header with `compression algo gzip deflate`.
    #[test]
    fn the_highest_quality_value_wins() {
        use Algorithm::{Deflate, Gzip};
        for (accepted, chosen) in [
            ("gzip", Some(Gzip)),
            ("GZIP", Some(Gzip)),
            ("*", Some(Deflate)),
            ("gzip;q=0", None),
            ("x-gzip", None),
            ("identity", None),
            ("deflate, gzip", Some(Deflate)),
            ("gzip;q=0.5, deflate", Some(Deflate)),
            ("gzip ; q=0.2", Some(Gzip)),
            ("*;q=0", None),
            ("gzip;q=0, *", Some(Deflate)),
            ("gzip;q=1.000;x=1", Some(Gzip)),
            ("gzip;q=.5, deflate;q=0.4", Some(Gzip)),
            ("br", None),
        ] {
            let words = list::words(accepted.as_bytes());
            assert_eq!(preferred(&[Gzip, Deflate], words), chosen, "{accepted}");
        }
    }

    #[test]
    fn configuration_order_breaks_ties_with_brotli_or_zstd() {
        use Algorithm::{Brotli, Gzip, Zstd};
        for (accepted, chosen) in [
            ("gzip, deflate, br, zstd", Some(Zstd)),
            ("gzip, deflate, br", Some(Brotli)),
            ("gzip, deflate", Some(Gzip)),
            ("gzip, BR;q=0.9, zstd;q=0.8", Some(Gzip)),
            ("*", Some(Zstd)),
            ("zstd;q=0, *;q=0.1", Some(Brotli)),
            ("*;q=0.1, gzip", Some(Gzip)),
            ("zstd;q=0, br;q=0", None),
            ("", None),
        ] {
            let words = list::words(accepted.as_bytes());
            assert_eq!(preferred(&[Zstd, Brotli, Gzip], words), chosen, "{accepted}");
        }
    }

    #[test]
    fn frames_have_a_limit() {
        let limits = CompressionLimits::default();
        assert_eq!((0..10).filter(|_| limits.claim_frame(1)).count(), 3);
        assert!(limits.claim_frame(0));
    }

    #[test]
    fn old_browsers_are_detected_as_broken() {
        let ie = |rest: &str| {
            is_broken_browser(format!("Mozilla/4.0 (compatible; MSIE {rest})").as_bytes())
        };
        assert!(is_broken_browser(b"Mozilla/4"));
        assert!(ie("5.5") && ie("6.0; Windows NT 5.1"));
        assert!(!ie("6.0; Windows NT 5.1; SV1") && !ie("7.0") && !ie("99999999999"));
        assert!(!is_broken_browser(b"Mozilla/5.0"));
    }

    #[test]
    fn ineligible_responses_are_not_compressed() {
        let proxy = |types: &[&str]| {
            let text = format!(
                "backend b\n mode http\n compression algo gzip\n{}",
                types.iter().map(|it| format!(" compression type {it}\n")).collect::<String>()
            );
            let files = haproxy_cfg::Memory::new().with("/h", text);
            let loaded =
                haproxy_cfg::load(&["/h".into()], &haproxy_cfg::Options::default(), &files);
            Arc::clone(&loaded.config.unwrap().proxies[0])
        };
        let (any, plain) = (proxy(&[]), proxy(&["text/plain", "text/css"]));
        let is_eligible = |proxy: &Proxy, fields: &[(&str, &str)]| {
            is_compressible(proxy, proxy, &head(fields), Framing::Length(5))
        };
        assert!(is_eligible(&any, &[]) && !is_eligible(&plain, &[]));
        assert!(is_eligible(&plain, &[("content-type", "TEXT/PLAIN; charset=utf-8")]));
        assert!(!is_eligible(&plain, &[("content-type", "text/html")]));
        assert!(!is_eligible(&any, &[("content-type", "multipart/mixed")]));
        assert!(!is_eligible(&any, &[("cache-control", "public, no-transform")]));
        assert!(!is_eligible(&any, &[("content-encoding", "identity")]));
        assert!(
            is_eligible(&any, &[("etag", "W/\"\"")]) && !is_eligible(&any, &[("etag", "W/\"")])
        );
        assert!(!is_eligible(&any, &[("etag", "\"1\""), ("etag", "\"2\"")]));
        for framing in [Framing::None, Framing::Length(0), Framing::UntilClose] {
            assert!(!is_compressible(&any, &any, &head(&[]), framing));
        }
    }
}
