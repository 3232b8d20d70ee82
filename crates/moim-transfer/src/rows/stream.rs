//! The JSON of a stream: its entries, its counters and its consumer groups. Only `entries` is required.

use moim_api::record::Bytes;
use moim_core::object::stream::{self, Counters, Cursor, Stream, StreamId};
use serde::{Deserialize, Serialize};

use super::{Spelling, excerpt, json};

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    entries: Vec<Entry>,
    last_id: Option<String>,
    max_deleted_id: Option<String>,
    #[serde(default)]
    entries_added: u64,
    #[serde(default)]
    groups: Vec<Group>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    id: String,
    /// Names and values. A name may occur twice.
    fields: Vec<[String; 2]>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Group {
    name: String,
    last_delivered_id: String,
    entries_read: Option<u64>,
    #[serde(default)]
    consumers: Vec<Consumer>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Consumer {
    name: String,
    seen_ms: u64,
    active_ms: Option<u64>,
    #[serde(default)]
    pending: Vec<Pending>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Pending {
    id: String,
    delivered_ms: u64,
    deliveries: u64,
}

/// Returns `None` if the spelling cannot hold the stream's bytes.
pub(super) fn write(stream: &Stream, spelling: Spelling) -> Option<String> {
    let entry = |entry: stream::Entry<'_>| {
        let words = entry.words().map(|word| spelling.write(&word)).collect::<Option<Vec<_>>>()?;
        Some(Entry { id: entry.id().to_string(), fields: words.as_chunks().0.to_vec() })
    };
    let group = |(name, cursor): (Bytes, Cursor)| {
        Some(Group {
            name: spelling.write(&name)?,
            last_delivered_id: cursor.last_delivered_id.to_string(),
            entries_read: cursor.entries_read,
            consumers: consumers(stream, &name, spelling)?,
        })
    };
    let counters = stream.counters();
    let document = Document {
        entries: stream.iter().map(entry).collect::<Option<_>>()?,
        last_id: Some(counters.last_id.to_string()),
        max_deleted_id: Some(counters.max_deleted_id.to_string()),
        entries_added: counters.entries_added,
        groups: stream.groups().map(group).collect::<Option<_>>()?,
    };
    Some(serde_json::to_string(&document).expect("the document has no maps"))
}

fn consumers(stream: &Stream, group: &[u8], spelling: Spelling) -> Option<Vec<Consumer>> {
    let consumer = |(name, times): (Bytes, stream::Consumer)| {
        let pending =
            stream.pending_of(group, &name, StreamId::MIN..=StreamId::MAX).map(|it| Pending {
                id: it.id.to_string(),
                delivered_ms: it.delivered_ms,
                deliveries: it.deliveries,
            });
        let pending = pending.collect();
        Some(Consumer {
            name: spelling.write(&name)?,
            seen_ms: times.seen_ms,
            active_ms: times.active_ms,
            pending,
        })
    };
    stream.consumers(group).map(consumer).collect()
}

pub(super) fn read(text: &str, spelling: Spelling) -> Result<Stream, String> {
    let document: Document = serde_json::from_str(text).map_err(json::describe)?;
    let mut stream = Stream::default();
    for entry in document.entries {
        let id = id(&entry.id)?;
        if id <= stream.counters().last_id {
            return Err(format!("the id {id} is not above the one before it"));
        }
        if entry.fields.is_empty() {
            return Err(format!("the entry {id} has no field"));
        }
        let words = entry.fields.into_iter().flatten().map(|word| spelling.read(word));
        stream.append(id, words.collect::<Result<Vec<_>, _>>()?);
    }
    stream.set_counters(Counters {
        last_id: document.last_id.as_deref().map_or(Ok(StreamId::MIN), id)?,
        max_deleted_id: document.max_deleted_id.as_deref().map_or(Ok(StreamId::MIN), id)?,
        entries_added: document.entries_added,
    });
    for group in document.groups {
        read_group(&mut stream, group, spelling)?;
    }
    Ok(stream)
}

fn read_group(stream: &mut Stream, document: Group, spelling: Spelling) -> Result<(), String> {
    let group = spelling.read(document.name)?;
    if stream.cursor(&group).is_some() {
        return Err(format!("the group {} occurs twice", excerpt(&group)));
    }
    let last_delivered_id = id(&document.last_delivered_id)?;
    stream.start_group(&group, Cursor { last_delivered_id, entries_read: document.entries_read });
    for Consumer { name, seen_ms, active_ms, pending } in document.consumers {
        let name = spelling.read(name)?;
        if stream.consumer(&group, &name).is_some() {
            return Err(format!("the consumer {} occurs twice", excerpt(&name)));
        }
        stream.put_consumer(&group, &name, stream::Consumer { seen_ms, active_ms });
        for Pending { id: text, delivered_ms, deliveries } in pending {
            let (id, consumer) = (id(&text)?, name.clone());
            if stream.pending(&group, id..=id).len() > 0 {
                return Err(format!("the pending entry {id} occurs twice"));
            }
            stream.put_pending(&group, &stream::Pending { id, consumer, delivered_ms, deliveries });
        }
    }
    Ok(())
}

fn id(text: &str) -> Result<StreamId, String> {
    let id = text
        .split_once('-')
        .and_then(|(ms, sequence)| Some(StreamId::new(ms.parse().ok()?, sequence.parse().ok()?)));
    id.ok_or_else(|| format!("{} is not an id such as 1700000000000-0", excerpt(text.as_bytes())))
}
