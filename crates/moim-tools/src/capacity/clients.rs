//! The servers that one workload needs with plain clients, and with cluster clients.

use std::fmt;

use serde::Serialize;

use super::model::{Model, Resource};

/// The plans for both kinds of clients. A plan is `None` if no number of servers is enough.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Plans {
    pub(super) plain_clients: Option<Plan>,
    pub(super) cluster_clients: Option<Plan>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Plan {
    /// The servers of all clusters together, in each data centre.
    pub(super) servers_needed: u32,
    pub(super) clusters: u32,
    pub(super) decided_by: Resource,
}

impl Plans {
    pub(super) fn of(model: &Model) -> Self {
        let plan = |ask_any_node| {
            let mut model = model.clone();
            model.workload.ask_any_node = ask_any_node;
            Plan::of(&model)
        };
        Self { plain_clients: plan(true), cluster_clients: plan(false) }
    }
}

impl Plan {
    fn of(model: &Model) -> Option<Self> {
        match model.least() {
            Ok((servers_needed, decided_by)) => {
                Some(Self { servers_needed, clusters: 1, decided_by })
            }
            Err(decided_by @ Resource::Processors) => {
                let (clusters, servers) = model.divided()?;
                Some(Self { servers_needed: clusters * servers, clusters, decided_by })
            }
            Err(_) => None,
        }
    }
}

impl fmt::Display for Plans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [plain, cluster] = [self.plain_clients, self.cluster_clients].map(|plan| match plan {
            Some(Plan { servers_needed, clusters: 1, .. }) => format!("{servers_needed} servers"),
            Some(Plan { servers_needed, clusters, .. }) => {
                format!("{servers_needed} servers in {clusters} clusters")
            }
            None => "too many servers".to_owned(),
        });
        write!(
            f,
            "{plain} with plain clients; {cluster} with cluster clients, which fail over more slowly"
        )
    }
}
