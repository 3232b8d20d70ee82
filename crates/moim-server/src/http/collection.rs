//! Converts a hash, list, set or sorted set to its JSON document.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use moim_commands::{Contents, KeyType, Kind, decimal};

use super::document::{Collection, ScoredMember};

/// The document of a collection. Every element keeps its exact bytes.
pub(super) fn document(contents: &Contents) -> Collection {
    let elements = || contents.range(0..contents.len());
    let is_text = |bytes: &Bytes| std::str::from_utf8(bytes).is_ok();
    let base64 = !elements().all(|element| is_text(element.name()) && is_text(element.value()));
    let text = |bytes: &Bytes| {
        if base64 { STANDARD.encode(bytes) } else { String::from_utf8_lossy(bytes).into_owned() }
    };
    let mut document = Collection {
        kind: KeyType::Collection(contents.kind()).name().to_owned(),
        base64,
        expires_ms: Some(contents.expires_ms()).filter(|at_ms| *at_ms != 0),
        fields: BTreeMap::new(),
        items: Vec::new(),
        members: Vec::new(),
        scored_members: Vec::new(),
    };
    match contents.kind() {
        Kind::Hash => {
            document.fields = elements().map(|it| (text(it.name()), text(it.value()))).collect();
        }
        Kind::List => document.items = elements().map(|item| text(item.value())).collect(),
        Kind::Set => document.members = elements().map(|member| text(member.name())).collect(),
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
