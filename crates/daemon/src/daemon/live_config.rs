//! The configuration in force: reads its file again, and applies what can change without a restart.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use spillgate_config::{Config, ListFiles};
use spillgate_gateways::{GatewayRule, Gateways, ratelimit};
use spillgate_responses::ChangeRow;

use super::LoadConfig;
use super::file_changes;
use super::file_reader::FileReader;
use super::file_watcher::QUIET;
use super::limits::LiveLimits;

/// The configuration in force.
pub(super) struct LiveConfig {
    file: Option<PathBuf>,
    load: LoadConfig,
    limits: Arc<LiveLimits>,
    /// Changes that need a restart are not in it.
    running: Mutex<Config>,
    /// The rules for gateways in force. Requests read them here, because `running` may be locked for seconds.
    gateways: RwLock<Arc<Gateways>>,
    /// Whether a reload may have put its limits in force, but not yet its rules.
    is_switching: AtomicBool,
    unused: Mutex<Unused>,
    /// The files with networks for which the configuration was rejected. It is read again when one of them changes.
    awaited_lists: Mutex<Vec<PathBuf>>,
    flag_limits: BTreeSet<String>,
}

/// Why the configuration file is not in force, or not all of it.
#[derive(Clone, Default)]
pub(super) struct Unused {
    /// Why the whole file was rejected, if it was.
    pub(super) error: Option<String>,
    /// Whether a change needs a restart.
    pub(super) restart_needed: bool,
}

/// Why the configuration is read again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// An operator asks for it, so the file is complete.
    Request,
    /// Any of the watched files has changed.
    ChangedFile,
}

impl LiveConfig {
    pub(super) fn new(config: Config, file: Option<PathBuf>, load: LoadConfig, limits: Arc<LiveLimits>) -> Self {
        limits.publish_rules(&config.gateways);
        if let Some(written) = file.as_ref().and_then(|file| file.metadata().ok()?.modified().ok()) {
            limits.note_first_file(written);
        }

        let gateways = RwLock::new(Arc::new(config.gateways.clone()));
        let flag_limits = config.flag_limits.clone();
        let running = Mutex::new(config);
        Self {
            file,
            load,
            limits,
            running,
            gateways,
            is_switching: AtomicBool::new(false),
            unused: Mutex::default(),
            awaited_lists: Mutex::default(),
            flag_limits,
        }
    }

    /// Whether the node was started with a `--limit` of that name.
    pub(super) fn has_limit_flag(&self, name: &str) -> bool {
        self.flag_limits.contains(name)
    }

