//! Turns a fuzzer's input into a body, and into the chunks in which a network might deliver it.

use std::{
    fmt::Debug,
    hash::{DefaultHasher, Hash, Hasher},
};

/// Only bodies up to this length are also fed byte by byte, because that is slow.
const BYTEWISE_BYTES_MAX: usize = 256;

/// Expansion stops at this length, which is beyond every bound of the parsers.
const BODY_BYTES_MAX: usize = 40 << 10;

/// Expands each padding byte 0x01 into 170 letters, and each byte 0x02 into 8,180. Other bytes stay as they
/// are.
///
/// Fuzzers prefer short inputs, which would never reach the parsers' size limits. Three short runs are just
/// under 512 bytes, and a long run is just under 8 KiB, so a few more bytes cross those sizes.
pub fn expand_padding(input: &[u8]) -> Vec<u8> {
    let mut body = Vec::with_capacity(input.len());
    for &byte in input {
        match byte {
            1 if body.len() < BODY_BYTES_MAX => body.extend([b'A'; 170]),
            2 if body.len() < BODY_BYTES_MAX => body.extend([b'A'; 8_180]),
            _ => body.push(byte),
        }
    }
    body
}

/// Asserts that `parse` gives the same result however the body is split into chunks, and returns that result.
///
/// It tries the whole body, random chunks, and single bytes if the body is short.
pub fn parse_whole_and_chunked<T: Debug + PartialEq>(body: &[u8], parse: impl Fn(&[&[u8]]) -> T) -> T {
    let expected = parse(&[body]);

    let chunks = random_chunks(body);
    let sizes: Vec<_> = chunks.iter().map(|chunk| chunk.len()).collect();
    assert_eq!(parse(&chunks), expected, "in chunks of {sizes:?}");

    if body.len() <= BYTEWISE_BYTES_MAX {
        assert_eq!(parse(&body.chunks(1).collect::<Vec<_>>()), expected, "byte by byte");
    }
    expected
}

/// Splits the body at random positions. They depend only on the body, so a failure can be reproduced.
fn random_chunks(body: &[u8]) -> Vec<&[u8]> {
    let mut hasher = DefaultHasher::new();
    body.hash(&mut hasher);
    let mut chunks = Vec::new();
    let mut rest = body;
    while !rest.is_empty() {
        // The hasher serves as a random generator: each added byte yields a new number.
        hasher.write_u8(0);
        let random = hasher.finish() as usize;
        // Half of the chunks are tiny or empty.
        let size_max = if random & 1 == 0 { rest.len().min(8) } else { rest.len() };
        let (chunk, after) = rest.split_at((random >> 1) % (size_max + 1));
        chunks.push(chunk);
        rest = after;
    }
    chunks
}
