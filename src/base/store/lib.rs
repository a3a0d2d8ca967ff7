//! The object store for remote segments and tables: a local directory, S3 or an S3-compatible server, GCS, or Azure.
//!
//! A store is identified by a URL and options. The option names match those of polars, pyiceberg's config files and the
//! environment: `aws_region`, `aws_endpoint`, `google_service_account`, `azure_storage_account_key`. [`parse`] reads
//! options from text, and [`Store::open`] validates them. Opening a store sends no request.
//!
//! Instance metadata is only used if the option `machine_identity` is true. Missing credentials are therefore an
//! immediate error, not a request to an address that nobody configured.

mod aws;
mod cloud;
mod direct;
#[cfg(any(test, feature = "test-util"))]
pub mod faulty;
mod gcloud;
mod http;
mod options;
mod read;
mod settings;
mod tokens;
mod upload;

use std::collections::BTreeMap;
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use parking_lot::RwLock;
use percent_encoding::percent_decode_str;
use strandline_common::os;

use cloud::{CloudClient, CloudProvider};
pub use http::StoreRequestFailure;
pub use options::{ObjectStoreOptions, parse};
pub use read::read;

/// The key prefix for Iceberg tables. Each cluster's remote segments are under a sibling prefix.
pub const TABLES: &str = "tables";

/// Returns the local directory of a `file://` URL, or `None` for any other URL.
pub fn local_dir_from_url(url: &str) -> Option<PathBuf> {
    let path = os::path_in_url(url.strip_prefix("file://")?);
    // Skip percent-decoding if the literal path exists, so that objects already stored there stay reachable.
    match percent_decode_str(path).decode_utf8() {
        Ok(decoded) if !FilePath::new(path).exists() => Some(PathBuf::from(&*decoded)),
        _ => Some(PathBuf::from(path)),
    }
}

/// Returns the name of a cluster's subdirectory under [`TABLES`]. A cluster id can be any string, so special characters
/// are replaced with `_`.
pub fn cluster_tables_dir(cluster_id: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_');
    cluster_id.chars().map(|letter| if is_plain(letter) { letter } else { '_' }).collect()
}

/// An object store client and a root prefix. Clones share their options, so updated credentials apply to all of them.
#[derive(Debug, Clone)]
pub struct Store {
    backend: ObjectStoreBackend,
    /// The prefix that all object paths start with.
    pub root: Path,
    /// The store's URL, for messages.
    pub url: String,
    /// The store's URL in the form that Iceberg readers accept.
    pub url_in_tables: String,
}

/// The implementation behind a [`Store`].
#[derive(Debug, Clone)]
enum ObjectStoreBackend {
    /// A local directory.
    Directory(Arc<LocalFileSystem>),
    /// Any other store that needs no credentials, such as an in-memory store.
    Fixed(Arc<dyn ObjectStore>),
    /// A cloud store, whose client is replaced when the options change.
    Cloud(CloudProvider, Arc<RwLock<CloudClient>>),
}

/// The reason why a store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenStoreError {
    /// The URL has an unknown form.
    #[error(
        "{0} is not the URL of an object store: use s3://BUCKET/FOLDER, gs://BUCKET/FOLDER, az://CONTAINER/FOLDER or a folder"
    )]
    Url(String),
    /// The URL contains a password, so it is not shown.
    #[error("an object store URL cannot contain credentials: pass them as options, such as aws_secret_access_key")]
    CredentialsInUrl,
    /// The option at this position has no `=`. Its text is omitted, because it may be part of a secret.
    #[error("option {0} has no '=': each must be name=value, and a value cannot contain a comma")]
    NoValue(usize),
    /// An option does not exist.
    #[error("{url} has no option {name}: {kind} has, for example, {examples}")]
    Option {
        /// The URL.
        url: String,
        /// The unknown name.
        name: String,
        /// The kind of store.
        kind: &'static str,
        /// Examples of valid option names.
        examples: &'static str,
    },
    /// The options are not valid JSON. The parser's error is omitted, because it may quote a secret.
    #[error("options that start with '{{' must be a JSON object whose values are strings")]
    Json,
    /// There are no usable credentials.
    #[error("{url} needs keys or other credentials: {advice}")]
    NoKeys {
        /// The URL.
        url: String,
        /// What is missing, and how to provide it.
        advice: String,
    },
    /// The local directory cannot be created.
    #[error("{path}: {source}")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The reason.
        source: std::io::Error,
    },
    /// `object_store` rejected the options.
    #[error("{url}: {source}")]
    Refused {
        /// The URL.
        url: String,
        /// The reason.
        source: object_store::Error,
    },
}

