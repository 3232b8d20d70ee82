//! Tests of programs and of the limits of scripts. The replies of scripts are tested in
//! `moim-resp/tests/resp/scripts.txt`, which is also run against Redis.

use std::time::Duration;

use bytes::Bytes;
use moim_commands::program::{Code, Unfinished};
use moim_commands::{
    Arguments, Held, Keys, Listings, OwnedArguments, Protocol, Refusal, Reply, Rules, Value, table,
};

use super::{Environment, Limits, ScriptRunner, sha1_hex};

const NOW_MS: u64 = 1_700_000_000_000;

const ENVIRONMENT: Environment = Environment {
    call,
    permits: |keys, arguments| Some(keys.permits(table::find(arguments)?, arguments)),
    wall_micros: || NOW_MS * 1_000,
    redis_version: "7.0.15",
};

/// Runs the commands of `moim-commands`. Any other command rejects the script, as in the server.
fn call(keys: &mut Keys, arguments: Arguments<'_>, _read_only: bool) -> Reply {
    match table::find(arguments) {
        Some(command) => command.call(keys, arguments),
        None => keys.refuse_with("ERR This Redis command is not allowed from script".to_owned()),
    }
}

/// The default limits without the time limit, which a slow test machine might reach.
fn untimed() -> Limits {
    Limits { time_max: Duration::MAX, ..Limits::default() }
}

fn programs() -> ScriptRunner {
    ScriptRunner::new(ENVIRONMENT, Limits { steps_max: 1_000_000, ..untimed() })
}

/// The result of a transaction.
#[derive(Debug)]
struct Ran {
    reply: Bytes,
    written: Vec<Bytes>,
    spent_ns: u64,
}

/// Runs commands as a transaction on keys with the given values. Arguments are separated by `|`.
fn run(
    mut scripts: &ScriptRunner,
    held: &[(&'static str, Option<&'static str>)],
    commands: &[&str],
) -> Ran {
    let command = |command: &&str| OwnedArguments::gather(command.split('|').map(str::as_bytes));
    let mut code = Code::transaction(commands.iter().map(command).collect());
    code.listings = Some(Listings::default());
    let mut keys = Keys::new(Rules::default());
    for (key, value) in held {
        let value = value.map(|value| Held::Value(Value::new(value.into(), 0)));
        keys.load(Bytes::from_static(key.as_bytes()), value.unwrap_or_default());
    }
    keys.begin(NOW_MS);
    let reply = code.run(&mut keys, &mut scripts);
    let reply = match keys.end() {
        Ok(()) => reply.reply().unwrap().as_bytes().clone(),
        Err(Unfinished::Unread(keys)) => format!("unread {keys:?}").into(),
        Err(Unfinished::Refused(Refusal::Needs(need))) => format!("needs {need:?}").into(),
        Err(Unfinished::Refused(Refusal::Other(error))) => {
            let mut encoded = Vec::new();
            error.encode(Protocol::Resp2, &mut encoded);
            encoded.into()
        }
        Err(Unfinished::Refused(refusal)) => format!("{refusal:?}").into(),
    };
    Ran {
        reply,
        spent_ns: keys.spent_ns(),
        written: keys.into_edits().map(|edit| edit.key).collect(),
    }
}

#[test]
fn a_script_that_a_limit_stops_undoes_its_whole_transaction() {
    let stopped = "EVAL|redis.call('set', KEYS[1], 2) while true do end|1|a";
    let ran = run(&programs(), &[("a", None), ("b", None)], &["SET|a|1", stopped, "SET|b|1"]);
    assert!(
        ran.reply.starts_with(b"-ERR the script was stopped and has changed nothing"),
        "{ran:?}"
    );
    assert!(ran.written.is_empty());
}

#[test]
fn a_script_cannot_catch_a_refusal_and_go_on() {
    for call in [
        "redis.pcall('info')",
        "pcall(redis.call, 'setrange', 'a', 2e6, 'x')",
        "redis.pcall('monitor')",
    ] {
        let script =
            format!("EVAL|redis.call('incr', 'a') {call} return redis.call('incr', 'a')|0");
        let ran = run(&programs(), &[("a", None)], &[&script]);
        assert!(ran.written.is_empty() && !ran.reply.starts_with(b"*"), "{call}: {ran:?}");
    }
}

