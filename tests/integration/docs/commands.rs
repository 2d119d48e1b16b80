//! Makes the reference of the commands from their definitions in clap.

use std::fmt::Write as _;

use clap::{Arg, Args as _, Command, CommandFactory as _};
use spillgate::cli::{Cli, ClientArgs};

use super::markdown::{anchor, link, sentence, table, text};

const INTRODUCTION: &str = "# Commands

This page has every command of `spillgate`. In a terminal, `spillgate COMMAND --help` shows the same.

";
const CONNECTING: &str = "Options for reaching a node";
/// The arguments that most commands have. The page explains them once.
const USUAL: [[&str; 2]; 2] =
    [["`<LIMIT>`", "The limit's name."], ["`<KEY>`", "The key that is counted, for example a user or an address."]];
/// Options that an earlier command has too are explained again, unless that takes this many words or more.
const TOO_MANY_WORDS: usize = 30;

/// An argument and its meaning.
type Row = [String; 2];

struct Page {
    text: String,
    connecting: Vec<Row>,
    /// The heading of each command so far, with the rows of its table.
    earlier: Vec<(String, Vec<Row>)>,
}

pub fn page() -> String {
    let mut program = Cli::command();
    program.build();

    let mut client = ClientArgs::augment_args(Command::new("any"));
    client.build();
    let connecting: Vec<Row> = arguments(&client).collect();

    let overview = children(&program).map(|child| [link(&heading(child)), about(child)]);
    let mut text = INTRODUCTION.to_owned() + &table(["command", "what it does"], overview) + &examples(&program);
    text += "Many commands have these arguments:\n\n";
    text += &table(["argument", "meaning"], USUAL.map(|row| row.map(str::to_owned)));
    write!(text, "## {CONNECTING}\n\nThe commands that ask a running node share these options.\n\n").unwrap();
    text += &table(["option", "meaning"], connecting.clone());

    let mut page = Page { text, connecting, earlier: Vec::new() };
    children(&program).for_each(|command| page.section(command, "##"));
    page.text
}

impl Page {
    /// Writes a command and its subcommands.
    fn section(&mut self, command: &Command, level: &str) {
        write!(self.text, "{level} {}\n\n{}\n\n", heading(command), about(command)).unwrap();

        let name = |child: &Command| format!("[`{}`](#{})", child.get_name(), anchor(&heading(child)));
        let subcommands: Vec<String> = children(command).map(name).collect();
        if subcommands.is_empty() {
            let usage = command.clone().render_usage().to_string();
            write!(self.text, "```text\n{}\n```\n\n", usage.trim_start_matches("Usage: ")).unwrap();
        } else {
            write!(self.text, "Subcommands: {}.\n\n", subcommands.join(", ")).unwrap();
        }

        let mut rows: Vec<Row> = arguments(command).filter(|row| !USUAL.iter().any(|usual| row == usual)).collect();
        let connecting = self.take_connecting(&mut rows);
        self.refer_to_earlier(&mut rows);
        self.text += &(table(["argument", "meaning"], rows.clone()) + &connecting.unwrap_or_default());
        self.earlier.push((heading(command), rows));

        if children(command).all(|child| examples(child) != examples(command)) {
            self.text += &examples(command);
        }
        children(command).for_each(|child| self.section(child, &format!("{level}#")));
    }

    /// If `rows` has most of the options for reaching a node, removes those and returns a sentence in their place.
    fn take_connecting(&self, rows: &mut Vec<Row>) -> Option<String> {
        let missing: Vec<&Row> = self.connecting.iter().filter(|row| !rows.contains(row)).collect();
        if missing.len() * 2 >= self.connecting.len() {
            return None;
        }

        rows.retain(|row| !self.connecting.contains(row));
        let (own, lacking): (Vec<&str>, Vec<&str>) =
            missing.iter().map(|[name, _]| name.as_str()).partition(|name| rows.iter().any(|[own, _]| own == name));
        let other = if own.is_empty() { "" } else { "other " };
        let except = if lacking.is_empty() { String::new() } else { format!(", except {}", lacking.join(", ")) };
        Some(format!("It takes the {other}{}{except}.\n\n", link(&CONNECTING.to_lowercase())))
    }

    /// Replaces the options that an earlier command explains at length by one row with a link to it.
    fn refer_to_earlier(&self, rows: &mut Vec<Row>) {
        let is_in = |theirs: &[Row], row: &Row| row[0].starts_with("`-") && theirs.contains(row);
        let words = |theirs: &[Row]| -> usize {
            rows.iter().filter(|row| is_in(theirs, row)).map(|[_, meaning]| meaning.split(' ').count()).sum()
        };
        let most = self.earlier.iter().max_by_key(|(_, theirs)| words(theirs));
        if let Some((heading, theirs)) = most.filter(|(_, theirs)| words(theirs) >= TOO_MANY_WORDS) {
            let name =
                |[usage, _]: Row| usage.split_once(" <").map_or_else(|| usage.clone(), |(name, _)| format!("{name}`"));
            let names: Vec<String> = rows.extract_if(.., |row| is_in(theirs, row)).map(name).collect();
            rows.push([names.join(", "), format!("As for {}.", link(heading))]);
        }
    }
}

fn children(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|child| !child.is_hide_set() && child.get_name() != "help")
}

fn heading(command: &Command) -> String {
    format!("`{}`", command.get_bin_name().unwrap())
}

fn about(command: &Command) -> String {
    sentence(&text(&command.get_long_about().or(command.get_about()).unwrap().to_string()))
}

fn examples(command: &Command) -> String {
    command.get_after_help().map(|help| format!("```text\n{help}\n```\n\n")).unwrap_or_default()
}

fn arguments(command: &Command) -> impl Iterator<Item = Row> {
    let is_shown = |arg: &&Arg| !arg.is_hide_set() && !matches!(arg.get_id().as_str(), "help" | "version");
    command.get_positionals().chain(command.get_arguments().filter(|arg| !arg.is_positional())).filter(is_shown).map(
        |arg| {
            let short = arg.get_short().filter(|_| arg.get_long().is_some());
            [format!("{}`{arg}`", short.map(|short| format!("`-{short}`, ")).unwrap_or_default()), meaning(arg)]
        },
    )
}

fn meaning(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help()).unwrap_or_else(|| panic!("{arg} has no help")).to_string();
    // a help text has a note in brackets where clap does not know the default or the variable
    let notes =
        [(" [default: ", "Default:"), (" [default and maximum: ", "Default and maximum:"), (" [env: ", "Variables:")];
    let note = notes.iter().find_map(|(mark, label)| Some((help.strip_suffix(']')?.split_once(mark)?, label)));
    let help = note.map_or_else(|| help.clone(), |((before, note), label)| format!("{before}. {label} {note}"));
    let mut parts = vec![sentence(&text(&help))];
    if arg.get_action().takes_values() {
        let value = |value: &clap::builder::PossibleValue| match value.get_help() {
            Some(help) => format!("`{}` ({})", value.get_name(), text(&help.to_string())),
            None => format!("`{}`", value.get_name()),
        };
        let values: Vec<String> = arg.get_possible_values().iter().map(value).collect();
        parts.extend((!values.is_empty()).then(|| format!("Values: {}.", values.join(", "))));
        parts.extend(arg.get_default_values().iter().map(|default| format!("Default: `{}`.", default.display())));
    }
    parts.extend(arg.get_env().map(|variable| format!("Variable: `{}`.", variable.display())));
    parts.join(" ")
}