impl Store {
    /// Opens the store at a URL or a local path. A local directory is created if it is missing.
    ///
    /// # Errors
    /// [`OpenStoreError`].
    pub fn open(url: &str, options: &ObjectStoreOptions) -> Result<Store, OpenStoreError> {
        let Some((scheme, rest)) = url.split_once("://") else { return Store::open_local(FilePath::new(url)) };
        let invalid_url = || OpenStoreError::Url(url.to_owned());
        if let Some(dir) = local_dir_from_url(url) {
            return Store::open_local(&dir);
        }

        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        // Reject `user:password@host`. An `@` alone is valid, as in Azure's `container@account`.
        if bucket.split('@').next().is_some_and(|user| user.contains(':')) && rest.contains('@') {
            return Err(OpenStoreError::CredentialsInUrl);
        }
        let root = Path::parse(prefix).map_err(|_| invalid_url())?;
        if scheme == "memory" {
            return Ok(Store::over(Arc::new(InMemory::new()), root, url));
        }

        if bucket.is_empty() {
            return Err(invalid_url());
        }
        let cloud = CloudProvider::from_scheme(scheme).ok_or_else(invalid_url)?;
        let client = cloud.client(url, options)?;
        let url_in_tables = cloud.url_in_tables(url, options)?;
        let backend = ObjectStoreBackend::Cloud(cloud, Arc::new(RwLock::new(client)));
        Ok(Store { backend, root, url: url.to_owned(), url_in_tables })
    }

    /// Wraps an existing `ObjectStore`. The resulting store has no options.
    pub fn over(objects: Arc<dyn ObjectStore>, root: Path, url: &str) -> Store {
        Store { backend: ObjectStoreBackend::Fixed(objects), root, url: url.to_owned(), url_in_tables: url.to_owned() }
    }

    /// Returns the client for one request. Do not keep it, because its credentials may expire.
    pub fn objects(&self) -> Arc<dyn ObjectStore> {
        match &self.backend {
            ObjectStoreBackend::Directory(files) => files.clone(),
            ObjectStoreBackend::Fixed(objects) => objects.clone(),
            ObjectStoreBackend::Cloud(_, client) => client.read().objects.clone(),
        }
    }

    /// Replaces the options for all later requests, including requests through clones.
    ///
    /// # Errors
    /// [`OpenStoreError`]. The previous options then remain in effect.
    pub fn set_options(&self, options: &ObjectStoreOptions) -> Result<(), OpenStoreError> {
        if let ObjectStoreBackend::Cloud(cloud, client) = &self.backend
            && client.read().options != *options
        {
            let replacement = cloud.client(&self.url, options)?;
            *client.write() = replacement;
        }
        Ok(())
    }

    /// Returns an independent client for the same objects, with the credentials in `options`. Other options are
    /// ignored.
    ///
    /// # Errors
    /// [`OpenStoreError`].
    pub fn with_credentials(&self, options: &ObjectStoreOptions) -> Result<Store, OpenStoreError> {
        let ObjectStoreBackend::Cloud(cloud, client) = &self.backend else { return Ok(self.clone()) };
        let options = client.read().options.with_credentials(options, |name| cloud.is_credential(name));
        Store::open(&self.url, &options)
    }

    /// Runs a `credential_process` ahead of the first request, whose timeout is too short for an interactive login.
    ///
    /// # Errors
    /// The process failed.
    pub async fn log_in(&self) -> object_store::Result<()> {
        let ObjectStoreBackend::Cloud(_, client) = &self.backend else { return Ok(()) };
        let Some(s3) = client.read().s3.clone() else { return Ok(()) };
        s3.log_in().await
    }

