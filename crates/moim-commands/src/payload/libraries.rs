//! The payload of `FUNCTION DUMP`: the code of each library after a marker, then a version and a checksum.

use bytes::{BufMut, Bytes};

use super::reader::Reader;
use super::{CHECKSUM, DumpError, put_string, take_array, verify};

/// The marker of a library, which RDB files use too.
const LIBRARY: u8 = 245;

/// The format of Redis 7.0, which is the first to have functions.
const VERSION: u16 = 10;

/// The payload of some libraries.
pub fn encode_libraries<'a>(codes: impl IntoIterator<Item = &'a [u8]>) -> Bytes {
    let mut out = Vec::new();
    for code in codes {
        out.put_u8(LIBRARY);
        put_string(&mut out, code);
    }
    out.put_u16_le(VERSION);
    out.put_u64_le(CHECKSUM.checksum(&out));
    out.into()
}

/// Returns the code of each library in a payload. Together they may have `bytes_max` bytes when they are unpacked.
pub fn decode_libraries(payload: &[u8], bytes_max: usize) -> Result<Vec<Bytes>, DumpError> {
    let (mut body, _) = verify(payload)?;
    let (mut reader, mut codes) = (Reader::new(bytes_max), Vec::new());
    while !body.is_empty() {
        if take_array(&mut body)? != [LIBRARY] {
            return Err(DumpError::Type);
        }
        let code = reader.string(&mut body)?;
        // Empty strings would take memory without counting against the limit.
        codes.push(Some(code).filter(|code| !code.is_empty()).ok_or(DumpError::Content)?);
    }
    Ok(codes)
}
