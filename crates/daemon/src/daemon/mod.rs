//! The daemon: binds the sockets, starts the tasks, and stops everything in order. Only this module knows all the
//! others.

mod absences;
mod certificate;
mod control;
mod could_not_start;
mod definitions;
mod disk;
mod early_records;
mod enforcement;
mod events;
mod file_changes;
mod file_reader;
mod file_watcher;
mod files;
mod from_config;
mod gossip;
mod health;
mod holds;
mod join;
mod limits;
mod listeners;
mod live_config;
mod live_lists;
mod mixed_plans;
mod opening;
mod orphans;
mod proxy_watch;
mod records;
mod reload;
mod request_sampler;
mod restore;
mod runtime_thread;
mod sampling;
mod single_data;
mod snapshots;
mod socket_store;
mod stop;
mod store;
mod systemd;
mod traffic;
mod typo_watch;
mod usage;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use spillgate_cluster::{Cluster, Inbox};
use spillgate_config::{Config, ConfigError, ListFiles};
use spillgate_core::time::Nanos;
use spillgate_responses::Hold;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::api::{self, Api};
use crate::control::Inspection as _;
use crate::driver::Driver;
use crate::journal;
use crate::shutdown::wait_for_shutdown;
use crate::telemetry::metrics::Metrics;

use control::{DaemonControl, Parts};
use disk::{Disk, Reports};
use events::EventTask;
use from_config::{bind_cluster, first_hash_key, incarnation, live_limits, node_config};
use listeners::Listeners;
use opening::{Opened, exit_of_single_node};
use records::LiveRecords;
use restore::Restore;
use runtime_thread::RuntimeThread;
use single_data::Gate;
use store::{Store, StoreTask};

pub use could_not_start::CouldNotStart;
pub use from_config::{access, check_tokens, check_webhooks, credentials};
pub use opening::hold_of_single_node;
pub use socket_store::{StoredSockets, empty_socket_store};

/// Reads the configuration again. The argument has the lists of networks that are in force.
pub type LoadConfig = Arc<dyn Fn(&mut ListFiles) -> Result<Config, ConfigError> + Send + Sync>;

/// Runs a node until a signal stops it. It binds every socket of `config` that is not `stored`. `file` is the configuration
/// file to watch, and `load` reads it again. After the signal, the node goes on deciding for `stop_delay`.
///
/// # Errors
/// The node could not start, has lost its part in the cluster, or could not save its metered usage. The contexts include
/// [`CouldNotStart`] if it could not start and the configuration is not the cause.
// Not `async`: the caller's crate would compile the node's tasks then, and with less optimisation.
pub fn serve(
    config: Config,
    file: Option<PathBuf>,
    load: LoadConfig,
    stored: StoredSockets,
    stop_delay: Duration,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context(CouldNotStart)?;
    let ended = runtime.block_on(async { Daemon::bind(config, file, load, stored).await?.run(stop_delay).await });

    // don't wait for blocked threads: reading a file from a network drive that is gone may never end
    runtime.shutdown_background();
    ended
}

/// A daemon whose sockets are bound. [`Daemon::run`] starts it.
struct Daemon {
    config: Config,
    driver: Driver,
    metrics: Arc<Metrics>,
    control: Arc<DaemonControl>,
    cluster: Option<Cluster>,
    /// The thread of the cluster's tasks.
    gossip_thread: Option<RuntimeThread>,
    store_task: Option<StoreTask>,
    listeners: Listeners,
    /// The key of the hash in the restored snapshot, if that has counts.
    restored_key: Option<[u8; 16]>,
    /// Set if the node can't use a file with rows or settings.
    unusable_files: Option<Hold>,
    /// Whether the node has yet to decide about the data that it has stored as a single node.
    has_single_data: bool,
    hangup: Option<Signal>,
}

impl Daemon {
    /// Binds the sockets. The error names a port that is taken, or a file that can't be used.
    async fn bind(
        config: Config,
        file: Option<PathBuf>,
        load: LoadConfig,
        stored: StoredSockets,
    ) -> anyhow::Result<Self> {
        Self::try_bind(config, file, load, stored)
            .await
            .inspect_err(|error| systemd::tell_status(&format!("{error:#}")))
    }

