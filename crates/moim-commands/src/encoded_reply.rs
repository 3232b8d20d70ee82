//! A reply that is already encoded for its client.
//!
//! The node that runs a program encodes the reply once, and the client's node usually passes the bytes on. Code that must
//! inspect such a reply uses the methods here, which accept both RESP2 and RESP3.

use bytes::Bytes;

use crate::{Protocol, Reply, number};

/// The deepest nesting that [`EncodedReply::decode`] accepts.
const DEPTH_MAX: u32 = 32;

/// The bytes of a reply, in the protocol of its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedReply(Bytes);

impl<T: Into<Bytes>> From<T> for EncodedReply {
    fn from(bytes: T) -> Self {
        Self(bytes.into())
    }
}

impl EncodedReply {
    /// Encodes a reply.
    pub fn of(reply: &Reply, protocol: Protocol) -> Self {
        let mut out = Vec::new();
        reply.encode(protocol, &mut out);
        out.into()
    }

    /// Joins arrays, or maps, into one. Returns `None` if there are no parts or a part has no length.
    pub fn concat(parts: &[Self]) -> Option<Self> {
        let (kind, ..) = header(&parts.first()?.0, 0)?;
        let (mut total, mut bodies) = (0_i64, Vec::new());
        for Self(part) in parts {
            let (_, count, start) = header(part, 0)?;
            total = total.checked_add(count?)?;
            bodies.push(part.get(start..)?);
        }
        let head = format!("{}{total}\r\n", char::from(kind));
        bodies.insert(0, head.as_bytes());
        Some(bodies.concat().into())
    }

    /// The bytes to send.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// Whether it is an error.
    pub fn is_error(&self) -> bool {
        self.error_text().is_some()
    }

    /// The text of an error, without the line ending.
    pub fn error_text(&self) -> Option<&[u8]> {
        self.line(b'-')
    }

    /// Whether it is an error whose first word is this code.
    pub fn has_code(&self, code: &str) -> bool {
        self.error_text().is_some_and(|text| begins_with_code(text, code))
    }

    /// The text of a simple string, such as `OK`.
    pub fn status(&self) -> Option<&[u8]> {
        self.line(b'+')
    }

    /// The number, if it is an integer.
    pub fn integer(&self) -> Option<i64> {
        number::integer(self.line(b':')?)
    }

    /// Whether it is a null of either kind.
    pub fn is_null(&self) -> bool {
        matches!(&*self.0, b"_\r\n" | b"$-1\r\n" | b"*-1\r\n")
    }

    /// The contents of a bulk string.
    pub fn bulk(&self) -> Option<&[u8]> {
        let (b'$', Some(0..), start) = header(&self.0, 0)? else { return None };
        self.0.get(start..)?.strip_suffix(b"\r\n")
    }

    /// Whether it is a bulk string, an array or a map, as opposed to a null, a number, a status or an error.
    pub fn has_contents(&self) -> bool {
        matches!(self.0[..], [b'*' | b'$' | b'%', b'0'..=b'9', ..])
    }

    /// The elements of an array.
    pub fn elements(&self) -> Option<Vec<Self>> {
        Some(split_array(&self.0)?.into_iter().map(Self).collect())
    }

    /// Reports for each element of an array of strings and nulls whether it is a string.
    pub fn visit_strings(&self, mut visit: impl FnMut(bool)) {
        let Some((b'*', _, mut at)) = header(&self.0, 0) else { return };
        while let Some((_, length, next)) = header(&self.0, at) {
            let length = length.and_then(|it| usize::try_from(it).ok());
            at = length.map_or(next, |it| it.saturating_add(next + 2));
            visit(length.is_some());
        }
    }

    /// Parses the reply. Returns `None` if it is malformed.
    pub fn decode(&self) -> Option<Reply> {
        let mut at = 0;
        decode_at(&self.0, &mut at, 0).filter(|_| at == self.0.len())
    }

    fn line(&self, kind: u8) -> Option<&[u8]> {
        self.0.strip_prefix(&[kind])?.strip_suffix(b"\r\n")
    }
}

pub(crate) fn begins_with_code(error: &[u8], code: &str) -> bool {
    error.split(|byte| *byte == b' ').next() == Some(code.as_bytes())
}

/// The encoded elements of an encoded array; `None` if the bytes are something else.
pub fn split_array(encoded: &Bytes) -> Option<Vec<Bytes>> {
    let (b'*', count, mut at) = header(encoded, 0)? else { return None };
    let mut elements = Vec::new();
    for _ in 0..usize::try_from(count?).ok()? {
        let end = end_of_reply(encoded, at)?;
        elements.push(encoded.slice(at..end));
        at = end;
    }
    Some(elements)
}

/// The type byte of the line at `at`, the number that follows it if there is one, and the position of the next line.
fn header(bytes: &[u8], at: usize) -> Option<(u8, Option<i64>, usize)> {
    let (&kind, rest) = bytes.get(at..)?.split_first()?;
    let line = &rest[..rest.iter().position(|byte| *byte == b'\r')?];
    Some((kind, number::integer(line), at + line.len() + 3))
}

