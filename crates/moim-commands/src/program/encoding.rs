//! The bytes of a program between nodes.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::ring::{PartitionCount, Slot};

use super::{Answers, Channel, Code, MessageTicket, ScriptOptions};
use crate::acl::Permissions;
use crate::trace::Caller;
use crate::{
    Extent, KeyOrder, KeyQuery, KeyType, Listings, OwnedArguments, Protocol, ScanListing, TtlPolicy,
};

const LAYOUT: u8 = 1;
/// The flags in the byte of the layout.
const IGNORES_LIMIT: u8 = 128;
const HAS_TICKET: u8 = 64;
const HAS_SCANS: u8 = 32;
const HAS_DEADLINES: u8 = 16;
const HAS_SCRIPT_OPTIONS: u8 = 8;

const RESP3: u8 = 1;
const TRANSACTION: u8 = 2;
const MAY_LIST: u8 = 4;
const WAKE_UP: u8 = 8;
const RESTRICTED: u8 = 16;
const TRACED: u8 = 128;
const HAS_ANSWERS: u8 = 32;
const MAY_SPAN: u8 = 64;

impl Code {
    /// Appends the bytes that [`Self::decode`] reads.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mark = |mark: u8, is_set: bool| if is_set { mark } else { 0 };
        let answers = self.listings.as_ref().and_then(|listings| listings.answers.as_ref());
        let marks = mark(RESP3, self.protocol == Protocol::Resp3)
            | mark(TRANSACTION, self.is_transaction)
            | mark(MAY_LIST, self.listings.is_some())
            | mark(WAKE_UP, self.wants_wake_up)
            | mark(MAY_SPAN, self.may_span)
            | mark(TRACED, self.caller.is_some())
            | mark(HAS_ANSWERS, answers.is_some())
            | mark(RESTRICTED, self.permissions.is_some());
        let deadlines = self.listings.as_ref().map_or(&[][..], |listings| &listings.deadlines);
        let flags = mark(IGNORES_LIMIT, self.ignores_limit)
            | mark(HAS_DEADLINES, !deadlines.is_empty())
            | mark(HAS_SCANS, self.listings.as_ref().is_some_and(|it| it.scans.is_some()))
            | mark(HAS_TICKET, self.ticket.is_some())
            | mark(HAS_SCRIPT_OPTIONS, self.script_options.is_some());
        out.extend([LAYOUT | flags, marks]);
        out.put_varint(self.ttl.default_ms);
        out.put_varint(self.ttl.max_ms);
        out.put_varint(self.reply_bytes_max as u64);
        out.put_varint(self.seed);
        if let Some(ticket) = &self.ticket {
            ticket.encode(out);
        }
        if let Some(caller) = &self.caller {
            caller.encode(out);
        }
        if let Some(permissions) = &self.permissions {
            out.put_length_prefixed(&permissions.rules());
        }
        if let Some(options) = &self.script_options {
            options.encode(out);
        }
        out.put_varint(self.commands.len() as u64);
        for command in &self.commands {
            command.encode(out);
        }
        if let Some(answers) = answers {
            put_answers(out, answers);
        }
        if !deadlines.is_empty() {
            put_list(out, deadlines.iter().map(|it| &*it.0));
            for (_, deadline_ms) in deadlines {
                out.put_varint(*deadline_ms);
            }
        }
        if let Some(listings) = self.listings.as_ref().filter(|listings| !listings.is_empty()) {
            out.put_varint(listings.count.map_or(0, |count| count + 1));
            out.put_varint(listings.patterns.len() as u64);
            for (query, keys) in &listings.patterns {
                out.put_length_prefixed(&query.encode());
                put_list(out, keys.iter().map(|key| &**key));
            }
            for scan in listings.scans.iter().flatten() {
                put_scan(out, scan);
            }
        }
    }

    /// Reads a program that another node has sent.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let layout = reader.u8("layout")?;
        if layout & !(IGNORES_LIMIT | HAS_TICKET | HAS_SCANS | HAS_DEADLINES | HAS_SCRIPT_OPTIONS)
            != LAYOUT
        {
            return Err(DecodeError::Invalid("layout"));
        }
        let marks = reader.u8("marks")?;
        let protocol = if marks & RESP3 == 0 { Protocol::Resp2 } else { Protocol::Resp3 };
        let default_ms = reader.varint("default TTL")?;
        let ttl = TtlPolicy { default_ms, max_ms: reader.varint("longest TTL")? };
        let reply_bytes_max = reader.count("longest reply", usize::MAX)?;
        let seed = reader.varint("seed")?;
        let ticket =
            (layout & HAS_TICKET != 0).then(|| MessageTicket::decode(&mut reader)).transpose()?;
        let caller = (marks & TRACED != 0).then(|| Caller::decode(&mut reader)).transpose()?;
        let permissions =
            (marks & RESTRICTED != 0).then(|| permissions(&mut reader)).transpose()?;
        let script_options = (layout & HAS_SCRIPT_OPTIONS != 0)
            .then(|| ScriptOptions::decode(&mut reader))
            .transpose()?;
        let mut commands = Vec::new();
        for _ in 0..reader.count("commands", reader.remaining())? {
            commands.push(OwnedArguments::decode(&mut reader)?);
        }
        let answers = (marks & HAS_ANSWERS != 0).then(|| answers(&mut reader)).transpose()?;
        let expiring = if layout & HAS_DEADLINES == 0 { Vec::new() } else { list(&mut reader)? };
        let deadlines = expiring.into_iter().map(|key| Ok((key, reader.varint("deadline")?)));
        let deadlines = deadlines.collect::<Result<_, DecodeError>>()?;
        let listings = if marks & MAY_LIST == 0 {
            None
        } else {
            let listings = listings(&mut reader)?;
            let scans = (layout & HAS_SCANS != 0).then(|| scans(&mut reader)).transpose()?;
            Some(Listings { scans, answers, deadlines, ..listings })
        };
        reader.finish()?;
        let (is_transaction, wants_wake_up) = (marks & TRANSACTION != 0, marks & WAKE_UP != 0);
        Ok(Self {
            commands,
            is_transaction,
            protocol,
            reply_bytes_max,
            ttl,
            seed,
            listings,
            wants_wake_up,
            may_span: marks & MAY_SPAN != 0,
            caller,
            permissions,
            script_options: script_options.map(Box::new),
            ignores_limit: layout & IGNORES_LIMIT != 0,
            ticket: ticket.map(Box::new),
        })
    }
}

