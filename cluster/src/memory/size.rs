//! Parses and formats sizes in bytes as people write them.

const DECIMALS_MAX: usize = 6;

/// Parses a number with an optional unit, such as `512MiB`, `512Mi`, `512mb`, `1.5G` or `512 MB`. A bare number is
/// bytes. Units ignore letter case. As in Kubernetes, those with an `i` are powers of 1,024 and the others of 1,000.
///
/// # Errors
/// The text is not a size, or the size is too large to represent.
pub fn parse_size(text: &str) -> Result<usize, String> {
    let invalid = || format!("{text:?} is not a size: use bytes, or a number with a unit, such as 512MiB or 1.5GB");
    let lower = text.trim().to_ascii_lowercase();
    let number = lower.trim_end_matches(|char: char| char.is_ascii_alphabetic());

    let unit = &lower[number.len()..];
    let unit = unit.strip_suffix('b').unwrap_or(unit);
    let (prefix, base) = match unit.strip_suffix('i') {
        Some(prefix) if !prefix.is_empty() => (prefix, 1_024_u128),
        _ => (unit, 1_000),
    };
    let power = ["", "k", "m", "g", "t"].into_iter().position(|known| known == prefix).ok_or_else(invalid)?;

    let (whole, decimals) = number.trim_end().split_once('.').unwrap_or((number.trim_end(), "0"));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) || !is_digits(decimals) || decimals.len() > DECIMALS_MAX {
        return Err(invalid());
    }

    // The decimal point is applied last, so that the arithmetic is exact.
    let digits = format!("{whole}{decimals}").parse::<u128>().ok();
    let scaled = digits.and_then(|digits| digits.checked_mul(base.pow(power as u32)));
    let bytes = scaled.and_then(|scaled| (scaled / 10_u128.pow(decimals.len() as u32)).try_into().ok());
    bytes.ok_or_else(|| format!("{text:?} is too large a size"))
}

/// Formats a size with a binary unit and at most one decimal, such as `1.5 GiB`.
#[must_use]
pub fn format_size(bytes: usize) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB"];
    let power = (bytes.max(1).ilog2() as usize / 10).min(units.len() - 1);
    let number = format!("{:.1}", bytes as f64 / (1_u64 << (10 * power)) as f64);
    format!("{} {}", number.strip_suffix(".0").unwrap_or(&number), units[power])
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
        for text in ["", "MiB", "-1G", "1,5G", "1.G", "1e9", "50%", "1iB", "1Gbb", "1 G B", "1Mé", "٣G", "1.0000001G"]
        {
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
