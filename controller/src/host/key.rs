//! The encryption key for secrets and configs. Only it decrypts what it encrypted, and without it a revision reveals
//! nothing about the content.

use std::{fmt, path::PathBuf};

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey},
    error::Unspecified,
    hmac,
};
use roster_model::spec::{Content, FileId, Sealed};
use roster_util::task::blocking;
use zeroize::Zeroizing;

use crate::host::data_dir::{DataDirError, DataDirectory};

#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    #[error(transparent)]
    Home(#[from] DataDirError),
    #[error("{0} is damaged: remove it, and the controller gets another copy from the others")]
    Damaged(PathBuf),
}

const LENGTH: usize = 32;
/// Length of revisions and key ids, in bytes.
const NAME: usize = 8;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Key(Zeroizing<[u8; LENGTH]>);

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id())
    }
}

impl Key {
    pub(crate) fn random() -> Self {
        Self(Zeroizing::new(rand::random()))
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(|bytes| Self(Zeroizing::new(bytes)))
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &*self.0
    }

    /// The key's id, which reveals nothing about the key.
    pub(crate) fn id(&self) -> String {
        self.name("key", &[])
    }

    /// A keyed hash: equal for the same content of the same file.
    pub(crate) fn revision(&self, file: &FileId, content: &Content) -> String {
        self.name("revision", &[file.to_string().as_bytes(), &[0], &content.0])
    }

    pub(crate) fn seal(&self, file: &FileId, content: &Content) -> Result<Sealed, Unspecified> {
        let revision = self.revision(file, content);
        let mut bytes = content.0.to_vec();
        let nonce = self.cipher()?.seal_in_place_append_tag(Aad::from(place(file, &revision)), &mut bytes)?;
        bytes.extend_from_slice(nonce.as_ref());
        Ok(Sealed { revision, size: content.0.len() as u64, bytes: bytes.into() })
    }

    /// Fails if the data was encrypted with another key or for another file.
    pub(crate) fn open(&self, file: &FileId, sealed: &Sealed) -> Result<Content, Unspecified> {
        let mut bytes = sealed.bytes.to_vec();
        let nonce = bytes.split_off(bytes.len().checked_sub(NONCE_LEN).ok_or(Unspecified)?);
        let nonce = Nonce::try_assume_unique_for_key(&nonce)?;
        let opened = self.cipher()?.open_in_place(nonce, Aad::from(place(file, &sealed.revision)), &mut bytes)?;
        let length = opened.len();
        bytes.truncate(length);
        Ok(Content(bytes.into()))
    }

    fn cipher(&self) -> Result<RandomizedNonceKey, Unspecified> {
        RandomizedNonceKey::new(&AES_256_GCM, self.derive("seal", &[]).as_ref())
    }

    fn name(&self, purpose: &str, parts: &[&[u8]]) -> String {
        hex::encode(&self.derive(purpose, parts).as_ref()[..NAME])
    }

    /// Derives a separate key for each purpose.
    fn derive(&self, purpose: &str, parts: &[&[u8]]) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, self.bytes()));
        context.update(purpose.as_bytes());
        context.update(&[0]);
        parts.iter().for_each(|part| context.update(part));
        context.sign()
    }
}

/// The associated data (AAD) that the ciphertext is bound to.
fn place(file: &FileId, revision: &str) -> Vec<u8> {
    format!("{file} {revision}").into_bytes()
}

/// Whether `id` is a well-formed key id. It is also used as a file name.
pub(crate) fn is_id(id: &str) -> bool {
    id.len() == 2 * NAME && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The key files on this host.
#[derive(Clone, Debug)]
pub(crate) struct KeyFiles(DataDirectory);

impl KeyFiles {
    pub(crate) fn new(home: DataDirectory) -> Self {
        Self(home)
    }

    pub(crate) async fn load(&self, id: &str) -> Result<Option<Key>, KeyFileError> {
        if !is_id(id) {
            return Ok(None);
        }
        let (home, name) = (self.0.clone(), id.to_owned());
        let read = blocking(move || home.read_key(&name)).await;
        let Some(bytes) = read? else { return Ok(None) };
        let key = Key::from_bytes(&bytes).filter(|key| key.id() == id);
        key.map(Some).ok_or_else(|| KeyFileError::Damaged(self.0.key(id)))
    }

    pub(crate) async fn save(&self, key: &Key) -> Result<(), KeyFileError> {
        let (home, key) = (self.0.clone(), key.clone());
        let written = blocking(move || home.write_key(&key.id(), key.bytes())).await;
        Ok(written?)
    }

    /// Stores the key that another controller sent, if any, and returns the key that it requested.
    pub(crate) async fn exchange(&self, id: &str, brought: Option<&[u8]>) -> Result<Option<Key>, KeyFileError> {
        if let Some(key) = brought.and_then(Key::from_bytes).filter(|key| key.id() == id) {
            self.save(&key).await?;
        }
        self.load(id).await
    }
}

#[cfg(test)]
mod tests {
    use roster_model::spec::FileKind;

    use super::*;

    fn file(name: &str) -> FileId {
        FileId { kind: FileKind::Secret, name: name.parse().expect("a name") }
    }

    #[test]
    fn only_the_key_opens_what_it_sealed_and_only_for_its_file() {
        let (key, content) = (Key::random(), Content("geheim".into()));
        let sealed = key.seal(&file("a"), &content).expect("it can be sealed");
        assert_eq!(key.open(&file("a"), &sealed), Ok(content));
        assert_eq!(sealed.size, 6);
        assert!(!sealed.bytes.windows(6).any(|part| part == b"geheim"));
        assert!(key.open(&file("b"), &sealed).is_err());
        assert!(Key::random().open(&file("a"), &sealed).is_err());
        let other = Sealed { revision: "0".repeat(16), ..sealed.clone() };
        assert!(key.open(&file("a"), &other).is_err());
        for cut in 0..sealed.bytes.len() {
            let cut = Sealed { bytes: sealed.bytes.slice(..cut), ..sealed.clone() };
            assert!(key.open(&file("a"), &cut).is_err());
        }
    }

    #[test]
    fn a_revision_stands_for_one_content_of_one_file_under_one_key() {
        let (key, content) = (Key::random(), Content("geheim".into()));
        let revision = key.revision(&file("a"), &content);
        assert_eq!(revision, key.revision(&file("a"), &content));
        assert_ne!(revision, key.revision(&file("a"), &Content("anders".into())));
        assert_ne!(revision, key.revision(&file("b"), &content));
        assert_ne!(revision, Key::random().revision(&file("a"), &content));
        assert!(is_id(&key.id()) && !is_id("../../etc/passwd") && !is_id(""));
    }
}
