//! The binary protocol and SASL, with a client that sends packets.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::Cluster;

use crate::memcached::libraries::start_memcached;
use crate::memcached::{ALL, connect, start};

const GET: u8 = 0x00;
const SET: u8 = 0x01;
const ADD: u8 = 0x02;
const INCREMENT: u8 = 0x05;
const FLUSH: u8 = 0x08;
const NOOP: u8 = 0x0a;
const VERSION: u8 = 0x0b;
const GET_KEY_QUIETLY: u8 = 0x0d;
const APPEND: u8 = 0x0e;
const SET_QUIETLY: u8 = 0x11;
const TOUCH: u8 = 0x1c;
const SASL_LIST: u8 = 0x20;
const SASL_AUTHENTICATE: u8 = 0x21;

/// The extras of a `set`: the flags 7 and no expiry.
const FLAGS_7: [u8; 8] = [0, 0, 0, 7, 0, 0, 0, 0];

/// A request or a response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Packet {
    opcode: u8,
    status: u16,
    opaque: u32,
    cas: u64,
    extras: Vec<u8>,
    key: Vec<u8>,
    value: Vec<u8>,
}

fn request(opcode: u8, extras: &[u8], key: &str, value: &str) -> Packet {
    Packet {
        opcode,
        extras: extras.to_vec(),
        key: key.into(),
        value: value.into(),
        ..Packet::default()
    }
}

struct Client(TcpStream);

impl Client {
    fn of(cluster: &Cluster, server: u16) -> Result<Self> {
        Ok(Self(moim_e2e::redis::connect(cluster.addresses(server).memcached())?))
    }

    fn send(&mut self, requests: &[Packet]) -> Result<()> {
        let mut bytes = Vec::new();
        for Packet { opcode, opaque, cas, extras, key, value, .. } in requests {
            bytes.extend([0x80, *opcode]);
            bytes.extend(u16::try_from(key.len())?.to_be_bytes());
            bytes.extend([u8::try_from(extras.len())?, 0, 0, 0]);
            bytes.extend(u32::try_from(extras.len() + key.len() + value.len())?.to_be_bytes());
            bytes.extend(
                [&opaque.to_be_bytes()[..], &cas.to_be_bytes(), extras, key, value].concat(),
            );
        }
        Ok(self.0.write_all(&bytes)?)
    }

    /// Returns the next response, or `None` if the server has closed the connection.
    fn receive(&mut self) -> Result<Option<Packet>> {
        let mut header = [0; 24];
        if self.0.read(&mut header[..1])? == 0 {
            return Ok(None);
        }
        self.0.read_exact(&mut header[1..])?;
        ensure!(header[0] == 0x81, "{header:?}");
        let mut extras = vec![0; u32::from_be_bytes(header[8..12].try_into()?).try_into()?];
        self.0.read_exact(&mut extras)?;
        let mut key = extras.split_off(header[4].into());
        let value = key.split_off(u16::from_be_bytes([header[2], header[3]]).into());
        Ok(Some(Packet {
            opcode: header[1],
            status: u16::from_be_bytes([header[6], header[7]]),
            opaque: u32::from_be_bytes(header[12..16].try_into()?),
            cas: u64::from_be_bytes(header[16..].try_into()?),
            extras,
            key,
            value,
        }))
    }

    /// Sends a request, and fails unless its response has this status.
    fn expect(&mut self, request: Packet, status: u16) -> Result<Packet> {
        let opcode = request.opcode;
        self.send(&[Packet { opaque: 0xdead_beef, ..request }])?;
        let response = self.receive()?.context("the server closed the connection")?;
        let found = (response.opcode, response.opaque, response.status);
        ensure!(found == (opcode, 0xdead_beef, status), "{opcode:#x} got {response:?}");
        Ok(response)
    }

    /// Sends these requests at once, and returns all their responses.
    fn pipeline(&mut self, requests: &[Packet]) -> Result<Vec<Packet>> {
        self.send(&[requests, &[request(NOOP, &[], "", "")]].concat())?;
        let mut responses = Vec::new();
        loop {
            match self.receive()?.with_context(|| format!("closed after {responses:?}"))? {
                Packet { opcode: NOOP, .. } => return Ok(responses),
                response => responses.push(response),
            }
        }
    }
}

