//! [`Host`]: the state that the library functions of a running script share.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use moim_commands::{Keys, Protocol};

use super::environment::Environment;
use super::json::JsonSettings;
use super::meter::Meter;

/// The state of the running script outside Lua.
pub(super) struct Host {
    pub(super) environment: Environment,
    /// The keys of the script's program, which are moved here while the script runs.
    pub(super) keys: RefCell<Keys>,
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
    /// The size of the values that earlier commands of the same transaction wrote.
    written_before_bytes: Cell<usize>,
}

impl Host {
    pub(super) fn new(environment: Environment, meter: Meter) -> Self {
        Self {
            environment,
            keys: RefCell::default(),
            meter: Rc::new(meter),
            read_only: Cell::default(),
            protocol: Cell::default(),
            random: Cell::default(),
            json: Cell::default(),
            error_line: Cell::default(),
            written_before_bytes: Cell::default(),
        }
    }

    /// Takes the keys, and resets everything that the previous script may have changed.
    pub(super) fn begin(&self, keys: &mut Keys, read_only: bool, seed: u64) {
        self.read_only.set(read_only);
        self.protocol.set(Protocol::Resp2);
        self.random.set(seed % super::random::STATES);
        self.json.set(JsonSettings::default());
        self.error_line.set(None);
        self.written_before_bytes.set(keys.bytes_of_run());
        std::mem::swap(keys, &mut self.keys.borrow_mut());
    }

    /// Gives the keys back.
    pub(super) fn end(&self, keys: &mut Keys) {
        std::mem::swap(keys, &mut self.keys.borrow_mut());
    }

    /// The size of the values that this script has written to keys.
    pub(super) fn written_bytes(&self) -> usize {
        self.keys.borrow().bytes_of_run().saturating_sub(self.written_before_bytes.get())
    }
}
