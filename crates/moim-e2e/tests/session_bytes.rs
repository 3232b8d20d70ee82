//! The bytes that the writes of 2 KB sessions send and log.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, Server, eventually, step};

const CLIENTS: u16 = 48;
const ROUNDS: u16 = 4;

/// Sends commands on all connections at once. `K` stands for each connection's number.
fn send_all(clients: &mut [Connection], lines: &str) -> Result<()> {
    for (number, client) in clients.iter_mut().enumerate() {
        let lines = lines.replace('K', &format!("{number:08}")).replace("; ", "\r\n");
        client.send(format!("{lines}\r\n").as_bytes())?;
    }
    for client in clients {
        for _ in lines.split("; ") {
            let reply = client.receive()?;
            ensure!(reply.error().is_none(), "{lines}: {reply}");
        }
    }
    Ok(())
}

#[test]
fn a_value_is_sent_and_logged_once() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut clients =
        (0..CLIENTS).map(|it| cluster.redis(it % 3 + 1)).collect::<Result<Vec<_>>>()?;
    let fields: Vec<_> =
        (0..10).map(|at| format!("f{at} {}", at.to_string().repeat(200))).collect();
    let save = format!("HSET h:K {}", fields.join(" "));
    send_all(&mut clients, &format!("SET s:K {} EX 900; {save}", "v".repeat(2_000)))?;
    let sent = ("moim_peer_sent_bytes_total", 1.0);
    let logged = ("moim_storage_log_bytes_total", 3.0);
    let refreshing_read = "MULTI; HGETALL h:K; EXPIRE h:K 900; EXEC";
    for (lines, (metric, copies), bytes_max) in [
        ("EXPIRE s:K 900", sent, 900.0),
        ("GETEX s:K EX 900", sent, 2_400.0),
        ("EXPIRE h:K 900", sent, 900.0),
        (refreshing_read, sent, 3_000.0),
        ("EXPIRE h:K 900", logged, 2_900.0),
        (&save, logged, 2_900.0),
        ("HINCRBY h:K views 1", logged, 2_900.0),
        (refreshing_read, logged, 2_900.0),
        ("HGETEX h:K EX 900 FIELDS 5 f0 f1 f2 f3 f4", logged, 2_900.0),
    ] {
        let total = || (1..=3).map(|server| cluster.metric(server, metric)).sum::<Result<f64>>();
        // Periodic messages count too, and a stall repeats some others.
        let bytes = eventually("the writes stay within their budget", || {
            let before = total()?;
            (0..ROUNDS).try_for_each(|_| send_all(&mut clients, lines))?;
            let bytes = (total()? - before) / copies / f64::from(CLIENTS * ROUNDS);
            ensure!((100.0..=bytes_max).contains(&bytes), "{lines:.40}: {bytes} of {metric}");
            Ok(bytes)
        })?;
        step!("{lines:.40}: {bytes:.0} of {metric}");
    }
    Ok(())
}
