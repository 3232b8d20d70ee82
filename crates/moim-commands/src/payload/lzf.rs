//! LZF decompression. The input is a sequence of literal runs and of references to earlier output.

use super::{DumpError, take, take_array};

/// Decompresses input that must give exactly `length` bytes. Memory grows with the output, not with the claimed length.
pub(super) fn decompress(mut input: &[u8], length: usize) -> Result<Vec<u8>, DumpError> {
    let mut out = Vec::new();
    let next = |input: &mut &[u8]| take_array(input).map(|[byte]| usize::from(byte));
    while let Ok(control) = next(&mut input) {
        if control < 0x20 {
            out.extend_from_slice(take(&mut input, control + 1)?);
        } else {
            let mut count = (control >> 5) + 2;
            if count == 9 {
                count += next(&mut input)?;
            }
            let back = ((control & 0x1f) << 8 | next(&mut input)?) + 1;
            let begin = out.len().checked_sub(back).ok_or(DumpError::Content)?;
            // A reference may reach into the bytes that it writes itself.
            for at in begin..begin + count {
                out.push(out[at]);
            }
        }
        if out.len() > length {
            return Err(DumpError::Content);
        }
    }
    if out.len() == length { Ok(out) } else { Err(DumpError::Content) }
}
