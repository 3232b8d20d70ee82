//! The refill that a later cluster record causes.
//!
//! A node stores a record, and adopts it once it is durable. Only the difference between the two
//! records shows that a refill is needed. So the refill is stored in the record's batch, and a crash
//! before the adoption cannot skip it (INV-6).

use std::collections::BTreeSet;

use moim_core::ring::Partition;
use moim_protocol::keyspace::{self, RefillTerms};
use moim_protocol::membership::ClusterRecord;
use moim_storage::Write;

use super::{Completeness, Refill};
use crate::placement::Placement;

/// The reason why the next record may start or extend a refill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefillCause {
    /// Partitions may have moved here under records which the disk has lost.
    SkippedMoves,
    /// The disk is old, and its own record named no owner to refill from.
    Growth,
    /// The node may have dropped partitions that a forced recovery returns to it.
    Straying,
}

/// A record that is stored, but not adopted yet.
#[derive(Debug)]
pub(super) struct LaterRecord {
    cause: RefillCause,
    gained: BTreeSet<Partition>,
    placement: Placement,
}

impl Completeness {
    /// Makes the stored refill follow a record that is about to be stored.
    pub fn expect_record(&mut self, cause: RefillCause, record: ClusterRecord, now: &Placement) {
        let mut placement = now.duplicate();
        let gained = placement.set_record(record).gained;
        self.later_record = Some(Box::new(LaterRecord { cause, gained, placement }));
        self.is_lost_changed = true;
    }

    /// Starts or extends the refill after a record was adopted. Returns whether it starts anew.
    pub fn follow_record(
        &mut self,
        cause: Option<RefillCause>,
        gained: &BTreeSet<Partition>,
        placement: &Placement,
    ) -> bool {
        let adopted = self.later_record.take_if(|it| it.placement.version() <= placement.version());
        self.is_lost_changed |= adopted.is_some();
        let Some(cause) = cause else { return false };
        if let Some(refill) = &mut self.refill {
            let is_due =
                |&at: &Partition| placement.is_in_force_in_any(at) && placement.has_co_owner(at);
            refill.add(gained.iter().copied().filter(is_due));
        }
        match cause {
            RefillCause::SkippedMoves => false,
            RefillCause::Growth => self.refill_from_later_owners(placement),
            RefillCause::Straying => {
                let has_begun = self.begin_anew(placement);
                self.accept_loss(placement);
                has_begun
            }
        }
    }

    /// The write that stores these missing partitions, and those that a later record will add.
    pub(crate) fn refill_write(&self, pending: Vec<Partition>, terms: RefillTerms) -> Write {
        let Some(record) = &self.later_record else {
            return keyspace::refill_write(pending, terms, &self.lost);
        };
        let refill = Refill::new(pending.into_iter());
        let mut later = Self { refill, lost: self.lost.clone(), ..Self::default() };
        if let Some(refill) = &mut later.refill {
            refill.terms = terms;
        }
        later.follow_record(Some(record.cause), &record.gained, &record.placement);
        let pending = later.refill.iter().flat_map(Refill::pending).collect();
        keyspace::refill_write(pending, later.refill.map_or(terms, |it| it.terms), &later.lost)
    }
}
