//! Pub/sub between regions.

use super::founded;
use crate::random::Random;

#[test]
fn remote_subscribers_get_their_messages_and_are_counted_after_faults() {
    for seed in 0..4 {
        founded(2).play_pubsub(Random::new(seed)).unwrap();
    }
}
