//! Four client libraries over TLS, as a user who may use only the keys `app:*`.
//!
//! Each program takes the CA file, the Redis port and the cluster port. With a plain client and then with a
//! cluster client, it writes and reads keys of many slots, and prints the error for a forbidden key.

use anyhow::{Result, ensure};
use moim_e2e::process::run;
use moim_e2e::{TIMEOUT, needs, step};

use super::{CA, start};

const FILES: [(&str, &str); 5] = [
    ("client.py", include_str!("../../clients/tls/tls_client.py")),
    ("client.js", include_str!("../../clients/tls/client.js")),
    ("client.go", include_str!("../../clients/tls/client.go")),
    ("Client.java", include_str!("../../clients/tls/Client.java")),
    ("pom.xml", include_str!("../../clients/pipelines/pom.xml")),
];

const DOWNLOAD: &str = "
    python3 -m venv venv
    venv/bin/pip install --disable-pip-version-check redis
    npm install --prefix . --no-fund --no-audit ioredis@6.2.0
    mvn --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory=jars
    go mod init client
    go get github.com/redis/go-redis/v9@v9.24.1";
const BUILD: &str = "javac -cp 'jars/*' Client.java && go build -o client-go client.go";

const PROGRAMS: [&str; 4] =
    ["venv/bin/python client.py", "node client.js", "java -cp jars/*:. Client", "./client-go"];

#[test]
#[ignore = "release"]
fn four_libraries_work_over_tls_as_a_restricted_user() -> Result<()> {
    let directory = needs::install("tls-clients", &FILES, DOWNLOAD)?;
    needs::build(&directory, BUILD)?;
    let cluster = start(3, |server| server.password = Some("the operator's".to_owned()))?;
    let rules = ["on", ">s3cret", "~app:*", "+@all"];
    moim_e2e::eventually("the user exists", || {
        cluster
            .moim(&[&["user", "create", "--tls-ca", CA, "app"][..], &rules].concat())?
            .successful()
    })?;
    let at = cluster.addresses(1);
    for program in PROGRAMS {
        let mut command = cluster.command("env");
        command.args(program.split(' ')).current_dir(&directory).arg(cluster.root().join(CA));
        command.args([at.redis, at.cluster].map(|address| address.port().to_string()));
        let output = run(&mut command, TIMEOUT)?.successful()?.stdout;
        step!("{program}:\n{output}");
        let is_denial = |line: &&str| line.to_lowercase().contains("no permissions to access");
        ensure!(output.lines().filter(is_denial).count() == 2, "{program}: {output}");
    }
    Ok(())
}
