//! [`Meter`]: counts the steps, time and memory of the running script, and stops it at a limit.
//!
//! The meter gets control in two ways: Lua calls a hook every few instructions, and library
//! functions call [`Meter::charge`] and [`Meter::reserve`] before they work or allocate. The work
//! between two such calls must be at most linear in the script's memory.
//!
//! Lua's automatic garbage collection is off. The meter collects at its own checks instead, where
//! every value is complete and anchored. Lua 5.1 has had memory-safety bugs that need a collection
//! elsewhere, for example inside the parser.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use mlua::{HookTriggers, Lua, Value, VmState};

use super::limits::{Limit, Limits};

/// The most instructions between two calls of the hook.
const HOOK_INTERVAL_MAX: u32 = 32;

/// The fewest instructions between two calls of the hook, while the script may continue.
const HOOK_INTERVAL_MIN: u32 = 8;

/// One instruction can scan a whole string, for example to compare it. The hook interval shrinks as
/// strings get longer, so that the instructions of one interval scan at most about this much.
const SCANNED_BYTES_MAX: usize = 128 << 20;

/// Library functions trigger a check after this many steps.
const STEPS_PER_CHECK: u64 = 4_096;

/// They also trigger a check after this many charges, however small.
const CHARGES_PER_CHECK: u64 = 32;

/// Bytes that are copied in about the time of one instruction.
const BYTES_PER_STEP: usize = 64;

/// The rate at which steps are converted to time and back.
const STEPS_PER_MICROSECOND: u32 = 100;

/// Garbage that may always accumulate before a collection.
const GARBAGE_BYTES_MIN: usize = 1 << 20;

/// A repeated collection that frees less than this is the last one.
const FREED_BYTES_MIN: usize = 64 << 10;

/// Reading the processor time is a system call. Scripts that end sooner than this never make it.
const UNTIMED: Duration = Duration::from_micros(200);

/// The callback of [`super::ScriptRunner::on_progress`]. The runner shares it with each meter.
pub(super) type Progress = Rc<RefCell<Option<Box<dyn Fn(Instant)>>>>;

/// The resources that the running script has used.
pub(super) struct Meter {
    pub(super) limits: Limits,
    progress: Progress,
    /// The limit that stopped the script. Once it is set, every charge fails.
    stopped: Cell<Option<Limit>>,
    steps: Cell<u64>,
    steps_until_check: Cell<u64>,
    hook_interval: Cell<u32>,
    began: Cell<Instant>,
    /// The thread's processor time when the script began, once it has been read.
    cpu_began: Cell<Option<Duration>>,
    /// How long after `began` the processor time is read next.
    cpu_check_after: Cell<Duration>,
    /// Lua's heap without a script and without garbage: the libraries and the compiled scripts.
    idle_bytes: Cell<usize>,
    /// Lua's heap after the last check or collection.
    checked_bytes: Cell<usize>,
    /// The largest growth of the heap between two checks. No string of the script is longer.
    growth_bytes_max: Cell<usize>,
    /// The value of [`Self::held_bytes`] above which the next check collects garbage.
    collect_above_bytes: Cell<usize>,
    /// Memory outside Lua's heap that belongs to garbage inside it.
    outside_garbage_bytes: Cell<usize>,
    /// The size of the values that the script has written to keys.
    written_bytes: Cell<usize>,
}

impl Meter {
    pub(super) fn new(limits: Limits, progress: Progress) -> Self {
        Self {
            limits,
            progress,
            stopped: Cell::default(),
            steps: Cell::default(),
            steps_until_check: Cell::default(),
            hook_interval: Cell::default(),
            began: Cell::new(Instant::now()),
            cpu_began: Cell::default(),
            cpu_check_after: Cell::default(),
            idle_bytes: Cell::default(),
            checked_bytes: Cell::default(),
            growth_bytes_max: Cell::default(),
            collect_above_bytes: Cell::default(),
            outside_garbage_bytes: Cell::default(),
            written_bytes: Cell::default(),
        }
    }

