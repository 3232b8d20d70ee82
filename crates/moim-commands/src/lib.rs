//! Redis commands as pure functions of their keys.
//!
//! Each command that reads or writes keys is one function, `fn(&mut Keys, Arguments) -> Result<Reply, Reply>`, with a
//! row in the table of its data type. Connections, scripts, transactions and the simulator all call these functions.
//! The crate has no clock, randomness, thread or socket (INV-1), and it does not know where keys are stored.
//!
//! | module | contents |
//! |---|---|
//! | `keys` | [`Keys`]: the values that commands see, with an undo log and a record of what changed |
//! | [`program`] | commands that take effect together or not at all: one command, a script or a transaction |
//! | [`progress`] | reports of a slow command to the server |
//! | [`acl`] | the commands, keys, channels and namespaces that a user may use |
//! | [`database_number`] | the number that selects a named namespace |
//! | [`memcached`] | the operations of the Memcached protocol |
//! | [`transfer`] | the operations that write a large collection for an import or a restore |
//! | [`publish`] | messages that scripts publish |
//! | [`events`] | keyspace notifications |
//! | [`table`], `flag`, [`tip`], `key_places` | names, arities, flags and key positions |
//! | [`behaviour`] | the optional fields of a row, such as its events |
//! | [`strings`], `compare`, [`expiry`], `generic`, `keyspace`, `bits`, `bitfield`, `bitop`, `hyperloglog`, `lcs`, `hashes`, `sets`, `lists`, `sorted_sets`, `geo`, [`streams`], [`sort`], `locks` | the commands, one module for each group |
//! | `range`, `random`, `scan`, `multi_pop`, `work` | the arguments and algorithms that commands on several kinds of collection share |
//! | `scan_order` | the order of listings, and the pages of a script's `SCAN` |
//! | `content`, [`encoding`] | [`Content`]: a value of any type as plain data; the encoding that Redis would give it |
//! | `reply`, [`arguments`], [`number`], [`decimal`], `double`, `sum`, [`glob`], [`payload`] | conversions to and from bytes |

pub mod acl;
pub mod arguments;
pub mod behaviour;
mod bitfield;
mod bitop;
mod bits;
mod compare;
mod content;
pub mod database_number;
pub mod decimal;
mod double;
mod encoded_reply;
pub mod encoding;
mod errors;
pub mod events;
pub mod expiry;
mod flag;
mod generic;
mod geo;
pub mod glob;
mod hashes;
mod hyperloglog;
mod key_places;
mod keys;
mod keyspace;
mod lcs;
mod lists;
mod locks;
pub mod memcached;
mod multi_pop;
pub mod number;
pub mod payload;
pub mod program;
pub mod progress;
pub mod publish;
mod random;
mod range;
mod reply;
mod scan;
mod scan_order;
mod sets;
pub mod sort;
mod sorted_sets;
pub mod streams;
pub mod strings;
mod sum;
pub mod table;
#[cfg(test)]
mod testing;
pub mod tip;
pub mod trace;
pub mod transfer;
mod work;

#[cfg(test)]
mod size_tests;
#[cfg(test)]
mod slack_tests;

pub use arguments::{Arguments, OwnedArguments};
pub use content::Content;
pub use encoded_reply::{EncodedReply, split_array};
pub use errors::{
    before_nul, error_ending, not_a_float, not_an_integer, syntax_error, wrong_arity, wrong_type,
};
pub use expiry::{Expiry, TtlPolicy};
pub use flag::Flag;
pub use key_places::{KeyPlaces, MoreKeys};
pub use keys::{
    Collections, Edit, Fullness, Hash, Held, KeySet, KeyType, Keys, List, NewValue, Preview,
    Refusal, Rules, SMALL_KEYS_MAX, Set, SizeLimits, SortedSet, Value, View, WRITTEN_BYTES_MAX,
    Want,
};
pub use keyspace::{Deadlines, KeyQuery, Listings, ScanListing, check_flush};
pub use moim_core::object::stream::Stream;
pub use moim_core::object::{Amount, Contents, Kind};
pub use reply::{Protocol, Reply};
pub use scan_order::{Extent, KeyOrder};
