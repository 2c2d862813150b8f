//! HTML building blocks: tables, tiles and collapsible lists. All text passes through `escape`. This module does not
//! depend on runs.

use std::fmt::{Arguments, Write};

use super::text::{count, cut, escape};

/// The number of table rows shown initially. The rest are collapsed.
const MAX_ROWS: usize = 25;

/// The number of list items shown initially.
const MAX_ITEMS: usize = 100;

/// The maximum number of collapsed rows or items.
const MAX_COLLAPSED: usize = 2_000;

/// The maximum length of external text.
const MAX_TEXT_CHARS: usize = 2_000;

/// A cell with more characters than this is collapsed.
const LONG_CELL: usize = 240;

/// Appends formatted text. Writing to a string cannot fail.
pub(super) fn add(out: &mut String, text: Arguments<'_>) {
    let _ = out.write_fmt(text);
}

/// Truncates and escapes external text.
pub(super) fn safe(text: &str) -> String {
    escape(&cut(text, MAX_TEXT_CHARS))
}

/// A link, or only its text if there is no target. Both arguments must already be escaped.
pub(super) fn link(text: &str, to: Option<&str>) -> String {
    match to {
        Some(to) => format!("<a href=\"{to}\">{text}</a>"),
        None => text.to_owned(),
    }
}

pub(super) fn tile(out: &mut String, name: &str, figure: &str, meaning: &str) {
    let name = escape(name);
    let figure = escape(figure);
    let meaning = escape(meaning);
    add(out, format_args!("<div class=\"tile\"><dt>{name}</dt><dd class=\"figure\">{figure}</dd>"));
    add(out, format_args!("<dd class=\"meaning\">{meaning}</dd></div>\n"));
}

/// Renders a table, unless it has no rows. On a phone each row becomes a paragraph whose cells are labelled with their
/// column. Columns whose name starts with `#` are numeric.
pub(super) fn table(out: &mut String, columns: &[&str], rows: &[Vec<String>]) {
    linked_table(out, columns, rows, |_, _| None);
}

/// Like [`table`], with links: `links` is called for each row and column.
pub(super) fn linked_table(
    out: &mut String,
    columns: &[&str],
    rows: &[Vec<String>],
    links: impl Fn(usize, usize) -> Option<String>,
) {
    if rows.is_empty() {
        return;
    }

    let (first, rest) = rows.split_at(rows.len().min(MAX_ROWS));
    write_rows(out, columns, first, &links);
    if rest.is_empty() {
        return;
    }

    let shown = &rest[..rest.len().min(MAX_COLLAPSED)];
    add(out, format_args!("<details><summary>and {} more</summary>\n", count(rest.len())));
    write_rows(out, columns, shown, |row, column| links(row + MAX_ROWS, column));
    if shown.len() < rest.len() {
        let left = count(rest.len() - shown.len());
        add(out, format_args!("<p class=\"small\">{left} more are in results.json.</p>\n"));
    }
    out.push_str("</details>\n");
}

fn write_rows(
    out: &mut String,
    columns: &[&str],
    rows: &[Vec<String>],
    links: impl Fn(usize, usize) -> Option<String>,
) {
    out.push_str("<div class=\"scroll\">\n<table>\n<thead><tr>");
    let is_numeric = |column: &str| column.starts_with('#');
    for column in columns {
        let class = if is_numeric(column) { " class=\"n\"" } else { "" };
        add(out, format_args!("<th{class}>{}</th>", escape(column.trim_start_matches('#'))));
    }
    out.push_str("</tr></thead>\n<tbody>\n");

    for (at, row) in rows.iter().enumerate() {
        out.push_str("<tr>");
        for (place, (column, cell)) in columns.iter().zip(row).enumerate() {
            let class = match cell {
                _ if is_numeric(column) => " class=\"n\"",
                cell if cell.chars().count() > 40 => " class=\"long\"",
                _ => "",
            };
            let name = escape(column.trim_start_matches('#'));
            let text = link(&folded(cell), links(at, place).as_deref());
            add(out, format_args!("<td{class} data-name=\"{name}\">{text}</td>"));
        }
        out.push_str("</tr>\n");
    }
    out.push_str("</tbody>\n</table>\n</div>\n");
}

/// Renders a text, collapsed to its beginning if it is long.
fn folded(text: &str) -> String {
    if text.chars().count() <= LONG_CELL {
        return safe(text);
    }
    let begin = escape(&cut(text, LONG_CELL / 2));
    let whole = safe(text);
    format!("<details class=\"text\"><summary>{begin}</summary>{whole}</details>")
}

/// Renders a comma-separated list, collapsing the rest if it is long.
pub(super) fn list(out: &mut String, name: &str, items: &[String]) {
    let (first, rest) = items.split_at(items.len().min(MAX_ITEMS));
    add(out, format_args!("<p class=\"small\">{}: {}</p>\n", escape(name), escape(&first.join(", "))));
    if !rest.is_empty() {
        let shown = rest[..rest.len().min(MAX_COLLAPSED)].join(", ");
        let dots = if rest.len() > MAX_COLLAPSED { ", …" } else { "" };
        add(out, format_args!("<details><summary>and {} more</summary>\n", count(rest.len())));
        add(out, format_args!("<p class=\"small\">{}{dots}</p>\n</details>\n", escape(&shown)));
    }
}