    /// Resets the counters and turns the limits on.
    pub(super) fn begin(self: &Rc<Self>, lua: &Lua) -> mlua::Result<()> {
        self.stopped.set(None);
        self.steps.set(0);
        self.steps_until_check.set(STEPS_PER_CHECK);
        self.began.set(Instant::now());
        self.cpu_began.set(None);
        self.cpu_check_after.set(UNTIMED);
        self.collect_above_bytes.set(self.idle_garbage_bytes_max());
        self.checked_bytes.set(lua.used_memory());
        self.growth_bytes_max.set(0);
        self.cap_allocator(lua)?;
        self.set_hook(lua, HOOK_INTERVAL_MAX)
    }

    /// Turns the limits off, and collects garbage if enough has accumulated.
    pub(super) fn end(&self, lua: &Lua) -> mlua::Result<()> {
        lua.remove_global_hook();
        lua.set_memory_limit(0)?;
        self.written_bytes.set(0);
        if self.held_bytes(lua) > self.idle_garbage_bytes_max() {
            self.measure_idle(lua)?;
        }
        Ok(())
    }

    /// Collects all garbage and records what remains as the size of the idle heap.
    pub(super) fn measure_idle(&self, lua: &Lua) -> mlua::Result<()> {
        self.collect_fully(lua)?;
        self.idle_bytes.set(lua.used_memory());
        Ok(())
    }

    /// The limit that stopped the script, if any.
    pub(super) fn stopped(&self) -> Option<Limit> {
        self.stopped.get()
    }

    /// The steps counted so far, in seconds. Unlike a clock, this is the same in every run.
    #[expect(clippy::cast_precision_loss, reason = "steps are limited")]
    pub(super) fn seconds(&self) -> f64 {
        self.steps.get() as f64 / f64::from(STEPS_PER_MICROSECOND) / 1e6
    }

    /// The steps counted so far, or the elapsed time in steps if that is more.
    pub(super) fn steps_spent(&self) -> u64 {
        let timed = self.began.get().elapsed().as_micros() * u128::from(STEPS_PER_MICROSECOND);
        self.steps.get().max(u64::try_from(timed).unwrap_or(u64::MAX))
    }

    /// Stops the script and returns the error to raise. The first limit wins. From now on the hook
    /// raises the error before every instruction, so catching it is of no use.
    pub(super) fn stop(self: &Rc<Self>, lua: &Lua, limit: Limit) -> mlua::Error {
        let limit = self.stopped.get().unwrap_or(limit);
        self.stopped.set(Some(limit));
        self.set_hook(lua, 1).err().unwrap_or_else(|| mlua::Error::runtime(limit))
    }

    /// Stops the script because it needs too much memory.
    pub(super) fn out_of_memory(self: &Rc<Self>, lua: &Lua) -> mlua::Error {
        self.stop(lua, Limit::Memory(self.limits.memory_bytes_max))
    }

    /// Counts steps, and fails if the script has exceeded a limit.
    pub(super) fn charge(self: &Rc<Self>, lua: &Lua, steps: u64) -> mlua::Result<()> {
        self.count(lua, steps)?;
        let weight = steps.max(STEPS_PER_CHECK / CHARGES_PER_CHECK);
        let left = self.steps_until_check.get().saturating_sub(weight);
        self.steps_until_check.set(left);
        if left == 0 { self.check(lua) } else { Ok(()) }
    }

    /// Counts the steps for copying or scanning this many bytes.
    pub(super) fn charge_bytes(self: &Rc<Self>, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        self.charge(lua, (bytes / BYTES_PER_STEP) as u64)
    }

