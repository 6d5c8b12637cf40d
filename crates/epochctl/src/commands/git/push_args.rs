//! Parses the arguments of `git push`.

use crate::git::{KnownOption, OptionValue, PushArguments};
use clap::{Arg, ArgAction, ArgMatches};

#[derive(Debug)]
pub(crate) struct GitPushArgs(pub(super) PushArguments);

impl clap::Args for GitPushArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        let remote = Arg::new("REMOTE").help("A remote's name or URL");
        let refspecs = Arg::new("REFSPEC")
            .action(ArgAction::Append)
            .help("What to push");
        let command = command.args([remote, refspecs]).after_help(
            "It takes the options of `git push`, such as -u, --force, --force-with-lease, --delete and \
             --tags, except --mirror and --no-atomic.",
        );
        command.args(KnownOption::all().flat_map(both_forms))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for GitPushArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let values = |id: &str| Some(matches.get_many::<String>(id)?.cloned().collect::<Vec<_>>());
        let names = KnownOption::all().flat_map(KnownOption::names);
        let options = names.filter_map(|name| values(&name).map(|values| (name, values)));
        Ok(Self(PushArguments {
            remote: matches.get_one("REMOTE").cloned(),
            refspecs: values("REFSPEC").unwrap_or_default(),
            options: options.collect(),
        }))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Returns the arguments for a git option and for its `--no-` form. If both are given, the later one
/// counts.
fn both_forms(known: KnownOption) -> [Arg; 2] {
    let [option, negation] = known.names().map(|name| {
        Arg::new(name.clone())
            .long(name)
            .hide(true)
            .action(ArgAction::Append)
            .num_args(0)
            .default_missing_value("")
    });
    let option = match known.value {
        OptionValue::Required => option.num_args(1),
        OptionValue::Optional => option.num_args(0..=1).require_equals(true),
        OptionValue::None => option,
    };
    [
        option.short(known.letter),
        negation.overrides_with(known.name),
    ]
}
