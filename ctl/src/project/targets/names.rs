//! Decides which service a name without a stack means, from the project and the deployed services. Pure.

use roster_compose::outline::Outline;
use roster_model::id::{ServiceId, StackName};

/// What is known about the project in the current directory.
pub(super) struct Project {
    /// `None`: its file cannot be parsed.
    pub(super) outline: Option<Outline>,
    /// The stacks that the user has last applied from it, as with `-p`.
    pub(super) applied_stacks: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Meaning<'a> {
    /// The command looks the name up itself.
    AsTyped,
    /// The project's service.
    Own(&'a ServiceId),
    /// The service is not deployed in the project's `stack`, and the name must not reach the `other` one instead.
    NotDeployed { stack: StackName, other: &'a ServiceId },
    /// The file does not have the name, and only this service of another stack does.
    Other(&'a ServiceId),
}

impl Project {
    pub(super) fn meaning<'a>(&self, service: &str, deployed: &'a [ServiceId]) -> Meaning<'a> {
        let named: Vec<&ServiceId> = deployed.iter().filter(|id| id.name.as_str() == service).collect();
        let Some(first) = named.first() else { return Meaning::AsTyped };
        let stack = self.stack(deployed);
        let file = self.outline.as_ref().filter(|outline| outline.services.contains_key(service));
        match (named.iter().find(|id| Some(id.stack.as_str()) == stack), file) {
            (Some(own), _) => Meaning::Own(own),
            (None, Some(file)) => Meaning::NotDeployed { stack: file.name.clone(), other: first },
            (None, None) if named.len() == 1 => Meaning::Other(first),
            (None, None) => Meaning::AsTyped,
        }
    }

    /// The stack of the file's name if that is deployed, or else the only one that was applied from the project.
    pub(super) fn stack<'a>(&'a self, deployed: &[ServiceId]) -> Option<&'a str> {
        let is_deployed = |stack: &&str| deployed.iter().any(|id| id.stack.as_str() == *stack);
        let applied: Vec<&str> = self.applied_stacks.iter().map(String::as_str).filter(is_deployed).collect();
        let only_applied = applied.first().copied().filter(|_| applied.len() == 1);
        self.outline.as_ref().map(|outline| outline.name.as_str()).filter(is_deployed).or(only_applied)
    }
}

/// `shop/web` for Swarm's `shop_web`, and `shop/web.1` for its `shop_web.1` and for Compose's `shop-web-1`.
pub(super) fn from_docker_name(name: &str, deployed: &[ServiceId]) -> Option<String> {
    let mut found = Vec::new();
    for id in deployed {
        let rest = name.strip_prefix(id.stack.as_str()).and_then(|rest| rest.strip_prefix(['-', '_']));
        match rest.and_then(|rest| rest.strip_prefix(id.name.as_str())) {
            Some("") => found.push(id.to_string()),
            Some(rest) => {
                let slot = rest.strip_prefix(['-', '_', '.']).and_then(|slot| slot.parse::<u32>().ok());
                found.extend(slot.map(|slot| format!("{id}.{slot}")));
            }
            None => {}
        }
    }
    found.pop().filter(|_| found.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(names: &[&str]) -> Vec<ServiceId> {
        names.iter().map(|name| name.parse().unwrap()).collect()
    }

    fn blog(applied_stacks: &[&str]) -> Project {
        let services = [("web".to_owned(), Default::default())].into();
        let outline = Some(Outline { name: "blog".parse().unwrap(), services, renamed: Default::default() });
        Project { outline, applied_stacks: applied_stacks.iter().map(ToString::to_string).collect() }
    }

    #[test]
    fn a_name_in_the_file_never_reaches_another_project() {
        let deployed = ids(&["prod/web", "prod/db", "lab/web"]);
        assert_eq!(
            blog(&[]).meaning("web", &deployed),
            Meaning::NotDeployed { stack: "blog".parse().unwrap(), other: &deployed[0] }
        );
        assert_eq!(blog(&["lab", "gone"]).meaning("web", &deployed), Meaning::Own(&deployed[2]));
        assert!(matches!(blog(&["lab", "prod"]).meaning("web", &deployed), Meaning::NotDeployed { .. }));
        assert_eq!(blog(&["lab"]).meaning("db", &deployed), Meaning::Other(&deployed[1]));
        let broken = Project { outline: None, ..blog(&["lab"]) };
        assert_eq!(broken.meaning("web", &deployed), Meaning::Own(&deployed[2]));
    }

    #[test]
    fn the_names_of_compose_and_swarm_resolve_unless_they_are_ambiguous() {
        let deployed = ids(&["shop/web", "a/b-c", "a-b/c"]);
        let resolved = ["shop-web-1", "shop_web_2", "shop_web", "shop_web.3", "shop_webs", "a-b-c-1"]
            .map(|name| from_docker_name(name, &deployed).unwrap_or_default());
        assert_eq!(resolved, ["shop/web.1", "shop/web.2", "shop/web", "shop/web.3", "", ""]);
    }
}
