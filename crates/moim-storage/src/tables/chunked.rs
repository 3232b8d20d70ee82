//! Compresses a huge block one chunk at a time. In one call, it would need two more copies of the block.
//!
//! An LZ4 block is a list of sequences. Each has literals and a match, but the last one has only literals. A chunk's
//! last sequence is therefore dropped, and its literals begin the next chunk. The result is one ordinary LZ4 block.

/// It is small in tests, so that short inputs have many chunks.
const CHUNK_BYTES: usize = if cfg!(test) { 4 << 10 } else { 1 << 20 };

/// Compresses the concatenation of `parts`. Returns `None` if that takes `bytes_max`, or if half a chunk has no match.
pub(super) fn compress(parts: &[&[u8]], bytes_max: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(bytes_max);
    let mut append = |packed: &[u8]| {
        (out.len() + packed.len() < bytes_max).then(|| out.extend_from_slice(packed))
    };
    let mut chunk = Vec::new();
    for piece in parts.iter().flat_map(|part| part.chunks(CHUNK_BYTES)) {
        chunk.extend_from_slice(piece);
        if chunk.len() < CHUNK_BYTES {
            continue;
        }
        let packed = lz4_flex::block::compress(&chunk);
        let (start, literals) = last_sequence(&packed)?;
        if literals > CHUNK_BYTES / 2 {
            return None;
        }
        append(&packed[..start])?;
        chunk.drain(..chunk.len() - literals);
    }
    append(&lz4_flex::block::compress(&chunk))?;
    Some(out)
}

/// Returns the offset of a block's last sequence, and the number of its literals.
fn last_sequence(packed: &[u8]) -> Option<(usize, usize)> {
    let mut rest = packed;
    loop {
        let start = packed.len() - rest.len();
        let token = *rest.split_off_first()?;
        let literals = take_length(token >> 4, &mut rest)?;
        if literals == rest.len() {
            return Some((start, literals));
        }
        // The distance of the match takes two bytes.
        rest = rest.get(literals + 2..)?;
        take_length(token & 0xf, &mut rest)?;
    }
}

/// Reads a length that begins with four bits of a token.
fn take_length(bits: u8, rest: &mut &[u8]) -> Option<usize> {
    let mut length = usize::from(bits);
    let mut has_more = bits == 0xf;
    while has_more {
        let byte = *rest.split_off_first()?;
        length += usize::from(byte);
        has_more = byte == u8::MAX;
    }
    Some(length)
}
