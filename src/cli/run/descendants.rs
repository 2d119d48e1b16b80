//! Finds the processes that descend from this one. Only Linux supports that.

use std::collections::HashMap;
use std::io;

use rustix::process::{Pid, getpid};

/// A process, which may have ended but is not reaped yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Process {
    pub id: Pid,
    pub group: Option<Pid>,
    parent: Pid,
}

/// Makes this process the parent of its descendants' orphans. So none gets away by `setsid` or by forking twice.
pub(super) fn adopt_orphans() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(getpid()))?;
    Ok(())
}

/// The descendants of this process, except those in `except` and their own descendants. Parents come first.
pub(super) fn descendants(except: &[Pid]) -> Vec<Process> {
    let mut children = HashMap::<Pid, Vec<Process>>::new();
    for process in all().into_iter().filter(|process| !except.contains(&process.id)) {
        children.entry(process.parent).or_default().push(process);
    }
    let mut found = children.remove(&getpid()).unwrap_or_default();
    let mut visited = 0;
    while let Some(parent) = found.get(visited).map(|process| process.id) {
        found.extend(children.remove(&parent).unwrap_or_default());
        visited += 1;
    }
    found
}

#[cfg(target_os = "linux")]
fn all() -> Vec<Process> {
    // the /proc of another namespace has other ids
    if !procfs::process::Process::myself().is_ok_and(|own| own.pid == getpid().as_raw_pid()) {
        return Vec::new();
    }
    let pid = |raw: i32| Pid::from_raw(raw.max(0));
    let stats = procfs::process::all_processes().into_iter().flatten().filter_map(|process| process.ok()?.stat().ok());
    stats
        .filter_map(|stat| Some(Process { id: pid(stat.pid)?, group: pid(stat.pgrp), parent: pid(stat.ppid)? }))
        .collect()
}

#[cfg(not(target_os = "linux"))]
fn all() -> Vec<Process> {
    Vec::new()
}
