//! The commands of the loads, with the replies that they must get.

use moim_commands::OwnedArguments;
use moim_commands::program::sha1_hex;

/// The most elements that one command adds while a collection is filled. Each command rewrites most pages of an index.
pub(crate) const FILL_ELEMENTS: u64 = 100_000;

/// The inputs from which a load makes the commands of one request.
pub(crate) struct Inputs<'a> {
    /// The keys of this request. No other request uses them.
    pub(crate) keys: &'a [String],
    /// The position of this request among the load's `requests`.
    pub(crate) number: u64,
    pub(crate) requests: u64,
    /// 1 during the warm-up, and 2 from the measurement on.
    pub(crate) pass: u64,
    /// The size of the collection that the requests share, if there is one.
    pub(crate) elements: u64,
}

pub(crate) struct Command {
    pub(crate) words: OwnedArguments,
    /// The reply in RESP2, with spaces for line ends. A final `…` stands for any rest.
    pub(crate) reply: String,
}

/// Makes the commands of one request.
pub(crate) type Script = fn(&Inputs<'_>) -> Vec<Command>;

impl Command {
    pub(crate) fn accepts(&self, reply: &str) -> bool {
        let reply = reply.trim_end().replace("\r\n", " ");
        match self.reply.strip_suffix('…') {
            Some(start) => reply.starts_with(start),
            None => reply == self.reply,
        }
    }
}

pub(crate) fn command(line: &str, reply: &str) -> Command {
    let words: Vec<_> = line.split(' ').collect();
    Command { words: OwnedArguments::of(&words), reply: reply.to_owned() }
}

/// A list of one [`Command`], from two format strings.
macro_rules! one {
    ($line:literal, $reply:literal) => {
        vec![command(&format!($line), &format!($reply))]
    };
}

fn bulk(text: &str) -> String {
    format!("${} {text}", text.len())
}

pub(crate) fn joined<T>(items: impl IntoIterator<Item = T>, text: impl Fn(T) -> String) -> String {
    items.into_iter().map(text).collect::<Vec<_>>().join(" ")
}

impl Inputs<'_> {
    fn key(&self) -> &str {
        &self.keys[0]
    }

    /// Selects another of the request's two keys in each pass.
    fn with_key_of_pass(&self) -> Self {
        Self { keys: &self.keys[usize::from(self.pass > 1)..][..1], ..*self }
    }

    /// An element of the collection. The elements of consecutive requests are far apart, and differ between the passes.
    fn element(&self) -> u64 {
        (self.pass * self.requests + self.number) * 618_041 % self.elements
    }

    /// The elements that this request adds while the collection is filled.
    pub(crate) fn filled(&self) -> std::ops::Range<u64> {
        self.number * FILL_ELEMENTS..self.elements.min((self.number + 1) * FILL_ELEMENTS)
    }
}

/// A value of 32 bytes.
fn value(key: &str, pass: u64) -> String {
    format!("value-{pass}-under-{key}")
}

pub(crate) fn fill_strings(inputs: &Inputs<'_>) -> Vec<Command> {
    let set = |key: &String| command(&format!("set {key} {}", value(key, 2)), "+OK");
    inputs.keys.iter().map(set).collect()
}

pub(crate) fn get(inputs: &Inputs<'_>) -> Vec<Command> {
    let get = |key: &String| command(&format!("get {key}"), &bulk(&value(key, 2)));
    inputs.keys.iter().map(get).collect()
}

pub(crate) fn get_unread(inputs: &Inputs<'_>) -> Vec<Command> {
    get(&inputs.with_key_of_pass())
}

pub(crate) fn mget(inputs: &Inputs<'_>) -> Vec<Command> {
    let (keys, count) = (inputs.keys.join(" "), inputs.keys.len());
    let values = joined(inputs.keys, |key| bulk(&value(key, 2)));
    one!("mget {keys}", "*{count} {values}")
}

pub(crate) fn set(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, value) = (inputs.key(), value(inputs.key(), inputs.pass));
    one!("set {key} {value}", "+OK")
}

pub(crate) fn set_new(inputs: &Inputs<'_>) -> Vec<Command> {
    set(&inputs.with_key_of_pass())
}

