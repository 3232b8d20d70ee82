//! Measures the servers' CPU time during a run, as the difference between two readings of `INFO cpu`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::Serialize;

use super::dialer::Dialer;
use super::slots::fetch;

/// The CPU seconds of each process. A process may run several nodes.
pub(crate) type Taken = BTreeMap<(IpAddr, u32), f64>;

/// The servers' CPU time for all answered requests.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Cpu {
    seconds: f64,
    servers: usize,
}

/// Queries all nodes. Returns `None` if one does not report its CPU time.
pub(crate) fn ask(
    dialer: &Dialer,
    addresses: &[SocketAddr],
    password: Option<&str>,
) -> Option<Taken> {
    let mut all = Taken::new();
    for &address in addresses {
        let info = |section: &[u8]| fetch(dialer, address, password, &[b"INFO", section]).ok();
        let process = field(&info(b"server")?, "process_id:")?;
        let text = info(b"cpu")?;
        let seconds: f64 =
            field::<f64>(&text, "used_cpu_user:")? + field::<f64>(&text, "used_cpu_sys:")?;
        all.insert((address.ip(), process), seconds);
    }
    Some(all)
}

fn field<T: std::str::FromStr>(text: &str, name: &str) -> Option<T> {
    text.lines().find_map(|line| line.strip_prefix(name))?.trim().parse().ok()
}

impl Cpu {
    /// Returns the CPU time between two readings, if both cover the same processes.
    pub(crate) fn between(before: &Taken, after: &Taken) -> Option<Self> {
        let added = after.iter().map(|(process, seconds)| Some(seconds - before.get(process)?));
        let seconds = added.sum::<Option<f64>>()?;
        (before.len() == after.len()).then_some(Self { seconds, servers: after.len() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_counts_once_and_only_if_it_ran_all_the_time() {
        let at = |pid, seconds| ((IpAddr::from([127, 0, 0, 1]), pid), seconds);
        let before = Taken::from([at(1, 10.0), at(2, 5.0)]);
        let after = Taken::from([at(1, 10.5), at(2, 6.0)]);
        assert_eq!(Cpu::between(&before, &after), Some(Cpu { seconds: 1.5, servers: 2 }));
        assert_eq!(Cpu::between(&before, &Taken::from([at(1, 10.5), at(3, 0.5)])), None);
        assert_eq!(Cpu::between(&before, &Taken::from([at(1, 10.5)])), None);
    }

    #[test]
    fn fields_are_those_of_redis() {
        let text = "# CPU\r\nused_cpu_sys:1.500000\r\nused_cpu_user:2.250000\r\n";
        assert_eq!(field(text, "used_cpu_user:"), Some(2.25));
        assert_eq!(field::<f64>(text, "used_cpu:"), None);
    }
}
