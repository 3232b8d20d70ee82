//! The backup's job, and faults of pods and nodes, in a cluster with zones and shards.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::http;
use serde_json::Value;

use crate::deployment::kubernetes::cluster::{
    Kubernetes, await_first_restart, await_log, get, node_of, object, service, wait,
};
use crate::deployment::kubernetes::documented;
use crate::deployment::kubernetes::servers::{Members, Servers};
use crate::deployment::load::{Load, PASSWORD};
use crate::deployment::{items, text};

const MEMORY_LIMIT_MIB: u32 = 512;
const NODES: [&str; 4] = ["node-1", "node-2", "node-3", "node-4"];

const BACKUP_CLAIM: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}";

#[test]
#[ignore = "release, timed"]
fn no_write_is_lost_when_pods_and_nodes_fail() -> Result<()> {
    Kubernetes::new()?.run(4, |kubernetes| {
        let host = &kubernetes.host;
        host.step(&format!(
            "helm install moim deploy/helm/moim --set zones.enabled=true,removeAfter=10s \\
               --set settings.node.shards=2,resources.limits.memory={MEMORY_LIMIT_MIB}Mi \\
               --set resources.requests.memory={MEMORY_LIMIT_MIB}Mi \\
               --set backup.place=/backups,backup.claim=backups,backup.fileSecret=google \\
               --set 'backup.podLabels.azure\\.workload\\.identity/use=true'"
        ))?;
        let servers = Servers { host, shards: 2 };
        let members = servers.await_size(3)?;
        let zones = servers.distinct("zone")?;
        ensure!(zones.iter().eq(["zone-0", "zone-1", "zone-2"]), "{zones:?}");
        let load = servers.start_load("key")?;
        let faults = Faults { kubernetes, servers, members, load };
        faults.back_up()?;
        faults.kill_a_server()?;
        faults.reach_the_memory_limit()?;
        faults.hang_a_server()?;
        faults.drain_a_node()?;
        faults.kill_a_node()?;
        faults.kill_all_nodes()?;
        faults.replace_a_volume()?;
        faults.load.verify()
    })
}

struct Faults<'a> {
    kubernetes: &'a Kubernetes,
    servers: Servers<'a>,
    members: Members,
    load: Load<'a>,
}

