//! Scripts store the same texts on the previous release and on this version. Scans go on through an upgrade.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, moim_binary, needs};

use super::{ALL, finish, replace};
use crate::listings::{Scan, Scanner, fill};

/// Returns texts from which an application may build members and key names. The order of a table's
/// fields depends on the length of their names.
const TEXTS: &str = "
    local texts = {}
    for _, length in ipairs({1, 8, 31, 32, 36, 64, 200}) do
        for seed = 1, 20 do
            local fields, names = {}, {}
            for field = 1, 3 + seed % 5 do
                fields[string.rep(redis.sha1hex(seed .. ':' .. field), 5):sub(1, length)] = field / seed
            end
            fields[seed + 0.5] = {seed, -0.1, 2 ^ 53, 'a/\\n\\200'}
            for name in pairs(fields) do names[#names + 1] = tostring(name) end
            local number = seed ^ length / 7
            texts[#texts + 1] = table.concat(names, ',')
            texts[#texts + 1] = cjson.encode(fields)
            texts[#texts + 1] = cmsgpack.pack(fields)
            texts[#texts + 1] = number .. string.format(' %g %q ', number, seed) .. struct.pack('>d', number) .. bit.tohex(seed)
        end
    end";

fn start() -> Result<Cluster> {
    let program = needs::release(7)?;
    Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.program.clone_from(&program);
    })
}

#[test]
#[ignore = "long"]
fn scripts_find_the_members_that_they_stored_on_the_previous_release() -> Result<()> {
    let cluster = start()?;
    let script =
        format!("{TEXTS} return redis.call('SADD', KEYS[1], 0.1 + 0.2, 1e15, unpack(texts))");
    let added = |server| cluster.call(server, &["EVAL", &script, "1", "texts"]);
    let first = added(1)?;
    ensure!(matches!(first, Reply::Integer(500..)), "{first}");
    let ensure_known = || {
        ALL.into_iter().try_for_each(|server| {
            let reply = added(server)?;
            ensure!(reply == Reply::Integer(0), "the number of changed texts is {reply}");
            Ok(())
        })
    };
    for server in ALL {
        replace(&cluster, server, &moim_binary()?)?;
        ensure_known()?;
    }
    finish(&cluster)?;
    ensure_known()
}

/// Each step of the upgrade has whole scans, and one page of scans that last through all steps.
#[test]
#[ignore = "long"]
fn scans_go_on_through_an_upgrade() -> Result<()> {
    let cluster = start()?;
    let live = fill(&cluster, 8_000)?;
    let all = || [Scanner::Connection, Scanner::Script].map(Scan::new);
    let read_to_end = |scans: [Scan; 2]| {
        scans.into_iter().try_for_each(|it| it.finish(&cluster, &ALL, &live).map(drop))
    };
    let [mut long, mut script] = all();
    for server in ALL {
        long.read_page(&cluster, server)?;
        replace(&cluster, server, &moim_binary()?)?;
        long.read_page(&cluster, server)?;
        read_to_end(all())?;
    }
    script.read_page(&cluster, 1)?;
    finish(&cluster)?;
    read_to_end([long, script])
}
