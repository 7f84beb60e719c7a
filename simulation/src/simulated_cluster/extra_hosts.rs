//! Starts the machines that a fault adds beside the cluster: non-members, and clones of members.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use world::World;

use super::SimulatedCluster;
use super::http::SECRET;
use super::node_file::secret_file;
use super::non_member::{self, NonMember};
use crate::history::recorder;
use crate::machine::addresses::{CLIENTS, FIRST_NON_MEMBER, HostNumber, NODES_MAX};
use crate::machine::clock::TrueNs;
use crate::machine::disk::{DiskImage, SimDisk};
use crate::machine::host::Host;
use crate::machine::random::Random;
use crate::machine::world::world;

impl SimulatedCluster {
    /// Starts a non-member that calls nodes. Returns `None` if all such hosts are in use.
    pub(super) fn start_non_member(&mut self, until: TrueNs, every_ms: u64) -> Option<HostNumber> {
        let (number, world) = self.extra_host(None, until)?;
        let non_member = NonMember {
            world,
            recorder: self.recorder.clone(),
            members: self.operator.members.clone(),
            ever: (1..=NODES_MAX).filter(|number| self.peers.contains_key(number)).collect(),
            random: self.extra_random("words", number, until),
            every: Duration::from_millis(every_ms.max(1)),
        };
        self.hosts.get_mut(&number)?.start(self.now, non_member::call_nodes(non_member));
        Some(number)
    }

    /// Starts a node with the name of `original`. Half of them also advertise its address. Returns `None` if
    /// all such hosts are in use.
    pub(super) fn start_clone(
        &mut self,
        original: HostNumber,
        data: Option<DiskImage>,
        until: TrueNs,
    ) -> Option<HostNumber> {
        let (number, world) = self.extra_host(data, until)?;
        let copied = self.node_file(original, None);
        let mut file = self.node_file(number, None);
        file.name = copied.name;
        if self.extra_random("address", number, until).one_in(2) {
            file.cluster.advertise = copied.cluster.advertise;
        }
        recorder::now_runs(number, self.now);
        let node = node::run_once(world, Arc::new(file), watch::channel(0).1, watch::channel(()).1);
        self.hosts.get_mut(&number)?.start(self.now, async { node.await.map(drop) });
        Some(number)
    }

    fn extra_host(&mut self, data: Option<DiskImage>, until: TrueNs) -> Option<(HostNumber, World)> {
        let number =
            (FIRST_NON_MEMBER..CLIENTS).find(|number| !self.hosts.get(number).is_some_and(Host::is_up))?;
        let disk = SimDisk::new(self.extra_random("disk", number, until), (0, 0));
        data.into_iter().for_each(|data| disk.restore(data));
        disk.put(&secret_file(), SECRET);
        let random = self.extra_random("node", number, until);
        let host = self.hosts.entry(number).or_insert_with(|| Host::new(number, self.plan.seed));
        Some((number, world(number, self.network.clone(), host.clock().clone(), disk.attach(), random)))
    }

    fn extra_random(&self, what: &str, number: HostNumber, until: TrueNs) -> Random {
        Random::new(self.plan.seed, &format!("{what} of stranger {number} until {until}"))
    }
}
