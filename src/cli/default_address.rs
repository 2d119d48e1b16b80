//! Warns when a change has gone to the default address, although the clients' variables name another node.

use super::client::{ADDRESS_DEFAULT, Address, PORT_DEFAULT, clients_variable};

/// The warning of a command that was given no address, and whose change has gone to the default one.
pub(super) fn change_warning() -> Option<String> {
    let (name, _) = clients_variable().filter(|(_, urls)| !names_default(urls))?;
    Some(format!(
        "this went to the node at the default address, {ADDRESS_DEFAULT}, because the commands ignore {name}; to reach \
         another node, set SPILLGATE_ADDR, or use --addr"
    ))
}

/// Whether one of the clients' `urls` is the default address.
fn names_default(urls: &str) -> bool {
    let mut without_tokens = urls.split(',').filter_map(|url| url.trim().rsplit('@').next());
    without_tokens.any(|url| {
        matches!(url.parse(), Ok(Address::Tcp { host, port: PORT_DEFAULT }) if host == "127.0.0.1" || host == "localhost")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_address_is_recognized_among_the_urls_of_the_clients() {
        for urls in ["http://127.0.0.1:8470", "http://localhost:8470/", "http://b:8470, http://:token@127.0.0.1:8470"] {
            assert!(names_default(urls), "{urls}");
        }
        for urls in ["http://127.0.0.1:9000", "http://b:8470,http://c:8470", "unix:/run/s.sock", "no url"] {
            assert!(!names_default(urls), "{urls}");
        }
    }
}
