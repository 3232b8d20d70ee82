//! Records what the programs of caching clients have read and written.
//!
//! A client's node knows the keys that a command names. It does not know the other keys that a script reads, or which
//! stored versions are the client's own work. The node that runs the program reports both.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut as _, Bytes};
use moim_core::NodeId;
use moim_core::codec::{DecodeError, Put as _, Reader};

use crate::program::keys_of;
use crate::table::Command;
use crate::{Arguments, Flag, Keys, OwnedArguments, SMALL_KEYS_MAX};

/// Identifies a command of a client that has enabled tracking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The client's node.
    pub node: NodeId,
    /// The id of the connection.
    pub client: u64,
    /// The command's position among all commands of that node's tracking clients.
    pub position: u64,
    /// Whether the node needs the undeclared keys that scripts read.
    pub wants_reads: bool,
    /// Whether the node needs the versions that only this client has written.
    pub wants_writes: bool,
}

impl Caller {
    /// Appends the bytes that [`Self::decode`] reads.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.node.0);
        out.put_varint(self.client);
        out.put_varint(self.position);
        out.extend([self.wants_reads, self.wants_writes].map(u8::from));
    }

    /// Reads a caller that another node has sent.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            node: NodeId(reader.u64("node")?),
            client: reader.varint("client")?,
            position: reader.varint("position")?,
            wants_reads: reader.u8("wants reads")? == 1,
            wants_writes: reader.u8("wants writes")? == 1,
        })
    }
}

/// The reads of the current run, and the authors of the finished runs' edits.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    caller: Option<Caller>,
    reads: BTreeSet<Bytes>,
    authors: BTreeMap<Bytes, Caller>,
    /// The authors of the edits that the current run has taken from a wide step.
    applied: BTreeMap<Bytes, Caller>,
}

impl Trace {
    pub(crate) fn begin(&mut self, caller: Option<Caller>) {
        self.caller = caller;
        self.reads.clear();
        self.applied.clear();
    }

    pub(crate) fn note_applied(&mut self, key: Bytes, author: Option<Caller>) {
        self.applied.extend(author.map(|author| (key, author)));
    }

    /// Records a command that a script runs.
    pub(crate) fn note_command<F>(&mut self, command: &Command<F>, arguments: Arguments<'_>) {
        let is_wanted = self.caller.is_some_and(|it| it.wants_reads);
        if is_wanted && command.has(Flag::READONLY) && self.reads.len() <= SMALL_KEYS_MAX {
            self.reads.extend(command.key_places(arguments).map(|at| arguments.bytes(at)));
        }
    }

    /// Forgets the reads of a script's declared keys, which the client's node tracks already.
    pub(crate) fn omit_declared(&mut self, commands: &[OwnedArguments]) {
        if let [script] = commands
            && !self.reads.is_empty()
        {
            for key in keys_of(script.borrow()) {
                self.reads.remove(key);
            }
        }
    }

    /// Records the keys that a finished run has written, and whether an earlier run had written each.
    pub(crate) fn note_writes<'a>(&mut self, writes: impl Iterator<Item = (&'a Bytes, bool)>) {
        let caller = self.caller.filter(|it| it.wants_writes);
        if caller.is_none() && self.authors.is_empty() && self.applied.is_empty() {
            return;
        }
        for (key, was_edited) in writes {
            let earlier = self.authors.remove(key).map(|it| (it.node, it.client));
            if let Some(it) =
                caller.filter(|it| !was_edited || earlier == Some((it.node, it.client)))
            {
                self.authors.insert(key.clone(), it);
            }
        }
        self.authors.append(&mut self.applied);
    }

    pub(crate) fn author_of(&self, key: &[u8]) -> Option<Caller> {
        self.authors.get(key).copied()
    }
}

impl Keys {
    /// Takes the keys that the scripts of the last run have read, if its caller needs them.
    pub fn take_traced_reads(&mut self) -> Option<(Caller, BTreeSet<Bytes>)> {
        self.trace.caller.map(|caller| (caller, std::mem::take(&mut self.trace.reads)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::{Code, NoScripts};

    /// The author of a key that these clients write in one step. Client 0 does not track.
    fn author_after(clients: &[u64]) -> Option<u64> {
        let mut keys = Keys::default();
        for &client in clients {
            let caller = Caller {
                node: NodeId(1),
                client,
                position: 1,
                wants_reads: false,
                wants_writes: true,
            };
            let caller = (client > 0).then_some(caller);
            let code = Code { caller, ..Code::single(OwnedArguments::of(&["set", "k", "v"])) };
            keys.begin(1);
            code.run(&mut keys, &mut NoScripts);
            keys.end().unwrap();
        }
        keys.into_edits().next().unwrap().author.map(|it| it.client)
    }

    #[test]
    fn an_edit_has_an_author_only_if_no_other_client_wrote_the_key() {
        assert_eq!(author_after(&[7, 7]), Some(7));
        for clients in [&[0, 7][..], &[7, 0], &[7, 8], &[7, 8, 8]] {
            assert_eq!(author_after(clients), None, "{clients:?}");
        }
    }
}
