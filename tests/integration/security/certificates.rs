//! Clusters with certificates of their own authority. Nodes load renewed certificates while they run, reject bad ones,
//! and log why two nodes can't connect.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, date_time_ymd,
};
use serde_json::json;
use spillgate_harness::command::run;
use spillgate_harness::daemon::{Daemon, Setup, meet, until};
use spillgate_harness::metrics::sample;
use spillgate_harness::world::World;
use tempfile::TempDir;

const LIMIT: &str = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 100\n";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Seconds after which the first certificates of the tests have expired.
const TWO_DAYS: i64 = 2 * 24 * 3600;

/// An authority, and a directory for each node with `ca.pem`, `cert.pem` and `key.pem`.
struct Authority {
    directory: TempDir,
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "an authority");
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self { directory: TempDir::new().unwrap(), issuer: Issuer::new(params, key), pem }
    }

    fn path(&self, node: &str) -> PathBuf {
        self.directory.path().join(node)
    }

    /// Writes a certificate that was issued 30 days ago and is valid for `days` more days, less an hour.
    fn issue(&self, node: &str, days: u32) {
        self.issue_into(&self.path(node), node, days);
    }

    fn issue_into(&self, directory: &Path, node: &str, days: u32) {
        let mut params = CertificateParams::new(vec!["spillgate".to_owned(), node.to_owned()]).unwrap();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let today = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        params.not_before = date_time_ymd(1970, 1, 1) + today - 30 * DAY;
        params.not_after = params.not_before + (30 + days) * DAY - DAY / 24;
        let key = KeyPair::generate().unwrap();
        std::fs::create_dir_all(directory).unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap().pem();
        for (name, text) in [("ca.pem", &self.pem), ("cert.pem", &cert), ("key.pem", &key.serialize_pem())] {
            // replaces each file in one step, as anything that renews certificates should
            std::fs::write(directory.join("next"), text).unwrap();
            std::fs::rename(directory.join("next"), directory.join(name)).unwrap();
        }
    }

    /// A node with the certificate in `directory`.
    fn setup(&self, node: &str, directory: &Path, port: u16, seeds: &[&Daemon]) -> Setup {
        let seeds: Vec<String> = seeds.iter().map(|daemon| daemon.cluster.unwrap().to_string()).collect();
        let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(|name| directory.join(name));
        let cluster = format!(
            "[cluster]\nlisten = \"127.0.0.1:{port}\"\nseeds = {seeds:?}\njoin_timeout = \"1s\"\n\
             [cluster.tls]\nca = {ca:?}\ncert = {cert:?}\nkey = {key:?}\n"
        );
        Setup { name: node.to_owned(), ..Setup::single(&format!("{cluster}{LIMIT}")) }
    }
}

/// How often the daemon has loaded a renewed certificate.
fn renewals_of(daemon: &Daemon) -> usize {
    daemon.logged("\"message\":\"the certificate was renewed\"")
}

struct Pair {
    authority: Authority,
    world: World,
    daemons: Vec<Daemon>,
}

impl Pair {
    /// Two connected nodes whose certificates are valid for one more day.
    async fn start() -> Self {
        let (authority, world, directory) = (Authority::new(), World::new(), Arc::new(TempDir::new().unwrap()));
        let mut daemons: Vec<Daemon> = Vec::new();
        for node in ["a", "b"] {
            authority.issue(node, 1);
            let seeds: Vec<&Daemon> = daemons.iter().collect();
            let setup = authority.setup(node, &authority.path(node), 0, &seeds);
            daemons.push(Daemon::start(&directory, world.of(setup)).await);
        }
        meet(&daemons).await;
        Self { authority, world, daemons }
    }

