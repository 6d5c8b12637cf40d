//! A prefix in an object store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt as _;
use object_store::path::Path;
use object_store::{
    Error, Extensions, GetResult, ObjectStore, ObjectStoreExt as _, PutMode, PutOptions,
    PutPayloadMut, UpdateVersion, WriteMultipart,
};

use super::bucket_error::{summary, whole_text};
use super::content::Content;
use super::error::{ObjectError, ObjectResult};
use super::limits::POINTER_BYTES_MAX;
use super::store::{Children, ListedFile, Store, Versioned};
use super::transport::DELETE_IF_MATCH;

/// The smallest part of a multipart upload. S3 needs at least 5 MiB, and R2 needs all parts but the
/// last to be equal.
const PART_BYTES_MIN: usize = 8 << 20;
/// S3's limit on the parts of one upload.
const PARTS_MAX: u64 = 10_000;
/// How many parts are sent at once. Counting the part that is being filled, an upload holds 40 MiB.
const PARTS_IN_FLIGHT: usize = 4;
/// The time-out of a request that transfers no content. It includes the request's retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const ACCESS_DENIED: &str = "AccessDenied";
/// Errors that a retry cannot fix, each with advice. They are matched by text, because the
/// library's types for them are private.
const FINAL_ERRORS: [(&str, &str); 12] = [
    (
        "invalid peer certificate",
        "check the endpoint's name, and AWS_CA_BUNDLE",
    ),
    (
        "SignatureDoesNotMatch",
        "check the secret key, and that a proxy keeps the Host header",
    ),
    (
        ACCESS_DENIED,
        "allow s3:GetObject, s3:PutObject and s3:ListBucket, and for a sweep s3:DeleteObject",
    ),
    ("NoSuchBucket", "check the bucket's name, or create it"),
    ("Object Lock", "set AWS_CHECKSUM_ALGORITHM=sha256"),
    ("redirect without LOCATION", "set AWS_REGION"),
    ("status code: 400", "check AWS_REGION and the credentials"),
    ("status code: 404", "check AWS_ENDPOINT_URL"),
    ("status code: 405", "check AWS_ENDPOINT_URL"),
    (
        "status code: 413",
        "raise the proxy's limit on bodies to 48 MiB",
    ),
    ("status code: 501", "use another store"),
    ("status code: 507", "free space in the store"),
];

#[derive(Debug, Clone)]
pub(super) struct Bucket {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) prefix: Path,
    pub(super) name: String,
    /// Whether `store` sends through our [transport](super::transport). If not, the probe cannot
    /// stall a write, and can only start its two racing writes at the same time.
    pub(super) can_stall: bool,
    /// Whether to strip the quotes from ETags, as found by the probe. Ceph returns an ETag in
    /// quotes, but matches it only without them.
    pub(super) unquotes_etags: Arc<AtomicBool>,
}

impl Bucket {
    fn path(&self, path: &str) -> Path {
        self.prefix
            .parts()
            .chain(Path::from(path).parts())
            .collect()
    }

    fn failed(&self, error: Error) -> ObjectError {
        let whole = whole_text(&error);
        let is_known = |(text, _): &&(&str, &str)| whole.contains(text);
        let message = format!(
            "{}: {}",
            self.name,
            summary(&error).as_ref().unwrap_or(&whole)
        );
        match (FINAL_ERRORS.iter().find(is_known), error) {
            (Some(&(ACCESS_DENIED, next_step)), _) => {
                ObjectError::Forbidden(format!("{message}; {next_step}"))
            }
            (Some((_, next_step)), _) => ObjectError::Store(format!("{message}; {next_step}")),
            (None, Error::Generic { .. }) => ObjectError::Unavailable(message),
            (None, _) => {
                ObjectError::Store(format!("{message}; check the URL and the AWS_* variables"))
            }
        }
    }

    async fn timed<T>(&self, request: impl Future<Output = T>) -> ObjectResult<T> {
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, request).await;
        answer.map_err(|_elapsed| {
            ObjectError::Unavailable(format!(
                "{} did not answer in {REQUEST_TIMEOUT:?}",
                self.name
            ))
        })
    }

    async fn get(&self, path: &str) -> ObjectResult<Option<GetResult>> {
        match self.timed(self.store.get(&self.path(path))).await? {
            Ok(found) => Ok(Some(found)),
            Err(Error::NotFound { source, .. }) if !source.to_string().contains("NoSuchBucket") => {
                Ok(None)
            }
            Err(error) => Err(self.failed(error)),
        }
    }

    fn condition(&self, old: &Versioned) -> UpdateVersion {
        let mut version = old.version.clone();
        if self.unquotes_etags.load(Ordering::Relaxed) {
            version.e_tag = version.e_tag.map(|tag| tag.trim_matches('"').to_owned());
        }
        version
    }

    /// Works like [`Store::swap`], and also passes `extensions` to the transport.
    pub(super) async fn swap_with(
        &self,
        path: &str,
        old: Option<&Versioned>,
        new: Bytes,
        extensions: Extensions,
    ) -> ObjectResult<bool> {
        let mode = old.map_or(PutMode::Create, |old| PutMode::Update(self.condition(old)));
        let options = PutOptions {
            mode,
            extensions,
            ..PutOptions::default()
        };
        let path = self.path(path);
        let request = self.store.put_opts(&path, new.into(), options);
        match self.timed(request).await? {
            Ok(_) => Ok(true),
            Err(Error::Precondition { .. } | Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(self.failed(error)),
        }
    }

    async fn send_parts(
        &self,
        parts: &mut WriteMultipart,
        content: &mut Content,
    ) -> ObjectResult<()> {
        while let Some(chunk) = content.next().await? {
            let ready = parts.wait_for_capacity(PARTS_IN_FLIGHT).await;
            ready.map_err(|error| self.failed(error))?;
            parts.put(chunk);
        }
        Ok(())
    }
}

