//! Decides where a node keeps its data: `data_dir`, `memory_only`, or the default directory.

use std::env;
use std::path::{self, Path, PathBuf};

use ring::digest::{SHA256, digest};

use super::HttpConfig;
use super::overrides::{MEMORY_ONLY_FLAG, Overrides};
use super::section::Section;
use spillgate_toml::Place;

/// Where a node keeps what must survive a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Storage {
    /// In the directory that `data_dir` names.
    Named(PathBuf),
    /// In the folder of this name in the state directory.
    Default(String),
    /// Nowhere.
    MemoryOnly,
}

impl Storage {
    /// The data directory. `None` if there is none, or if this process has no state directory.
    #[must_use]
    pub fn directory(&self) -> Option<PathBuf> {
        match self {
            Self::Named(path) => Some(path.clone()),
            Self::Default(folder) => Some(state_directory()?.join(folder)),
            Self::MemoryOnly => None,
        }
    }

    /// If the data directory has no files, a sentence that says so. A command in a shell may look elsewhere than a service.
    #[must_use]
    pub fn note_if_empty(&self) -> Option<String> {
        let directory = self.directory().filter(|directory| !has_data_files(directory))?;
        let hint = match self {
            Self::Default(_) => " For a systemd service's data, set STATE_DIRECTORY=/var/lib/spillgate.",
            _ => "",
        };
        Some(format!("No data was found in {}.{hint}", directory.display()))
    }
}

/// A directory that can't be read may have files.
fn has_data_files(directory: &Path) -> bool {
    match directory.read_dir() {
        Ok(mut files) => {
            files.any(|file| !file.is_ok_and(|file| file.path().extension().is_some_and(|end| end == "lock")))
        }
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

/// The first directory that systemd has made for the service, or else the user's own, as the XDG specification has it.
fn state_directory() -> Option<PathBuf> {
    let absolute = |path: PathBuf| path.is_absolute().then_some(path);
    let of_service = || absolute(env::split_paths(&env::var_os("STATE_DIRECTORY")?).next()?);
    let of_user = || absolute(env::var_os("XDG_STATE_HOME")?.into());
    let in_home = || Some(absolute(env::home_dir()?)?.join(".local/state"));

    of_service().or_else(|| Some(of_user().or_else(in_home)?.join("spillgate")))
}

/// Reads the two settings from `[node]`. The default depends on where the node listens.
pub(super) fn read_storage(section: &Section<'_>, overrides: &Overrides, http: &HttpConfig) -> Storage {
    let data_dir = section.path("data_dir");
    let memory_only = section.flag("memory_only").filter(|flag| flag.value);
    if let (Some(_), Some(flag)) = (&data_dir, &memory_only) {
        section.report(flag.place, "memory_only contradicts data_dir: remove one of them");
    }
    if overrides.data_dir.is_some() && overrides.memory_only {
        let text = "memory_only contradicts --data-dir (SPILLGATE_DATA_DIR): remove one of them";
        section.report(Place::Flag(MEMORY_ONLY_FLAG), text);
    }

    match (&overrides.data_dir, data_dir) {
        (Some(path), _) => Storage::Named(path.clone()),
        _ if overrides.memory_only || memory_only.is_some() => Storage::MemoryOnly,
        (None, Some(path)) => Storage::Named(path.value),
        (None, None) => default_folder(http).map_or(Storage::MemoryOnly, Storage::Default),
    }
}

/// The name of the default folder. It has neither the host name nor the interface, because those change while the data
/// stays the node's. With port 0, a later start could not find the folder again.
fn default_folder(http: &HttpConfig) -> Option<String> {
    match http.listen {
        Some(address) => (address.port() != 0).then(|| address.port().to_string()),
        None => http.unix.as_deref().map(folder_of_socket),
    }
}

fn folder_of_socket(socket: &Path) -> String {
    let whole = path::absolute(socket).unwrap_or_else(|_| socket.to_owned());
    let hash = digest(&SHA256, whole.as_os_str().as_encoded_bytes());
    format!("socket-{}", hex::encode(&hash.as_ref()[..8]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(listen: Option<&str>, unix: Option<&str>) -> Option<String> {
        let listen = listen.map(|address| address.parse().unwrap());
        default_folder(&HttpConfig { listen, unix: unix.map(PathBuf::from), ..HttpConfig::default() })
    }

    #[test]
    fn the_default_folder_is_named_by_the_port_or_the_socket_alone() {
        assert_eq!(folder(Some("127.0.0.1:8470"), None).unwrap(), "8470");
        assert_eq!(folder(Some("[::]:8470"), Some("/run/a.sock")).unwrap(), "8470");
        assert_eq!(folder(Some("127.0.0.1:0"), Some("/run/a.sock")), None);

        // stored data is found by this name, so it must never change
        assert_eq!(folder(None, Some("/run/a.sock")).unwrap(), "socket-93d3f03ac91aaf91");
        assert_ne!(folder(None, Some("/run/b/a.sock")), folder(None, Some("/run/a.sock")));
        assert_eq!(folder(None, Some("./a.sock")), folder(None, Some("a.sock")));
    }
}
