//! The compression engines with which a thread compresses interleaved pieces of many responses.
//!
//! A gzip, deflate or brotli stream can be continued by an engine that has not seen its start, so one engine of each
//! kind serves all responses of a thread. Zstandard would need a new frame for that, and many clients stop reading
//! after the first frame, so each Zstandard response has its own engine.

use brotli::enc::StandardAlloc;
use brotli::enc::encode::{
    BrotliEncoderOperation, BrotliEncoderParameter as Parameter, BrotliEncoderStateStruct,
};
use flate2::{Compress, FlushCompress, Status};
use haproxy_cfg::model::proxy::Algorithm;
use zstd_safe::zstd_sys::ZSTD_EndDirective as End;
use zstd_safe::{CCtx, CParameter, InBuffer, OutBuffer, ResetDirective};

/// The stream's window, and an empty block up to the next whole byte.
const BROTLI_HEADER: &[u8] = &[0x63, 0];
/// The window that this header names, as a power of two.
const BROTLI_WINDOW: u32 = 18;
/// An empty last block.
const BROTLI_END: u8 = 3;
/// How many idle Zstandard engines a thread keeps for reuse.
const IDLE_FRAMES: usize = 4;

/// How much of the input the client must be able to decode from the output so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flush {
    /// Nothing yet: more input follows immediately.
    Later,
    /// All input so far.
    Now,
    /// All input, and the end of the stream.
    End,
}

/// An unfinished Zstandard frame.
pub(super) struct Frame(CCtx<'static>);

impl Frame {
    /// The maximum memory of a frame's engine, in bytes.
    pub(super) const MEMORY: u64 = 330 * 1024;

    /// Starts a frame with the same window size as gzip.
    fn new(mut engine: CCtx<'static>, level: u32) -> Option<Self> {
        engine.reset(ResetDirective::SessionAndParameters).ok()?;
        for parameter in [
            CParameter::CompressionLevel(level as i32),
            CParameter::WindowLog(15),
            CParameter::HashLog(13),
            CParameter::ChainLog(13),
        ] {
            engine.set_parameter(parameter).ok()?;
        }
        Some(Self(engine))
    }

    fn write(&mut self, input: &[u8], out: &mut Vec<u8>, flush: Flush) -> Option<()> {
        let until = match flush {
            Flush::Later => End::ZSTD_e_continue,
            Flush::Now => End::ZSTD_e_flush,
            Flush::End => End::ZSTD_e_end,
        };
        let mut input = InBuffer::around(input);
        loop {
            out.reserve((input.src.len() - input.pos()) / 2 + 256);
            let filled = out.len();
            let mut output = OutBuffer::around_pos(out, filled);
            let left = self.0.compress_stream2(&mut output, &mut input, until).ok()?;
            if input.pos() == input.src.len() && (left == 0 || flush == Flush::Later) {
                return Some(());
            }
        }
    }
}

impl std::fmt::Debug for Frame {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.write_str("Frame")
    }
}

type Brotli = BrotliEncoderStateStruct<StandardAlloc>;

/// Creates a brotli engine whose output can be appended to that of any other at a byte boundary.
fn brotli(level: u32) -> Option<Brotli> {
    // Each quality takes about as long as gzip at that level.
    let quality = match level {
        0 | 1 => 0,
        2..=4 => 2,
        5 => 3,
        _ => 4,
    };
    let mut engine = Brotli::new(StandardAlloc::default());
    engine.set_parameter(Parameter::BROTLI_PARAM_QUALITY, quality);
    engine.set_parameter(Parameter::BROTLI_PARAM_LGWIN, BROTLI_WINDOW);
    if quality > 0 {
        engine.set_parameter(Parameter::BROTLI_PARAM_CATABLE, 1);
        engine.set_parameter(Parameter::BROTLI_PARAM_BARE_STREAM, 1);
    } else {
        // Quality 0 never refers to earlier pieces. Only its header must be discarded: one has been written already.
        write_brotli(&mut engine, b"", &mut Vec::new())?;
    }
    Some(engine)
}

