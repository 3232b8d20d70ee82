//! Commands without keys, and commands that do not exist.

use super::Family;
use crate::replies::Check;

pub(super) const FAMILY: Family = Family {
    name: "connection",
    weight: 5,
    commands: &["PING ( <value> )?", "ECHO <value>", "TIME"],
    outside_scripts: &["NOTHING ( <integer> )*", "CLIENT ( GETNAME | SETNAME ( one | two ) )"],
    sequences: &["HELLO ( 2 | 3 | 4 )", "RESET ; SELECT <selectable-database>"],
    checks: &[("TIME", Check::Type), ("HELLO", Check::Type)],
    ..Family::EMPTY
};
