//! Applies the example of `docs/internals/first-change.md` to a copy of the sources.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::run;
use moim_e2e::{TIMEOUT, checkout, code_blocks};
use tempfile::TempDir;

const PAGE: &str = "docs/internals/first-change.md";
const PATCH: &str = "docs/internals/first-change.patch";
const SOURCE: &str = "crates/moim-commands/src/strings.rs";

/// Copies these paths of the checkout, and applies the patch to the copy.
fn patched_copy(paths: &str) -> Result<TempDir> {
    let copy = tempfile::tempdir()?;
    // A reader who follows the page has the command already, and `make test` must pass for that reader too.
    let script = format!(
        "tar -cf - -C \"$0\" {paths} | tar -xmf -
         grep -q '\"strrev\"' {SOURCE} || git apply \"$0/{PATCH}\""
    );
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script]).arg(checkout()).current_dir(&copy);
    run(&mut shell, TIMEOUT)?.successful().with_context(|| format!("update {PATCH} and {PAGE}"))?;
    Ok(copy)
}

#[test]
fn the_patch_applies_and_adds_exactly_the_code_of_the_page() -> Result<()> {
    let copy = patched_copy(SOURCE)?;
    ensure!(fs::read_to_string(copy.path().join(SOURCE))?.contains("fn strrev("));
    let patch = fs::read_to_string(checkout().join(PATCH))?;
    let added = patch
        .lines()
        .filter(|line| !line.starts_with("+++"))
        .filter_map(|line| line.strip_prefix('+'));
    let shown = code_blocks(&fs::read_to_string(checkout().join(PAGE))?, "rust").concat();
    let is_same = added.flat_map(str::split_whitespace).eq(shown.split_whitespace());
    ensure!(is_same, "{PAGE} and {PATCH} have different code");
    Ok(())
}

#[test]
#[ignore = "release, alone"]
fn the_patched_crate_is_formatted_and_passes_its_tests() -> Result<()> {
    let copy = patched_copy(".cargo Cargo.toml Cargo.lock rustfmt.toml crates bench/measure")?;
    // The copy reuses the compiled dependencies in the checkout's target directory. It needs another version number,
    // or its crates would replace those of the checkout there.
    let manifest = copy.path().join("Cargo.toml");
    let (text, version) =
        (fs::read_to_string(&manifest)?, concat!("\nversion = \"", env!("CARGO_PKG_VERSION")));
    ensure!(text.contains(version), "Cargo.toml does not have the version of this test");
    fs::write(manifest, text.replace(version, &format!("{version}-example")))?;
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().context("no target directory")?;

    let script = format!(
        "rustfmt --edition 2024 --check {SOURCE}; ${{CARGO:-cargo}} test -p moim-commands --lib"
    );
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script]).env("CARGO_TARGET_DIR", target).current_dir(&copy);
    let output = run(&mut shell, 10 * TIMEOUT)?.successful()?.stdout;
    ensure!(output.contains("strrev_reverses_a_value_and_creates_no_key ... ok"), "{output}");
    Ok(())
}
