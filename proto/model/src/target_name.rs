//! The one parser for names that users type, such as `web`, `shop/web`, `web.2` and `shop/`.

/// What the form of a name says about it. Only the cluster knows whether it exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetName<'a> {
    /// `shop/` is always a stack. This holds its name, without the slash.
    Stack(&'a str),
    /// `shop/web`.
    Service,
    /// `web.2` or `shop/web.2`, because names of stacks and services have no dot. Containers and nodes may have one.
    Replica,
    /// `web` may be a service, a stack, a container, a node or the beginning of an ID.
    Unqualified,
}

impl<'a> TargetName<'a> {
    pub fn parse(text: &'a str) -> Self {
        let name = text.trim_end_matches('/');
        if name.len() < text.len() && !name.is_empty() {
            Self::Stack(name)
        } else if text.contains('.') {
            Self::Replica
        } else if text.contains('/') {
            Self::Service
        } else {
            Self::Unqualified
        }
    }

    /// The name in an argument that can only be a stack: `shop` for both `shop` and `shop/`.
    pub fn stack(text: &'a str) -> &'a str {
        match Self::parse(text) {
            Self::Stack(name) => name,
            _ => text,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slashes_and_dots_decide_the_kind() {
        let cases = [
            ("shop/", TargetName::Stack("shop")),
            ("shop/web", TargetName::Service),
            ("shop/web.2", TargetName::Replica),
            ("web.2", TargetName::Replica),
            ("web", TargetName::Unqualified),
        ];
        for (text, kind) in cases {
            assert_eq!(TargetName::parse(text), kind, "{text}");
        }
    }

    /// An empty name would select all stacks in some requests.
    #[test]
    fn a_slash_alone_names_no_stack() {
        assert_eq!(["shop", "shop/", "/"].map(TargetName::stack), ["shop", "shop", "/"]);
    }
}
