//! Collects the replies of a program's commands. Large values are copied last, so a refused program never copies them.

use crate::{Protocol, Reply};

/// A reply of this many bytes is large.
const LARGE_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Output {
    /// The replies without the large values.
    pub(super) encoded: Vec<u8>,
    /// The large values, each with its position in `encoded`.
    values: Vec<(usize, Reply)>,
    value_bytes: usize,
}

impl Output {
    pub(super) fn bytes(&self) -> usize {
        self.encoded.len() + self.value_bytes
    }

    /// Appends a reply that has this [`Reply::weight`].
    #[inline]
    pub(super) fn push(&mut self, reply: Reply, weight: usize, protocol: Protocol) {
        if weight >= LARGE_BYTES {
            if matches!(reply, Reply::Bulk(_)) {
                self.value_bytes += weight;
                return self.values.push((self.encoded.len(), reply));
            }
            self.encoded.reserve(weight);
        }
        reply.encode(protocol, &mut self.encoded);
    }

    #[inline]
    pub(super) fn finish(self, protocol: Protocol) -> Vec<u8> {
        if self.values.is_empty() {
            return self.encoded;
        }
        let mut whole = Vec::with_capacity(self.bytes());
        let mut start = 0;
        for (end, value) in self.values {
            whole.extend_from_slice(&self.encoded[start..end]);
            value.encode(protocol, &mut whole);
            start = end;
        }
        whole.extend_from_slice(&self.encoded[start..]);
        whole
    }
}
