//! Fault injection. Ending a fault undoes exactly what that fault did.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use world::fatal::Fatal;

use super::billing::BillingOrder;
use super::clients::Kind;
use super::crash_loop::CrashLoop;
use super::http::SECRET;
use super::non_voters::links_to_voters;
use super::operator::Order;
use super::panics::InjectedPanics;
use super::upstream::UpstreamFaults;
use super::{RESTART_MS, SimulatedCluster, UPGRADE_EVERY_MS, secret_file};
use crate::faults::panic_points::ACCOUNTS;
use crate::faults::{Fault, FaultKind, NonVoterFault, ProviderFault, Unsynced, UpstreamFault, WhichNode};
use crate::history::event::{Adjustment, Event};
use crate::machine::addresses::{CLIENTS, HostNumber, NODES_MAX};
use crate::machine::clock::{MS_NS, TrueNs};
use crate::machine::disk::DiskImage;
use crate::machine::random::Random;

/// A cluster has 5 voters at most; one more member may wait.
const MEMBERS_MAX: usize = 5;
/// How long the configuration change of a liveness check stays active.
const LIVENESS_TRIAL_MS: u64 = 10_000;

/// The faults that are in progress.
#[derive(Default)]
pub struct ActiveFaults {
    all: Vec<(TrueNs, String, Undo)>,
    /// How many faults keep a node from being started.
    kept_down: BTreeMap<HostNumber, u32>,
    pub(super) crash_loops: BTreeMap<HostNumber, CrashLoop>,
    /// Nodes that the operator was asked to remove.
    leaving: BTreeSet<HostNumber>,
    /// Nodes whose disk has been full or hung, has failed an operation, was damaged, or was reverted.
    faulty_disks: BTreeSet<HostNumber>,
    /// Wiped nodes on which the operator runs `cluster init` when they start.
    pub(super) init_at_start: BTreeSet<HostNumber>,
    pub(super) panics: InjectedPanics,
    /// Nodes whose file advertises a wrong address.
    pub(super) wrong_addresses: BTreeSet<HostNumber>,
    /// The ID of the last grant, reset or change of a tenant.
    last_order: u64,
    /// The grants that no fault has voided, oldest first.
    grants: Vec<Adjustment>,
}

impl ActiveFaults {
    /// Whether a node must not be started.
    pub fn is_kept_down(&self, number: HostNumber) -> bool {
        self.kept_down.get(&number).is_some_and(|count| *count > 0)
    }

    /// Whether a fault is a reason for a node to exit. A power cut is none: a member must be able to restart
    /// from whatever it left.
    pub fn explains_exit(&self, number: HostNumber, exit: &Fatal) -> bool {
        match exit {
            Fatal::Setup(_) => self.may_leave(number),
            Fatal::Storage(_) | Fatal::Restart(_) => self.faulty_disks.contains(&number),
            Fatal::Internal(_) => self.panics.has_failed(number),
        }
    }

    /// Whether a node may have been removed from the cluster.
    pub fn may_leave(&self, number: HostNumber) -> bool {
        self.leaving.contains(&number)
    }
}

/// The action that ends a fault.
enum Undo {
    Nothing,
    Start(Vec<HostNumber>),
    Resume(Vec<HostNumber>),
    Unblock(Vec<(HostNumber, HostNumber)>),
    StopLosing(Vec<(HostNumber, HostNumber)>),
    SpeedUp(Vec<(HostNumber, HostNumber)>, u64),
    Widen(Vec<(HostNumber, HostNumber)>, u64),
    StopLosingSome(Vec<(HostNumber, HostNumber)>, u8),
    EmptyDisk(HostNumber),
    EndDiskHang(HostNumber),
    SpeedUpDisk(HostNumber),
    SpeedUpSnapshots(HostNumber),
    RepairSnapshot(HostNumber, u64),
    HealUpstream(usize, (Option<u16>, UpstreamFault)),
    HealProvider(ProviderFault),
    StopClients(Arc<AtomicBool>),
    KillHost(HostNumber),
    EndCrashLoop(HostNumber),
    PutSecret(HostNumber),
    Revert(HostNumber, DiskImage),
    CorrectAddress(HostNumber),
    Both(Box<[Undo; 2]>),
    /// The turn of a node in a rolling restart.
    Restart(HostNumber),
}

