//! `image tag|inspect|history|save|prune`.

use std::path::PathBuf;

use roster_client::{ConnectOptions, all, owners};
use roster_ctl_common::{
    error::Error,
    notice,
    output::{warn_of, write_out},
    prompt, terminal,
    text::{bytes, clean},
};
use roster_model::report::ImageInfo;
use roster_proto::wire;
use serde_json::{Map, Value, json};

use super::report;
use crate::{
    cli::{Document, Shape},
    console::{listing::print_shaped, output_file},
    project::ownership,
    render::{
        Format,
        list::short,
        table::{Table, cut},
    },
};

/// Maximum number of characters of an instruction in the table.
const INSTRUCTION: usize = 80;

pub(super) async fn tag(reference: String, name: String, options: &ConnectOptions) -> Result<(), Error> {
    let answer =
        roster_client::library(options).await?.tag(wire::TagImageRequest { reference, name: name.clone() }).await?;
    let answer = answer.into_inner();
    let images: Vec<ImageInfo> = all(answer.images)?;
    for image in images {
        write_out(&format!("tagged {} as {} on {}\n", short(&image.id), clean(&name), image.node))?;
    }
    warn_of(&answer.problems);
    Ok(())
}

pub(super) async fn details(
    reference: String,
    node: Option<String>,
    options: &ConnectOptions,
) -> Result<(ImageInfo, Value, Vec<wire::ImageLayer>), Error> {
    let request = wire::InspectImageRequest { reference, node: node.unwrap_or_default() };
    let wire::ImageDetails { image, config, layers, .. } =
        roster_client::library(options).await?.inspect(request).await?.into_inner();
    let unreadable = |what: String| Error::Refused(format!("the image's configuration cannot be read: {what}"));
    let image = image.ok_or_else(|| unreadable("it is missing".to_owned()))?;
    let config = serde_json::from_slice(&config).map_err(|error| unreadable(error.to_string()))?;
    Ok((image.try_into()?, config, layers))
}

/// Prints the image's details with the field names that Docker uses.
pub(super) async fn inspect(
    reference: String,
    node: Option<String>,
    shape: &Shape,
    output: Document,
    options: &ConnectOptions,
) -> Result<(), Error> {
    let (image, config, layers) = details(reference, node, options).await?;
    let (digests, tags): (Vec<&String>, Vec<&String>) = image.names.iter().partition(|name| name.contains('@'));
    let field = |name: &str| config.get(name).cloned().unwrap_or(Value::Null);
    let document = json!({
        "Id": image.id,
        "RepoTags": tags,
        "RepoDigests": digests,
        "Created": field("created"),
        "Author": field("author"),
        "Architecture": field("architecture"),
        "Os": field("os"),
        "Size": image.size,
        "Config": field("config"),
        "RootFS": {"Type": "layers", "Layers": layers.iter().map(|layer| &layer.digest).collect::<Vec<_>>()},
        "Node": image.node,
        "Creators": image.creators,
    });
    if shape.format.is_some() {
        return print_shaped(shape, &[document]);
    }
    let format = match output {
        Document::Json => Format::Json,
        Document::Yaml => Format::Yaml,
    };
    write_out(&format.document(&document).unwrap_or_default())
}

/// Prints the last step first, like Docker.
pub(super) async fn history(reference: String, options: &ConnectOptions) -> Result<(), Error> {
    let (_, config, layers) = details(reference, None, options).await?;
    write_out(&steps(&config, &layers).render())
}

