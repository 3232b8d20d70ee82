//! `moim secret`: creates a file with a random password or peer secret.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use moim_runtime::config::read_password;

use crate::ending::{Ending, Trouble};
use crate::{Ended, print};

const RANDOM_BYTES: usize = 32;

/// `moim secret`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The file. Only its owner can read a new one.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

impl Arguments {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let name = self.file.display();
        if self.file == Path::new("-") || fs::metadata(&self.file).is_ok_and(|it| !it.is_file()) {
            return Err(Trouble::usage(format!(
                "{name} is not a regular file; name the file for the secret"
            )));
        }
        let is_new = create(&self.file)
            .map_err(|error| Trouble::failed(format!("cannot write {name}: {error}")))?;
        read_password(&self.file)
            .map_err(|why| Trouble::failed(format!("{why}; the file was kept")))?;
        let result = if is_new { "Wrote a random secret to" } else { "Kept the secret in" };
        print::line(&format!("{result} {name}."))?;
        Ok(Ending::Done)
    }
}

/// Returns false if the file already has a secret. An empty file, which a killed run can leave, gets one.
fn create(path: &Path) -> io::Result<bool> {
    // An existing secret is often read-only.
    if fs::metadata(path).is_ok_and(|it| it.len() > 0) {
        return Ok(false);
    }
    let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
    file.lock()?;
    if file.metadata()?.len() > 0 {
        return Ok(false);
    }
    // A file from `touch` is readable by everyone. Its group may be the server's, and keeps its rights.
    let mode = file.metadata()?.permissions().mode();
    if mode & 0o007 != 0 {
        file.set_permissions(fs::Permissions::from_mode(mode & 0o770))?;
    }
    let mut random = [0; RANDOM_BYTES];
    File::open("/dev/urandom")?.read_exact(&mut random)?;
    file.write_all(format!("{}\n", URL_SAFE_NO_PAD.encode(random)).as_bytes())?;
    file.sync_all().map(|()| true)
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn an_existing_file_is_filled_or_kept_or_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let run = |file: &Path| Arguments { file: file.to_owned() }.run().is_ok();
        for (text, mode, expected) in [
            ("", 0o644, (true, 0o640)),
            ("old", 0o400, (true, 0o400)),
            ("\n", 0o600, (false, 0o600)),
        ] {
            let path = directory.path().join(mode.to_string());
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!((run(&path), fs::metadata(&path).unwrap().mode() & 0o777), expected);
        }
        assert!(!run(Path::new("-")) && !run(directory.path()));
    }
}
