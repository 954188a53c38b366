//! Downloads the files of an image into the store: counts and hashes the bytes, and aborts as soon as they exceed the
//! limit.

use basalt_model::Fingerprint;
use basalt_port::remote::{Notify, Offer, OfferedFile};
use basalt_storage::image::{ImageInfo, Import};
use basalt_types::multipart;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use sha2::{Digest, Sha256};

use crate::error::Error;
use crate::fetch::{Answer, Fetcher, ServerAccess};
use crate::meter::Meter;
use crate::url::Url;

/// A running download. Dropping it deletes what was written.
pub(super) struct Download<'a> {
    import: Import,
    limit: u64,
    notify: Notify<'a>,
}

impl<'a> Download<'a> {
    /// Writes at most `limit` bytes to `import`.
    pub(super) fn new(import: Import, limit: u64, notify: Notify<'a>) -> Self {
        Download { import, limit, notify }
    }

    /// Downloads all files of the offer, in the order that the fingerprint covers them.
    pub(super) async fn files(&mut self, fetcher: &Fetcher, access: &ServerAccess, offer: &Offer) -> Result<(), Error> {
        for (index, file) in offer.files.iter().enumerate() {
            let url = Url::parse(&file.url)?;
            let answer = fetcher.get(access, &url, &HeaderMap::new()).await;
            let answer = answer.map_err(|error| match error {
                Error::Missing(url) => Error::Broken { url, why: "is listed by the server but missing".into() },
                other => other,
            })?;
            let what = match (index, offer.files.len()) {
                (0, 2..) => "metadata",
                _ => "rootfs",
            };
            if index > 0 {
                self.import.start_rootfs().await.map_err(Error::Store)?;
            }
            let kind = answer.text(&CONTENT_TYPE).unwrap_or_default().to_ascii_lowercase();
            if offer.files.len() == 1 && kind.starts_with("multipart/form-data") {
                self.parts(answer).await?
            } else {
                self.file(answer, file, what).await?
            }
        }
        Ok(())
    }

    /// Verifies the complete image and stores it.
    pub(super) async fn finish(self, expected: Option<&Fingerprint>) -> Result<ImageInfo, Error> {
        self.import.finish(expected).await.map_err(Error::Store)
    }

    async fn file(&mut self, mut answer: Answer, file: &OfferedFile, what: &'static str) -> Result<(), Error> {
        let total = file.size.or(answer.length());
        self.check_size_limit(&answer.url, total.unwrap_or(0))?;
        let mut meter = Meter::new(what, total, self.notify);
        let mut hash = Sha256::new();
        let mut count = 0u64;
        while let Some(bytes) = answer.chunk().await? {
            count += bytes.len() as u64;
            if file.size.is_some_and(|size| count > size) {
                return Err(Error::broken(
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
            return Err(Error::broken(&answer.url, format!("has {count} bytes, not the {size} announced")));
        }
        let found = basalt_port::secret::hex(&hash.finalize());
        if let Some(wanted) = file.sha256.as_ref().filter(|wanted| wanted.as_str() != found) {
            return Err(Error::broken(&answer.url, format!("its sha256 is {found}, not {wanted}")));
        }
        meter.end();
        Ok(())
    }

    /// Reads a split image as other servers export it: metadata and root in one multipart form.
    async fn parts(&mut self, answer: Answer) -> Result<(), Error> {
        let url = answer.url.clone();
        let total = answer.length();
        self.check_size_limit(&url, total.unwrap_or(0))?;
        let content_type = answer.text(&CONTENT_TYPE).unwrap_or_default().to_owned();
        let chunks = futures_util::stream::try_unfold(answer, |mut answer| async move {
            Ok(answer.chunk().await?.map(|bytes| (bytes, answer)))
        });
        let mut form = multipart::Reader::new(Box::pin(chunks), &content_type, |why| Error::broken(&url, why))?;
        let mut meter = Meter::new("rootfs", total, self.notify);
        let mut seen = 0;
        while let Some(part) = form.part().await? {
            match (part.name.as_str(), seen) {
                ("metadata", 0) => {}
                ("rootfs" | "rootfs.img", 1) => self.import.start_rootfs().await.map_err(Error::Store)?,
                (other, _) => return Err(Error::broken(&url, format!("sent an unexpected part {other:?}"))),
            }
            seen += 1;
            while let Some(bytes) = form.chunk().await? {
                self.check_size_limit(&url, bytes.len() as u64)?;
                self.import.write(&bytes).await.map_err(Error::Store)?;
                meter.add(bytes.len());
            }
        }
        meter.end();
        Ok(())
    }

    fn check_size_limit(&self, url: &Url, more: u64) -> Result<(), Error> {
        if self.import.size().saturating_add(more) <= self.limit {
            Ok(())
        } else {
            Err(Error::refused(url, format!("is larger than images.remote_size_limit ({} bytes)", self.limit)))
        }
    }
}
