//! The calls that differ between operating systems.
//!
//! `linux` and `portable` have the same functions. The second is for macOS, and its tests also run on Linux. Code
//! elsewhere may read `/proc` if it treats a missing file as an unknown figure.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
mod portable;
mod procfs;

#[cfg(target_os = "linux")]
use self::linux as system;
#[cfg(not(target_os = "linux"))]
use self::portable as system;
pub use self::procfs::{ProcessStat, read_size, read_sizes};
pub(crate) use self::system::allowed_cores;
pub use self::system::unnamed_file;
pub use self::system::{process, signal_if};

/// Whether a process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessState {
    /// It runs or waits.
    Running,
    /// A signal has stopped it.
    Paused,
    /// It has exited.
    Gone,
}

/// The state of a process. `began` and `boot` together distinguish it from all other processes with the same id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessInfo {
    /// Whether it runs.
    pub state: ProcessState,
    /// Its start time in ticks since the boot, or 0 if the system does not report that.
    pub began: u64,
    /// The id of the boot. A system without one gives the start time as text.
    pub boot: String,
}

/// Holds back a socket's data until the socket is closed. Only Linux can do that, and a failure is harmless.
pub fn cork(socket: &tokio::net::TcpStream) {
    #[cfg(target_os = "linux")]
    drop(socket2::SockRef::from(socket).set_tcp_cork(true));
    #[cfg(not(target_os = "linux"))]
    let _ = socket;
}

/// Turns off transparent huge pages for this process. Only Linux has them.
pub fn disable_huge_pages() -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::thread::disable_transparent_huge_pages(true)?;
    Ok(())
}
