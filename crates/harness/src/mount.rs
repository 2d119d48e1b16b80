//! Certificates and tokens for the API, in a directory that changes as a Secret does in Kubernetes.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

/// The lines of `[http]` for the three kinds of tokens in a [`Mount`].
pub const TOKENS: &str =
    "token_file = 'mount/app.token'\nadmin_token_file = 'mount/admin.token'\nread_token_file = 'mount/read.token'\n";
/// `[http.tls]` with the files of a [`Mount`].
pub const TLS: &str = "[http.tls]\ncert = 'mount/api.pem'\nkey = 'mount/api.key'\nclient_ca = 'mount/ca.pem'\n";

/// The directory `mount`. Its files are links into a directory behind the link `..data`.
pub struct Mount {
    directory: PathBuf,
    versions: usize,
}

impl Mount {
    /// Has the tokens `app`, `admin` and `read`, and [`certificates`].
    pub fn new(parent: &Path) -> Self {
        let mut mount = Self { directory: parent.join("mount"), versions: 0 };
        let tokens = ["app", "admin", "read"].map(|kind| (format!("{kind}.token"), format!("{kind}\n")));
        mount.change(tokens.into_iter().chain(certificates()));
        mount
    }

    pub fn path(&self, name: &str) -> String {
        self.directory.join(name).to_str().unwrap().to_owned()
    }

    pub fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap()
    }

    /// Replaces these files, all in one step.
    pub fn change(&mut self, files: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) {
        self.versions += 1;
        let version = format!("..{}", self.versions);
        let data = self.directory.join("..data");
        let new = self.directory.join(&version);
        fs::create_dir_all(&new).unwrap();
        for old in fs::read_dir(&data).into_iter().flatten().map(Result::unwrap) {
            fs::copy(old.path(), new.join(old.file_name())).unwrap();
        }
        for (name, text) in files {
            let name = name.as_ref();
            fs::write(new.join(name), text.as_ref()).unwrap();
            if !self.directory.join(name).is_symlink() {
                symlink(format!("..data/{name}"), self.directory.join(name)).unwrap();
            }
        }
        symlink(version, self.directory.join("..data_tmp")).unwrap();
        fs::rename(self.directory.join("..data_tmp"), data).unwrap();
    }
}

/// The files of a new authority: `ca.pem`, `api.pem` and `api.key` for 127.0.0.1, and `client.pem` and `client.key`.
pub fn certificates() -> Vec<(String, String)> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "an authority");
    let key = KeyPair::generate().unwrap();
    let mut files = vec![("ca.pem".to_owned(), params.self_signed(&key).unwrap().pem())];
    let issuer = Issuer::new(params, key);
    for (file, name) in [("api", "127.0.0.1"), ("client", "shop")] {
        let key = KeyPair::generate().unwrap();
        let cert = CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
        files.extend([(format!("{file}.pem"), cert.pem()), (format!("{file}.key"), key.serialize_pem())]);
    }
    files
}
