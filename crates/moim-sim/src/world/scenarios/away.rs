//! Tests that the cluster serves while some nodes are away, and that the availability check would
//! notice if it did not.

use super::{SECOND_US, founded_as, wait};
use crate::history::{Answer, Call, Key, Use};
use crate::profile::Profile;
use crate::workload::Intention;

#[test]
fn a_failure_counts_only_where_enough_owners_are_left() {
    let mut world = founded_as(1, Profile::N5W3R3);
    let read = Intention::new(Key::strict(Use::Register, "k"), 0, Call::Read);
    for away in [3, 4, 2] {
        world.crash_now(away, false);
        wait(&mut world, 6 * SECOND_US);
        let served = world.ask_and_wait(read.clone());
        assert_eq!(served.has_failed(), away == 2, "three of five suffice: {served}");
        let mut failed = served.clone();
        (failed.client, failed.answer) = (0, Answer::Refused("Unavailable".to_owned()));
        world.check_served(&failed);
        let noticed = std::mem::take(&mut world.unserved).len();
        assert_eq!(noticed, usize::from(away != 2));
    }
}
