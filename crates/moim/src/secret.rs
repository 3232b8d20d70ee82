//! `moim secret`: creates a file with a random password or peer secret.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::ending::{Ending, Trouble};
use crate::{Ended, print};

const RANDOM_BYTES: usize = 32;

/// `moim secret`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The file. Only its owner can read a new one.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

impl Arguments {
    pub(crate) fn run(self) -> Ended {
        let name = self.file.display();
        let is_new = create(&self.file)
            .map_err(|error| Trouble::failed(format!("cannot write {name}: {error}")))?;
        let result = if is_new { "Wrote a random secret to" } else { "Kept the secret in" };
        print::line(&format!("{result} {name}."))?;
        Ok(Ending::Done)
    }
}

/// Returns false if the file already has a secret. An empty file, which a killed run can leave, gets one.
fn create(path: &Path) -> io::Result<bool> {
    let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
    file.lock()?;
    if file.metadata()?.len() > 0 {
        return Ok(false);
    }
    let mut random = [0; RANDOM_BYTES];
    File::open("/dev/urandom")?.read_exact(&mut random)?;
    file.write_all(format!("{}\n", URL_SAFE_NO_PAD.encode(random)).as_bytes())?;
    file.sync_all().map(|()| true)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn a_secret_is_random_and_private_and_is_never_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let [one, other] = ["one", "other"].map(|name| {
            let path = directory.path().join(name);
            assert!(create(&path).unwrap());
            let secret = fs::read_to_string(&path).unwrap();
            assert!(!create(&path).unwrap());
            assert_eq!(fs::read_to_string(&path).unwrap(), secret);
            assert_eq!(fs::metadata(&path).unwrap().mode() & 0o077, 0);
            secret
        });
        assert!(one != other && one.trim().len() == 43);
    }
}
