//! `moim certificate`: creates a private authority, and certificates for nodes and clients.

use std::path::PathBuf;

use moim_tls::issue::{self, AUTHORITY, AUTHORITY_DAYS, Authority, Holder, NODE};

use crate::ending::{Ending, Trouble};
use crate::{Ended, print};

/// `moim certificate`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("holders").args(["host", "client"]).required(true).multiple(true))]
pub struct Arguments {
    /// The directory for the files. It is created if necessary.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Write node.pem and node.key, valid for these host names and IP addresses. List every name that clients use and
    /// that a node advertises.
    #[arg(long, value_name = "HOST,…", value_delimiter = ',')]
    host: Vec<String>,
    /// Write NAME.pem and NAME.key for a client. May be repeated.
    #[arg(long, value_name = "NAME")]
    client: Vec<String>,
    /// How long the certificates are valid. A new authority is valid for ten years.
    #[arg(long, value_name = "DAYS", default_value_t = 365,
          value_parser = clap::value_parser!(u32).range(1..=i64::from(AUTHORITY_DAYS)))]
    days: u32,
}

impl Arguments {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let hosts: Vec<_> = self.host.iter().map(|host| host.trim().to_owned()).collect();
        let node = (!hosts.is_empty()).then_some((NODE, Holder::Node(&hosts)));
        let clients = self.client.iter().map(|name| (name.as_str(), Holder::Client(name)));
        let holders: Vec<_> = node.into_iter().chain(clients).collect();
        holders.iter().try_for_each(|(_, holder)| holder.check()).map_err(Trouble::usage)?;
        let authority = Authority::open(&self.dir).map_err(Trouble::failed)?;
        let files = |name| {
            let (certificate, key) = issue::paths(&self.dir, name);
            (certificate.display().to_string(), key.display().to_string())
        };
        let (trusted, authority_key) = files(AUTHORITY);
        print::line(&if authority.is_new {
            format!(
                "Created the authority {trusted}. Keep {authority_key} secret; servers and clients do not need it."
            )
        } else {
            format!("Using the authority {trusted}.")
        })?;
        for (name, holder) in holders {
            let validity = authority
                .issue(holder, issue::days_from_now(self.days))
                .map_err(Trouble::failed)?;
            let (certificate, key) = files(name);
            let command = if name == NODE { "server" } else { "status" };
            print::line(&format!(
                "Wrote {certificate} and {key}, valid until {}:\n  \
                 moim {command} --tls-cert {certificate} --tls-key {key} --tls-ca {trusted}",
                moim_tls::format_time(validity.until_s)
            ))?;
        }
        Ok(Ending::Done)
    }
}
