//! Parses the files in `/proc`. A system without them gives an error or `None`.
//!
//! The crate `procfs-core` has 6,000 lines to compile, and rejects a file that lacks any of its required fields.

use std::fmt::Display;
use std::io::Read as _;
use std::path::Path;
use std::{fs, io};

/// Some fields of `/proc/PID/stat` (`proc_pid_stat(5)`). A tick is a hundredth of a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessStat {
    /// The letter of the state, such as `R`.
    pub state: char,
    /// The CPU time in user mode.
    pub user_ticks: u64,
    /// The CPU time in kernel mode.
    pub system_ticks: u64,
    /// The number of threads.
    pub threads: u64,
    /// The start time since the boot.
    pub began_ticks: u64,
}

impl ProcessStat {
    /// Reads the file of a process id, or of `self`.
    pub fn read(process: impl Display) -> io::Result<Self> {
        Self::parse(&fs::read_to_string(format!("/proc/{process}/stat"))?)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "its state cannot be read"))
    }

    fn parse(text: &str) -> Option<Self> {
        // Field 2 is the program's name in brackets, which may contain any character.
        let fields: Vec<_> = text.rsplit_once(')')?.1.split_whitespace().collect();
        let number = |field: usize| fields.get(field - 3)?.parse().ok();
        Some(Self {
            state: fields.first()?.parse().ok()?,
            user_ticks: number(14)?,
            system_ticks: number(15)?,
            threads: number(20)?,
            began_ticks: number(22)?,
        })
    }
}

/// Reads the size in a line such as `VmRSS: 12 kB`, in bytes.
pub fn read_size(file: impl AsRef<Path>, label: &str) -> Option<u64> {
    read_sizes(file, [label]).map(|[bytes]| bytes)
}

/// Like [`read_size`], for several lines of one file.
pub fn read_sizes<const N: usize>(file: impl AsRef<Path>, labels: [&str; N]) -> Option<[u64; N]> {
    // These files report a length of 0, so an empty buffer would grow in many small reads.
    let mut text = String::with_capacity(4 << 10);
    fs::File::open(file).ok()?.read_to_string(&mut text).ok()?;
    let mut sizes = [0; N];
    for (label, bytes) in labels.into_iter().zip(&mut sizes) {
        let (size, _) = text.split_once(label)?.1.split_once("kB")?;
        *bytes = size.trim().parse::<u64>().ok()? << 10;
    }
    Some(sizes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bracket_in_the_name_does_not_shift_the_fields() {
        let text = "7 (a) T 9) Z 1 1 1 0 -1 4194304 1 0 0 0 30 12 0 0 20 0 6 0 4711 2 3";
        let stat = ProcessStat {
            state: 'Z',
            user_ticks: 30,
            system_ticks: 12,
            threads: 6,
            began_ticks: 4_711,
        };
        assert_eq!((ProcessStat::parse(text), ProcessStat::parse("")), (Some(stat), None));
    }
}
