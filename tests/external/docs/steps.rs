//! Turns a page into the steps that its reader takes.

use std::fmt::{self, Write as _};
use std::fs;
use std::path::{Path, PathBuf};

use spillgate_harness::pages::{Block, all_blocks, blocks};

/// Commands that don't run here: builds, tests, installations, and what needs a terminal.
const ELSEWHERE: [&str; 12] = [
    "cargo ",
    "bash tests/",
    "python3 tests/",
    "cd clients/",
    "npx wrangler ",
    "git clone ",
    "sha256sum ",
    "tar -xf spillgate-",
    "sudo install ",
    "docker load ",
    "pip install ",
    "spillgate top ",
];
/// Parts of the commands that the tests of the client for Python cover: the LLM gateway, and lines for a crontab.
const WITH_PYTHON: [&str; 5] = ["uvicorn gateway:", ":3000/chat", "keys/tokens/globex", "./backup.sh", "./report.sh"];
/// The node for a page that starts none.
const DEFAULT_NODE: &str = "spillgate serve --resp 127.0.0.1:8472 --limit api=100/s:200 &";
/// Fails if the shell still has a job, which the next page's `%1` would name.
const NO_JOB_IS_LEFT: &str = "jobs; [ -z \"$(jobs -p)\" ] # the page must stop its jobs, and wait for them";

/// A command, and the output that its page shows.
pub struct Step {
    pub page: PathBuf,
    pub command: String,
    pub shown: String,
}

impl Step {
    fn new(page: &Path, command: &str) -> Self {
        Self { page: page.to_owned(), command: command.to_owned(), shown: String::new() }
    }

    fn runs_here(&self) -> bool {
        !ELSEWHERE.iter().any(|start| self.command.starts_with(start))
            && !WITH_PYTHON.iter().any(|part| self.command.contains(part))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: `{}`", self.page.display(), self.command)
    }
}

/// The `console` blocks of a page that is no guide.
pub fn of_other_page(page: &Path) -> Vec<Step> {
    let text = fs::read_to_string(page).unwrap();
    let mut steps: Vec<Step> = blocks(&text, "console").into_iter().flat_map(|block| console(page, block)).collect();
    steps.retain(Step::runs_here);

    if !steps.is_empty() && !steps.iter().any(|step| step.command.starts_with("spillgate serve")) {
        steps.insert(0, Step::new(page, DEFAULT_NODE));
    }
    steps
}

/// The steps of a page of "Start" or of a recipe, which must leave no job behind.
///
/// `sh` blocks run too, and a `text` block directly below one is its output. A block after "Save this as `NAME`:"
/// becomes that file. The page's later `toml` blocks are edits of it, and so are lines for "the end of the rule".
pub fn of_guide(page: &Path) -> Vec<Step> {
    // the reader's own log
    let text = fs::read_to_string(page).unwrap().replace("/var/log/nginx/access.log", "simulations/shop.log");

    let mut steps = Vec::new();
    let mut saved: Option<(String, String)> = None;
    let mut previous = "";
    for Block { before, language, text } in all_blocks(&text) {
        let before = before.trim().replace('\n', " ");
        let is_edit = language == "toml" || language == "text" && before.contains("at the end of the rule");

        if let Some(name) = before.rsplit_once("Save this as `").and_then(|(_, rest)| rest.strip_suffix("`:")) {
            // the client needs the port spelled out, and a busy machine may need longer than a second
            let text = text.replace("Client(timeout=1,", "Client('http://127.0.0.1:8470', timeout=20,");
            steps.push(Step::new(page, &write(name, &text)));
            saved = Some((name.to_owned(), text));
        } else if let Some((name, content)) = saved.as_mut().filter(|_| is_edit) {
            *content = edited(content, text);
            steps.push(Step::new(page, &write("edited", content)));
            steps.push(Step::new(page, &format!("reload edited {name}")));
        } else if language == "console" {
            steps.extend(console(page, text));
        } else if language == "sh" {
            steps.extend(sh(page, text));
        } else if language == "text" && previous == "sh" && before.is_empty() {
            text.clone_into(&mut steps.last_mut().unwrap().shown);
        }
        previous = language;
    }

    steps.retain(Step::runs_here);
    steps.push(Step::new(page, NO_JOB_IS_LEFT));
    steps
}

/// The commands of a block that has them after a prompt, each followed by its output.
pub fn console(page: &Path, block: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    for line in block.lines() {
        match line.strip_prefix("$ ") {
            Some(command) => steps.push(Step::new(page, command)),
            None => writeln!(steps.last_mut().expect("a command comes first").shown, "{line}").unwrap(),
        }
    }
    steps
}

/// The commands of a block without prompts. A command may have several lines.
fn sh(page: &Path, block: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for line in block.lines() {
        if [" ", "}", "done"].iter().any(|start| line.starts_with(start)) {
            write!(steps.last_mut().expect("a command comes first").command, "\n{line}").unwrap();
        } else {
            steps.push(Step::new(page, line));
        }
    }
    steps
}

/// A command that writes a file.
fn write(name: &str, content: &str) -> String {
    format!("cat > {name} <<'END'\n{content}\nEND")
}

/// A configuration with `addition` at its end, and without the limits and rules that `addition` defines again.
fn edited(configuration: &str, addition: &str) -> String {
    let added = tables(addition);
    // the header of a table, and its name
    let is_replaced = |old: &&str| added.iter().any(|new| new.lines().take(2).eq(old.lines().take(2)));

    let kept: Vec<&str> = tables(configuration).into_iter().filter(|old| !is_replaced(old)).collect();
    format!("{}\n{addition}", kept.join("\n"))
}

/// The limits and rules of a configuration, each with its subtables.
fn tables(configuration: &str) -> Vec<&str> {
    let headers = ["[[limit]]", "[[rule]]"].into_iter().flat_map(|header| configuration.match_indices(header));
    let mut bounds: Vec<usize> = headers.map(|(at, _)| at).chain([configuration.len()]).collect();
    bounds.sort_unstable();

    bounds.iter().zip(&bounds[1..]).map(|(&start, &end)| &configuration[start..end]).collect()
}
