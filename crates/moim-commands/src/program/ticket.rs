//! [`MessageTicket`]: lets the node that runs a program publish its messages for the client's node.

use bytes::BufMut as _;
use moim_core::NodeId;
use moim_core::codec::{DecodeError, Put as _, Reader};

/// Identifies the messages of one program, and says which messages come before them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageTicket {
    /// Counts the programs of the client's node.
    pub serial: u64,
    /// A node and its run. This is the client's node until the messages are published, and then their publisher.
    pub publisher: (NodeId, u64),
    /// The number of items that the node has published so far.
    pub position: u64,
}

impl MessageTicket {
    /// Appends the bytes that [`Self::decode`] reads.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.serial);
        out.put_u64(self.publisher.0.0);
        out.put_u64(self.publisher.1);
        out.put_varint(self.position);
    }

    /// Reads a ticket that another node has sent.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let serial = reader.varint("serial")?;
        let publisher = (NodeId(reader.u64("publisher")?), reader.u64("run")?);
        Ok(Self { serial, publisher, position: reader.varint("position")? })
    }
}
