//! Cuts links and gives servers disks that can fill up, slow down or fail.

use std::net::SocketAddr;

use anyhow::{Result, ensure};

use super::Cluster;
use crate::cleanup::quote;
use crate::disk::{FailingDisk, SmallDisk};
use crate::network::Network;
use crate::step;

impl Cluster {
    /// Cuts a server off from its peers, as `moim dev cut` does. Clients still reach it.
    pub fn cut(&self, server: u16) -> Result<()> {
        self.inject(server, "/v1/dev/cut")
    }

    /// Cuts a server off from the peers in other data centres.
    pub fn cut_from_other_data_centres(&self, server: u16) -> Result<()> {
        self.inject(server, "/v1/dev/cut?far=true")
    }

    /// Ends the cuts of all running servers.
    pub fn heal(&self) -> Result<()> {
        self.running().into_iter().try_for_each(|server| self.inject(server, "/v1/dev/heal"))
    }

    /// Delays the disks of all running servers, as in `read=20ms&commit=20ms`. `""` ends the delay.
    pub fn slow_disks(&self, delays: &str) -> Result<()> {
        self.running().into_iter().try_for_each(|server| self.slow_disk(server, delays))
    }

    /// Like [`Self::slow_disks`], for one server.
    pub fn slow_disk(&self, server: u16, delays: &str) -> Result<()> {
        self.inject(server, &format!("/v1/dev/slow-disk?{delays}"))
    }

    fn inject(&self, server: u16, path: &str) -> Result<()> {
        step!("POST {path} on server {server}");
        let response = self.post(server, path)?;
        ensure!(response.status == 204, "{path} on server {server}: {}", response.text());
        Ok(())
    }

    /// Mounts a tmpfs of `mib` MiB on a server's directory, before its first start. Needs root.
    pub fn mount_small_disk(&self, server: u16, mib: u32) -> Result<SmallDisk> {
        let directory = self.directory(server);
        self.defer(&format!("umount -l {}", quote(&directory)))?;
        self.configure(server, |server| server.has_own_disk = true);
        SmallDisk::mount(&directory, mib)
    }

    /// Mounts a disk that can be made to fail on a server's directory. Needs root.
    pub fn mount_failing_disk(&self, server: u16, mib: u32) -> Result<FailingDisk> {
        let (directory, backing) = (self.directory(server), self.root.join("backing-disk"));
        self.defer(&format!("umount -l {}; umount -l {}", quote(&directory), quote(&backing)))?;
        self.configure(server, |server| server.has_own_disk = true);
        FailingDisk::mount(&directory, SmallDisk::mount(&backing, mib)?)
    }

    /// Like [`Self::new`], but the first `servers` servers each get a network namespace, so that
    /// [`Self::network`] can drop the packets of single links. Needs root.
    pub fn in_namespaces(founders: u16, servers: u16) -> Result<Self> {
        Self::new(founders)?.into_namespaces(servers)
    }

    /// The same for a cluster that has not started yet.
    pub fn into_namespaces(self, servers: u16) -> Result<Self> {
        let (founders, mut cluster) = (self.founders, self);
        let network = Network::create(&cluster.cleanup, cluster.base_port(), servers)?;
        let peers: Vec<_> = (1..=founders).map(|it| network.addresses(it).peer).collect();
        for number in 1..=servers {
            cluster.configure(number, |server| {
                server.wrapper = network.wrapper(number);
                server.addresses = network.addresses(number);
                server.set("node.allow_insecure", true);
                let seeds = if number <= founders { &mut server.found } else { &mut server.join };
                seeds.clone_from(&peers);
            });
        }
        cluster.network = Some(network);
        Ok(cluster)
    }

    /// Like [`Self::in_namespaces`], but peers connect through proxies that can delay traffic.
    pub fn with_proxies(founders: u16) -> Result<Self> {
        let mut cluster = Self::in_namespaces(founders, founders)?;
        let network = cluster.network.as_mut().expect("the cluster has namespaces");
        let proxies: Vec<SocketAddr> = network.start_proxies()?;
        for (number, proxy) in (1..).zip(&proxies) {
            cluster.configure(number, |server| {
                server.found.clone_from(&proxies);
                server.set("node.advertise_peer", proxy.ip());
            });
        }
        Ok(cluster)
    }

    /// The network of a cluster that was created in namespaces.
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("the cluster was created in namespaces")
    }
}
