//! The cost model: the CPU time of each kind of work, and how long a disk takes to sync.

use std::fmt;
use std::str::FromStr;

use crate::random::Random;

/// The names of the prices, in the order of [`Work::amounts`].
const PRICES: [&str; 8] = [
    "turn_us",
    "input_us",
    "reply_us",
    "peer_write_us",
    "kilobyte_us",
    "record_us",
    "sync_us",
    "wake_us",
];

/// The quantiles that describe the duration of a sync, in thousandths.
const QUANTILES: [u64; 5] = [0, 500, 900, 990, 999];

/// After a pause of this many microseconds, a turn pays the whole price for a sleeping core and cold caches.
pub(super) const COLD_US: u64 = 300;

/// The largest number in a file of costs or runs.
const NUMBER_MAX: f64 = 1e7;

/// The work that nodes have done.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Work {
    pub(super) turns: u64,
    pub(super) inputs: u64,
    /// The replies to clients. The price includes the read of the request.
    pub(super) replies: u64,
    /// One for each peer that a turn sends to. The price includes the read at the other end.
    pub(super) peer_writes: u64,
    pub(super) bytes: u64,
    /// The records in the batches for the disk.
    pub(super) records: u64,
    pub(super) syncs: u64,
    /// The idle time before each turn, up to [`COLD_US`].
    pub(super) idle_us: u64,
}

impl Work {
    pub(super) fn amounts(&self) -> [f64; 8] {
        let Self { turns, inputs, replies, peer_writes, bytes, records, syncs, idle_us } = *self;
        let mut amounts = [turns, inputs, replies, peer_writes, bytes, records, syncs, idle_us]
            .map(|it| it as f64);
        amounts[4] /= 1e3;
        amounts[7] /= COLD_US as f64;
        amounts
    }
}

/// The parameters of the cost model.
#[derive(Clone, Debug, PartialEq)]
pub struct Costs {
    /// Where the figures come from.
    pub source: String,
    pub(super) prices_us: [f64; 8],
    pub(super) sync_waits_us: [u64; 5],
}

impl Costs {
    /// The file with the default costs, from the root of the checkout.
    pub const PATH: &str = "crates/moim-sim/src/large/costs.txt";

    /// Makes a sync take about this long, as on a cloud disk. One in a hundred takes a quarter longer.
    pub fn set_sync_us(&mut self, median_us: u64) {
        self.sync_waits_us = [90, 100, 110, 125, 150].map(|percent| median_us * percent / 100);
    }

    pub(super) fn cpu_us(&self, amounts: [f64; 8]) -> f64 {
        amounts.iter().zip(self.prices_us).map(|(amount, price)| amount * price).sum()
    }

    pub(super) fn draw_sync_us(&self, random: &mut Random) -> u64 {
        let quantile = random.between(0, QUANTILES[4] - 1);
        let above = QUANTILES.partition_point(|&it| it <= quantile);
        random.between(self.sync_waits_us[above - 1], self.sync_waits_us[above])
    }
}

impl Default for Costs {
    fn default() -> Self {
        include_str!("costs.txt").parse().expect("the built-in costs are valid")
    }
}

impl FromStr for Costs {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut prices_us = [0.0; 8];
        for (price, name) in prices_us.iter_mut().zip(PRICES) {
            [*price] = numbers(line(text, name)?)?;
        }
        let source = line(text, "source")?.to_owned();
        Ok(Self { source, prices_us, sync_waits_us: sync_waits_us(text)? })
    }
}

impl fmt::Display for Costs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "source {}", self.source)?;
        for (name, price) in PRICES.iter().zip(self.prices_us) {
            writeln!(f, "{name} {price:.2}")?;
        }
        writeln!(f, "sync_waits_us {}", self.sync_waits_us.map(|it| it.to_string()).join(" "))
    }
}

/// The rest of the first line that begins with this name.
pub(super) fn line<'a>(text: &'a str, name: &str) -> Result<&'a str, String> {
    let found = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    found.ok_or_else(|| format!("no line begins with '{name}'"))
}

pub(super) fn numbers<const N: usize>(line: &str) -> Result<[f64; N], String> {
    let number = |word: &str| word.parse().ok().filter(|it| (0.0..=NUMBER_MAX).contains(it));
    let numbers: Option<Vec<f64>> = line.split_whitespace().map(number).collect();
    let numbers = numbers.and_then(|numbers| numbers.try_into().ok());
    numbers.ok_or_else(|| format!("'{line}' is not {N} numbers from 0 to {NUMBER_MAX}"))
}

pub(super) fn sync_waits_us(text: &str) -> Result<[u64; 5], String> {
    let mut waits_us = numbers(line(text, "sync_waits_us")?)?.map(whole);
    waits_us.sort_unstable();
    Ok(waits_us)
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "small and positive")]
pub(super) fn whole(number: f64) -> u64 {
    number.round() as u64
}
