//! Replicas of one key, for the tests of collections.

use bytes::Bytes;

use super::{Amount, Author, Collection, Contents, History, Increments, Kind, Merge};
use crate::NodeId;
use crate::clock::{Actor, Dot, Epoch, Hlc, HlcClock};
use crate::merkle::Slice;
use crate::object::{Ancestors, Content, ItemMeta, JoinResult, Object, Stamp, Version};

/// A write. Positions in a list wrap around.
#[derive(Clone, Copy, Debug)]
pub(super) enum Write {
    /// `SET` to 100.
    Set,
    Del,
    /// `GETSET` to 50, which is a revision.
    Assign,
    /// A deletion that is a revision, as in `RENAME`.
    Remove,
    /// Memcached's `touch` without a deadline. It stores a nonce, so the string becomes plain.
    Touch,
    Incr(i64),
    /// `GETDEL` of a counter.
    Take,
    /// Sets these bits in the first byte of a bitmap.
    SetBits(u8),
    /// Sets or clears a bit of a bitmap in blocks. Any other string becomes one.
    SetBit(usize),
    ClearBit(usize),
    HSet(&'static str, &'static str),
    HIncr(&'static str, i64),
    HDel(&'static str),
    /// Sets the deadline of a field, in Unix milliseconds.
    HExpire(&'static str, u64),
    /// `DEL` and `HSET` in one step.
    Replace(&'static str),
    SAdd(&'static str),
    ZIncr(&'static str, f64),
    ZRem(&'static str),
    Push(&'static str),
    Insert(usize, &'static str),
    LSet(usize, &'static str),
    Pop,
    /// Sets the deadline, in Unix milliseconds.
    Expire(u64),
}

impl Write {
    /// Applies the write to contents. Returns `None` if it has no effect on them.
    fn apply(self, held: Option<Contents>) -> Option<Contents> {
        let kind = match self {
            Self::Set
            | Self::Del
            | Self::Assign
            | Self::Remove
            | Self::Touch
            | Self::Incr(_)
            | Self::Take
            | Self::SetBits(_)
            | Self::SetBit(_)
            | Self::ClearBit(_) => return None,
            Self::HSet(..)
            | Self::HIncr(..)
            | Self::HDel(_)
            | Self::HExpire(..)
            | Self::Replace(_) => Kind::Hash,
            Self::SAdd(_) => Kind::Set,
            Self::ZIncr(..) | Self::ZRem(_) => Kind::SortedSet,
            Self::Push(_) | Self::Insert(..) | Self::LSet(..) | Self::Pop => Kind::List,
            Self::Expire(_) => held.as_ref()?.kind(),
        };
        let mut it = held.unwrap_or_else(|| Contents::new(kind));
        (it.kind() == kind).then_some(())?;
        match self {
            Self::Set
            | Self::Del
            | Self::Assign
            | Self::Remove
            | Self::Touch
            | Self::Incr(_)
            | Self::Take
            | Self::SetBits(_)
            | Self::SetBit(_)
            | Self::ClearBit(_) => {}
            Self::HSet(name, value) => _ = it.put_field(name.into(), value.into(), None),
            Self::Replace(name) => _ = it.put_field(name.into(), "0".into(), None),
            Self::HIncr(name, amount) => {
                let old =
                    it.get(name.as_bytes()).map_or(Ok(0), |old| text(old.value()).parse::<i64>());
                let sum = (old.ok()? + amount).to_string();
                it.put_field(name.into(), sum.into(), Some(Amount::Integer(amount)));
            }
            Self::HDel(name) | Self::ZRem(name) => _ = it.remove(name.as_bytes()),
            Self::HExpire(name, at_ms) => it.set_field_deadline(name.as_bytes(), at_ms),
            Self::SAdd(name) => _ = it.put_member(name.into()),
            Self::ZIncr(name, amount) => {
                let old = it.get(name.as_bytes()).map_or(0.0, super::Element::score);
                it.put_score(name.into(), old + amount, Some(amount));
            }
            Self::Push(item) => it.insert_item(it.len(), item.into()),
            Self::Insert(at, item) => it.insert_item(at % (it.len() + 1), item.into()),
            Self::LSet(at, item) => _ = it.replace_item(at % it.len().max(1), item.into()),
            Self::Pop => _ = it.remove_at(0),
            Self::Expire(at_ms) => it.set_expires_ms(at_ms),
        }
        (it.changes() > 0).then_some(it)
    }
}

fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the join of two objects.
pub(super) fn join(held: &Object, incoming: &Object) -> Object {
    match held.join(incoming).unwrap() {
        JoinResult::Unchanged => held.clone(),
        JoinResult::Incoming => incoming.clone(),
        JoinResult::Merged(merged) => merged,
    }
}

#[derive(Clone, Debug)]
pub(super) struct Replica {
    pub(super) object: Option<Object>,
    clock: HlcClock,
    actor: Actor,
    complete: Hlc,
}

/// Three owners. Each write takes a millisecond.
#[derive(Clone, Debug)]
pub(super) struct Cluster {
    pub(super) replicas: [Replica; 3],
    pub(super) now_ms: u64,
    pub(super) writers_max: usize,
    pub(super) marks_refreshes: bool,
    serial: u32,
}

impl Cluster {
    pub(super) fn new() -> Self {
        let replica = |node| {
            let actor = Actor { node: NodeId(node), epoch: Epoch { run: 1, serial: 0 } };
            let clock = HlcClock::starting_above(Hlc::ZERO);
            Replica { object: None, clock, actor, complete: Hlc::ZERO }
        };
        Self {
            replicas: [1, 2, 3].map(replica),
            now_ms: 1,
            writers_max: usize::MAX,
            marks_refreshes: true,
            serial: 0,
        }
    }

    /// Makes a write at one replica, and checks that the new object shows exactly what the command left.
    pub(super) fn write(&mut self, at: usize, write: Write) {
        let held = self.replicas[at].object.clone();
        let Some((contents, new)) = self.write_unchecked(at, write) else { return };
        let object = Object::Collection(new);
        let Ok(Object::Collection(decoded)) = Object::decode(object.encode()) else {
            panic!("{object:?} does not decode");
        };
        assert!(if contents.is_empty() {
            decoded.kind().is_none()
        } else {
            decoded.contents() == contents
        });
        assert_eq!(Object::Collection(decoded), object);
        assert!(held.is_none_or(|held| join(&held, &object) == object && object.covers(&held)));
    }

    /// Makes a write at one replica. If it writes a collection, returns the changed contents and the collection.
    pub(super) fn write_unchecked(
        &mut self,
        at: usize,
        write: Write,
    ) -> Option<(Contents, Collection)> {
        self.now_ms += 1;
        if let Some(contents) = self.with_bit(at, write).or_else(|| self.counted(at, write)) {
            let new = self.store(at, &contents, false);
            return Some((contents, new));
        }
        if let Write::Set | Write::Del | Write::Assign | Write::Remove | Write::Touch = write {
            let (content, base) = match write {
                Write::Set => (Content::Value("100".into()), None),
                Write::Assign => {
                    let held = self.replicas[at].object.as_ref();
                    let held = held.filter(|held| held.created_ms(self.now_ms).is_some())?;
                    (Content::Value("50".into()), held.base().map(Into::into))
                }
                Write::Remove => {
                    (Content::Deleted, self.replicas[at].object.as_ref()?.base().map(Into::into))
                }
                Write::Touch => {
                    let held = self.replicas[at].object.as_ref()?;
                    let counter = held.collection(self.now_ms).and_then(Collection::as_string);
                    let string = counter.or_else(|| held.live(self.now_ms).next().cloned())?;
                    let ancestors = Ancestors { base: held.base()?, changed: held.changed() };
                    (string.content, Some(Box::new(ancestors)))
                }
                _ => (Content::Deleted, None),
            };
            let dot = Dot { actor: self.fresh_actor(at), counter: 1 };
            let written = self.replicas[at].clock.tick(self.now_ms);
            let version = Version {
                written,
                dot,
                created_ms: 0,
                expires_ms: 0,
                content,
                base,
                item: ItemMeta::new(0, matches!(write, Write::Touch).into()),
            };
            self.take(at, &Object::Lww(version));
            return None;
        }
        let independent = matches!(write, Write::Replace(_));
        let held = self.replicas[at].object.as_ref().filter(|_| !independent);
        if held.is_some_and(|held| held.live(self.now_ms).next().is_some()) {
            return None;
        }
        let live = held.and_then(|held| held.collection(self.now_ms));
        let contents = write.apply(live.map(Collection::contents))?;
        let new = self.store(at, &contents, independent);
        Some((contents, new))
    }

    /// Returns the bitmap in blocks that a write leaves, if it leaves one.
    fn with_bit(&self, at: usize, write: Write) -> Option<Contents> {
        let (Write::SetBit(bit) | Write::ClearBit(bit)) = write else { return None };
        let (held, mut bitmap) = (self.replicas[at].object.as_ref(), super::Bitmap::default());
        let string = match held.and_then(|held| held.collection(self.now_ms)) {
            Some(blocks) if blocks.is_bitmap() => {
                bitmap = super::Bitmap::of(blocks.contents())?;
                None
            }
            Some(other) => Some(other.as_string()?),
            None => held.and_then(|held| held.live(self.now_ms).next().cloned()),
        };
        if let Some(string) = string {
            bitmap.write(0, string.value()?, super::BlockWrite::Unites);
        }
        let (bytes, mask) = (bit / 8..bit / 8 + 1, 0x80 >> (bit % 8));
        let byte = bitmap.read(bytes.clone())[0];
        if let Write::SetBit(_) = write {
            bitmap.write(bytes.start, &[byte | mask], super::BlockWrite::Unites);
        } else {
            bitmap.write(bytes.start, &[byte & !mask], super::BlockWrite::Unites);
            bitmap.note_overwritten(bit as u64..bit as u64 + 1);
        }
        bitmap.pad(bytes.end);
        Some(bitmap.into_contents())
    }

    /// Returns the counter that a write leaves, if it leaves one.
    fn counted(&self, at: usize, write: Write) -> Option<Contents> {
        let held = self.replicas[at].object.as_ref();
        let string = match held.and_then(|held| held.collection(self.now_ms)) {
            Some(collection) => Some(collection.as_string()?),
            None => held.and_then(|held| held.live(self.now_ms).next().cloned()),
        };
        let start = if string.is_some() { Increments::default() } else { Increments::from_zero() };
        match write {
            Write::Take => {
                return held?
                    .collection(self.now_ms)?
                    .has_counted()
                    .then(|| Contents::new(Kind::Counter));
            }
            Write::SetBits(bits) => {
                let mut value = string
                    .as_ref()
                    .and_then(Version::value)
                    .map_or_else(|| vec![0], |it| it.to_vec());
                *value.first_mut()? |= bits;
                let new = (value.into(), string.map_or(0, |it| it.expires_ms));
                return Contents::counter(held, start.merging(Merge::Bitmap)?, new, self.now_ms);
            }
            Write::Expire(at_ms) => {
                let string = string.filter(|it| it.item == ItemMeta::NONE)?;
                let new = (string.value()?.clone(), at_ms);
                let mut counter = Contents::counter(held, start, new, self.now_ms)?;
                if self.marks_refreshes {
                    counter.mark_counter_refreshed();
                }
                return Some(counter);
            }
            _ => {}
        }
        let Write::Incr(by) = write else { return None };
        let (old, expires_ms) = match string {
            Some(it) => (text(it.value()?).parse().ok()?, it.expires_ms),
            None => (0_i64, 0),
        };
        Contents::counter(
            held,
            start.plus(Amount::Integer(by))?,
            ((old + by).to_string().into(), expires_ms),
            self.now_ms,
        )
    }

    /// Writes contents at one replica.
    pub(super) fn store(
        &mut self,
        at: usize,
        contents: &Contents,
        independent: bool,
    ) -> Collection {
        let (fresh, wall_ms) = (self.fresh_actor(at), self.now_ms);
        let replica = &mut self.replicas[at];
        let (time, complete) = (replica.clock.tick(wall_ms), replica.complete);
        let floor = Stamp { written: complete, dot: Dot::LAST };
        let author = Author {
            time,
            wall_ms,
            complete,
            floor,
            independent,
            kept: Some(replica.actor),
            fresh,
            writers_max: Some(self.writers_max),
        };
        // Replicas become complete only when all are equal, so that time is stable too.
        let new = Collection::revise_with_history(
            replica.object.as_ref(),
            contents,
            &author,
            Some(History { stable: complete, marks_refreshes: self.marks_refreshes }),
        );
        replica.actor = new.writers().max_by_key(|&(_, newest)| newest).unwrap().0;
        replica.object = Some(Object::Collection(new.clone()));
        new
    }

    fn fresh_actor(&mut self, at: usize) -> Actor {
        self.serial += 1;
        Actor { epoch: Epoch { run: 1, serial: self.serial }, ..self.replicas[at].actor }
    }

    /// Ends the epoch of a replica.
    pub(super) fn restart(&mut self, at: usize) {
        self.replicas[at].actor = self.fresh_actor(at);
    }

    /// Joins an object into a replica, unless the replica may have forgotten it.
    pub(super) fn take(&mut self, at: usize, incoming: &Object) {
        let incoming = Object::decode(incoming.encode()).unwrap();
        let replica = &mut self.replicas[at];
        replica.clock.observe(incoming.written());
        replica.object = match &replica.object {
            Some(held) => Some(join(held, &incoming)),
            None => Some(incoming).filter(|incoming| incoming.written() > replica.complete),
        };
    }

    pub(super) fn send(&mut self, from: usize, to: usize) {
        if let Some(object) = self.replicas[from].object.clone() {
            self.take(to, &object);
        }
    }

    /// Lets all replicas exchange their objects. A remnant can hold back a state, which then needs a second round.
    pub(super) fn heal(&mut self) {
        for (from, to) in [(0, 1), (1, 2), (2, 0), (2, 1)].repeat(2) {
            self.send(from, to);
        }
    }

    /// Heals, and tells these replicas that they are complete. They forget a dead object.
    pub(super) fn settle(&mut self, informed: &[usize]) {
        self.heal();
        self.now_ms += 1;
        for &at in informed {
            let replica = &mut self.replicas[at];
            replica.complete = Hlc::from_millis(self.now_ms);
            replica
                .object
                .take_if(|held| !held.version_headers().any(|it| it.is_live(self.now_ms)));
        }
    }

    /// Drops an expired value or collection, as the compaction of release 3 does.
    pub(super) fn reclaim(&mut self, at: usize) {
        if let Some(object) = &mut self.replicas[at].object
            && object.version_headers().all(|it| Slice::of(&it).has_passed(self.now_ms))
        {
            *object = object.emptied();
        }
    }

    /// Shrinks an expired collection.
    pub(super) fn shrink(&mut self, at: usize, is_shared: bool) {
        if let Some(Object::Collection(held)) = &mut self.replicas[at].object
            && held.kind().is_some()
            && held.has_expired(self.now_ms)
        {
            *held = held.shrunk(is_shared);
        }
    }

    /// Returns what a reader sees at one replica, with spaces between the elements.
    pub(super) fn shown(&self, at: usize) -> String {
        let Some(object) = &self.replicas[at].object else { return String::new() };
        let Some(contents) = object.collection(self.now_ms).map(Collection::contents) else {
            return object.live(self.now_ms).filter_map(Version::value).map(text).collect();
        };
        let shown = contents.range(0..contents.len()).map(|element| match contents.kind() {
            Kind::Hash if element.expires_ms() != 0 => {
                format!(
                    "{}={}@{}",
                    text(element.name()),
                    text(element.value()),
                    element.expires_ms()
                )
            }
            Kind::Hash => format!("{}={}", text(element.name()), text(element.value())),
            Kind::Set => text(element.name()),
            Kind::SortedSet => format!("{}={}", text(element.name()), element.score()),
            Kind::List | Kind::Stream | Kind::Bitmap | Kind::Counter => text(element.value()),
        });
        shown.collect::<Vec<_>>().join(" ")
    }

    /// Heals, and returns what all replicas show.
    pub(super) fn healed(&mut self) -> String {
        self.heal();
        assert!((1..3).all(|at| self.shown(at) == self.shown(0)), "the replicas differ: {self:?}");
        self.shown(0)
    }
}