impl SimulatedCluster {
    /// Injects a fault, if it has a valid target.
    pub(super) fn begin(&mut self, fault: &Fault) {
        let name = fault.kind.name();
        let until = self.now + fault.for_ms * MS_NS;
        self.deployment.has_had_failures |= !matches!(fault.kind, FaultKind::Scale { .. });
        if let FaultKind::RollingRestart = fault.kind {
            return self.begin_rolling_restart(fault.for_ms);
        }
        let Some(undo) = self.inject(fault, until) else {
            return self.recorder.skip(fault.to_string());
        };
        self.recorder.record(Event::FaultBegan(fault.to_string()));
        self.recorder.count(&format!("fault: {name}"), 1);
        self.faults.all.push((until, name.to_owned(), undo));
    }

    /// Stops every node in turn, each when the one before should be back.
    fn begin_rolling_restart(&mut self, for_ms: u64) {
        self.recorder.count("fault: rolling-restart", 1);
        let nodes = self.operator.members.all();
        let share_ms = for_ms / (nodes.len() as u64).max(1);
        for (turn, number) in nodes.into_iter().enumerate() {
            let at = self.now + turn as u64 * share_ms * MS_NS;
            self.faults.all.push((at, "rolling-restart".to_owned(), Undo::Restart(number)));
        }
    }

    /// Changes the version that a node runs. Returns `None` if the last change was too recent: whether all
    /// members have upgraded is known only once the leader has heard from them.
    fn upgrade(&mut self, number: HostNumber) -> Option<()> {
        if self.now < self.upgrades_from {
            return None;
        }
        self.upgrades_from = self.now + UPGRADE_EVERY_MS * MS_NS;
        if !self.older.remove(&number) && self.an_older_node_stays() {
            self.older.insert(number);
        }
        self.restart(number);
        Some(())
    }

    /// Whether the cluster has to keep to the older protocol.
    fn an_older_node_stays(&self) -> bool {
        let members = self.operator.members.all();
        self.older.iter().any(|it| members.contains(it) && !self.faults.may_leave(*it))
    }

