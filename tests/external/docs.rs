//! Runs the commands that the README and the pages under docs/ show.

use std::fmt::Write as _;
use std::fs;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process_group};
use spillgate_harness::daemon::{DEADLINE, program};
use spillgate_harness::pages::{blocks, pages, root};
use spillgate_harness::redis_server::Redis;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

/// The ports on the pages. Free ports replace them. The HTTP ports of the nodes come first.
const PORTS: [&str; 8] = ["8470", "8480", "8490", "8471", "8481", "8491", "8472", "6379"];
/// Commands that don't run here: builds, tests, and the installation of clients into other programs.
const ELSEWHERE: [&str; 5] = ["cargo ", "bash tests/", "python3 tests/", "cd clients/", "npx wrangler "];

/// The commands on a page, each with the output that the page shows.
fn commands(page: &str) -> Vec<(String, String)> {
    let mut found: Vec<(String, String)> = Vec::new();
    for line in blocks(page, "console").into_iter().flat_map(str::lines) {
        match line.strip_prefix("$ ") {
            Some(command) => found.push((command.to_owned(), String::new())),
            None => writeln!(found.last_mut().expect("a command comes first").1, "{line}").unwrap(),
        }
    }
    found.retain(|(command, _)| !ELSEWHERE.iter().any(|other| command.starts_with(other)));
    found
}

/// A free port that contains none of [`PORTS`], which [`with_ports`] would replace.
fn free_port() -> String {
    let mut ports = std::iter::repeat_with(|| spillgate_harness::ports::free_port().to_string());
    ports.find(|port| !PORTS.iter().any(|named| port.contains(named))).unwrap()
}

fn with_ports(text: &str, ports: &[String]) -> String {
    PORTS.iter().zip(ports).fold(text.to_owned(), |text, (named, free)| text.replace(named, free))
}

/// A directory like the repository, with these ports in its configurations.
fn directory(ports: &[String]) -> TempDir {
    let directory = TempDir::new().unwrap();
    for from in ["config", "config/cluster", "simulations"] {
        let to = directory.path().join(from);
        fs::create_dir(&to).unwrap();
        for file in fs::read_dir(root().join(from)).unwrap().map(|entry| entry.unwrap().path()) {
            if file.extension().is_some_and(|kind| kind == "toml") {
                let text = fs::read_to_string(&file).unwrap();
                fs::write(to.join(file.file_name().unwrap()), with_ports(&text, ports)).unwrap();
            }
        }
    }
    fs::copy(root().join("simulations/shop.log"), directory.path().join("simulations/shop.log")).unwrap();
    std::os::unix::fs::symlink(program(), directory.path().join("spillgate")).unwrap();
    directory
}

/// A script that runs the commands one after another and writes the output of each to a file. It waits until servers
/// are ready.
fn script(commands: &[(String, String)]) -> String {
    let mut text = "PATH=$PWD:$PATH\ntrap 'kill $(jobs -p) 2>/dev/null; wait' EXIT\n\
        ready() { until curl -fsS http://127.0.0.1:$1/readyz >/dev/null 2>&1; do sleep 0.02; done; }\n"
        .to_owned();
    let serves = |command: &str| command.starts_with("spillgate serve");
    let mut awaited = Vec::new();
    if !commands.iter().any(|(command, _)| serves(command)) {
        text += "spillgate serve --http 127.0.0.1:8470 --resp 127.0.0.1:8472 --limit api=100/s:200 2>serve.log &\n";
        awaited.push(PORTS[0]);
    }
    let mut served = 0;
    for (i, (command, _)) in commands.iter().enumerate() {
        if serves(command) {
            let command = command.strip_suffix(" &").expect("a server runs in the background");
            let named = PORTS.into_iter().find(|port| command.contains(&format!("--http 127.0.0.1:{port}")));
            let address = if command.contains("--config") || named.is_some() { "" } else { "--http 127.0.0.1:8470" };
            writeln!(text, "{command} {address} 2>>serve.log &").unwrap();
            awaited.push(named.unwrap_or_else(|| PORTS[served]));
            served += 1;
            continue;
        }
        for port in awaited.drain(..) {
            writeln!(text, "ready {port}").unwrap();
        }
        writeln!(text, "{{\n{command}\n}} >{i}.out 2>{i}.err || {{ echo {i}; exit 1; }}").unwrap();
    }
    text
}

/// Removes what redis-cli adds on a terminal.
fn plain(output: &str) -> String {
    let line = |line: &str| line.split_once(") (integer) ").map_or(line, |(_, number)| number).to_owned() + "\n";
    output.lines().map(line).collect()
}

#[tokio::test]
async fn the_commands_that_the_pages_show_work() {
    let mut outputs_compared = 0;
    for page in pages() {
        let commands = commands(&fs::read_to_string(&page).unwrap());
        if commands.is_empty() {
            continue;
        }

        let needs_redis = commands.iter().any(|(command, _)| command.starts_with("redis-cli -p 6379"));
        let redis = if needs_redis { Some(Redis::start().await) } else { None };
        let ports =
            PORTS.map(|port| redis.as_ref().filter(|_| port == "6379").map_or_else(free_port, |r| r.port.to_string()));
        let directory = directory(&ports);

        let mut bash = Command::new("bash");
        bash.args(["-c", &with_ports(&script(&commands), &ports)]).current_dir(directory.path());
        // the commands would warn of this variable of the tests
        bash.env_remove("SPILLGATE_SEEDS");
        bash.env("SPILLGATE_ADDR", format!("http://127.0.0.1:{}", ports[0]));
        let bash = bash.stdin(Stdio::null()).stdout(Stdio::piped()).process_group(0).spawn().unwrap();
        let group = bash.id().and_then(|id| Pid::from_raw(id.cast_signed())).unwrap();

        let read = |name: String| fs::read_to_string(directory.path().join(name)).unwrap_or_default();
        let Ok(ended) = timeout(4 * DEADLINE, bash.wait_with_output()).await.map(Result::unwrap) else {
            kill_process_group(group, Signal::KILL).unwrap();
            let last = (0..commands.len()).rfind(|i| directory.path().join(format!("{i}.out")).exists());
            panic!("{page:?} hangs in or after {:?}:\n{}", last.map(|i| &commands[i].0), read("serve.log".to_owned()));
        };
        if !ended.status.success() {
            let failed = String::from_utf8_lossy(&ended.stdout).trim().to_owned();
            let command = failed.parse().ok().and_then(|i: usize| commands.get(i));
            let said = read(format!("{failed}.out")) + &read(format!("{failed}.err")) + &read("serve.log".to_owned());
            panic!("{}: {command:?} failed:\n{said}", page.display());
        }

        for (i, (command, shown)) in commands.iter().enumerate().filter(|(_, (_, shown))| !shown.is_empty()) {
            assert_eq!(read(format!("{i}.out")).trim_end(), plain(shown).trim_end(), "{}: {command}", page.display());
            outputs_compared += 1;
        }
    }
    assert!(outputs_compared > 50, "{outputs_compared}");
}