#[test]
#[ignore = "long"]
fn binary_clients_share_items_and_tokens_with_text_clients() -> Result<()> {
    let cluster = start(1, |_| {})?;
    let (mut client, mut text) = (Client::of(&cluster, 1)?, connect(&cluster, 1)?);
    let cas = client.expect(request(SET, &FLAGS_7, "k", "41"), 0)?.cas;
    text.expect(&["gets k"], &[&format!("VALUE k 7 2 {cas}"), "41", "END"])?;
    client.expect(request(ADD, &FLAGS_7, "k", "x"), 2)?;
    client.expect(Packet { cas: cas + 1, ..request(SET, &FLAGS_7, "k", "x") }, 2)?;
    let by_one = [&1_u64.to_be_bytes()[..], &[0; 12]].concat();
    let counted = client.expect(Packet { cas, ..request(INCREMENT, &by_one, "k", "") }, 0)?;
    ensure!(counted.value == 42_u64.to_be_bytes(), "{counted:?}");

    let large = "x".repeat(100_000);
    let reads = ["large", "missing", "k"].map(|key| request(GET_KEY_QUIETLY, &[], key, ""));
    let found = client
        .pipeline(&[&[request(SET_QUIETLY, &FLAGS_7, "large", &large)], &reads[..]].concat())?;
    ensure!(found.len() == 2 && found[0].value == large.as_bytes());
    let item = Packet { cas: counted.cas, ..request(GET_KEY_QUIETLY, &FLAGS_7[..4], "k", "42") };
    ensure!(found[1] == item, "{:?}", found[1]);

    // The second value is too large for the parser to keep.
    for bytes in [2 << 20, 18 << 20] {
        client.expect(request(SET, &FLAGS_7, "large", "old"), 0)?;
        client.expect(request(SET_QUIETLY, &FLAGS_7, "large", &"x".repeat(bytes)), 3)?;
        client.expect(request(GET, &[], "large", ""), 1)?;
    }
    client.expect(request(0x7f, &[1], "k", "v"), 0x81)?;
    client.expect(request(FLUSH, &[0, 0, 0, 9], "", ""), 4)?;
    client.expect(request(FLUSH, &[], "", ""), 0)?;
    client.expect(request(GET, &[], "k", ""), 1)?;
    for invalid in [request(SET, &[], "k", "v"), request(GET, &[], &"k".repeat(251), "")] {
        let mut client = Client::of(&cluster, 1)?;
        client.expect(invalid, 4)?;
        ensure!(client.receive()?.is_none());
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn sasl_accepts_any_credentials_until_the_cluster_has_a_user() -> Result<()> {
    let cluster = start(1, |_| {})?;
    let login = || request(SASL_AUTHENTICATE, &[], "PLAIN", "\0shop\0anything");
    Client::of(&cluster, 1)?.expect(login(), 0)?;
    cluster.call(1, &["ACL", "SETUSER", "app", "on", ">secret"])?;
    Client::of(&cluster, 1)?.expect(login(), 0x20).map(drop)
}

#[test]
#[ignore = "long"]
fn binary_clients_log_in_with_sasl_and_obey_their_users_rules() -> Result<()> {
    let cluster = start(1, |server| server.password = Some("sesame".to_owned()))?;
    cluster.call(1, &["ACL", "SETUSER", "app", "on", ">secret", "~app:*", "%W~log:*", "+@all"])?;
    let mut stranger = Client::of(&cluster, 1)?;
    stranger.expect(request(VERSION, &[], "", ""), 0)?;
    stranger.expect(request(SET, &FLAGS_7, "app:1", "v"), 0x20)?;
    ensure!(stranger.receive()?.is_none());

    let mut client = Client::of(&cluster, 1)?;
    ensure!(client.expect(request(SASL_LIST, &[], "", ""), 0)?.value == b"PLAIN");
    for (mechanism, message, status) in [
        ("CRAM-MD5", "", 0x20),
        ("PLAIN", "\0app\0mistake", 0x20),
        ("PLAIN", "default\0app\0secret", 0x20),
        ("PLAIN", "\0app\0secret", 0),
    ] {
        client.expect(request(SASL_AUTHENTICATE, &[], mechanism, message), status)?;
    }
    client.expect(request(GET, &[], "app:1", ""), 1)?;
    client.expect(request(SET, &FLAGS_7, "log:1", "v"), 0)?;
    ensure!(client.expect(request(GET, &[], "log:1", ""), 0x20)?.value.starts_with(b"NOPERM"));
    let touched = client.expect(request(TOUCH, &[0; 4], "log:1", ""), 0)?;
    ensure!(touched.cas == 0 && touched.extras == [0; 4], "{touched:?}");

    client.expect(request(SET, &FLAGS_7, "app:1", "v"), 0)?;
    // The token is a hash of the whole value, so only a user who may read the key gets it.
    ensure!(client.expect(request(APPEND, &[], "log:1", "x"), 0)?.cas == 0);
    ensure!(client.expect(request(APPEND, &[], "app:1", "x"), 0)?.cas != 0);

    // No value may follow the error of a quiet read.
    client.send(&["app:1", "log:1", "app:1"].map(|key| request(GET_KEY_QUIETLY, &[], key, "")))?;
    for status in [Some(0), Some(0x20), None] {
        let response = client.receive()?;
        ensure!(response.as_ref().map(|it| it.status) == status, "{response:?}");
    }
    ensure!(!cluster.log(1).contains("mistake"));
    Ok(())
}

/// A valid request with random arguments, together with the requests that it needs to stay comparable.
fn random_requests(random: &mut fastrand::Rng) -> Vec<Packet> {
    let key = ["a", "b", "c d"][random.usize(..3)];
    let value = ["", "1", "7", "x"][random.usize(..4)];
    let expiry = [0, 0, 9_000, 2_592_001_u32][random.usize(..4)].to_be_bytes();
    let flags_and_expiry = [random.u32(..).to_be_bytes(), expiry].concat();
    let mut pick = |opcodes: &[u8]| opcodes[random.usize(..opcodes.len())];
    let (kind, creation) = (pick(&[0, 0, 1, 1, 2, 3, 4, 5]), [pick(&[0, 0xff]); 4]);
    let mut first = match kind {
        0 => request(pick(&[0x00, 0x09, 0x0c, 0x0d]), &[], key, ""),
        1 => request(pick(&[0x01, 0x02, 0x03, 0x11, 0x12, 0x13]), &flags_and_expiry, key, value),
        2 => request(pick(&[0x04, 0x14]), &[], key, ""),
        3 => request(pick(&[0x0e, 0x0f, 0x19, 0x1a]), &[], key, value),
        4 => request(pick(&[0x1c, 0x1d, 0x1e, 0x23, 0x24]), &expiry, key, ""),
        _ => {
            let extras = [&3_u64.to_be_bytes()[..], &5_u64.to_be_bytes(), &creation].concat();
            request(pick(&[0x05, 0x06, 0x15, 0x16]), &extras, key, "")
        }
    };
    // No item has this token.
    first.cas = if random.u8(..8) == 0 { u64::MAX } else { 0 };
    first.opaque = random.u32(..);
    // memcached pads a number that gets shorter, so the next request replaces it.
    let replacement = (kind == 5).then(|| request(SET, &FLAGS_7, key, value));
    // If an item is empty and has another token, memcached reports the first fault and Moim the second.
    let filling = (kind == 5 && first.cas != 0).then(|| request(APPEND, &[], key, "1"));
    filling.into_iter().chain([first]).chain(replacement).collect()
}

#[test]
#[ignore = "long"]
fn random_binary_pipelines_get_the_same_responses_as_from_memcached() -> Result<()> {
    let cluster = start(3, |_| {})?;
    cluster.await_all_up(&ALL)?;
    let _memcached = start_memcached(&cluster, 4)?;
    let mut reference = Client::of(&cluster, 4)?;
    let mut clients =
        ALL.into_iter().map(|it| Client::of(&cluster, it)).collect::<Result<Vec<_>>>()?;
    let without_tokens = |responses: Vec<Packet>| -> Vec<Packet> {
        responses.into_iter().map(|it| Packet { cas: it.cas.min(1), ..it }).collect()
    };
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..500 {
        let requests: Vec<_> = (0..8).flat_map(|_| random_requests(&mut random)).collect();
        let expected = without_tokens(reference.pipeline(&requests)?);
        let responses = without_tokens(clients[round % 3].pipeline(&requests)?);
        ensure!(
            responses == expected,
            "round {round}: {requests:?}\ngot {responses:?}\nnot {expected:?}"
        );
    }
    Ok(())
}
