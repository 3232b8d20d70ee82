//! Tests of the Redis protocol over real sockets.

mod abuse;
mod atomicity;
mod blocking;
mod consistent;
mod conversation;
mod current_redis;
mod harness;
mod memcached_rights;
mod order;
mod pacing;
mod patience;
mod pipelines;
mod pubsub;
mod races;
mod scripts;
mod staged;
mod stalled;
mod streams;
mod time;
mod topology;
