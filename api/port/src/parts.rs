//! The port for the parts of an image that an instance keeps besides its root file system: `metadata.yaml`, and the
//! templates for files in the guest.

use async_trait::async_trait;
use basalt_model::InstanceId;
use basalt_types::image_metadata::ImageMetadata;

use crate::error::PortError;

/// Largest template, in bytes.
pub const MAX_TEMPLATE_SIZE: usize = 1 << 20;

/// Image parts of instances. The API calls it only on the instance's owner.
#[async_trait]
pub trait ImageParts: Send + Sync {
    /// Returns the metadata of the image; empty for an instance that was not created from an image.
    async fn metadata(&self, id: InstanceId) -> Result<ImageMetadata, PortError>;
    async fn set_metadata(&self, id: InstanceId, metadata: ImageMetadata) -> Result<(), PortError>;
    /// Returns the sorted names of the templates.
    async fn templates(&self, id: InstanceId) -> Result<Vec<String>, PortError>;
    /// Returns the content of a template; [`PortError::NotFound`] if there is none of that name.
    async fn template(&self, id: InstanceId, name: &str) -> Result<Vec<u8>, PortError>;
    /// Creates or replaces a template of at most [`MAX_TEMPLATE_SIZE`] bytes.
    async fn set_template(&self, id: InstanceId, name: &str, content: Vec<u8>) -> Result<(), PortError>;
    async fn remove_template(&self, id: InstanceId, name: &str) -> Result<(), PortError>;
}

/// Whether a template name is valid: one path component of plain characters.
pub fn is_template_name(name: &str) -> bool {
    let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | '+');
    !name.is_empty() && name.len() <= 128 && !name.starts_with('.') && name.chars().all(is_allowed_char)
}
