//! Recognises a mistyped bucket or remote directory, which would otherwise become a local directory.

use crate::{Error, Result, text};

const SCHEMES: [&str; 3] = ["s3", "gs", "az"];

/// Checks the name of a directory. A name that begins with `/` or `./` always passes.
pub(super) fn check_directory(name: &str) -> Result<()> {
    let first = name.split('/').next().unwrap_or_default();
    let scheme = first.split(':').next().unwrap_or_default().to_ascii_lowercase();
    let is_bucket = SCHEMES.contains(&&*scheme)
        && (first.contains(':') || name[first.len()..].starts_with("//"));
    // A colon between two digits is a time of day.
    let is_time = |at: usize| {
        first[..at].ends_with(|it: char| it.is_ascii_digit())
            && first[at + 1..].starts_with(|it: char| it.is_ascii_digit())
    };
    let right_form = if is_bucket {
        let path = name[scheme.len()..].trim_start_matches([':', '/']);
        format!("write a bucket as {scheme}://{}", text::visible(path.as_bytes()))
    } else if first.match_indices(':').any(|(at, _)| !is_time(at)) {
        "a place is a local or mounted directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
         az://CONTAINER/PREFIX"
            .to_owned()
    } else if first == "~" {
        "no shell has expanded the ~, so write the full path".to_owned()
    } else {
        return Ok(());
    };
    let name = text::visible(name.as_bytes());
    Err(Error::usage(format!(
        "'{name}' is not a valid place: {right_form}. For a local directory with this name, write ./{name}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    #[test]
    fn a_mistyped_place_is_a_usage_error_that_shows_the_right_form() {
        for (name, right_form) in [
            ("s3:bucket/moim", "as s3://bucket/moim."),
            ("s3:/bucket/moim", "as s3://bucket/moim."),
            ("s3//bucket/moim", "as s3://bucket/moim."),
            ("S3:1bucket", "as s3://1bucket."),
            ("gs:bucket:/moim", "as gs://bucket:/moim."),
            ("user@host:/srv/moim", "mounted directory"),
            ("10.0.0.1:/srv/moim", "mounted directory"),
            ("nas:backups", "mounted directory"),
            ("azure:container:/moim", "az://CONTAINER/PREFIX"),
            ("~/backups", "full path"),
        ] {
            let error = check_directory(name).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Usage);
            assert!(error.to_string().contains(right_form), "{error}");
        }
    }

    #[test]
    fn ordinary_directories_pass() {
        for name in
            ["backups", "s3", "s3/moim", "./s3:bucket", "/mnt/a:b", "2026-01-01T10:00:00", "백업"]
        {
            assert_eq!(check_directory(name), Ok(()), "{name}");
        }
    }
}
