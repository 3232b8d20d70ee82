//! Compiles Lua 5.1 from the crate `lua-src`, with the patches that Redis also has.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use lua_src::Lua51;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A file, a text that occurs once in it, and its replacement.
const PATCHES: &[(&str, &str, &str)] = &[
    // Lua hashes at most 32 bytes of a string, so similar long strings take quadratic time.
    ("lstring.c", "size_t step = (l>>5)+1;", "size_t step = 1;"),
    // CVE-2025-49844: the collector could free the name of a chunk while the parser uses it.
    (
        "lparser.c",
        "luaX_setinput(L, &lexstate, z, luaS_new(L, name));",
        "TString *source = luaS_new(L, name); setsvalue2s(L, L->top, source); incr_top(L); \
         luaX_setinput(L, &lexstate, z, source);",
    ),
    ("lparser.c", "close_func(&lexstate);", "close_func(&lexstate); L->top--;"),
    // CVE-2025-46817: the length of a range in `unpack`, and an index, could overflow.
    ("lbaselib.c", "n = e - i + 1;", "n = (long long)e - i < INT_MAX ? e - i + 1 : 0;"),
    (
        "ltable.c",
        "cast(unsigned int, key-1) < cast(unsigned int, t->sizearray)",
        "key >= 1 && key <= t->sizearray",
    ),
    // CVE-2025-46819: the length of a long string's delimiter could overflow.
    (
        "llex.c",
        "count++;",
        "if (++count > MAX_INT / 4) luaX_lexerror(ls, \"delimiter too long\", 0);",
    ),
];

/// The argument with which this script runs itself to find Lua's sources.
const PROBE: &str = "probe";

fn main() -> Result<()> {
    if env::args().nth(1).is_some_and(|it| it == PROBE) {
        return lua_src::Build::new().opt_level("0").debug(false).try_build(Lua51).map(drop);
    }
    println!("cargo::rerun-if-changed=build.rs");
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let mut files = Vec::new();
    for entry in fs::read_dir(find_sources(&out)?)? {
        let entry = entry?;
        let copy = out.join(entry.file_name());
        fs::write(&copy, fs::read(entry.path())?)?;
        if copy.extension().is_some_and(|it| it == "c") {
            files.push(copy);
        }
    }
    files.sort();
    for (file, old, new) in PATCHES {
        let text = fs::read_to_string(out.join(file))?;
        if text.matches(old).count() != 1 {
            return Err(format!("Lua's {file} must contain `{old}` exactly once").into());
        }
        fs::write(out.join(file), text.replace(old, new))?;
    }
    let mut build = cc::Build::new();
    // Scripts have a time limit, so a debug build optimises Lua too.
    if env::var("OPT_LEVEL")? == "0" {
        build.opt_level(1);
    }
    build.define("LUA_USE_LINUX", None).warnings(false).files(files);
    // mlua calls Lua, but follows this crate on the linker's command line.
    Ok(build.link_lib_modifier("+whole-archive").try_compile("lua")?)
}

/// Returns the directory of Lua's sources. `lua-src` does not export it, but passes it to the C
/// compiler. So `lua-src` compiles Lua once, and the compiler writes its inputs to dependency files.
fn find_sources(out: &Path) -> Result<PathBuf> {
    let probe = out.join(PROBE);
    if probe.exists() {
        fs::remove_dir_all(&probe)?;
    }
    // `lua-src` takes flags only from the environment, which safe code can set only for a new process.
    let flags = format!("{} -MD -MT lua", env::var("CFLAGS").unwrap_or_default());
    let mut command = Command::new(env::current_exe()?);
    let output = command.arg(PROBE).env("OUT_DIR", &probe).env("CFLAGS", flags).output()?;
    if !output.status.success() {
        let log = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        return Err(format!("the C compiler cannot compile Lua: {log}").into());
    }
    for entry in fs::read_dir(probe.join("lib"))? {
        let path = entry?.path();
        if path.to_string_lossy().ends_with("lapi.d") {
            return directory_in_rule(&fs::read_to_string(path)?);
        }
    }
    Err("the C compiler has ignored the flag -MD; set CC to gcc or clang".into())
}

/// Reads the directory from a rule in the syntax of Make, such as `lua: /a\ b/lapi.c …`.
fn directory_in_rule(rule: &str) -> Result<PathBuf> {
    let inputs = rule.strip_prefix("lua:").and_then(|inputs| inputs.split_once("/lapi.c"));
    let (escaped, _) = inputs.ok_or_else(|| format!("no Lua source in the rule {rule}"))?;
    let escaped = escaped.trim_start_matches([' ', '\\', '\n']);
    Ok(escaped.replace("\\ ", " ").replace("\\#", "#").replace("$$", "$").into())
}
