//! A stand-in for systemd: runs one node, keeps the descriptors that it stores, and passes them to its next process.

use std::fs::{self, File};
use std::io::IoSliceMut;
use std::mem::{ManuallyDrop, MaybeUninit};
use std::net::SocketAddr;
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::Stdio;

use rustix::io::{dup2, fcntl_dupfd_cloexec};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use spillgate_harness::daemon::{DEADLINE, Daemon, program, until};
use spillgate_harness::ports::free_port;
use spillgate_harness::signals;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::LIMITS;

/// `FileDescriptorStoreMax` comes from the shipped unit.
const UNIT: &str = include_str!("../../../config/deploy/systemd/spillgate.service");
/// The first descriptor that systemd passes.
const FIRST_PASSED: i32 = 3;

pub struct Service {
    pub http: SocketAddr,
    pub resp: SocketAddr,
    pub unix: PathBuf,
    /// The section `[cluster]`.
    cluster: String,
    directory: TempDir,
    notify: UnixDatagram,
    /// The store: each descriptor with its name.
    stored: Vec<(String, OwnedFd)>,
    is_ready: bool,
    child: Option<Child>,
}

pub fn free_address() -> SocketAddr {
    ([127, 0, 0, 1], free_port()).into()
}

impl Service {
    /// A single node that listens on all three kinds of sockets. It is not started yet.
    pub fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let notify = UnixDatagram::bind(directory.path().join("notify")).unwrap();
        Self {
            http: free_address(),
            resp: free_address(),
            unix: directory.path().join("api.sock"),
            cluster: String::new(),
            directory,
            notify,
            stored: Vec::new(),
            is_ready: false,
            child: None,
        }
    }

    /// Like [`Self::new`], in the cluster of `seed`.
    pub fn beside(seed: &Daemon) -> Self {
        let cluster = format!(
            "[cluster]\nname = 'test'\nlisten = '{}'\nseeds = ['{}']\nsecret_file = {:?}",
            free_address(),
            seed.cluster.unwrap(),
            seed.setup.secret.as_ref().unwrap(),
        );
        Self { cluster, ..Self::new() }
    }

    /// Starts a process with these further `arguments`, and does not wait for it.
    pub fn spawn(&mut self, arguments: &[&str]) {
        let Self { http, resp, unix, cluster, .. } = &self;
        let config = self.directory.path().join("node.toml");
        let text = format!(
            "[node]\nid = 'service'\ndata_dir = 'data'\n[http]\nlisten = '{http}'\nunix = {unix:?}\n\
             [resp]\nlisten = '{resp}'\n{cluster}\n{LIMITS}"
        );
        fs::write(&config, text).unwrap();

        let log = File::options().create(true).append(true).open(self.directory.path().join("log")).unwrap();
        let names: Vec<_> = self.stored.iter().map(|(name, _)| name.as_str()).collect();
        let mut command = Command::new("sh");
        command.args(["-c", r#"LISTEN_PID=$$ exec "$@""#, "-", program(), "serve", "--config"]).arg(config);
        command.args(arguments).stdin(Stdio::null()).stderr(log).kill_on_drop(true);
        command.env("NOTIFY_SOCKET", self.directory.path().join("notify"));
        if !names.is_empty() {
            command.env("LISTEN_FDS", names.len().to_string()).env("LISTEN_FDNAMES", names.join(":"));
        }

        // above the numbers that they get in the child
        let copies: Vec<_> = self.stored.iter().map(|(_, socket)| fcntl_dupfd_cloexec(socket, 100).unwrap()).collect();
        let pass = move || {
            for (number, socket) in (FIRST_PASSED..).zip(&copies) {
                // SAFETY: the value only names the target of `dup2`, and is never closed
                dup2(socket, &mut ManuallyDrop::new(unsafe { OwnedFd::from_raw_fd(number) }))?;
            }
            Ok(())
        };
        // SAFETY: the function only makes system calls
        unsafe { command.pre_exec(pass) };
        self.is_ready = false;
        self.child = Some(command.spawn().unwrap());
    }

    /// Starts a process, and waits until it reports that it is ready.
    pub async fn start(&mut self) {
        self.spawn(&[]);
        until("the node is ready", async || {
            assert!(self.child.as_mut().unwrap().try_wait().unwrap().is_none(), "{}", self.log());
            self.read_messages();
            self.is_ready
        })
        .await;
    }

    /// Sends `signal`, and returns the exit code. The store stays, as during `systemctl restart`.
    pub async fn end_by(&mut self, signal: &str) -> Option<i32> {
        signals::send(self.child.as_ref().unwrap().id().unwrap(), signal);
        self.ended().await
    }

    pub async fn stop(&mut self) {
        assert_eq!(self.end_by("TERM").await, Some(0), "{}", self.log());
    }

    /// Waits until the process ends, and returns its exit code.
    pub async fn ended(&mut self) -> Option<i32> {
        let status = timeout(DEADLINE, self.child.take().unwrap().wait()).await.expect("it ends").unwrap();
        self.read_messages();
        status.code()
    }

    /// Closes the stored descriptors, as at the end of `systemctl stop`.
    pub fn release(&mut self) {
        self.stored.clear();
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap()
    }

    /// Handles the messages that the node has sent so far.
    pub fn read_messages(&mut self) {
        let store_max = UNIT.lines().find_map(|line| line.strip_prefix("FileDescriptorStoreMax=")?.parse().ok());
        while let Some((text, descriptors)) = self.receive() {
            let has = |wanted| text.lines().any(|line| line == wanted);
            let name = text.lines().find_map(|line| line.strip_prefix("FDNAME=")).unwrap_or("stored");

            self.is_ready |= has("READY=1");
            if has("FDSTOREREMOVE=1") {
                self.stored.retain(|(stored, _)| stored != name);
            } else if has("FDSTORE=1") {
                self.stored.extend(descriptors.into_iter().map(|descriptor| (name.to_owned(), descriptor)));
                self.stored.truncate(store_max.unwrap_or(0));
            }
        }
    }

    fn receive(&self) -> Option<(String, Vec<OwnedFd>)> {
        let mut bytes = [0; 4096];
        let mut space = [MaybeUninit::uninit(); 256];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
        let message = recvmsg(&self.notify, &mut [IoSliceMut::new(&mut bytes)], &mut control, flags).ok()?;

        let mut descriptors = Vec::new();
        for part in control.drain() {
            if let RecvAncillaryMessage::ScmRights(rights) = part {
                descriptors.extend(rights);
            }
        }
        Some((String::from_utf8_lossy(&bytes[..message.bytes]).into_owned(), descriptors))
    }
}