    /// Restarts b when the first certificates have expired. The nodes can connect only with the new ones.
    async fn meet_later(mut self) {
        let lost: usize = self.daemons.iter().map(|d| d.logged("peer is dead") + d.logged("peer is gone")).sum();
        assert_eq!(lost, 0, "{}", self.daemons[0].log());
        self.world.set_clock(TWO_DAYS);
        let b = self.daemons.pop().unwrap();
        self.authority.issue("b", 90);
        self.daemons.push(b.restart().await);
        meet(&self.daemons).await;
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn the_doctor_reports_a_certificate_that_expires_soon() {
    let pair = Pair::start().await;
    let outcome = run(&["doctor", "--addr", &pair.daemons[0].http.to_string()]).await;
    assert!(
        outcome.code == 1 && outcome.out.contains("certificate: the node's certificate expires in "),
        "{outcome:?}"
    );
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_certificate_whose_files_were_replaced_is_loaded_and_no_peer_is_lost() {
    let pair = Pair::start().await;
    let expiry = "spillgate_certificate_expiry_timestamp_seconds";
    let before = sample(&pair.daemons[0], expiry).await;
    pair.authority.issue("a", 90);
    until("it is noticed", async || renewals_of(&pair.daemons[0]) == 1).await;
    let after = sample(&pair.daemons[0], expiry).await;
    assert!(after - before > 88.0 * DAY.as_secs_f64());
    let due = sample(&pair.daemons[0], "spillgate_certificate_renewal_due_timestamp_seconds").await;
    assert_eq!(after - due, 7.0 * DAY.as_secs_f64());
    pair.meet_later().await;
}

/// The files are links into a directory that is itself a link, and only the link to the directory is replaced.
#[tokio::test]
async fn a_certificate_that_is_swapped_as_kubernetes_does_is_loaded() {
    let (authority, directory) = (Authority::new(), Arc::new(TempDir::new().unwrap()));
    let mount = authority.path("mount");
    let swap = |version: &str, days: u32| {
        authority.issue_into(&mount.join(version), "a", days);
        symlink(version, mount.join("..data_tmp")).unwrap();
        std::fs::rename(mount.join("..data_tmp"), mount.join("..data")).unwrap();
    };
    swap("..1", 1);
    for name in ["ca.pem", "cert.pem", "key.pem"] {
        symlink(Path::new("..data").join(name), mount.join(name)).unwrap();
    }
    let daemon = Daemon::start(&directory, authority.setup("a", &mount, 0, &[])).await;
    for renewals in 1..3 {
        swap(&format!("..{}", renewals + 1), 90 + renewals);
        until("it is noticed", async || renewals_of(&daemon) == renewals as usize).await;
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_certificate_is_renewed_on_request_and_a_bad_one_keeps_the_old() {
    let pair = Pair::start().await;
    let (a, files) = (&pair.daemons[0], pair.authority.path("a"));
    let reload = async || a.post("/v1/reload", json!({})).await.unwrap()["changes"].as_str().unwrap().to_owned();
    assert_eq!(reload().await, "no limit changed");
    let good = std::fs::read(files.join("cert.pem")).unwrap();
    pair.authority.issue("a", 0);
    let told = reload().await;
    assert!(told.contains("the old one stays") && told.contains("cert.pem: the certificate expired on"), "{told}");
    until("it is logged", async || a.logged("can't be used, the old one stays") > 0).await;
    // as if the files were replaced one after another
    std::fs::write(files.join("cert.pem"), good).unwrap();
    let told = reload().await;
    assert!(told.contains("key.pem: it is no key for the certificate in"), "{told}");
    pair.authority.issue("a", 90);
    // the daemon may have noticed the change before the request
    reload().await;
    until("it is logged", async || renewals_of(a) > 0).await;
    pair.meet_later().await;
}

#[tokio::test]
async fn a_certificate_that_expires_within_a_week_is_warned_about_at_the_start() {
    let (authority, directory) = (Authority::new(), Arc::new(TempDir::new().unwrap()));
    for (node, days, complaints) in [("a", 8, 0), ("b", 6, 1)] {
        authority.issue(node, days);
        let daemon = Daemon::start(&directory, authority.setup(node, &authority.path(node), 0, &[])).await;
        until("it is ready", async || daemon.ready().await).await;
        until("it is logged", async || daemon.logged("certificate expires soon") >= complaints).await;
        assert_eq!(daemon.logged("certificate expires soon"), complaints, "{}", daemon.log());
    }
}

#[tokio::test]
async fn a_certificate_that_no_peer_would_accept_is_rejected_at_the_start() {
    let (authority, directory) = (Authority::new(), Arc::new(TempDir::new().unwrap()));
    authority.issue("a", 0);
    let rejected = Daemon::try_start(&directory, authority.setup("a", &authority.path("a"), 0, &[])).await;
    let log = rejected.err().expect("it does not start");
    assert!(log.contains("cert.pem: the certificate expired on"), "{log}");
}

/// The certificate expires while the node runs, so the check at the start does not find the error.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn an_expired_certificate_is_named_where_it_keeps_a_node_out() {
    let (authority, directory) = (Authority::new(), Arc::new(TempDir::new().unwrap()));
    let world = World::new();
    authority.issue("a", 1);
    authority.issue("b", 90);
    let a = Daemon::start(&directory, world.of(authority.setup("a", &authority.path("a"), 0, &[]))).await;
    world.set_clock(TWO_DAYS);
    let b = Daemon::start(&directory, world.of(authority.setup("b", &authority.path("b"), 0, &[&a]))).await;
    until("b is told why", async || b.logged("does not accept its certificate: invalid peer certificate") > 0).await;
    until("a is told why", async || a.logged("does not accept this node's certificate: it has expired") > 0).await;
    until("b is held", async || b.logged("the seeds that may have it refuse it") > 0).await;
    for daemon in [&a, &b] {
        until("it is logged", async || daemon.logged("certificate is at fault") > 0).await;
        assert!(daemon.logged("certificate is at fault") > 0 && daemon.logged("secret") == 0, "{}", daemon.log());
    }
}
