//! All scenarios, linked as one program. Each module is one subject.

mod abandoned_requests;
mod across_slots;
mod applications;
mod backup;
mod bad_block;
mod bad_input;
mod basics;
mod blocking_pops;
mod bulk_transactions;
mod caching;
mod client_libraries;
mod clocks;
mod clones;
mod cluster_clients;
mod collections;
mod command_limits;
mod consistency;
mod consistent;
mod costs;
mod crashes;
mod damage;
mod dashboard;
mod deployment;
mod disk_faults;
mod doctor;
mod documented_clients;
mod earlier_files;
mod environment;
mod expired_space;
mod export;
mod failed_links;
mod fenced;
mod first_change;
mod first_run;
mod founding;
mod full_disks;
mod functions;
mod group_of_one;
mod guide;
mod harness;
mod heavy_load;
mod identity;
mod import;
mod large_cluster;
mod large_collections;
mod large_steps;
mod large_values;
mod larger_than_memory;
mod lifetimes;
mod limits;
mod listings;
mod log_syncs;
mod long_transfers;
mod lost_disk;
mod memcached;
mod memory;
mod merges;
mod message_order;
mod moments;
mod network_faults;
mod notifications;
mod old_disk;
mod one_server;
mod operations;
mod oversized;
mod partial_faults;
mod paused_server;
mod pipeline_order;
mod placement;
mod plain_writes;
mod presets;
mod pubsub;
mod read_leases;
mod recovery;
mod refresh_slack;
mod regional_groups;
mod regions;
mod repair_reads;
mod replacements;
mod ring_changes;
mod ring_checks;
mod rspamd;
mod scaling;
mod scrub;
mod separation;
mod session_bytes;
mod shards;
mod silent_faults;
mod slot_tables;
mod slow_disk;
mod slow_loads;
mod slow_scripts;
mod small_hashes;
mod split;
mod split_workers;
mod status;
mod stopping;
mod streams;
mod strict_databases;
mod tls;
mod unchanged_settings;
mod upgrades;
mod users;
mod whole_steps;

/// The compiler ignores a file that no module declares, so its scenarios would never run.
#[test]
fn every_file_is_a_module() -> anyhow::Result<()> {
    let mut parents = vec![moim_e2e::checkout().join("crates/moim-e2e/tests/main.rs")];
    while let Some(parent) = parents.pop() {
        let source = std::fs::read_to_string(&parent)?;
        for entry in std::fs::read_dir(parent.with_file_name(""))? {
            let path = entry?.path();
            if path.join("mod.rs").exists() {
                parents.push(path.join("mod.rs"));
            } else if path == parent || path.extension().is_none_or(|extension| extension != "rs") {
                continue;
            }
            let declaration = format!("mod {};", path.file_stem().unwrap_or_default().display());
            anyhow::ensure!(
                source.contains(&declaration),
                "{} lacks `{declaration}`",
                parent.display()
            );
        }
    }
    Ok(())
}
