use super::*;
use crate::cluster::view::ReplicaId;

const STEP: Nanos = Nanos::from_millis(50);
const ALWAYS: When = When::Always { join_timeout: Nanos::from_secs(5) };

/// A node with the peer `b`, and a store that responds with `reply`.
struct Trial {
    connection: Connection,
    around: Surroundings,
    reply: Presences,
    now: Instant,
}

impl Trial {
    fn new(when: When) -> Self {
        let peer = PeerView {
            replica: ReplicaId { node: "b".into(), incarnation: 1 },
            state: PeerState::Alive,
            round_trip: None,
            update_age: None,
            clock_offset: None,
            frames_sent: 0,
            frames_received: 0,
            frames_lost: 0,
            revision: None,
        };
        let (now, reset_stage) = (Instant::START, Some(Nanos::SECOND));
        let around = Surroundings {
            peers: vec![peer],
            has_joined: true,
            has_table: true,
            heard_all: Instant::NEVER,
            cluster: 7,
            reset_stage,
        };
        let mut trial =
            Self { connection: Connection::new(when, reset_stage), around, reply: Presences::default(), now };
        trial.hear("b", Decider::Store);
        trial
    }

    fn hear(&mut self, node: &str, decider: Decider) {
        self.reply.others.insert(node.to_owned(), (decider, Nanos::ZERO));
    }

    /// Lets that many milliseconds pass, with heartbeats and syncs.
    fn run(&mut self, millis: u64) -> Agreement {
        for _ in 0..Nanos::from_millis(millis).0 / STEP.0 {
            self.now = self.now.plus(STEP);
            self.connection.note_heartbeat(self.reply.clone(), &self.around.peers, self.now);
            self.connection.tick(&self.around, self.now);
            if let Some(scan) = self.connection.begin_sync() {
                self.connection.end_sync(scan);
            }
        }
        self.connection.episode().agreement
    }
}

#[test]
fn the_store_takes_the_counts_of_a_cluster_once_all_nodes_have_had_time_to_sync() {
    let mut trial = Trial::new(ALWAYS);
    assert_eq!([trial.run(2900), trial.run(200)], [Agreement::Later, Agreement::Now]);
    (0..3).for_each(|_| trial.connection.note_failure());
    assert_eq!([trial.run(2900), trial.run(200)], [Agreement::Later, Agreement::Now]);
    trial.hear("b", Decider::Nodes);
    assert_eq!(trial.run(100), Agreement::Later, "b owes the store its grants");
    trial.hear("b", Decider::Store);
    assert_eq!(trial.run(100), Agreement::Now);
}

#[test]
fn the_store_keeps_its_counts_while_a_node_uses_it_that_is_no_live_peer() {
    let mut trial = Trial::new(ALWAYS);
    trial.run(4000);
    trial.hear("c", Decider::Store);
    assert_eq!(trial.run(50), Agreement::Later, "c is starting, or is no member");
    trial.reply.others.remove("c");
    assert_eq!(trial.run(100), Agreement::Now);
    trial.around.peers[0].state = PeerState::Silent;
    assert_eq!(trial.run(50), Agreement::Never, "b is cut off");
    let peers = std::mem::take(&mut trial.around.peers);
    assert_eq!(trial.run(50), Agreement::Never, "b is cut off and forgotten");
    trial.around.peers = peers;
    trial.reply.others.remove("b");
    assert_eq!(trial.run(50), Agreement::Later, "b has crashed");
}

#[test]
fn a_sync_that_began_before_the_store_has_lost_its_data_does_not_let_it_decide() {
    let mut trial = Trial::new(ALWAYS);
    let (connection, peers) = (&mut trial.connection, &trial.around.peers);
    connection.note_heartbeat(trial.reply.clone(), peers, trial.now);
    let outdated = connection.begin_sync().unwrap();
    trial.reply.made = "later".to_owned();
    connection.note_heartbeat(trial.reply.clone(), peers, trial.now);
    connection.end_sync(outdated);
    (0..10).for_each(|_| connection.note_heartbeat(trial.reply.clone(), peers, trial.now));
    assert!(!connection.status().is_up && connection.status().is_awaited);
    trial.run(100);
    assert!(trial.connection.status().is_up && !trial.connection.status().is_awaited);
}

#[test]
fn a_node_that_is_cut_off_keeps_to_its_share_until_its_peer_asks_the_store_too() {
    let mut trial = Trial::new(When::CutOff { min_peers: 1, expected: true });
    trial.hear("b", Decider::Nodes);
    trial.run(4000);
    assert_eq!(trial.connection.heartbeat(&trial.around.peers, false).decider, Decider::Nodes);
    trial.around.peers[0].state = PeerState::Silent;
    trial.run(1300);
    let switches = Switches { to_store: 1, to_nodes: 0 };
    let status = StoreStatus { is_up: true, shares: true, switches, ..StoreStatus::default() };
    assert_eq!(
        (trial.connection.status(), trial.connection.heartbeat(&trial.around.peers, false).decider),
        (status, Decider::Store)
    );
    trial.hear("b", Decider::Store);
    trial.run(50);
    assert_eq!(trial.connection.status(), StoreStatus { shares: false, is_alone: true, ..status });
}

#[test]
fn in_fallback_mode_only_a_loss_of_data_begins_a_round_of_comparisons() {
    let mut trial = Trial::new(When::CutOff { min_peers: 1, expected: true });
    trial.run(50);
    let first = trial.connection.episode().round;

    trial.run(4000);
    assert_eq!(trial.connection.episode().round, first);

    trial.reply.made = "later".to_owned();
    trial.run(4000);
    assert_eq!(trial.connection.episode().round, first + 1);
}
