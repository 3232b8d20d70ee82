//! Serialises read-modify-write requests. Each fenced group has one queue on its leader. Merging steps have one queue for
//! each hash slot, on its first reachable owner.
//!
//! The owner works through a queue in *steps*. A step takes the waiting requests, reads their keys
//! once at R, runs the requests in order, and writes the changes at W. A replica stores all keys of
//! a step in one batch, or none of them. A *fenced* step first gets the votes of a majority
//! (`fence`). A *merging* step writes at once, and merges with the steps of other nodes.
//!
//! A write that depends on the value that was read is a *revision* of that value. Any later blind
//! write supersedes a revision, so an acknowledged `SET` is never undone by a command that did not
//! see it.
//!
//! A finished read or write only queues a `StepEvent`. [`Queues::advance_steps`] handles the
//! events after the turn has processed all its inputs. One step therefore takes all requests of a
//! turn, and no step starts inside another.
//!
//! A group runs one step at a time. Its queue waits while that step waits for a page or for a large
//! removal.
//!
//! A file uses only the files below it in this table.
//!
//! | file | contents |
//! |---|---|
//! | `driver` | queueing requests, and advancing the queues |
//! | `aside` | serving other keys while a step waits for a large collection |
//! | `progress` | taking one step through its phases |
//! | `events` | applying the end of a read, a round or a write |
//! | `gathering` | collecting requests while the leader syncs the previous step |
//! | `unsynced` | the replies that wait for the disk of a single voter |
//! | `culprits` | failing only the requests that a bad key concerns |
//! | `moved` | passing on a merging step whose keys have other owners or a group by now |
//! | `commit` | writing the changes of a step |
//! | `proposal` | proposing them to the group instead, if the step is fenced |
//! | `stamping` | making the objects for those changes |
//! | `collection` | making the next state of a hash, set, sorted set or list |
//! | `ranks` | the base of a revision |
//! | `running` | running the requests |
//! | `parts` | preparing and finishing the parts of wide steps |
//! | `watch` | checking whether a watched key has changed |
//! | `expiry` | announcing expired keys, and removing the expired fields of hashes |
//! | `reading` | starting the reads |
//! | `checking` | reading this node's copies, which the other owners confirm |
//! | `high_levels` | reading at a write level above a majority |
//! | `stream_ids` | unique ids for a stream whose own copy a step has not read |
//! | `taking` | taking the requests of a step from their queue |
//! | `memory` | keeping the values and large collections that a step needs |
//! | `loading` | having the other owners load those collections |
//! | `locks` | the requests of wide steps, and the requests that wait for their locks |
//! | `queues` | the state of all queues |
//! | `step` | the state of one step |
//! | `kind` | its kind and its phase |
//! | `waiter` | a request in a queue or a step |
//! | `expiries` | the deadlines of a step's keys |
//! | `contested` | the keys that the other owners could not confirm |
//! | `budget` | the time and the memory that all steps share |

mod aside;
mod budget;
mod checking;
mod collection;
mod commit;
mod contested;
mod culprits;
mod driver;
mod events;
mod expiries;
mod expiry;
mod gathering;
mod high_levels;
mod kind;
mod loading;
mod locks;
mod memory;
mod moved;
mod parts;
mod progress;
mod proposal;
mod queues;
mod ranks;
mod reading;
mod running;
mod stamping;
mod step;
mod stream_ids;
mod taking;
mod unsynced;
mod waiter;
mod watch;

pub(crate) use proposal::use_majority;
pub(crate) use queues::Queues;
pub(crate) use waiter::Task;
pub(crate) use watch::is_unchanged;