    /// Injects a fault and returns how to undo it, or `None` if it has no valid target.
    fn inject(&mut self, fault: &Fault, until: TrueNs) -> Option<Undo> {
        let kind = &fault.kind;
        Some(match *kind {
            // Processes and power.
            FaultKind::Kill { node } => {
                let number = self.running(node)?;
                self.kill(number);
                self.keep_down(vec![number])
            }
            FaultKind::PowerCut { node, unsynced } => {
                let number = self.running(node)?;
                self.cut_power(number, unsynced);
                self.keep_down(vec![number])
            }
            FaultKind::CutCommit { node, after_ops, unsynced } => {
                let number = self.running(node)?;
                self.disks[&number].cut_after(after_ops, unsynced);
                Undo::Nothing
            }
            FaultKind::AllPower { unsynced } => {
                let numbers = self.operator.members.all();
                for number in &numbers {
                    self.cut_power(*number, unsynced);
                }
                self.keep_down(numbers)
            }
            FaultKind::Stop { node } => {
                let number = self.running(node)?;
                self.request_shutdown(number);
                self.keep_down(vec![number])
            }
            FaultKind::Pause { node } => {
                let number = self.running(node)?;
                self.pause(number, true);
                Undo::Resume(vec![number])
            }
            FaultKind::CrashLoop { node, times, within_ms, unsynced } => {
                let number = self.running(node)?;
                let random = Random::new(self.plan.seed, &format!("crash loop until {until}"));
                let crash_loop = CrashLoop::new(times, within_ms, unsynced, random);
                self.faults.crash_loops.insert(number, crash_loop);
                self.cut_power(number, unsynced);
                self.start_again_after(number, RESTART_MS);
                Undo::EndCrashLoop(number)
            }
            FaultKind::Upgrade { node } => {
                let number = self.running(node)?;
                self.upgrade(number)?;
                Undo::Nothing
            }
            FaultKind::Panic { node, point } => {
                self.faults.panics.add(self.running(node)?, point);
                Undo::Nothing
            }
            FaultKind::RollingRestart => unreachable!("a rolling restart is begun node by node"),

            // The network.
            FaultKind::Isolate { node } => {
                let number = self.node(node);
                self.block([self.to_others(number), self.by_others(number)].concat())
            }
            FaultKind::Deaf { node } => self.block(self.by_others(self.node(node))),
            FaultKind::Mute { node } => self.block(self.to_others(self.node(node))),
            FaultKind::Part { one, other } => self.block(both(one, other)?),
            FaultKind::BlackHole { one, other } => {
                let links = both(one, other)?;
                links.iter().for_each(|(from, to)| self.network.lose(*from, *to));
                Undo::StopLosing(links)
            }
            FaultKind::Slow { one, other, by_ms } => {
                let links = both(one, other)?;
                links.iter().for_each(|(from, to)| self.network.slow_down(*from, *to, by_ms));
                Undo::SpeedUp(links, by_ms)
            }
            FaultKind::Narrow { one, other, bytes_per_s } => {
                let links = both(one, other)?;
                links.iter().for_each(|(from, to)| self.network.narrow(*from, *to, bytes_per_s));
                Undo::Widen(links, bytes_per_s)
            }
            FaultKind::PacketLoss { one, other, percent } => {
                let links = both(one, other)?;
                links.iter().for_each(|(from, to)| self.network.lose_some(*from, *to, percent));
                Undo::StopLosingSome(links, percent)
            }
            FaultKind::Reset { one, other } => {
                both(one, other)?;
                self.network.reset_between(one, other);
                Undo::Nothing
            }
            FaultKind::ClientsCutOff { node } => {
                let number = self.node(node);
                let clients =
                    (CLIENTS..self.next_client).flat_map(|client| [(client, number), (number, client)]);
                self.block(clients.collect())
            }

            // Disks.
            FaultKind::DiskFull { node } => {
                let number = self.node(node);
                self.faults.faulty_disks.insert(number);
                self.disks[&number].fill(true);
                Undo::EmptyDisk(number)
            }
            FaultKind::DiskHang { node } => {
                let number = self.node(node);
                self.faults.faulty_disks.insert(number);
                self.disks[&number].begin_hang();
                Undo::EndDiskHang(number)
            }
            FaultKind::DiskError { node, after_ops, lost_pages } => {
                let number = self.node(node);
                self.faults.faulty_disks.insert(number);
                self.disks[&number].fail_after(after_ops, lost_pages);
                Undo::Nothing
            }
            FaultKind::SlowDisk { node, by_ms } => {
                let number = self.node(node);
                self.disks[&number].slow_down(by_ms);
                Undo::SpeedUpDisk(number)
            }
            FaultKind::SlowSnapshot { node, by_ms } => {
                let number = self.node(node);
                self.disks[&number].slow_down_temp_files(by_ms);
                Undo::SpeedUpSnapshots(number)
            }
            FaultKind::DamageSnapshot { node } => {
                let number = self.node(node);
                let version = self.disks[&number].damage_snapshot()?;
                self.faults.faulty_disks.insert(number);
                Undo::RepairSnapshot(number, version)
            }

            // Clocks.
            FaultKind::ClockRate { node, ppm } | FaultKind::ClockRunaway { node, ppm } => {
                self.hosts[&self.node(node)].clock().set_rate(self.now, ppm);
                Undo::Nothing
            }
            FaultKind::WallJump { node, by_ms } => {
                self.hosts[&self.node(node)].clock().jump_wall(by_ms);
                Undo::Nothing
            }

            // External services.
            FaultKind::Upstream { ref name, endpoint, fault } => {
                let index = self.upstream_faults.iter().position(|(held, _)| held == name)?;
                self.upstream_faults(index).push((endpoint, fault));
                Undo::HealUpstream(index, (endpoint, fault))
            }
            FaultKind::Provider { fault } => {
                self.provider_faults().push(fault);
                Undo::HealProvider(fault)
            }
            FaultKind::Ca { fault } => {
                self.operator.ca.state().faults.push((fault, until));
                Undo::Nothing
            }
            FaultKind::NewKey => {
                self.shared.provider_keys.add();
                Undo::Nothing
            }

            // Configuration.
            FaultKind::Rollout => self.order(Order::Rollout),
            FaultKind::Certificate { number, is_added } => {
                self.order(Order::Certificate { number, is_added })
            }
            FaultKind::Revision => self.order(Order::Revision),
            FaultKind::Trial { within_ms } => self.order(Order::Trial { within_ms, is_canary: false }),
            FaultKind::Canary { within_ms } => self.order(Order::Trial { within_ms, is_canary: true }),
            FaultKind::Revoke { every_ms } => {
                let stop = self.start_fault_clients(fault, every_ms, Kind::Normal)?;
                self.order(Order::Revoke(fault.at_ms));
                Undo::StopClients(stop)
            }
            FaultKind::NoSecret { node } => {
                let number = self.node(node);
                self.disks[&number].take(&secret_file());
                self.order(Order::Revision);
                Undo::PutSecret(number)
            }

            // Membership and the identity of machines.
            FaultKind::Join => {
                self.add_node()?;
                Undo::Nothing
            }
            FaultKind::CutJoin { after_ops, unsynced } => {
                let number = self.add_node()?;
                self.disks[&number].cut_after(after_ops, unsynced);
                Undo::Nothing
            }
            FaultKind::Leave { node } => {
                let number = self.node(node);
                self.faults.leaving.insert(number);
                self.order(Order::Leave(number))
            }
            FaultKind::Replace { node } => {
                let old = self.node(node);
                let new = self.add_node()?;
                self.faults.leaving.insert(old);
                self.order(Order::Replace { old, new })
            }
            FaultKind::Wipe { node } => {
                let number = self.running(node)?;
                self.cut_power(number, Unsynced::Lost);
                self.disks[&number].wipe();
                self.faults.init_at_start.insert(number);
                self.keep_down(vec![number])
            }
            FaultKind::Revert { node } => {
                let number = self.running(node)?;
                Undo::Revert(number, self.disks[&number].image())
            }
            FaultKind::Clone { node } | FaultKind::EmptyClone { node } => {
                let original = self.running(node)?;
                let image = matches!(kind, FaultKind::Clone { .. }).then(|| self.disks[&original].image());
                let clone = self.start_clone(original, image, until)?;
                // A clone that reaches the original exits at once, which would leave the members' checks
                // untested.
                let unblock = self.block(both(original, clone)?);
                Undo::Both(Box::new([Undo::KillHost(clone), unblock]))
            }
            FaultKind::WrongAddress { node } => {
                let number = self.running(node)?;
                self.faults.wrong_addresses.insert(number);
                self.restart(number);
                Undo::CorrectAddress(number)
            }

            // Hostile traffic.
            FaultKind::HotKey { every_ms } => {
                Undo::StopClients(self.start_fault_clients(fault, every_ms, Kind::Normal)?)
            }
            FaultKind::KeyFlood { every_ms } => {
                Undo::StopClients(self.start_fault_clients(fault, every_ms, Kind::NewTenants)?)
            }
            FaultKind::HangUps { every_ms } => {
                Undo::StopClients(self.start_fault_clients(fault, every_ms, Kind::HangsUp)?)
            }
            FaultKind::LongBodies { every_ms } => {
                Undo::StopClients(self.start_fault_clients(fault, every_ms, Kind::LongBodies)?)
            }
            FaultKind::Slowloris { every_ms } => {
                Undo::StopClients(self.start_fault_clients(fault, every_ms, Kind::SlowHead)?)
            }
            FaultKind::NonMember { every_ms } => Undo::KillHost(self.start_non_member(until, every_ms)?),

            // Accounts and tenants.
            FaultKind::QuotaGrant { ref quota, ref tenant, amount } => {
                self.adjust(quota, tenant, Some(amount))
            }
            FaultKind::QuotaReset { ref quota, ref tenant } => self.adjust(quota, tenant, None),
            FaultKind::QuotaVoid { ref quota, ref tenant } => {
                let index = self
                    .faults
                    .grants
                    .iter()
                    .position(|grant| grant.quota == *quota && grant.tenant == *tenant)?;
                let grant = self.faults.grants.remove(index);
                self.order_billing(BillingOrder::Void(grant))
            }
            FaultKind::Tenant { ref tenant, ref change } => {
                self.faults.last_order += 1;
                let id = self.faults.last_order;
                self.order_billing(BillingOrder::Tenant {
                    id,
                    tenant: tenant.clone(),
                    change: change.clone(),
                })
            }
            FaultKind::AccountPanic { node } => {
                self.faults.panics.add(self.running(node)?, ACCOUNTS);
                Undo::Nothing
            }

            // Non-voters.
            FaultKind::Scale { count } => {
                self.scale(count.into());
                Undo::Nothing
            }
            FaultKind::NonVoters { count, fault } => {
                let hosts = self.pick_non_voters(count, until)?;
                hosts.iter().for_each(|host| self.fail_non_voter(*host, fault));
                match fault {
                    NonVoterFault::Killed | NonVoterFault::Lost => self.keep_down(hosts),
                    NonVoterFault::Paused => Undo::Resume(hosts),
                    NonVoterFault::Isolated => self.block(links_to_voters(&hosts)),
                }
            }
        })
    }