    /// Fails unless this many bytes fit beside the script's live data. A library function calls it
    /// with the future size of its buffer before the buffer grows.
    pub(super) fn reserve(self: &Rc<Self>, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        let fits = || self.held_bytes(lua).saturating_add(bytes) <= self.limits.memory_bytes_max;
        if fits() {
            return Ok(());
        }
        self.collect(lua)?;
        if !fits() {
            self.collect_fully(lua)?;
        }
        if fits() { self.check_time(lua) } else { Err(self.out_of_memory(lua)) }
    }

    /// Creates a Lua string, after charging its steps and its memory.
    pub(super) fn string(self: &Rc<Self>, lua: &Lua, bytes: &[u8]) -> mlua::Result<Value> {
        self.charge_bytes(lua, bytes.len())?;
        self.reserve(lua, bytes.len())?;
        let text = lua.create_string(bytes)?;
        if bytes.len() > SCANNED_BYTES_MAX / HOOK_INTERVAL_MAX as usize {
            self.record_growth(lua);
            self.adapt_hook_interval(lua)?;
        }
        Ok(Value::String(text))
    }

    /// Records the total size of the values that the script has written to keys.
    pub(super) fn set_written(self: &Rc<Self>, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        self.written_bytes.set(bytes);
        self.reserve(lua, 0)
    }

    /// Records memory outside Lua's heap that the next collection will free.
    pub(super) fn add_outside_garbage(&self, bytes: usize) {
        self.outside_garbage_bytes.set(self.outside_garbage_bytes.get() + bytes);
    }

    /// Runs Rust code that charges for everything it allocates in Lua.
    ///
    /// While the allocator is capped, `mlua` wraps each allocation in a protected call, which costs
    /// several times the allocation. The cap is therefore lifted while the heap is so small that
    /// even a table that doubles stays below the limit.
    pub(super) fn uncapped<T>(&self, lua: &Lua, run: impl FnOnce() -> T) -> mlua::Result<T> {
        if self.is_far_from_cap(self.held_bytes(lua)) {
            lua.set_memory_limit(0)?;
        }
        let result = run();
        self.cap_allocator(lua)?;
        Ok(result)
    }

    /// Selects the shortest hook interval for the rest of the script. A coroutine keeps the interval
    /// with which it was created, so this must be called before the first coroutine exists.
    pub(super) fn allow_coroutines(self: &Rc<Self>, lua: &Lua) -> mlua::Result<()> {
        if self.hook_interval.get() > HOOK_INTERVAL_MIN {
            self.set_hook(lua, HOOK_INTERVAL_MIN)?;
        }
        Ok(())
    }

    /// Fails if the script has used up its processor time. Time in which the thread did not run is
    /// not the script's fault and does not count. Each check also reports progress.
    pub(super) fn check_time(self: &Rc<Self>, lua: &Lua) -> mlua::Result<()> {
        let checked = Instant::now();
        if let Some(report) = &*self.progress.borrow() {
            report(checked);
        }
        let elapsed = checked.duration_since(self.began.get());
        if elapsed < self.cpu_check_after.get() {
            return Ok(());
        }
        let (now, time_max) = (cpu_time(), self.limits.time_max);
        // Before the first reading only the wall time is known, and the thread may have been paused.
        let estimate = || now.saturating_sub(elapsed.min(time_max / 2));
        let began = self.cpu_began.get().unwrap_or_else(estimate);
        self.cpu_began.set(Some(began));
        match time_max.checked_sub(now.saturating_sub(began)) {
            Some(left) => {
                self.cpu_check_after.set(elapsed.saturating_add(left));
                Ok(())
            }
            None => Err(self.stop(lua, Limit::Time(time_max))),
        }
    }

    /// Runs one garbage collection.
    pub(super) fn collect(&self, lua: &Lua) -> mlua::Result<()> {
        self.record_growth(lua);
        lua.gc_collect()?;
        // A collection turns automatic collection back on.
        lua.gc_stop();
        self.checked_bytes.set(lua.used_memory());
        self.outside_garbage_bytes.set(0);
        // Waiting until the heap has doubled keeps the total cost of collections linear.
        let (live, max) = (self.held_bytes(lua), self.limits.memory_bytes_max);
        let room = (max.saturating_sub(live) / 2).max(max / 32);
        self.collect_above_bytes.set(live + live.max(self.idle_garbage_bytes_max()).min(room));
        Ok(())
    }