#[async_trait]
impl Store for Bucket {
    async fn read(&self, path: &str) -> ObjectResult<Option<Versioned>> {
        let Some(found) = self.get(path).await? else {
            return Ok(None);
        };
        if found.meta.size > POINTER_BYTES_MAX {
            return Err(ObjectError::damaged(path, "it is too large"));
        }
        let version = UpdateVersion {
            e_tag: found.meta.e_tag.clone(),
            version: found.meta.version.clone(),
        };
        let bytes = self
            .timed(found.bytes())
            .await?
            .map_err(|error| self.failed(error))?;
        Ok(Some(Versioned { bytes, version }))
    }

    async fn swap(&self, path: &str, old: Option<&Versioned>, new: Bytes) -> ObjectResult<bool> {
        self.swap_with(path, old, new, Extensions::new()).await
    }

    async fn upload(&self, path: &str, content: &mut Content) -> ObjectResult<()> {
        let path = self.path(path);
        let failed = |error| self.failed(error);
        let mut first = PutPayloadMut::new();
        while first.content_length() < PART_BYTES_MIN {
            match content.next().await? {
                Some(chunk) => first.push(chunk),
                None => {
                    return self
                        .store
                        .put(&path, first.freeze())
                        .await
                        .map(drop)
                        .map_err(failed);
                }
            }
        }
        let needed = usize::try_from(content.size_hint.div_ceil(PARTS_MAX)).unwrap_or(usize::MAX);
        let upload = self
            .timed(self.store.put_multipart(&path))
            .await?
            .map_err(failed)?;
        let mut parts = WriteMultipart::new_with_chunk_size(upload, needed.max(PART_BYTES_MIN));
        first
            .freeze()
            .into_iter()
            .for_each(|chunk| parts.put(chunk));
        if let Err(error) = self.send_parts(&mut parts, content).await {
            drop(self.timed(parts.abort()).await);
            return Err(error);
        }
        let Err(error) = parts.finish().await else {
            return Ok(());
        };
        // If the answer to the upload's last request was lost, the retry finds no such upload. So
        // check whether the object exists.
        match self.timed(self.store.head(&path)).await {
            Ok(Ok(found)) if found.size == content.measured().0 => Ok(()),
            _ => Err(failed(error)),
        }
    }

    async fn download(&self, path: &str) -> ObjectResult<Option<Content>> {
        let bucket = self.clone();
        let chunks = self.get(path).await?.map(GetResult::into_stream);
        Ok(chunks.map(|chunks| Content::new(chunks.map_err(move |error| bucket.failed(error)))))
    }

    async fn list(&self, path: &str) -> ObjectResult<Children> {
        let found = self.store.list_with_delimiter(Some(&self.path(path))).await;
        let found = found.map_err(|error| self.failed(error))?;
        let name = |path: &Path| path.filename().unwrap_or_default().to_owned();
        Ok(Children {
            folders: found.common_prefixes.iter().map(name).collect(),
            files: found
                .objects
                .iter()
                .map(|object| ListedFile {
                    name: name(&object.location),
                    size: object.size,
                    modified: object.last_modified.into(),
                })
                .collect(),
        })
    }

    async fn remove_if_unchanged(&self, path: &str, old: &Versioned) -> ObjectResult<bool> {
        let tag = self.condition(old).e_tag.and_then(|tag| tag.parse().ok());
        let tag = tag.ok_or_else(|| ObjectError::damaged(path, "it has no valid ETag"))?;
        let path = self.path(path);
        match self
            .timed(DELETE_IF_MATCH.scope(tag, self.store.delete(&path)))
            .await?
        {
            Ok(()) => Ok(true),
            Err(
                Error::Precondition { .. } | Error::AlreadyExists { .. } | Error::NotFound { .. },
            ) => Ok(false),
            Err(error) => Err(self.failed(error)),
        }
    }

    /// A bucket has no folders apart from its objects.
    async fn remove_empty_folder(&self, _path: &str) -> ObjectResult<()> {
        Ok(())
    }

    async fn remove(&self, path: &str) -> ObjectResult<()> {
        match self.timed(self.store.delete(&self.path(path))).await? {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(error)),
        }
    }
}
