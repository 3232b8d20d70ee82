//! A namespace has one number wherever Redis shows or takes a database.

use anyhow::{Result, bail, ensure};
use moim_e2e::{Cluster, Reply, Server};

use super::{connect, create, run};

const SESSIONS: &str = "118022145";
const QUEUE: &str = "775142452";

#[test]
#[ignore = "long"]
fn replies_show_the_number_that_selects_a_namespace() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    create(&cluster, "queue")?;
    cluster.moim(&["namespace", "create", "16"])?.successful()?;
    for (name, number) in [("queue", QUEUE), ("16", "16")] {
        let mut client = connect(&cluster, 1, name)?;
        let mut monitor = cluster.redis(1)?;
        monitor.expect(&["MONITOR"])?;
        client.expect(&["SET", "key", "value"])?;
        let line = monitor.receive()?.to_string();
        ensure!(line.contains(&format!("[{number} ")), "{line}");
        for (words, expected) in [
            (&["CLIENT", "INFO"][..], format!(" db={number} ")),
            (&["CLIENT", "LIST", "DB", number], format!(" db={number} ")),
            (&["INFO", "keyspace"], format!("\ndb{number}:keys=1,")),
            (&["INFO", "keyspace"], "\nmoim_namespace_queue:keys=1,".to_owned()),
        ] {
            let text = client.expect(words)?.text().unwrap_or_default();
            ensure!(text.matches(&expected).count() == 1, "{words:?}: {text}");
        }
        ensure!(cluster.call(1, &["CLIENT", "KILL", "DB", number])? == Reply::Integer(1));
    }
    // An import of all databases needs no namespace that is named like the queue's number.
    let target = Cluster::start_with(1, Server::long_timeouts)?;
    target.moim(&["namespace", "create", "16"])?.successful()?;
    let source = format!("redis://{}", cluster.addresses(1).redis);
    target.moim(&["import", "--from", &source])?.successful()?;
    ensure!(run(&target, 1, "16", "GET key")? == Reply::from("value"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn each_subscription_gets_an_event_once_by_name_or_by_number() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    for (name, number) in [("sessions", SESSIONS), ("queue", QUEUE)] {
        create(&cluster, name)?;
        run(&cluster, 1, number, "CONFIG SET notify-keyspace-events KEx")?;
        let expired = |database| format!("__keyevent@{database}__:expired");
        let mut subscribers = Vec::new();
        for (command, topic, channel) in [
            ("SUBSCRIBE", expired(number), expired(number)),
            ("SUBSCRIBE", expired(name), expired(name)),
            ("PSUBSCRIBE", expired("*"), expired(name)),
            (
                "PSUBSCRIBE",
                format!("__keyspace@{number}__:*"),
                format!("__keyspace@{number}__:a__:b"),
            ),
        ] {
            let mut client = cluster.redis(2)?;
            client.expect(&[command, &topic])?;
            subscribers.push((client, channel));
        }
        run(&cluster, 1, number, "SET a__:b value PX 200")?;
        for (mut client, channel) in subscribers {
            let Reply::Array(message) = client.receive()? else { bail!("no message on {channel}") };
            ensure!(message[message.len() - 2] == Reply::from(&*channel), "{message:?}");
            let next = client.expect(&["PING"])?;
            ensure!(next == Reply::Array(vec!["pong".into(), "".into()]), "{channel}: {next}");
        }
    }
    Ok(())
}