    /// Ends the faults that are due.
    pub(super) fn end_due_faults(&mut self) {
        let now = self.now;
        let (due, left) = std::mem::take(&mut self.faults.all)
            .into_iter()
            .partition::<Vec<_>, _>(|(until, _, _)| *until <= now);
        self.faults.all = left;
        for (_, name, undo) in due {
            if let Undo::Restart(number) = undo {
                self.request_shutdown(number);
                continue;
            }
            self.undo(undo);
            self.recorder.record(Event::FaultEnded(name));
        }
    }

    /// Cancels the failures that the healthy majority has not reached yet, and has it change the configuration.
    pub(super) fn begin_liveness_check(&mut self) {
        for number in self.plan.liveness.iter().flat_map(|liveness| &liveness.majority) {
            self.faults.panics.cancel(*number);
            self.disks[number].clear_faults();
        }
        self.order(Order::Trial { within_ms: LIVENESS_TRIAL_MS, is_canary: false });
    }

    /// Ends all faults, and lets every node run.
    pub(super) fn end_all_faults(&mut self) {
        for (_, name, undo) in std::mem::take(&mut self.faults.all) {
            self.undo(undo);
            self.recorder.record(Event::FaultEnded(name));
        }
        for (number, disk) in &self.disks {
            self.faults.panics.cancel(*number);
            disk.clear_faults();
        }

        let may_refuse_older = !self.an_older_node_stays();
        for number in self.operator.members.all() {
            // Upgrade it, as its log requests. Until then, it is not notified that it was removed.
            if may_refuse_older && self.older.remove(&number) {
                self.kill(number);
            }
            self.start_again_after(number, 1);
        }
    }

