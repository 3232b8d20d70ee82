//! Scripts that call generated commands and return an array with all the replies.

use super::{Draw, databases, scripts};
use crate::replies::Command;
use crate::resp::Bytes;

/// Deletes the keys that match a pattern, as cache libraries do.
const CLEAR: &str = "local keys = redis.call('keys', ARGV[1]) \
    for _, key in ipairs(keys) do redis.call('del', key) end return #keys";

/// A script on keys of any slots. Moim has to run it exactly as Redis does.
pub(super) fn on_keys(draw: &mut Draw) -> Vec<Command> {
    let script = with_keyed_calls(draw, &["call", "pcall", "pcall"]);
    if !draw.one_in(4) {
        return vec![script];
    }
    let load = Command::new(vec!["SCRIPT".into(), "LOAD".into(), script.arguments[1].clone()]);
    let mut by_digest = script;
    by_digest.arguments[0] = by_digest.name().replace("EVAL", "EVALSHA").into();
    by_digest.arguments[1] = scripts::digest(&by_digest.arguments[1]);
    vec![load, by_digest]
}

/// A script that may use a whole database or another database.
pub(super) fn far_reaching(draw: &mut Draw) -> Vec<Command> {
    if !draw.features.has(databases::FAMILY.name) || draw.rng.bool() {
        return vec![with_keyed_calls(draw, &["call"])];
    }
    if draw.one_in(4) {
        let mut script = draw.expand("EVAL - 0 <pattern>").remove(0);
        script.arguments[1] = CLEAR.into();
        return vec![script];
    }
    draw.keys.clear();
    let template = draw.pick(databases::FAMILY.outside_scripts);
    let calls = draw.expand(template);
    vec![script(draw, calls, &["call"])]
}

fn with_keyed_calls(draw: &mut Draw, functions: &[&str]) -> Command {
    draw.keys.clear();
    let calls: Vec<_> = (0..draw.pick(&[1, 1, 2, 3, 5])).map(|_| draw.keyed_command()).collect();
    script(draw, calls, functions)
}

fn script(draw: &mut Draw, calls: Vec<Command>, functions: &[&str]) -> Command {
    let (mut keys, mut values, mut expressions) = (Vec::new(), Vec::new(), Vec::new());
    let declares_all = !draw.one_in(3);
    for call in &calls {
        let mut parameters = Vec::new();
        for (index, argument) in call.arguments.iter().enumerate() {
            let is_key = draw.keys.contains(argument);
            parameters.push(if is_key && (declares_all || draw.rng.bool()) {
                keys.push(argument.clone());
                format!("KEYS[{}]", keys.len())
            } else if !is_key && index > 0 && draw.one_in(3) {
                values.push(argument.clone());
                format!("ARGV[{}]", values.len())
            } else {
                literal(draw, argument)
            });
        }
        expressions.push(format!("redis.{}({})", draw.pick(functions), parameters.join(", ")));
    }
    // With RESP3 a missing value is Lua's nil, which would cut the array short.
    let text = if draw.one_in(6) {
        format!("redis.setresp(3) return {{{} or false}}", expressions.join(" or false, "))
    } else {
        format!("return {{{}}}", expressions.join(", "))
    };
    let name = if draw.one_in(10) { "EVAL_RO" } else { "EVAL" };
    let head: Vec<Bytes> = vec![name.into(), text.into(), keys.len().to_string().into()];
    Command { arguments: [head, keys, values].concat(), calls }
}

/// Writes an argument as a Lua string, or sometimes as a number if that has the same digits.
fn literal(draw: &mut Draw, argument: &[u8]) -> String {
    let number = str::from_utf8(argument).ok().and_then(|text| text.parse::<i32>().ok());
    let digits = number.map(|number| number.to_string()).filter(|text| text.as_bytes() == argument);
    if let Some(digits) = digits.filter(|_| draw.rng.bool()) {
        return digits;
    }
    let escape = |&byte: &u8| match byte {
        b' '..=b'~' if byte != b'\'' && byte != b'\\' => char::from(byte).to_string(),
        _ => format!("\\{byte:03}"),
    };
    format!("'{}'", argument.iter().map(escape).collect::<String>())
}
