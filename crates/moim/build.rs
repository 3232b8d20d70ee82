//! Passes the name of the cargo profile to the program.

use std::env;
use std::path::Path;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // <target>/<profile>/build/…: the variable PROFILE only knows `debug` and `release`.
    let out = env::var_os("OUT_DIR").unwrap_or_default();
    let build = Path::new(&out).ancestors().find(|path| path.ends_with("build"));
    let profile = build.and_then(Path::parent).and_then(Path::file_name);
    let profile = profile.map_or_else(String::new, |name| name.to_string_lossy().into_owned());
    println!("cargo::rustc-env=MOIM_PROFILE={profile}");
}
