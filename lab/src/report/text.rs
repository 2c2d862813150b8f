//! Formats numbers and escapes external text, identically for the terminal, plots and HTML. This module does not depend
//! on runs.

use crate::settings::{Micros, SECOND};

/// The placeholder for a missing value.
pub(crate) const NONE: &str = "–";

/// Formats milliseconds with a precision that suits their size: `0.4 ms`, `311 ms`, `12.3 s`, `never`.
pub(crate) fn ms(value: f64) -> String {
    if value == f64::INFINITY {
        "never".to_owned()
    } else if !value.is_finite() {
        NONE.to_owned()
    } else if value == 0.0 {
        "0 ms".to_owned()
    } else if value < 9.95 {
        format!("{value:.1} ms")
    } else if value < 9_999.5 {
        format!("{} ms", grouped(value.round()))
    } else {
        format!("{:.1} s", value / 1000.0)
    }
}

/// Milliseconds, or a dash if there is no value.
pub(crate) fn ms_or_none(value: Option<f64>) -> String {
    value.map_or_else(|| NONE.to_owned(), ms)
}

/// A time or duration in seconds: `4.21 s`.
pub(crate) fn seconds(us: Micros) -> String {
    let seconds = us as f64 / SECOND as f64;
    if us.is_multiple_of(SECOND) { format!("{} s", grouped(seconds)) } else { format!("{seconds:.2} s") }
}

/// A count with thousands separators: `12,345`.
pub(crate) fn count(value: usize) -> String {
    grouped(value as f64)
}

/// Bytes: `412 B`, `3.1 kB`, `2.0 MB`.
pub(crate) fn bytes(value: f64) -> String {
    if !value.is_finite() {
        NONE.to_owned()
    } else if value < 9_999.5 {
        format!("{} B", grouped(value.round()))
    } else if value < 999_500.0 {
        format!("{:.1} kB", value / 1e3)
    } else {
        format!("{:.1} MB", value / 1e6)
    }
}

/// A ratio such as messages per operation, with about three significant digits.
pub(crate) fn ratio(value: f64) -> String {
    if !value.is_finite() {
        NONE.to_owned()
    } else if value < 9.995 {
        format!("{value:.2}")
    } else if value < 99.95 {
        format!("{value:.1}")
    } else {
        grouped(value.round())
    }
}

/// A fraction as a percentage: `12.1 %`.
pub(crate) fn percent(share: f64) -> String {
    let percent = share * 100.0;
    if !percent.is_finite() {
        NONE.to_owned()
    } else if percent == 0.0 || percent == 100.0 {
        format!("{percent:.0} %")
    } else if percent < 0.1 {
        "< 0.1 %".to_owned()
    } else {
        format!("{percent:.1} %")
    }
}

/// `part / whole`, or 0 if `whole` is 0.
pub(crate) fn share(part: usize, whole: usize) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

/// `1 kill`, `2 kills`.
pub(crate) fn plural(n: usize, one: &str) -> String {
    if n == 1 { format!("1 {one}") } else { format!("{} {one}s", count(n)) }
}

/// A number without decimals, with thousands separators.
pub(crate) fn grouped(value: f64) -> String {
    if value.is_nan() {
        return NONE.to_owned();
    }

    let digits = format!("{:.0}", value.abs());
    let mut text = String::new();
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    if value <= -0.5 { format!("-{text}") } else { text }
}

/// Replaces line breaks and control characters in external text, so that it cannot move the cursor or break XML.
pub(crate) fn printable(text: &str) -> String {
    text.chars()
        .map(|c| match c {
            '\n' | '\r' | '\t' => ' ',
            c if c.is_control() => '·',
            '\u{fffe}' | '\u{ffff}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                '·'
            }
            c => c,
        })
        .collect()
}

