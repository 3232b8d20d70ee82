use std::collections::BTreeSet;
use std::fmt::{Debug, Write as _};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::quorum::Level;
use proptest::prelude::*;

use super::*;

use super::samples::{
    gossip_entries, hellos, messages, proofs, recorded_messages, records, stored_votes,
};
use crate::api::{Failure, Intent, Outcome, ReplicaError};
use crate::membership::ClusterRecord;
use crate::message::{MembershipMessage, ReadPart};

fn body(frame: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&frame[LENGTH_BYTES..])
}

#[test]
fn zero_copy_encoding_produces_the_same_frame() {
    for bytes in [SHARED_BYTES_MIN - 1, SHARED_BYTES_MIN, 100_000] {
        let (namespace, key) = (NamespaceId(3), Bytes::from_static(b"key"));
        let object = Bytes::from(vec![7; bytes]);
        let message = Message::Write { op: OpId(5), namespace, key, object, budget_ms: 9 };
        let (mut whole, mut head) = (vec![1, 2, 3], vec![1, 2, 3]);
        encode(&message, &mut whole);
        let Message::Write { object, .. } = &message else { unreachable!() };
        if encode_front(&message, &mut head) {
            assert_eq!([&head[..], &object[..]].concat(), whole);
        } else {
            assert!(bytes < SHARED_BYTES_MIN && head == [1, 2, 3]);
        }
    }
}

#[test]
fn an_oversized_message_is_not_encoded() {
    // Checksum, kind, operation, namespace, budget, and an empty key.
    const BESIDE_BYTES: usize = 4 + 1 + 8 + 4 + 4 + 1;
    let write = |object_bytes| Message::Write {
        op: OpId(5),
        namespace: NamespaceId(3),
        key: Bytes::new(),
        object: vec![0; object_bytes].into(),
        budget_ms: 9,
    };
    let (fits, outgrown) =
        (write(FRAME_BYTES_MAX - BESIDE_BYTES), write(FRAME_BYTES_MAX - BESIDE_BYTES + 1));
    let mut frame = Vec::new();
    encode(&fits, &mut frame);
    assert_eq!(frame.len(), LENGTH_BYTES + FRAME_BYTES_MAX);
    let mut frames = vec![1, 2, 3];
    encode(&outgrown, &mut frames);
    assert!(!encode_front(&outgrown, &mut frames));
    assert_eq!(frames, [1, 2, 3]);
    assert!(encode_front(&fits, &mut frames));
}

#[test]
fn the_fast_path_for_answers_matches_the_decoder() {
    let mut plain = 0;
    for message in messages() {
        let mut frame = Vec::new();
        encode(&message, &mut frame);
        let body = body(&frame);
        let said = checked(&body).unwrap();
        if let Some(answer) = plain_answer(said) {
            plain += 1;
            assert_eq!(Ok(answer), decode(&body));
        }
        // A shorter or longer body is not a plain answer.
        let longer = [said, &[0]].concat();
        assert!((0..said.len()).all(|end| plain_answer(&said[..end]).is_none()), "{message:?}");
        assert_eq!(plain_answer(&longer), None, "{message:?}");
    }
    assert_eq!(plain, 2, "a write that is stored, a digest");
}

#[test]
fn the_fast_path_for_large_writes_matches_the_decoder() {
    let large = |key_bytes: usize, object_bytes| Message::Write {
        op: OpId(1 << 40 | 3),
        namespace: NamespaceId(7),
        key: vec![b'k'; key_bytes].into(),
        object: vec![9; object_bytes].into(),
        budget_ms: 500,
    };
    let sizes = [(0, SHARED_BYTES_MIN), (1, 70_000), (127, SHARED_BYTES_MIN)];
    let mut messages = messages();
    messages.extend(sizes.map(|(key_bytes, object_bytes)| large(key_bytes, object_bytes)));
    // Add a key whose length takes two bytes, and an object that is too small.
    messages.extend([large(128, 5_000), large(1, SHARED_BYTES_MIN - 1)]);
    let mut found = 0;
    for message in messages {
        let mut frame = Vec::new();
        encode(&message, &mut frame);
        let all = body(&frame).slice(CHECKSUM_BYTES..);
        for end in (0..all.len()).filter(|end| end % 97 == 0).chain([all.len()]) {
            // A frame with a valid checksum may still be malformed.
            let said = all.slice(..end);
            if let Some(write) = arrived_write(&said) {
                found += usize::from(end == all.len());
                let (key, object) = (Bytes::copy_from_slice(write.key), write.object);
                let message = write.message(key, Bytes::copy_from_slice(object));
                assert_eq!(Ok(message), decode_said(said));
            }
        }
    }
    assert_eq!(found, sizes.len());
}

