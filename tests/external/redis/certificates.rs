//! Redis with TLS as people run it: it asks for a client certificate, or has a self-signed one.

use std::sync::Arc;

use spillgate_harness::daemon::{Daemon, Setup, until};
use spillgate_harness::redis_node::{ALWAYS, LIMITS, check, mode, outcome};
use spillgate_harness::redis_server::{Redis, certificates};
use tempfile::TempDir;

async fn try_start(section: &str) -> Result<Daemon, String> {
    Daemon::try_start(&Arc::new(TempDir::new().unwrap()), Setup::single(&format!("{LIMITS}{section}"))).await
}

async fn until_it_says(daemon: &Daemon, text: &str) {
    let error = async || daemon.get("/v1/cluster").await["redis"]["last_error"].to_string();
    until(&format!("its error has {text:?}"), async || error().await.contains(text)).await;
}

/// A server with the certificate in these files. It asks for no client certificate yet.
async fn redis_with(authority: Vec<u8>, [ca, certificate, key]: &[String; 3]) -> Redis {
    let tls = ["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", ca];
    Redis::start_with(&[&tls[..], &["--tls-auth-clients", "no"]].concat(), None, Some(authority)).await
}

fn section(redis: &Redis, [ca, certificate, key]: [&str; 3]) -> String {
    redis.section(&format!("{ALWAYS}\nca_file = {ca:?}\ncert_file = {certificate:?}\nkey_file = {key:?}"))
}

#[tokio::test]
async fn a_node_shows_its_client_certificate_and_reads_a_renewed_one() {
    let (own, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let ((authority, files), (_, foreign)) = (certificates(own.path()), certificates(other.path()));
    let redis = redis_with(authority, &files).await;
    redis.ask::<()>(&["CONFIG", "SET", "tls-auth-clients", "yes"]).await;
    let without = try_start(&redis.section(&format!("{ALWAYS}\nca_file = {:?}", files[0]))).await.unwrap();
    until_it_says(&without, "cert_file and key_file").await;

    let daemon = try_start(&section(&redis, [&files[0], &foreign[1], &foreign[2]])).await.unwrap();
    until_it_says(&daemon, "cert_file and key_file").await;
    for index in [1, 2] {
        std::fs::copy(&files[index], &foreign[index]).unwrap();
    }
    until("Redis decides", async || mode(&daemon).await == "redis").await;
    assert_eq!(check(&daemon, "api", "k", 30).await["remaining"], 70);
    assert_eq!(outcome(&daemon, "allowed").await, 1);
}

#[tokio::test]
async fn files_that_are_no_client_certificate_are_named_at_the_start() {
    let (own, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let ((authority, files), (_, foreign)) = (certificates(own.path()), certificates(other.path()));
    let (redis, [ca, certificate, key]) = (redis_with(authority, &files).await, &files);
    let whole = section(&redis, [ca, certificate, key]);
    for (section, error) in [
        (section(&redis, [ca, key, key]), "redis-key.pem holds no PEM certificate"),
        (section(&redis, [ca, certificate, certificate]), "redis-cert.pem holds no PEM private key"),
        (section(&redis, [ca, certificate, &foreign[2]]), "redis-key.pem holds no key for the certificate"),
        (whole.replace("key_file", "# key_file"), "cert_file needs key_file too"),
        (whole.replace("rediss:", "redis:"), "url must begin with rediss"),
    ] {
        let log = try_start(&section).await.err().unwrap_or_default();
        assert!(log.contains(error), "{error:?} is not in {log}");
    }
}

#[tokio::test]
async fn a_self_signed_certificate_is_trusted_or_explained() {
    for is_ca in [rcgen::IsCa::ExplicitNoCa, rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained)] {
        let (directory, key) = (TempDir::new().unwrap(), rcgen::KeyPair::generate().unwrap());
        let mut params = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = is_ca;
        let pem = params.self_signed(&key).unwrap().pem();
        let file = directory.path().join("redis.pem").display().to_string();
        std::fs::write(&file, format!("{pem}{}", key.serialize_pem())).unwrap();
        let tls = ["--tls-cert-file", &file, "--tls-key-file", &file, "--tls-auth-clients", "no"];
        let redis = Redis::start_unasked(&tls).await;
        let daemon = try_start(&redis.section(&format!("{ALWAYS}\nca_file = {file:?}"))).await.unwrap();
        if params.is_ca == rcgen::IsCa::ExplicitNoCa {
            until("Redis decides", async || mode(&daemon).await == "redis").await;
        } else {
            until_it_says(&daemon, "basicConstraints=CA:FALSE").await;
        }
    }
}
