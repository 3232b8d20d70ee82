//! The page of Redis commands, from the server's command table.

use std::collections::BTreeMap;

use moim_server::resp::CommandReference;

use super::{Page, code_list, sentence};

pub(super) fn page() -> Page {
    let mut page = Page::new("Redis commands");
    page.add(
        "Moim has the commands below. A command of Redis takes the same arguments as in Redis; the \
         `MOIM.` commands are Moim's own. Some other commands are [rejected with a \
         reason](#rejected-commands), and the rest get `ERR unknown command`.\n\n\
         *Arguments* counts the words after the command's name. The flags are those that `COMMAND \
         INFO` returns.",
    );
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for command in CommandReference::all() {
        groups.entry(command.group).or_default().push(command);
    }
    for (group, mut commands) in groups {
        commands.sort_by_key(|command| display_name(command.name));
        page.add(format!("## {}", title(group)));
        page.table(["Command", "Arguments", "Description", "Flags"], commands.iter().map(row));
    }
    page.add("## Rejected commands");
    page.add("The error reply to each of these commands gives the reason.");
    let rejected = CommandReference::rejected().iter().map(|(names, reason)| {
        [code_list(names.iter().copied().map(display_name)), sentence(reason)]
    });
    page.table(["Commands", "Reason"], rejected);
    page
}

fn row(command: &CommandReference) -> [String; 4] {
    let count = usize::from(command.arity.unsigned_abs()) - command.name.split('|').count();
    let or_more = if command.arity < 0 { " or more" } else { "" };
    let upgrade = if command.needs_upgrade {
        " In an upgraded cluster, it works after `moim upgrade finish`."
    } else {
        ""
    };
    [
        format!("`{}`", display_name(command.name)),
        format!("{count}{or_more}"),
        sentence(command.summary) + upgrade,
        command.flags.join(", "),
    ]
}

fn display_name(name: &str) -> String {
    name.to_ascii_uppercase().replace('|', " ")
}

fn title(group: &str) -> String {
    match group {
        "generic" => "Keys".to_owned(),
        "hyperloglog" => "HyperLogLog".to_owned(),
        _ => group[..1].to_ascii_uppercase() + &group[1..],
    }
}