    /// Returns the options that another library built on `object_store` needs to access this store. For S3 they contain
    /// the current credentials, so do not cache them.
    ///
    /// # Errors
    /// The credentials cannot be loaded.
    pub async fn resolved_options(&self) -> object_store::Result<BTreeMap<String, String>> {
        let ObjectStoreBackend::Cloud(_, client) = &self.backend else { return Ok(BTreeMap::new()) };
        let s3 = client.read().s3.clone();
        if let Some(s3) = s3 {
            return s3.resolved_options().await;
        }

        let client = client.read();
        let given = client.options.explicit_options().into_iter();
        let mut options: BTreeMap<_, _> = given.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
        if let Some(path) = &client.gcloud_login {
            options.retain(|name, _| !CloudProvider::Google.is_credential(name));
            options.insert("google_application_credentials".to_owned(), path.clone());
        }
        Ok(options)
    }

    /// Returns whether the `timeout` option is set, in which case the HTTP client limits each request.
    pub fn has_request_timeout(&self) -> bool {
        matches!(&self.backend, ObjectStoreBackend::Cloud(_, client) if client.read().options.has_request_timeout())
    }

    /// Returns whether the store is a local directory, in which case the operating system caches reads.
    pub fn is_local_dir(&self) -> bool {
        self.url.starts_with("file://")
    }

