//! [`Content`]: the value of a key as a client sees it, without the history that merging needs.

use bytes::Bytes;
use moim_core::object::{Bitmap, BlockWrite};

use crate::work::Work;
use crate::{Contents, Expiry, Hash, KeyType, Keys, Kind, Reply, Stream};

/// A value of any type. A collection other than a stream has at least one element.
#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    /// A string.
    String(Bytes),
    /// The items of a list, from its left end to its right end.
    List(Vec<Bytes>),
    /// The members of a set.
    Set(Vec<Bytes>),
    /// The members of a sorted set, each with its score.
    SortedSet(Vec<(Bytes, f64)>),
    /// The fields of a hash, each with its value.
    Hash(Vec<(Bytes, Bytes)>),
    /// The same if a field expires. Each field also has its deadline in Unix milliseconds, or 0 for none.
    ExpiringHash(Vec<(Bytes, Bytes, u64)>),
    /// A stream with its groups.
    Stream(Stream),
}

impl Content {
    /// The elements of a collection, in the order in which commands list them.
    pub fn of(contents: &Contents) -> Self {
        let elements = contents.range(0..contents.len());
        match contents.kind() {
            Kind::List => Self::List(elements.map(|item| item.value().clone()).collect()),
            Kind::Bitmap => {
                let bitmap = Bitmap::of(contents.clone()).unwrap_or_default();
                Self::String(bitmap.read(0..bitmap.len()).into())
            }
            Kind::Counter => Self::String(contents.at(0).map_or_default(|it| it.value().clone())),
            Kind::Set => Self::Set(elements.map(|member| member.name().clone()).collect()),
            Kind::Stream => Self::Stream(Stream::of(contents.clone()).unwrap_or_default()),
            Kind::Hash => {
                let hash = Hash::of(contents.clone(), 0);
                let fields = hash.fields().into_iter();
                let owned =
                    fields.map(|it| (it.name().clone(), it.value().clone(), it.expires_ms()));
                Self::of_fields(owned.collect())
            }
            Kind::SortedSet => {
                let members = contents.range_by_score(0..contents.len());
                Self::SortedSet(members.map(|it| (it.name().clone(), it.score())).collect())
            }
        }
    }

    /// A hash with these names, values and deadlines.
    pub fn of_fields(fields: Vec<(Bytes, Bytes, u64)>) -> Self {
        if fields.iter().any(|(_, _, deadline_ms)| *deadline_ms != 0) {
            return Self::ExpiringHash(fields);
        }
        Self::Hash(fields.into_iter().map(|(name, value, _)| (name, value)).collect())
    }

    /// The number of elements. A string counts as one.
    pub fn elements(&self) -> usize {
        match self {
            Self::String(_) => 1,
            Self::List(items) | Self::Set(items) => items.len(),
            Self::SortedSet(members) => members.len(),
            Self::Hash(fields) => fields.len(),
            Self::ExpiringHash(fields) => fields.len(),
            Self::Stream(stream) => stream.contents().len(),
        }
    }

    /// The bytes of the string or of all elements.
    pub fn bytes(&self) -> usize {
        match self {
            Self::String(string) => string.len(),
            Self::List(items) | Self::Set(items) => items.iter().map(Bytes::len).sum(),
            Self::SortedSet(members) => {
                members.iter().map(|(member, _)| member.len() + size_of::<f64>()).sum()
            }
            Self::Stream(stream) => {
                let records = stream.contents().range(0..self.elements());
                records.map(|record| record.name().len() + record.value().len()).sum()
            }
            Self::ExpiringHash(fields) => {
                fields.iter().map(|(field, value, _)| field.len() + value.len()).sum()
            }
            Self::Hash(fields) => {
                fields.iter().map(|(field, value)| field.len() + value.len()).sum()
            }
        }
    }
}

impl Keys {
    /// The key's value, of any type.
    pub fn content(&mut self, key: &[u8]) -> Result<Option<Content>, Reply> {
        if self.kind(key)? == Some(KeyType::String) {
            return Ok(self.string(key)?.map(Content::String));
        }
        let Some(mut contents) = self.collection(key)? else { return Ok(None) };
        Work::Lookup.charge(self, contents.len())?;
        contents.remove_expired_fields(self.now_ms(), usize::MAX);
        Ok(Some(Content::of(&contents)))
    }

    /// Replaces the key's value, of whatever type. An expiry in the past deletes the key.
    pub fn set_content(
        &mut self,
        key: &[u8],
        content: Content,
        expiry: Expiry,
    ) -> Result<(), Reply> {
        if !matches!(content, Content::String(_)) {
            // A short payload can hold a million elements. They are rejected before time and memory go into their tree.
            self.check_written_elements(content.elements() as u64)?;
            Work::Change.charge(self, content.elements())?;
        }
        let contents = match content {
            // Only a bitmap can exceed the pair limit.
            Content::String(string)
                if !self.fits_pair(key, string.len()) && self.uses_blocks(key, string.len()) =>
            {
                Bitmap::of_string(&string, BlockWrite::Replaces).into_contents()
            }
            Content::String(string) => return self.set(key, string, expiry),
            Content::List(items) => {
                filled(Kind::List, items, |list, item| list.insert_item(list.len(), item))
            }
            Content::Stream(stream) => stream.into_contents(),
            Content::Set(members) => filled(Kind::Set, members, Contents::put_member),
            Content::Hash(fields) => {
                filled(Kind::Hash, fields, |hash, (name, value)| hash.put_field(name, value, None))
            }
            Content::ExpiringHash(fields) => {
                filled(Kind::Hash, fields, |hash, (name, value, deadline_ms)| {
                    hash.put_field(name.clone(), value, None);
                    hash.set_field_deadline(&name, deadline_ms);
                })
            }
            // Adding zero turns a score of -0 into 0, as the commands of sorted sets do.
            Content::SortedSet(members) => {
                filled(Kind::SortedSet, members, |set, (name, score)| {
                    set.put_score(name, score + 0.0, None)
                })
            }
        };
        self.store(key, contents, expiry)
    }
}

fn filled<T, R>(kind: Kind, elements: Vec<T>, put: impl Fn(&mut Contents, T) -> R) -> Contents {
    let mut contents = Contents::new(kind);
    for element in elements {
        put(&mut contents, element);
    }
    contents
}
