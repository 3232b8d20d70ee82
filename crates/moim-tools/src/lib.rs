//! The commands of `moim` for users and operators. Each command is a type with its flags and a method `run`.
//!
//! The commands reach a cluster only through its public interfaces (INV-10), and `moim dev` starts its servers as
//! separate processes. Results go to standard output, and everything else to standard error. [`ending`] lists the exit codes.
//!
//! Only `make dist` optimises this crate. That is why `moim bench` is in the crate `moim`.

pub mod autoscale;
pub mod backup;
pub mod capacity;
pub mod certificate;
pub mod client;
pub mod dev;
pub mod doctor;
pub mod ending;
pub mod export;
pub mod import;
pub mod options;
pub mod print;
pub mod secret;
pub mod tls;
mod transfer;

/// The result of a command.
pub type Ended = Result<ending::Ending, ending::Trouble>;