/// Writes a key of 14 bytes and a value of 16.
pub(crate) fn set_short(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, pass) = (&inputs.key()[4..], inputs.pass);
    one!("set {key} {pass:016}", "+OK")
}

pub(crate) fn get_short(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, pass) = (&inputs.key()[4..], inputs.pass);
    one!("get {key}", "$16 {pass:016}")
}

pub(crate) fn set_and_get(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, value) = (inputs.key(), bulk(&value(inputs.key(), inputs.pass)));
    set(inputs).into_iter().chain(one!("get {key}", "{value}")).collect()
}

/// A value of 2 KB.
fn session(key: &str) -> String {
    format!("{key:.<2048}")
}

pub(crate) fn set_session(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, value) = (inputs.key(), session(inputs.key()));
    one!("set {key} {value} ex 1800", "+OK")
}

pub(crate) fn get_session(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, value) = (inputs.key(), bulk(&session(inputs.key())));
    one!("get {key}", "{value}")
}

/// Three of 16 requests are a `SET`, and the others a `GET`.
pub(crate) fn few_writes(inputs: &Inputs<'_>) -> Vec<Command> {
    if inputs.number % 16 % 5 == 3 { set(inputs) } else { get(inputs) }
}

/// Of five requests, two read a session, two refresh one, and one saves one.
pub(crate) fn session_mix(inputs: &Inputs<'_>) -> Vec<Command> {
    match inputs.number % 5 {
        0 | 2 => get_session(inputs),
        1 | 3 => expire_session(inputs),
        _ => set_session(inputs),
    }
}

pub(crate) fn expire_session(inputs: &Inputs<'_>) -> Vec<Command> {
    let key = inputs.key();
    one!("expire {key} 1800", ":1")
}

pub(crate) fn getex_session(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, value) = (inputs.key(), bulk(&session(inputs.key())));
    one!("getex {key} ex 1800", "{value}")
}

fn session_field(field: u64, pass: u64) -> String {
    format!("{:.<200}", format!("{field}:{pass}"))
}

fn write_session_hash(key: &str, pass: u64, added: u64) -> Vec<Command> {
    let fields = joined(0..10, |field| format!("field{field} {}", session_field(field, pass)));
    one!("hset {key} {fields}", ":{added}")
}

pub(crate) fn fill_session_hash(inputs: &Inputs<'_>) -> Vec<Command> {
    write_session_hash(inputs.key(), 0, 10)
}

pub(crate) fn save_session_hash(inputs: &Inputs<'_>) -> Vec<Command> {
    write_session_hash(inputs.key(), inputs.pass, 0)
}

pub(crate) fn get_first_field(inputs: &Inputs<'_>) -> Vec<Command> {
    let key = inputs.key();
    let value = bulk(&session_field(5, 0));
    one!("hget {key} field5", "{value}")
}

pub(crate) fn get_saved_field(inputs: &Inputs<'_>) -> Vec<Command> {
    let key = inputs.key();
    let value = bulk(&session_field(5, 2));
    one!("hget {key} field5", "{value}")
}

pub(crate) fn mset(inputs: &Inputs<'_>) -> Vec<Command> {
    let pairs = joined(inputs.keys, |key| format!("{key} {}", value(key, inputs.pass)));
    one!("mset {pairs}", "+OK")
}

pub(crate) fn incr(inputs: &Inputs<'_>) -> Vec<Command> {
    let incr = |key| command(&format!("incr {key}"), &format!(":{}", inputs.pass));
    inputs.keys.iter().map(incr).collect()
}

pub(crate) fn fill_counter(inputs: &Inputs<'_>) -> Vec<Command> {
    let key = inputs.key();
    one!("incrby {key} 2", ":2")
}

pub(crate) fn fill_other_counters(inputs: &Inputs<'_>) -> Vec<Command> {
    inputs.filled().map(|number| command(&format!("incr other:{number:012}"), ":1")).collect()
}

pub(crate) fn fill_other_strings(inputs: &Inputs<'_>) -> Vec<Command> {
    inputs.filled().map(|number| command(&format!("set other:{number:012} v"), "+OK")).collect()
}