    fn undo(&mut self, undo: Undo) {
        match undo {
            Undo::Nothing | Undo::Restart(_) => {}
            Undo::Start(numbers) => {
                for number in numbers {
                    let count = self.faults.kept_down.get_mut(&number).expect("it was kept down");
                    *count -= 1;
                    self.start_again_after(number, 1);
                }
            }
            Undo::Resume(numbers) => numbers.into_iter().for_each(|number| self.pause(number, false)),

            Undo::Unblock(links) => links.iter().for_each(|(from, to)| self.network.unblock(*from, *to)),
            Undo::StopLosing(links) => {
                links.iter().for_each(|(from, to)| self.network.stop_losing(*from, *to))
            }
            Undo::SpeedUp(links, by_ms) => {
                links.iter().for_each(|(from, to)| self.network.speed_up(*from, *to, by_ms));
            }
            Undo::Widen(links, bytes_per_s) => {
                links.iter().for_each(|(from, to)| self.network.widen(*from, *to, bytes_per_s));
            }
            Undo::StopLosingSome(links, percent) => {
                links.iter().for_each(|(from, to)| self.network.stop_losing_some(*from, *to, percent));
            }

            Undo::EmptyDisk(number) => self.disks[&number].fill(false),
            Undo::EndDiskHang(number) => self.disks[&number].end_hang(),
            Undo::SpeedUpDisk(number) => self.disks[&number].slow_down(0),
            Undo::SpeedUpSnapshots(number) => self.disks[&number].slow_down_temp_files(0),
            Undo::RepairSnapshot(number, version) => self.disks[&number].repair_snapshot(version),

            Undo::HealUpstream(index, fault) => {
                let mut faults = self.upstream_faults(index);
                if let Some(place) = faults.iter().position(|held| *held == fault) {
                    faults.remove(place);
                }
            }
            Undo::HealProvider(fault) => {
                let mut faults = self.provider_faults();
                if let Some(place) = faults.iter().position(|held| *held == fault) {
                    faults.remove(place);
                }
            }

            Undo::StopClients(stop) => stop.store(true, Ordering::Relaxed),
            Undo::KillHost(number) => self.hosts.get_mut(&number).expect("its host").kill(),
            Undo::EndCrashLoop(number) => drop(self.faults.crash_loops.remove(&number)),
            Undo::Revert(number, image) => {
                self.cut_power(number, Unsynced::Lost);
                self.faults.faulty_disks.insert(number);
                self.disks[&number].restore(image);
                self.start_again_after(number, RESTART_MS);
            }
            Undo::CorrectAddress(number) => {
                self.faults.wrong_addresses.remove(&number);
                self.restart(number);
            }
            Undo::Both(both) => both.into_iter().for_each(|undo| self.undo(undo)),
            Undo::PutSecret(number) => self.disks[&number].put(&secret_file(), SECRET),
        }
    }

