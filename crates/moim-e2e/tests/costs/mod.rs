//! The cost of jobs, most of them at two sizes. The scenarios check results and byte counts. They only print processor
//! times, which `--nocapture` shows.

mod large_collections;
mod logged_bytes;
mod many_keys;
mod meter;
mod read_bytes;

const ALL: [u16; 3] = [1, 2, 3];
