//! Flags that many commands share.

use std::path::PathBuf;

use clap::Args;
use moim_runtime::config::{hidden_characters, read_password};

use crate::ending::Trouble;
use crate::print;
use crate::tls::TlsFlags;

/// The default HTTP address of a node.
pub(crate) const ADDRESS_DEFAULT: &str = "127.0.0.1:7379";

/// The HTTP address of the first node of `moim dev`.
pub(crate) const ADDRESS_DEV: &str = "127.0.0.1:8001";

/// The output format.
#[derive(Clone, Copy, Debug, Args)]
pub struct Output {
    /// Print results and errors as JSON.
    #[arg(long)]
    pub json: bool,
}

/// The node, the credentials and the output format.
#[derive(Clone, Debug, Args)]
pub struct Connection {
    /// The HTTP address of any node. A command on the cluster also takes a list with commas, and
    /// uses the first node that is ready. The default is 127.0.0.1:7379 or, if nothing listens
    /// there, the first node of `moim dev`.
    #[arg(long, value_name = "HOST:PORT", env = "MOIM_ADDR")]
    pub addr: Option<String>,
    /// The user to log in as. The default is the user `default`.
    #[arg(long, value_name = "NAME", env = "MOIM_USER")]
    pub user: Option<String>,
    /// A file with the password.
    #[arg(long, value_name = "FILE", env = "MOIM_PASSWORD_FILE")]
    pub password_file: Option<PathBuf>,
    /// The password. Only from the environment: other users of this machine can see command lines.
    #[arg(skip = std::env::var("MOIM_PASSWORD").ok())]
    pub password: Option<String>,
    /// The TLS flags.
    #[command(flatten)]
    pub tls: TlsFlags,
    /// The format of the output.
    #[command(flatten)]
    pub output: Output,
}

impl Connection {
    /// Returns the password from the file or the environment.
    pub fn secret(&self) -> Result<Option<String>, Trouble> {
        let Some(path) = &self.password_file else { return Ok(self.password.clone()) };
        let password = read_password(path)
            .map_err(|what| Trouble::usage(format!("--password-file {what}")))?;
        if let Some(found) = hidden_characters(&password) {
            print::note(&format!("warning: {}: {found}", path.display()));
        }
        Ok(Some(password))
    }
}

/// The choice of a namespace.
#[derive(Clone, Debug, Args)]
pub struct InNamespace {
    /// The namespace: 0 to 15, or a name.
    #[arg(short, long, value_name = "NAMESPACE", default_value = "0", env = "MOIM_NAMESPACE")]
    pub namespace: String,
}

/// How long to wait for replicas.
#[derive(Clone, Debug, Args)]
pub(crate) struct Patience {
    /// How long the node waits for replicas, such as 250ms or 5s.
    #[arg(long, value_name = "DURATION", value_parser = duration, allow_hyphen_values = true)]
    pub(crate) timeout: Option<String>,
}

/// Parses a duration for a request. The server gets a whole number with one unit, which version 0.7.0 accepts too.
fn duration(text: &str) -> Result<String, String> {
    let ms = moim_api::duration::parse_ms(text)?;
    Ok(if ms.is_multiple_of(1_000) { format!("{}s", ms / 1_000) } else { format!("{ms}ms") })
}

/// As [`duration`], or `never`.
pub(crate) fn lifetime(text: &str) -> Result<String, String> {
    if text == "never" { Ok(text.to_owned()) } else { duration(text) }
}