fn permissions(reader: &mut Reader) -> Result<Arc<Permissions>, DecodeError> {
    let rules = reader.slice("permissions")?;
    Permissions::parse(&rules).map(Arc::new).or(Err(DecodeError::Invalid("permissions")))
}

fn put_answers(out: &mut Vec<u8>, Answers { replies, subscribers }: &Answers) {
    out.put_varint(replies.len() as u64);
    for (command, reply) in replies {
        command.encode(out);
        out.put_length_prefixed(reply.as_bytes());
    }
    out.put_varint(subscribers.channels.len() as u64);
    for (channel, count) in &subscribers.channels {
        out.push(channel.is_sharded.into());
        out.put_length_prefixed(&channel.name);
        out.put_varint(*count);
    }
    out.put_varint(subscribers.patterns.len() as u64);
    for (pattern, count) in &subscribers.patterns {
        out.put_length_prefixed(pattern);
        out.put_varint(*count);
    }
    out.push(subscribers.is_complete.into());
}

fn answers(reader: &mut Reader) -> Result<Arc<Answers>, DecodeError> {
    let Answers { mut replies, mut subscribers } = Answers::default();
    for _ in 0..reader.count("replies", reader.remaining())? {
        replies.push((OwnedArguments::decode(reader)?, reader.slice("reply")?.into()));
    }
    for _ in 0..reader.count("channels", reader.remaining())? {
        let channel =
            Channel { is_sharded: reader.u8("is sharded")? == 1, name: reader.slice("channel")? };
        subscribers.channels.insert(channel, reader.varint("subscribers")?);
    }
    for _ in 0..reader.count("patterns", reader.remaining())? {
        let length = reader.count("pattern length", crate::glob::PATTERN_BYTES_MAX)?;
        subscribers.patterns.push((reader.take("pattern", length)?, reader.varint("subscribers")?));
    }
    subscribers.is_complete = reader.u8("is complete")? == 1;
    Ok(Arc::new(Answers { replies, subscribers }))
}

