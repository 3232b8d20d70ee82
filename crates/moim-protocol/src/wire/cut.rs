//! The encoding of the messages that take and read a cut.

use super::layout::enums;
use crate::cut::{CutMessage, Stage};

enums! {
    CutMessage {
        0 => Hold { only, limit_ms },
        1 => Pin { wall_ms, record },
        2 => Release(members),
        3 => Done(stage),
        4 => Busy,
        5 => Abstains,
        6 => Keep(lasts_ms),
        7 => Ask(op, question),
    }
    Stage {
        0 => Hold,
        1 => Pin,
        2 => Release,
    }
}
