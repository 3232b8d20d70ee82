//! [`Host`]: the state that the library functions of a running script share.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use mlua::Lua;

use super::super::Commands;
use super::json::JsonSettings;
use super::limits::{Limit, Limits};
use super::meter::Meter;
use crate::resp::Protocol;

/// The state of the running script outside Lua.
pub(super) struct Host {
    pub(super) commands: Commands,
    pub(super) meter: Rc<Meter>,
    /// Whether write commands are rejected.
    pub(super) read_only: Cell<bool>,
    /// The protocol in which the script sees replies (`redis.setresp`).
    pub(super) protocol: Cell<Protocol>,
    /// The state of `math.random`.
    pub(super) random: Cell<u64>,
    pub(super) json: Cell<JsonSettings>,
    /// The line that raised the error which ended the script.
    pub(super) error_line: Cell<Option<usize>>,
    /// A key that the script needs and has not declared.
    pub(super) wanted: RefCell<Option<Bytes>>,
    /// The size of the values that earlier commands of the same transaction wrote.
    written_before_bytes: Cell<usize>,
}

impl Host {
    pub(super) fn new(commands: Commands, limits: Limits) -> Self {
        Self {
            commands,
            meter: Rc::new(Meter::new(limits)),
            read_only: Cell::default(),
            protocol: Cell::default(),
            random: Cell::default(),
            json: Cell::default(),
            error_line: Cell::default(),
            wanted: RefCell::default(),
            written_before_bytes: Cell::default(),
        }
    }

    /// Resets everything that the previous script may have changed.
    pub(super) fn begin(&self, read_only: bool, seed: u64) {
        self.read_only.set(read_only);
        self.protocol.set(Protocol::Resp2);
        self.random.set(seed % super::random::STATES);
        self.json.set(JsonSettings::default());
        self.error_line.set(None);
        self.wanted.replace(None);
        self.written_before_bytes.set(self.commands.values.written_bytes());
    }

    /// The size of the values that this script has written to keys.
    pub(super) fn written_bytes(&self) -> usize {
        self.commands.values.written_bytes().saturating_sub(self.written_before_bytes.get())
    }

    /// Stops the script so that it can run again with this key.
    pub(super) fn want(&self, lua: &Lua, key: Bytes) -> mlua::Error {
        self.wanted.replace(Some(key));
        self.meter.stop(lua, Limit::Keys)
    }
}
