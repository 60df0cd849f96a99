//! The access policy: the roles that may call a method, according to [`roster_proto::methods`].

use roster_proto::methods::{Callers, Method};
use roster_tls::Role;

/// The callers that may use a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// Everyone, including anonymous callers.
    Everybody,
    /// These roles, and root on the controller's own host, which may call everything.
    Roles(&'static [Role]),
    /// Only root on the controller's own host.
    Local,
}

/// The policy for a method's path, such as `/roster.v1.Control/Apply`. Methods that are not listed are for local root
/// only, and other callers are told to upgrade the controller.
pub(super) fn access(path: &str) -> Access {
    match Method::of(path).map_or(Callers::LocalRoot, |method| method.callers) {
        Callers::Anyone => Access::Everybody,
        Callers::Members => Access::Roles(&Role::ALL),
        Callers::Discoverers | Callers::Viewers => Access::Roles(&[Role::Viewer, Role::Operator, Role::Admin]),
        Callers::Operators => Access::Roles(&[Role::Operator, Role::Admin]),
        Callers::Admins => Access::Roles(&[Role::Admin]),
        Callers::Agents => Access::Roles(&[Role::Agent]),
        Callers::Controllers => Access::Roles(&[Role::Controller]),
        Callers::LocalRoot => Access::Local,
    }
}

/// What the method does, for a permission error.
pub(super) fn action(path: &str) -> String {
    Method::of(path).map_or_else(|| format!("call {}", path.trim_start_matches('/')), |method| method.action.to_owned())
}

impl Access {
    /// Describes the callers that are allowed, for a permission error.
    pub(super) fn words(self) -> String {
        match self {
            Access::Everybody => "anybody".to_owned(),
            Access::Local => "root on the controller's own host, through its socket".to_owned(),
            Access::Roles(roles) => {
                let names: Vec<&str> = roles.iter().map(|role| role.as_str()).collect();
                match &names[..] {
                    [] => "nobody".to_owned(),
                    [one] => format!("{} {one}", article(one)),
                    [first, .., last] => {
                        let but_last = names[..names.len() - 1].join(", ");
                        format!("{} {but_last} or {last}", article(first))
                    }
                }
            }
        }
    }
}

pub(super) fn article(noun: &str) -> &'static str {
    if noun.starts_with(['a', 'e', 'i', 'o']) { "an" } else { "a" }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    /// Forces a policy decision for every method that is added to the API.
    #[test]
    fn every_method_has_its_place() {
        let files = prost_types::FileDescriptorSet::decode(roster_proto::wire::DESCRIPTORS).expect("our own");
        let mut table = String::new();
        for file in &files.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let open_to = access(&path);
                    assert_eq!(open_to == Access::Local, service.name() == "Local", "{path} is not in the table");
                    let (name, action) = (format!("{}.{}", service.name(), method.name()), action(&path));
                    assert!(!action.starts_with("call "), "{path} has no words");
                    table.push_str(&format!("{name} ({action}): {}\n", open_to.words()));
                }
            }
        }
        insta::assert_snapshot!(table);
    }

    #[test]
    fn unknown_methods_are_root_only() {
        for path in [
            "",
            "/",
            "x",
            "/roster.v1.Control",
            "/roster.v1.Control/",
            "/roster.v1.Control/apply",
            "/a/b",
            "//roster.v1.Enroll/Enroll",
            "/roster.v1.Enroll/Enroll/",
            "/roster.v2.Enroll/Enroll",
        ] {
            assert_eq!(access(path), Access::Local, "{path}");
        }
    }
}
