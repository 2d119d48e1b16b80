//! Finds environment variables that begin with `SPILLGATE_` and that nothing reads.

use clap::CommandFactory as _;
use spillgate_daemon::telemetry::logs::{FILTER_VARIABLE, FORMAT_VARIABLE};
use spillgate_toml::{nearest, shorten};

use super::Cli;

const PREFIX: &str = "SPILLGATE_";
/// What follows the prefix in the variables of the clients, their test helpers, the hosted gateways and the file for Docker Compose.
const OF_OTHERS: [&str; 10] =
    ["URL", "URLS", "TOKEN", "TIMEOUT", "UNAVAILABLE", "KEY_HEADER", "THROTTLE", "IMAGE", "TEST_URL", "TEST_TOKEN"];
/// The first word after the prefix in the variables of spillgate's own tests and benchmarks.
const OF_TESTS: [&str; 6] = ["TEST", "BENCH", "CHAOS", "FUZZ", "WRITE", "OLD"];

/// Returns a warning for each such variable of this process. No message has the value, which may be a secret.
///
/// # Errors
/// A variable is a near miss of a known one.
pub(super) fn check() -> anyhow::Result<Vec<String>> {
    let all = std::env::vars_os().map(|(name, value)| (name.to_string_lossy().into(), value.to_string_lossy().into()));
    check_all(all)
}

fn check_all(variables: impl Iterator<Item = (String, String)>) -> anyhow::Result<Vec<String>> {
    let is_ours = |(name, value): &(String, String)| {
        name.to_ascii_uppercase().starts_with(PREFIX) && !is_of_kubernetes(name, value) && !is_of_tests(name, value)
    };
    let names = Vec::from_iter(variables.filter(is_ours).map(|(name, _)| name));
    if names.is_empty() {
        return Ok(Vec::new());
    }

    let mut known = of_command(&Cli::command());
    known.extend([FILTER_VARIABLE, FORMAT_VARIABLE].map(str::to_owned));
    known.extend(OF_OTHERS.map(|rest| format!("{PREFIX}{rest}")));

    let mut warnings = Vec::new();
    let mut errors = Vec::new();
    for name in names.iter().filter(|name| !known.contains(name)) {
        let unknown = format!("the variable {} is unknown", shorten(name));
        match similar(name, &known) {
            Some(meant) => errors.push(format!("{unknown}; did you mean {meant}? Set that one, and unset this one")),
            None => warnings.push(format!("{unknown}, and has no effect")),
        }
    }

    anyhow::ensure!(errors.is_empty(), errors.join("\n"));
    Ok(warnings)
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

/// Whether spillgate's own tests set this variable. Their `SPILLGATE_SEEDS` has numbers, where a node's seed has a host.
fn is_of_tests(name: &str, value: &str) -> bool {
    match name[PREFIX.len()..].split('_').next() {
        Some("SEEDS") => value == "all" || value.split("..").all(|number| number.parse::<u64>().is_ok()),
        word => word.is_some_and(|word| OF_TESTS.contains(&word)),
    }
}

/// Compares the names without their prefix, which would make all of them similar.
fn similar(name: &str, known: &[String]) -> Option<String> {
    let rests = known.iter().filter_map(|known| known.strip_prefix(PREFIX)).filter(|rest| !rest.starts_with("TEST_"));
    let rests = Vec::from_iter(rests.map(str::to_lowercase));
    let near = nearest(&name[PREFIX.len()..], rests.iter().map(String::as_str));
    near.map(|rest| format!("{PREFIX}{}", rest.to_uppercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(variable: &str) -> anyhow::Result<Vec<String>> {
        let (name, value) = variable.split_once('=').unwrap_or((variable, "1"));
        check_all([(name.to_owned(), value.to_owned())].into_iter())
    }

    #[test]
    fn a_near_miss_is_an_error_and_another_unknown_variable_a_warning() {
        for (variable, meant) in [
            ("SPILLGATE_DATADIR", "SPILLGATE_DATA_DIR"),
            ("SPILLGATE_SEEDS=10.0.0.1:8471", "SPILLGATE_SEED"),
            ("SPILLGATE_SEEDS=10.0.0.1", "SPILLGATE_SEED"),
            ("SPILLGATE_ADR", "SPILLGATE_ADDR"),
            ("SPILLGATE_LIMITS", "SPILLGATE_LIMIT"),
            ("spillgate_config", "SPILLGATE_CONFIG"),
        ] {
            assert!(checked(variable).unwrap_err().to_string().contains(&format!("did you mean {meant}?")));
        }
        for name in ["SPILLGATE_PORT", "SPILLGATE_HTTP_PORT", "SPILLGATE_"] {
            assert_eq!(checked(name).unwrap(), [format!("the variable {name} is unknown, and has no effect")]);
        }
    }

    #[test]
    fn the_variables_of_commands_clients_tests_and_kubernetes_have_no_warning() {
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

        let tests = ["SEEDS=all", "SEEDS=57", "SEEDS=0..1000", "SEEDS_SECONDS", "OLD", "TEST_PROGRAM", "BENCH_CACHE"];

        for rest in commands.iter().chain(&kubernetes).chain(&tests).chain(&OF_OTHERS) {
            assert_eq!(checked(&format!("{PREFIX}{rest}")).unwrap(), [""; 0]);
        }
        assert_eq!(checked("SPILLGATE").unwrap(), [""; 0]);
    }
}
