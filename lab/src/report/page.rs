//! The template for HTML pages with plots and tables about several runs. `html` has the report of a single run.

use std::io;

use super::plot::{Sheet, theme};
use super::text::{cut, escape};

const STYLE: &str = include_str!("report.css");

/// The maximum number of characters in a cell.
const MAX_TEXT_CHARS: usize = 2_000;

/// A page under construction.
#[derive(Debug)]
pub(crate) struct Page(String);

impl Page {
    /// Starts a page with its HTML head.
    pub(crate) fn new(title: &str) -> Self {
        Self(format!(
            "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\"/>\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\"/>\n\
             <link rel=\"icon\" href=\"data:,\"/>\n<title>{}</title>\n\
             <style>\n{STYLE}@media (prefers-color-scheme: dark) {{ {} }}\n</style>\n</head>\n<body>\n<main>\n",
            escape(title),
            theme::dark_rules(),
        ))
    }

    /// Appends unescaped HTML.
    pub(crate) fn html(&mut self, html: &str) {
        self.0.push_str(html);
    }

    /// Adds plots, each with its heading and caption.
    pub(crate) fn figures(&mut self, sheets: &[Sheet]) -> io::Result<()> {
        for sheet in sheets {
            let [wide, narrow] = sheet.inline()?;
            let title = escape(&sheet.title);
            let caption = escape(&sheet.caption);
            self.0.push_str(&format!(
                "<figure class=\"card\">\n<h3>{title}</h3>\n<figcaption>{caption}</figcaption>\n{wide}\n{narrow}\n</figure>\n"
            ));
        }
        Ok(())
    }

    /// Closes the page and returns it.
    pub(crate) fn end(mut self) -> String {
        self.0.push_str("</main>\n</body>\n</html>\n");
        self.0
    }
}

/// Renders a scrollable table. Columns whose name starts with `#` are numeric.
pub(crate) fn table(columns: &[&str], rows: &[Vec<String>]) -> String {
    let class = |column: &str| if column.starts_with('#') { " class=\"n\"" } else { "" };
    let mut out = "<div class=\"scroll\">\n<table>\n<thead><tr>".to_owned();
    for column in columns {
        out.push_str(&format!("<th{}>{}</th>", class(column), escape(column.trim_start_matches('#'))));
    }
    out.push_str("</tr></thead>\n<tbody>\n");

    for row in rows {
        out.push_str("<tr>");
        for (column, cell) in columns.iter().zip(row) {
            let long =
                if class(column).is_empty() && cell.chars().count() > 40 { " class=\"long\"" } else { class(column) };
            // On a narrow screen, the style sheet shows this name instead of the table's head.
            let name = escape(column.trim_start_matches('#'));
            out.push_str(&format!("<td{long} data-name=\"{name}\">{}</td>", escape(&cut(cell, MAX_TEXT_CHARS))));
        }
        out.push_str("</tr>\n");
    }
    out.push_str("</tbody>\n</table>\n</div>\n");
    out
}