fn steps(config: &Value, layers: &[wire::ImageLayer]) -> Table {
    let mut sizes = layers.iter().map(|layer| layer.size);
    let mut rows = Vec::new();
    for step in config.get("history").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_object) {
        let text = |key: &str| step.get(key).and_then(Value::as_str).unwrap_or("-");
        let is_empty = |step: &Map<String, Value>| step.get("empty_layer").and_then(Value::as_bool).unwrap_or(false);
        let size = if is_empty(step) { None } else { sizes.next() };
        let by = text("created_by").split_whitespace().collect::<Vec<_>>().join(" ");
        rows.push([
            clean(text("created")),
            size.map_or_else(|| "0 B".to_owned(), bytes),
            cut(&clean(&by), INSTRUCTION),
        ]);
    }
    // Layers without a history entry, from builders that write none.
    rows.extend(sizes.map(|size| ["-".to_owned(), bytes(size), "-".to_owned()]));
    let mut table = Table::new(["CREATED", "SIZE", "STEP"]);
    rows.into_iter().rev().for_each(|row| table.row(row.map(Into::into)));
    table
}

pub(super) async fn save(
    reference: String,
    output: Option<PathBuf>,
    node: Option<String>,
    options: &ConnectOptions,
) -> Result<(), Error> {
    let output = output_file::output(output)?;
    let request = wire::SaveImageRequest { reference, node: node.unwrap_or_default() };
    let archive = roster_client::library(options).await?.save(request).await?.into_inner();
    output_file::save(archive, |piece| piece.data, output).await
}

/// Lists the images that a prune with `--all` would remove for good, and returns their tags.
pub(crate) async fn warn_of_local_images(nodes: &[String], options: &ConnectOptions) -> Result<Vec<String>, Error> {
    match roster_client::library(options).await?.plan_prune(wire::PlanPruneRequest { nodes: nodes.to_vec() }).await {
        Ok(plan) if plan.get_ref().local_tags.is_empty() => {}
        Ok(plan) => {
            let tags = plan.into_inner().local_tags;
            let listed = clean(&tags.join(", "));
            notice::warn(&format!("no registry has these unused images, so they cannot be pulled again: {listed}"));
            return Ok(tags);
        }
        // One unresponsive node must not keep the user from freeing space.
        Err(status) => {
            let error = Error::from(status);
            notice::warn(&format!("cannot tell which images no registry has: {error}"));
        }
    }
    Ok(Vec::new())
}

/// Unlike the other prunes, this one needs no `--force` in a script, because earlier releases did not.
pub(super) async fn confirm_prune_all(nodes: &[String], force: bool, options: &ConnectOptions) -> Result<(), Error> {
    let selected = owners::by_images(warn_of_local_images(nodes, options).await?);
    let is_forced =
        force || options.assume_yes || !terminal::is_attended() || !terminal::is_in_foreground(std::io::stdin());
    ownership::check_prune(&roster_client::control(options).await?, selected, is_forced, options).await?;
    if is_forced {
        return Ok(());
    }
    match prompt::is_confirmed("Remove the unused images of all users, and the build cache?") {
        Ok(true) => Ok(()),
        Ok(false) => Err(Error::Usage("nothing was done".to_owned())),
        Err(error) => Err(Error::io("cannot read the answer", error)),
    }
}

pub(crate) async fn prune(all_images: bool, nodes: Vec<String>, options: &ConnectOptions) -> Result<(), Error> {
    let request = wire::PruneImagesRequest { nodes, all: all_images };
    let answer = roster_client::library(options).await?.prune(request).await?.into_inner();
    for wire::PrunedImages { node, images, bytes: freed } in answer.nodes {
        report("removed", &all::<_, ImageInfo>(images)?)?;
        write_out(&format!("freed {} on {node}\n", bytes(freed)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_layer_is_told_with_its_step() {
        let config = json!({"history": [
            {"created": "2026-01-01T00:00:00Z", "created_by": "COPY . /"},
            {"created_by": "ENV A=1", "empty_layer": true},
            {"created_by": "RUN make &&\u{1b}[31m \\\n  make install"},
        ]});
        let layer = |size| wire::ImageLayer { digest: String::new(), size };
        insta::assert_snapshot!(steps(&config, &[layer(2048), layer(10), layer(7)]).render());
    }
}
