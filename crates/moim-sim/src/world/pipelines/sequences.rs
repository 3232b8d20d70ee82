//! The checks that need the order of all commands, including plain reads and writes.

use moim_commands::Reply;

use super::{Act, Verdict};
use crate::check::Property;
use crate::world::World;
use crate::world::routers::{REPLY_US_MAX, Received, RedisConnection};

/// These lengths take single commands, phases, a short run and a long one.
const LENGTHS: [usize; 6] = [2, 3, 5, 8, 16, 40];

/// How often the observer reads all keys of a pipeline.
const LOOKS: usize = 3;

impl Act<'_> {
    /// A pipeline creates keys, and another client reads them from the last to the first. Once a read has found its key, all
    /// later reads must find theirs. `interrupt` is called while the pipeline runs.
    pub(super) fn check_prefix(
        &mut self,
        round: usize,
        writer: &RedisConnection,
        observer: &RedisConnection,
        interrupt: impl FnOnce(&mut World),
    ) -> Verdict {
        let keys = (0..*self.random.pick(&LENGTHS)).map(|at| format!("step{round}:{at}"));
        let reads: Vec<_> = keys.clone().rev().map(|key| format!("get {key}")).collect();
        let write = |key| {
            if self.random.chance(200) { format!("incr {key}") } else { format!("set {key} 1") }
        };
        let writes: Vec<_> = keys.map(write).collect();
        // The short paths of reads need cached keys.
        for _ in 0..self.random.index(3) {
            self.call(observer, &reads)?;
        }
        if self.random.chance(700) {
            writer.set_write_level(None);
        }
        self.world.send_commands(writer, &writes);
        self.world.run_until(self.random.delay(2_000, 20_000), |_| false);
        interrupt(self.world);
        let mut looks = Vec::new();
        for _ in 0..LOOKS {
            looks.push(self.call(observer, &reads)?);
        }
        // The commands after a failed one still run.
        for _ in &writes {
            self.world.run_until(REPLY_US_MAX, |_| writer.is_readable());
            match writer.receive() {
                Some(Received::Reply(reply)) if !reply.is_error() => {}
                Some(Received::Closed { .. }) => break,
                _ => looks.clear(),
            }
        }
        for replies in looks {
            if !replies.is_sorted_by_key(|reply| !reply.is_null()) {
                let what =
                    format!("the result of {writes:?} is no prefix: {reads:?} got {replies:?}");
                return Err((Property::ConnectionsKeepOrder, what));
            }
            self.world.count("prefixes checked");
        }
        Ok(())
    }

    /// Two clients each set a flag, and then read the flag of the other one. At least one must find it.
    pub(super) fn check_flags(&mut self, round: usize, clients: [&RedisConnection; 2]) -> Verdict {
        let [reads, writes] = [(); 2].map(|()| *self.random.pick(&[0, 0, 3, 8]));
        let pipelines = [0, 1].map(|own| {
            let mut lines = vec![format!("set flag{round}:{own} 1")];
            lines.extend((0..reads).map(|at| format!("get spare{own}:{at}")));
            lines.push(format!("get flag{round}:{}", 1 - own));
            lines.extend((0..writes).map(|at| format!("set spare{own}:{at} 1")));
            lines
        });
        for (client, lines) in clients.iter().zip(&pipelines) {
            self.world.send_commands(client, lines);
        }
        let mut flags = Vec::new();
        for (client, lines) in clients.iter().zip(&pipelines) {
            flags.extend(self.successes(client, lines)?.into_iter().nth(1 + reads));
        }
        if flags == [Reply::Null, Reply::Null] {
            let what = format!("neither client has found the other's flag in {pipelines:?}");
            return Err((Property::ConnectionsKeepOrder, what));
        }
        if flags.len() == 2 {
            self.world.count("pairs of flags checked");
        }
        Ok(())
    }
}
