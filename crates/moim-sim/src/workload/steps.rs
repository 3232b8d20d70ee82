//! Clients that run programs on several keys of one slot ([`crate::step`]).

use super::{Intention, View};
use crate::history::{Call, Key, Operation, Use};
use crate::random::Random;
use crate::step::{ACCOUNTS, FILLED, Form, MARKED, RENAMED, Task, key_of};

/// The name of the bank.
pub(super) const BANK: &str = "{bank}";

/// Bundles share so many slots, so that one step sometimes writes several bundles.
const BUNDLE_SLOTS: usize = 6;

const FORMS: [Form; 3] = [Form::Command, Form::Transaction, Form::Script];

/// Fills new bundles, and renames a key in some of them.
#[derive(Debug)]
pub(super) struct Bundler {
    usage: Use,
    /// Its last program.
    last: Option<Operation>,
}

impl Bundler {
    pub(super) fn new(usage: Use) -> Self {
        Self { usage, last: None }
    }

    pub(super) fn next(&mut self, view: &View, random: &mut Random) -> Intention {
        let (coordinator, form) = (*random.pick(&view.up), *random.pick(&FORMS));
        let run = |name: String, task| {
            let call = Call::Run(vec![(task, form)]);
            Intention::new(Key::strict(self.usage, name), coordinator, call)
        };
        match self.last.take() {
            // The read repairs one key of the step, which then exists on other replicas without the rest.
            Some(last) if last.has_failed() && random.chance(500) => {
                let part = *random.pick(&[FILLED[0], MARKED[0], RENAMED.0, RENAMED.1]);
                let key = Key::strict(self.usage, key_of(&last.key.name, part));
                Intention::new(key, coordinator, Call::Read)
            }
            Some(last)
                if last.replies().any(|(task, _)| task == Task::Fill) && random.chance(500) =>
            {
                run(last.key.name, Task::Rename)
            }
            _ => {
                let name = format!("{{bundle{}}}{}", random.index(BUNDLE_SLOTS), view.made);
                run(name, if random.chance(100) { Task::Overstep } else { Task::Fill })
            }
        }
    }

    pub(super) fn learns(&mut self, operation: &Operation) {
        self.last = (operation.call != Call::Read).then(|| operation.clone());
    }
}

/// The next request of a client of the bank: one program, or a pipeline of a few.
pub(super) fn banker(view: &View, random: &mut Random) -> Intention {
    let count = *random.pick(&[1, 1, 1, 2, 4]);
    let program = |_| {
        let task = match random.between(0, 9) {
            0..=4 => {
                let from = random.index(ACCOUNTS.len());
                let to = (from + 1 + random.index(ACCOUNTS.len() - 1)) % ACCOUNTS.len();
                Task::Transfer { between: (from, to), amount: random.between(1, 99) }
            }
            5..=8 => Task::Audit,
            _ => Task::Overstep,
        };
        (task, *random.pick(&FORMS))
    };
    let call = Call::Run((0..count).map(program).collect());
    Intention::new(Key::strict(Use::Bank, BANK), *random.pick(&view.up), call)
}
