//! How `backup` and `restore` name and select the items of a stack's data.

use std::{collections::BTreeSet, path::Path};

use roster_backup::{Item, Location};
use roster_client::Volumes;
use roster_ctl_common::{error::Error, text::clean};
use roster_model::id::{StackName, VolumeName};
use roster_proto::wire;

/// The stack's present data. A shared host path has an item for each node, which `--exclude PATH@NODE` can name.
pub(crate) async fn list_by_node(volumes: &mut Volumes, stack: &StackName) -> Result<Vec<wire::DataItem>, Error> {
    let listed =
        volumes.stack_data(wire::StackDataRequest { stack: stack.to_string(), merge_shared_paths: false }).await?;
    Ok(listed.into_inner().items)
}

/// The anonymous volumes of a stack that is not deployed. Without its services, nothing tells which of them are current.
pub(crate) async fn left_by_removal(volumes: &mut Volumes, stack: &StackName) -> Result<Vec<wire::DataItem>, Error> {
    let obstacle = "it is anonymous, and its service was removed; apply the stack first, or export this volume";
    let mut items = Vec::new();
    for view in volumes.list(wire::ListVolumesRequest::default()).await?.into_inner().volumes {
        let is_own =
            VolumeName::new(view.name.as_str()).is_ok_and(|name| name.possible_owners().any(|id| id.stack == *stack));
        for node in view.nodes.iter().filter(|_| is_own && view.services.is_empty()) {
            let location = wire::DataLocation { volume: view.name.clone(), node: node.clone(), ..Default::default() };
            items.push(wire::DataItem {
                location: Some(location),
                obstacle: Some(obstacle.to_owned()),
                ..Default::default()
            });
        }
    }
    Ok(items)
}

pub(crate) fn parse(item: &wire::DataItem) -> Result<Item, Error> {
    Item::try_from(item).map_err(|error| Error::Refused(format!("invalid response from the controller: {error}")))
}

/// The item's name, with the source of a stored directory or the target of an anonymous volume.
pub(crate) fn title(item: &Item) -> String {
    let target = item.mounts.first().and_then(|mount| mount.target.as_ref());
    match (&item.project_source, &item.location, target) {
        (Some(source), ..) => clean(&format!("{item} ({source})")),
        (_, Location::Volume(name), Some(target)) if name.is_of_replica() => {
            clean(&format!("{item} ({})", target.display()))
        }
        _ => item.to_string(),
    }
}

/// The positions of the items that `--exclude` names. A pattern that names none is an error, because it may be a typo.
pub(crate) fn excluded(stack: &StackName, items: &[Item], patterns: &[String]) -> Result<BTreeSet<usize>, Error> {
    let mut excluded = BTreeSet::new();
    for pattern in patterns {
        let found = Vec::from_iter((0..items.len()).filter(|index| matches(stack, &items[*index], pattern)));
        let locations = BTreeSet::from_iter(found.iter().map(|index| items[*index].location.to_string()));
        if locations.len() != 1 {
            let (problem, names) = match locations.is_empty() {
                true => (format!("stack {stack} has no such data, only"), Vec::from_iter(items.iter().map(title))),
                false => ("it is ambiguous; name one of".to_owned(), Vec::from_iter(locations)),
            };
            return Err(Error::Usage(format!("--exclude {pattern}: {problem} {}", names.join(", "))));
        }
        excluded.extend(found);
    }
    Ok(excluded)
}

fn matches(stack: &StackName, item: &Item, pattern: &str) -> bool {
    let name = pattern.strip_suffix(&format!("@{}", item.node)).unwrap_or(pattern);
    let path = Path::new(name);
    match &item.location {
        Location::Volume(volume) => {
            volume.as_str() == name
                || volume.as_str() == format!("{stack}_{name}")
                || item.project_source.as_deref().is_some_and(|source| Path::new(source) == path)
        }
        Location::HostPath(source) if path.is_absolute() => source == path,
        Location::HostPath(source) => match path.strip_prefix(".") {
            // The stack may have been applied from a checkout at another path.
            Ok(relative) if relative.file_name().is_some() => source.ends_with(relative),
            _ => name.starts_with('.') && path.canonicalize().is_ok_and(|path| path == *source),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_selects_one_location() {
        let item = |volume: &str, host_path: &str, node: &str, project_source: Option<&str>| {
            let location = wire::DataLocation { volume: volume.into(), host_path: host_path.into(), node: node.into() };
            let project_source = project_source.map(str::to_owned);
            parse(&wire::DataItem { location: Some(location), project_source, ..Default::default() }).unwrap()
        };
        let items = [
            item("shop_logs", "", "a", None),
            item("shop_logs", "", "b", None),
            item("shop_uploads-1f2e3d4c", "", "a", Some("./uploads")),
            item("", "/home/me/shop/db/data", "a", None),
            item("", "/home/me/shop/cache/data", "a", None),
        ];
        let select = |pattern: &str| excluded(&"shop".parse().unwrap(), &items, &[pattern.to_owned()]).ok();
        assert_eq!(select("logs"), Some([0, 1].into()));
        assert_eq!(select("shop_logs@b"), Some([1].into()));
        assert_eq!(select("./uploads/"), Some([2].into()));
        assert_eq!(select("./db/data"), Some([3].into()));
        assert_eq!(select("/home/me/shop/cache/data"), Some([4].into()));
        for unclear in ["./data", "data", "log", "logs@c"] {
            assert_eq!(select(unclear), None, "{unclear}");
        }
    }
}
