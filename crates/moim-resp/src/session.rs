//! The user, the name and the other options of a connection that do not affect its requests. `RESET` clears all of them.

use std::rc::Rc;

use moim_runtime::identity::User;

use super::command::{Monitor, WrittenKeys};

/// The state of a connection's conversation.
#[derive(Debug)]
pub(crate) struct Session {
    /// Whether the client has logged in or needs no login.
    pub(crate) admitted: bool,
    /// Its user, which is `default` until it logs in as another. It is replaced when the user's rules change.
    pub(crate) user: Rc<User>,
    /// Its name (`CLIENT SETNAME`).
    pub(crate) name: String,
    /// Name and version of its library (`CLIENT SETINFO`).
    pub(crate) library: (String, String),
    /// Whether it wants replies.
    pub(crate) replies: Replies,
    /// The flags of `CLIENT NO-EVICT` and `NO-TOUCH`. They are reported, but have no effect.
    pub(crate) marks: Marks,
    /// The keys whose copies `WAIT` counts.
    pub(crate) written: WrittenKeys,
    /// Set after `MONITOR`.
    pub(crate) monitor: Option<Rc<Monitor>>,
}

/// Settings without effect that `CLIENT LIST` shows or filters by.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Marks {
    pub(crate) no_evict: bool,
    pub(crate) no_touch: bool,
    pub(crate) accepts_redirects: bool,
}

/// Whether a connection wants replies (`CLIENT REPLY`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Replies {
    /// Every command gets a reply.
    #[default]
    On,
    /// No command gets a reply.
    Off,
    /// The next command gets no reply.
    SkipNext,
    /// The current command gets no reply.
    SkipThis,
}

impl Session {
    /// At the start of a connection, and after `RESET`.
    pub(crate) fn new(default_user: Rc<User>) -> Self {
        Self {
            admitted: default_user.is_open(),
            user: default_user,
            name: String::new(),
            library: (String::new(), String::new()),
            replies: Replies::default(),
            marks: Marks::default(),
            written: WrittenKeys::default(),
            monitor: None,
        }
    }

    /// Begins a command. A pending `CLIENT REPLY SKIP` applies to it.
    pub(crate) fn begin_command(&mut self) {
        if self.replies == Replies::SkipNext {
            self.replies = Replies::SkipThis;
        }
    }

    /// Ends a command, which may have changed the reply mode. Returns whether its own reply is
    /// suppressed.
    pub(crate) fn end_command(&mut self) -> bool {
        let skips = self.replies == Replies::SkipThis;
        if skips {
            self.replies = Replies::On;
        }
        skips || self.replies == Replies::Off
    }
}