    async fn try_bind(
        config: Config,
        file: Option<PathBuf>,
        load: LoadConfig,
        stored: StoredSockets,
    ) -> anyhow::Result<Self> {
        // without a handler, SIGHUP ends the process, and reading a large snapshot takes time
        let hangup = signal(SignalKind::hangup()).context("cannot listen for SIGHUP").context(CouldNotStart)?;
        let access = Arc::new(access(&config)?);
        check_webhooks(&config)?;
        let listeners = Listeners::bind(&config, stored).await?;

        let (credentials, keyring) = config.cluster.as_ref().map(|c| credentials(&c.credentials)).transpose()?.unzip();
        let keyring = keyring.unwrap_or_default();
        let opened = Opened::new(&config, &keyring).await.context(CouldNotStart)?;
        let has_single_data = opened.as_ref().is_some_and(Opened::is_of_single_node);
        let last_run = opened.as_ref().and_then(|opened| opened.last_run(&config));
        // if the clock was put back, this run must not look older than the last
        let incarnation = incarnation().max(last_run.as_ref().map_or(0, |run| run.incarnation.saturating_add(1)));
        let hash_key = first_hash_key(last_run.as_ref(), &keyring)?;
        let (cluster, gossip_thread) = bind_cluster(&config, incarnation, credentials).await?.unzip();

        let metrics = Arc::new(Metrics::default());
        let driver = Driver::new(node_config(&config, incarnation, hash_key), config.limits.clone());
        driver.node().set_max_idempotency_keys(config.node.max_idempotency_keys);
        if let Some(choice) = config.on_partition() {
            driver.node().set_on_partition(choice, driver.now());
        }

        let mut restore = opened.map(|opened| opened.restore(&config, &hash_key, keyring, &driver));
        restore.iter_mut().for_each(Restore::records);
        let limits = live_limits(&config, &driver, cluster.clone(), restore.is_some());
        let advertised = cluster.as_ref().map(Cluster::advertised_addr);
        let (store, store_task) = Store::attach(&config, advertised, &driver).await?;

        let reports = Reports::new(&config);
        let started = restore.map(|restore| start_disk(restore, &config, limits.clone(), reports.clone()));
        let (disk, unusable_files) = started.transpose().context(CouldNotStart)?.unzip();
        limits.report_to(reports.events.clone());
        let records = Arc::new(LiveRecords { limits, driver: driver.clone(), disk, traffic: Arc::default() });
        records.limits.orphans.scan();

        let parts = Parts {
            driver: driver.clone(),
            metrics: metrics.clone(),
            cluster: cluster.clone(),
            store,
            records,
            access,
            reports,
        };
        let control = Arc::new(DaemonControl::new(parts, &config, file, load));

        let has_restored_keys = !driver.node().table().is_empty();
        Ok(Self {
            config,
            driver,
            metrics,
            control,
            cluster,
            gossip_thread,
            store_task,
            listeners,
            restored_key: has_restored_keys.then_some(hash_key),
            unusable_files: unusable_files.flatten(),
            has_single_data,
            hangup: Some(hangup),
        })
    }

    /// Runs until a signal stops it. Goes on deciding for `stop_delay`, while it sends its clients elsewhere. Then
    /// closes its connections, leaves the cluster, and saves its data.
    ///
    /// # Errors
    /// The node's part in the cluster has failed. A node that doesn't notice which nodes come and go must not continue.
    /// It is also an error if the node could not save its metered usage at the end.
    async fn run(mut self, stop_delay: Duration) -> anyhow::Result<()> {
        // before anything is granted: without a handler, these signals end the process, and no snapshot has its last
        // counts
        let stop_signal = stop_signal()?;
        let (stop, stopped) = watch::channel(false);
        let mut tasks = JoinSet::new();

        // before the first socket is served
        if let Err(error) = api::raise_file_limit() {
            tracing::warn!(%error, "cannot raise the limit of open files");
        }
        self.log_listening();

        // first, because a caller that gets a response may change the file next
        if let Some(hangup) = self.hangup.take() {
            tasks.spawn(reload::watch(self.control.clone(), hangup, stopped.clone()));
        }
        let api = self.api();
        let logs_denials = self.config.node.log_denials;
        tasks.spawn(journal::upkeep::run(api.keeper.clone(), self.control.clone(), logs_denials, stopped.clone()));
        tasks.spawn(upkeep(self.metrics.clone(), self.driver.clone(), self.control.clone(), stopped.clone()));
        tasks.spawn(sampling::run(self.driver.clone(), self.control.clone(), stopped.clone()));
        let events = EventTask::start(&api, self.control.records.disk.as_deref()).context("cannot start a thread")?;
        self.start_gossip(&api, &mut tasks, &stopped);
        self.listeners.serve(&api, &self.control);
        if let Some(task) = self.store_task.take() {
            tasks.spawn(task.run(self.driver.clone(), stopped.clone()));
        }
        let tell_ready = tokio::spawn(systemd::tell_ready(self.control.clone()));

        let ended = wait(self.cluster.as_ref(), stop_signal).await;
        tell_ready.abort();
        systemd::tell_stopping();
        if ended.is_ok() {
            self.send_clients_away(stop_delay).await;
        }

        events.stop().await;
        if ended.is_ok() {
            self.listeners.store();
        }
        self.close_connections().await;
        let end_tasks = async {
            stop.send_replace(true);
            while tasks.join_next().await.is_some() {}
        };
        let saved = self.leave_and_save(end_tasks).await;
        tracing::info!("stopped");
        ended.and(saved)
    }

