//! The top-level `--help`, with commands grouped by task. clap itself can only list subcommands under one
//! heading.

use clap::builder::StyledStr;

/// Every visible command, under its heading.
pub(super) const GROUPS: [(&str, &[&str]); 9] = [
    ("Getting-started commands", &["dev", "demo", "echo", "token"]),
    ("Cluster commands", &["run", "cluster", "pki"]),
    (
        "Configuration commands",
        &[
            "check", "route", "openapi", "import", "plan", "simulate", "apply", "confirm", "rollback",
            "history", "show", "diff",
        ],
    ),
    ("Traffic commands", &["upstreams", "endpoint-set", "tenant", "cache", "idempotency"]),
    ("Billing commands", &["usage", "quota"]),
    ("Credential commands", &["key", "certificate", "revoke", "cookie-key"]),
    ("Access control commands", &["operator", "audit"]),
    ("Monitoring commands", &["explain", "top", "latency", "versions", "incident"]),
    ("Other commands", &["completions"]),
];

pub(super) const EXAMPLES: &str = "\
Examples:
  Run three nodes under load, and kill the leader halfway:
    quorumgate demo --duration 30s --kill leader

  Rate-limit a local service, without configuration files:
    quorumgate dev --upstream http://127.0.0.1:3000 --limit 100/s

  Set up a cluster:
    quorumgate pki --out pki node-1 node-2 node-3
    quorumgate check node-1.yaml gateway.yaml
    quorumgate run --config node-1.yaml            # on each node
    quorumgate cluster init --apply gateway.yaml   # on one node; the others join automatically
    quorumgate cluster status

Exit codes:
  0  Success. Most changes also succeed while a node is down.
  1  A negative result (invalid file, no quorum, no route), a revocation or cache purge that a
     node has not confirmed, or a configuration that a node cannot serve completely
  2  Failure, or an unknown outcome. Standard error gives the reason.";

/// Replaces the flat command list in `command`'s help with [`GROUPS`].
pub(super) fn grouped(command: clap::Command) -> clap::Command {
    let header = *command.get_styles().get_header();
    let literal = *command.get_styles().get_literal();
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for name in names {
            let about = command.find_subcommand(name).and_then(clap::Command::get_about);
            let about = about.map_or_default(StyledStr::to_string);
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Cli;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let command = Cli::definition();
        let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(clap::Command::get_name).collect();
        let mut listed: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible);
    }

    #[test]
    fn help_lists_commands_under_their_headings() {
        let help = Cli::definition().render_help().to_string();
        assert!(help.contains("\nCluster commands:\n  run           Run a node"), "{help}");
        assert!(help.contains("--output") && help.contains("\nExit codes:\n"), "{help}");
    }
}