fn write_brotli(engine: &mut Brotli, input: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let (mut left, mut at) = (input.len(), 0);
    loop {
        let is_ok = engine.compress_stream(
            BrotliEncoderOperation::BROTLI_OPERATION_FLUSH,
            &mut left,
            input,
            &mut at,
            &mut 0,
            &mut [],
            &mut 0,
            &mut None,
            &mut |_, _, _, _| (),
        );
        let mut size = 0;
        let part = engine.take_output(&mut size);
        out.extend_from_slice(part.get(..size)?);
        if !is_ok {
            return None;
        }
        // While there is output, the flush may be incomplete.
        if left == 0 && size == 0 {
            return Some(());
        }
    }
}

/// A thread's compression engines, and the output for the current piece.
#[derive(Default)]
pub(super) struct Engines {
    level: u32,
    /// The deflate engine, and the level that it was created for.
    deflate: Option<(u32, Compress)>,
    /// The deflate engine is in the middle of a piece, as after an invalid chunk. At level 1, its `reset` does not
    /// clear an open block.
    is_unflushed: bool,
    brotli: Option<Brotli>,
    /// Input collected for brotli, which writes a block for each call.
    brotli_input: Vec<u8>,
    frames: Vec<CCtx<'static>>,
    /// The ID of the response that is being compressed. `last_id` is the last one assigned.
    current_id: u64,
    last_id: u64,
    pub(super) out: Vec<u8>,
}

impl Engines {
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Starts a piece of the response with this ID. If the last piece belonged to another response, the history is
    /// reset, so that no response refers to another's data.
    pub(super) fn switch_to(&mut self, id: u64, level: u32) {
        self.out.clear();
        self.brotli_input.clear();
        self.level = level;
        if std::mem::replace(&mut self.current_id, id) == id {
            return;
        }
        self.brotli = None;
        match &mut self.deflate {
            Some((made_for, engine)) if *made_for == level && !self.is_unflushed => engine.reset(),
            engine => *engine = None,
        }
    }

    /// Compresses `input` into `out`. `None`: the engine has failed, which is not expected.
    pub(super) fn compress(
        &mut self,
        algorithm: Algorithm,
        frame: &mut Option<Frame>,
        input: &[u8],
        flush: Flush,
    ) -> Option<()> {
        match algorithm {
            Algorithm::Identity => self.out.extend_from_slice(input),
            Algorithm::Gzip | Algorithm::Deflate | Algorithm::RawDeflate => {
                self.deflate(input, flush)?;
            }
            Algorithm::Brotli => self.brotli(input, flush)?,
            Algorithm::Zstd => self.zstd(frame, input, flush)?,
        }
        Some(())
    }

    /// Writes raw deflate data, without a header.
    fn deflate(&mut self, mut input: &[u8], flush: Flush) -> Option<()> {
        let flush = match flush {
            Flush::Later => FlushCompress::None,
            Flush::Now => FlushCompress::Sync,
            Flush::End => FlushCompress::Finish,
        };
        let level = self.level;
        let new = || (level, Compress::new(flate2::Compression::new(level), false));
        let (_, engine) = self.deflate.get_or_insert_with(new);
        self.is_unflushed = true;
        loop {
            self.out.reserve(input.len() / 2 + 256);
            let before = engine.total_in();
            let status = engine.compress_vec(input, &mut self.out, flush).ok()?;
            input = &input[(engine.total_in() - before) as usize..];
            let full = self.out.len() == self.out.capacity();
            if status == Status::StreamEnd || (input.is_empty() && !full) {
                self.is_unflushed = matches!(flush, FlushCompress::None);
                return Some(());
            }
        }
    }

    fn brotli(&mut self, input: &[u8], flush: Flush) -> Option<()> {
        self.brotli_input.extend_from_slice(input);
        if flush == Flush::Later {
            return Some(());
        }
        if !self.brotli_input.is_empty() {
            if self.brotli.is_none() {
                self.brotli = brotli(self.level);
            }
            write_brotli(self.brotli.as_mut()?, &self.brotli_input, &mut self.out)?;
            self.brotli_input.clear();
        }
        if flush == Flush::End {
            self.out.push(BROTLI_END);
        }
        Some(())
    }

