//! The encoding of the messages that take and read a cut, and of those about the moment of a listing.

use super::layout::{enums, structs};
use crate::cut::{CutMessage, Stage};
use crate::moment::{Answer, Ends, Question, Step};

structs! {
    Ends { router, member };
    Question { id, origin, step };
}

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
        8 => Moment(ends, question),
        9 => MomentAnswer(ends, answer),
    }
    Step {
        0 => Begin(namespace, prefix),
        1 => Turn { is_exclusive },
        2 => Hold { is_exclusive, absent },
        3 => Changes { since, is_held, ahead_ms },
        4 => Release,
        5 => Keep,
        6 => End,
        7 => Switch(token),
        8 => Reserve(lasts_ms),
    }
    Answer {
        0 => Done,
        1 => Changes { keys, until, is_settled },
        2 => Busy,
        3 => Lost,
        4 => Silent,
        5 => Down,
    }
    Stage {
        0 => Hold,
        1 => Pin,
        2 => Release,
    }
}
