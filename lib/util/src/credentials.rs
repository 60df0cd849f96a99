//! Recognizes values that look like credentials, so that they stay out of output that is shared or logged.

pub const HIDDEN: &str = "***";

/// Parts of the names of variables, headers and parameters that hold credentials.
const NAMES: [&str; 8] = ["pass", "pwd", "secret", "token", "key", "auth", "cookie", "credential"];

/// The characters that end an unquoted word in a command, a list or a query string.
const SEPARATORS: [char; 8] = [' ', '\n', '"', '\'', ',', ';', '?', '&'];

pub fn is_credential(name: &str) -> bool {
    let name = name.to_lowercase();
    NAMES.iter().any(|part| name.contains(part))
}

/// The values in `password=VALUE`, `--password VALUE` and `scheme://user:VALUE@host`, as slices of `text`.
pub fn labelled(text: &str) -> impl Iterator<Item = &str> {
    let label_before = |end: usize| text[..end].rsplit(|c| c == '=' || SEPARATORS.contains(&c)).next();
    let assignments = text.match_indices('=').filter(move |(at, _)| label_before(*at).is_some_and(is_credential));
    let assigned = assignments.map(|(at, _)| first_word(&text[at + 1..]));
    let options = text.match_indices("--").filter_map(|(at, _)| text[at..].split_once(SEPARATORS));
    let options = options.filter(|(name, _)| !name.contains('=') && is_credential(name));
    let named = assigned.chain(options.map(|(_, rest)| first_word(rest.trim_start_matches([' ', '\n', ',']))));
    let urls = text.split("://").skip(1).filter_map(|rest| rest.split([' ', '\n', '"']).next());
    let in_urls = urls.filter_map(|url| Some(url.rsplit_once('@')?.0.split_once(':')?.1));
    // Go's MySQL driver has no scheme.
    let in_mysql = text.split_once("@tcp(").and_then(|(login, _)| Some(login.rsplit(' ').next()?.split_once(':')?.1));
    named.chain(in_urls).chain(in_mysql).filter(|value| !value.is_empty())
}

/// The word at the start of `text`, without its quotes. Those are escaped if the command itself is in quotes.
fn first_word(text: &str) -> &str {
    let quoted = ["\"", "'", "\\\""].into_iter().find_map(|quote| text.strip_prefix(quote)?.split(quote).next());
    quoted.or_else(|| text.split(SEPARATORS).next()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_credential_is_found() {
        for (text, found) in [
            ("postgres://ann:x@db/app", &["x"][..]),
            ("serve --password x --port 80", &["x"]),
            ("token=x ü", &["x"]),
            (r#"serve --password="x y" --port=80"#, &["x y"]),
            ("serve --password 'x y' --port 80", &["x y"]),
            (r#"command: "serve --password=\"x\" --port=80""#, &["x"]),
            (r#"["serve", "--password", "x", "--port", "80"]"#, &["x"]),
            (r#"["TOKEN=x", "PORT=80"]"#, &["x"]),
            ("run --env=PASSWORD=x", &["x"]),
            ("ann:x@tcp(db:3306)/app", &["x"]),
            ("http://web:8080/path", &[]),
        ] {
            assert_eq!(Vec::from_iter(labelled(text)), found, "{text}");
        }
    }
}
