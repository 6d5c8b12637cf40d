//! Text with variables in braces, such as `reports/{body.id}`.

use anyhow::{Context as _, ensure};

use crate::refusal::{Refusal, Result};

/// A request's value for a variable.
pub(crate) type Values<'a> = &'a dyn Fn(&str) -> Result<Option<String>>;

pub(crate) struct Template {
    pub(crate) start: String,
    /// Each variable, and the text after it.
    pub(crate) variables: Vec<(String, String)>,
}

impl Template {
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let unpaired = || format!("{text:?} has a brace without its partner");
        let mut pieces = epoch_core::trimmed(text).split('{');
        let start = pieces.next().unwrap_or_default().to_owned();
        let mut variables = Vec::new();
        for piece in pieces {
            let (name, after) = piece.split_once('}').with_context(unpaired)?;
            variables.push((name.trim().to_owned(), after.to_owned()));
        }
        ensure!(text.matches('}').count() == variables.len(), unpaired());
        let is_separated = variables.iter().rev().skip(1).all(|it| !it.1.is_empty());
        ensure!(
            is_separated,
            "{text:?} has nothing between two variables; put a / there"
        );
        Ok(Self { start, variables })
    }

    /// With `is_key`, no two requests with different values get the same text.
    pub(crate) fn render(&self, values: Values<'_>, is_key: bool) -> Result<String> {
        let mut text = self.start.clone();
        for (number, (name, after)) in (1..).zip(&self.variables) {
            let missing =
                || Refusal::invalid(format!("the request has no value for {{{name}}}; add it"));
            let value = values(name)?
                .filter(|it| !(is_key && it.is_empty()))
                .ok_or_else(missing)?;
            let piece = format!("{value}{after}");
            if is_key && number < self.variables.len() && piece.find(after) != Some(value.len()) {
                let detail = format!("the value of {{{name}}} must not contain {after:?}");
                return Err(Refusal::invalid(detail));
            }
            text += &piece;
        }
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_value_of_a_key_may_contain_a_separator() {
        let template = Template::parse(" t/{ a }--{b}\r\n").unwrap();
        let render = |a: &str, b: &str| {
            let values = |name: &str| Ok(Some(if name == "a" { a } else { b }.to_owned()));
            template.render(&values, true).ok()
        };
        assert_eq!(render("x", "-y--z").unwrap(), "t/x---y--z");
        assert_eq!(
            [render("x-", "y"), render("x--y", "z"), render("", "y")],
            [None, None, None]
        );
        for wrong in ["{a", "a}", "{a}}", "{{a}}", "{a}{b}"] {
            assert!(Template::parse(wrong).is_err(), "{wrong}");
        }
    }
}
