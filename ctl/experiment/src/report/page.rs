//! Building blocks of the HTML pages. All input text is escaped.

use std::{collections::BTreeMap, fmt::Write};

use crate::{
    html::Text,
    plot::{Plot, draw, standalone},
};

const STYLE: &str = include_str!("style.css");
const PLOT_STYLE: &str = include_str!("plot.css");

/// A self-contained HTML file without external resources or scripts.
#[derive(Debug)]
pub(super) struct Page {
    title: String,
    body: String,
    plots: Vec<Plot>,
}

/// The first column is the row header.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) caption: String,
    pub(super) columns: Vec<Column>,
    pub(super) rows: Vec<Vec<String>>,
}

#[derive(Debug)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) number: bool,
}

pub(super) fn words(name: impl Into<String>) -> Column {
    Column { name: name.into(), number: false }
}

pub(super) fn number(name: impl Into<String>) -> Column {
    Column { name: name.into(), number: true }
}

impl Page {
    pub(super) fn new(title: &str) -> Self {
        Self { title: title.to_owned(), body: String::new(), plots: Vec::new() }
    }

    /// Writing to a string cannot fail.
    fn add(&mut self, element: std::fmt::Arguments) -> &mut Self {
        let _ = writeln!(self.body, "{element}");
        self
    }

    pub(super) fn heading(&mut self, level: u8, text: &str) -> &mut Self {
        self.add(format_args!("<h{level}>{}</h{level}>", Text(text)))
    }

    pub(super) fn text(&mut self, text: &str) -> &mut Self {
        self.add(format_args!("<p>{}</p>", Text(text)))
    }

    /// A paragraph with the CSS class `answer`, `cause`, `note` or `quiet`.
    pub(super) fn special(&mut self, class: &str, text: &str) -> &mut Self {
        self.add(format_args!("<p class=\"{class}\">{}</p>", Text(text)))
    }

    pub(super) fn code(&mut self, text: &str) -> &mut Self {
        self.add(format_args!("<pre tabindex=\"0\"><code>{}</code></pre>", Text(text)))
    }

    /// One or more plots with a shared caption.
    pub(super) fn figure(&mut self, plots: &[Plot], caption: &str) -> &mut Self {
        self.plots.extend_from_slice(plots);
        let drawn: String = plots.iter().map(|plot| draw(plot, plots)).collect();
        self.add(format_args!("<figure>\n{drawn}<figcaption>{}</figcaption>\n</figure>", Text(caption)))
    }

    pub(super) fn table(&mut self, table: &Table) -> &mut Self {
        let class = |column: &Column| if column.number { " class=\"number\"" } else { "" };
        let caption = Text(&table.caption);
        self.add(format_args!("<div class=\"scroll\" tabindex=\"0\" role=\"region\" aria-label=\"{caption}\">"));
        self.add(format_args!("<table>\n<caption>{caption}</caption>\n<thead><tr>"));
        for column in &table.columns {
            self.add(format_args!("<th scope=\"col\"{}>{}</th>", class(column), Text(&column.name)));
        }
        self.add(format_args!("</tr></thead>\n<tbody>"));
        for row in &table.rows {
            let mut line = String::new();
            for (at, (cell, column)) in row.iter().zip(&table.columns).enumerate() {
                let (open, close) = if at == 0 { ("th scope=\"row\"", "th") } else { ("td", "td") };
                let _ = write!(line, "<{open}{}>{}</{close}>", class(column), Text(cell));
            }
            self.add(format_args!("<tr>{line}</tr>"));
        }
        self.add(format_args!("</tbody>\n</table>\n</div>"))
    }

    /// A table with its caption as a heading, or nothing if it has no rows.
    pub(super) fn section(&mut self, level: u8, table: &Table) -> &mut Self {
        if table.rows.is_empty() { self } else { self.heading(level, &table.caption).table(table) }
    }

    /// A collapsed section for details that few readers need.
    pub(super) fn folded(&mut self, summary: &str, fill: impl FnOnce(&mut Self)) -> &mut Self {
        self.add(format_args!("<details>\n<summary>{}</summary>", Text(summary)));
        fill(self);
        self.add(format_args!("</details>"))
    }

    /// Each plot as an SVG document, by its path in the results directory.
    pub(super) fn plot_files(&self) -> BTreeMap<String, String> {
        // Few programs but browsers support CSS variables or `paint-order`. The first declarations are the light theme's.
        let colours = STYLE.split([';', '{']).filter_map(|declaration| declaration.trim().split_once(": "));
        let style = format!("{PLOT_STYLE}.plot .halo {{ stroke: none; }}\n");
        let style = colours.fold(style, |style, (name, colour)| style.replace(&format!("var({name})"), colour));
        let mut files = BTreeMap::new();
        for plot in &self.plots {
            let words = plot.name().split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
            let mut name = format!("plots/{:.100}", words.collect::<Vec<_>>().join("-").to_lowercase());
            if files.contains_key(&format!("{name}.svg")) {
                name = format!("{name}_{}", files.len() + 1);
            }
            files.insert(name + ".svg", standalone(plot, &style));
        }
        files
    }

    pub(super) fn finish(&self) -> String {
        format!(
            "<!DOCTYPE html>\n\
             <html lang=\"en\">\n\
             <head>\n\
             <meta charset=\"utf-8\">\n\
             <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
             <title>{}</title>\n\
             <style>\n{STYLE}{PLOT_STYLE}</style>\n\
             </head>\n\
             <body>\n\
             <main>\n{}</main>\n\
             </body>\n\
             </html>\n",
            Text(&self.title),
            self.body
        )
    }
}
