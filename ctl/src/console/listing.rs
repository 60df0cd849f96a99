//! Prints lists and single objects in the format that the arguments request.

use std::collections::BTreeMap;

use roster_client::{Client, owners};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
};
use serde::Serialize;

use crate::{
    cli::{Listing, Shape},
    render::{Format, filter, table::Table, template::get},
};

/// Prints a list in the requested format.
pub(crate) fn print<V: Serialize>(
    format: Format,
    views: impl FnOnce() -> V,
    table: impl FnOnce(bool) -> Table,
) -> Result<(), Error> {
    match format {
        Format::Json | Format::Yaml => write_out(&format.document(&views()).unwrap_or_default()),
        Format::Table => write_out(&table(false).render()),
        Format::Wide => write_out(&table(true).render_wide()),
    }
}

/// Filters and prints a list. `view` gives the form of an entry that filters and templates see.
pub(crate) fn print_listing<T, V: Serialize>(
    listing: &Listing,
    mut entries: Vec<T>,
    view: impl Fn(&T) -> V,
    table: impl FnOnce(&[T], bool) -> Table,
) -> Result<(), Error> {
    let Listing { output, quiet, filter, shape } = listing;
    let document = |entry: &T| serde_json::to_value(view(entry)).expect("views are plain data");
    if !filter.is_empty() {
        let documents: Vec<_> = entries.iter().map(document).collect();
        let mut wanted = filter::chosen(filter, &documents).map_err(Error::Usage)?.into_iter();
        entries.retain(|_| wanted.next().unwrap_or_default());
    }
    if *quiet {
        let name = |entry: &T| {
            let document = document(entry);
            let name = get(&document, "id").or_else(|| get(&document, "name")).and_then(|name| name.as_str());
            name.unwrap_or_default().to_owned()
        };
        // An image is listed for each node that has it.
        let mut names: Vec<String> = Vec::new();
        for name in entries.iter().map(name) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        return write_out(&names.iter().map(|name| format!("{name}\n")).collect::<String>());
    }
    if shape.format.is_some() {
        return print_shaped(shape, &entries.iter().map(document).collect::<Vec<_>>());
    }
    print(output.output, || entries.iter().map(&view).collect::<Vec<_>>(), |wide| table(&entries, wide))
}

/// Prints the documents with the `--format` template.
pub(crate) fn print_shaped(shape: &Shape, documents: &[serde_json::Value]) -> Result<(), Error> {
    let Some(template) = &shape.format else { return Ok(()) };
    write_out(&template.lines(documents).map_err(Error::Usage)?)
}

/// Explains an empty table on stderr, so that stdout contains only the table.
pub(crate) fn note_if_empty<T>(listing: &Listing, entries: &[T], why: &str) {
    if entries.is_empty() && listing.is_for_people() {
        anstream::eprintln!("{why}");
    }
}

/// The output options.
#[derive(Clone, Copy)]
pub(crate) struct OutputOptions<'a> {
    pub(crate) format: Format,
    pub(crate) shape: &'a Shape,
}

pub(crate) fn show(
    how: OutputOptions<'_>,
    document: &impl Serialize,
    text: impl FnOnce() -> String,
) -> Result<Outcome, Error> {
    if how.shape.format.is_some() {
        self::print_shaped(how.shape, &[serde_json::to_value(document).expect("views are plain data")])?;
        return Ok(Outcome::Done);
    }
    roster_ctl_common::output::write_out(&how.format.document(document).unwrap_or_else(text))?;
    Ok(Outcome::Done)
}

/// The users to show, by stack.
pub(crate) async fn users(listing: &Listing, client: &Client) -> Result<BTreeMap<String, String>, Error> {
    Ok(if listing.is_for_people() { owners::stack_users(client).await? } else { BTreeMap::new() })
}
