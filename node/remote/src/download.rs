//! Downloads the files of an image into this member's image store. It counts and hashes the bytes, and aborts as soon
//! as they exceed the size limit.

use basalt_model::Fingerprint;
use basalt_port::remote::{Offer, OfferedFile, ProgressCallback};
use basalt_storage::image::{ImageInfo, Import};
use basalt_types::multipart;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use sha2::{Digest, Sha256};

use crate::error::Error;
use crate::fetch::{Fetcher, OpenResponse, ServerAccess};
use crate::meter::Meter;
use crate::url::Url;

/// A running download. Dropping it deletes what was written.
pub(super) struct Download<'a> {
    import: Import,
    size_limit: u64,
    on_progress: ProgressCallback<'a>,
}

impl<'a> Download<'a> {
    /// Writes at most `size_limit` bytes to `import`.
    pub(super) fn new(import: Import, size_limit: u64, on_progress: ProgressCallback<'a>) -> Self {
        Download { import, size_limit, on_progress }
    }

    /// Downloads all files of `offer`, the image that the server offers, in the order in which they are hashed for the
    /// image's fingerprint. A split image has two files: the metadata, and then the root file system.
    pub(super) async fn download_all(
        &mut self,
        fetcher: &Fetcher,
        access: &ServerAccess,
        offer: &Offer,
    ) -> Result<(), Error> {
        for (index, file) in offer.files.iter().enumerate() {
            let url = Url::parse(&file.url)?;
            let response = fetcher.get(access, &url, &HeaderMap::new()).await;
            let response = response.map_err(|error| match error {
                Error::Missing(url) => {
                    Error::InvalidResponse { url, why: "is listed by the server but missing".into() }
                }
                other => other,
            })?;
            let label = match (index, offer.files.len()) {
                (0, 2..) => "metadata",
                _ => "rootfs",
            };
            if index > 0 {
                self.import.start_rootfs().await.map_err(Error::Store)?;
            }
            let content_type = response.header_text(&CONTENT_TYPE).unwrap_or_default().to_ascii_lowercase();
            if offer.files.len() == 1 && content_type.starts_with("multipart/form-data") {
                self.read_multipart(response).await?
            } else {
                self.read_file(response, file, label).await?
            }
        }
        Ok(())
    }

    /// Verifies the complete image and stores it.
    pub(super) async fn finish(self, expected_fingerprint: Option<&Fingerprint>) -> Result<ImageInfo, Error> {
        self.import.finish(expected_fingerprint).await.map_err(Error::Store)
    }

    async fn read_file(
        &mut self,
        mut response: OpenResponse,
        file: &OfferedFile,
        label: &'static str,
    ) -> Result<(), Error> {
        let total_bytes = file.size.or(response.content_length());
        self.check_size_limit(&response.url, total_bytes.unwrap_or(0))?;
        let mut meter = Meter::new(label, total_bytes, self.on_progress);
        let mut hasher = Sha256::new();
        let mut received_bytes = 0u64;
        while let Some(bytes) = response.chunk().await? {
            received_bytes += bytes.len() as u64;
            if file.size.is_some_and(|size| received_bytes > size) {
                return Err(Error::invalid_response(
                    &response.url,
                    format!("is longer than the {} bytes announced", file.size.unwrap_or(0)),
                ));
            }
            self.check_size_limit(&response.url, bytes.len() as u64)?;
            hasher.update(&bytes);
            self.import.write(&bytes).await.map_err(Error::Store)?;
            meter.add(bytes.len());
        }
        if let Some(size) = file.size.filter(|size| *size != received_bytes) {
            return Err(Error::invalid_response(
                &response.url,
                format!("has {received_bytes} bytes, not the {size} announced"),
            ));
        }
        let actual_hash = basalt_port::secret::hex(&hasher.finalize());
        if let Some(expected_hash) = file.sha256.as_ref().filter(|expected_hash| expected_hash.as_str() != actual_hash)
        {
            return Err(Error::invalid_response(
                &response.url,
                format!("its sha256 is {actual_hash}, not {expected_hash}"),
            ));
        }
        meter.end();
        Ok(())
    }

    /// Reads a split image as an LXD or Incus server sends it: metadata and root file system in one multipart form.
    async fn read_multipart(&mut self, response: OpenResponse) -> Result<(), Error> {
        let url = response.url.clone();
        let total_bytes = response.content_length();
        self.check_size_limit(&url, total_bytes.unwrap_or(0))?;
        let content_type = response.header_text(&CONTENT_TYPE).unwrap_or_default().to_owned();
        let chunks = futures_util::stream::try_unfold(response, |mut response| async move {
            Ok(response.chunk().await?.map(|bytes| (bytes, response)))
        });
        let mut form =
            multipart::Reader::new(Box::pin(chunks), &content_type, |why| Error::invalid_response(&url, why))?;
        let mut meter = Meter::new("rootfs", total_bytes, self.on_progress);
        let mut part_count = 0;
        while let Some(part) = form.next_part().await? {
            match (part.name.as_str(), part_count) {
                ("metadata", 0) => {}
                ("rootfs" | "rootfs.img", 1) => self.import.start_rootfs().await.map_err(Error::Store)?,
                (part_name, _) => {
                    return Err(Error::invalid_response(&url, format!("sent an unexpected part {part_name:?}")));
                }
            }
            part_count += 1;
            while let Some(bytes) = form.next_chunk().await? {
                self.check_size_limit(&url, bytes.len() as u64)?;
                self.import.write(&bytes).await.map_err(Error::Store)?;
                meter.add(bytes.len());
            }
        }
        meter.end();
        Ok(())
    }

    fn check_size_limit(&self, url: &Url, additional_bytes: u64) -> Result<(), Error> {
        if self.import.size().saturating_add(additional_bytes) <= self.size_limit {
            Ok(())
        } else {
            Err(Error::refused(url, format!("is larger than images.remote_size_limit ({} bytes)", self.size_limit)))
        }
    }
}
