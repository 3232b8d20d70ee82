//! Reads the retired names in a `moim.toml` that was written for an earlier release.
//!
//! A stopped cluster must start with its stored file. Flags, variables and the HTTP API reject these names.

use toml::{Table, Value};

/// Replaces each retired name in a configuration file with the current one.
pub(super) fn replace_retired_names(file: &mut Table) {
    if let Some(engine) = file.get_mut("node").and_then(|node| node.get_mut("engine"))
        && matches!(engine.as_str(), Some("auto" | "rocksdb"))
    {
        *engine = "lsm".into();
    }
    if let Some(order) = file.get_mut("node").and_then(|node| node.get_mut("pipeline_order"))
        && matches!(order.as_str(), Some("update" | "transaction"))
    {
        *order = "full".into();
    }
    let namespaces = file.get_mut("cluster").and_then(|cluster| cluster.get_mut("namespaces"));
    for (_, namespace) in namespaces.and_then(Value::as_table_mut).into_iter().flatten() {
        if let Some(preset) = namespace.get_mut("preset")
            && preset.as_str() == Some("carts")
        {
            *preset = "siblings".into();
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{Config, EngineKind, PipelineOrder};

    #[test]
    fn only_a_file_may_have_retired_names() {
        for engine in ["auto", "rocksdb"] {
            let mut config = Config::default();
            config.node.engine = EngineKind::Memory;
            let file = format!("node.engine = '{engine}'\ncluster.namespaces.a.preset = 'carts'");
            config.read_toml(&file).unwrap();
            assert_eq!(config.node.engine, EngineKind::Lsm);
            assert_eq!(config.cluster.namespaces[0].preset, "siblings");
            assert!(config.set_from("--engine", "node.engine", engine).is_err());
        }
        for order in ["update", "transaction"] {
            let mut config = Config::default();
            config.node.pipeline_order = PipelineOrder::Slot;
            config.read_toml(&format!("node.pipeline_order = '{order}'")).unwrap();
            assert_eq!(config.node.pipeline_order, PipelineOrder::Full);
            assert!(config.set_from("--set", "node.pipeline_order", order).is_err());
        }
        let mut config = Config::default();
        config.add_namespace("a:preset=carts").unwrap();
        assert!(config.expand_presets().unwrap_err().to_string().contains("'siblings'"));
    }
}
