//! Prints a configuration as a complete TOML file with comments.

use std::fmt::Write;

use toml::Value;

use super::Config;
use super::keys::{KEYS, NAMESPACE_KEYS, TABLES};

/// The width at which comments are wrapped.
const COMMENT_WIDTH: usize = 100;

/// The `expect` message for writes to a string.
const WRITABLE: &str = "writing to a string cannot fail";

const HEAD: &str = "\
# Configuration of a Moim server. All keys are listed with their current values; delete those that you do not change.
# A variable overrides a key: MOIM_NODE_ZONE for zone in [node]. A flag of `moim server` overrides both.
";

const NAMESPACES: &str = "\
# Named namespaces. The numbered ones, 0 to 15, can be defined here too. Like [cluster], they must be the same on all
# founders. On the command line: --namespace carts:conflict=siblings
#
# [cluster.namespaces.carts]
";

impl Config {
    /// Returns this configuration as a TOML file that can be loaded again. The password is left out.
    pub fn print(&self) -> String {
        let mut text = HEAD.to_owned();
        for table in TABLES {
            text.push_str(match table {
                "cluster" => "\n# Must be the same on all founders. A server that joins adopts these settings from \
                 the cluster.\n[cluster]\n",
                _ => "\n# May differ from node to node.\n[node]\n",
            });
            for key in KEYS.iter().filter(|key| key.table == table) {
                comment(&mut text, "# ", key.comment);
                if key.name == "password" && !self.node.password.is_empty() {
                    text.push_str("# password is set and not shown\n");
                } else {
                    line(&mut text, "", key.name, &key.show(self));
                }
            }
        }
        self.print_namespaces(&mut text);
        text
    }

    fn print_namespaces(&self, text: &mut String) {
        text.push('\n');
        text.push_str(NAMESPACES);
        let example = super::NamespaceConfig::new("carts").filled(&self.cluster);
        for key in NAMESPACE_KEYS {
            comment(text, "#   # ", key.comment);
            line(text, "#   ", key.name, &key.show(&example));
        }
        self.print_defined_namespaces(text);
    }

    pub(super) fn print_defined_namespaces(&self, text: &mut String) {
        for namespace in &self.cluster.namespaces {
            let name = &namespace.name;
            let name = Value::String(name.clone());
            writeln!(text, "\n[cluster.namespaces.{name}]").expect(WRITABLE);
            for key in NAMESPACE_KEYS {
                let value = key.show(namespace);
                // A setting that is inherited from [cluster] has no value of its own.
                if value != Value::String(String::new()) {
                    line(text, "", key.name, &value);
                }
            }
        }
    }
}

pub(super) fn line(text: &mut String, prefix: &str, name: &str, value: &Value) {
    writeln!(text, "{prefix}{name} = {value}").expect(WRITABLE);
}

/// Appends a comment, and wraps its lines.
fn comment(text: &mut String, prefix: &str, words: &str) {
    let mut width = 0;
    for word in words.split_whitespace() {
        if width > 0 && width + 1 + word.len() <= COMMENT_WIDTH {
            text.push(' ');
            width += 1 + word.len();
        } else {
            text.push_str(if width > 0 { "\n" } else { "" });
            text.push_str(prefix);
            width = word.len();
        }
        text.push_str(word);
    }
    text.push('\n');
}
