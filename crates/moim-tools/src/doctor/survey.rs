//! Collects the documents that the rules of `moim doctor` examine.
//!
//! The first node that answers supplies the list of members. Each server is then asked at its
//! advertised HTTP address. A server that is down, hangs or rejects the password is recorded as
//! such, and does not stop the survey.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use moim_api::doctor::{Answer, ClosedAddress, Server, Silence, Source, Survey};
use moim_api::document;
use serde::de::DeserializeOwned;

use crate::client::node::{NoResponse, Node};
use crate::client::parallel;

/// Surveys the cluster of the first seed that answers. If none does, it returns each seed's address
/// and failure.
pub(super) fn take(seeds: &[Node], timeout: Duration) -> Result<Survey, Vec<(String, Silence)>> {
    let at = |address: &str| seeds[0].beside(address.to_owned(), timeout);
    let answers = parallel(seeds, |seed| Answer::request(&at(seed.address())));
    let mut silences = Vec::new();
    for (seed, answer) in seeds.iter().zip(answers) {
        match answer {
            Ok(first) => return Ok(survey_from(&at(seed.address()), first, timeout)),
            Err(silence) => silences.push((seed.address().to_owned(), silence)),
        }
    }
    Err(silences)
}

fn survey_from(seed: &Node, first: Answer, timeout: Duration) -> Survey {
    let servers = parallel(&Server::group(&first.nodes), |(_, nodes)| {
        let member = nodes.iter().find(|it| seed.client().may_log_in_at(it)).unwrap_or(&nodes[0]);
        let mut server = examine(&seed.member(member, timeout), nodes, &first, timeout);
        if !seed.client().may_log_in_at(member)
            && matches!(server.answer, Err(Silence::Unauthorized))
        {
            server.answer = Err(Silence::PasswordWithheld);
        }
        server
    });
    let listed: Option<document::Namespaces> = Source::get(seed, "/v1/namespaces").ok();
    Survey::new(first, seed.address(), servers, listed.map_or_default(|it| it.namespaces))
}

/// Asks one server, and tries its client ports.
fn examine(client: &Node, nodes: &[document::Node], first: &Answer, timeout: Duration) -> Server {
    let Server { address, mut answer, mut closed, .. } =
        Server::new(client.address(), nodes, Answer::request(client));
    if let Err(silence) = &answer
        && nodes.iter().any(|node| node.own)
    {
        // This is the first node, which has answered at the address that the user gave.
        let error = match silence {
            Silence::Failed(error) | Silence::Tls(error) | Silence::NoReport(error) => {
                error.clone()
            }
            Silence::Unauthorized | Silence::PasswordWithheld | Silence::Stranger(_) => {
                "another server answers there".to_owned()
            }
        };
        closed.push(ClosedAddress { port: "http", address: address.clone(), error });
        answer = Ok(first.clone());
    }
    // A server that is stopping or halted closes its client ports on purpose.
    if answer.as_ref().is_ok_and(|answer| answer.status.ready) {
        let mut ports: Vec<_> = nodes.iter().map(|node| ("redis", &node.addresses.redis)).collect();
        ports.extend(nodes.iter().map(|node| ("cluster", &node.addresses.cluster)));
        ports.dedup();
        let tried = parallel(&ports, |&(port, address)| {
            let error = connect(address, timeout).err()?;
            Some(ClosedAddress { port, address: address.clone(), error })
        });
        closed.extend(tried.into_iter().flatten());
    }
    Server { address, nodes: nodes.to_vec(), answer, closed }
}

impl Source for Node {
    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Silence> {
        let reply = self.probe(path).map_err(|why| match why {
            NoResponse::Tls(error) => Silence::Tls(error),
            NoResponse::Other(error) => Silence::Failed(error),
        })?;
        if reply.status == 400 && String::from_utf8_lossy(&reply.body).contains(":tls-required") {
            return Err(Silence::Tls("it requires TLS; add --tls-ca FILE or --tls".to_owned()));
        }
        if reply.status == 401 {
            return Err(Silence::Unauthorized);
        }
        self.document(&reply).map_err(|trouble| Silence::Failed(trouble.to_string()))
    }
}

/// Opens a TCP connection and closes it again.
fn connect(address: &str, timeout: Duration) -> Result<(), String> {
    let mut last_error = "the name has no address".to_owned();
    for at in address.to_socket_addrs().map_err(|error| error.to_string())? {
        match TcpStream::connect_timeout(&at, timeout) {
            Ok(_stream) => return Ok(()),
            Err(error) => last_error = error.to_string(),
        }
    }
    Err(last_error)
}
