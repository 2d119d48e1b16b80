//! The arguments of `spillgate doctor`, and the address of the node that it checks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use clap::Args;
use spillgate_config::{Config, HttpConfig};

use crate::cli::client::Address;
use crate::cli::{ClientArgs, CredentialArgs, Exit, ServeArgs};

const EXAMPLES: &str = "\
Examples:
  spillgate doctor
  spillgate doctor --config /etc/spillgate/spillgate.toml    the file, and the node that runs with it
  spillgate doctor --addr http://10.0.0.3:8470 --token-file token --verbose

Exits with 0 if nothing is found, 1 if there is something to do, and 2 if the node rejects the requests.";

/// Arguments of `spillgate doctor`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct DoctorArgs {
    /// The node's configuration file, to check as well. Its token files are used if no other is named.
    #[arg(long, value_name = "FILE", env = "SPILLGATE_CONFIG")]
    pub config: Option<PathBuf>,
    /// Address of the node's HTTP API [default: that of the configuration file, else as for other commands].
    #[arg(long, value_name = "URL", env = "SPILLGATE_ADDR")]
    pub addr: Option<String>,
    /// The token and the certificates.
    #[command(flatten)]
    pub credentials: CredentialArgs,
    /// Also show the checks that found nothing.
    #[arg(long, short)]
    pub verbose: bool,
    /// Print the findings as JSON.
    #[arg(long)]
    pub json: bool,
}

pub(in crate::cli) fn run(args: &DoctorArgs) -> anyhow::Result<Exit> {
    // in a node's own container, variables complete the file
    let node = ServeArgs::from_variables().filter(|node| node.config == args.config);
    let overrides = node.map(|node| node.overrides()).unwrap_or_default();
    let config = args.config.as_deref().map(|path| (path, Config::check(Some(path), &overrides)));
    let http = config.as_ref().and_then(|(_, config)| config.as_ref().ok()).map(|config| &config.http);
    // with an administrator's token, the application's may not read
    let of_file = || http?.read_token_file.clone().or_else(|| Some(http?.token_files().next()?.1.to_owned()));
    let token_file = args.credentials.token_file().or_else(of_file);
    let client = ClientArgs {
        addr: args.addr.clone().or_else(|| address(http?)),
        credentials: CredentialArgs { token_file, ..args.credentials.clone() },
        json: args.json,
    };
    let file = config.as_ref().map(|(path, config)| (*path, config));
    // a file with errors does not tell the node's address
    let is_known = args.addr.is_some() || !matches!(config, Some((_, Err(_))));
    client.ask(async |client, output| super::run(is_known.then_some(client), file, args.verbose, output).await)
}

/// The address at which a node with this configuration listens, as seen from its own machine. `None` if the system
/// chooses the port.
fn address(http: &HttpConfig) -> Option<String> {
    let address = match (http.listen, &http.unix) {
        // the Unix socket needs no authority, and no name that the certificate has
        (Some(listen), unix) if listen.port() != 0 && (http.tls.is_none() || unix.is_none()) => {
            let ip = match listen.ip() {
                IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
                IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
                ip => ip,
            };
            let host = ip.to_string();
            let port = listen.port();
            if http.tls.is_some() { Address::Tls { host, port } } else { Address::Tcp { host, port } }
        }
        (_, Some(unix)) => Address::Unix(unix.clone()),
        _ => return None,
    };
    Some(address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_comes_from_the_configuration() {
        let http = |listen: Option<&str>, unix: Option<&str>| HttpConfig {
            listen: listen.map(|address| address.parse().unwrap()),
            unix: unix.map(PathBuf::from),
            ..HttpConfig::default()
        };
        for (listen, unix, expected) in [
            (Some("0.0.0.0:9000"), None, Some("http://127.0.0.1:9000")),
            (Some("[::]:9000"), None, Some("http://[::1]:9000")),
            (Some("10.0.0.3:9000"), Some("/run/api.sock"), Some("http://10.0.0.3:9000")),
            (Some("127.0.0.1:0"), Some("/run/api.sock"), Some("unix:/run/api.sock")),
            (Some("127.0.0.1:0"), None, None),
        ] {
            assert_eq!(address(&http(listen, unix)).as_deref(), expected);
        }
    }
}
