//! Runs the code blocks of docs/clients.md, changing only their ports.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, Server, checkout, code_blocks, needs};

/// Saves the page's block in `language` as `file`, and runs it with a line of shell.
/// The variable `LIBRARY` in that line is the path of the installed library.
fn run_example(language: &str, file: &str, library: &Path, script: &str) -> Result<()> {
    let blocks = code_blocks(&fs::read_to_string(checkout().join("docs/clients.md"))?, language);
    ensure!(blocks.len() == 1, "the page has {} {language} blocks", blocks.len());
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let (first, second) = (cluster.addresses(1), cluster.addresses(2));
    let mut code = blocks[0].clone();
    for (port, address) in
        [("7001", first.redis), ("7101", first.cluster), ("7102", second.cluster)]
    {
        ensure!(code.contains(port), "the example does not use port {port}");
        code = code.replace(port, &address.port().to_string());
    }
    cluster.write_file(file, code)?;

    let script = format!("LIBRARY='{}'\n{script}", library.display());
    let output = cluster.shell(1, &script)?.successful()?.stdout;
    ensure!(output == "alice\n", "the example printed {output}");
    let ttl = cluster.call(3, &["TTL", "session:42"])?;
    ensure!(matches!(ttl, Reply::Integer(1_801..=3_600)), "the session was not extended: {ttl}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_python_example_works() -> Result<()> {
    run_example("python", "example.py", &needs::python(&["redis"])?, r#""$LIBRARY" example.py"#)
}

#[test]
#[ignore = "long"]
fn the_node_example_works() -> Result<()> {
    let script = r#"ln -s "$LIBRARY" node_modules && node example.mjs"#;
    run_example("js", "example.mjs", &needs::node_modules(&["ioredis"])?, script)
}

#[test]
#[ignore = "release"]
fn the_java_example_works() -> Result<()> {
    needs::program("javac")?;
    let pom = ("pom.xml", include_str!("../clients/pipelines/pom.xml"));
    let download = "mvn --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory=jars";
    let library = needs::install("lettuce", &[pom], download)?;
    run_example("java", "Example.java", &library, r#"java -cp "$LIBRARY/jars/*" Example.java"#)
}

#[test]
#[ignore = "release"]
fn the_go_example_works() -> Result<()> {
    let download = "go mod init example && go get github.com/redis/go-redis/v9@v9.24.1";
    let library = needs::install("go-redis", &[], download)?;
    // The first compilation can take longer than an example may run.
    needs::build(&library, "go build github.com/redis/go-redis/v9")?;
    run_example("go", "main.go", &library, r#"cp "$LIBRARY"/go.* . && go run main.go"#)
}
