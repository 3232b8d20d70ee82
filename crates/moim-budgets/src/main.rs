//! Counts what each kind of request costs, and compares the counts with their aims and their records.
//!
//! A whole cluster runs in one thread, with its routers, so the counts do not depend on the machine's load.
//! `docs/internals/budgets.md` explains the counts and the commands.
//!
//! | file | contents |
//! |---|---|
//! | `loads`, `load`, `commands` | the loads and their aims; the description of a load; its commands and replies |
//! | `run`, `counts` | running a load, and the costs that are counted |
//! | `cluster`, `machine` | the nodes in lockstep, and the loop of one node |
//! | `host`, `connection`, `link`, `disk` | the parts of a server that a node and its router need |
//! | `callgrind`, `stages` | counting instructions, and dividing them among the stages |
//! | `guard` | the recorded counts, and the test that compares with them |
#![expect(clippy::print_stdout, reason = "the result")]

mod bulk;
mod callgrind;
mod cluster;
mod commands;
mod connection;
mod counts;
mod disk;
mod guard;
mod host;
mod link;
mod load;
mod loads;
mod machine;
mod run;
mod stages;

use anyhow::{Context, Result, ensure};

use crate::counts::{Count, Counts, ratio, rounded};
use crate::guard::Recorded;
use crate::load::Load;
use crate::loads::LOADS;

#[global_allocator]
static ALLOCATOR: moim_alloc::Counting = moim_alloc::Counting;

/// The instructions of one request in each stage.
type Stages = Vec<(&'static str, f64)>;

fn find(name: &str) -> Result<&'static Load> {
    LOADS.iter().find(|load| load.name == name).with_context(|| {
        let names: Vec<_> = LOADS.iter().map(|load| load.name).collect();
        format!("there is no load {name}; the loads are: {}", names.join(" "))
    })
}

fn measure(load: &Load) -> Result<(Counts, Stages)> {
    if !load.counts_instructions() {
        return Ok((run::run(load, |_| Ok(()))?, Stages::new()));
    }
    let (mut counts, profile) = callgrind::run(load)?;
    let mut stages = stages::divide(&profile);
    stages.retain(|(stage, _)| *stage != stages::UNCOUNTED);
    for (_, instructions) in &mut stages {
        *instructions *= ratio(1, load.requests);
    }
    counts.insert(Count::Instructions, stages.iter().map(|(_, instructions)| instructions).sum());
    if load.reports(Count::PageInstructions) {
        let pages = stages.iter().find(|(stage, _)| *stage == stages::PAGES);
        let (_, instructions) = pages.context("no instruction belongs to the pages")?;
        counts.insert(Count::PageInstructions, instructions / counts[&Count::Pages]);
    }
    Ok((counts, stages))
}

fn print(load: &Load, counts: &Counts, stages: &Stages, recorded: &Recorded) {
    println!("{:28}{:>12}{:>12}{:>10}  aim", load.name, "per request", "recorded", "change");
    for (&count, &value) in counts {
        let old = recorded.get(load.name, count);
        let change = match old {
            Some(old) if old > 0.0 && rounded(old) != rounded(value) => {
                format!("{:+.1} %", (value / old - 1.0) * 100.0)
            }
            _ => String::new(),
        };
        let verdict = |&(_, aim): &(Count, f64)| {
            format!("{} {}", rounded(aim), if value <= aim { "met" } else { "missed" })
        };
        let aims: Vec<_> = load.aims.iter().filter(|aim| aim.0 == count).map(verdict).collect();
        let old = old.map_or_default(rounded);
        let (name, value) = (count.name(), rounded(value));
        let line = format!("  {name:26}{value:>12}{old:>12}{change:>10}  {}", aims.join(", "));
        println!("{}", line.trim_end());
        if count == Count::Instructions {
            for (stage, instructions) in stages.iter().filter(|(_, it)| *it >= 0.5) {
                println!("    {stage:24}{instructions:12.0}");
            }
        }
    }
    println!();
}

fn main() -> Result<()> {
    let mut names: Vec<_> = std::env::args().skip(1).collect();
    if let [flag, name] = &names[..]
        && flag == callgrind::CHILD_FLAG
    {
        return callgrind::run_as_child(find(name)?);
    }
    let records = names.extract_if(.., |name| name == "--record").count() > 0;
    let mut loads = names.iter().map(|name| find(name)).collect::<Result<Vec<_>>>()?;
    if loads.is_empty() {
        loads.extend(LOADS);
    }
    let mut recorded = Recorded::read()?;
    let mut regressions = Vec::new();
    for load in loads {
        let (counts, stages) = measure(load)?;
        print(load, &counts, &stages, &recorded);
        if records {
            recorded.update(load.name, counts)?;
        } else {
            regressions.extend(recorded.regressions(load.name, &counts));
        }
    }
    ensure!(regressions.is_empty(), "the guard failed:\n{}", regressions.join("\n"));
    Ok(())
}
