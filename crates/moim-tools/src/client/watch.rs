//! `moim status --watch`: prints a report again and again until the user interrupts it.

use std::collections::BTreeSet;
use std::time::Duration;

use moim_api::document::Nodes;

use super::node::Node;
use super::parallel;
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::print::{self, Reader};

/// The timeout of a request. It is short, so that a node that hangs does not freeze the display.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The terminal's sequences that move the cursor to the top, erase the rest of a line, and erase the
/// rest of the screen. Overwriting the previous report does not flicker, as clearing it first would.
const HOME: &str = "\x1b[H";
const ERASE_LINE: &str = "\x1b[K";
const ERASE_BELOW: &str = "\x1b[J";
const ERASE_SCREEN: &str = "\x1b[2J";

/// Asks a node for a report, and formats it as lines of text or as one line of JSON.
pub(super) type Report = fn(&Node) -> Result<String, Trouble>;

/// Prints reports until standard output has no reader. It fails only if the first report does.
pub(super) fn run(node: &Node, report: Report, interval: Duration) -> Ended {
    let is_json = node.json();
    let redraws = print::is_terminal() && !is_json;
    let mut outcome: Result<String, Trouble> = Ok(report(node)?);
    let mut source = Source::new(node);
    if redraws {
        print::raw(ERASE_SCREEN.as_bytes())?;
    }
    loop {
        let text = match outcome {
            Ok(text) if redraws => frame(&text, screen_size()),
            Ok(text) if is_json => text,
            Ok(text) => text + "\n",
            Err(trouble) if redraws => frame(&format!("retrying: {trouble}"), screen_size()),
            Err(trouble) => {
                trouble.report();
                String::new()
            }
        };
        if print::raw(text.as_bytes())? == Reader::Gone {
            return Ok(Ending::Done);
        }
        std::thread::sleep(interval);
        outcome = source.ask(report);
    }
}

/// The node that supplies the reports. If it stops answering, another member replaces it.
struct Source {
    node: Node,
    /// The address that the user named, which may be a load balancer.
    first: String,
    /// The HTTP addresses of the members.
    members: BTreeSet<String>,
}

impl Source {
    fn new(node: &Node) -> Self {
        let first = node.address().to_owned();
        let node = node.like_within(first.clone(), TIMEOUT);
        let mut source = Self { node, first, members: BTreeSet::new() };
        source.update_members();
        source
    }

    fn update_members(&mut self) {
        if let Ok(Nodes { nodes }) = self.node.get("/v1/nodes") {
            self.members = nodes
                .into_iter()
                .filter(|it| self.node.client().may_log_in_at(it))
                .map(|member| member.addresses.http)
                .collect();
        }
    }

    fn ask(&mut self, report: Report) -> Result<String, Trouble> {
        let text = report(&self.node).or_else(|trouble| {
            self.node = self.replacement().ok_or(trouble)?;
            report(&self.node)
        })?;
        self.update_members();
        Ok(text)
    }

    /// Returns another node that answers.
    fn replacement(&self) -> Option<Node> {
        let addresses = std::iter::once(&self.first).chain(&self.members);
        let others: Vec<_> = addresses.filter(|address| *address != self.node.address()).collect();
        let answering = parallel(&others, |&address| {
            let node = self.node.like_within(address.clone(), TIMEOUT);
            node.get::<Nodes>("/v1/nodes").is_ok().then_some(node)
        });
        answering.into_iter().flatten().next()
    }
}

/// The rows and columns of the terminal. A terminal that reports no size is taken as unlimited.
fn screen_size() -> (usize, usize) {
    let size = rustix::termios::tcgetwinsize(std::io::stdout());
    let (rows, columns) = size.map_or((0, 0), |size| (size.ws_row, size.ws_col));
    let known = |count: u16| if count == 0 { usize::MAX } else { count.into() };
    (known(rows), known(columns))
}

/// Returns the output that replaces the screen's content with `text`. Long lines wrap. Lines that do
/// not fit are omitted, because scrolling would hide the summary at the top.
fn frame(text: &str, (rows, columns): (usize, usize)) -> String {
    // The last column stays empty, because terminals differ in how they erase after a full line.
    let width = columns.saturating_sub(1).max(1);
    let mut lines = Vec::new();
    for line in text.lines() {
        let letters: Vec<char> = line.chars().collect();
        lines.extend(letters.chunks(width).map(|part| part.iter().collect::<String>()));
        lines.extend(line.is_empty().then(String::new));
    }
    // The cursor needs the last row.
    let height = rows.saturating_sub(1).max(1);
    if lines.len() > height {
        let omitted = lines.split_off(height - 1).len();
        lines.push(format!("… {omitted} more lines"));
    }
    let separator = format!("{ERASE_LINE}\n");
    format!("{HOME}{}{separator}{ERASE_BELOW}", lines.join(&separator))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str, size: (usize, usize)) -> String {
        let frame = frame(text, size);
        let inner = frame.strip_prefix(HOME).unwrap().strip_suffix(ERASE_BELOW).unwrap();
        inner.replace(ERASE_LINE, "")
    }

    #[test]
    fn a_frame_fits_the_screen() {
        let text = "abcdefg\n\nhi\n";
        assert_eq!(shown(text, (usize::MAX, usize::MAX)), text);
        assert_eq!(shown(text, (5, 5)), "abcd\nefg\n\nhi\n");
        assert_eq!(shown(text, (4, 5)), "abcd\nefg\n… 2 more lines\n");
        assert_eq!(shown(text, (1, 1)), "… 10 more lines\n");
    }
}
