//! The object store that keeps remote segments and tables: a folder, S3 and servers with its protocol, GCS or Azure.
//!
//! A store is given by its URL and by options, whose names are those that polars, pyiceberg's files and the environment
//! use too: `aws_region`, `aws_endpoint`, `google_service_account`, `azure_storage_account_key`. [`parse`] reads them
//! from text, [`Store::open`] checks them. Nothing is sent before the first request.
//!
//! A cloud's machine can get keys from its metadata service. That is done only if the option `machine_identity` is
//! true, so that a store without keys is an error at once, and not a request to an address that no config has.

mod cloud;
mod direct;
#[cfg(any(test, feature = "test-util"))]
pub mod faulty;
mod options;
mod read;
mod upload;

use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use parking_lot::RwLock;
use percent_encoding::percent_decode_str;
use strandline_common::os;

use cloud::Cloud;
pub use options::{Options, parse};
pub use read::read;

/// The folder of Iceberg tables in a store. Beside it, each cluster has a folder with its remote segments.
pub const TABLES: &str = "tables";

/// Returns the folder that a `file://` URL names; `None` for any other URL.
pub fn folder_of(url: &str) -> Option<PathBuf> {
    let path = os::path_in_url(url.strip_prefix("file://")?);
    // A folder whose name has the escapes themselves keeps its objects.
    let decoded = percent_decode_str(path).decode_utf8().ok().filter(|_| !FilePath::new(path).exists());
    Some(PathBuf::from(decoded.as_deref().unwrap_or(path)))
}

/// Returns the name of the folder in [`TABLES`] with the tables of a cluster. An id may be any text.
pub fn tables_folder(cluster_id: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_');
    cluster_id.chars().map(|letter| if is_plain(letter) { letter } else { '_' }).collect()
}

/// An object store, and the folder in it that belongs to its user. Clones share the options, so that new keys reach all.
#[derive(Debug, Clone)]
pub struct Store {
    backend: Backend,
    /// The folder: all names begin with it.
    pub root: Path,
    /// Its URL, for messages.
    pub url: String,
    /// Its URL in the form that readers of Iceberg tables know.
    pub url_in_tables: String,
}

/// Where the objects are.
#[derive(Debug, Clone)]
enum Backend {
    /// In a folder.
    Folder(Arc<LocalFileSystem>),
    /// In another store without keys.
    Fixed(Arc<dyn ObjectStore>),
    /// In a cloud, whose client is replaced when the options change.
    Cloud(Cloud, Arc<RwLock<Client>>),
}

/// The client of a cloud, and the options with which it was created.
#[derive(Debug)]
struct Client {
    objects: Arc<dyn ObjectStore>,
    options: Options,
}

/// The reason why a store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The URL has an unknown form.
    #[error(
        "{0} is not the URL of an object store: use s3://BUCKET/FOLDER, gs://BUCKET/FOLDER, az://CONTAINER/FOLDER or a folder"
    )]
    Url(String),
    /// The option with this number has no `=`. Its text is left out, because it may be a part of a secret.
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
        /// Names that it has.
        examples: &'static str,
    },
    /// There are no keys.
    #[error(
        "{url} needs keys: set {names} as options or in the environment, or machine_identity=true to get them from the \
         cloud's machine"
    )]
    NoKeys {
        /// The URL.
        url: String,
        /// The options that keys consist of.
        names: &'static str,
    },
    /// The folder cannot be created.
    #[error("{path}: {source}")]
    Folder {
        /// The folder.
        path: PathBuf,
        /// The reason.
        source: std::io::Error,
    },
    /// The store refuses its options.
    #[error("{url}: {source}")]
    Refused {
        /// The URL.
        url: String,
        /// The reason.
        source: object_store::Error,
    },
}

