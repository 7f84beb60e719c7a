//! The commands and flags of a program.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use super::released;

/// Runs the program with `words` and `--help`, which does nothing but print.
fn help(program: &str, words: &str) -> String {
    let output =
        Command::new(program).args(words.split_whitespace()).arg("--help").output().expect("it was built");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Adds the flags that `--help` lists for `command`, and its subcommands with theirs.
fn add_documented(program: &str, command: &str, found: &mut BTreeSet<String>) {
    let help = help(program, command);
    let mut section = "";
    for line in help.lines() {
        let indent = line.len() - line.trim_start().len();
        let mut words = line.split_whitespace();
        if indent == 0 && !line.is_empty() {
            section = line;
        } else if section.to_lowercase().ends_with("commands:") && indent == 2 {
            if let Some(name) = words.next().filter(|name| *name != "help") {
                let subcommand = format!("{command} {name}").trim().to_owned();
                add_documented(program, &subcommand, found);
                found.insert(subcommand);
            }
        } else if indent <= 6 {
            let flags = words.take_while(|word| word.starts_with('-'));
            let flags = flags.map(|flag| flag.trim_end_matches([',', '.']));
            found.extend(flags.map(|flag| format!("{command} {flag}").trim().to_owned()));
        }
    }
}

/// Checks that `--help` lists the commands and flags of the previous release.
pub fn assert_accepted(root: &Path, part: &str, program: &str) {
    let mut found = BTreeSet::new();
    add_documented(program, "", &mut found);
    released::assert_kept(root, part, &found);
}
