//! `pyralog model`: a registry of immutable model versions, whose files and events are stored in logs.

mod hub;
mod manifest;
pub(crate) mod registry;
mod storage;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use pyralog_formats::quantity::bytes_human;
use pyralog_text::exit::Failure;
use serde_json::json;
use tempfile::TempDir;

use crate::args::{ClientArgs, ModelCommand, ModelFolderArgs, ModelImportArgs, ModelListArgs};
use crate::connect::connect;
use crate::limits::MODEL_TAG_BYTES_MAX;
use crate::output::{Output, TextStyle, plain};
use crate::session::Session;
use manifest::{Folder, Manifest, file_failure};
use registry::{Entry, Event, Reference, Stage, Version};
use storage::Storage;

struct Models {
    storage: Storage,
    output: Output,
}

/// Runs one of the `model` commands.
///
/// # Errors
/// Fails if the version does not exist, if a file is invalid or differs from its hash, or if a server is unavailable.
pub(crate) fn run(session: &Session, command: &ModelCommand) -> Result<(), Failure> {
    let open = |args: &ClientArgs| {
        let storage = Storage::new(&connect(session, args)?.client, session.output);
        Ok::<_, Failure>(Models { storage, output: session.output })
    };
    match command {
        ModelCommand::Import(args) => open(&args.client)?.import(args),
        ModelCommand::List(args) => open(&args.client)?.list(args),
        ModelCommand::Promote(args) => open(&args.client)?.promote(&args.model, args.stage),
        ModelCommand::Export(args) => open(&args.client)?.export(args),
        ModelCommand::Verify(args) => open(&args.client)?.verify(args),
        ModelCommand::Delete(args) => open(&args.client)?.delete(&args.model),
    }
}

impl Models {
    fn import(&self, args: &ModelImportArgs) -> Result<(), Failure> {
        let (tags, registry) = (tags(&args.tag)?, self.storage.registry()?.0);
        let parent = args.parent.as_ref().map(|it| registry.find(it)).transpose()?;
        let downloads = args.hub.as_ref().map(|_| staging(&cache()?)).transpose()?;
        let path = downloads.as_ref().map(TempDir::path).or(args.path.as_deref());
        let path = path.expect("the parser requires a path or --hub");
        let source =
            args.hub.as_ref().map(|it| hub::download(it, path, self.output)).transpose()?;
        let folder = Folder::read(path)?;
        folder.check()?;
        let mut version = Version {
            name: args.name.clone(),
            version: 0,
            hash: folder.manifest.hash(),
            bytes: folder.manifest.bytes(),
            log: String::new(),
            source,
            parent: parent.map(|it| it.facts.reference().to_string()),
            tags,
        };
        let master_key = args.encrypt.as_deref();
        if master_key.is_none()
            && let Some(newest) = self.storage.registry()?.0.newest_if_encrypted(&args.name)
        {
            let text = format!("{} was imported with --encrypt", newest.reference());
            return Err(Failure::usage(text).hint("pass --encrypt, or import under another name"));
        }
        let is_new = self.storage.change(|registry| {
            let log = registry.files_log(&version.hash, master_key);
            if log != version.log {
                version.log = log;
                // If an equal version is deleted meanwhile, its log disappears and this change runs again.
                if let Err(failure) = self.storage.upload(&version, &folder, master_key)
                    && self.storage.registry()?.0.files_log(&version.hash, master_key)
                        == version.log
                {
                    return Err(failure);
                }
            }
            version.version = registry.number(&version);
            let is_new = registry.find(&version.reference()).is_err();
            Ok((is_new.then(|| Event::Import(version.clone())), is_new))
        })?;
        let detail = format!("{}, hash {}", bytes_human(version.bytes), version.hash);
        self.report(if is_new { "imported" } else { "unchanged" }, &version, &detail)
    }

    fn list(&self, args: &ModelListArgs) -> Result<(), Failure> {
        let registry = self.storage.registry()?.0;
        let entries: Vec<&Entry> = match &args.model {
            Some(model) if args.lineage => registry.lineage(registry.find(model)?).collect(),
            Some(model) if model.version.is_some() => vec![registry.find(model)?],
            Some(model) => {
                registry.find(model)?;
                registry.live().filter(|it| model.matches(it)).collect()
            }
            None => registry.live().collect(),
        };
        if self.output.json() {
            return self.output.document(&json!(entries));
        } else if entries.is_empty() {
            self.output.note("there are no models; `pyralog model import` adds one");
            return Ok(());
        }
        let row = |Entry { facts, stage, created }: &Entry| {
            let tags: Vec<_> = facts.tags.iter().map(|(key, it)| format!("{key}={it}")).collect();
            let origins: Vec<_> = facts.parent.iter().chain(&facts.source).cloned().collect();
            let cells = [
                facts.reference().to_string(),
                stage.to_string(),
                bytes_human(facts.bytes),
                facts.hash.chars().take(12).collect(),
                created[..19].replace('T', " "),
                origins.join(", "),
                tags.join(", "),
            ];
            cells.iter().map(|it| plain(it)).collect()
        };
        let header = ["MODEL", "STAGE", "SIZE", "HASH", "CREATED (UTC)", "FROM", "TAGS"];
        self.output.table(&header, &entries.into_iter().map(row).collect::<Vec<_>>())
    }

    fn promote(&self, model: &Reference, stage: Stage) -> Result<(), Failure> {
        let version = self.storage.change(|registry| {
            let entry = registry.find_live(model)?;
            Ok((entry.move_to(stage), entry.facts.clone()))
        })?;
        self.report("promoted", &version, &format!("its stage is {stage}"))
    }