/// Parses the reply at `at`, and moves `at` past it.
fn decode_at(bytes: &Bytes, at: &mut usize, depth: u32) -> Option<Reply> {
    let (kind, number, next) = header(bytes, *at).filter(|_| depth < DEPTH_MAX)?;
    let (line, length) =
        (bytes.slice(*at + 1..next - 2), number.and_then(|it| usize::try_from(it).ok()));
    *at = next;
    let mut item = || decode_at(bytes, at, depth + 1);
    Some(match (kind, length) {
        (b'+', _) => Reply::Simple(line),
        (b'-', _) => Reply::Error(line),
        (b':', _) => Reply::Integer(number?),
        (b',', _) => Reply::Double(std::str::from_utf8(&line).ok()?.parse().ok()?),
        (b'#', _) => Reply::Boolean(line == "t"),
        (b'_' | b'$' | b'*', None) => Reply::Null,
        (b'*', Some(count)) => Reply::Array((0..count).map(|_| item()).collect::<Option<_>>()?),
        (b'~', Some(count)) => Reply::Set((0..count).map(|_| item()).collect::<Option<_>>()?),
        (b'%', Some(count)) => {
            Reply::Map((0..count).map(|_| Some((item()?, item()?))).collect::<Option<_>>()?)
        }
        (b'$' | b'=', Some(length)) => {
            let text = bytes.get(next..)?.get(..length)?;
            *at += length + 2;
            match kind {
                b'$' => Reply::Bulk(bytes.slice_ref(text)),
                _ => Reply::Verbatim(
                    String::from_utf8_lossy(text.strip_prefix(b"txt:")?).into_owned(),
                ),
            }
        }
        _ => return None,
    })
}

fn end_of_reply(bytes: &[u8], mut at: usize) -> Option<usize> {
    let mut replies: usize = 1;
    while replies > 0 {
        let (kind, number, next) = header(bytes, at)?;
        (at, replies) = (next, replies - 1);
        match (kind, number.and_then(|number| usize::try_from(number).ok())) {
            (b'$' | b'=', Some(length)) => at = at.checked_add(length)?.checked_add(2)?,
            (b'*' | b'~' | b'>', Some(count)) => replies = replies.checked_add(count)?,
            (b'%', Some(count)) => replies = replies.checked_add(count.checked_mul(2)?)?,
            _ => {}
        }
    }
    (at <= bytes.len()).then_some(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_decoded_unless_it_is_truncated_or_too_deep() {
        let map = Reply::map([("a", Reply::Set(vec![Reply::word(""), Reply::Double(1.5)]))]);
        let (text, error) = (Reply::Verbatim("a\r\nb".to_owned()), Reply::error("ERR no"));
        let reply =
            Reply::Array(vec![Reply::OK, Reply::Integer(-1), Reply::Null, map, text, error]);
        let EncodedReply(bytes) = EncodedReply::of(&reply, Protocol::Resp3);
        assert!((0..bytes.len()).all(|end| EncodedReply(bytes.slice(..end)).decode().is_none()));
        assert_eq!(EncodedReply(bytes).decode(), Some(reply));
        assert_eq!(EncodedReply::from("*1\r\n".repeat(100) + ":1\r\n").decode(), None);
    }

    #[test]
    fn an_encoded_array_is_split_into_its_elements() {
        let nested =
            Reply::Array(vec![Reply::map([("a", Reply::word("*1\r\n"))]), Reply::NullArray]);
        let elements =
            [Reply::Integer(3), nested, Reply::Null, Reply::error("ERR 5"), Reply::word("")];
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let encoded = |reply: &Reply| {
                let mut out = Vec::new();
                reply.encode(protocol, &mut out);
                Bytes::from(out)
            };
            let array = encoded(&Reply::Array(elements.to_vec()));
            assert_eq!(split_array(&array), Some(elements.iter().map(encoded).collect()));
            assert_eq!(split_array(&array.slice(..array.len() - 1)), None);
            assert_eq!(split_array(&encoded(&Reply::NullArray)), None);
        }
    }

    #[test]
    fn strings_are_told_from_nulls() {
        let array = Reply::Array(vec![Reply::word("_\r\n"), Reply::Null, Reply::word("")]);
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let mut hits = Vec::new();
            EncodedReply::of(&array, protocol).visit_strings(|is_hit| hits.push(is_hit));
            assert_eq!(hits, [true, false, true]);
        }
    }

    #[test]
    fn each_accessor_accepts_only_its_own_type() {
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let replies = [
                Reply::OK,
                Reply::error("OOM full"),
                Reply::Integer(-1),
                Reply::word("-1\r\n"),
                Reply::Null,
                Reply::NullArray,
            ];
            for (at, reply) in replies.iter().enumerate() {
                let reply = EncodedReply::of(reply, protocol);
                assert_eq!(reply.status(), (at == 0).then_some(&b"OK"[..]));
                assert_eq!(reply.error_text(), (at == 1).then_some(&b"OOM full"[..]));
                assert_eq!((reply.has_code("OOM"), reply.has_code("OO")), (at == 1, false));
                assert_eq!(reply.integer(), (at == 2).then_some(-1));
                assert_eq!(reply.bulk(), (at == 3).then_some(&b"-1\r\n"[..]));
                assert_eq!((reply.has_contents(), reply.is_null()), (at == 3, at > 3));
            }
        }
    }
}