    /// Removes the empty directories under `path`, `path` itself if empty, and its empty ancestors. Does nothing for
    /// non-local stores.
    /// An empty directory is harmless, so errors are ignored.
    pub async fn remove_empty_dirs(&self, path: &Path) {
        fn remove(dir: &FilePath) {
            for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    remove(&entry.path());
                }
            }
            let _ = std::fs::remove_dir(dir);
        }

        let Ok(Some(dir)) = self.file_of(path) else { return };
        let depth = path.parts().count();
        let removing = read::blocking(move || {
            remove(&dir);
            // Stop at the first ancestor that is not empty, and never remove the store's root.
            dir.ancestors().take(depth).skip(1).try_for_each(std::fs::remove_dir)
        });
        let _ = removing.await;
    }

    /// Returns an object's local file path, or `None` if the store is not a local directory.
    fn file_of(&self, path: &Path) -> object_store::Result<Option<PathBuf>> {
        let ObjectStoreBackend::Directory(files) = &self.backend else { return Ok(None) };
        files.path_to_filesystem(path).map(Some)
    }

    fn open_local(dir: &FilePath) -> Result<Store, OpenStoreError> {
        let failed = |source| OpenStoreError::Directory { path: dir.to_owned(), source };
        std::fs::create_dir_all(dir).map_err(failed)?;
        let dir = dir.canonicalize().map_err(failed)?;
        let url = os::file_url(&dir);

        let objects = LocalFileSystem::new_with_prefix(&dir)
            .map_err(|source| OpenStoreError::Refused { url: url.clone(), source })?
            .with_fsync(true);
        Ok(Store {
            backend: ObjectStoreBackend::Directory(Arc::new(objects)),
            root: Path::default(),
            url_in_tables: url.clone(),
            url,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(url: &str, options: &str) -> String {
        Store::open(url, &parse(options).unwrap().alone()).unwrap_err().to_string()
    }

    #[test]
    fn a_store_is_opened_by_its_url() {
        let options = "aws_access_key_id=test, aws_secret_access_key=testtest, aws_endpoint=http://127.0.0.1:1";
        let store = Store::open("s3://bucket/some/folder", &parse(options).unwrap().alone()).unwrap();
        assert_eq!(store.root, Path::from("some/folder"));
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(&dir.path().join("a/b").to_string_lossy(), &ObjectStoreOptions::default()).unwrap();
        assert!(dir.path().join("a/b").is_dir());
        assert!(store.url.starts_with("file:///") && store.url.ends_with("/a/b"), "{}", store.url);
        assert!(store.is_local_dir());
        let azure = "azure_storage_account_name=a,azure_storage_account_key=a2V5";
        Store::open("az://container", &parse(azure).unwrap().alone()).unwrap();
    }

    #[test]
    fn options_survive_a_round_trip_through_text() {
        for value in ["plain", "a=b", "a,b=c", " padded ", r#"{"type": "account", "id": 1}"#] {
            let options = ObjectStoreOptions::from_iter([("name".to_owned(), value.to_owned())]);
            assert_eq!(parse(&options.to_text()).unwrap(), options, "{value}");
        }
    }

    #[tokio::test]
    async fn with_credentials_keeps_original_endpoint() {
        let first = parse("access_key_id=old,secret_access_key=s,token=t,endpoint=http://127.0.0.1:1").unwrap();
        let second = parse("aws_access_key_id=new,aws_secret_access_key=s,aws_endpoint=http://127.0.0.1:2").unwrap();
        let store = Store::open("s3://bucket", &first.alone()).unwrap().with_credentials(&second).unwrap();
        let options = store.resolved_options().await.unwrap();
        assert_eq!(options["aws_access_key_id"], "new");
        assert_eq!(options["aws_endpoint"], "http://127.0.0.1:1");
        assert!(!options.contains_key("aws_session_token"));
    }

    #[test]
    fn azure_table_urls_include_account_name() {
        let china = ",azure_storage_endpoint=https://shop.blob.core.chinacloudapi.cn/";
        for (url, more, expected) in [
            ("az://lake/a/b", "", "abfss://lake@shop.dfs.core.windows.net/a/b"),
            ("azure://lake", "", "abfss://lake@shop.dfs.core.windows.net/"),
            ("abfs://lake/a", china, "abfss://lake@shop.dfs.core.chinacloudapi.cn/a"),
            ("az://lake/a", ",azure_use_fabric_endpoint=true", "abfss://lake@shop.dfs.fabric.microsoft.com/a"),
            ("az://lake@mall.dfs.core.windows.net/a", "", "abfss://lake@mall.dfs.core.windows.net/a"),
            ("abfs://lake@mall.dfs.core.windows.net/a", "", "abfs://lake@mall.dfs.core.windows.net/a"),
        ] {
            let options = parse(&format!("azure_storage_account_name=shop,azure_storage_account_key=a2V5{more}"));
            assert_eq!(Store::open(url, &options.unwrap().alone()).unwrap().url_in_tables, expected);
        }
    }

    #[test]
    fn invalid_url_or_option_error_describes_valid_form() {
        for url in ["ftp://host/folder", "s3://", "http://host/folder"] {
            assert!(error(url, "").contains("is not the URL of an object store"), "{url}");
        }
        assert_eq!(
            error("s3://bucket", "aws_regoin=x"),
            "s3://bucket has no option aws_regoin: S3 has, for example, aws_region, aws_endpoint"
        );
        let split = parse("aws_region=x, aws_secret_access_key=sec,ret").unwrap_err().to_string();
        assert!(split.starts_with("option 3 has no '='") && !split.contains("ret"), "{split}");
    }

    #[test]
    fn set_options_updates_all_clones_only_if_valid() {
        let keys = |id: &str| parse(&format!("aws_access_key_id={id},aws_secret_access_key=s")).unwrap().alone();
        let store = Store::open("s3://bucket", &keys("first")).unwrap();
        let clone = store.clone();
        let first = store.objects();
        store.set_options(&keys("first")).unwrap();
        store.set_options(&ObjectStoreOptions::default().alone()).unwrap_err();
        assert!(Arc::ptr_eq(&clone.objects(), &first));
        store.set_options(&keys("second")).unwrap();
        assert!(!Arc::ptr_eq(&clone.objects(), &first));
    }

    #[test]
    fn open_without_credentials_fails_immediately() {
        for (url, key) in [("s3://b", "aws_access_key_id"), ("gs://b", "google_service"), ("az://b", "azure_storage")] {
            let error = error(url, if url == "az://b" { "azure_storage_account_name=a" } else { "" });
            assert!(error.contains("needs keys") && error.contains(key), "{error}");
        }
    }
}