    fn log_listening(&self) {
        let http = self.listeners.http_addr().map(|a| a.to_string());
        let unix = self.config.http.unix.as_ref().map(|p| p.display().to_string());
        let cluster = self.cluster.as_ref().map(|c| c.local_addr().to_string());
        let resp = self.listeners.resp_addr().map(|a| a.to_string());
        let limits = self.driver.limits().len();
        let disk = self.control.records.disk.as_ref();
        let data = disk.map_or_else(|| "in memory only".to_owned(), |disk| disk.directory.path().display().to_string());
        tracing::info!(node = %self.config.node.id, data, http, unix, resp, cluster, limits, "listening");
    }

    fn api(&self) -> Arc<Api> {
        let control = &self.control;
        Api::new(
            self.driver.clone(),
            control.clone(),
            control.access.clone(),
            control.journal.clone(),
            control.events.clone(),
            api::HELD_MAX,
        )
    }

    fn start_gossip(&self, api: &Arc<Api>, tasks: &mut JoinSet<()>, stopped: &watch::Receiver<bool>) {
        let (records, received) = mpsc::channel(records::MESSAGES_MAX);
        tasks.spawn(self.control.records.clone().run(received, stopped.clone()));

        let (Some(cluster), Some(gossip_thread), Some(section)) =
            (&self.cluster, &self.gossip_thread, &self.config.cluster)
        else {
            tasks.spawn(gossip::run_alone(self.driver.clone(), stopped.clone()));
            self.control.finish_start();
            return;
        };

        let traffic = self.control.traffic.clone();
        self.driver.set_transport(Box::new(gossip::Outbound { cluster: cluster.clone(), traffic: traffic.clone() }));
        let run = gossip::run(self.driver.clone(), section.gossip_interval, stopped.clone());
        tasks.spawn_on(run, gossip_thread.handle());

        // before the first peer can send its records
        let node = self.driver.node();
        let has_data = self.restored_key.is_some() || node.has_saved_members() || node.records().has_data();

        let history = self.control.history();
        let records = early_records::EarlyRecords::new(self.driver.clone(), records);
        let driver = self.driver.clone();
        let inbox: Arc<dyn Inbox> =
            Arc::new(gossip::Inbound { queries: Arc::downgrade(&api.queries), driver, traffic, history, records });
        let gate = self.has_single_data.then(|| Arc::new(Gate::closed(Arc::clone(&inbox))));
        cluster.start(gate.clone().map_or(inbox, |gate| gate as _));

        let join = join::Join {
            driver: self.driver.clone(),
            cluster: cluster.clone(),
            control: self.control.clone(),
            timeout: section.join_timeout.into(),
            seeds_timeout: section.seeds_timeout.into(),
            alone: section.seeds.is_empty(),
            may_begin_alone: section.may_begin_alone,
            has_data,
            unusable_files: self.unusable_files.clone(),
            restored_key: self.restored_key,
        };
        let mut stopped = stopped.clone();
        tasks.spawn(async move {
            tokio::select! {
                () = join.run(gate) => {}
                () = wait_for_shutdown(&mut stopped) => {}
            }
        });
    }
}

/// Restores the counts, and starts the writers. Also returns the hold of a cluster's node that lacks rows or settings. For a
/// single node, that is an error.
fn start_disk(
    mut restore: Restore,
    config: &Config,
    limits: Arc<limits::LiveLimits>,
    reports: Reports,
) -> anyhow::Result<(Arc<Disk>, Option<Hold>)> {
    let has_counts = restore.counts();
    let of_single_node = if config.cluster.is_none() { exit_of_single_node(config, &restore) } else { None };
    if let Some(exit) = of_single_node.or_else(|| restore.lack_of_room(config.node.max_keys)) {
        anyhow::bail!("{exit}");
    }

    let hold = restore.finish(has_counts);
    let disk = Disk::start(restore.files, limits, config.node.snapshot_interval.into(), reports);
    Ok((Arc::new(disk.context("cannot start a thread")?), hold))
}

/// Returns when the daemon must stop.
async fn wait(cluster: Option<&Cluster>, stop_signal: impl Future<Output = &'static str>) -> anyhow::Result<()> {
    let broken = async {
        match cluster {
            Some(cluster) => cluster.stopped().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        signal = stop_signal => {
            tracing::info!(signal, "stopping");
            Ok(())
        }
        error = broken => Err(error.into()),
    }
}

/// Handles SIGTERM and SIGINT from now on. The future returns the name of the signal that came.
fn stop_signal() -> std::io::Result<impl Future<Output = &'static str>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        }
    })
}

/// Updates the histograms, and notes which peers are away and whether the disk hangs, every second until stopped.
async fn upkeep(
    metrics: Arc<Metrics>,
    driver: Driver,
    control: Arc<DaemonControl>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut tick = tokio::time::interval(Nanos::SECOND.into());
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            () = wait_for_shutdown(&mut stopped) => return,
        }
        for time in driver.node().take_converged() {
            metrics.convergence().record(time.as_secs_f64());
        }
        metrics.upkeep();
        control.look_at_members();
        if let Some(disk) = &control.records.disk {
            disk.directory.log_hanging();
            disk.follow_members();
        }
    }
}
