//! A node without peers or ports, for tests of code that uses a [`NodeHandle`], and for embedding.

use std::rc::Rc;
use std::sync::Arc;

use moim_protocol::{Boot, BootError, NodeApi, Now};
use moim_script::ScriptRunner;
use moim_storage::Engine;

use crate::clock::Clock;
use crate::disk::Disk;
use crate::handle::NodeHandle;
use crate::inbox::Inbox;
use crate::links::Trust;
use crate::turn::TurnTask;

/// Creates a node without peers on the current thread, with the constructor `new_node`. The future
/// is the node's loop; spawn it on the thread's `LocalSet`.
pub fn alone<N: NodeApi>(
    new_node: fn(Now, Boot) -> Result<N, BootError>,
    boot: Boot,
    engine: Arc<dyn Engine>,
    scripts: ScriptRunner,
) -> Result<(NodeHandle, impl Future<Output = ()> + 'static), BootError> {
    let clock = Clock::start();
    let inbox = Rc::<Inbox>::default();
    let disk = Disk::inline(engine, Rc::clone(&inbox));
    let node = new_node(clock.now(), Boot { pages: disk.pages(), ..boot })?;
    let handle = NodeHandle::new(Box::new(node), clock, inbox, scripts);
    let links = handle.links(Trust::in_anybody());
    Ok((handle.clone(), TurnTask::new(handle, disk, links).run()))
}