#[test]
fn a_script_names_all_keys_that_it_did_not_declare_in_one_run() {
    let script = "EVAL|redis.call('set', KEYS[1], 1) redis.call('get', '{a}c') return redis.call('get', '{a}b')|1|a";
    let ran = run(&programs(), &[("a", None)], &[script]);
    assert_eq!((&*ran.reply, ran.written.len()), (&br#"unread [b"{a}c", b"{a}b"]"#[..], 0));
    let ran = run(&programs(), &[("a", None), ("{a}b", Some("x")), ("{a}c", None)], &[script]);
    assert_eq!(ran.reply, "*1\r\n$1\r\nx\r\n");
}

#[test]
fn the_text_of_a_script_is_needed_only_once() {
    let (programs, call) =
        (programs(), format!("EVALSHA|{}|0", sha1_hex(b"return 6").to_uppercase()));
    assert_eq!(run(&programs, &[], &[&call]).reply, "needs ScriptText");
    run(&programs, &[], &["EVAL|return 6|0"]);
    assert_eq!(run(&programs, &[], &[&call]).reply, "*1\r\n:6\r\n");
}

#[test]
fn nothing_passes_from_one_script_to_the_next() {
    let programs = programs();
    let leaks = [
        "KEYS[1] = 'x'",
        "table.insert(string, 'x')",
        "rawset(redis, 'x', 'x')",
        "string.x = 'x'",
        "getmetatable('').__index.x = 'x'",
        "cjson.encode_number_precision(1)",
        "redis.setresp(3)",
        "table.sort(_G)",
        "table.remove(math, 1)",
        "next(redis)",
        "for name, value in pairs(_G) do if type(value) == 'table' then pcall(rawset, value, 'x', 'x') end end",
        "local t = {} while true do t[#t + 1] = {} end",
    ];
    let look = "EVAL|return {#KEYS, #string, #math, #_G, tostring(rawget(redis, 'x')), tostring(string.x), \
                tostring(('').x), cjson.encode(0.25), tostring(redis.call('get', 'k')), tostring(rawget(_G, 'x'))}|0";
    let expected = run(&programs, &[("k", None)], &[look]).reply;
    assert!(expected.starts_with(b"*1\r\n*10\r\n:0\r\n"), "{expected:?}");
    for leak in leaks {
        run(&programs, &[("k", None)], &[&format!("EVAL|{leak}|0")]);
        assert_eq!(run(&programs, &[("k", None)], &[look]).reply, expected, "{leak}");
    }
}

#[test]
fn the_same_program_has_the_same_result() {
    let script = "EVAL|local t = {} for i = 1, 100 do t[math.random(1e6)] = i end \
                  local s = redis.call('time')[1] for k in pairs(t) do s = s .. k end return s .. os.clock()|0";
    let first = run(&programs(), &[], &[script]);
    assert_eq!(run(&programs(), &[], &[script]).reply, first.reply);
}

/// Runs a script without keys, and returns its encoded reply.
fn eval(programs: &ScriptRunner, script: &str) -> String {
    let reply = run(programs, &[], &[&format!("EVAL|{script}|0")]).reply;
    String::from_utf8_lossy(reply.strip_prefix(b"*1\r\n").unwrap_or(&reply)).into_owned()
}

/// Asserts that each script is stopped for this reason, and that the next script runs.
fn assert_stopped(programs: &ScriptRunner, reason: &str, scripts: &[&str]) {
    let expected = format!("-ERR the script was stopped and has changed nothing: it {reason}");
    for script in scripts {
        let reply = eval(programs, script);
        assert!(reply.starts_with(&expected), "{script:.200}: {reply:.200}");
        assert_eq!(eval(programs, "return 1"), ":1\r\n", "after {script:.200}");
    }
}

#[test]
fn no_script_escapes_the_step_limit() {
    let scripts = [
        "spin()",
        "while true do pcall(spin) end",
        "xpcall(spin, spin)",
        "xpcall(error, spin)",
        "while true do xpcall(spin, error) end",
        "xpcall(spin, function() coroutine.wrap(spin)() end)",
        "coroutine.wrap(function() xpcall(spin, spin) end)()",
        "while true do coroutine.resume(coroutine.create(spin)) end",
        "while true do pcall(coroutine.wrap(function() while true do pcall(spin) end end)) end",
        "return pcall(spin)",
        "load(spin)",
        "tostring(setmetatable({}, {__tostring = spin}))",
        "string.gsub('x', 'x', spin)",
        "table.sort({1, 2}, spin)",
        "table.insert({}, -2e9, 1)",
        "local t = {} for i = 1, 1e4 do t[i] = i end for i = 1, 1e4 do table.insert(t, 1, 0) end",
        "local t = {} for i = 1, 1e4 do t[i] = i end for i = 1, 1e4 do table.remove(t, 1) end",
        "local t = {} for i = 1, 1e4 do t[i] = i end for i = 1, 1e3 do table.maxn(t) end",
        "local t = {} for i = 1, 1e4 do t[i] = i end for i = 1, 1e3 do table.foreachi(t, math.randomseed) end",
        "string.find(('a'):rep(1e5), ('.-'):rep(50) .. 'b')",
        "string.find(('a'):rep(1e4), '[' .. ('b'):rep(1e5) .. ']')",
        "string.gsub(('a'):rep(1e4), '(b?)', ('%1'):rep(1e4))",
        "struct.size((' '):rep(2e6))",
        "local s = ('x'):rep(1e6) for i = 1, 100 do redis.sha1hex(s) end",
        "local s = ('1'):rep(1e6) for i = 1, 100 do bit.tobit(s) end",
        "local s = (' '):rep(1e6) .. '1' for i = 1, 100 do cjson.decode(s) end",
        "local s = (' '):rep(1e6) for i = 1, 100 do loadstring(s) end",
        "cjson.encode_sparse_array(false, 0) cjson.encode({[2e9] = 1})",
    ];
    let scripts =
        scripts.map(|script| format!("local function spin() while true do end end {script}"));
    let scripts = scripts.each_ref().map(String::as_str);
    assert_stopped(&programs(), "takes more than 1000000 steps (node.script_steps_max)", &scripts);
}

/// Without a step limit, each of these scripts would run for minutes or longer.
#[test]
fn no_script_escapes_the_time_limit() {
    let time_max = Duration::from_millis(50);
    let programs = ScriptRunner::new(
        ENVIRONMENT,
        Limits { steps_max: u64::MAX, time_max, ..Limits::default() },
    );
    let long_chain = format!("local a return {} a", "a or ".repeat(200_000));
    let scripts = [
        "local s = ('a'):rep(1e6) while s <= s do end",
        "local s = ('\\0'):rep(1e6) local t = {} for i = 1, 4000 do t[i] = s end table.sort(t)",
        "local s = ('\\0'):rep(1e5) local t = {} for i = 1, 4000 do t[i] = s end \
         table.sort(t, function(a, b) return a < b end)",
        "local s = ('a'):rep(1e6) while true do local _ = s .. 'x' end",
        "local s = ('1'):rep(1e6) while true do local _ = s + 1 end",
        "local t, s = {}, ('a'):rep(1e3) for i = 1e5, 1e6 do t[i] = s .. i .. s end",
        "string.find(('a'):rep(1e5), ('.-'):rep(50) .. 'b')",
        "while true do collectgarbage() end",
        "loadstring('local a return ' .. ('a or '):rep(2e5) .. 'a')",
        &long_chain,
    ];
    assert_stopped(&programs, "keeps the node busy for more than 50 ms", &scripts);
    assert!(programs.check(long_chain.as_bytes()).is_err());
}

/// The default limits with 4 MiB of memory, which tests reach quickly.
fn small_memory() -> ScriptRunner {
    ScriptRunner::new(ENVIRONMENT, Limits { memory_bytes_max: 4 << 20, ..untimed() })
}

#[test]
fn no_script_escapes_the_memory_limit() {
    let scripts = [
        "while true do s = s .. s end",
        "pcall(function() while true do s = s .. s end end)",
        "xpcall(function() while true do s = s .. s end end, type)",
        "coroutine.resume(coroutine.create(function() while true do s = s .. s end end))",
        "for i = 1, 1e9 do t[i] = {} end",
        "for i = 1, 5 do t[i] = i .. s end for i = 1, 100 do end",
        "pcall(string.rep, 'x', 1e12)",
        "redis.call('del', unpack(t))",
        "redis.pcall('del', unpack(t))",
        "redis.acl_check_cmd('del', unpack(t))",
        "table.concat(t)",
        "table.concat({1, 2, 3, 4, 5, 6}, s)",
        "string.format(('%s'):rep(#t), unpack(t))",
        "s:gsub('.+', ('%0'):rep(7000))",
        "s:gsub('.', s)",
        "s:gsub('.', function() return s end, 7000)",
        "cjson.encode(t)",
        "cjson.encode(('\\0'):rep(1e6))",
        "cjson.decode('[' .. ('{},'):rep(3e5) .. '1]')",
        "cmsgpack.pack(t)",
        "cmsgpack.unpack('\\221\\0\\16\\0\\0' .. ('\\144'):rep(2 ^ 20))",
        "struct.pack(('s'):rep(#t), unpack(t))",
        "loadstring('return {' .. ('function() end,'):rep(6e4) .. '}')",
    ];
    let setup = "local s, t = ('x'):rep(1e6), {} for i = 1, 7000 do t[i] = s end";
    let scripts = scripts.map(|script| format!("{setup} {script}"));
    let programs = small_memory();
    let scripts = scripts.each_ref().map(String::as_str);
    assert_stopped(&programs, "takes more than 4194304 bytes of memory", &scripts);
    assert!(programs.memory_bytes() < 2 << 20, "{} bytes remain", programs.memory_bytes());
}

#[test]
fn written_values_count_as_memory_until_they_are_replaced() {
    let held = ["{a}1", "{a}2", "{a}3", "{a}4", "{a}5"].map(|key| (key, None));
    let script = |key| {
        format!(
            "EVAL|local s = ('x'):rep(1e6) for i = 1, 5 do redis.call('set', {key}, s) end return 1|0"
        )
    };
    let ran = run(&small_memory(), &held, &[&script("'{a}' .. i")]);
    assert!(String::from_utf8_lossy(&ran.reply).contains("bytes of memory"), "{:?}", ran.reply);
    assert!(ran.written.is_empty());
    assert_eq!(run(&small_memory(), &held, &[&script("'{a}1'")]).reply, "*1\r\n:1\r\n");
}

#[test]
fn every_part_of_a_reply_counts_towards_its_limit() {
    let parts = [
        "s",
        "{err = s}",
        "{ok = s}",
        "{big_number = s}",
        "{verbatim_string = {format = 'txt', string = s}}",
        "{map = {[s] = 1}}",
        "{set = {[s] = true}}",
    ];
    let script = |part| {
        format!("local s, t = ('1'):rep(1e4), {{}} for i = 1, 20 do t[i] = {part} end return t")
    };
    let programs = ScriptRunner::new(ENVIRONMENT, Limits { reply_bytes_max: 100_000, ..untimed() });
    let reason = "answers with more than 100000 bytes";
    assert_stopped(&programs, reason, &parts.map(script).each_ref().map(String::as_str));
    assert_stopped(
        &programs,
        reason,
        &["error(('x'):rep(2e5))", "local t = {} t[1], t[2] = t, t return t"],
    );
}

#[test]
fn garbage_does_not_count_as_memory() {
    let programs = small_memory();
    for (script, expected) in [
        ("local s = '' for i = 1, 3000 do s = s .. ('%016d,'):format(i) end return #s", 51_000),
        ("local s = ('x'):rep(3e5) for i = 1, 100 do s = s .. 'y' end return #s", 300_100),
        ("local t for i = 1, 2e5 do t = {i} end return t[1]", 200_000),
        (
            "local t = {} for i = 1, 1e4 do t[i] = ('x'):rep(150) end return #table.concat(t)",
            1_500_000,
        ),
        ("local n = 0 for i = 1, 100 do n = n + #(i .. 'x'):rep(1e5) end return n", 29_200_000),
        (
            "local j = ('[1],'):rep(1e3) for i = 1, 100 do cjson.decode('[' .. j .. '1]') end return 1",
            1,
        ),
        ("for i = 1, 1e4 do coroutine.wrap(function() return {} end)() end return 1", 1),
    ] {
        assert_eq!(eval(&programs, script), format!(":{expected}\r\n"), "{script}");
    }
}

#[test]
fn ordinary_work_fits_the_default_steps() {
    let programs = ScriptRunner::new(ENVIRONMENT, untimed());
    for (script, expected) in [
        ("local n = 0 for i = 1, 1e7 do n = n + 1 end return n", 10_000_000),
        ("for i = 1, 3e4 do redis.call('ping') end return 1", 1),
    ] {
        assert_eq!(eval(&programs, script), format!(":{expected}\r\n"), "{script}");
    }
}

#[test]
fn plain_find_costs_only_what_it_scans() {
    let split = "local s, at, n = ('abc,'):rep(5000), 0, -1 \
                 repeat at, n = s:find(',', at + 1, true), n + 1 until not at return n";
    assert_eq!(eval(&programs(), split), ":5000\r\n");
    let near_misses = "return ('a'):rep(9e5):find(('a'):rep(45e4) .. 'b', 1, true)";
    assert_eq!(eval(&programs(), near_misses), "$-1\r\n");
}

#[test]
fn long_argument_lists_work_while_many_scripts_are_cached() {
    let programs = programs();
    for number in 0..400 {
        assert_eq!(eval(&programs, &format!("return {number}")), format!(":{number}\r\n"));
    }
    let arguments = "|x".repeat(20_000);
    let script = "return {#ARGV, redis.acl_check_cmd('del', unpack(ARGV, 1, 7900))}";
    let ran = run(&programs, &[], &[&format!("EVAL|{script}|0{arguments}")]);
    assert_eq!(ran.reply, "*1\r\n*2\r\n:20000\r\n:1\r\n");
}

#[test]
fn compiled_scripts_take_bounded_memory() {
    let programs = ScriptRunner::new(ENVIRONMENT, untimed());
    let text = "x".repeat(500_000);
    for number in 0..60 {
        assert_eq!(eval(&programs, &format!("return #'{number:02}{text}'")), ":500002\r\n");
    }
    assert!(programs.memory_bytes() < 12 << 20, "{} bytes remain", programs.memory_bytes());
}

#[test]
fn the_time_of_a_script_counts_for_the_budget_of_its_turn() {
    assert!(run(&programs(), &[], &["EVAL|for i = 1, 5e5 do end|0"]).spent_ns >= 1_000_000);
}

#[test]
fn error_and_status_replies_keep_their_bytes() {
    let programs = programs();
    for (script, expected) in [
        ("return redis.error_reply(s)", b"-\xff\xfe x\r\n".as_slice()),
        ("return redis.error_reply(s:sub(1, 2))", b"-ERR \xff\xfe\r\n"),
        ("return redis.status_reply(s)", b"+\xff\xfe x\r\n"),
        ("return {err = s}", b"-\xff\xfe x\r\n"),
        ("return {ok = s}", b"+\xff\xfe x\r\n"),
        ("error(s, 0)", b"-ERR \xff\xfe x script: "),
        ("error({err = s})", b"-\xff\xfe x script: "),
        ("return select(2, pcall(error, redis.error_reply(s)))", b"$4\r\n\xff\xfe x\r\n"),
    ] {
        let ran = run(&programs, &[], &[&format!("EVAL|local s = '\\255\\254 x' {script}|0")]);
        let reply = ran.reply.strip_prefix(b"*1\r\n").unwrap();
        assert!(reply.starts_with(expected), "{script}: {:?}", ran.reply);
    }
}

#[test]
fn a_library_has_the_limits_of_a_script_and_no_other_globals() {
    let scripts = programs();
    let load = |body: &str| scripts.load_library(format!("#!lua name=a\n{body}").into(), 100);
    let register = "redis.register_function";
    for (body, part) in [
        ("while 1 do end".to_owned(), "script_steps_max"),
        ("math.random()".to_owned(), "nonexistent global variable 'math'"),
        ("redis.call('ping')".to_owned(), "nonexistent global variable 'call'"),
        (format!("{register}(('f'):rep(101), function() end)"), "may take 100 bytes"),
    ] {
        let error = load(&body).unwrap_err();
        let text = String::from_utf8_lossy(error.error_text().unwrap());
        assert!(text.contains(part), "{body}: {text}");
    }
    let library = load(&format!("{register}('f', function() end)")).unwrap();
    assert_eq!(library.functions[0].name, "f");
}

/// Keys with equal hashes take their places in a table by the order of their insertion alone.
#[test]
fn every_byte_of_a_long_string_affects_its_hash() {
    let script = "EVAL|local orders, count = {}, 0 \
        for at = 100, 131 do \
          local jobs, order = {}, '' \
          for id = 1, 20 do jobs[('x'):rep(at) .. string.char(id) .. ('x'):rep(499 - at)] = id end \
          for _, id in pairs(jobs) do order = order .. ' ' .. id end \
          if not orders[order] then orders[order], count = true, count + 1 end \
        end return count|0";
    assert_eq!(run(&programs(), &[], &[script]).reply, "*1\r\n:32\r\n");
}