/// Truncates a string to `max` characters, with an ellipsis if it was longer.
pub(crate) fn cut(text: &str, max: usize) -> String {
    if text.chars().count() <= max {
        return text.to_owned();
    }
    let mut short: String = text.chars().take(max.saturating_sub(1)).collect();
    short.push('…');
    short
}

/// Like [`cut`], but ends after a word.
pub(crate) fn cut_at_word(text: &str, max: usize) -> String {
    let short = cut(text, max);
    match short.rsplit_once(' ') {
        Some((words, _)) if short != text => format!("{words} …"),
        Some(_) | None => short,
    }
}

/// Like [`cut_at_word`], but ends after a sentence if that keeps at least half as much.
pub(crate) fn cut_at_sentence(text: &str, max: usize) -> String {
    let short = cut_at_word(text, max);
    match short.rfind(". ") {
        Some(end) if short != text && 2 * end >= short.len() => short[..=end].to_owned(),
        Some(_) | None => short,
    }
}

/// Escapes a string for HTML and XML content and attributes.
pub(crate) fn escape(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in printable(text).chars() {
        match c {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            '\'' => safe.push_str("&#39;"),
            c => safe.push(c),
        }
    }
    safe
}

/// Wraps text to lines of at most `width` columns, breaking at spaces where possible.
pub(crate) fn wrap(text: &str, width: usize) -> Vec<String> {
    // A break at a hyphen would split the names of options.
    let options = textwrap::Options::new(width.max(1)).word_splitter(textwrap::WordSplitter::NoHyphenation);
    let words: Vec<_> = text.split(' ').filter(|word| !word.is_empty()).collect();
    textwrap::wrap(&words.join(" "), options).into_iter().filter(|line| !line.is_empty()).map(String::from).collect()
}

/// Like [`wrap`], but ends with an ellipsis after `max` lines.
pub(crate) fn wrap_at_most(text: &str, width: usize, max: usize) -> Vec<String> {
    let mut lines = wrap(text, width);
    if lines.len() > max {
        lines.truncate(max);
        if let Some(last) = lines.last_mut() {
            *last = cut_at_word(&format!("{last} …"), width);
        }
    }
    lines
}

/// Joins parts with dots into lines of at most `width` characters, breaking between parts where possible.
pub(super) fn pack(parts: &[String], width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for part in parts {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 3 + part.chars().count() <= width => {
                line.push_str(" · ");
                line.push_str(part);
            }
            _ => lines.extend(wrap(part, width)),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn precision_suits_the_magnitude() {
        assert_eq!([0.0, 0.44, 310.6, 1234.0, 12_345.0].map(ms), ["0 ms", "0.4 ms", "311 ms", "1,234 ms", "12.3 s"]);
        assert_eq!([0.0, 0.0001, 0.5, 1.0].map(percent), ["0 %", "< 0.1 %", "50.0 %", "100 %"]);
        assert_eq!([412.0, 31_000.0, 2e6].map(bytes), ["412 B", "31.0 kB", "2.0 MB"]);
        assert_eq!([0.938, 12.34, 1234.5].map(ratio), ["0.94", "12.3", "1,235"]);
        assert_eq!(ms(f64::NAN), NONE);
        assert_eq!(grouped(-1234.0), "-1,234");
    }

    #[test]
    fn wrapped_lines_respect_the_width() {
        let text = "a value was lost: 17, and this-word-is-much-longer-than-the-line-it-has-to-fit";
        for width in 1..30 {
            let lines = wrap(text, width);
            assert!(lines.iter().all(|line| line.chars().count() <= width), "{width}: {lines:?}");
            let without = |s: &str| s.replace(' ', "");
            assert_eq!(without(&lines.concat()), without(text));
        }
    }

    #[test]
    fn external_text_is_sanitized() {
        assert_eq!(printable("a\x1b[2Jb\nc"), "a·[2Jb c");
        assert_eq!(escape("<script>&\"'\0"), "&lt;script&gt;&amp;&quot;&#39;·");
    }
}
