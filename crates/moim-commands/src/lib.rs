//! Redis commands as pure functions of their keys.

pub mod arguments;
pub mod decimal;
pub mod glob;
pub mod number;
pub mod payload;
mod reply;

pub use arguments::{Arguments, OwnedArguments};
pub use reply::{Protocol, Reply};
