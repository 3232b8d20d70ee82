//! Tests the guide in `docs/guide`.
//!
//! Each page has a long scenario that runs its commands and compares their output with the page. The
//! quick tests in `structure` check the links, and that both languages show the same commands and
//! output.
//!
//! A page shows commands in two kinds of code blocks:
//!
//! - An `sh` block has commands whose output is not shown. Each must exit with 0.
//! - A `console` block has commands after `$ `, each followed by its output. The output must match
//!   word for word. A comment such as `<!-- varies: ages -->` on the line before the block names the
//!   values that may differ (see `varying`).
//!
//! With `MOIM_RECORD=1`, a scenario writes the actual output into the page in both languages. It then
//! uses the default ports of `moim dev`, so that the columns of tables stay aligned.

mod page;
mod session;
mod structure;
mod varying;

macro_rules! scenarios {
    ($($name:ident),* $(,)?) => {
        /// The names of the scenarios. A page's file has the same name, with hyphens.
        const SCENARIOS: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            #[ignore = "long, timed"]
            fn $name() -> anyhow::Result<()> {
                session::check(&stringify!($name).replace('_', "-"))
            }
        )*
    };
}

scenarios!(
    cap,
    consistency_models,
    consistent_hashing,
    replication,
    quorums,
    vector_clocks,
    gossip,
    hinted_handoff,
    read_repair,
    merkle_trees,
    write_and_read_paths,
    hot_keys,
    data_centres,
    session_store,
);
