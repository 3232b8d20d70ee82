//! The types and bytes that a node shares with its server, its peers and its disk. A server uses a node only through
//! [`NodeApi`], so it needs none of the node's other crates.
//!
//! This crate uses no clock, randomness, thread or socket (INV-1). A module imports only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `boot` | the persisted state from which a node starts |
//! | `abridged_entry` | an entry without the values that a voter has |
//! | `stored_vote` | the record of a vote on a fenced step |
//! | `quotes` | the values that an entry's replies share with its objects |
//! | `wire` | the encoding of peer messages and of the cluster record |
//! | `api` | the node's interface: inputs, effects and [`NodeApi`] |
//! | `message` | the messages between nodes |
//! | `recovery` | forced recovery, and the hand-over by a removed node |
//! | `consensus` | the messages and log entries of consistent groups |
//! | `lease` | read leases |
//! | `copies` | the messages of joint reads |
//! | `digests` | the messages of batched reads and snapshot reads |
//! | `pubsub` | channels and subscriptions |
//! | `tracking` | changed keys, for client-side caching |
//! | `request` | a client's request |
//! | `update` | the conditional write that version 0.7.0 sends for `MOVE` |
//! | `outcome` | the result of a request |
//! | `status` | snapshots of the node's state |
//! | `route` | the choice of the protocol that serves a request |
//! | `pushes` | the places where a pipeline gives blocked clients a turn |
//! | `program` | read-modify-write commands on one key or several |
//! | `cut` | the messages that take a view of the cluster at one moment |
//! | `moment` | the questions with which a listing sees one moment |
//! | `objects` | the reads of a backup |
//! | `listing` | the request for a page of keys, and the page |
//! | `found` | the result of a read |
//! | `consistent` | tokens, conditions and watches of consistent namespaces |
//! | `failure` | the reasons for which a request fails |
//! | `exchange` | the messages of anti-entropy |
//! | `membership` | the cluster record and the hello |
//! | `namespace` | the policies of namespaces |
//! | `read_window` | the number of keys that one request reads at once |
//! | `options` | the node's limits and timeouts |
//! | `mutations` | deliberate bugs that test the simulator |
//! | `rule` | the rules of the protocols, which mutations switch off |
//! | `scope` | the partitions and the id of a fenced group |
//! | `target` | a key with its namespace and partition |
//! | `summary` | the description of an object without its values |
//! | `abridged` | an object without the values that its receiver has |
//! | `stored` | an object with its encoding |
//! | `group_commit` | the wait between two syncs of the commit log |
//! | `keyspace` | the layout of all persisted keys |
//! | `limits` | the sizes and counters of namespaces |
//! | `fields` | the encoding of fields that messages and stored records share |
//! | `disk` | the disk's answers |
//! | `time` | the time of a turn |
//! | `ids` | the numbers of requests, operations, batches and disk reads |
//! | `voting` | the owners that vote on a step |

pub mod abridged;
pub mod abridged_entry;
pub mod api;
pub mod boot;
pub mod consensus;
pub mod consistent;
pub mod copies;
pub mod cut;
pub mod digests;
mod disk;
pub mod exchange;
mod failure;
pub mod fields;
pub mod found;
pub mod group_commit;
mod ids;
pub mod keyspace;
pub mod lease;
pub mod limits;
pub mod listing;
pub mod membership;
pub mod message;
pub mod moment;
pub mod mutations;
pub mod namespace;
pub mod objects;
pub mod options;
pub mod outcome;
pub mod program;
pub mod pubsub;
pub mod pushes;
mod quotes;
pub mod read_window;
pub mod recovery;
mod request;
pub mod route;
pub mod rule;
pub mod scope;
pub mod status;
pub mod stored;
pub mod stored_vote;
pub mod summary;
pub mod target;
mod time;
pub mod tracking;
pub mod update;
pub mod voting;
pub mod wire;

pub use api::{Effect, Input, NodeApi, Now, Outcome, Request, RequestId};
pub use boot::{Boot, BootError};