    fn zstd(&mut self, frame: &mut Option<Frame>, input: &[u8], flush: Flush) -> Option<()> {
        if frame.is_none() {
            let engine = self.frames.pop().or_else(CCtx::try_create)?;
            *frame = Frame::new(engine, self.level);
        }
        frame.as_mut()?.write(input, &mut self.out, flush)?;
        if flush == Flush::End
            && self.frames.len() < IDLE_FRAMES
            && let Some(Frame(engine)) = frame.take()
        {
            self.frames.push(engine);
        }
        Some(())
    }
}

/// The bytes that precede the compressed data.
pub(super) fn header(algorithm: Algorithm) -> &'static [u8] {
    match algorithm {
        // No file name, no timestamp, unknown operating system.
        Algorithm::Gzip => &[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff],
        Algorithm::Deflate => &[0x78, 0x01],
        Algorithm::Brotli => BROTLI_HEADER,
        Algorithm::RawDeflate | Algorithm::Zstd | Algorithm::Identity => &[],
    }
}

/// The checksum of the uncompressed data so far.
#[derive(Debug)]
pub(super) enum Checksum {
    None,
    Gzip(crc32fast::Hasher, u32),
    /// Adler-32
    Zlib(u32, u32),
}

impl Checksum {
    pub(super) fn new(algorithm: Algorithm) -> Self {
        match algorithm {
            Algorithm::Gzip => Self::Gzip(crc32fast::Hasher::new(), 0),
            Algorithm::Deflate => Self::Zlib(1, 0),
            _ => Self::None,
        }
    }

    pub(super) fn add(&mut self, data: &[u8]) {
        match self {
            Self::None => {}
            Self::Gzip(crc, length) => {
                crc.update(data);
                *length = length.wrapping_add(data.len() as u32);
            }
            Self::Zlib(sum, sums) => {
                // This is the longest run of bytes that cannot overflow either sum.
                for part in data.chunks(5552) {
                    for byte in part {
                        *sum += u32::from(*byte);
                        *sums += *sum;
                    }
                    *sum %= 65521;
                    *sums %= 65521;
                }
            }
        }
    }