    /// The configuration file, and the files that it names. A `*` in a name stands for any text.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let rules = self.gateways.read().files.clone();
        // the paths as configured, to notice new files, and the files that exist, to follow their links
        let found: Vec<PathBuf> = rules.iter().flat_map(|path| ratelimit::files(path).unwrap_or_default()).collect();
        let lists = self.gateways().list_files().into_keys().chain(self.awaited_lists.lock().clone());
        self.file.iter().cloned().chain(rules).chain(found).chain(lists).collect()
    }

    /// The rules for gateways in force.
    pub(super) fn gateways(&self) -> Arc<Gateways> {
        self.gateways.read().clone()
    }

    /// See [`crate::control::Configuration::rule_needs_limit`].
    pub(super) fn rule_needs_limit(&self, rule: &str, limit: &str) -> bool {
        let is_named = |rule: &GatewayRule| rule.limits.iter().any(|entry| entry.limit == limit);
        !self.is_switching.load(SeqCst) && self.gateways().rules.get(rule).is_some_and(is_named)
    }

    /// Whether the configuration file has changed within that `time`.
    pub(super) fn was_written_within(&self, time: Duration) -> bool {
        let age = self.file.as_ref().and_then(|file| file.metadata().ok()?.modified().ok()?.elapsed().ok());
        age.is_some_and(|age| age < time)
    }

    /// What the configuration file has that is not in force.
    pub(super) fn unused(&self) -> Unused {
        self.unused.lock().clone()
    }

    fn file_name(&self) -> String {
        self.file.as_ref().map(|file| file.display().to_string()).unwrap_or_default()
    }

    /// Deletes the callers' limits whose configured rates have changed while the node was stopped. Returns the rows for the
    /// journal.
    pub(super) fn yield_at_start(&self) -> Vec<ChangeRow> {
        // a deployment may keep the time at which a file was modified, but not this one
        let changed =
            self.file.as_ref().and_then(|file| file.metadata().ok()).map(|file| file.ctime().unsigned_abs() + 1);
        let is_new =
            |name: &str, millis| self.has_limit_flag(name) || changed.is_none_or(|seconds| seconds * 1000 > millis);

        let with_author = |row: ChangeRow| {
            let has_flag = row.limit.as_ref().is_some_and(|name| self.has_limit_flag(name));
            ChangeRow { by: if has_flag { "--limit".to_owned() } else { self.file_name() }, ..row }
        };
        self.limits.yield_at_start(is_new).into_iter().map(with_author).collect()
    }

    /// Reads the configuration, and puts its limits and its rules for gateways in force. Returns what has changed,
    /// and passes each change to `record`.
    pub(super) fn reload(
        &self,
        files: &FileReader,
        cause: Cause,
        record: impl Fn(ChangeRow),
    ) -> Result<String, String> {
        let reloaded = self.try_reload(files, cause, record);
        self.unused.lock().error = reloaded.as_ref().err().cloned();
        reloaded
    }

    fn read(&self, files: &FileReader, running: &Config) -> Result<Config, String> {
        let load = self.load.clone();
        let mut lists = ListFiles::in_force(&running.gateways);
        let (new, unusable) =
            files.read(move || Ok((load(&mut lists).map_err(|e| e.to_string()), lists.unusable())))?;

        *self.awaited_lists.lock() = unusable;
        new
    }

    fn try_reload(&self, files: &FileReader, cause: Cause, record: impl Fn(ChangeRow)) -> Result<String, String> {
        // one reload at a time, or an older configuration could replace a newer one
        let mut running = self.running.lock();
        let mut new = self.read(files, &running);
        // a program may have begun to write the file since the watcher has found it quiet
        while cause == Cause::ChangedFile && self.was_written_within(QUIET) {
            std::thread::sleep(QUIET);
            new = self.read(files, &running);
        }
        let new = new?;

        // a program that writes a file in place empties it first, and a pipe is empty when it is read again
        let emptied =
            self.file.as_ref().is_some_and(|file| std::fs::metadata(file).is_ok_and(|found| found.len() == 0));
        if emptied && new.limits.is_empty() && !running.limits.is_empty() {
            return Err("the file is empty; to remove every limit, leave a comment in it".to_owned());
        }
        self.limits.check_configuration(&new.limits)?;

        let rows = file_changes::between(&running, &new, self.limits.driver.node().records());
        let mut report = report(&running, &new);
        self.unused.lock().restart_needed = sections(&running) != sections(&new);
        self.is_switching.store(running.gateways != new.gateways, SeqCst);
        let mut deleted = Vec::new();
        if running.limits != new.limits {
            let kept;
            (deleted, kept) = self.limits.configure(new.limits.clone());
            if !kept.is_empty() {
                report += &format!("; the API's limits stay in force for {}", kept.join(", "));
            }
            report.extend(
                deleted.iter().flat_map(|row| &row.limit).map(|name| format!("; {name} follows the file again")),
            );
            running.limits = new.limits;
            self.limits.orphans.scan();
        }

        let set_by_callers = self.limits.changes();
        for mut row in rows.into_iter().chain(deleted) {
            if row.limit.as_ref().is_some_and(|name| set_by_callers.contains_key(name)) {
                let in_file = row.after.as_deref().unwrap_or("none");
                row.after = Some(format!("not in force until `limit delete`: {in_file}"));
            }
            record(ChangeRow { by: self.file_name(), ..row });
        }

        if running.gateways != new.gateways {
            self.limits.mark_secret(&new.gateways.secret_limits);
            *self.gateways.write() = Arc::new(new.gateways.clone());
            self.limits.publish_rules(&new.gateways);
            running.gateways = new.gateways;
            self.is_switching.store(false, SeqCst);
        }
        // also those of an earlier reload: the watcher may have read the file just before a caller asks for it
        report.extend(self.limits.orphans.all().iter().map(|orphans| format!("; {orphans}")));
        report.extend(new.limit_warnings.iter().map(|warning| format!("; {warning}")));
        Ok(report)
    }
}

/// The sections whose changes need a restart.
fn sections(config: &Config) -> impl PartialEq + use<> {
    let Config { node, http, resp, cluster, redis, memcached, webhooks, .. } = config.clone();
    (node, http, resp, cluster, redis, memcached, webhooks)
}

/// Describes what a reload changes, and what needs a restart.
fn report(old: &Config, new: &Config) -> String {
    let named = |config: &Config| -> Vec<String> { config.limits.iter().map(|(n, _)| n.to_owned()).collect() };
    let before = named(old);
    let after = named(new);

    let mut parts = Vec::new();
    parts.extend(list_names("added", after.iter().filter(|name| old.limits.find(name).is_none())));
    parts.extend(list_names("removed", before.iter().filter(|name| new.limits.find(name).is_none())));
    let changed = after.iter().filter(|n| {
        let old = old.limits.find(n);
        let new = new.limits.find(n);
        old.is_some() && old != new
    });
    parts.extend(list_names("changed", changed));

    let mut text = if parts.is_empty() { "no limit changed".to_owned() } else { parts.join("; ") };
    if old.gateways != new.gateways {
        text.push_str("; rules changed");
    }
    if sections(old) != sections(new) {
        text.push_str("; [node], [http], [resp], [cluster], [[webhook]], [memcached] or [redis] changed too: that takes a restart");
    }
    text
}

/// A text such as "added a, b", or `None` if there are no `names`.
fn list_names<'a>(verb: &str, names: impl Iterator<Item = &'a String>) -> Option<String> {
    let names: Vec<&str> = names.map(String::as_str).collect();
    (!names.is_empty()).then(|| format!("{verb} {}", names.join(", ")))
}
