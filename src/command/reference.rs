//! Checks that `docs/reference/cli.md` matches the command definitions. `WRITE_SCHEMAS=1` rewrites the page.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use clap::builder::StyledStr;
use clap::{Arg, Command};

use super::Cli;
use super::help::GROUPS;

const INTRODUCTION: &str = "\
# Command line

<!-- Generated from src/command. To update: WRITE_SCHEMAS=1 cargo test --lib command::reference -->

`quorumgate COMMAND --help` prints the same information.
";

/// clap strips the final period from help texts.
fn sentence(text: Option<&StyledStr>) -> String {
    let text = text.map_or_default(StyledStr::to_string);
    if text.is_empty() || text.ends_with('.') { text } else { text + "." }
}

fn row(argument: &Arg) -> String {
    let takes_value = argument.get_action().takes_values();
    let value_names = if takes_value { argument.get_value_names() } else { None };
    let value = value_names.map(|names| format!("<{}>", names.join("> <")));
    let short = argument.get_short().map(|short| format!("-{short},"));
    let long = argument.get_long().map(|long| format!("--{long}"));
    let name = [short, long, value].into_iter().flatten().collect::<Vec<_>>().join(" ");

    let mut parts = vec![sentence(argument.get_long_help().or(argument.get_help()))];
    for choice in argument.get_possible_values().iter().filter(|choice| takes_value && !choice.is_hide_set())
    {
        parts.push(match choice.get_help() {
            Some(help) => format!("<br>`{}`: {}", choice.get_name(), sentence(Some(help))),
            None => format!("<br>`{}`", choice.get_name()),
        });
    }
    if argument.is_required_set() {
        parts.push("<br>Required.".to_owned());
    }
    if takes_value && let Some(default) = argument.get_default_values().first() {
        parts.push(format!("<br>Default: `{}`.", default.display()));
    }
    if let Some(variable) = argument.get_env() {
        parts.push(format!("<br>Environment variable: `{}`.", variable.display()));
    }
    format!("- `{name}`: {}\n", parts.concat().replace('\n', " "))
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|argument| !argument.is_hide_set())
}

/// The command and its visible subcommands, each with its full name.
fn tree(command: &Command, path: String) -> Vec<(String, &Command)> {
    let children =
        command.get_subcommands().filter(|child| !child.is_hide_set() && child.get_name() != "help");
    let below: Vec<_> =
        children.flat_map(|child| tree(child, format!("{path} {}", child.get_name()))).collect();
    [vec![(path, command)], below].concat()
}

/// The descriptions of the options that several commands have, each with its flag.
fn shared_options(root: &Command) -> BTreeMap<String, String> {
    let mut uses: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for argument in
        tree(root, String::new()).into_iter().flat_map(|(_, command)| own_arguments(command, root))
    {
        uses.entry(row(argument)).or_default().extend(argument.get_long());
    }
    let mut shared: Vec<_> = uses.into_iter().filter(|(_, flags)| flags.len() > 1).collect();
    // A flag with several meanings is shared in its most common one.
    shared.sort_by_key(|(_, flags)| (flags[0], std::cmp::Reverse(flags.len())));
    shared.dedup_by_key(|(_, flags)| flags[0]);
    shared.into_iter().map(|(row, flags)| (row, format!("`--{}`", flags[0]))).collect()
}

/// The arguments of `command` that are not global.
fn own_arguments<'a>(command: &'a Command, root: &'a Command) -> impl Iterator<Item = &'a Arg> {
    arguments(command)
        .filter(|argument| root.get_arguments().all(|global| global.get_id() != argument.get_id()))
}

fn section(command: &Command, path: &str, root: &Command, shared: &BTreeMap<String, String>) -> String {
    let about = sentence(command.get_long_about().or(command.get_about()));
    let (common, mut rows): (Vec<_>, Vec<_>) =
        own_arguments(command, root).map(row).partition(|row| shared.contains_key(row));
    if !common.is_empty() {
        let flags: Vec<&str> = common.iter().map(|row| shared[row].as_str()).collect();
        rows.push(format!("- [Shared](#shared-options): {}\n", flags.join(", ")));
    }
    let mut text = format!("\n### {path}\n\n{about}\n");
    if !rows.is_empty() {
        text += &format!("\n{}", rows.concat());
    }
    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        text += &format!("\n```text\n{notes}\n```\n");
    }
    text
}

fn page() -> String {
    let mut root = Cli::definition();
    root.build();
    let global: String = arguments(&root).map(row).collect();
    let shared = shared_options(&root);
    let mut page = format!("{INTRODUCTION}\n## Global options\n\n{global}\n## Shared options\n\n");
    page.extend(shared.keys().map(String::as_str));
    for (heading, names) in GROUPS {
        page += &format!("\n## {heading}\n");
        for name in names {
            let commands = tree(root.find_subcommand(name).expect("the command exists"), name.to_string());
            // The summary of a group only repeats its subcommands.
            let is_described = |command: &Command| {
                !command.is_subcommand_required_set() || command.get_long_about().is_some()
            };
            for (path, command) in commands.into_iter().filter(|(_, command)| is_described(command)) {
                page += &section(command, &path, &root, &shared);
            }
        }
    }
    page
}

#[test]
fn the_cli_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/cli.md");
    let expected = page();
    if std::env::var_os("WRITE_SCHEMAS").is_some() {
        fs::write(&path, &expected).expect("the page is writable");
    }
    let found = fs::read_to_string(&path).expect("the page exists");
    assert!(found == expected, "{} is out of date; run this test with WRITE_SCHEMAS=1", path.display());
}