    /// If the folder is not empty, it must already have exactly these files.
    fn export(&self, args: &ModelFolderArgs) -> Result<(), Failure> {
        let version = self.version(&args.model)?;
        let target =
            args.folder.clone().map_or_else(|| cache().map(|it| it.join(&version.hash)), Ok)?;
        let target = std::path::absolute(&target).map_err(|error| file_failure(&target, &error))?;
        if !install(&target, |staged| self.storage.open(&version)?.copy_to(Some(staged)))? {
            let compared = compare(&self.storage.open(&version)?.manifest, &version, &target);
            compared.map_err(|it| it.hint("remove that folder, or name a new one"))?;
        }
        if self.output.json() {
            let (name, path) = (&version.name, target.to_string_lossy());
            return self
                .output
                .document(&json!({ "name": name, "version": version.version, "path": path }));
        }
        self.output.bytes(&[target.as_os_str().as_encoded_bytes(), b"\n"].concat())
    }

    fn verify(&self, args: &ModelFolderArgs) -> Result<(), Failure> {
        let version = self.version(&args.model)?;
        let files = self.storage.open(&version)?;
        match &args.folder {
            Some(folder) => compare(&files.manifest, &version, folder)?,
            None => files.copy_to(None)?,
        }
        self.report("verified", &version, &format!("all files match the hash {}", version.hash))
    }

    /// If it is interrupted after the event, repeating it removes the files.
    fn delete(&self, model: &Reference) -> Result<(), Failure> {
        if model.version.is_none() {
            return Err(Failure::usage("name the version to delete by its number, as in NAME@3"));
        }
        let (version, is_shared) = self.storage.change(|registry| {
            let entry = registry.find(model)?;
            if entry.stage == Stage::Production {
                return Err(Failure::failed(format!("`{model}` is in production"))
                    .hint("first promote another version, or move this one to archived"));
            }
            let is_shared = registry
                .live()
                .any(|it| it.facts.log == entry.facts.log && it.facts != entry.facts);
            Ok((entry.move_to(Stage::Deleted), (entry.facts.clone(), is_shared)))
        })?;
        if is_shared || !version.has_own_log() {
            return self.report("deleted", &version, "its files are still in use");
        }
        self.storage.delete_files(&version)?;
        self.report("deleted", &version, &format!("{} freed", bytes_human(version.bytes)))
    }

    fn version(&self, model: &Reference) -> Result<Version, Failure> {
        Ok(self.storage.registry()?.0.find_live(model)?.facts.clone())
    }

    fn report(&self, action: &str, version: &Version, detail: &str) -> Result<(), Failure> {
        if self.output.json() {
            let Version { name, version, hash, .. } = version;
            let result =
                json!({ "result": action, "name": name, "version": version, "hash": hash });
            return self.output.document(&result);
        }
        let action = self.output.paint(TextStyle::Good, action);
        self.output.line(&format!("{action} {}: {detail}", version.reference()))
    }
}

/// Lets `write` fill a temporary folder, and moves the result to `target`. Returns `false` if that has content, which may be that of a
/// concurrent export. A new folder appears complete or not at all. An empty one stays, with its owner and permissions.
fn install(
    target: &Path,
    write: impl FnOnce(&Path) -> Result<(), Failure>,
) -> Result<bool, Failure> {
    let failed = |error| file_failure(target, &error);
    let exists = target.exists();
    if exists && fs::read_dir(target).map_or(true, |mut it| it.next().is_some()) {
        return Ok(false);
    }
    let staging = staging(target.parent().filter(|_| !exists).unwrap_or(target))?;
    let staged = staging.path().join("model");
    write(&staged)?;
    if !exists {
        let moved = fs::rename(staged, target).map(|()| true);
        return moved.or_else(|error| if target.exists() { Ok(false) } else { Err(failed(error)) });
    }
    for entry in fs::read_dir(staged).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        fs::rename(entry.path(), target.join(entry.file_name())).map_err(failed)?;
    }
    Ok(true)
}

fn compare(stored: &Manifest, version: &Version, folder: &Path) -> Result<(), Failure> {
    match stored.difference(&Folder::read(folder)?.manifest) {
        Some(it) => Err(file_failure(folder, &format!("it is not {}: {it}", version.reference()))),
        None => Ok(()),
    }
}

fn tags(texts: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    if texts.iter().map(String::len).sum::<usize>() > MODEL_TAG_BYTES_MAX {
        return Err(Failure::usage(format!(
            "the tags can have {MODEL_TAG_BYTES_MAX} bytes together"
        )));
    }
    let mut tags = BTreeMap::new();
    for text in texts {
        let pair = text.split_once('=').filter(|it| !it.0.is_empty() && !tags.contains_key(it.0));
        let invalid =
            || Failure::usage(format!("--tag {text:?} must be KEY=VALUE with a key of its own"));
        let (key, value) = pair.ok_or_else(invalid)?;
        tags.insert(key.to_owned(), value.to_owned());
    }
    Ok(tags)
}

/// Creates the cache directory. Only its owner may enter it, because it has the plain files of encrypted versions.
fn cache() -> Result<PathBuf, Failure> {
    let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
    let base = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    let base = base.ok_or_else(|| Failure::usage("neither XDG_CACHE_HOME nor HOME is set"))?;
    let cache = base.join("pyralog/models");
    fs::create_dir_all(&cache)
        .and_then(|()| fs::set_permissions(&cache, fs::Permissions::from_mode(0o700)))
        .map_err(|error| file_failure(&cache, &error))?;
    Ok(cache)
}

/// Creates a hidden directory that is removed when the value is dropped.
fn staging(parent: &Path) -> Result<TempDir, Failure> {
    let made = fs::create_dir_all(parent);
    made.and_then(|()| TempDir::with_prefix_in(".partial-", parent))
        .map_err(|error| file_failure(parent, &error))
}
