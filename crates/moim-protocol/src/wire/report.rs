//! Frames with which one server requests a report, such as its status, from another. The servers
//! handle them, and never pass them to the node.

use bytes::{BufMut as _, Bytes};
use moim_core::codec::{DecodeError, Reader};

use super::{checksum, framed, kind};

/// The limit on the content of a frame. A list of 1,000 members takes about 600 KB.
pub const BYTES_MAX: usize = 8 << 20;

/// A request for a report, or the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The requesting server's number for the request.
    pub id: u64,
    /// The meaning of `content`.
    pub role: Role,
    /// At most [`BYTES_MAX`] bytes.
    pub content: Bytes,
}

/// The meaning of a frame's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The HTTP path of the wanted report.
    Request = 0,
    /// The report, as JSON.
    Response = 1,
    /// The reason why there is no report.
    Error = 2,
}

/// Appends a whole frame.
pub fn encode(report: &Frame, frame: &mut Vec<u8>) {
    framed(frame, checksum, |out| {
        out.put_u8(kind::REPORT);
        out.put_u64(report.id);
        out.put_u8(report.role as u8);
        out.put_slice(&report.content);
    });
}

/// Whether a frame body, starting with its kind, belongs to this module.
pub fn is_report(said: &[u8]) -> bool {
    said.first() == Some(&kind::REPORT)
}

/// Decodes a frame body, starting with its kind.
pub fn decode(said: &[u8]) -> Result<Frame, DecodeError> {
    let said = Bytes::copy_from_slice(said);
    let mut reader = Reader::new(said.clone());
    let (_kind, id) = (reader.u8("kind")?, reader.u64("request")?);
    let role = match reader.u8("role")? {
        0 => Role::Request,
        1 => Role::Response,
        2 => Role::Error,
        _ => return Err(DecodeError::Invalid("role of a report")),
    };
    if reader.remaining() > BYTES_MAX {
        return Err(DecodeError::Invalid("size of a report"));
    }
    Ok(Frame { id, role, content: said.slice(said.len() - reader.remaining()..) })
}