    /// Cuts the disk first, so that writes during the teardown of the process do not reach it.
    pub(super) fn cut_power(&mut self, number: HostNumber, unsynced: Unsynced) {
        self.disks[&number].cut(unsynced);
        self.network.power_off(number);
        self.end_process(number);
    }

    pub(super) fn kill(&mut self, number: HostNumber) {
        self.disks[&number].process_ended();
        self.end_process(number);
    }

    fn restart(&mut self, number: HostNumber) {
        self.kill(number);
        self.start_again_after(number, RESTART_MS);
    }

    fn end_process(&mut self, number: HostNumber) {
        let host = self.hosts.get_mut(&number).expect("a node's host");
        if host.is_up() {
            host.kill();
            self.recorder.record(Event::ProcessKilled { host: number });
        }
    }

    pub(super) fn pause(&mut self, number: HostNumber, paused: bool) {
        let host = self.hosts.get_mut(&number).expect("a node's host");
        host.pause(paused);
        if host.is_up() {
            self.recorder.record(Event::ProcessPaused { host: number, paused });
        }
    }

    pub(super) fn request_shutdown(&mut self, number: HostNumber) {
        if let Some(stop) = self.stops.remove(&number) {
            // The process may have exited already.
            let _ = stop.send(1);
        }
    }