    /// Collects until little more is freed. One collection only halves Lua's stacks, its string
    /// table and its buffer for concatenation.
    fn collect_fully(&self, lua: &Lua) -> mlua::Result<()> {
        loop {
            let before = lua.used_memory();
            self.collect(lua)?;
            if before.saturating_sub(lua.used_memory()) < FREED_BYTES_MIN {
                return Ok(());
            }
        }
    }

    fn count(self: &Rc<Self>, lua: &Lua, steps: u64) -> mlua::Result<()> {
        self.steps.set(self.steps.get().saturating_add(steps));
        if self.stopped.get().is_some() || self.steps.get() > self.limits.steps_max {
            return Err(self.stop(lua, Limit::Steps(self.limits.steps_max)));
        }
        Ok(())
    }

    /// Checks memory and time, and collects garbage when that is due.
    fn check(self: &Rc<Self>, lua: &Lua) -> mlua::Result<()> {
        self.steps_until_check.set(STEPS_PER_CHECK);
        let held = self.held_bytes(lua);
        if held > self.collect_above_bytes.get() {
            self.collect(lua)?;
            self.reserve(lua, 0)?;
        }
        self.record_growth(lua);
        self.adapt_hook_interval(lua)?;
        if !self.is_far_from_cap(held) {
            self.cap_allocator(lua)?;
        }
        self.check_time(lua)
    }

    fn record_growth(&self, lua: &Lua) {
        let used = lua.used_memory();
        let growth = used.saturating_sub(self.checked_bytes.replace(used));
        self.growth_bytes_max.set(self.growth_bytes_max.get().max(growth));
    }

    /// Shortens the hook interval if the script may have long strings.
    fn adapt_hook_interval(self: &Rc<Self>, lua: &Lua) -> mlua::Result<()> {
        let mut interval = self.hook_interval.get();
        let longest = self.growth_bytes_max.get();
        while interval > HOOK_INTERVAL_MIN && interval as usize * longest > SCANNED_BYTES_MAX {
            interval /= 2;
        }
        if interval < self.hook_interval.get() {
            self.set_hook(lua, interval)?;
        }
        Ok(())
    }

    fn set_hook(self: &Rc<Self>, lua: &Lua, interval: u32) -> mlua::Result<()> {
        self.hook_interval.set(interval);
        let meter = Rc::clone(self);
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(interval), move |lua, _| {
            meter.count(lua, interval.into())?;
            meter.check(lua)?;
            Ok(VmState::Continue)
        })
    }

    /// Makes Lua's allocator fail at one and a half times the limit. The extra half is room for the
    /// garbage that arises between two checks.
    fn cap_allocator(&self, lua: &Lua) -> mlua::Result<()> {
        let max = self.limits.memory_bytes_max;
        lua.set_memory_limit(self.idle_bytes.get() + max + max / 2).map(drop)
    }

    fn is_far_from_cap(&self, held_bytes: usize) -> bool {
        held_bytes < self.limits.memory_bytes_max / 4
    }

    /// The script's memory, including garbage.
    fn held_bytes(&self, lua: &Lua) -> usize {
        let heap = lua.used_memory().saturating_sub(self.idle_bytes.get());
        heap + self.outside_garbage_bytes.get() + self.written_bytes.get()
    }

    /// The garbage that may be left for later scripts. A larger idle heap takes longer to collect.
    fn idle_garbage_bytes_max(&self) -> usize {
        GARBAGE_BYTES_MIN.max(self.idle_bytes.get() / 2)
    }
}

/// The processor time that this thread has used.
fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}
