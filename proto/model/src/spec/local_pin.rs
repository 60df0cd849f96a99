//! Marks an image as `TAG@ID` for a tag that a user has loaded or built. Unlike a digest from `build`, a registry or the
//! Compose file, a restart renews such a pin.

use super::ServiceSpec;

/// The extension's value is the pinned image, so that the mark ends when a client sets another image.
pub(crate) const KEY: &str = "x-roster-local-pin";

impl ServiceSpec {
    /// The tag and the image ID.
    pub fn local_pin(&self) -> Option<(&str, &str)> {
        let marked = self.extensions.get(KEY)?.trim_matches('"');
        self.task.image.split_once('@').filter(|_| marked == self.task.image)
    }

    /// `image` is `TAG@ID`, or only the tag if that cannot be pinned.
    pub fn set_local_image(&mut self, image: String) {
        if image.contains('@') {
            self.extensions.insert(KEY.to_owned(), format!("\"{image}\""));
        } else {
            self.extensions.remove(KEY);
        }
        self.task.image = image;
    }
}