impl Faults<'_> {
    fn step(&self, script: &str) -> Result<String> {
        self.kubernetes.host.step(script)
    }

    /// Runs the job of the `CronJob`, and verifies its backup from outside.
    fn back_up(&self) -> Result<()> {
        let writes = self.load.writer.writes();
        self.step(&format!(
            "echo '{BACKUP_CLAIM}' | kubectl create -f -
             kubectl create secret generic google --from-literal=key.json={{}}
             kubectl create job backup --from cronjob/moim-backup"
        ))?;
        wait("the job has succeeded", || {
            let job = get("/apis/batch/v1/namespaces/shop/jobs/backup")?;
            ensure!(job["status"]["succeeded"] == 1, "its status is {}", job["status"]);
            Ok(())
        })?;
        let pod = object("pods?labelSelector=job-name%3Dbackup")?["items"][0].take();
        ensure!(pod["metadata"]["labels"]["azure.workload.identity/use"] == "true", "{pod}");
        for container in [&pod["spec"]["initContainers"][0], &pod["spec"]["containers"][0]] {
            let mounts = items(&container["volumeMounts"]);
            ensure!(mounts.iter().any(|it| it["mountPath"] == "/credentials"), "{container}");
        }
        let claim = object("persistentvolumeclaims/backups")?;
        let volume = text(&claim["spec"]["volumeName"]).replace("volume-", "volumes/");
        let backup = self.step(&format!("moim backup verify --from {volume} --json"))?;
        let backup: Value = serde_json::from_str(&backup)?;
        ensure!(backup["keys"].as_u64() >= Some(writes), "{writes} keys were written: {backup}");
        Ok(())
    }

    /// Runs a script that ends a pod's first container, and returns how the kubelet saw it end.
    fn end_container(&self, pod: &str, script: &str) -> Result<Value> {
        let container = self.kubernetes.container(pod)?;
        let (pid, group) = (container.pid, container.memory_group.display());
        let script = format!("pid={pid} group='{group}'; {script}");
        self.load.interrupt(&container, || self.step(&script).map(drop))?;
        let ending = await_first_restart(pod)?;
        self.servers.await_same(&self.members)?;
        Ok(ending)
    }

    fn kill_a_server(&self) -> Result<()> {
        let ending = self.end_container("moim-0", "kill -s KILL $pid")?;
        ensure!(ending["exitCode"] == 137, "{ending}");
        Ok(())
    }

    /// A server stays within its budget, so another process fills the memory of its container.
    fn reach_the_memory_limit(&self) -> Result<()> {
        let login = [("Authorization", &*format!("Bearer {PASSWORD}"))];
        let metrics =
            http::request(service("moim-client", 7_379)?, "GET", "/metrics", &login, b"")?.text();
        let budget = http::metric_sum(&metrics, "moim_memory_limit_bytes").context("no budget")?;
        let share = budget / f64::from(MEMORY_LIMIT_MIB << 20);
        ensure!((0.49..0.51).contains(&share), "the server takes {share} of its limit");

        // This score makes the kernel kill the server before the other process.
        let pid = self.kubernetes.container("moim-1")?.pid;
        fs::write(format!("/proc/{pid}/oom_score_adj"), "1000")?;
        let fill = format!(
            r#"sh -ec "echo \$\$ >$group/cgroup.procs; dd if=/dev/zero of=/dev/null bs={MEMORY_LIMIT_MIB}M count=1" || true"#
        );
        let ending = self.end_container("moim-1", &fill)?;
        ensure!(ending["reason"] == "OOMKilled", "{ending}");
        Ok(())
    }

    fn hang_a_server(&self) -> Result<()> {
        self.end_container("moim-2", "kill -s STOP $pid")?;
        let events = object("events?fieldSelector=involvedObject.name%3Dmoim-2,reason%3DKilling")?;
        let is_for_liveness = |event: &Value| text(&event["message"]).contains("liveness probe");
        ensure!(items(&events["items"]).iter().any(is_for_liveness), "{events}");
        Ok(())
    }

    /// Moves the server of the zone that has two nodes.
    fn drain_a_node(&self) -> Result<()> {
        let nodes = ["moim-0", "moim-1", "moim-2"].map(|pod| Ok((pod, node_of(pod)?)));
        let nodes = nodes.into_iter().collect::<Result<Vec<_>>>()?;
        let moving = nodes.iter().find(|(_, node)| node == "node-1" || node == "node-4");
        let (pod, node) = moving.context("no pod is in zone-1")?;
        let drain = || self.step(&format!("kubectl drain {node}")).map(drop);
        self.load.interrupt(&self.kubernetes.container(pod)?, drain)?;
        self.servers.await_same(&self.members)?;
        ensure!(node_of(pod)? != *node, "{pod} is still on {node}");
        self.step(&format!("kubectl uncordon {node}")).map(drop)
    }

    fn kill_a_node(&self) -> Result<()> {
        let node = node_of("moim-1")?;
        let kill = || self.kubernetes.kill(&node);
        self.load.interrupt(&self.kubernetes.container("moim-1")?, kill)?;
        wait("the disruption budget counts the dead pod", || {
            let budget = get("/apis/policy/v1/namespaces/shop/poddisruptionbudgets/moim")?;
            ensure!(budget["status"]["currentHealthy"] == 2);
            Ok(())
        })?;
        let other = node_of("moim-0")?;
        let output = self.step(&format!("! kubectl drain {other} --timeout 5s 2>&1"))?;
        ensure!(output.contains("disruption budget"), "{output}");
        self.step(&format!("kubectl uncordon {other}"))?;
        self.load.await_writes()?;
        self.kubernetes.boot(&node)?;
        self.servers.await_same(&self.members)
    }

    fn kill_all_nodes(&self) -> Result<()> {
        let address = || Ok::<_, anyhow::Error>(object("pods/moim-0")?["status"]["podIP"].take());
        let before = address()?;
        NODES.into_iter().try_for_each(|node| self.kubernetes.kill(node))?;
        NODES.into_iter().try_for_each(|node| self.kubernetes.boot(node))?;
        self.servers.await_same(&self.members)?;
        ensure!(address()? != before, "moim-0 has kept its address");
        self.load.await_writes()
    }

    fn replace_a_volume(&self) -> Result<()> {
        let delete = || self.step(&documented("kubectl delete pvc")?).map(drop);
        self.load.interrupt(&self.kubernetes.container("moim-1")?, delete)?;
        await_log("moim-1", "restarting this server to join")?;
        let members = self.servers.await_size(3)?;
        ensure!(members.difference(&self.members).count() == self.servers.shards, "{members:?}");
        wait("the new server has as many keys as the others", || {
            let least = self.keys_of("moim-0")?;
            ensure!(least > 0 && self.keys_of("moim-1")? >= least);
            Ok(())
        })
    }

    fn keys_of(&self, pod: &str) -> Result<u64> {
        let status = self.servers.moim(pod, "status")?;
        let shards = items(&status["status"]["shards"]).iter();
        Ok(shards.filter_map(|it| it["local"]["keys"].as_u64()).sum())
    }
}