#[test]
fn every_message_round_trips() {
    for message in messages() {
        let mut frame = Vec::new();
        encode(&message, &mut frame);
        let length = u32::from_be_bytes(frame[..LENGTH_BYTES].try_into().unwrap());
        assert_eq!(length as usize, frame.len() - LENGTH_BYTES);
        assert_eq!(decode(&body(&frame)), Ok(message));
    }
}

/// Returns the line of `recorded.txt` for an encoded sample.
fn recorded_line(bytes: &[u8], sample: &dyn Debug) -> String {
    let mut line = String::new();
    if bytes.len() > 256 {
        write!(line, "{}:{:016x}", bytes.len(), moim_core::fingerprint(bytes)).unwrap();
    } else {
        for byte in bytes {
            write!(line, "{byte:02x}").unwrap();
        }
    }
    let description: String = format!("{sample:?}").chars().take(60).collect();
    format!("{line} {}", description.trim_end())
}

#[test]
fn every_sample_has_its_recorded_bytes() {
    fn without_description(line: &str) -> &str {
        line.split_once(' ').map_or(line, |(bytes, _)| bytes)
    }
    let line_of_frame = |sample: &dyn Debug, encode: &dyn Fn(&mut Vec<u8>)| {
        let mut frame = Vec::new();
        encode(&mut frame);
        recorded_line(&frame[FRAME_FRONT_BYTES..], sample)
    };
    let mut lines = Vec::new();
    lines.extend(recorded_messages().iter().map(|it| line_of_frame(it, &|out| encode(it, out))));
    lines.extend(hellos().iter().map(|it| line_of_frame(it, &|out| encode_hello(it, out))));
    lines.extend(proofs().iter().map(|it| line_of_frame(it, &|out| encode_proof(it, out))));
    lines.extend(stored_votes().iter().map(|it| recorded_line(&it.encode(), it)));

    let actual: Vec<&str> = lines.iter().map(String::as_str).collect();
    let recorded: Vec<&str> =
        include_str!("recorded.txt").lines().filter(|line| !line.starts_with('#')).collect();
    let difference = |lines: &[&str], others: &[&str]| {
        let others: BTreeSet<&str> = others.iter().copied().map(without_description).collect();
        let missing = lines.iter().filter(|line| !others.contains(without_description(line)));
        missing.copied().collect::<Vec<_>>().join("\n")
    };
    let (lost, new) = (difference(&recorded, &actual), difference(&actual, &recorded));
    assert!(lost.is_empty(), "no sample has these bytes any more:\n{lost}\nnew bytes:\n{new}");
    assert!(new.is_empty(), "add these lines to wire/recorded.txt:\n{new}\n");
}

#[test]
fn a_truncated_message_is_rejected() {
    for message in feature_samples::messages() {
        let mut frame = Vec::new();
        encode(&message, &mut frame);
        let body = Bytes::from(frame).slice(FRAME_FRONT_BYTES..);
        for end in 0..body.len() {
            assert!(decode_said(body.slice(..end)).is_err(), "{message:?} cut at {end}");
        }
    }
}

#[test]
fn stored_votes_round_trip() {
    for votes in stored_votes() {
        assert_eq!(StoredVotes::decode(votes.encode()), Ok(votes));
    }
}

#[test]
fn an_inconsistent_record_is_rejected() {
    let [changed, ..] = records();
    let Message::Membership(MembershipMessage::Record(changed)) = changed else {
        panic!("it is a record")
    };
    // The next ring has version 4.
    for (version, is_taken) in [(0, false), (3, false), (4, true), (5, true)] {
        let record = ClusterRecord { version, ..(*changed).clone() };
        let mut frame = Vec::new();
        encode(&Message::Membership(MembershipMessage::Record(Box::new(record))), &mut frame);
        assert_eq!(decode(&body(&frame)).is_ok(), is_taken, "version {version}");
    }
}

#[test]
fn a_failure_lists_no_more_replicas_than_the_decoder_accepts() {
    let missing = (0..1_000).map(|node| (NodeId(node), ReplicaError::HintsFull(1))).collect();
    let (intent, level) = (Intent::Write, Level::All);
    let failure = Failure::Unavailable { intent, level, needed: 3, got: 0, missing };
    let mut bytes = Vec::new();
    outcome::put(&mut bytes, &Outcome::Failed(failure));
    let taken = outcome::take(&mut Reader::new(bytes.into()));
    let Ok(Outcome::Failed(Failure::Unavailable { missing, .. })) = taken else {
        panic!("{taken:?}")
    };
    assert!((1..1_000).contains(&missing.len()), "{} of them", missing.len());
}

#[test]
fn a_hello_round_trips_and_differs_from_other_frames() {
    for hello in hellos() {
        let mut frame = Vec::new();
        encode_hello(&hello, &mut frame);
        assert_eq!(decode_hello(&body(&frame)), Ok(hello));
    }
    let mut ping = Vec::new();
    encode(&Message::Ping, &mut ping);
    assert!(decode_hello(&body(&ping)).is_err());
}

