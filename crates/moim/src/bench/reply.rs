//! Classifies Redis replies for the benchmark: success, missing key, or error.

use moim_api::resp::{Header, LINE_BYTES_MAX};

/// The meaning of a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// Any reply other than an error, an integer or null.
    Good,
    /// A whole number.
    Number(i64),
    /// No such key.
    Nothing,
    /// An error with its text.
    Error(String),
}

/// The bytes are not a Redis reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NoReply;

/// Parses the first reply in `bytes`, and returns it with its length. Returns `None` if it is incomplete. It knows only
/// the reply types that the benchmark's commands get.
pub(crate) fn take(bytes: &[u8]) -> Result<Option<(Reply, usize)>, NoReply> {
    let Some(end) = bytes.windows(2).position(|pair| pair == b"\r\n") else {
        return if bytes.len() > LINE_BYTES_MAX { Err(NoReply) } else { Ok(None) };
    };
    let after = end + 2;
    match Header::parse(&bytes[..end]).ok_or(NoReply)? {
        Header::Text(_) => Ok(Some((Reply::Good, after))),
        Header::Integer(number) => Ok(Some((Reply::Number(number), after))),
        Header::Null => Ok(Some((Reply::Nothing, after))),
        Header::Error(text) => {
            Ok(Some((Reply::Error(String::from_utf8_lossy(text).into_owned()), after)))
        }
        Header::Bulk(length) => {
            let whole = after.checked_add(length).and_then(|end| end.checked_add(2));
            let whole = whole.ok_or(NoReply)?;
            Ok((bytes.len() >= whole).then_some((Reply::Good, whole)))
        }
        Header::Array(_) => Err(NoReply),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_classified_and_measured() {
        let whole = |bytes: &[u8]| take(bytes).unwrap().unwrap();
        assert_eq!(whole(b"+OK\r\n+OK\r\n"), (Reply::Good, 5));
        assert_eq!(whole(b"$3\r\nabc\r\n"), (Reply::Good, 9));
        assert_eq!(whole(b"$-1\r\n"), (Reply::Nothing, 5));
        assert_eq!(
            whole(b"-OVERLOADED too much\r\n"),
            (Reply::Error("OVERLOADED too much".into()), 22)
        );
        assert_eq!(whole(b":2\r\n"), (Reply::Number(2), 4));
        assert_eq!(take(b":two\r\n"), Err(NoReply));
        assert_eq!(take(b"$3\r\nab"), Ok(None));
        assert_eq!(take(b""), Ok(None));
        assert_eq!(take(b"\r\n"), Err(NoReply));
        assert_eq!(take(b"HTTP/1.1 400\r\n"), Err(NoReply));
        assert_eq!(take(b"$99999999999999999999\r\n"), Err(NoReply));
    }
}
