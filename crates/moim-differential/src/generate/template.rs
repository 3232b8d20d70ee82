//! Expands command templates. The tokens of a template are separated by spaces.
//!
//! | token | meaning |
//! |---|---|
//! | `WORD` | this argument |
//! | `<name>` | an argument from the placeholder of this name |
//! | `<name:1>` | the same, but drawn once and repeated wherever the template has this token |
//! | `( A B \| C )` | one of the alternatives |
//! | `( … )?`, `( … )*`, `( … )+` | the group 0 or 1, 0 to 3, or 1 to 4 times |
//! | `( … )#` | the group hundreds or thousands of times |
//! | `;` | the end of a command |

use std::collections::BTreeMap;

use super::{Draw, FAMILIES};
use crate::replies::Command;
use crate::resp::Bytes;

pub(super) fn expand(draw: &mut Draw, template: &str) -> Vec<Command> {
    let tokens: Vec<_> = template.split_whitespace().collect();
    let mut expansion =
        Expansion { draw, bound: BTreeMap::new(), commands: vec![Command::default()] };
    expansion.add(&tokens);
    expansion.commands
}

struct Expansion<'a> {
    draw: &'a mut Draw,
    bound: BTreeMap<&'a str, Bytes>,
    commands: Vec<Command>,
}

impl<'a> Expansion<'a> {
    fn add(&mut self, mut tokens: &[&'a str]) {
        while let Some((&token, rest)) = tokens.split_first() {
            tokens = rest;
            match token {
                "(" => tokens = self.add_group(rest),
                ";" => self.commands.push(Command::default()),
                _ => {
                    let argument = self.argument(token);
                    self.commands.last_mut().expect("there is a command").arguments.push(argument);
                }
            }
        }
    }

    /// Expands the group whose opening token came before `tokens`, and returns the tokens after it.
    fn add_group<'t>(&mut self, tokens: &'t [&'a str]) -> &'t [&'a str] {
        let (mut alternatives, mut start, mut depth) = (Vec::new(), 0, 0);
        for (index, token) in tokens.iter().enumerate() {
            let closes = token.starts_with(')');
            if depth == 0 && (closes || *token == "|") {
                alternatives.push(&tokens[start..index]);
                start = index + 1;
            }
            if depth == 0 && closes {
                for _ in 0..self.repetitions(token) {
                    let alternative = self.draw.pick(&alternatives);
                    self.add(alternative);
                }
                return &tokens[start..];
            }
            depth += i32::from(*token == "(") - i32::from(closes);
        }
        panic!("a template has an unclosed group: {tokens:?}");
    }

    fn repetitions(&mut self, closing: &str) -> usize {
        match closing {
            ")" => 1,
            ")?" => self.draw.rng.usize(0..=1),
            ")*" => self.draw.pick(&[0, 0, 1, 1, 1, 2, 2, 3]),
            ")+" => self.draw.rng.usize(1..=4),
            ")#" => self.draw.pick(&[130, 300, 1024, 1025, 3000]),
            _ => panic!("a template has the unknown token {closing}"),
        }
    }

    fn argument(&mut self, token: &'a str) -> Bytes {
        let Some(inner) = token.strip_prefix('<').and_then(|rest| rest.strip_suffix('>')) else {
            return token.into();
        };
        let name = inner.split_once(':').map_or(inner, |(name, _)| name);
        let mut placeholders = FAMILIES.iter().flat_map(|family| family.placeholders);
        let Some((_, make)) = placeholders.find(|(other, _)| *other == name) else {
            panic!("no family defines the placeholder {token}");
        };
        if name == inner {
            return make(self.draw);
        }
        self.bound.entry(inner).or_insert_with(|| make(self.draw)).clone()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::generate::Features;

    #[test]
    fn nested_groups_yield_all_their_alternatives() {
        let mut draw = Draw::new(1, &Features::default());
        let texts: BTreeSet<_> = (0..200)
            .map(|_| expand(&mut draw, "A ( B ( C | D ) | E )? F")[0].to_string())
            .collect();
        assert_eq!(Vec::from_iter(texts), ["A B C F", "A B D F", "A E F", "A F"]);
    }

    #[test]
    fn a_numbered_placeholder_is_drawn_once() {
        let mut draw = Draw::new(1, &Features::default());
        for _ in 0..20 {
            let commands = expand(&mut draw, "A <value:1> ; B <value:1>");
            assert_eq!(commands[0].arguments[1], commands[1].arguments[1]);
        }
    }
}