#[test]
fn proofs_round_trip_and_differ_from_other_frames() {
    for proof in proofs() {
        let mut frame = Vec::new();
        encode_proof(&proof, &mut frame);
        assert_eq!(decode_proof(&body(&frame)), Ok(proof));
        assert_eq!(decode(&body(&frame)), Ok(Message::Unknown { op: None }), "nodes never see one");
    }
    let mut pong = Vec::new();
    encode(&Message::Pong, &mut pong);
    assert!(decode_proof(&body(&pong)).is_err());
}

#[test]
fn a_gossip_entry_fits_its_estimated_size() {
    for entry in gossip_entries() {
        let (bytes, mut frame) = (entry.bytes(), Vec::new());
        gossip::Entries::put(&mut frame, &vec![entry]);
        assert!(frame.len() <= bytes + 1, "{} bytes instead of {bytes}", frame.len());
    }
}

#[test]
fn a_flipped_bit_is_noticed() {
    for message in messages() {
        let mut frame = Vec::new();
        encode(&message, &mut frame);
        for at in LENGTH_BYTES..frame.len() {
            frame[at] ^= 0x10;
            assert!(decode(&body(&frame)).is_err(), "{message:?} at {at}");
            frame[at] ^= 0x10;
        }
    }
}

#[test]
fn an_unknown_message_keeps_its_operation() {
    let mut frame = Vec::new();
    framed(&mut frame, checksum, |out| out.extend([0x7f, 0, 0, 0, 0, 0, 0, 0, 9, 1, 2, 3]));
    assert_eq!(decode(&body(&frame)), Ok(Message::Unknown { op: Some(OpId(9)) }));
}

#[test]
fn an_unknown_field_value_fails_only_its_operation() {
    let said = |kind: u8, fields: &[u8]| {
        let mut frame = Vec::new();
        framed(&mut frame, checksum, |out| {
            put_head(out, kind, OpId(9));
            out.extend(fields);
        });
        decode(&body(&frame))
    };
    let (refused, new) = (2, 0xee);
    assert_eq!(said(kind::WRITE_REPLY, &[new]), Ok(Message::Unsupported { op: OpId(9) }));
    let result = WriteResult::Refused(ReplicaError::Unsupported);
    let refusal = Message::WriteReply { op: OpId(9), result };
    assert_eq!(said(kind::WRITE_REPLY, &[refused, new, 0]), Ok(refusal));
    // The budget, namespace, levels, timeout and key precede the action.
    let request = [&[0; 14][..], &[1, b'k', new]].concat();
    assert_eq!(said(kind::FORWARD, &request), Ok(Message::Unknown { op: Some(OpId(9)) }));
}

proptest! {
    #[test]
    fn arbitrary_fields_never_panic(kind: u8, fields: Vec<u8>) {
        let mut frame = Vec::new();
        framed(&mut frame, checksum, |out| { out.push(kind); out.extend(&fields); });
        drop(decode(&body(&frame)));
        drop(decode_hello(&body(&frame)));
        drop(decode_proof(&body(&frame)));
        drop(decode(&Bytes::from(fields)));
    }
}

#[test]
fn a_peek_ends_in_a_byte_that_older_nodes_ignore() {
    let frames = [true, false].map(|is_use| {
        let (op, namespace, key) = (OpId(1), NamespaceId(2), Bytes::from_static(b"key"));
        let read = Message::Read { op, namespace, key, want: ReadPart::Idle, is_use, budget_ms: 2 };
        let mut frame = Vec::new();
        encode(&read, &mut frame);
        assert_eq!(decode(&Bytes::copy_from_slice(&frame[LENGTH_BYTES..])), Ok(read));
        frame.split_off(FRAME_FRONT_BYTES)
    });
    assert_eq!(frames[1], [&frames[0][..], &[1]].concat());
}

#[test]
fn the_parts_of_a_large_proposal_share_its_object_and_equal_its_frame() {
    use crate::message::fence::{FenceMessage, GroupMessage};
    let object = Bytes::from(vec![7; crate::fields::LARGE_BYTES]);
    let mut proposals = 0;
    for mut message in feature_samples::messages().into_iter().chain(messages()) {
        assert!(encode_in_parts(&message).is_none());
        if let Message::Fence(inner) = &mut message
            && let FenceMessage::Group(_, _, GroupMessage::Accept(accept)) = &mut **inner
            && let Some(entry) = &mut accept.entry
            && let Some(write) = std::sync::Arc::make_mut(entry).writes.first_mut()
        {
            write.object = object.clone();
            let parts = encode_in_parts(&message).unwrap();
            let mut whole = Vec::new();
            encode(&message, &mut whole);
            assert!(parts.concat() == whole);
            assert!(parts.iter().any(|part| part.as_ptr() == object.as_ptr()));
            proposals += 1;
        }
    }
    assert!(proposals > 0);
}
