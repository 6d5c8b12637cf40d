//! The options of `git push` that a fenced push knows.

/// The options that are passed to git unchanged, as `git push -h` writes them. Each also has a form
/// with `no-`.
const PASSED: &str = "v,verbose q,quiet n,dry-run u,set-upstream 4,ipv4 6,ipv6 porcelain progress \
    thin prune verify follow-tags force-if-includes force-with-lease[=] signed[=] \
    recurse-submodules= receive-pack= exec=";
/// The options that the plan rewrites or refuses, instead of passing them to git.
const REWRITTEN: &str = "f,force d,delete all branches tags mirror atomic repo= o,push-option=";

/// An option of `git push`. It also has a form with `no-`, which takes no value.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KnownOption {
    /// The short form.
    pub(crate) letter: Option<char>,
    /// The long form, without dashes.
    pub(crate) name: &'static str,
    /// Whether the option takes a value.
    pub(crate) value: OptionValue,
}

/// Whether an option takes a value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OptionValue {
    /// The option is a switch.
    None,
    /// The option may have a value, but only after `=`.
    Optional,
    /// The option needs a value, after `=` or as the next argument.
    Required,
}

impl KnownOption {
    /// All options that a parser should accept.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Self::passed().chain(REWRITTEN.split(' ').map(Self::parse))
    }

    /// The options that go to git unchanged.
    pub(super) fn passed() -> impl Iterator<Item = Self> {
        PASSED.split(' ').map(Self::parse)
    }

    /// The long form, and its negation.
    pub(crate) fn names(self) -> [String; 2] {
        [self.name.to_owned(), format!("no-{}", self.name)]
    }

    fn parse(text: &'static str) -> Self {
        let (letter, long) = text.split_once(',').unwrap_or(("", text));
        let (name, mark) = long.split_at(long.find(['[', '=']).unwrap_or(long.len()));
        let value = match mark {
            "=" => OptionValue::Required,
            "[=]" => OptionValue::Optional,
            _ => OptionValue::None,
        };
        Self {
            letter: letter.chars().next(),
            name,
            value,
        }
    }
}
