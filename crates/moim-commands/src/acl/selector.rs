//! Selectors: further sets of rules, which are written in parentheses. A command is allowed if one set allows all of it.
//!
//! Rules about namespaces apply to the whole user, because a script's commands are checked without their namespace.

use super::rule::Rule;
use super::{CommandKind, Permissions, RuleError};

/// Joins the words of each selector into one rule. The error is the first word of a selector that is never closed.
pub fn join_selectors<'a>(
    mut words: impl Iterator<Item = &'a [u8]>,
) -> Result<Vec<Vec<u8>>, &'a [u8]> {
    let mut rules = Vec::new();
    while let Some(first) = words.next() {
        let mut rule = first.to_vec();
        while first.starts_with(b"(") && !rule.ends_with(b")") {
            rule.push(b' ');
            rule.extend_from_slice(words.next().ok_or(first)?);
        }
        rules.push(rule);
    }
    Ok(rules)
}

impl Permissions {
    /// The user's selectors.
    pub fn selectors(&self) -> &[Self] {
        &self.selectors
    }

    /// The rules outside parentheses, and then each selector.
    pub fn rule_sets(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.selectors)
    }

    /// Adds a selector with the text between its parentheses.
    pub(super) fn add_selector(
        &mut self,
        text: &[u8],
        kind_of: fn(&str) -> Option<CommandKind>,
    ) -> Result<(), RuleError> {
        let mut selector = Self::default();
        for word in text.split(|byte| *byte == b' ').filter(|word| !word.is_empty()) {
            if matches!(Rule::parse(word)?, Rule::Namespaces(Some(_))) {
                return Err(RuleError::NamespaceInSelector);
            }
            // In the stored rules, such a word would end the selector.
            if word.ends_with(b")") {
                return Err(RuleError::Syntax);
            }
            selector.apply(word, kind_of)?;
        }
        self.selectors.push(selector);
        Ok(())
    }
}
