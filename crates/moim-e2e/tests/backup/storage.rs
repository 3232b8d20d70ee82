//! The place of the backups, as a scenario inspects and damages it.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};
use moim_e2e::process::{Background, run};
use moim_e2e::{Cluster, TIMEOUT, eventually, needs};

const ACCESS_KEY: &str = "moim-test";
const SECRET_KEY: &str = "moim-test-secret";

/// A directory, or a bucket of an S3 server on loopback.
pub(crate) struct Storage {
    /// Has no servers. It owns the ports and the directory.
    scenario: Cluster,
    s3: Option<(SocketAddr, Background)>,
}

impl Storage {
    pub(crate) fn directory() -> Result<Self> {
        Ok(Self { scenario: Cluster::new(0)?, s3: None })
    }

    /// Starts the S3 server of `SeaweedFS`, and creates a bucket.
    pub(crate) fn s3() -> Result<Self> {
        needs::program("curl")?;
        let program = if needs::program("weed").is_ok() {
            PathBuf::from("weed")
        } else {
            let script = "micromamba create -y -q -p ./tools -c conda-forge seaweedfs";
            needs::install("seaweedfs", &[], script)?.join("tools/bin/weed")
        };
        let scenario = Cluster::new(0)?;
        let mut weed = scenario.command(program);
        weed.args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3"]);
        weed.args([
            "-master.telemetry=false",
            "-s3.port.iceberg=0",
            "-master.volumeSizeLimitMB=256",
        ]);
        weed.args(["-volume.max=32", "-volume.minFreeSpace=0"]);
        weed.args(["-filer.localSocket=filer.socket", "-s3.localSocket=s3.socket"]);
        for (number, part) in (1..).zip(["s3", "master", "volume", "filer"]) {
            let addresses = scenario.addresses(number);
            weed.arg(format!("-{part}.port={}", addresses.http.port()));
            weed.arg(format!("-{part}.port.grpc={}", addresses.peer.port()));
            let socket = format!("/tmp/seaweedfs-{part}-grpc-{}.sock", addresses.peer.port());
            scenario.defer(&format!("rm -f {socket}"))?;
        }
        weed.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
        let s3 = Some((scenario.addresses(1).http, Background::start(&mut weed)?));
        let storage = Self { scenario, s3 };
        eventually("the bucket is created", || storage.curl("", &["-X", "PUT"]))?;
        eventually("the bucket takes data", || storage.curl("/probe", &["-X", "PUT", "-d", "x"]))?;
        Ok(storage)
    }

    /// The argument of `--to` and `--from`.
    pub(crate) fn place(&self) -> String {
        match self.s3 {
            Some(_) => "s3://backups/moim".to_owned(),
            None => self.scenario.root().join("moim").display().to_string(),
        }
    }

    /// Gives a command the endpoint and static keys, and removes the user's own settings.
    pub(crate) fn grant_access(&self, command: &mut Command) {
        for (name, _) in std::env::vars_os() {
            let upper_case = name.to_string_lossy().to_uppercase();
            if upper_case.starts_with("AWS_") || upper_case.ends_with("_PROXY") {
                command.env_remove(name);
            }
        }
        if let Some((address, _)) = &self.s3 {
            command.env("AWS_ENDPOINT", format!("http://{address}")).env("AWS_ALLOW_HTTP", "true");
            command.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
        }
    }

    /// The paths of the finished files in a folder, such as `data/0a1b…`.
    pub(crate) fn files(&self, folder: &str) -> Result<Vec<String>> {
        let mut paths = Vec::new();
        if self.s3.is_some() {
            let listing = self.curl(&format!("?list-type=2&prefix=moim%2F{folder}%2F"), &[])?;
            let keys = listing.split("<Key>moim/").skip(1);
            paths.extend(keys.filter_map(|rest| Some(rest.split_once('<')?.0.to_owned())));
        } else {
            for entry in fs::read_dir(format!("{}/{folder}", self.place())).into_iter().flatten() {
                paths.push(format!("{folder}/{}", entry?.file_name().display()));
            }
        }
        paths.retain(|path| !path.ends_with("partial"));
        Ok(paths)
    }

    /// Changes one byte of a file. A second call repairs the file.
    pub(crate) fn flip_byte(&self, path: &str) -> Result<()> {
        let mut local = format!("{}/{path}", self.place());
        if self.s3.is_some() {
            local = self.scenario.root().join("download").display().to_string();
            self.curl(&format!("/moim/{path}"), &["-o", &local])?;
        }
        let mut bytes = fs::read(&local)?;
        let middle = bytes.len() / 2;
        bytes[middle] ^= 0xff;
        fs::write(&local, bytes)?;
        if self.s3.is_some() {
            self.curl(&format!("/moim/{path}"), &["-T", &local])?;
        }
        Ok(())
    }

    fn curl(&self, path: &str, arguments: &[&str]) -> Result<String> {
        let (address, _) = self.s3.as_ref().context("there is no S3 server")?;
        let mut curl = self.scenario.command("curl");
        curl.args([
            "-sS",
            "--fail-with-body",
            "--noproxy",
            "*",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
        ]);
        curl.args(["-u", &format!("{ACCESS_KEY}:{SECRET_KEY}")]);
        curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]).args(arguments);
        Ok(run(curl.arg(format!("http://{address}/backups{path}")), TIMEOUT)?.successful()?.stdout)
    }
}