    fn keep_down(&mut self, numbers: Vec<HostNumber>) -> Undo {
        for number in &numbers {
            *self.faults.kept_down.entry(*number).or_default() += 1;
        }
        Undo::Start(numbers)
    }

    fn order(&self, order: Order) -> Undo {
        self.operator.orders.lock().expect("the lock is not poisoned").push_back(order);
        Undo::Nothing
    }

    fn adjust(&mut self, quota: &str, tenant: &str, grant: Option<u64>) -> Undo {
        self.faults.last_order += 1;
        let id = self.faults.last_order;
        let adjustment = Adjustment { id, quota: quota.to_owned(), tenant: tenant.to_owned(), grant };
        if grant.is_some() {
            self.faults.grants.push(adjustment.clone());
        }
        self.order_billing(BillingOrder::Adjust(adjustment))
    }

    fn order_billing(&self, order: BillingOrder) -> Undo {
        self.operator.billing_orders.lock().expect("the lock is not poisoned").push(order);
        Undo::Nothing
    }

    /// Starts a node that was never started before. `None` if there is no room for one more member.
    fn add_node(&mut self) -> Option<HostNumber> {
        let number = (1..=NODES_MAX).find(|number| self.hosts[number].processes() == 0)?;
        if self.operator.members.all().len() >= MEMBERS_MAX {
            return None;
        }
        self.operator.members.add(number);
        self.start_node(number);
        Some(number)
    }

    fn block(&self, links: Vec<(HostNumber, HostNumber)>) -> Undo {
        links.iter().for_each(|(from, to)| self.network.block(*from, *to));
        Undo::Unblock(links)
    }

    fn node(&self, node: WhichNode) -> HostNumber {
        let nodes = self.operator.members.all();
        let after = |number: HostNumber| nodes.iter().find(|node| **node > number).unwrap_or(&nodes[0]);
        match node {
            WhichNode::Node(number) => self.operator.members.named(number),
            WhichNode::Leader => self.recorder.leader(),
            WhichNode::Follower => *after(self.recorder.leader()),
            // Non-voters have faults of their own.
            WhichNode::Holder if self.recorder.holder() > NODES_MAX => self.recorder.leader(),
            WhichNode::Holder => self.recorder.holder(),
        }
    }

    /// The node, if a process runs there.
    fn running(&self, node: WhichNode) -> Option<HostNumber> {
        Some(self.node(node)).filter(|number| self.hosts[number].is_up())
    }

    fn to_others(&self, number: HostNumber) -> Vec<(HostNumber, HostNumber)> {
        let others = self.operator.members.all().into_iter().filter(|other| *other != number);
        others.chain(self.operator.fleet.hosts.iter().copied()).map(|other| (number, other)).collect()
    }

    fn by_others(&self, number: HostNumber) -> Vec<(HostNumber, HostNumber)> {
        self.to_others(number).into_iter().map(|(from, to)| (to, from)).collect()
    }

    fn provider_faults(&self) -> std::sync::MutexGuard<'_, Vec<ProviderFault>> {
        self.provider_faults.lock().expect("the lock is not poisoned")
    }

    fn upstream_faults(&self, index: usize) -> std::sync::MutexGuard<'_, UpstreamFaults> {
        self.upstream_faults[index].1.lock().expect("the lock is not poisoned")
    }
}

/// Both directions between two nodes, or `None` if they are the same node.
fn both(one: HostNumber, other: HostNumber) -> Option<Vec<(HostNumber, HostNumber)>> {
    (one != other).then(|| vec![(one, other), (other, one)])
}