impl Store {
    /// Opens the store at a URL, or in a folder, which is created.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn open(url: &str, options: &Options) -> Result<Store, StoreError> {
        let Some((scheme, rest)) = url.split_once("://") else { return Store::in_folder(FilePath::new(url)) };
        let unknown = || StoreError::Url(url.to_owned());
        if let Some(folder) = folder_of(url) {
            return Store::in_folder(&folder);
        }
        let (bucket, folder) = rest.split_once('/').unwrap_or((rest, ""));
        let root = Path::parse(folder).map_err(|_| unknown())?;
        if scheme == "memory" {
            return Ok(Store::over(Arc::new(InMemory::new()), root, url));
        }
        let cloud = Cloud::of(scheme).filter(|_| !bucket.is_empty()).ok_or_else(unknown)?;
        let client = Client { objects: cloud.client(url, options)?, options: options.clone() };
        let url_in_tables = cloud.url_in_tables(url, options)?;
        let backend = Backend::Cloud(cloud, Arc::new(RwLock::new(client)));
        Ok(Store { backend, root, url: url.to_owned(), url_in_tables })
    }

    /// Returns a store with these objects, which has no options.
    pub fn over(objects: Arc<dyn ObjectStore>, root: Path, url: &str) -> Store {
        Store { backend: Backend::Fixed(objects), root, url: url.to_owned(), url_in_tables: url.to_owned() }
    }

    /// Returns the client for one request. It must not be kept, because its keys may expire.
    pub fn objects(&self) -> Arc<dyn ObjectStore> {
        match &self.backend {
            Backend::Folder(files) => files.clone(),
            Backend::Fixed(objects) => objects.clone(),
            Backend::Cloud(_, client) => client.read().objects.clone(),
        }
    }

    /// Replaces the options for all further requests, also those of clones.
    ///
    /// # Errors
    /// [`StoreError`]. The earlier options then stay.
    pub fn set_options(&self, options: &Options) -> Result<(), StoreError> {
        if let Backend::Cloud(cloud, client) = &self.backend
            && client.read().options != *options
        {
            let objects = cloud.client(&self.url, options)?;
            *client.write() = Client { objects, options: options.clone() };
        }
        Ok(())
    }

    /// Returns whether the store is a folder, so that the system caches what is read.
    pub fn is_folder(&self) -> bool {
        self.url.starts_with("file://")
    }

    /// Removes the folder `path` as far as it has no files, and the empty folders above it. Other stores have no folders.
    /// An empty folder does no harm, so errors are ignored.
    pub async fn remove_empty_folders(&self, path: &Path) {
        fn remove(folder: &FilePath) {
            let inside = std::fs::read_dir(folder).into_iter().flatten().flatten();
            inside
                .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
                .for_each(|entry| remove(&entry.path()));
            let _ = std::fs::remove_dir(folder);
        }
        let (Ok(Some(folder)), depth) = (self.file_of(path), path.parts().count()) else { return };
        let removing = read::blocking(move || {
            remove(&folder);
            folder.ancestors().take(depth).skip(1).try_for_each(std::fs::remove_dir)
        });
        let _ = removing.await;
    }

    /// Returns the file of an object; `None` if the store is no folder.
    fn file_of(&self, path: &Path) -> object_store::Result<Option<PathBuf>> {
        let Backend::Folder(files) = &self.backend else { return Ok(None) };
        files.path_to_filesystem(path).map(Some)
    }

    fn in_folder(folder: &FilePath) -> Result<Store, StoreError> {
        let failed = |source| StoreError::Folder { path: folder.to_owned(), source };
        std::fs::create_dir_all(folder).map_err(failed)?;
        let folder = folder.canonicalize().map_err(failed)?;
        let url = os::file_url(&folder);
        let objects = LocalFileSystem::new_with_prefix(&folder)
            .map_err(|source| StoreError::Refused { url: url.clone(), source })?
            .with_fsync(true);
        Ok(Store {
            backend: Backend::Folder(Arc::new(objects)),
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
        let store = Store::open(&dir.path().join("a/b").to_string_lossy(), &Options::default()).unwrap();
        assert!(dir.path().join("a/b").is_dir());
        assert!(store.url.starts_with("file:///") && store.url.ends_with("/a/b"), "{}", store.url);
        assert!(store.is_folder());
        let azure = "azure_storage_account_name=a,azure_storage_account_key=a2V5";
        Store::open("az://container", &parse(azure).unwrap().alone()).unwrap();
    }

    #[test]
    fn tables_on_azure_name_the_account() {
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
    fn a_wrong_store_is_an_error_with_the_right_form() {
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
    fn new_options_reach_all_clones_unless_they_are_wrong() {
        let keys = |id: &str| parse(&format!("aws_access_key_id={id},aws_secret_access_key=s")).unwrap().alone();
        let store = Store::open("s3://bucket", &keys("first")).unwrap();
        let (clone, first) = (store.clone(), store.objects());
        store.set_options(&keys("first")).unwrap();
        store.set_options(&Options::default().alone()).unwrap_err();
        assert!(Arc::ptr_eq(&clone.objects(), &first));
        store.set_options(&keys("second")).unwrap();
        assert!(!Arc::ptr_eq(&clone.objects(), &first));
    }

    #[test]
    fn a_store_without_keys_sends_no_request_for_them() {
        for (url, key) in [("s3://b", "aws_access_key_id"), ("gs://b", "google_service"), ("az://b", "azure_storage")] {
            let error = error(url, if url == "az://b" { "azure_storage_account_name=a" } else { "" });
            assert!(error.contains("needs keys") && error.contains(key), "{error}");
        }
    }
}
