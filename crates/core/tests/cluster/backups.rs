//! A backup that is restored after a new cluster has served requests.

use spillgate_core::decision::LimitRef;
use spillgate_core::metering::Import;

use crate::metering::{billed, monthly};
use crate::network::{Cluster, MS, SECOND, Snapshot, limits};

const MACHINES: usize = 4;

/// A copy of a node's disk, and the usage in it.
struct Backup {
    disk: Snapshot,
    tokens: u64,
}

/// A cluster, with what its nodes were charged and what they have reported as perhaps missing.
struct Site {
    cluster: Cluster,
    charged: u64,
    reported_by_stopped: u64,
}

impl Site {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::new(MACHINES, limits(monthly(10)));
        cluster.random.0 = seed;
        cluster.delay = [(MS / 10, 0), (MS, 4 * MS)][seed as usize % 2];
        Self { cluster, charged: 0, reported_by_stopped: 0 }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.cluster.random.below(choices.len() as u64) as usize]
    }

    fn start(&mut self, i: usize, disk: &Snapshot) {
        self.cluster.start_from(i, disk);
        self.cluster.run(2 * SECOND);
    }

    fn stop(&mut self, i: usize) -> Snapshot {
        let disk = self.cluster.saved(i);
        self.reported_by_stopped += self.cluster.node(i).hidden_usage().tokens;
        self.cluster.leave(i);
        disk
    }

    fn charge(&mut self, i: usize, cost: u64) {
        self.cluster.call(i, |node, now, _| node.charge(LimitRef::Named("api"), "k", cost, now)).unwrap();
        self.charged += cost;
        self.cluster.run(500 * MS);
    }

    fn import(&mut self, i: usize, used: u64) {
        let import = [Import { key: "k", plan: None, used }];
        self.cluster.call(i, |node, now, _| node.metering().import("api", &import, now, &mut 0)).unwrap();
        let note = self.cluster.call(i, |node, now, _| node.metering().prepare_import_note("api", now));
        self.cluster.publish(note.into_iter().collect());
        self.cluster.run(500 * MS);
    }

    /// Charges at random nodes, and restarts some. A restart turns the node's cells into a mere total.
    fn serve(&mut self) {
        for _ in 0..=self.cluster.random.below(4) {
            let i = self.pick(&self.cluster.up());
            let cost = 1 + self.cluster.random.below(100);
            self.charge(i, cost);

            if self.pick(&[false, false, true]) {
                let disk = self.stop(i);
                self.start(i, &disk);
            }
        }
    }

    /// Stops all nodes, and starts them again on their disks. With a `backup`, one more node starts on that before them.
    fn restart_all(&mut self, backup: Option<&Backup>) {
        let disks = Vec::from_iter(self.cluster.up().into_iter().map(|i| (i, self.stop(i))));
        self.cluster.run(2 * SECOND);
        if let Some(backup) = backup {
            self.start(MACHINES - 1, &backup.disk);
        }

        for (i, disk) in disks.iter().rev().filter(|(i, _)| backup.is_none() || *i < MACHINES - 1) {
            self.start(*i, disk);
        }
    }

    fn back_up(&mut self, i: usize) -> Backup {
        self.cluster.run(2 * SECOND);
        Backup { disk: self.cluster.saved(i), tokens: billed(&self.cluster, "k") }
    }

    fn lose_all_disks(&mut self) {
        self.cluster.up().into_iter().for_each(|i| self.cluster.crash(i));
        self.cluster.run(3 * SECOND);
        self.charged = 0;
    }

    fn reported(&self) -> u64 {
        let running = self.cluster.up().into_iter().map(|i| self.cluster.node(i).hidden_usage().tokens);
        self.reported_by_stopped + running.sum::<u64>()
    }

    /// Starts nodes on the backup, in place of those that run on these `machines`.
    fn restore(&mut self, machines: &[usize], backup: &Backup) {
        for i in self.cluster.up().into_iter().filter(|i| machines.contains(i)) {
            self.stop(i);
        }

        for i in machines {
            let pause = self.pick(&[0, 0, 2 * MS, 10 * MS, 100 * MS, 3 * SECOND]);
            self.cluster.run(pause);
            self.cluster.start_from(*i, &backup.disk);
        }
        self.cluster.run(2 * SECOND);
    }

    /// Lets a node begin a cluster of its own on the backup, and meet the others later.
    fn restore_apart(&mut self, i: usize, backup: &Backup) {
        self.cluster.isolate(i);
        self.cluster.boot(i, &backup.disk);
        self.cluster.call(i, |node, now, output| node.set_discovering(false, now, output));
        self.cluster.run(2 * SECOND);
        self.charge(i, 7);

        self.cluster.heal();
        self.cluster.run(2 * SECOND);
    }
}

/// What the cluster has before the backup is restored.
#[derive(Clone, Copy, Debug)]
struct Beginning {
    has_older_backup: bool,
    has_import: bool,
}

#[test]
fn random_restores_bill_no_token_twice_and_report_each_token_that_they_lose() {
    spillgate_seeds::run(0..300, |seed| {
        let site = &mut Site::new(seed);
        (0..3).for_each(|i| site.start(i, &Snapshot::default()));
        let [older, backup] = [(); 2].map(|()| {
            if site.pick(&[false, false, true]) {
                site.restart_all(None);
            }
            site.serve();
            let i = site.pick(&[0, 1, 2]);
            site.back_up(i)
        });
        site.lose_all_disks();

        let beginning =
            Beginning { has_older_backup: site.pick(&[false, true]), has_import: site.pick(&[false, true]) };
        let first_disk = if beginning.has_older_backup { older.disk } else { Snapshot::default() };
        site.start(0, &first_disk);
        // a backup replaces a cluster that has few of its members
        for i in site.pick(&[&[][..], &[1], &[1, 2], &[1, 3], &[1, 2, 3]]) {
            site.start(*i, &Snapshot::default());
        }
        if beginning.has_import {
            let i = site.pick(&site.cluster.up());
            site.import(i, backup.tokens);
        }
        site.serve();

        for _ in 0..site.pick(&[1, 2, 3]) {
            let machines = site.pick(&[&[1][..], &[2], &[3], &[1, 2], &[2, 3]]);
            if site.pick(&[false, false, false, true]) {
                site.restart_all(Some(&backup));
            } else if !site.cluster.up().contains(&machines[0]) && site.pick(&[false, true]) {
                site.restore_apart(machines[0], &backup);
            } else {
                site.restore(machines, &backup);
            }
            site.cluster.run(3 * SECOND);

            let used = backup.tokens + site.charged;
            let bill = billed(&site.cluster, "k");
            let reported = site.reported();
            assert!(bill <= used, "{beginning:?}: {bill} are billed, but only {used} were used");
            assert!(bill + reported >= used, "{beginning:?}: {bill} of {used} are billed, and {reported} reported");
        }
    });
}

#[test]
fn a_disk_that_returns_to_a_cluster_without_imports_is_added_to_its_totals() {
    let site = &mut Site::new(0);
    (0..3).for_each(|i| site.start(i, &Snapshot::default()));
    site.charge(0, 300);
    let disk = site.back_up(0);
    site.lose_all_disks();

    (1..3).for_each(|i| site.start(i, &Snapshot::default()));
    site.charge(2, 500);
    let restarted = site.stop(2);
    site.start(2, &restarted);
    site.restore_apart(0, &disk);

    assert_eq!((billed(&site.cluster, "k"), site.reported()), (807, 0));
}
