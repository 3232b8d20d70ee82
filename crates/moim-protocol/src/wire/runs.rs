//! Encodes the runs of a disk and the runs that a node has seen.

use bytes::Bytes;
use moim_core::codec::{DecodeError, Reader};

use super::codec::{AtMost, Field, Varint};
use super::layout::structs;
use crate::membership::{RUNS_MAX, RunMark, SEEN_RUNS_MAX, SeenRuns, StoredRun, StoredRuns};

structs! {
    RunMark { generation, run, batch: Varint };
    SeenRuns { marks: AtMost<SEEN_RUNS_MAX> };
    StoredRun { mark, has_served };
    StoredRuns { unlisted_generation, unlisted_batch, is_restored, heard_record, runs: AtMost<RUNS_MAX> };
}

fn encode(value: &impl Field) -> Bytes {
    let mut out = Vec::new();
    value.put(&mut out);
    out.into()
}

impl SeenRuns {
    /// Encodes the marks for the disk.
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        Self::take(&mut Reader::new(bytes), "seen runs")
    }
}

impl StoredRuns {
    /// Encodes the runs for the disk.
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        Self::take(&mut Reader::new(bytes), "runs")
    }
}

/// Appends the seen runs to a hello, unless there are none.
pub(super) fn put_seen(out: &mut Vec<u8>, seen: &SeenRuns) {
    if !seen.marks.is_empty() {
        seen.put(out);
    }
}

/// Decodes the seen runs at the end of a hello.
pub(super) fn seen(reader: &mut Reader) -> Result<SeenRuns, DecodeError> {
    if reader.remaining() == 0 {
        return Ok(SeenRuns::default());
    }
    SeenRuns::take(reader, "seen runs")
}

#[cfg(test)]
mod tests {
    use moim_core::NodeId;

    use super::super::{
        Greeting, HELLO_BYTES_MAX, LENGTH_BYTES, Throwaway, TlsOffer, decode_greeting,
        decode_hello, encode_greeting, encode_hello, samples,
    };
    use super::*;
    use crate::membership::Hello;

    const MARK: RunMark = RunMark { generation: 1, run: 2, batch: 3 };

    #[test]
    fn stored_runs_keep_their_bytes() {
        let runs = vec![StoredRun { mark: MARK, has_served: true }];
        let stored = StoredRuns {
            unlisted_generation: 4,
            unlisted_batch: 5,
            is_restored: true,
            heard_record: 6,
            runs,
        };
        let mark = b"\0\0\0\0\0\0\0\x01\0\0\0\x02\x03";
        let head = b"\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\x01\0\0\0\0\0\0\0\x06\x01";
        assert_eq!(stored.encode(), [&head[..], mark, b"\x01"].concat());
        assert_eq!(StoredRuns::decode(stored.encode()), Ok(stored));

        let seen = SeenRuns { marks: vec![(NodeId(6), MARK)] };
        assert_eq!(seen.encode(), [&b"\x01\0\0\0\0\0\0\0\x06"[..], mark].concat());
        assert_eq!(SeenRuns::decode(seen.encode()), Ok(seen));
    }

    #[test]
    fn both_kinds_of_hello_carry_the_longest_list() {
        let mark = RunMark { batch: u64::MAX, ..MARK };
        let seen = SeenRuns { marks: vec![(NodeId(6), mark); SEEN_RUNS_MAX] };
        let [.., hello] = samples::hellos();
        let hello = Hello { seen, ..hello };
        let body = |frame: Vec<u8>| Bytes::from(frame).slice(LENGTH_BYTES..);

        let mut frame = Vec::new();
        encode_hello(&hello, &mut frame);
        assert!(frame.len() < HELLO_BYTES_MAX / 2);
        assert_eq!(decode_hello(&body(frame)).as_ref(), Ok(&hello));

        let offer = TlsOffer { has_certificate: true, throwaway: Throwaway::Wanted };
        let greeting = Greeting::Hello(Box::new(hello), offer);
        let mut frame = Vec::new();
        encode_greeting(&greeting, &mut frame);
        assert_eq!(decode_greeting(&body(frame)), Ok(greeting));
    }
}
