//! Compiles Lua 5.1 from the crate `lua-src`, with the patches that Redis also has.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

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

/// A package that only depends on the sources. The version must equal that in `Cargo.toml`.
const PROBE: &str = r#"
package = { name = "probe", edition = "2024" }
lib = { path = "probe.rs" }
dependencies = { lua-src = "=551.1.1" }
[workspace]
"#;

fn main() -> Result<()> {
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

/// Asks Cargo for the directory of Lua's sources, which `lua-src` does not export. The metadata of
/// the workspace would need the crates of all tests and platforms.
fn find_sources(out: &Path) -> Result<PathBuf> {
    let manifest = out.join("Cargo.toml");
    fs::write(&manifest, PROBE)?;
    let output = Command::new(env::var_os("CARGO").ok_or("CARGO is not set")?)
        .args(["metadata", "--offline", "--format-version=1", "--manifest-path"])
        .arg(manifest)
        .output()?;
    let metadata = String::from_utf8(output.stdout)?;
    let manifests = metadata.split(r#""manifest_path":""#).filter_map(|it| it.split('"').next());
    let found =
        manifests.map(|it| Path::new(it).with_file_name("lua-5.1.5")).find(|it| it.is_dir());
    let cause = String::from_utf8_lossy(&output.stderr);
    Ok(found.ok_or_else(|| format!("Cargo did not find lua-src; run `cargo fetch`: {cause}"))?)
}
