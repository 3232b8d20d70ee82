//! Moim's HTTP API: the types that the server and its clients share.
//!
//! Tools such as the command line use a node only through this API (INV-10). The crate does not
//! depend on the server or on an async runtime.
//!
//! | module | contents |
//! |---|---|
//! | [`document`] | the JSON bodies of requests and responses |
//! | [`record`] | whole keys in the binary encoding of backups and imports |
//! | [`resp`] | commands and replies of the Redis protocol, for the benchmark and the import |
//! | [`duration`] | durations as text, such as `30m` |
//! | [`size`] | sizes as text, such as `1.5 GiB` |
//! | [`lag`] | how far each data centre is behind the others |
//! | [`placement`] | a namespace's copies and levels in other data centres |
//! | [`percent`] | percent-encoding of paths and queries |
//! | [`words`] | sizes, counts and users' text, formatted for people |
//! | [`doctor`] | the checks of `moim doctor` and the dashboard |
//! | [`client`] | a blocking client with retries |

pub mod client;
pub mod doctor;
pub mod document;
pub mod duration;
pub mod lag;
pub mod percent;
pub mod placement;
pub mod record;
pub mod resp;
pub mod size;
pub mod words;