fn put_list<'a>(out: &mut Vec<u8>, items: impl ExactSizeIterator<Item = &'a [u8]>) {
    out.put_varint(items.len() as u64);
    items.for_each(|item| out.put_length_prefixed(item));
}

fn list(reader: &mut Reader) -> Result<Vec<Bytes>, DecodeError> {
    let count = reader.count("list length", reader.remaining())?;
    (0..count).map(|_| reader.slice("list item")).collect()
}

fn listings(reader: &mut Reader) -> Result<Listings, DecodeError> {
    let mut listings = Listings::default();
    if reader.remaining() == 0 {
        return Ok(listings);
    }
    listings.count = reader.varint("key count")?.checked_sub(1);
    for _ in 0..reader.count("listings", reader.remaining())? {
        listings.patterns.push((query(reader)?, list(reader)?.into()));
    }
    Ok(listings)
}

fn query(reader: &mut Reader) -> Result<KeyQuery, DecodeError> {
    KeyQuery::decode(&reader.slice("query")?).ok_or(DecodeError::Invalid("query"))
}

fn put_scan(out: &mut Vec<u8>, ScanListing { query, extent, keys }: &ScanListing) {
    out.put_length_prefixed(&query.encode());
    out.put_varint(extent.order.partitions.get().into());
    out.put_varint(extent.order.only_slot.map_or(0, |slot| u64::from(slot.get()) + 1));
    out.put_varint(extent.from);
    out.put_varint(extent.next);
    put_list(out, keys.iter().map(|key| &**key));
}

/// Reads listings up to the end of the program.
fn scans(reader: &mut Reader) -> Result<Vec<ScanListing>, DecodeError> {
    let mut scans = Vec::new();
    while reader.remaining() > 0 {
        let query = query(reader)?;
        let partitions = PartitionCount::new(reader.varint("partitions")?);
        let partitions = partitions.or(Err(DecodeError::Invalid("partitions")))?;
        let slot =
            |it| u16::try_from(it).ok().and_then(Slot::new).ok_or(DecodeError::Invalid("slot"));
        let only_slot = reader.varint("slot")?.checked_sub(1).map(slot).transpose()?;
        let order = KeyOrder { partitions, only_slot };
        let extent =
            Extent { order, from: reader.varint("cursor")?, next: reader.varint("cursor")? };
        scans.push(ScanListing { query, extent, keys: list(reader)?.into() });
    }
    Ok(scans)
}

impl KeyQuery {
    /// One byte for the type, which is 0 for all types, and then the pattern.
    pub(super) fn encode(&self) -> Vec<u8> {
        let numbered = (1..).zip(KeyType::ALL).find(|&(_, it)| Some(it) == self.only);
        [&[numbered.map_or(0, |(number, _)| number)], &*self.pattern].concat()
    }

    pub(super) fn decode(bytes: &Bytes) -> Option<Self> {
        let only = match usize::from(*bytes.first()?).checked_sub(1) {
            Some(at) => Some(*KeyType::ALL.get(at)?),
            None => None,
        };
        Some(Self { pattern: bytes.slice(1..), only })
    }
}
