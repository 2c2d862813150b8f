//! Parses and formats sizes in bytes as people write them.

use bytesize::ByteSize;

/// Parses a number with an optional unit, such as `512MiB`, `512Mi`, `512mb`, `1.5G` or `512 MB`. A bare number is
/// bytes. Units ignore letter case. As in Kubernetes, those with an `i` are powers of 1,024 and the others of 1,000.
///
/// # Errors
/// The text is not a size, or the size is too large to represent.
pub(crate) fn parse_size(text: &str) -> Result<usize, String> {
    let invalid = |_| format!("{text:?} is not a size: use bytes, or a number with a unit, such as 512MiB or 1.5GB");
    let ByteSize(bytes) = text.trim().parse().map_err(invalid)?;

    // The parser saturates.
    let bytes = usize::try_from(bytes).ok().filter(|_| bytes < u64::MAX);
    bytes.ok_or_else(|| format!("{text:?} is too large a size"))
}

/// Formats a size with a binary unit and at most one decimal, such as `1.5 GiB`.
#[must_use]
pub fn format_size(bytes: usize) -> String {
    ByteSize(bytes as u64).display().iec().to_string().replace(".0 ", " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_has_an_optional_unit_in_any_letter_case() {
        for (texts, bytes) in [
            (
                &["512MiB", "512Mi", "512mib", " 512 MiB ", "0.5GiB", "524288Ki", "536870912", "536870912B"][..],
                512 << 20,
            ),
            (&["512mb", "512 MB", "512M", "512m", "0.512G", "512000kB"], 512_000_000),
            (&["1.5G", "1.5 gb", "0.0015T"], 1_500_000_000),
        ] {
            texts.iter().for_each(|text| assert_eq!(parse_size(text), Ok(bytes), "{text}"));
        }
    }

    #[test]
    fn anything_else_is_rejected_with_the_reason() {
        for text in ["", "MiB", "-1G", "1,5G", "1.2.3G", "1e9", "50%", "1iB", "1Gbb", "1 G B", "1Mé", "٣G"] {
            assert!(parse_size(text).unwrap_err().contains("such as 512MiB"), "{text}");
        }
        for text in ["99999999999TiB", &"9".repeat(100)] {
            assert!(parse_size(text).unwrap_err().contains("too large"), "{text}");
        }
    }

    #[test]
    fn a_formatted_size_has_a_binary_unit() {
        assert_eq!([0, 1_023, 1_536, 1 << 30].map(format_size), ["0 B", "1023 B", "1.5 KiB", "1 GiB"]);
    }
}
