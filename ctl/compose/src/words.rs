//! Scalars with their own syntax: image references, users, host names and signals.
//!
//! They are validated here so that errors have a location and appear before anything runs. The agent validates again
//! where necessary.

use roster_model::{image::ImageReference, signal};

use super::{context::Context, problem::quoted, typos::nearest, units, yaml::Node};
use crate::{
    shell_words::{self, Dialect, Unfinished},
    yaml::Value,
};

/// `HOST_NAME_MAX` of Linux, gethostname(2).
const MAX_HOSTNAME: usize = 64;
/// Maximum length of a DNS label (RFC 1123 section 2.1, RFC 1035 section 2.3.1).
const MAX_HOSTNAME_LABEL: usize = 63;

/// Reads an image name with a tag or digest, or an image ID.
pub(super) fn image(context: &mut Context<'_>, node: &Node) -> Option<String> {
    let text = context.word(node, "image")?;
    if let Err(error) = ImageReference::parse(text) {
        context.error(node.span, format!("{} is not a valid image name: {error}", quoted(text))).help(error.help());
        return None;
    }
    Some(text.to_owned())
}

/// Reads `user[:group]`. Names are resolved later, from the container's own passwd file.
pub(super) fn user(context: &mut Context<'_>, node: &Node) -> Option<String> {
    let text = context.word(node, "user")?;
    let parts: Vec<&str> = text.split(':').collect();
    let good = |part: &&str| {
        !part.is_empty() && !part.contains(|c: char| c.is_whitespace() || c.is_control() || matches!(c, '/' | ','))
    };
    if parts.len() > 2 || !parts.iter().all(good) {
        let help = "write USER or USER:GROUP, each a name or a number, like 1000:1000";
        context.error(node.span, format!("`user` cannot be {}", quoted(text))).help(help);
        return None;
    }
    // User ids are 32 bits, and the last one means "unchanged" to chown(2).
    if parts
        .iter()
        .any(|part| part.bytes().all(|b| b.is_ascii_digit()) && part.parse::<u32>().map_or(true, |id| id == u32::MAX))
    {
        let help = "write an id below 4294967295";
        context.error(node.span, format!("`user`: {} is out of range", quoted(text))).help(help);
        return None;
    }
    Some(text.to_owned())
}

pub(super) fn hostname(context: &mut Context<'_>, node: &Node) -> Option<String> {
    let text = context.word(node, "hostname")?;
    let label = |part: &str| {
        (1..=MAX_HOSTNAME_LABEL).contains(&part.len())
            // DNS does not allow underscores in host names, but the kernel does, and real files use them.
            && part.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
            && !part.starts_with('-')
            && !part.ends_with('-')
    };
    let masked = roster_model::spec::placeholders::masked(text);
    if masked.len() > MAX_HOSTNAME || !masked.split('.').all(label) {
        let help = match masked.contains("{{") {
            true => {
                "the placeholders are those of Swarm, such as {{.Service.Name}}, {{.Node.Hostname}} and {{.Task.Slot}}"
            }
            false => "write letters, digits, `-` and `_`, at most 63 between two dots and 64 in all",
        };
        context.error(node.span, format!("{} is not a host name", quoted(text))).help(help);
        return None;
    }
    Some(text.to_owned())
}

pub(super) fn stop_signal(context: &mut Context<'_>, node: &Node) -> Option<String> {
    let text = context.word(node, "stop_signal")?;
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let number = units::integer(text);
    if number.is_some_and(|number| (1..=i128::from(signal::LAST)).contains(&number)) || signal::is_signal(text) {
        return Some(text.to_owned());
    }
    let help = match nearest(name, signal::NAMES).filter(|_| number.is_none()) {
        Some(near) => format!("did you mean `SIG{near}`?"),
        None => format!("write a name like SIGTERM or SIGINT, or a number from 1 to {}", signal::LAST),
    };
    context.error(node.span, format!("{} is not a signal", quoted(text))).help(help);
    None
}

/// Reads `command` or `entrypoint`: a list is used as is, a string is split into words. An empty value clears the
/// image's.
pub(super) fn command(context: &mut Context<'_>, node: &Node, key: &str) -> Option<Vec<String>> {
    if let Value::Sequence(_) = node.value {
        // `[""]` is Docker's way to clear the image's value; no program has an empty name.
        return context.texts(node, key).map(|words| if words == [""] { Vec::new() } else { words });
    }
    let text = context.text_or_list(node, key)?;
    match shell_words::split(text, Dialect::Compose) {
        Ok(split) => {
            if let Some(operator) = split.operator {
                context
                    .warning(node.span, format!("`{key}` is not run by a shell: `{operator}` is passed on as text"))
                    .help(format!("write `{key}: [\"sh\", \"-c\", \"...\"]` if a shell should run it"));
            }
            Some(split.words)
        }
        Err(unfinished) => {
            let message = match unfinished {
                Unfinished::Quote(quote) => format!("`{key}`: a quote ({quote}) is not closed"),
                Unfinished::Escape => format!("`{key}` ends in a backslash"),
            };
            context
                .error(node.span, message)
                .help("close it, or write the words as a list: [\"program\", \"argument\"]");
            None
        }
    }
}

pub(super) fn working_dir(context: &mut Context<'_>, node: &Node) -> Option<String> {
    let text = context.word(node, "working_dir")?;
    if !text.starts_with('/') {
        let message = format!("`working_dir` must be an absolute path, {} is not", quoted(text));
        context.error(node.span, message).help("begin it with `/`");
        return None;
    }
    Some(text.to_owned())
}
