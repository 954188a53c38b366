//! Downloads the files of an image into the store: counts and hashes the bytes, and aborts as soon as they exceed the
//! limit.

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
    limit: u64,
    notify: ProgressCallback<'a>,
}

impl<'a> Download<'a> {
    /// Writes at most `limit` bytes to `import`.
    pub(super) fn new(import: Import, limit: u64, notify: ProgressCallback<'a>) -> Self {
        Download { import, limit, notify }
    }

    /// Downloads all files of the offer, in the order that the fingerprint covers them.
    pub(super) async fn download_all(
        &mut self,
        fetcher: &Fetcher,
        access: &ServerAccess,
        offer: &Offer,
    ) -> Result<(), Error> {
        for (index, file) in offer.files.iter().enumerate() {
            let url = Url::parse(&file.url)?;
            let answer = fetcher.get(access, &url, &HeaderMap::new()).await;
            let answer = answer.map_err(|error| match error {
                Error::Missing(url) => {
                    Error::InvalidResponse { url, why: "is listed by the server but missing".into() }
                }
                other => other,
            })?;
            let what = match (index, offer.files.len()) {
                (0, 2..) => "metadata",
                _ => "rootfs",
            };
            if index > 0 {
                self.import.start_rootfs().await.map_err(Error::Store)?;
            }
            let kind = answer.header_text(&CONTENT_TYPE).unwrap_or_default().to_ascii_lowercase();
            if offer.files.len() == 1 && kind.starts_with("multipart/form-data") {
                self.read_multipart(answer).await?
            } else {
                self.read_file(answer, file, what).await?
            }
        }
        Ok(())
    }

    /// Verifies the complete image and stores it.
    pub(super) async fn finish(self, expected: Option<&Fingerprint>) -> Result<ImageInfo, Error> {
        self.import.finish(expected).await.map_err(Error::Store)
    }

    async fn read_file(
        &mut self,
        mut answer: OpenResponse,
        file: &OfferedFile,
        what: &'static str,
    ) -> Result<(), Error> {
        let total = file.size.or(answer.content_length());
        self.check_size_limit(&answer.url, total.unwrap_or(0))?;
        let mut meter = Meter::new(what, total, self.notify);
        let mut hash = Sha256::new();
        let mut count = 0u64;
        while let Some(bytes) = answer.chunk().await? {
            count += bytes.len() as u64;
            if file.size.is_some_and(|size| count > size) {
                return Err(Error::invalid_response(
                    &answer.url,
                    format!("is longer than the {} bytes announced", file.size.unwrap_or(0)),
                ));
            }
            self.check_size_limit(&answer.url, bytes.len() as u64)?;
            hash.update(&bytes);
            self.import.write(&bytes).await.map_err(Error::Store)?;
            meter.add(bytes.len());
        }
        if let Some(size) = file.size.filter(|size| *size != count) {
            return Err(Error::invalid_response(&answer.url, format!("has {count} bytes, not the {size} announced")));
        }
        let actual_hash = basalt_port::secret::hex(&hash.finalize());
        if let Some(expected_hash) = file.sha256.as_ref().filter(|expected_hash| expected_hash.as_str() != actual_hash)
        {
            return Err(Error::invalid_response(
                &answer.url,
                format!("its sha256 is {actual_hash}, not {expected_hash}"),
            ));
        }
        meter.end();
        Ok(())
    }

    /// Reads a split image as other servers export it: metadata and root in one multipart form.
    async fn read_multipart(&mut self, answer: OpenResponse) -> Result<(), Error> {
        let url = answer.url.clone();
        let total = answer.content_length();
        self.check_size_limit(&url, total.unwrap_or(0))?;
        let content_type = answer.header_text(&CONTENT_TYPE).unwrap_or_default().to_owned();
        let chunks = futures_util::stream::try_unfold(answer, |mut answer| async move {
            Ok(answer.chunk().await?.map(|bytes| (bytes, answer)))
        });
        let mut form =
            multipart::Reader::new(Box::pin(chunks), &content_type, |why| Error::invalid_response(&url, why))?;
        let mut meter = Meter::new("rootfs", total, self.notify);
        let mut part_count = 0;
        while let Some(part) = form.next_part().await? {
            match (part.name.as_str(), part_count) {
                ("metadata", 0) => {}
                ("rootfs" | "rootfs.img", 1) => self.import.start_rootfs().await.map_err(Error::Store)?,
                (other, _) => return Err(Error::invalid_response(&url, format!("sent an unexpected part {other:?}"))),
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
        if self.import.size().saturating_add(additional_bytes) <= self.limit {
            Ok(())
        } else {
            Err(Error::refused(url, format!("is larger than images.remote_size_limit ({} bytes)", self.limit)))
        }
    }
}
