//! `moim dev logs` and `moim dev reset`: print or delete the files of a development cluster.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, ErrorKind};
use std::path::Path;
use std::time::Duration;

use super::state::{Home, STATE_FILE, fault};
use crate::ending::{Ending, Trouble};
use crate::print::Reader;
use crate::{Ended, print};

const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);

/// The log of one node.
struct Log {
    number: u16,
    file: BufReader<File>,
    /// The beginning of a line that the node is still writing.
    partial: Vec<u8>,
}

impl Log {
    /// Returns the next complete line.
    fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.file.read_until(b'\n', &mut self.partial)?;
        Ok(self.partial.ends_with(b"\n").then(|| std::mem::take(&mut self.partial)))
    }
}

/// `moim dev logs`.
pub(super) fn logs(data: &Path, nodes: &[u16], follows: bool) -> Ended {
    let home = Home::find(data)?;
    let plan = home.state()?.plan;
    nodes.iter().try_for_each(|&number| plan.check(number))?;
    let mut logs = Vec::new();
    for number in plan.numbers().filter(|number| nodes.is_empty() || nodes.contains(number)) {
        let file =
            File::open(home.log(number)).map_err(|error| fault(&home.log(number), &error))?;
        logs.push(Log { number, file: BufReader::new(file), partial: Vec::new() });
    }
    loop {
        for log in &mut logs {
            let (prefix, path) = (format!("node {} | ", log.number), home.log(log.number));
            while let Some(line) = log.next_line().map_err(|error| fault(&path, &error))? {
                if print::raw(&[prefix.as_bytes(), &line].concat())? == Reader::Gone {
                    return Ok(Ending::Done);
                }
            }
        }
        if !follows {
            return Ok(Ending::Done);
        }
        std::thread::sleep(FOLLOW_INTERVAL);
    }
}

/// `moim dev reset`. The directory may hold other files, so only the nodes' directories and the state are deleted.
pub(super) fn reset(data: &Path, is_confirmed: bool) -> Ended {
    let home = Home::find(data)?;
    let _lock = home.lock()?;
    let (state, directory) = (home.state()?, home.directory().display());
    if !state.living().is_empty() {
        return Err(Trouble::failed(format!(
            "the cluster in {directory} is running: run `moim dev stop` first"
        )));
    }
    if !is_confirmed {
        return Err(Trouble::failed(format!(
            "this deletes all data of the cluster in {directory}: add --yes to confirm"
        )));
    }
    for path in (1..=state.plan.nodes).map(|number| home.node(number)) {
        match fs::remove_dir_all(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(fault(&path, &error)),
            _ => {}
        }
    }
    // The state is deleted last, so that an interrupted reset can be repeated.
    let path = home.directory().join(STATE_FILE);
    fs::remove_file(&path).map_err(|error| fault(&path, &error))?;
    print::note(&format!("deleted the cluster in {directory}; `moim dev` creates a new one"));
    Ok(Ending::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dev::plan::Plan;
    use crate::dev::process::Process;
    use crate::dev::state::State;

    #[test]
    fn a_reset_deletes_only_a_stopped_cluster_and_keeps_other_files() {
        let directory = tempfile::tempdir().unwrap();
        let (data, mut state) = (directory.path(), State::new(Plan::default()));
        let home = Home::make(data).unwrap();
        fs::create_dir(home.node(2)).unwrap();
        fs::write(data.join("notes"), "").unwrap();
        state.processes.insert(1, Process::of(std::process::id()).unwrap());
        home.write(&state).unwrap();
        assert!(reset(data, true).unwrap_err().words().contains("is running"));
        home.write(&State::new(Plan::default())).unwrap();
        assert!(reset(data, false).unwrap_err().words().contains("--yes"));
        assert!(home.node(2).exists());
        assert_eq!(reset(data, true), Ok(Ending::Done));
        assert!(
            !home.node(2).exists() && home.read().unwrap().is_none() && data.join("notes").exists()
        );
    }

    #[test]
    fn a_line_is_returned_only_when_it_is_complete() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut log =
            Log { number: 1, file: BufReader::new(file.reopen().unwrap()), partial: Vec::new() };
        fs::write(&file, "one").unwrap();
        assert_eq!(log.next_line().unwrap(), None);
        fs::write(&file, "one line\n").unwrap();
        assert_eq!(log.next_line().unwrap().unwrap(), b"one line\n");
    }
}
