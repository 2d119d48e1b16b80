//! Finds environment variables that begin with `SPILLGATE_` and that nothing reads.

use clap::CommandFactory as _;
use spillgate_toml::{nearest, shorten};

use super::Cli;
use crate::telemetry::logs::{FILTER_VARIABLE, FORMAT_VARIABLE};

const PREFIX: &str = "SPILLGATE_";
/// What follows the prefix in the variables of the clients, their test helpers, the hosted gateways and the file for Docker Compose.
const OF_OTHERS: [&str; 10] =
    ["URL", "URLS", "TOKEN", "TIMEOUT", "UNAVAILABLE", "KEY_HEADER", "IMAGE", "TEST_URL", "TEST_TOKEN", "TEST_PROGRAM"];

/// A warning for each such variable of this process. None has the value, which may be a secret.
pub(super) fn warnings() -> Vec<String> {
    let all = std::env::vars_os().map(|(name, value)| (name.to_string_lossy().into(), value.to_string_lossy().into()));
    warnings_of(all)
}

fn warnings_of(variables: impl Iterator<Item = (String, String)>) -> Vec<String> {
    let is_ours = |(name, value): &(String, String)| {
        name.to_ascii_uppercase().starts_with(PREFIX) && !is_of_kubernetes(name, value)
    };
    let names = Vec::from_iter(variables.filter(is_ours).map(|(name, _)| name));
    if names.is_empty() {
        return Vec::new();
    }

    let mut known = of_command(&Cli::command());
    known.extend([FILTER_VARIABLE, FORMAT_VARIABLE].map(str::to_owned));
    known.extend(OF_OTHERS.map(|rest| format!("{PREFIX}{rest}")));

    let warning = |name: &String| {
        format!("the variable {} is unknown, and has no effect{}", shorten(name), suggestion(name, &known))
    };
    names.iter().filter(|name| !known.contains(name)).map(warning).collect()
}

/// The variables of the flags of `command` and of its subcommands.
fn of_command(command: &clap::Command) -> Vec<String> {
    let own = command.get_arguments().filter_map(|arg| Some(arg.get_env()?.to_str()?.to_owned()));
    own.chain(command.get_subcommands().flat_map(of_command)).collect()
}

/// Whether Kubernetes sets this variable for a Service whose name begins with `spillgate`.
fn is_of_kubernetes(name: &str, value: &str) -> bool {
    let words = Vec::from_iter(name.split('_'));
    let is_link = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));

    words.ends_with(&["SERVICE", "HOST"])
        || words.windows(2).any(|pair| pair == ["SERVICE", "PORT"])
        || words.ends_with(&["PORT"]) && is_link
        || words.windows(3).any(|three| matches!(three, ["PORT", _, "TCP" | "UDP" | "SCTP"]))
}

/// Compares the names without their prefix, which would make all of them similar.
fn suggestion(name: &str, known: &[String]) -> String {
    let rests = Vec::from_iter(known.iter().filter_map(|known| known.strip_prefix(PREFIX)).map(str::to_lowercase));
    let near = nearest(&name[PREFIX.len()..], rests.iter().map(String::as_str));
    near.map(|rest| format!("; did you mean {PREFIX}{}?", rest.to_uppercase())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings_for(variable: &str) -> Vec<String> {
        let (name, value) = variable.split_once('=').unwrap_or((variable, "1"));
        warnings_of([(name.to_owned(), value.to_owned())].into_iter())
    }

    #[test]
    fn an_unknown_variable_is_named_with_a_similar_one() {
        for (name, hint) in [
            ("SPILLGATE_DATADIR", "; did you mean SPILLGATE_DATA_DIR?"),
            ("SPILLGATE_SEEDS", "; did you mean SPILLGATE_SEED?"),
            ("SPILLGATE_ADR", "; did you mean SPILLGATE_ADDR?"),
            ("spillgate_config", "; did you mean SPILLGATE_CONFIG?"),
            ("SPILLGATE_PORT", ""),
            ("SPILLGATE_HTTP_PORT", ""),
            ("SPILLGATE_", ""),
        ] {
            assert_eq!(warnings_for(name), [format!("the variable {name} is unknown, and has no effect{hint}")]);
        }
    }

    #[test]
    fn the_variables_of_commands_clients_and_kubernetes_have_no_warning() {
        let commands = ["DATA_DIR", "ADDR", "CA_FILE", "READ_TOKEN_FILE", "LOG", "LOG_FORMAT"];
        let kubernetes = [
            "SERVICE_HOST",
            "SERVICE_PORT",
            "SERVICE_PORT_HTTP",
            "PORT=tcp://192.0.2.1:8470",
            "PORT_8470_TCP",
            "PORT_8470_TCP_ADDR",
            "PEERS_PORT=udp://192.0.2.1:8471",
            "PEERS_PORT_8471_UDP_PROTO",
            "PEERS_SERVICE_HOST",
        ];

        for rest in commands.iter().chain(&kubernetes).chain(&["URL", "URLS", "TOKEN", "TIMEOUT", "UNAVAILABLE"]) {
            assert_eq!(warnings_for(&format!("{PREFIX}{rest}")), [""; 0]);
        }
        assert_eq!(warnings_for("SPILLGATE"), [""; 0]);
    }
}
