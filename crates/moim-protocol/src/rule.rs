//! The rules of the protocols with votes or locks, of eviction and of leases.
//! The simulator switches them off one at a time to prove that it would notice.

macro_rules! rules {
    ($(#[$about:meta])* $rules:ident: $($(#[$doc:meta])* $variant:ident $name:literal,)*) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $rules {
            $($(#[$doc])* $variant,)*
        }

        impl $rules {
            /// All rules.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The rule's name on the simulator's command line.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

pub(crate) use rules;

rules! {
    /// A rule of consistent groups. [`Mutation::Without`](crate::mutations::Mutation) switches it off.
    Rule:
    /// An owner accepts no entry under a ballot below the one that it has promised.
    Promise "promise",
    /// A vote is durable before it is sent.
    DurableVotes "durable-votes",
    /// A new leader first applies every entry that a member of its majority has applied.
    CurrentLeader "current-leader",
    /// A new leader proposes again an entry that its majority has accepted for the next index.
    Recovery "recovery",
    /// Of several such entries, it proposes the one with the highest ballot.
    HighestBallot "highest-ballot",
    /// An owner accepts an entry only after it has applied the previous one.
    InOrder "in-order",
    /// An owner applies the entry that it has accepted only if that was chosen under the same ballot.
    SameBallot "same-ballot",
    /// The keys and the applied index change in one batch.
    OneBatch "one-batch",
    /// A read is answered only after a majority has confirmed the leader's ballot.
    ConfirmedReads "confirmed-reads",
    /// That confirmation begins after the read has arrived.
    FreshConfirmations "fresh-confirmations",
    /// A leader looks for a request in its log before it runs the request.
    RunOnce "run-once",
    /// A leader does not run a request that is older than its log.
    HistoryReaches "history-reaches",
    /// An entry's time is not below the stamps of its requests.
    EntryAfterStamps "entry-after-stamps",
    /// The reply of a command that could have written is logged even if it wrote nothing.
    AllOutcomesLogged "all-outcomes-logged",
    /// A request is reported as not done only if no attempt can have been proposed.
    Doubt "doubt",
    /// The stamps of a group grow, whatever the leader's clock says.
    IncreasingVersions "increasing-versions",
    /// A key that is found expired is deleted by an entry.
    ExpiryIsWritten "expiry-is-written",
    /// `WATCH` remembers the time of the log, and not that of a clock.
    WatchByLogTime "watch-by-log-time",
    /// `EXEC` searches the log for writes of a watched key that is missing.
    WatchSeesDeletions "watch-sees-deletions",
    /// While a partition moves, a quorum includes a majority of its current owners.
    CurrentOwnersVote "current-owners-vote",
    /// While a partition moves, a quorum includes a majority of its next owners.
    NextOwnersVote "next-owners-vote",
    /// An owner votes only on ballots of the cluster record that it has adopted.
    SameRecord "same-record",
    /// A move ends only when the next owners have applied an entry that was made under its record.
    MoveWaits "move-waits",
    /// A node that has lost its disk does not vote until a record names its new disk.
    NamedDisk "named-disk",
    /// Its promises count only after it has applied an entry that was made under such a record.
    LostVotes "lost-votes",
    /// The entries that were chosen while chunks were copied are applied on top of the chunks.
    Replay "replay",
    /// A copy in progress is marked on disk.
    MarkedCopy "marked-copy",
    /// An owner keeps its votes while its keys are replaced by a copy.
    CopyKeepsVotes "copy-keeps-votes",
    /// An owner answers a read with a token only if it has applied the token's entry.
    TokenReached "token-reached",
    /// A watcher whose position has left the log is told so.
    ReportedGaps "reported-gaps",
}

rules! {
    /// A rule of fenced steps. [`Mutation::Unfenced`](crate::mutations::Mutation) switches it off.
    FenceRule:
    /// A step is fenced whenever an owner has a majority.
    Fence "fence",
    /// An owner takes no part in a ballot below the one that it has promised.
    Promise "fence-promise",
    /// A new leader first finishes the entry of the latest vote in its majority.
    Recover "fence-recover",
    /// It drops that entry instead if a majority has not voted for it.
    Unchosen "fence-unchosen",
    /// A leader that loses its majority withdraws its vote for the steps that are not chosen.
    Withdraw "fence-withdraw",
    /// A leader's first step replaces all earlier votes, even if it writes nothing.
    Seal "fence-seal",
    /// A step that only reads several keys has its ballot confirmed afterwards.
    Confirm "fence-confirm",
    /// A read waits while its replica has an open vote on its key.
    Hold "fence-hold",
    /// An owner asks for its vote to be settled if the leader does not finish it.
    Settle "fence-settle",
    /// A ring change waits for the votes that were given before it began.
    MoveWaits "fence-move-waits",
    /// A request or write that arrives after its deadline is dropped.
    Deadline "fence-deadline",
    /// A leader runs a retry only if the owners have not stored an earlier attempt.
    Recall "fence-recall",
    /// An owner counts for that only if its memory reaches back to the first attempt.
    Reach "fence-reach",
    /// A leader runs only attempts that were sent after its takeover.
    FreshAttempts "fence-fresh-attempts",
    /// The reply of a retry is stored even if it has written nothing.
    KeepRetries "fence-keep-retries",
    /// A request that may have run in a fenced step does not run in a merging one.
    NoRerun "fence-no-rerun",
    /// A leader returns a retry if the steps of its namespace merge by now.
    ReturnRetries "fence-return-retries",
    /// A single voter replies only when the copies that its step has read and written are durable.
    SyncedReplies "fence-synced-replies",
    /// A node that has just been cut off does not read from a fallback that reaches the missing owners.
    Consent "fence-consent",
    /// A plain write uses fallbacks only if a majority of its owners has stored it, or if too many of them have failed.
    OwnersFirst "fence-owners-first",
    /// A node sends its requests through a peer if only its own link to the first owner is down.
    Relay "fence-relay",
    /// An owner leaves a group to the next one while its fetch of a large collection is slow.
    SlowFetch "fence-slow-fetch",
    /// The coordinator of a plain write stores its own copy only after another node has answered.
    OwnLast "fence-own-last",
    /// An owner repairs the keys that a peer wrote just before it was lost.
    Orphans "fence-orphans",
    /// A step reads a key that a script overwrites without declaring it.
    Undeclared "fence-undeclared",
    /// A plain write that a step has missed gets a later timestamp than the step's own write of that key.
    Missed "fence-missed",
    /// A takeover waits for the other owners if a lost disk may have had a later vote.
    Forgetful "fence-forgetful",
    /// Such a takeover also waits for the owners that are unreachable.
    AbsentVoters "fence-absent-voters",
    /// A node's lost votes matter for as long as a co-owner has a vote from before the loss.
    EarlierVotes "fence-earlier-votes",
    /// After that, the node counts like any other in a takeover.
    LossEnds "fence-loss-ends",
    /// A sloppy namespace merges its updates if most owners have lost their votes.
    MergeWithoutVotes "fence-merge-without-votes",
    /// An owner gives no promise in a group while it has a vote in a former group with one of its partitions.
    FormerVotes "fence-former-votes",
    /// A promise or a vote in one group counts in every group that overlaps it.
    Overlaps "fence-overlaps",
    /// An owner confirms a step only if it has the copies that the step has read.
    Compare "fence-compare",
    /// It does not vote if one of those keys has expired since the step ran.
    Expired "fence-expired",
    /// The leader votes for a checked step only after another owner has.
    LeaderLast "fence-leader-last",
    /// A round leaves the leader only when the copies that it has read are durable there.
    Durable "fence-durable",
    /// An owner votes only if it has stored the unfinished entry before.
    Previous "fence-previous",
    /// A step that an owner has refused runs again only after an empty round has replaced its entry.
    Replace "fence-replace",
    /// The leader latches the keys that a step reads from its own copy.
    LeaderMarks "fence-leader-marks",
    /// An owner latches the keys of a step when it checks them.
    VoterMarks "fence-voter-marks",
    /// An owner latches a key when it answers a step's quorum read.
    ReadMarks "fence-read-marks",
    /// Such a read does not join a batch of plain reads.
    BatchMarks "fence-batch-marks",
    /// A snapshot read needs a peer whose copies equal those of its own node.
    SnapshotEqual "fence-snapshot-equal",
    /// That peer answers only if it could answer a plain read of every key at once.
    SnapshotPeerFree "fence-snapshot-peer-free",
    /// The same holds for the read's own node, before the request and after the reply.
    SnapshotOwnFree "fence-snapshot-own-free",
    /// The copies of that node are unchanged when the reply arrives.
    SnapshotUnchanged "fence-snapshot-unchanged",
    /// That node has dropped no vote and changed no lock table in between.
    SnapshotUndisturbed "fence-snapshot-undisturbed",
    /// None of the keys has expired in between.
    SnapshotUnexpired "fence-snapshot-unexpired",
    /// A read of a latched key waits if the key has expired.
    ExpiredWaits "fence-expired-waits",
    /// An owner that has restarted holds its keys until a later step has run.
    Restart "fence-restart",
    /// A reply about a key with an unsettled step does not count towards a majority.
    HoldOn "fence-hold-on",
    /// An owner that drops a vote without storing its entry first repairs the entry's keys.
    RepairFirst "fence-repair-first",
    /// A listing, a count, a backup or a refill waits for the votes that were open when it arrived.
    Barrier "fence-barrier",
}

rules! {
    /// A rule of eviction. [`Mutation::Evicting`](crate::mutations::Mutation) switches it off.
    EvictionRule:
    /// A replica that lacks a key answers a read with the implied tombstone.
    Read "evict-read",
    /// It joins an incoming object with the implied tombstone.
    Join "evict-join",
    /// That join ranks a revision by its base, and not by its own timestamp.
    ByBase "evict-by-base",
    /// A write that the implied tombstone outranks gets a later timestamp.
    Restamp "evict-restamp",
    /// A read writes the implied tombstone back before it reports a miss.
    WriteBack "evict-write-back",
    /// A new collection takes the implied tombstone as its mark.
    Mark "evict-mark",
    /// A replica answers a repair with the implied tombstone.
    Repair "evict-repair",
    /// A replica evicts an object only if it was last written at or before the eviction time.
    Covered "evict-covered",
    /// That also holds for tombstones that look stable.
    Forget "evict-forget",
    /// The eviction time is stored no later than the removals.
    SameBatch "evict-same-batch",
    /// A read does not write its value again to keep it.
    NoRewrite "evict-no-rewrite",
    /// An owner that is being filled adopts the eviction times of its sources.
    Inherit "evict-inherit",
    /// It adopts them before it compares its keys.
    InheritFirst "evict-inherit-first",
    /// With too few intact sources, it evicts the whole partition.
    Empty "evict-empty",
    /// An owner that may have missed writes compares its keys before it raises an eviction time.
    Behind "evict-behind",
    /// An owner waits for running steps and open votes before it raises an eviction time.
    Steps "evict-steps",
}

rules! {
    /// A rule of wide steps. [`Mutation::Unlocked`](crate::mutations::Mutation) switches it off.
    WideRule:
    /// A program within one slot waits for a locked key.
    StepsWait "wide-steps-wait",
    /// A plain read waits for a locked key.
    GetWaits "wide-get-waits",
    /// A plain write of a locked key is acknowledged only when the key has been unlocked.
    SetWaits "wide-set-waits",
    /// That write is repeated if the step has outranked it without seeing it.
    SetAgain "wide-set-again",
    /// A write respects the changes of its key since the transaction coordinator read it.
    Merge "wide-merge",
    /// The transaction coordinator reads a key only after it has locked it.
    LockThenRead "wide-lock-then-read",
    /// Only a run that has met no unread key counts.
    RunAgain "wide-run-again",
    /// A step waits only for younger steps.
    WaitDie "wide-wait-die",
    /// Requests that have waited for a key run before it is locked again.
    Turns "wide-turns",
    /// Younger steps do not lock the other keys of a waiting request.
    Claims "wide-claims",
    /// A request does not time out while it waits for steps that are working.
    Patience "wide-patience",
    /// Competing requests go to one transaction coordinator.
    Delegate "wide-delegate",
    /// A delegated request stores its outcome in a receipt.
    Once "wide-once",
    /// A delegated request does not run after its deadline.
    Deadline "wide-deadline",
    /// The home stores the writes of the other slots when the step commits.
    Record "wide-record",
    /// A transaction coordinator whose commit has no answer leaves its locks to recovery.
    Doubt "wide-doubt",
    /// A slot takes the writes of a step only while it has the step's lock.
    Grant "wide-grant",
    /// The owners recover a step whose transaction coordinator is gone.
    Resolve "wide-resolve",
    /// They unlock a key only after they have asked the home.
    AskHome "wide-ask-home",
    /// A step that was closed cannot commit.
    Close "wide-close",
    /// A step that was closed cannot lock its home afterwards.
    ClosedMark "wide-closed-mark",
    /// The record stays until every slot has its writes.
    KeepRecord "wide-keep-record",
    /// A step without locks reads its keys again before it replies.
    ReadTwice "wide-read-twice",
    /// It leaves out that round only if no copy was written or loaded after the last report of its replica.
    OldCopies "wide-old-copies",
    /// No lock, latch or vote may have ended after that report either.
    OldEra "wide-old-era",
    /// The requests of a fenced wide step do nothing without a majority.
    Majority "wide-majority",
    /// A sloppy namespace stops waiting for a lock whose home is on the other side of a split.
    Suspend "wide-suspend",
    /// A merging wide step is recovered only when all its writes have reached their owners.
    Settle "wide-settle",
    /// That recovery also writes the keys that are unchanged, although their slot has no lock.
    Redeliver "wide-redeliver",
    /// A group prepares a part only if its keys are as the transaction coordinator has read them.
    Unchanged "wide-unchanged",
    /// It also refuses the part if one of those keys has expired since.
    Unexpired "wide-unexpired",
    /// A step commits only when all its parts are prepared.
    AllParts "wide-all-parts",
    /// A step is not aborted because a group does not answer.
    NoTimeout "wide-no-timeout",
    /// A group that reports a part as missing never prepares it.
    AbortRecord "wide-bar",
    /// A group remembers a finished part until no part of the step is open.
    Remember "wide-remember",
    /// An owner's vote for a part makes plain requests for the part's keys wait.
    VotesGuard "wide-votes-guard",
    /// A slot does not lock a key that a part locks.
    LocksWait "wide-locks-wait",
    /// A listing, a count, a backup or a refill waits for the parts that were prepared when it arrived.
    ListingsWait "wide-listings-wait",
    /// A ring change waits for the parts that lock moving keys.
    MovesWait "wide-moves-wait",
    /// A part is finished only when the step has read its keys, even if another request has named them.
    KeysRead "wide-keys-read",
    /// A step that reads a prepared part treats its keys as locked, even if the part has arrived after their reads.
    LateParts "wide-late-parts",
}

rules! {
    /// A rule of the groups within a region. [`Mutation::Regional`](crate::mutations::Mutation) switches it off.
    RegionRule:
    /// A write leaves its region only when it is chosen, or when a second node there has it.
    ChosenFirst "region-chosen-first",
    /// A takeover queues the entry that it finishes for the other regions.
    TakeoverQueues "region-takeover-queues",
    /// A hidden key names its region. Other regions neither obey nor recover it.
    OwnLocks "region-own-locks",
    /// A write from another region waits for read latches.
    RemoteWaits "region-remote-waits",
    /// No step waits behind a fetch from another region.
    RemoteFetches "region-remote-fetches",
    /// Only one region generates stream ids in the first owner's lane.
    OneLane "region-one-lane",
    /// A step leaves the event `expired` to an examiner in another region.
    OneAnnouncer "region-one-announcer",
    /// A request that may have run asks the voters that it was sent to, even if they have changed.
    FormerVoters "region-former-voters",
    /// After a change of the voters, requests wait until the former groups have finished.
    Regroup "region-regroup",
    /// Recoveries and repair reads ask the voters of their group.
    OwnVoters "region-own-voters",
    /// A region with fewer than three copies has no groups, because one failure would stop them.
    SmallRegions "region-small-regions",
    /// An update from a region without copies runs in the group of the region that receives it.
    ForwardedSteps "region-forwarded-steps",
    /// All regions send the recovery of a merging wide step to the same node.
    OneRecovery "region-one-recovery",
    /// Atomic writes that merge several large collections take turns, so that neither outdates the other's results.
    MergesTakeTurns "region-merges-take-turns",
    /// A retry that has run already gets its reply, once the other regions have its keys.
    LevelOfRetries "region-level-of-retries",
    /// A deposed leader still answers a script that only waits for the copies of its level.
    DecidedScripts "region-decided-scripts",
}

rules! {
    /// A rule of read leases. [`Mutation::Lease`](crate::mutations::Mutation) switches it off.
    LeaseRule:
    /// A holder answers alone only if the promised copy equals its own.
    SameCopy "lease-same-copy",
    /// It needs promises from R − 1 other owners.
    Quorum "lease-quorum",
    /// A copy is promised or returned only when it is durable.
    Durable "lease-durable",
    /// A grantor acknowledges a write only after the recalls in its partition.
    WritesWait "lease-writes-wait",
    /// The same holds for its answers in a step.
    StepsWait "lease-steps-wait",
    /// The same holds for its reply to a read.
    ReadsWait "lease-reads-wait",
    /// A node neither promises a key nor reads it alone while it recalls that key.
    PromisesWait "lease-promises-wait",
    /// A vote recalls the keys of its entry.
    Votes "lease-votes",
    /// A node neither promises a key nor reads it alone while it has an open vote on that key.
    OpenVotes "lease-open-votes",
    /// The same holds while the key is locked.
    Locks "lease-locks",
    /// A holder's message acknowledges only the recalls that the holder has applied.
    Applied "lease-applied",
    /// A holder that has missed a message releases its lease.
    NoGaps "lease-no-gaps",
    /// A holder applies no message of a lease that it has released.
    SameLease "lease-same-lease",
    /// A lease ends on the holder's monotonic clock.
    Expiry "lease-expiry",
    /// It also ends on the holder's wall clock.
    WallClock "lease-wall-clock",
    /// A holder counts a lease from the moment at which it asked.
    FromAsking "lease-from-asking",
    /// A grantor waits longer than the lease lasts, by the largest drift.
    Margin "lease-margin",
    /// No fallback replaces an owner that may be waiting for a recall.
    Fallbacks "lease-fallbacks",
    /// A node that has started waits for the leases of its previous run.
    Restart "lease-restart",
    /// A node stores a later cluster record only after its granted leases have ended.
    RecordWaits "lease-record-waits",
    /// A node grants a lease only to a holder with the same cluster record.
    SameRecord "lease-same-record",
}

rules! {
    /// A rule that only a rare order of events needs. [`Mutation::Unguarded`](crate::mutations::Mutation) switches it off.
    Safeguard:
    /// A member pins its disk for a cut only while no vote, lock or entry is open there.
    SettledPins "guard-settled-pins",
    /// A member that has pinned its disk acknowledges no later write until all members have done so.
    FrozenPins "guard-frozen-pins",
    /// A member that holds a namespace for a listing defers the messages of the members that do not.
    AbsentMembersWait "guard-absent-members-wait",
    /// A member that holds a namespace accepts no new connection of a peer, which may have forgotten the hold.
    ReturningMembersWait "guard-returning-members-wait",
    /// A member that cannot learn whether a replacement has committed asks for its end, and rejects its clients.
    UndecidedSwitches "guard-undecided-switches",
    /// A node that has left keeps running until a member has the record without it.
    ToldLeaves "guard-told-leaves",
    /// A hold waits for the updates that read their keys in other regions before their steps.
    HeldRemoteReads "guard-held-remote-reads",
    /// A consistent group does not run a program with listings after its deadline, even if its message was delayed.
    HeldDeadlines "guard-held-deadlines",
    /// A program does not see the listed keys that have expired before its step.
    ListedDeadlines "guard-listed-deadlines",
    /// A listing reads the keys again that have appeared or vanished while it ran.
    ListedChanges "guard-listed-changes",
    /// A program that has listed keys runs while all members hold their other requests.
    HeldListings "guard-held-listings",
    /// A read of a cut fails if any member of that cut fails.
    AllPins "guard-all-pins",
    /// A superseded write gets more time while it waits for a reachable owner.
    SlowTieBreaker "guard-slow-tie-breaker",
    /// A superseded write keeps its timestamp while a silent owner may have returned it to a reader.
    SilentOwners "guard-silent-owners",
    /// Such a write goes to that owner through a peer, if their link has failed.
    Detours "guard-detours",
    /// A retry that has run on too few owners for its level gets its reply after its keys have been repaired.
    CompletedRetries "guard-completed-retries",
    /// An owner with a backlog of changes to a collection leaves the group to the next owner.
    Backlogs "guard-backlogs",
    /// A leader is bypassed only if a node on another machine finds it late too.
    OtherMachine "guard-other-machine",
    /// `max_ttl_ms` bounds tombstones only as far as the record's lifetime allows.
    ConfirmedLimit "guard-confirmed-limit",
    /// A member confirms `max_ttl_ms` only if it stores no value that outlives the limit.
    CheckedLimit "guard-checked-limit",
    /// The members confirm `max_ttl_ms` only when the removal of longer values is stable.
    StableLimit "guard-stable-limit",
    /// A node applies a lifetime only to the tombstones of times at which its record was the latest.
    LatestLimit "guard-latest-limit",
    /// A write to a missing key outranks the deletions that were forgotten under `max_ttl_ms`.
    FloorOfLimit "guard-floor-of-limit",
    /// A replica shrinks an expired collection only if the absent members have all its writes, or none.
    AllOrNoWrites "guard-all-or-no-writes",
    /// A collection does not count as new if its head may have dropped an earlier writer.
    ReplacedWriters "guard-replaced-writers",
    /// A write to a shrunk collection only hides the elements that an absent member may have refreshed.
    HiddenElements "guard-hidden-elements",
    /// Comparisons let a replica shrink a collection but not forget it, because an older write may still arrive.
    KeptHeads "guard-kept-heads",
    /// An owner keeps a due deadline row until it knows that the key has been examined.
    SharedExpiries "guard-shared-expiries",
    /// An owner that was away drops the rows that all other owners have passed.
    PassedExpiries "guard-passed-expiries",
    /// An owner passes an overdue row to the examiner, which may have missed the write.
    OverdueExpiries "guard-overdue-expiries",
    /// The header of an expired value stays until the expiry is announced.
    KeptExpiries "guard-kept-expiries",
    /// A consistent group's leader announces the expiries of an entry that it has recovered.
    RecoveredExpiries "guard-recovered-expiries",
    /// The coordinator retries a request that has failed only because the owners are changing.
    RingRetries "guard-ring-retries",
    /// Replies pace the queue for another data centre.
    PacedRegions "guard-paced-regions",
    /// Periodic repair leaves a link alone while queued writes wait for it.
    QueuesFirst "guard-queues-first",
    /// The lag waits for comparisons after a queue has dropped a write.
    LagAfterDrops "guard-lag-after-drops",
    /// The lag waits for comparisons after a sender has restarted.
    LagAfterRestarts "guard-lag-after-restarts",
    /// A step also takes the requests that arrive while the leader syncs the previous step.
    GatheredSteps "guard-gathered-steps",
    /// A fenced step reads at its write level if that is above a majority.
    HighReads "guard-high-reads",
    /// A node that no longer owns a key forwards a put of siblings to an owner.
    SiblingsToOwners "guard-siblings-to-owners",
    /// A node begins new epochs in a partition that it has given away.
    NewEpochs "guard-new-epochs",
    /// A full node that rejects a write of a partition that it holds goes on receiving other partitions.
    RescueContinues "guard-rescue-continues",
    /// A node notices that it has lost its disk even if it gets the record from another such node.
    WipedRecord "guard-wiped-record",
    /// A founder that has announced a cluster's digest adopts its record without a refill.
    AnnouncedDigest "guard-announced-digest",
    /// A founder announces a digest only after it is durable.
    DurableDigest "guard-durable-digest",
    /// A founder does not found a cluster after a member of an existing one has connected to it.
    ExistingCluster "guard-existing-cluster",
    /// A write whose namespace was deleted while it waited leaves no hint.
    NoAbandonedHint "guard-no-abandoned-hint",
    /// A read asks an owner last if that owner does not hear the coordinator.
    DeafOwnersLast "guard-deaf-owners-last",
    /// A member that has skipped records does not repeat a ring change that they may have cancelled.
    SkippedRecords "guard-skipped-records",
    /// A setting that seems unchanged succeeds only after the voters have confirmed the record.
    ConfirmedRecord "guard-confirmed-record",
    /// A voter that has accepted a later record does not count towards that confirmation.
    OpenVotes "guard-open-votes",
    /// A request whose client has left during a stall is neither restamped nor sent to another leader.
    AbandonedRequests "guard-abandoned-requests",
    /// A halted node reports a timeout only when the request can no longer run.
    HaltWaits "guard-halt-waits",
    /// An owner that has stored a write still counts in its later rounds, even if it has restarted since.
    EarlierHolders "guard-earlier-holders",
    /// A fetch whose source is unreachable ends at once if it holds up work with another source.
    LostSources "guard-lost-sources",
    /// An owner settles a vote that a later round has replaced without a takeover.
    QuietSettling "guard-quiet-settling",
    /// A node verifies the checksum of an object that it has restored from its own values.
    RestoredValues "guard-restored-values",
    /// A leader sends the whole entry to an owner that lacks an omitted value.
    WholeEntries "guard-whole-entries",
    /// A fenced step repeats an unanswered read early.
    RepeatReads "guard-repeat-reads",
    /// A fenced step repeats an unanswered write-back.
    RepeatWriteBacks "guard-repeat-write-backs",
    /// A link counts as changed when the peer reports that it has lost or found this node.
    ReportedCuts "guard-reported-cuts",
    /// A node whose clock is far from the majority's uses the majority's time.
    MajorityTime "guard-majority-time",
    /// A node keeps its former time after a jump of its clock, until a peer confirms the new one.
    FormerTime "guard-former-time",
    /// A node holds its work while its time is in question.
    AwaitTime "guard-await-time",
    /// Two restarted nodes whose clocks disagree wait for a third.
    ThirdClock "guard-third-clock",
    /// A node rejects the writes that it has held, if its time was wrong when they arrived.
    StaleDeadlines "guard-stale-deadlines",
    /// A node that has not compared its clock since its start issues no needless timestamp.
    LoneStamps "guard-lone-stamps",
    /// A jump of the clock ends a node's read leases, because the machine may have been suspended.
    JumpEndsLeases "guard-jump-ends-leases",
    /// A node announces the end of its yield.
    EndOfYield "guard-end-of-yield",
    /// A node that yields tells a peer again if that peer still chooses it as the leader.
    RemindOfYield "guard-remind-of-yield",
    /// A node that relays a request to a leader reports that the leader yields.
    RelayYield "guard-relay-yield",
    /// A node yields while its disk is slow.
    SlowDiskYields "guard-slow-disk-yields",
    /// A disk counts as slow only if the disks of most co-owners are much faster.
    CompareDisks "guard-compare-disks",
    /// A node yields for longer if its disk becomes slow again soon after it has recovered.
    LongerRecovery "guard-longer-recovery",
    /// A request that has failed without effect because of its leader's disk gets time for the next owner.
    NextOwner "guard-next-owner",
    /// A request that may have run is retried until its deadline if it meets a full queue.
    RetryInDoubt "guard-retry-in-doubt",
    /// A request in a consistent namespace goes round a leader that has stalled or yields.
    BypassInGroups "guard-bypass-in-groups",
    /// A page of keys needs a quorum in each of its partitions.
    PageQuorums "guard-page-quorums",
    /// A replica names the partitions of a page that it has not filled.
    UnfilledPartitions "guard-unfilled-partitions",
    /// A page of keys ends where the shortest of the replicas' pages ends.
    ShortestPage "guard-shortest-page",
    /// A replica that applies a prefix still sends the matching tombstones.
    PrefixTombstones "guard-prefix-tombstones",
    /// A command keeps its order with all other commands of its connection.
    OrderedCommands "guard-ordered-commands",
    /// A pipeline lets blocked clients pop before it removes the elements that it has pushed.
    WaitersFirst "guard-waiters-first",
    /// A lap of the journal rewrites the rows of all cells and sizes before the previous lap is overwritten.
    LapRows "guard-lap-rows",
    /// A woken client tries its keys in order, whichever key has woken it.
    KeyPriority "guard-key-priority",
    /// A node distrusts the clock reports that waited while it was paused.
    CrediblePulses "guard-credible-pulses",
    /// A node still knows the runs and durable batches of its co-owners after a restart.
    SeenRuns "guard-seen-runs",
    /// A disk is old if it lacks a run that a peer has seen, even if its batch number has caught up.
    ListedRuns "guard-listed-runs",
    /// The members merge their copies if too many disks are old for a refill or a vote.
    MergeCopies "guard-merge-copies",
    /// The members merge no copies by themselves if one of them has an empty or damaged disk.
    MergeOnlyCopies "guard-merge-only-copies",
    /// A refilled node is not ready until it has its vote back.
    ReadyWithVote "guard-ready-with-vote",
    /// A write that a read may have returned is not restamped after an eviction.
    EvictedRestamp "guard-evicted-restamp",
    /// A restarted owner of a cache is no source of a ring change before its rejoin check ends.
    RejoinFirst "guard-rejoin-first",
}
