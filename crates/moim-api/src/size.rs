//! Parses sizes such as `500MB` and `1.5 GiB`. [`crate::words::bytes`] prints them.

use bytesize::ByteSize;

/// Parses a size into bytes. `KB` to `TB` are powers of ten, and `KiB` to `TiB` are powers of two.
/// So are `K` to `T`, which `INFO` prints.
///
/// A size between 0 and 1 byte is rejected, because 0 often means no limit. The result fits into a TOML integer.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let is_zero = !text.contains(|digit| matches!(digit, '1'..='9'));
    let binary = if text.ends_with(['K', 'M', 'G', 'T']) { "iB" } else { "" };
    // Error messages spell this unit out.
    match [text.trim_end_matches(" bytes"), binary].concat().parse() {
        Ok(ByteSize(0)) if is_zero => Ok(0),
        // `bytesize` returns the largest integer for a size that overflows.
        Ok(ByteSize(bytes)) if bytes > 0 && i64::try_from(bytes).is_ok() => Ok(bytes),
        _ => Err(format!(
            "'{text}' is not a size; use a number with a unit, such as 500MB or 1.5GiB"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_read() {
        for (text, bytes) in
            [("2048", 2_048), ("2.01 kb", 2_010), ("0.0 MiB", 0), ("64.00M", 64 << 20)]
        {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for bad in [
            "",
            "GB",
            "2XB",
            "-1",
            "1e3",
            "inf",
            "2KB2",
            "1,5GB",
            "0.4 B",
            "9999999TB",
            "99999999TiB",
        ] {
            assert!(parse_bytes(bad).unwrap_err().contains("is not a size"), "{bad}");
        }
    }
}