pub(crate) fn list_none(_: &Inputs<'_>) -> Vec<Command> {
    one!("keys missing:*", "*0")
}

pub(crate) fn list_all(inputs: &Inputs<'_>) -> Vec<Command> {
    let count = inputs.elements;
    one!("keys *", "*{count} …")
}

/// The first page of a script's scan. Its reply is the number of keys in that page.
pub(crate) fn scan_in_script(_: &Inputs<'_>) -> Vec<Command> {
    one!("eval return#redis.call('scan',0)[2] 0", ":1000")
}

pub(crate) fn get_counters(inputs: &Inputs<'_>) -> Vec<Command> {
    inputs.keys.iter().map(|key| command(&format!("get {key}"), "$1 2")).collect()
}

/// Increments a key that does not exist, in a slot that the warm-up has used.
pub(crate) fn incr_new(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, pass) = (inputs.key(), inputs.pass);
    one!("incr {{{key}}}{pass}", ":1")
}

pub(crate) fn incr_shared(_: &Inputs<'_>) -> Vec<Command> {
    one!("incr shared", ":…")
}

pub(crate) fn incr_own_and_shared(inputs: &Inputs<'_>) -> Vec<Command> {
    incr(inputs).into_iter().chain(incr_shared(inputs)).collect()
}

fn large_value() -> String {
    "x".repeat(300_000)
}

pub(crate) fn fill_large_value(_: &Inputs<'_>) -> Vec<Command> {
    vec![command(&format!("set large {}", large_value()), "+OK")]
}

pub(crate) fn incr_and_get_large(inputs: &Inputs<'_>) -> Vec<Command> {
    incr(inputs).into_iter().chain([command("get large", &bulk(&large_value()))]).collect()
}

pub(crate) fn get_shared(inputs: &Inputs<'_>) -> Vec<Command> {
    let sum = bulk(&(2 * inputs.requests).to_string());
    one!("get shared", "{sum}")
}

/// Increments the request's two keys in a transaction.
pub(crate) fn multi(inputs: &Inputs<'_>) -> Vec<Command> {
    let queued = inputs.keys.iter().map(|key| command(&format!("incr {key}"), "+QUEUED"));
    let pass = inputs.pass;
    let multi = one!("multi", "+OK").into_iter();
    multi.chain(queued).chain(one!("exec", "*2 :{pass} :{pass}")).collect()
}

/// Writes a hash, gives it a deadline, and then writes and reads two other keys.
pub(crate) fn mixed(inputs: &Inputs<'_>) -> Vec<Command> {
    let (keys, pass) = (inputs.keys, inputs.pass);
    vec![
        command(&format!("hset {} field {pass}", keys[0]), ":…"),
        command(&format!("expire {} 3600", keys[0]), ":1"),
        command(&format!("set {} {pass}", keys[1]), "+OK"),
        command(&format!("get {}", keys[2]), "$-1"),
    ]
}

pub(crate) fn multi_in_one_slot(inputs: &Inputs<'_>) -> Vec<Command> {
    let keys = ["a", "b"].map(|end| format!("{{{}}}{end}", inputs.key()));
    multi(&Inputs { keys: &keys, ..*inputs })
}

/// Increments the request's keys in Lua. Only the warm-up sends the script's text.
pub(crate) fn script(inputs: &Inputs<'_>) -> Vec<Command> {
    const TEXT: &str =
        "local n for _, key in ipairs(KEYS) do n = redis.call('incr', key) end return n";
    let (name, script) = match inputs.pass {
        1 => ("eval", TEXT.to_owned()),
        _ => ("evalsha", sha1_hex(TEXT.as_bytes())),
    };
    let mut words = vec![name.to_owned(), script, inputs.keys.len().to_string()];
    words.extend_from_slice(inputs.keys);
    vec![Command { words: OwnedArguments::of(&words), reply: format!(":{}", inputs.pass) }]
}

/// Makes one attempt to pop from empty lists.
pub(crate) fn brpop_once(inputs: &Inputs<'_>) -> Vec<Command> {
    let keys = inputs.keys.join(" ");
    one!("brpop {keys} 0.01", "*-1")
}

