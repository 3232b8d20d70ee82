//! The servers must agree on the slot table, because they divide `SCAN` and `FLUSHDB` by it.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, wait_until};

#[test]
#[ignore = "long"]
fn the_slot_tables_agree_while_one_link_is_cut() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.await_all_up(&[1, 2, 3])?;
    ensure!(cluster.post(1, &format!("/v1/dev/cut?peer={}", cluster.node_id(3)?))?.status == 204);
    let table = |server| cluster.call(server, &["CLUSTER", "SLOTS"]);
    for server in [1, 3] {
        wait_until("the server has noticed the cut", || {
            let masters = cluster.call(server, &["SENTINEL", "CKQUORUM", "mymaster"])?;
            Ok(masters.to_string().contains("OK 2 "))
        })?;
    }
    wait_until("the tables are equal", || Ok(table(1)? == table(2)? && table(3)? == table(2)?))
}
