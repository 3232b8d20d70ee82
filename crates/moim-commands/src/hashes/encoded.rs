//! Answers the reads of several fields from the stored bytes of a small hash.
//!
//! The replies equal those of the commands' own functions. A lookup of one field uses
//! [`Collection::excerpt`] instead.

use moim_core::object::{Collection, EncodedField};

use crate::keys::{ORDERED_FIELDS_MAX, Unfinished};
use crate::table::{Command, Function};
use crate::{Arguments, Reply};

impl Command<Function> {
    /// Returns the command's reply for a key with this live collection. Returns `None` if the
    /// caller must use [`Self::call`].
    pub fn read_encoded(&self, collection: &Collection, arguments: Arguments<'_>) -> Option<Reply> {
        if !matches!(self.name, "hgetall" | "hkeys" | "hvals" | "hmget" | "hlen")
            || !self.takes(arguments.len())
            || Unfinished::of_deadline(collection.expires_ms()).is_some()
        {
            return None;
        }
        let (encoded, fields) = collection.encoded_fields()?;
        let bulk = |part: &[u8]| Reply::Bulk(encoded.slice_ref(part));
        Some(match self.name {
            "hgetall" => {
                Reply::Map(listed(fields).map(|it| (bulk(it.name), bulk(it.value))).collect())
            }
            "hkeys" => Reply::Array(listed(fields).map(|it| bulk(it.name)).collect()),
            "hvals" => Reply::Array(listed(fields).map(|it| bulk(it.value)).collect()),
            "hmget" => {
                let value_of = |name: &[u8]| {
                    let found = fields.binary_search_by(|field| field.name.cmp(name));
                    found.map_or(Reply::Null, |at| bulk(fields[at].value))
                };
                Reply::Array(arguments.skip(2).map(value_of).collect())
            }
            _ => Reply::count(fields.len()),
        })
    }
}

/// Returns the fields in the order in which commands list them.
fn listed(mut fields: Vec<EncodedField<'_>>) -> impl Iterator<Item = EncodedField<'_>> {
    if fields.len() <= ORDERED_FIELDS_MAX {
        fields.sort_by_key(|field| field.ordinal);
    }
    fields.into_iter()
}

#[cfg(test)]
mod tests {
    use moim_core::NodeId;
    use moim_core::clock::{Actor, Dot, Epoch, Hlc};
    use moim_core::object::{Author, Object, Stamp};

    use super::*;
    use crate::testing::{NOW_MS, command, run};
    use crate::{Contents, Held, Keys, table};

    /// Returns the key `h` after these commands, as a replica decodes it.
    fn stored(lines: &[&str]) -> Collection {
        let mut keys = Keys::default();
        for line in lines {
            assert!(!run(&mut keys, &command(line)).unwrap().is_error(), "{line}");
        }
        let crate::NewValue::Collection(contents) = keys.into_edits().next().unwrap().value else {
            panic!("the key holds no collection")
        };
        store(&contents)
    }

    fn store(contents: &Contents) -> Collection {
        let author = Author {
            time: Hlc::from_millis(NOW_MS),
            wall_ms: NOW_MS,
            complete: Hlc::ZERO,
            floor: Stamp { written: Hlc::ZERO, dot: Dot::LAST },
            independent: false,
            kept: None,
            fresh: Actor { node: NodeId(1), epoch: Epoch { run: 1, serial: 1 } },
            writers_max: None,
        };
        let encoded =
            Object::Collection(Collection::revise(None::<&Object>, contents, &author)).encode();
        let Ok(Object::Collection(stored)) = Object::decode(encoded) else { panic!("damaged") };
        stored
    }

    fn read(collection: &Collection, line: &str) -> Option<Reply> {
        let command = command(line);
        table::find(command.borrow()).unwrap().read_encoded(collection, command.borrow())
    }

    #[test]
    fn replies_equal_those_of_the_decoded_hash() {
        for count in [1, 10, ORDERED_FIELDS_MAX - 1, ORDERED_FIELDS_MAX] {
            let pairs: Vec<_> = (0..count).rev().map(|at| format!("f{at} v{at}")).collect();
            let fill = format!("HSET h {}", pairs.join(" "));
            // The second command sets a field whose name and value are empty.
            let hash = stored(&[&fill, "HSET h  ", "EXPIRE h 60"]);
            let mut keys = Keys::default();
            keys.load("h".into(), Held::Collection(hash.contents()));
            for line in ["HGETALL h", "HKEYS h", "HVALS h", "HLEN h", "HMGET h f7 x  f0 f7"] {
                let expected = run(&mut keys, &command(line)).unwrap();
                assert_eq!(read(&hash, line), Some(expected), "{line} with {count} fields");
            }
        }
    }

    #[test]
    fn other_types_expiring_fields_and_unfinished_imports_are_left_to_the_command() {
        let mut unfinished = stored(&["HSET h a 1"]).contents().detached();
        unfinished.set_expires_ms(Unfinished { token: 1, parts: 1 }.deadline());
        assert_eq!(read(&store(&unfinished), "HGETALL h"), None);
        for lines in [&["SADD h a"][..], &["HSET h a 1 b 2", "HEXPIRE h 5 FIELDS 1 b"]] {
            assert_eq!(read(&stored(lines), "HGETALL h"), None, "{lines:?}");
        }
        assert_eq!(read(&stored(&["HSET h a 1"]), "HMGET h"), None);
    }
}
