//! Inspects and compares the replicas of keys in namespace 0.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::Cluster;
use crate::wait::eventually;

/// At most about this many keys are compared on every replica.
const SAMPLE_KEYS: usize = 300;

impl Cluster {
    /// What each owner stores for a key, as one server reports it. This triggers no read repair.
    pub fn replicas(&self, server: u16, key: &str) -> Result<Vec<Value>> {
        let document = self.json(server, &format!("/v1/ring/key/0/{key}"))?;
        document["replicas"].as_array().cloned().with_context(|| format!("no replicas: {document}"))
    }

    /// The running servers that own a key.
    pub fn owners(&self, key: &str) -> Result<Vec<u16>> {
        let replicas = self.replicas(self.first_running(), key)?;
        let mut owners = Vec::new();
        for server in self.running() {
            let id = self.node_id(server)?;
            if replicas.iter().any(|replica| replica["node"] == id) {
                owners.push(server);
            }
        }
        Ok(owners)
    }

    /// Whether a key has three replicas that store the same versions.
    pub fn has_equal_replicas(&self, key: &str) -> Result<bool> {
        Ok(are_equal(&self.replicas(self.first_running(), key)?))
    }

    /// Waits until a sample of `keys` has three equal replicas each.
    pub fn await_equal_replicas(&self, keys: &[impl AsRef<str>]) -> Result<()> {
        ensure!(!keys.is_empty(), "there are no keys to compare");
        for key in keys.iter().step_by((keys.len() / SAMPLE_KEYS).max(1)).map(AsRef::as_ref) {
            eventually(&format!("the replicas of {key} are equal"), || {
                let replicas = self.replicas(self.first_running(), key)?;
                ensure!(are_equal(&replicas), "{replicas:?}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Runs `moim repair` twice. The second run must find no difference on any of `nodes` nodes.
    pub fn ensure_repair_converges(&self, nodes: usize) -> Result<()> {
        self.moim(&["repair", "--json"])?.successful()?;
        let second = self.moim(&["repair", "--json"])?.successful()?.json()?;
        let repairs = second.as_array().context("`moim repair --json` printed no list")?;
        ensure!(repairs.len() == nodes, "expected a repair on each of {nodes} nodes: {second}");
        ensure!(repairs.iter().all(|it| it["keys"] == 0), "keys differ after a repair: {second}");
        Ok(())
    }
}

fn are_equal(replicas: &[Value]) -> bool {
    let is_like_first = |replica: &Value| {
        replica["state"] == "held"
            && replica["clock"] == replicas[0]["clock"]
            && replica["versions"] == replicas[0]["versions"]
    };
    replicas.len() == 3 && replicas.iter().all(is_like_first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_equal_when_all_three_store_the_same_version() {
        let at = |time: u8| serde_json::json!({"state": "held", "clock": time, "versions": [1]});
        assert!(are_equal(&[at(1), at(1), at(1)]));
        assert!(!are_equal(&[at(1), at(1), at(2)]));
        assert!(!are_equal(&[at(1), at(1)]));
    }
}
