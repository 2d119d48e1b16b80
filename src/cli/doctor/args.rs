//! The arguments of `spillgate doctor`, and the address of the node that it checks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use clap::Args;

use crate::cli::client::{ADDRESS_DEFAULT, Address};
use crate::cli::{ClientArgs, Exit};
use crate::config::{Config, HttpConfig, Overrides};

const EXAMPLES: &str = "\
Examples:
  spillgate doctor
  spillgate doctor --config /etc/spillgate/spillgate.toml    the file, and the node that runs with it
  spillgate doctor --addr http://10.0.0.3:8470 --token-file token --verbose

Exits with 0 if nothing is found, 1 if there is something to do, and 2 if the node refuses the requests.";

/// Arguments of `spillgate doctor`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct DoctorArgs {
    /// The node's configuration file, to check as well.
    #[arg(long, value_name = "FILE", env = "SPILLGATE_CONFIG")]
    pub config: Option<PathBuf>,
    /// Address of the node's HTTP API [default: that of the configuration file, else http://127.0.0.1:8470].
    #[arg(long, value_name = "URL", env = "SPILLGATE_ADDR")]
    pub addr: Option<String>,
    /// File with the bearer token, if the node requires one [default: that of the configuration file].
    #[arg(long, value_name = "FILE", env = "SPILLGATE_TOKEN_FILE")]
    pub token_file: Option<PathBuf>,
    /// Also show the checks that found nothing.
    #[arg(long, short)]
    pub verbose: bool,
    /// Print the findings as JSON.
    #[arg(long)]
    pub json: bool,
}

pub(in crate::cli) fn run(args: &DoctorArgs) -> anyhow::Result<Exit> {
    let config = args.config.as_deref().map(|path| (path, Config::check(Some(path), &Overrides::default())));
    let http = config.as_ref().and_then(|(_, config)| config.as_ref().ok()).map(|config| &config.http);
    let client = ClientArgs {
        addr: args.addr.clone().or_else(|| address(http?)).unwrap_or_else(|| ADDRESS_DEFAULT.to_owned()),
        token_file: args.token_file.clone().or_else(|| http?.token_file.clone()),
        json: args.json,
    };
    let file = config.as_ref().map(|(path, config)| (*path, config));
    // a file with mistakes does not tell the node's address
    let is_known = args.addr.is_some() || !matches!(config, Some((_, Err(_))));
    client.ask(async |client, output| super::run(is_known.then_some(client), file, args.verbose, output).await)
}

/// The address at which a node with this configuration listens, as seen from its own machine. `None` if the system
/// chooses the port.
fn address(http: &HttpConfig) -> Option<String> {
    let address = match (http.listen, &http.unix) {
        (Some(listen), _) if listen.port() != 0 => {
            let ip = match listen.ip() {
                IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
                IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
                ip => ip,
            };
            Address::Tcp { host: ip.to_string(), port: listen.port() }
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
            token_file: None,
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
