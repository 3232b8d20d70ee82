//! Converts a hash, list, set, sorted set or stream to its JSON document.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use moim_commands::{Contents, KeyType, Kind, Stream, decimal};

use super::document::{Collection, ScoredMember, StreamEntry};

/// The document of a collection. Every element keeps its exact bytes.
pub(super) fn document(contents: &Contents) -> Collection {
    let elements = || contents.range(0..contents.len());
    let is_text = |bytes: &Bytes| std::str::from_utf8(bytes).is_ok();
    let stream = Stream::of(contents.clone());
    let base64 = !match &stream {
        Some(stream) => stream.iter().all(|entry| entry.words().all(|word| is_text(&word))),
        None => elements().all(|element| is_text(element.name()) && is_text(element.value())),
    };
    let text = |bytes: &Bytes| {
        if base64 { STANDARD.encode(bytes) } else { String::from_utf8_lossy(bytes).into_owned() }
    };
    let mut document = Collection {
        kind: KeyType::Collection(contents.kind()).name().to_owned(),
        base64,
        expires_ms: Some(contents.expires_ms()).filter(|at_ms| *at_ms != 0),
        fields: BTreeMap::new(),
        fields_expire_ms: BTreeMap::new(),
        items: Vec::new(),
        members: Vec::new(),
        scored_members: Vec::new(),
        entries: None,
    };
    match contents.kind() {
        Kind::Hash => {
            document.fields = elements().map(|it| (text(it.name()), text(it.value()))).collect();
            let expiring = elements().filter(|it| it.expires_ms() != 0);
            document.fields_expire_ms =
                expiring.map(|it| (text(it.name()), it.expires_ms())).collect();
        }
        Kind::List | Kind::Bitmap | Kind::Counter => {
            document.items = elements().map(|item| text(item.value())).collect();
        }
        Kind::Set => document.members = elements().map(|member| text(member.name())).collect(),
        Kind::Stream => {
            let entries = stream.iter().flat_map(Stream::iter).map(|entry| {
                let mut words = entry.words().map(|word| text(&word));
                let fields = std::iter::from_fn(|| Some([words.next()?, words.next()?])).collect();
                StreamEntry { id: entry.id().to_string(), fields }
            });
            document.entries = Some(entries.collect());
        }
        Kind::SortedSet => {
            let members = contents.range_by_score(0..contents.len()).map(|member| ScoredMember {
                member: text(member.name()),
                score: decimal::general(member.score(), 17),
            });
            document.scored_members = members.collect();
        }
    }
    document
}
