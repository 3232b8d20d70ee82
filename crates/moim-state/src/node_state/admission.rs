//! Decides whether the node accepts a request: it must be ready, and its disk must keep up.

use moim_protocol::api::{
    Action, DiskRoom, Effect, Failure, NotReady, Outcome, Queue, Request, RequestId,
};

use super::NodeState;
use crate::founding::Founding;
use crate::overload::held_while_stalled_max;

impl NodeState {
    /// Checks that this node can coordinate requests. A refilling node can, using the other owners.
    pub fn admission(&self) -> Result<(), Failure> {
        if let Some(reason) = &self.halted {
            return Err(Failure::Stopped(reason.clone()));
        }
        if self.is_stopping() || self.record().is_some_and(|it| it.is_excluded(self.own())) {
            return Err(Failure::NotReady(NotReady::Stopping));
        }
        if self.is_in_wrong_cluster {
            return Err(Failure::NotReady(NotReady::OtherCluster));
        }
        if self.adopted {
            return Ok(());
        }
        if self.joins() {
            return Err(Failure::NotReady(NotReady::Joining));
        }
        // Without a founding, the first record is on its way to the disk.
        let storing = NotReady::Founding { met: 0, expected: 0 };
        Err(Failure::NotReady(self.founding.as_ref().map_or(storing, Founding::not_ready)))
    }

    /// Whether a client's request would use keys of a namespace that is being restored.
    #[inline]
    pub fn awaits_restore(&self, request: &Request) -> bool {
        let restores = self.placement.record().map(|record| &record.backups.restores);
        restores.is_some_and(|restores| restores.contains_key(&request.namespace))
            && !matches!(request.action, Action::Count { .. } | Action::Inspect | Action::Heat)
    }

    /// Rejects a request for which [`Self::awaits_restore`] holds.
    pub fn reject_as_restoring(&mut self, id: RequestId) {
        let failure = Failure::NotReady(NotReady::Restoring);
        self.effects.push(Effect::Reply(id, Outcome::Failed(failure)));
    }

    /// Checks that this node serves all its partitions. The error says what it is waiting for.
    pub fn readiness(&self) -> Result<(), Failure> {
        self.admission()?;
        if self.has_left() {
            return Err(Failure::NotReady(NotReady::Stopping));
        }
        if let Some(check) = &self.completeness.rejoin_check {
            let awaited = u32::try_from(check.awaited()).unwrap_or(u32::MAX);
            return Err(Failure::NotReady(NotReady::Rejoining { awaited }));
        }
        if self.lacks_time() && self.awaits_time() {
            return Err(Failure::NotReady(NotReady::Rejoining { awaited: 1 }));
        }
        match &self.completeness.refill {
            None => Ok(()),
            Some(refill) => {
                let count = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
                let view = refill.view();
                let (filled, partitions) = (count(view.filled), count(view.partitions));
                Err(Failure::NotReady(NotReady::Refilling { filled, partitions }))
            }
        }
    }

    /// Whether the disk is so far behind that a new write is unlikely to be durable by
    /// `until_mono_ms`, because the oldest batch has already waited that long.
    ///
    /// A write with a long timeout is also rejected if the disk is more than the default timeout
    /// behind and too many replies are waiting for it. Each of those replies keeps an operation
    /// open on its coordinator.
    #[inline]
    pub fn sync_outlasts(&self, until_mono_ms: u64) -> bool {
        let behind_ms = self.store.sync_behind_ms(self.now.mono_ms);
        let is_crowded = behind_ms >= u64::from(self.options.request_timeout_ms)
            && self.gate.len() >= held_while_stalled_max(&self.options);
        behind_ms > 0 && (is_crowded || behind_ms >= until_mono_ms.saturating_sub(self.now.mono_ms))
    }

    /// Rejects a write that would wait too long for the disk. A full disk does not count as
    /// overload here. In that case another node coordinates the write, or `serve` rejects it with
    /// its own error.
    pub fn admit_write(
        &self,
        deadline_mono_ms: u64,
        bytes: impl FnOnce() -> usize,
    ) -> Result<(), Failure> {
        if self.disk_room == DiskRoom::Exhausted {
            return Ok(());
        }
        if self.store.is_queue_full(self.options.unsynced_bytes_max, bytes) {
            let limit = self.options.unsynced_bytes_max;
            return Err(Failure::Overloaded { queue: Queue::UnsyncedBytes, limit });
        }
        if self.sync_outlasts(deadline_mono_ms) {
            let limit = deadline_mono_ms.saturating_sub(self.now.mono_ms);
            return Err(Failure::Overloaded { queue: Queue::SyncDelay, limit });
        }
        Ok(())
    }

    /// The failure of a write, if the disk is so far behind that another owner should lead. That owner gets half a timeout.
    pub fn disk_stall(&self) -> Option<Failure> {
        let deadline_ms = self.now.mono_ms + u64::from(self.options.request_timeout_ms / 2);
        self.admit_write(deadline_ms, || usize::MAX).err()
    }

    /// How close the disk is to having writes refused, in percent. It is 0 if a write with this
    /// timeout gains nothing by waiting, because the disk is full or has made no progress for that
    /// long.
    pub fn disk_backlog_percent(&self, timeout_ms: u32) -> u64 {
        let behind_ms = self.store.sync_behind_ms(self.now.mono_ms);
        if self.disk_room == DiskRoom::Exhausted || behind_ms >= u64::from(timeout_ms) {
            return 0;
        }
        let bytes = self.store.unsynced_bytes() * 100 / self.options.unsynced_bytes_max.max(1);
        if behind_ms < u64::from(self.options.request_timeout_ms / 2) {
            return bytes;
        }
        bytes.max((self.gate.len() * 100 / held_while_stalled_max(&self.options)) as u64)
    }
}
