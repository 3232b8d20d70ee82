//! Conversations of several clients that wait for each other, for the tests of pub/sub and of blocking commands.

use std::time::Duration;

use super::harness::{Client, Ports, encode};

const CLIENTS: usize = 4;

/// Clients of one server. Client `n` has the connection id `n + 1`.
pub(super) struct Conversation<'a> {
    ports: &'a Ports,
    pub(super) clients: Vec<Client>,
}

impl<'a> Conversation<'a> {
    pub(super) async fn begin(ports: &'a Ports) -> Self {
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            clients.push(Client::connect(ports.plain).await);
        }
        Self { ports, clients }
    }

    /// Runs lines of the form `client: request ;; request → reply ;; reply`. A line without requests only reads. A reply
    /// that ends in `…` is compared by its beginning. `<blocked>` as the last reply waits until the client is blocked.
    pub(super) async fn run(&mut self, lines: &[&str]) {
        for line in lines {
            let (client, rest) = line.split_once(':').unwrap();
            let client: usize = client.parse().unwrap();
            let (requests, expected) = rest.split_once('→').unwrap();
            let requests = requests.split(";;").map(str::trim).filter(|it| !it.is_empty());
            let bytes: Vec<u8> = requests.flat_map(encode).collect();
            let mut expected: Vec<&str> = expected.split(";;").map(str::trim).collect();
            let blocks = expected.pop_if(|last| *last == "<blocked>").is_some();
            let got = self.clients[client].say(&bytes, expected.len()).await;
            let is_like = |(got, expected): (&String, &&str)| {
                expected.strip_suffix('…').map_or(got == expected, |start| got.starts_with(start))
            };
            let is_right = got.len() == expected.len() && got.iter().zip(&expected).all(is_like);
            assert!(is_right, "{line}\n{got:?}");
            let connection = || self.ports.server.connection(client as u64 + 1);
            until(|| !blocks || connection().is_some_and(|it| it.routing.is_blocked())).await;
        }
    }
}

/// Waits until a condition holds, for a minute at most.
pub(super) async fn until(mut condition: impl FnMut() -> bool) {
    for _ in 0..12_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("the condition did not become true");
}
