//! The key of an extended attribute's pax record. A key ends at the first `=`, so names are escaped as GNU tar does.

const PREFIX: &[u8] = b"SCHILY.xattr.";

pub(crate) fn encode(name: &[u8]) -> Vec<u8> {
    let mut key = PREFIX.to_vec();
    for (at, &byte) in name.iter().enumerate() {
        match byte {
            b'=' => key.extend(b"%3D"),
            // Only where it is ambiguous, because Docker does not unescape names.
            b'%' if escaped(&name[at..]).is_some() => key.extend(b"%25"),
            _ => key.push(byte),
        }
    }
    key
}

/// The attribute's name; `None` for another record's key.
pub(crate) fn decode(key: &[u8]) -> Option<Vec<u8>> {
    let (mut rest, mut name) = (key.strip_prefix(PREFIX)?, Vec::new());
    while let Some((byte, after)) = escaped(rest).or_else(|| rest.split_first().map(|(byte, after)| (*byte, after))) {
        name.push(byte);
        rest = after;
    }
    Some(name)
}

/// The byte that the text begins with in escaped form, and the text after it.
fn escaped(text: &[u8]) -> Option<(u8, &[u8])> {
    match text {
        [b'%', b'3', b'D', after @ ..] => Some((b'=', after)),
        [b'%', b'2', b'5', after @ ..] => Some((b'%', after)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_read_back() {
        for (name, key) in
            [("user.a", "user.a"), ("user.a=b", "user.a%3Db"), ("user.5%", "user.5%"), ("user.%3D%=", "user.%253D%%3D")]
        {
            let key = [PREFIX, key.as_bytes()].concat();
            assert_eq!(encode(name.as_bytes()), key);
            assert_eq!(decode(&key), Some(name.into()));
        }
        // GNU tar and earlier releases escape every `%`.
        assert_eq!(decode(b"SCHILY.xattr.user.5%25"), Some("user.5%".into()));
    }
}
