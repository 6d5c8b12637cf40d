//! Builds the text of `epochctl --help`, which groups the commands by who uses them. clap itself can
//! only list the commands in one column.

use clap::Command;

/// Each heading with its commands. A test checks that every command is in exactly one group.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Run a job under a scope", &["run", "held", "object", "git"]),
    (
        "See what is going on",
        &[
            "status", "list", "get", "watch", "history", "explain", "whoami",
        ],
    ),
    (
        "Hold scopes step by step, without `run`",
        &[
            "session",
            "acquire",
            "cancel-wait",
            "certify",
            "record",
            "transfer",
            "release",
            "holder-key",
            "proof",
        ],
    ),
    ("Protect a resource (for its owner)", &["guard", "verify"]),
    (
        "Operate the cluster (for operators)",
        &[
            "cluster", "member", "leader", "backup", "version", "revoke", "task", "drill",
        ],
    ),
    (
        "Manage access and keys (for operators)",
        &["permission", "identity", "audit", "key", "statement"],
    ),
    ("Set up your shell", &["completion"]),
];

const EXAMPLE: &str = "  \
  # Wait until the scope is free, then hold it while the command runs.
  epochctl run reports/note --wait -- sh -c 'echo \"my epoch is $EPOCH\"'";

const FOOTER: &str = "\
`epochctl help COMMAND` explains a command and its flags.

Exit codes: 0 ok, 1 error, 2 usage, 3 held or timed out, 4 superseded or expired (stop),
6 unavailable. `run` has its own: see `epochctl run --help`.";

/// Replaces the list of commands in the help of `epochctl` by an example and the groups.
pub(super) fn grouped(epochctl: Command) -> Command {
    let styles = epochctl.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let heading = |text: &str| format!("{header}{text}:{header:#}\n");
    let names = epochctl.get_subcommands().map(Command::get_name);
    let width = names.map(str::len).max().unwrap_or(0);

    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    template += &format!("{}{EXAMPLE}\n\n", heading("Example"));
    for (group, names) in GROUPS {
        template += &heading(group);
        for command in names
            .iter()
            .filter_map(|name| epochctl.find_subcommand(name))
        {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
        template += "\n";
    }
    template += &format!("{}{{options}}\n\n{FOOTER}", heading("Options"));
    epochctl.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::commands::CtlArgs;
    use crate::testing::parse;

    #[test]
    fn the_help_lists_every_command_once_and_begins_with_run() {
        let help = parse("--help").unwrap_err().to_string();
        let (commands, _options) = help.split_once("\nOptions:").unwrap();
        let (example, groups) = commands.split_once(GROUPS[0].0).unwrap();
        assert!(example.contains("  epochctl run "), "{help}");
        let rows = groups.lines().filter(|line| line.starts_with("  "));
        let mut listed: Vec<_> = rows
            .filter_map(|row| row.split_whitespace().next())
            .collect();
        assert_eq!(listed[0], "run");

        let epochctl = CtlArgs::command();
        let mut all: Vec<_> = epochctl.get_subcommands().map(Command::get_name).collect();
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
        assert!(commands.lines().all(|line| line.len() <= 100), "{help}");
    }

    #[test]
    fn every_commands_own_flags_come_before_the_connections() {
        let mut epochctl = CtlArgs::command();
        epochctl.build();
        let mut commands: Vec<_> = epochctl.get_subcommands().cloned().collect();
        while let Some(mut command) = commands.pop() {
            if command.get_name() == "help" {
                continue;
            }
            let help = command.render_help().to_string();
            let first_global = help.find("--endpoints <").unwrap();
            let own = command.get_arguments();
            for flag in own.filter(|flag| !flag.is_global_set() && !flag.is_hide_set()) {
                let row = flag.get_long().map(|long| format!("--{long} "));
                let is_before = row.is_none_or(|row| help[..first_global].contains(&row));
                assert!(is_before, "{flag}: {help}");
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }
}
