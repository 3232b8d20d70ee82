//! Sends one sequence of commands to Redis and to Moim, and compares what they return.

mod case;
mod compare;
mod elements;
mod execute;
mod intended;
mod shrink;
mod streams;
mod versions;

pub(crate) use self::case::{Case, Command, Step};
pub(crate) use self::compare::Check;
pub(crate) use self::execute::{DATABASES, OTHER_DUMP, Pair, execute, reset};
pub(crate) use self::shrink::shrink_and_describe;
