//! An entry with [abridged](crate::abridged) objects. Its replies also omit the values of those
//! objects.

use bytes::Bytes;

use crate::message::fence::{Entry, EntryWrite, Omissions};
use crate::quotes::{bulk_strings, cut_values, insert_values, places_of_values};

/// The values of these writes, in order.
fn values<'a>(entry: &'a Entry, writes: &[usize]) -> Vec<&'a [u8]> {
    let objects = writes.iter().map(|&at| &entry.writes[at].object);
    objects.flat_map(|it| places_of_values(it).into_iter().map(|place| &it[place])).collect()
}

/// Replaces the objects at these positions with their abridged forms.
pub fn abridge(entry: &Entry, objects: Vec<(usize, Bytes)>) -> (Entry, Omissions) {
    let writes: Vec<usize> = objects.iter().map(|(at, _)| *at).collect();
    let has_strings = bulk_strings(&entry.replies).next().is_some();
    let values = if has_strings { values(entry, &writes) } else { Vec::new() };
    let (replies, gaps) = cut_values(&entry.replies, &values);
    let mut short = Entry { replies: replies.into(), ..entry.clone() };
    for (at, object) in objects {
        short.writes[at].object = object;
    }
    (short, Omissions { writes, gaps })
}

/// Returns the whole entry, if `restore_object` succeeds for each abridged write.
pub fn restore(
    mut entry: Entry,
    omissions: &Omissions,
    restore_object: impl Fn(&EntryWrite) -> Option<Bytes>,
) -> Option<Entry> {
    for &at in &omissions.writes {
        let write = entry.writes.get_mut(at)?;
        write.object = restore_object(write)?;
    }
    if !omissions.gaps.is_empty() {
        let values = values(&entry, &omissions.writes);
        entry.replies = insert_values(&entry.replies, &omissions.gaps, &values)?;
    }
    Some(entry)
}

#[cfg(test)]
mod tests {
    use moim_core::clock::Hlc;

    use super::*;
    use crate::abridged::{self, tests::string};

    #[test]
    fn an_entry_is_restored_with_its_replies_unless_its_omissions_are_malformed() {
        let base = string(1, 7);
        let object = string(2, 7);
        let write = EntryWrite {
            key: "key".into(),
            object: object.encoded.clone(),
            frees_room: false,
            read: None,
            same_value_as: None,
        };
        let replies = [&b"$2048\r\n"[..], &[7; 2_048], b"\r\n"].concat().repeat(2).into();
        let entry = Entry { begun: Hlc::ZERO, writes: vec![write], replies };
        let objects = vec![(0, abridged::abridge(&object, &base, 0).unwrap())];
        let (short, omissions) = abridge(&entry, objects);
        assert!(short.bytes_at_most() < 200);

        let restored = |omissions: &Omissions| {
            restore(short.clone(), omissions, |it| abridged::restore(&it.object, &base, true))
        };
        assert_eq!(restored(&omissions), Some(entry));
        assert_eq!(restored(&Omissions { writes: vec![1], gaps: Vec::new() }), None);
        for gaps in [vec![(99, 0)], vec![(0, 1)], vec![(0, 0); 1 << 17]] {
            assert_eq!(restored(&Omissions { writes: vec![0], gaps }), None);
        }
    }
}
