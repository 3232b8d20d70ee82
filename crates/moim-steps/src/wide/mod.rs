//! Wide steps: programs whose keys are in several slots.
//!
//! One node, the *transaction coordinator*, takes its waiting programs as one step. It reads their
//! keys, runs the programs, and commits in all groups at once (`parts`). Where that is impossible
//! or keeps failing, it locks the keys first. It then commits in one slot, the *home*, and delivers
//! the writes to the others. Each of those actions is an ordinary request to a slot
//! ([`moim_state::locks`]). `docs/internals/protocols/wide-steps.md` explains the protocol, and
//! [`moim_protocol::rule::WideRule`] lists its rules.
//!
//! An answer only queues a [`WideEvent`]. [`Wide::advance_wide`] handles the events at the end of the turn.
//!
//! A file uses only the files below it in this table.
//!
//! | file | contents |
//! |---|---|
//! | `driver` | events, ticks and messages |
//! | `plain` | plain reads and writes that meet a lock |
//! | `delegated` | the messages and timeouts of delegated requests |
//! | `phases` | taking a step or a recovery from each phase to the next |
//! | `watching` | recovering the locks of coordinators that are gone |
//! | `parts/watching` | recovering their parts |
//! | `calls` | sending the calls of a step, and handling their answers |
//! | `trial` | running the programs on the keys that were read |
//! | `optimistic` | checking the reads of a step that takes no locks |
//! | `commit` | committing the writes of the programs |
//! | `parts/deciding` | ending a step by the verdict of its parts |
//! | `parts/divided` | delivering a part whose group a ring change has divided |
//! | `parts/conflicts` | retrying the requests of a step that was refused |
//! | `parts/preparing` | dividing a step's keys and writes into parts |
//! | `spare_home` | keeping all keys locked until a step has published its messages |
//! | `elements` | getting the elements and pages of large collections |
//! | `memory` | limiting the values that steps read |
//! | `scheduling` | starting, retrying and answering requests |
//! | `returning` | returning a pipeline whose commands are cheaper one by one |
//! | `gathering` | letting short pipelines share their steps |
//! | `state` | [`Wide`]: the steps, recoveries and waiting requests of this node |
//! | `parts/hot_keys` | locking only the contested keys of a long pipeline |
//! | `delegation` | choosing one coordinator for competing requests |
//! | `queue` | the requests that wait for a step |
//! | `step` | a step that this node coordinates |
//! | `recovery` | a step that this node recovers |
//! | `locks` | taking locks, committing at the home, and delivering the writes |
//! | `parts/calls` | the requests about parts, and their replies |
//! | `transaction` | the phases and their transitions, which steps and recoveries share |
//! | `work` | a request across slots, and its route |
//! | `parts/state` | the states of a step's parts, and their verdict |
//! | `parts/bulk` | the parts of a large step |
//! | `remote_pages` | the pages of a collection on another node |
//! | `probes` | finding out whether a coordinator is gone |
//! | `requests` | sending a request to a slot |

mod calls;
mod commit;
mod delegated;
mod delegation;
mod driver;
mod elements;
mod gathering;
mod locks;
mod memory;
mod optimistic;
mod parts;
mod phases;
mod plain;
mod probes;
mod queue;
mod recovery;
mod remote_pages;
mod requests;
mod returning;
mod scheduling;
mod spare_home;
mod state;
mod step;
mod transaction;
mod trial;
mod watching;
mod work;

pub(crate) use self::requests::Cx;
pub(crate) use self::state::Wide;