    /// Writes the bytes that follow the compressed data.
    pub(super) fn write_trailer(&self, out: &mut Vec<u8>) {
        match self {
            Self::None => {}
            Self::Gzip(crc, length) => {
                out.extend_from_slice(&crc.clone().finalize().to_le_bytes());
                out.extend_from_slice(&length.to_le_bytes());
            }
            Self::Zlib(sum, sums) => out.extend_from_slice(&(sums << 16 | sum).to_be_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    fn decompress(algorithm: Algorithm, compressed: &[u8]) -> Vec<u8> {
        let mut plain = Vec::new();
        match algorithm {
            Algorithm::Brotli => {
                brotli::Decompressor::new(compressed, 4096).read_to_end(&mut plain).unwrap();
            }
            Algorithm::Zstd => {
                // Exactly one frame, with nothing after it.
                assert_eq!(zstd_safe::find_frame_compressed_size(compressed), Ok(compressed.len()));
                plain.reserve(2 << 20);
                zstd_safe::decompress(&mut plain, compressed).unwrap();
            }
            _ => {
                flate2::read::DeflateDecoder::new(compressed).read_to_end(&mut plain).unwrap();
            }
        }
        plain
    }

    /// Of two interleaved responses, each is a complete stream that is independent of the other, and each piece is
    /// flushed.
    #[test]
    fn interleaved_responses_each_form_a_valid_stream() {
        let texts = ["one line of text, and another", "other words for somebody else"];
        let texts = texts.map(|text| {
            let lines = (0..3000).map(|id| format!("{text} {}\n", id * 7919 % 3001));
            lines.collect::<String>().into_bytes()
        });
        for algorithm in [Algorithm::RawDeflate, Algorithm::Brotli, Algorithm::Zstd] {
            for level in [1, 2, 4, 5, 6, 9] {
                let mut engines = Engines::default();
                let mut compressed = [(); 2].map(|()| header(algorithm).to_vec());
                let mut frames = [None, None];
                let ids = [engines.next_id(), engines.next_id()];
                let mut left = texts.each_ref().map(|text| text.chunks(text.len().div_ceil(5)));
                for which in [0, 0, 1, 0, 1, 1, 1, 0, 0, 1, 0, 1] {
                    engines.switch_to(ids[which], level);
                    let frame = &mut frames[which];
                    let mut feed = |input, flush| engines.compress(algorithm, frame, input, flush);
                    match left[which].next() {
                        Some(part) => {
                            let (first, second) = part.split_at(part.len() / 3);
                            feed(first, Flush::Later).unwrap();
                            feed(second, Flush::Later).unwrap();
                            feed(b"", Flush::Now).unwrap();
                            assert!(engines.out.len() < part.len() / 2);
                        }
                        None => feed(b"", Flush::End).unwrap(),
                    }
                    compressed[which].extend_from_slice(&engines.out);
                }
                for (text, compressed) in texts.iter().zip(compressed) {
                    assert!(decompress(algorithm, &compressed) == *text, "{algorithm:?} {level}");
                }
            }
        }
    }

    /// Each piece is flushed: a client can decode all of it without further data.
    #[test]
    fn flushed_data_can_be_decoded_before_the_end() {
        for level in [1, 2, 9] {
            let (mut engines, mut frame) = (Engines::default(), None);
            engines.switch_to(1, level);
            engines.compress(Algorithm::Zstd, &mut frame, b"hello", Flush::Now).unwrap();
            let mut plain = Vec::with_capacity(64);
            let (mut from, mut to) =
                (InBuffer::around(&engines.out), OutBuffer::around(&mut plain));
            zstd_safe::DCtx::create().decompress_stream(&mut to, &mut from).unwrap();
            assert_eq!(plain, b"hello");

            engines.switch_to(2, level);
            engines.compress(Algorithm::Brotli, &mut None, b"hello", Flush::Now).unwrap();
            let compressed = [BROTLI_HEADER, &engines.out].concat();
            let mut plain = [0; 5];
            brotli::Decompressor::new(&compressed[..], 4096).read_exact(&mut plain).unwrap();
            assert_eq!(&plain, b"hello");
        }
    }

    /// Data of low and high entropy, in pieces of all sizes.
    #[test]
    fn random_data_round_trips() {
        let mut random = fastrand::Rng::with_seed(7);
        for round in 0..60 {
            for algorithm in [Algorithm::RawDeflate, Algorithm::Brotli, Algorithm::Zstd] {
                let (mut engines, mut frame) = (Engines::default(), None);
                let (mut compressed, mut text) = (header(algorithm).to_vec(), Vec::new());
                for _ in 0..random.usize(0..6) {
                    let variety = random.u8(1..=255);
                    let max_size = 1 << random.u32(1..=18);
                    let size = random.usize(1..max_size);
                    let piece: Vec<u8> = (0..size).map(|_| random.u8(0..variety)).collect();
                    engines.switch_to(random.u64(1..3), round % 9 + 1);
                    engines.compress(algorithm, &mut frame, &piece, Flush::Now).unwrap();
                    compressed.extend_from_slice(&engines.out);
                    text.extend(piece);
                }
                engines.switch_to(1, 1);
                engines.compress(algorithm, &mut frame, b"", Flush::End).unwrap();
                compressed.extend_from_slice(&engines.out);
                assert!(decompress(algorithm, &compressed) == text, "{algorithm:?} {round}");
            }
        }
    }

    #[test]
    fn empty_input_forms_a_valid_stream() {
        for algorithm in [Algorithm::RawDeflate, Algorithm::Brotli, Algorithm::Zstd] {
            let mut engines = Engines::default();
            engines.switch_to(1, 1);
            engines.compress(algorithm, &mut None, b"", Flush::End).unwrap();
            assert_eq!(decompress(algorithm, &[header(algorithm), &engines.out].concat()), b"");
        }
    }

    #[test]
    fn a_zstd_frame_stays_within_its_memory_estimate() {
        for level in 1..=9 {
            let (mut engines, mut frame) = (Engines::default(), None);
            engines.switch_to(1, level);
            engines.compress(Algorithm::Zstd, &mut frame, &[7; 200_000], Flush::Now).unwrap();
            let size = frame.unwrap().0.sizeof() as u64;
            assert!(size <= Frame::MEMORY, "{level}: {size}");
        }
    }
}