/// Waits for five seconds at empty lists.
pub(crate) fn brpop_waiting(inputs: &Inputs<'_>) -> Vec<Command> {
    let keys = inputs.keys.join(" ");
    one!("brpop {keys} 5", "*-1")
}

pub(crate) fn fill_hash(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, fields) = (inputs.key(), joined(0..10, |field| format!("f{field} {:012}", 2)));
    one!("hset {key} {fields}", ":10")
}

pub(crate) fn hget(inputs: &Inputs<'_>) -> Vec<Command> {
    let key = inputs.key();
    one!("hget {key} f5", "$12 000000000002")
}

pub(crate) fn hset(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, pass) = (inputs.key(), inputs.pass);
    one!("hset {key} f5 {pass:012}", ":0")
}

pub(crate) fn fill_small_set(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, members) = (inputs.key(), joined(0..10, |member| format!("{member} m{member}")));
    one!("zadd {key} {members}", ":10")
}

pub(crate) fn zadd_small(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, pass) = (inputs.key(), inputs.pass);
    one!("zadd {key} ch 1{pass} m5", ":1")
}

/// Gives each request a large hash of its own.
pub(crate) fn fill_large_hash(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, fields) = (inputs.key(), joined(0..400, |field| format!("f{field} {:032}", 2)));
    one!("hset {key} {fields}", ":400")
}

pub(crate) fn hget_large(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, value) = (inputs.key(), 2);
    one!("hget {key} f300", "$32 {value:032}")
}

pub(crate) fn fill_page(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, page) = (inputs.key(), ".".repeat(300_000));
    one!("set {key} {page} ex 1800", "+OK")
}

pub(crate) fn append_to_page(inputs: &Inputs<'_>) -> Vec<Command> {
    let (key, length) = (inputs.key(), 300_000 + inputs.pass);
    one!("append {key} x", ":{length}")
}

pub(crate) fn dbsize(inputs: &Inputs<'_>) -> Vec<Command> {
    let keys = inputs.elements;
    one!("dbsize", ":{keys}")
}

pub(crate) fn fill_large_set(inputs: &Inputs<'_>) -> Vec<Command> {
    let members = joined(inputs.filled(), |member| format!("{member} member:{member:012}"));
    let added = inputs.filled().count();
    one!("zadd board {members}", ":{added}")
}

/// Moves a member to a distant rank.
pub(crate) fn zadd_large(inputs: &Inputs<'_>) -> Vec<Command> {
    let member = inputs.element();
    // A small set gets each member several times.
    let visit = (inputs.pass * inputs.requests + inputs.number) / inputs.elements;
    let score = (member + visit) * 7_919 % inputs.elements;
    one!("zadd board ch {score}.5 member:{member:012}", ":1")
}

pub(crate) fn zrange(inputs: &Inputs<'_>) -> Vec<Command> {
    let first = inputs.element().min(inputs.elements - 10);
    let last = first + 9;
    let members = joined(first..=last, |member| format!("$19 member:{member:012}"));
    one!("zrange board {first} {last}", "*10 {members}")
}

pub(crate) fn fill_list(inputs: &Inputs<'_>) -> Vec<Command> {
    let members = joined(inputs.filled(), |member| format!("member:{member:012}"));
    let length = inputs.filled().end;
    one!("lpush queue {members}", ":{length}")
}

pub(crate) fn lpush_and_rpop(inputs: &Inputs<'_>) -> Vec<Command> {
    let key = inputs.key();
    one!("lpush queue {key}", ":…").into_iter().chain(one!("rpop queue", "$19 member:…")).collect()
}

/// Checks that each pass has popped one of the oldest elements for each request.
pub(crate) fn oldest_in_list(inputs: &Inputs<'_>) -> Vec<Command> {
    let oldest = 2 * inputs.requests;
    one!("lindex queue -1", "$19 member:{oldest:012}")
}

pub(crate) fn xadd(inputs: &Inputs<'_>) -> Vec<Command> {
    let key = inputs.key();
    one!("xadd stream * field {key}", "$…")
}

pub(crate) fn xlen(inputs: &Inputs<'_>) -> Vec<Command> {
    let length = 2 * inputs.requests;
    one!("xlen stream", ":{length}")
}
